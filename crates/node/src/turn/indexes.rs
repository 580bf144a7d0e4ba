//! Schedules the [upkeep](keyspace::indexes::upkeep) of a replica's search indexes between its other work.

use std::time::Duration;

use base::{Feature, Rng};
use keyspace::ShardState;
use keyspace::indexes::{self, Indexes, definitions};

use super::outside::TurnClock;
use super::{Outputs, Outside, Turn, Worker};
use crate::snapshot_policy::is_due_by_graphs;

/// The pause between two slices.
const PAUSE: Duration = Duration::from_millis(1);
/// An index remembers its changes for at least this long, unless there are too many.
const REMEMBERED: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Indexing {
    /// When the next slice may begin, if one is due.
    pub(super) due_at: Option<Duration>,
    /// As of the last slice.
    pub(super) status: meta::Indexing,
    forgets_at: Duration,
    linked_at: Duration,
}

impl Turn {
    /// Does a slice if one is due. A tick looks for work, such as vectors to link.
    #[inline(never)]
    pub(super) fn maintain_indexes(
        &mut self,
        tick: bool,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let is_idle = matches!(self.worker, Worker::Idle | Worker::CaughtUp);
        let is_free = |it: &shard::Shard| it.has_state() && !it.is_applying();
        if !is_idle || !self.shard.as_ref().is_some_and(is_free) {
            // A replay can put off the first slice.
            let is_first = self.effects.has_index_work && self.indexing.forgets_at.is_zero();
            if is_first && self.config.format.has(Feature::Search) {
                self.indexing.status = meta::Indexing::Building;
            }
            return;
        }
        let (now, indexing) = (clock.now(outside), &mut self.indexing);
        let is_due = std::mem::take(&mut self.effects.has_index_work)
            || tick
                && outside.read_keyspace(|state| {
                    state.indexes.cursors.expire(now.wall);
                    state.indexes.queued.expire(now.wall);
                    state.indexes.is_on() || Indexes::is_due(state)
                });
        if is_due {
            indexing.due_at.get_or_insert(now.monotonic);
        }
        if indexing.due_at.is_some_and(|at| at <= now.monotonic) {
            let is_defined = |it: &ShardState| definitions::indexes(it.settings()).next().is_some();
            let seed = outside.read_keyspace(is_defined).then(|| outside.draw());
            let mut rng = Rng::new(seed.unwrap_or(0));
            let forgets = now.monotonic >= indexing.forgets_at;
            let upkeep = outside.write_keyspace(|state| {
                if forgets {
                    state.indexes.forget_changes();
                }
                let upkeep = indexes::upkeep(state, || rng.draw());
                if upkeep.has_linked {
                    indexing.linked_at = now.monotonic;
                }
                indexing.status = match upkeep.is_building {
                    false => meta::Indexing::Done,
                    true if state.indexes.lacks_memory(state) => meta::Indexing::Paused,
                    true => meta::Indexing::Building,
                };
                let paused = now.monotonic - indexing.linked_at;
                if state.indexes.is_on() && !state.snapshot_running() {
                    let memory_bytes = state.memory_used() as u64;
                    let is_due = |unsaved| is_due_by_graphs(unsaved, paused, memory_bytes);
                    out.saves_graphs |= state.indexes.take_unsaved_if(is_due);
                }
                upkeep
            });
            if forgets {
                indexing.forgets_at = now.monotonic + REMEMBERED;
            }
            indexing.due_at = (upkeep.has_more).then(|| outside.now().monotonic + PAUSE);
            out.fetches.extend(upkeep.fetches);
            out.discarded.extend(upkeep.discarded);
        }
        out.next_turn = out.next_turn.into_iter().chain(indexing.due_at).min();
    }
}
