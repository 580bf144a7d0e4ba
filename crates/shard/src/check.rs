//! One replica's part in a consistency check.
//!
//! The leader logs a begin entry, step entries and an end entry. Every replica applies them between the same commands, so replicas with
//! equal states get equal digests. The progress is only in memory: a replica that restarts or installs a snapshot during a check has no
//! result for it. The `node` crate compares the results.

use base::layout::{Last, Layout, Plain};
use base::{Feature, Format, layout, tagged};
use cluster_map::ReplicaDigest;
use keyspace::{ShardState, StateDigest};

use crate::entry;
use crate::raft_node::RaftNode;

/// An entry of a consistency check, from format 2 on. Each variant except `End` has the number of bytes to hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckEntry {
    Begin(u32),
    Step(u32),
    End,
    /// As `Begin`, but values that can spill to disk contribute their hashes to the digest instead of their bytes. Format 4 and later.
    BeginHashes(u32),
}

tagged!(CheckEntry, "consistency check", { 1 => Begin(bytes), 2 => Step(bytes), 3 => End, 4 => BeginHashes(bytes) });

impl CheckEntry {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        Plain::put(&self, out);
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<CheckEntry> {
        <Last>::decode(bytes, "consistency check").ok()
    }
}

/// Asks a leader for a consistency check. Repeating the request does not start a second check.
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
    requested: Option<CheckRequest>,
    /// Term and index of the last check entry that was proposed here.
    proposed: (u64, u64),
    running: Option<Running>,
    last: Option<ReplicaDigest>,
}

struct Running {
    begin: u64,
    step_bytes: u32,
    digest: StateDigest,
    reads_values: bool,
}

impl Check {
    /// Notes a request, unless one for a later index is waiting.
    pub(crate) fn request(&mut self, request: CheckRequest) {
        if self
            .requested
            .is_none_or(|other| other.after <= request.after)
        {
            self.requested = Some(request);
        }
    }

    /// Proposes the next entry of the check, once the previous one is applied. `applied` is the term and index of the last applied entry.
    pub(crate) fn propose_next(&mut self, raft: &mut RaftNode, applied: (u64, u64)) {
        if self.proposed <= applied
            && let Some(next) = self.next_entry(raft.format())
        {
            let mut data = vec![entry::CHECK];
            next.encode(&mut data);
            if raft.propose(Vec::new(), data).is_ok() {
                self.proposed = (raft.term(), raft.last_index());
            }
        }
    }

    fn next_entry(&mut self, format: Format) -> Option<CheckEntry> {
        let begun = self.running.as_ref().map(|running| running.begin);
        let begun = begun.or(self.last.map(|last| last.begin));
        let requested = self.requested.take();
        if let Some(request) = requested.filter(|request| begun <= Some(request.after)) {
            return Some(match format.has(Feature::Tiering) {
                true => CheckEntry::BeginHashes(request.step_bytes),
                false => CheckEntry::Begin(request.step_bytes),
            });
        }
        let running = self.running.as_ref()?;
        let step_bytes = requested.map_or(0, |request| request.step_bytes);
        Some(match running.digest.is_complete() {
            true => CheckEntry::End,
            false => CheckEntry::Step(running.step_bytes.max(step_bytes)),
        })
    }

    pub(crate) fn apply(&mut self, index: u64, entry: CheckEntry, keyspace: &mut ShardState) {
        let reads_values = match entry {
            CheckEntry::Begin(_) => true,
            CheckEntry::Step(_) => self.running.as_ref().is_some_and(|it| it.reads_values),
            _ => false,
        };
        // A check that began with `CheckEntry::Begin` reads all values. With tiering that would block on the disk, so the check is dropped.
        // The next check uses stored hashes.
        if reads_values && keyspace.tier.is_on() {
            self.running = None;
            return;
        }
        match (entry, &mut self.running) {
            (CheckEntry::Begin(step_bytes) | CheckEntry::BeginHashes(step_bytes), running) => {
                let mut digest = match entry {
                    CheckEntry::Begin(_) => StateDigest::begin(keyspace),
                    _ => StateDigest::of_hashes(keyspace),
                };
                digest.step(keyspace, step_bytes as usize);
                *running = Some(Running {
                    begin: index,
                    step_bytes,
                    digest,
                    reads_values,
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

#[cfg(test)]
mod tests {
    use keyspace::tier::testing::MemoryStore;

    use super::*;

    #[test]
    fn a_check_of_an_older_format_ends_when_tiering_begins() {
        for (begin, has_result) in [
            (CheckEntry::Begin(1), false),
            (CheckEntry::BeginHashes(1), true),
        ] {
            let (mut check, mut state) = (Check::default(), ShardState::new(1));
            for key in 0..9 {
                state.set(
                    base::Db::default(),
                    &[key],
                    b"value",
                    keyspace::Expiry::Clear,
                );
            }
            check.apply(1, begin, &mut state);
            let store = MemoryStore::attach(&mut state);
            state.relieve().unwrap();
            check.apply(2, CheckEntry::Step(u32::MAX), &mut state);
            check.apply(3, CheckEntry::End, &mut state);
            assert_eq!((store.reads(), check.last().is_some()), (0, has_result));
        }
    }
}
