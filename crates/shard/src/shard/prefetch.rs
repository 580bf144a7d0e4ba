//! Fetches the cold values of entries in parallel while those are replicated, so that they are applied without a job.
//!
//! An entry waits for its fetches, and the keyspace stays readable meanwhile. No result depends on this: a value that is missing
//! after all is read by a job.

use std::collections::VecDeque;
use std::time::Duration;

use commands::cold;
use commands::log::{BatchHeader, decode_logged};
use keyspace::ShardState;
use keyspace::tier::{Fetch, Fetches, take_damage};

use super::Shard;
use crate::effects::Effects;
use crate::entry::{self, Content};

/// Further entries are scanned only while those that are not applied yet take less than this, with their values. The values of
/// one entry have the same limit.
const WINDOW_BYTES: usize = 8 << 20;
/// Values that were read ahead are kept in two generations. The older one is dropped when the newer one has this size or age.
const GENERATION_BYTES: usize = 2 << 20;
const GENERATION_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Prefetch {
    /// Whether the state had a store at the last apply or tick.
    pub(super) is_on: bool,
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
    /// Whether that entry must wait, for its scan or for its fetches.
    #[inline]
    pub(super) fn delays(&self, index: u64) -> bool {
        self.is_on
            && (self.entries.back().is_some_and(|last| last.index < index)
                || self.pending.front().is_some_and(|first| first.0 <= index))
    }

    fn rotate(&mut self, now: Duration) {
        self.ahead[1] = std::mem::take(&mut self.ahead[0]);
        self.rotated_at = now;
    }
}

impl Shard {
    /// Whether [`Shard::prefetch`] has entries to scan. Also notices the fetches that are done.
    #[inline]
    pub fn wants_prefetch(&mut self) -> bool {
        if !self.prefetch.is_on {
            return false;
        }
        let (term, it) = (self.term(), &mut self.prefetch);
        let is_stale = std::mem::replace(&mut it.term, term) != term;
        let is_over = |index| is_stale || index <= self.applied;
        while let Some(scanned) = it.entries.pop_front_if(|it| is_over(it.index)) {
            it.bytes -= scanned.bytes;
        }
        while (it
            .pending
            .pop_front_if(|it| is_over(it.0) || it.1.is_done()))
        .is_some()
        {}
        !self.is_applying() && self.next_to_scan().is_some()
    }

    fn next_to_scan(&self) -> Option<&raft::eraftpb::Entry> {
        let last = self.prefetch.entries.back();
        let next = last.map_or(self.applied, |it| it.index) + 1;
        (self.raft.store().get(next)).filter(|_| self.prefetch.bytes < WINDOW_BYTES)
    }

    /// Hands out the fetches of the entries that were appended.
    pub fn prefetch(&mut self, state: &ShardState, effects: &mut Effects) {
        while let Some(entry) = self.next_to_scan() {
            let mut held = Fetches::default();
            let mut answers = false;
            for request in self.in_flight.requests(entry.term, entry.index) {
                add_misses(&request.commands.reads, state, &mut held, true);
                answers = true;
            }
            if let Content::Batch(_, mut bytes) = entry::content(entry)
                && BatchHeader::decode(&mut bytes).is_ok()
            {
                add_misses(bytes, state, &mut held, answers);
            }
            let (index, bytes) = (entry.index, entry.data.len() + held.size_bytes());
            let it = &mut self.prefetch;
            effects.fetches.extend(held.iter().cloned());
            it.pending.extend(held.iter().map(|it| (index, it.clone())));
            it.bytes += bytes;
            it.entries.push_back(Scanned {
                index,
                bytes,
                _held: held,
            });
        }
    }

    /// Whether some entry, committed or not, waits for the disk.
    pub fn is_prefetching(&self) -> bool {
        !self.prefetch.pending.is_empty()
    }

    /// Whether the next entry does, so that [`Shard::apply`] would do nothing.
    #[inline]
    pub fn awaits_values(&self) -> bool {
        self.prefetch.delays(self.applied + 1)
    }

    /// Notices that tiering was turned on or off, and drops what was read ahead long ago. Call it at each tick.
    pub fn follow_tier(&mut self, state: &ShardState) {
        let it = &mut self.prefetch;
        if it.is_on != state.tier.is_on() {
            *it = Prefetch {
                is_on: state.tier.is_on(),
                ..Prefetch::default()
            };
        }
        if self.now >= it.rotated_at + GENERATION_TIME {
            it.rotate(self.now);
        }
    }

    /// Hands out the fetches that applied commands expect later ones to need.
    pub(super) fn read_ahead(&mut self, state: &mut ShardState, effects: &mut Effects) {
        self.follow_tier(state);
        let it = &mut self.prefetch;
        for fetch in std::mem::take(&mut state.tier.ahead).iter() {
            if it.ahead[0].insert(fetch) && !fetch.is_done() {
                effects.fetches.push(fetch.clone());
            }
        }
        if it.ahead[0].size_bytes() > GENERATION_BYTES {
            it.rotate(self.now);
        }
    }
}

/// Adds the values that encoded commands would miss in this state. A replica that `answers` no client skips some reads.
fn add_misses(mut bytes: &[u8], state: &ShardState, all: &mut Fetches, answers: bool) {
    let mut args = Vec::new();
    while let Ok((command, db)) = decode_logged(&mut bytes, &mut args) {
        let is_skipped = !answers
            && !command.handler.is_write()
            && commands::pinned::known_bytes(state, command, db, &args).is_some();
        if !is_skipped {
            all.extend_within(&cold::misses(command, &args, state, db), WINDOW_BYTES);
        }
        args.clear();
    }
    // The command itself will meet it.
    take_damage();
}
