//! What was acknowledged is in the committed log exactly once; what has an unknown outcome at most once; what
//! was refused with the promise that it had no effect, never.
//!
//! Linearizability sees most of this as well, but only where somebody reads.

use std::collections::BTreeMap;

use base::{ShardId, Slot};
use commands::log::{BatchHeader, decode};
use shard::batch_of;

use super::state_machine::StateMachine;
use super::{Invariant, Violation, violated};
use crate::history::{Call, History, Outcome};
use crate::op::key_name;
use crate::pipeline::find_tag;

/// How often commands stand in the committed logs, by shard and their words.
type Counts = BTreeMap<(ShardId, Vec<Vec<u8>>), u64>;

/// Compares what clients were told with what was committed.
pub(super) fn check(
    history: &History,
    machine: &StateMachine,
    shards: u32,
) -> Result<(), Violation> {
    let mut counts = Counts::new();
    for_each_command(machine, shards, |shard, args| {
        // Pipelines have a check of their own.
        let is_pipelined = args[0] == b"fcall"
            || args[0].starts_with(b"libraries-")
            || args.iter().any(|arg| find_tag(arg).is_some());
        if !is_pipelined {
            let words = args.iter().map(|word| word.to_vec()).collect();
            *counts.entry((shard, words)).or_default() += 1;
        }
    })?;
    let mut groups: BTreeMap<(ShardId, Vec<Vec<u8>>), Vec<&Call>> = BTreeMap::new();
    // One call that waits may be tried any number of times; settings are changed by no client of the history.
    let is_call = |name: &[u8]| !matches!(name, b"blpop" | b"take" | b"configure" | b"adopt");
    counts.retain(|(_, words), _| is_call(&words[0]));
    let calls = history.calls.iter();
    for call in calls.filter(|call| !call.op.is_read() && call.op.waits().is_none()) {
        let shard = Slot::of_key(&key_name(call.key)).shard(shards);
        groups
            .entry((shard, call.op.words(call.key)))
            .or_default()
            .push(call);
    }
    for (group, calls) in &groups {
        let found = counts.remove(group).unwrap_or(0);
        let with = |wanted: fn(&Outcome) -> bool| {
            calls.iter().filter(|call| wanted(&call.outcome)).count() as u64
        };
        let known = with(|outcome| matches!(outcome, Outcome::Answered(..)));
        let unknown = with(|outcome| *outcome == Outcome::Unknown);
        if !(known..=known + unknown).contains(&found) {
            let text = group.1.iter().map(|word| String::from_utf8_lossy(word));
            return violated(
                Invariant::Acknowledged,
                format!(
                    "{:?} was acknowledged {known} times, {unknown} times its outcome is unknown, and it \
                     was committed {found} times",
                    text.collect::<Vec<_>>().join(" ")
                ),
            );
        }
    }
    if let Some(((_, words), _)) = counts.pop_first() {
        let text = words.iter().map(|word| String::from_utf8_lossy(word));
        return violated(
            Invariant::Acknowledged,
            format!(
                "{:?} was committed and nobody asked for it",
                text.collect::<Vec<_>>().join(" ")
            ),
        );
    }
    Ok(())
}

/// Visits the committed commands of each shard in order.
pub(super) fn for_each_command(
    machine: &StateMachine,
    shards: u32,
    mut visit: impl FnMut(ShardId, &[&[u8]]),
) -> Result<(), Violation> {
    for shard in (0..shards).map(ShardId) {
        for (index, entry) in machine.entries_of(shard) {
            let Some(mut batch) = batch_of(&entry.payload) else {
                continue;
            };
            let unreadable = |_| Violation {
                invariant: Invariant::Acknowledged,
                text: format!("entry {index} of shard {} cannot be read", shard.0),
            };
            BatchHeader::decode(&mut batch).map_err(unreadable)?;
            let mut args = Vec::new();
            while !batch.is_empty() {
                decode(&mut batch, &mut args).map_err(unreadable)?;
                visit(shard, &args);
            }
        }
    }
    Ok(())
}
