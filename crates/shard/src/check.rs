//! One replica's part in a consistency check.
//!
//! The leader logs a begin, steps and an end. Every replica applies them between the same commands, so replicas with
//! equal state get equal digests. The progress is in memory only: a replica that restarts or installs a snapshot
//! during a check has no result for it. Comparing the results is left to the node.

use base::layout::{Last, Layout, Plain};
use base::{layout, tagged};
use keyspace::{ShardState, StateDigest};
use meta::ReplicaDigest;

/// An entry of a consistency check. Format 2 and later. The first two have the number of bytes to hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckEntry {
    Begin(u32),
    Step(u32),
    End,
}

tagged!(CheckEntry, "consistency check", { 1 => Begin(bytes), 2 => Step(bytes), 3 => End });

impl CheckEntry {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        Plain::put(&self, out);
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<CheckEntry> {
        <Last>::decode(bytes, "consistency check").ok()
    }
}

/// Asks a leader for a consistency check. Repeating it starts no second one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckRequest {
    /// The check must begin after this log index.
    pub after: u64,
    /// How many bytes to hash per tick.
    pub step_bytes: u32,
}

layout!(CheckRequest { after, step_bytes });

/// The check in progress, and the result of the last one.
#[derive(Default)]
pub(crate) struct Check {
    pub(crate) requested: Option<CheckRequest>,
    /// Term and index of the last check entry that was proposed here.
    pub(crate) proposed: (u64, u64),
    running: Option<Running>,
    last: Option<ReplicaDigest>,
}

struct Running {
    begin: u64,
    step_bytes: u32,
    digest: StateDigest,
}

impl Check {
    /// The entry for a leader to propose, once its previous one is applied.
    pub(crate) fn next_entry(&mut self) -> Option<CheckEntry> {
        let begun = self.running.as_ref().map(|running| running.begin);
        let begun = begun.or(self.last.map(|last| last.begin));
        let requested = self.requested.take();
        if let Some(request) = requested.filter(|request| begun <= Some(request.after)) {
            return Some(CheckEntry::Begin(request.step_bytes));
        }
        let running = self.running.as_ref()?;
        let step_bytes = requested.map_or(0, |request| request.step_bytes);
        Some(match running.digest.is_complete() {
            true => CheckEntry::End,
            false => CheckEntry::Step(running.step_bytes.max(step_bytes)),
        })
    }

    pub(crate) fn apply(&mut self, index: u64, entry: CheckEntry, keyspace: &mut ShardState) {
        match (entry, &mut self.running) {
            (CheckEntry::Begin(step_bytes), running) => {
                let mut digest = StateDigest::begin(keyspace);
                digest.step(keyspace, step_bytes as usize);
                *running = Some(Running {
                    begin: index,
                    step_bytes,
                    digest,
                });
            }
            (CheckEntry::Step(step_bytes), Some(running)) => {
                running.step_bytes = step_bytes;
                running.digest.step(keyspace, step_bytes as usize);
            }
            (CheckEntry::End, Some(running)) => {
                self.last = Some(ReplicaDigest {
                    begin: running.begin,
                    end: index,
                    value: running.digest.value(),
                });
                self.running = None;
            }
            (_, None) => {}
        }
    }

    pub(crate) fn last(&self) -> Option<ReplicaDigest> {
        self.last
    }
}
