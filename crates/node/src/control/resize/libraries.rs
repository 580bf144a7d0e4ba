//! Keeps the keys of known job libraries together without an operator: when their requests keep spanning shards, the leader of
//! shard 0 requests a resize to the present number of shards. See ADR 40.

use std::collections::BTreeSet;

use base::usage::{StemSizes, Usage};
use base::{Feature, Prefix};
use meta::{ClusterMap, Workload, library_sign};

use super::Goal;
use crate::control::Control;
use crate::control::action::Action;

#[derive(Debug, Default)]
pub(super) struct Libraries {
    /// The requests of libraries that wait for the sizes of the data.
    due: Option<Usage>,
    /// The signs of those that this node has planned a resize for. A refused one is not repeated.
    tried: BTreeSet<Prefix>,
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
        let is_new =
            |sign: Prefix| !self.resizer.libraries.tried.contains(&sign) && is_unplaced(map, &sign);
        let mut due = Usage::default();
        for (shape, count) in usage.shapes() {
            if shape.stems.iter().filter_map(library_sign).any(is_new) {
                due.add(shape.clone(), count);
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
        self.resizer.libraries.tried.extend(signs);
        let samples = (slot_bytes, Workload { sizes, usage });
        let outcome = self.request_resize(&map, Goal::Shards(map.shards), false, samples);
        let text = match &outcome {
            Ok(_) => format!(
                "requests of a job library keep spanning shards; placing its keys together: {names}"
            ),
            Err(reason) => format!("the keys of a job library stay spread: {names}: {reason}"),
        };
        self.log(outcome.is_err(), text, actions);
    }
}
