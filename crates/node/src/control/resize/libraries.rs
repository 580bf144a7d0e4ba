//! Keeps the keys of known job libraries together without an operator: when their requests keep spanning shards, the leader of
//! shard 0 requests a resize to the present number of shards. See ADR 40.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::usage::{Shape, StemSizes, Usage};
use base::{Feature, Prefix};
use meta::{ClusterMap, Workload, library_sign};

use super::Goal;
use crate::control::Control;
use crate::control::action::Action;

/// A larger move is left to the operator, whom the status advises.
const MOVED_BYTES_MAX: u64 = 64 << 20;
/// The pause between two tries for one library.
const RETRY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Libraries {
    /// The requests of libraries that wait for the sizes of the data.
    due: Option<Usage>,
    /// The signs of those that this node has planned a resize for, and when.
    tried: BTreeMap<Prefix, Duration>,
}

/// Whether the cluster has never placed these keys. An operator's rule counts, and so does the plane that a removed rule leaves.
fn is_unplaced(map: &ClusterMap, sign: &Prefix) -> bool {
    let rules = map.resizing.rules.iter().map(|(prefix, _)| prefix);
    !rules
        .chain(map.slots.families())
        .any(|it| sign.starts_with(&it))
}

impl Control {
    /// Whether the driver is to measure the data, and answer with [`ControlInput::Measured`](crate::ControlInput::Measured).
    pub fn wants_sizes(&self) -> bool {
        self.resizer.libraries.due.is_some()
    }

    /// The map, if this node may start a resize by itself now. An upgrade must not set data in motion, so older clusters never do.
    fn map_to_resize(&self) -> Option<&ClusterMap> {
        let is_free =
            self.config.places_libraries && self.knows_the_map() && self.resizer.request.is_none();
        let first_format = u32::from(Feature::Families.first_format().number());
        (self.map.as_ref())
            .filter(|map| is_free && map.first_format >= first_format && map.resize().is_none())
    }

    /// These requests keep spanning shards on some node.
    pub(in crate::control) fn note_spanning(&mut self, usage: &Usage) {
        self.resizer.spanning.note(usage, self.now);
        let Some(map) = self.map_to_resize() else {
            return;
        };
        let is_new = |sign: Prefix| {
            let tried = self.resizer.libraries.tried.get(&sign);
            tried.is_none_or(|at| self.now > *at + RETRY) && is_unplaced(map, &sign)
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
            self.resizer
                .libraries
                .due
                .get_or_insert_default()
                .merge(&due);
        }
    }

    /// Requests the resize. Without sizes, the next report of spanning requests tries again.
    pub(in crate::control) fn place_libraries(
        &mut self,
        sizes: Option<(Vec<u64>, StemSizes)>,
        actions: &mut Vec<Action>,
    ) {
        let due = self.resizer.libraries.due.take();
        let (Some(usage), Some((slot_bytes, sizes)), Some(map)) =
            (due, sizes, self.map_to_resize().cloned())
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
        let now = self.now;
        (self.resizer.libraries.tried).extend(signs.into_iter().map(|sign| (sign, now)));
        let outcome = self.request_modest_resize(&map, (slot_bytes, Workload { sizes, usage }));
        let text = match &outcome {
            Ok(()) => format!(
                "requests of a job library keep spanning shards; placing its keys together: {names}"
            ),
            Err(reason) => format!("the keys of a job library stay spread: {names}: {reason}"),
        };
        self.log(outcome.is_err(), text, actions);
    }

    /// Requests it if it moves little, and does nothing but place libraries that were never placed.
    fn request_modest_resize(
        &mut self,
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
        let plan = self.request_resize(map, goal(), true, samples.clone())?;
        match plan["bytes"].as_u64().unwrap_or(u64::MAX) {
            ..=MOVED_BYTES_MAX => self.request_resize(map, goal(), false, samples).map(drop),
            bytes => Err(format!(
                "that would move {} MiB; run `piccolo shard resize {}`",
                bytes >> 20,
                map.shards
            )),
        }
    }
}
