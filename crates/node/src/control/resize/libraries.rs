//! Moves the keys of known job-queue libraries to one shard, without an operator. When their requests keep spanning shards, the leader
//! of shard 0 requests a resize to the present number of shards, which changes only where key families are placed. See ADR 40.
//!
//! A *stem* is a key's prefix without its id. A library's *sign* is the prefix by which its keys are recognized.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::usage::{Shape, StemSizes, Usage};
use base::{Feature, Prefix};
use cluster_map::{ClusterMap, Observed, Workload, library_sign};

use super::Goal;
use crate::control::output::Output;
use crate::control::resize::Resizer;
use crate::control::view::View;

/// A larger move is left to the operator, and the status suggests it.
const MOVED_BYTES_MAX: u64 = 64 << 20;
/// The pause between two attempts to move one library's keys to one shard.
const RETRY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Libraries {
    /// Samples of the libraries' requests that span shards, kept while the sizes of the data are being measured.
    due: Option<Usage>,
    /// When this node last planned a resize for each library, by the prefix that identifies the library.
    tried: BTreeMap<Prefix, Duration>,
}

/// Whether no rule of key families has ever covered the keys under `sign`. A present rule counts, including an operator's. So does a
/// removed rule, which leaves its own slot table behind in the slot map.
fn is_unplaced(map: &ClusterMap, sign: &Prefix) -> bool {
    let rules = map.resizing.rules.iter().map(|(prefix, _)| prefix);
    !rules
        .chain(map.slots.families())
        .any(|it| sign.starts_with(&it))
}

impl Resizer {
    /// Whether a placement of job libraries waits for the sizes of the data.
    pub(in crate::control) fn wants_sizes(&self) -> bool {
        self.libraries.due.is_some()
    }

    /// The map, if this node may start a resize by itself now. A cluster that was created in a format without key families never does,
    /// because a mere upgrade must not move data.
    fn map_to_resize<'v>(&self, view: &'v View) -> Option<&'v ClusterMap> {
        let is_free = view.config().places_libraries
            && view.leads_with_current_map()
            && self.request.is_none();
        let first_format = u32::from(Feature::Families.first_format().number());
        view.map()
            .filter(|map| is_free && map.first_format >= first_format && map.resize().is_none())
    }

    /// Records requests that keep spanning shards on some node, and has the data measured if they belong to a library that was never
    /// placed.
    pub(in crate::control) fn note_spanning(&mut self, view: &View, usage: &Usage) {
        self.spanning.note(usage, view.now());
        let Some(map) = self.map_to_resize(view) else {
            return;
        };
        let is_new = |sign: Prefix| {
            let tried = self.libraries.tried.get(&sign);
            tried.is_none_or(|at| view.now() > *at + RETRY) && is_unplaced(map, &sign)
        };
        let mut due = Usage::default();
        for (shape, count) in usage.shapes() {
            // The application's own keys stay where they are, even if it uses them together with the library's.
            let mut stems = shape.stems.clone();
            stems.retain(|stem| library_sign(stem).is_some_and(is_new));
            if !stems.is_empty() {
                due.add(Shape { stems, ..*shape }, count);
            }
        }
        if due != Usage::default() {
            self.libraries.due.get_or_insert_default().merge(&due);
        }
    }

    /// Requests the resize that puts the keys of the libraries in `due` together. If the measurement has failed (`sizes` is `None`), the
    /// next report of spanning requests tries again.
    pub(in crate::control) fn place_libraries(
        &mut self,
        view: &View,
        observed: &Observed,
        sizes: Option<(Vec<u64>, StemSizes)>,
        out: &mut Output,
    ) {
        let due = self.libraries.due.take();
        let (Some(usage), Some((slot_bytes, sizes)), Some(map)) =
            (due, sizes, self.map_to_resize(view).cloned())
        else {
            return;
        };
        let stems = usage.shapes().flat_map(|(shape, _)| &shape.stems);
        let signs: BTreeSet<Prefix> = stems.filter_map(library_sign).collect();
        let names = signs
            .iter()
            .map(Prefix::to_string)
            .collect::<Vec<_>>()
            .join(", ");
        let now = view.now();
        (self.libraries.tried).extend(signs.into_iter().map(|sign| (sign, now)));
        let outcome = self.request_modest_resize(
            view,
            observed,
            &map,
            (slot_bytes, Workload { sizes, usage }),
        );
        let text = match &outcome {
            Ok(()) => format!(
                "requests of a job library keep spanning shards; placing its keys together: {names}"
            ),
            Err(reason) => format!("the keys of a job library stay spread: {names}: {reason}"),
        };
        out.log(outcome.is_err(), text);
    }

    /// Requests the resize only if it moves little data, and only places libraries that were never placed.
    fn request_modest_resize(
        &mut self,
        view: &View,
        observed: &Observed,
        map: &ClusterMap,
        samples: (Vec<u64>, Workload),
    ) -> Result<(), String> {
        let goal = || Goal::Shards(map.shards);
        let (present, chosen) = (&map.resizing.rules, goal().choose(map, &samples.1).1.rules);
        let is_new = |prefix: &Prefix| present.iter().all(|(other, _)| other != *prefix);
        let new = Vec::from_iter(chosen.iter().map(|(prefix, _)| prefix).filter(is_new));
        if new.is_empty() || !new.iter().all(|prefix| is_unplaced(map, prefix)) {
            return Err("they are too large, or a rule was removed; see `piccolo status`".into());
        }
        let plan = self.request(view, observed, map, goal(), true, samples.clone())?;
        match plan["bytes"].as_u64().unwrap_or(u64::MAX) {
            ..=MOVED_BYTES_MAX => self
                .request(view, observed, map, goal(), false, samples)
                .map(drop),
            bytes => Err(format!(
                "that would move {} MiB; run `piccolo shard resize {}`",
                bytes >> 20,
                map.shards
            )),
        }
    }
}
