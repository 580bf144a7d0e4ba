//! Fetches the cold (on-disk) values that entries need while those entries are being replicated, so that they can be applied without a
//! job.
//!
//! An entry waits for its fetches, and the keyspace stays readable meanwhile. No result depends on prefetching: if a value is still
//! missing, a job reads it.

use std::collections::VecDeque;
use std::time::Duration;

use engine::cold;
use engine::log::{BatchHeader, decode_logged};
use keyspace::ShardState;
use keyspace::tier::{Fetch, Fetches, take_damage};

use crate::effects::Effects;
use crate::entry::{self, Content};
use crate::in_flight::InFlight;
use crate::raft_node::RaftNode;

/// Scanning pauses while the unapplied entries and their fetched values take this much memory. The values of one entry have the same
/// limit.
const WINDOW_BYTES: usize = 8 << 20;
/// Values that were read ahead, because applied commands expect later ones to need them, are kept in two generations. The older one is
/// dropped when the newer one has this size or age.
const GENERATION_BYTES: usize = 2 << 20;
const GENERATION_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Prefetch {
    /// Whether tiering was on at the last apply or tick.
    is_on: bool,
    /// The term in which `entries` were scanned. Another leader may replace them.
    term: u64,
    /// The next entries to apply.
    entries: VecDeque<Scanned>,
    bytes: usize,
    /// The fetches that are not known to be done, each with the index of its entry.
    pending: VecDeque<(u64, Fetch)>,
    ahead: [Fetches; 2],
    rotated_at: Duration,
}

struct Scanned {
    index: u64,
    bytes: usize,
    _held: Fetches,
}

impl Prefetch {
    /// Whether the entry at `index` must wait, because it is not scanned yet or its fetches are not done.
    #[inline]
    pub(crate) fn delays(&self, index: u64) -> bool {
        self.is_on
            && (self.entries.back().is_some_and(|last| last.index < index)
                || self.pending.front().is_some_and(|first| first.0 <= index))
    }

    fn rotate(&mut self, now: Duration) {
        self.ahead[1] = std::mem::take(&mut self.ahead[0]);
        self.rotated_at = now;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Forgets the entries that are applied or of an earlier term, and the fetches that are done.
    #[inline]
    pub(crate) fn prune(&mut self, term: u64, applied: u64) {
        let is_stale = std::mem::replace(&mut self.term, term) != term;
        let is_over = |index| is_stale || index <= applied;
        while let Some(scanned) = self.entries.pop_front_if(|it| is_over(it.index)) {
            self.bytes -= scanned.bytes;
        }
        let is_done = |it: &mut (u64, Fetch)| is_over(it.0) || it.1.is_done();
        while self.pending.pop_front_if(is_done).is_some() {}
    }

    pub(crate) fn next_to_scan<'r>(
        &self,
        raft: &'r RaftNode,
        applied: u64,
    ) -> Option<&'r raft::eraftpb::Entry> {
        let last = self.entries.back();
        let next = last.map_or(applied, |it| it.index) + 1;
        (raft.store().get(next)).filter(|_| self.bytes < WINDOW_BYTES)
    }

    /// Scans newly appended entries, and hands out fetches for their cold values.
    pub(crate) fn scan(
        &mut self,
        raft: &RaftNode,
        applied: u64,
        in_flight: &InFlight,
        state: &ShardState,
        effects: &mut Effects,
    ) {
        while let Some(entry) = self.next_to_scan(raft, applied) {
            let mut held = Fetches::default();
            let mut answers = false;
            for request in in_flight.requests(entry.term, entry.index) {
                add_misses(&request.commands.reads, state, &mut held, true);
                answers = true;
            }
            if let Content::Batch(_, mut bytes) = entry::content(entry)
                && BatchHeader::decode(&mut bytes).is_ok()
            {
                add_misses(bytes, state, &mut held, answers);
            }
            let (index, bytes) = (entry.index, entry.data.len() + held.size_bytes());
            effects.fetches.extend(held.iter().cloned());
            self.pending
                .extend(held.iter().map(|it| (index, it.clone())));
            self.bytes += bytes;
            self.entries.push_back(Scanned {
                index,
                bytes,
                _held: held,
            });
        }
    }

    /// Resets the state if tiering was turned on or off, and drops old read-ahead values. Call it at each tick.
    pub(crate) fn follow_tier(&mut self, state: &ShardState, now: Duration) {
        if self.is_on != state.tier.is_on() {
            *self = Prefetch {
                is_on: state.tier.is_on(),
                ..Prefetch::default()
            };
        }
        if now >= self.rotated_at + GENERATION_TIME {
            self.rotate(now);
        }
    }

    /// Hands out the fetches of values that applied commands expect later commands to need.
    pub(crate) fn read_ahead(
        &mut self,
        state: &mut ShardState,
        now: Duration,
        effects: &mut Effects,
    ) {
        self.follow_tier(state, now);
        for fetch in std::mem::take(&mut state.tier.ahead).iter() {
            if self.ahead[0].insert(fetch) && !fetch.is_done() {
                effects.fetches.push(fetch.clone());
            }
        }
        if self.ahead[0].size_bytes() > GENERATION_BYTES {
            self.rotate(now);
        }
    }
}

/// Adds fetches for the cold values that the encoded commands need. `answers` is whether this replica answers the client. If it does not,
/// it skips those read commands in the entry whose reply size is known in advance, so their values are not fetched.
fn add_misses(mut bytes: &[u8], state: &ShardState, all: &mut Fetches, answers: bool) {
    let mut args = Vec::new();
    while let Ok((command, db)) = decode_logged(&mut bytes, &mut args) {
        let is_skipped = !answers
            && !command.handler.is_write()
            && engine::pinned::known_bytes(state, command, db, &args).is_some();
        if !is_skipped {
            all.extend_within(&cold::misses(command, &args, state, db), WINDOW_BYTES);
        }
        args.clear();
    }
    // A failed or invalid disk read is ignored here. The command meets that damage again when it is applied.
    take_damage();
}
