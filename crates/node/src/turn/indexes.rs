//! Schedules the [maintenance](keyspace::indexes::upkeep) of a replica's search indexes in short slices between its other work.

use std::time::Duration;

use base::Rng;
use keyspace::ShardState;
use keyspace::indexes::{self, Indexes, definitions};
use shard::Effects;

use super::Environment;
use super::environment::Context;
use crate::snapshot_policy::is_due_by_graphs;

/// The pause between two slices.
const PAUSE: Duration = Duration::from_millis(1);
/// An index keeps the list of its recent changes, against which running searches validate their results, for at least this long, unless
/// the list grows too large.
const REMEMBERED: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Indexing {
    /// When the next slice may begin, if one is due.
    due_at: Option<Duration>,
    /// Whether the indexes are built, building, or paused for lack of memory, as of the last slice.
    status: cluster_map::Indexing,
    forgets_at: Duration,
    linked_at: Duration,
}

impl Indexing {
    pub(super) fn status(&self) -> cluster_map::Indexing {
        self.status
    }

    #[inline]
    pub(super) fn has_work(&self, effects: &Effects) -> bool {
        effects.has_index_work || self.due_at.is_some()
    }

    /// Runs a slice if one is due. A tick checks for work, such as vectors to link into a graph.
    #[inline(never)]
    pub(super) fn maintain(
        &mut self,
        tick: bool,
        is_keyspace_free: bool,
        task_backlog: usize,
        effects: &mut Effects,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if !is_keyspace_free {
            // If log replay delays the very first slice, report the indexes as building until that slice has run.
            if effects.has_index_work && self.forgets_at.is_zero() {
                self.status = cluster_map::Indexing::Building;
            }
            return;
        }
        let now = cx.now();
        let is_due = std::mem::take(&mut effects.has_index_work)
            || tick
                && cx.env.read_keyspace(|state| {
                    state.indexes.cursors.expire(now.wall);
                    state.indexes.queued.expire(now.wall);
                    state.indexes.is_on() || Indexes::is_due(state)
                });
        if is_due {
            self.due_at.get_or_insert(now.monotonic);
        }
        if self.due_at.is_some_and(|at| at <= now.monotonic) {
            let is_defined = |it: &ShardState| definitions::indexes(it.settings()).next().is_some();
            let seed = cx.env.read_keyspace(is_defined).then(|| cx.env.draw());
            let mut rng = Rng::new(seed.unwrap_or(0));
            let forgets = now.monotonic >= self.forgets_at;
            let upkeep = cx.env.write_keyspace(|state| {
                if forgets {
                    state.indexes.forget_changes();
                }
                let upkeep = indexes::upkeep_with(state, task_backlog, || rng.draw());
                if upkeep.has_linked {
                    self.linked_at = now.monotonic;
                }
                self.status = match upkeep.is_building {
                    false => cluster_map::Indexing::Done,
                    true if upkeep.lacks_memory => cluster_map::Indexing::Paused,
                    true => cluster_map::Indexing::Building,
                };
                let paused = now.monotonic - self.linked_at;
                if state.indexes.is_on() && !state.snapshot_running() {
                    let memory_bytes = state.memory_used() as u64;
                    let is_due = |unsaved| is_due_by_graphs(unsaved, paused, memory_bytes);
                    cx.out.saves_graphs |= state.indexes.take_unsaved_if(is_due);
                }
                upkeep
            });
            if forgets {
                self.forgets_at = now.monotonic + REMEMBERED;
            }
            self.due_at = (upkeep.has_more).then(|| cx.env.now().monotonic + PAUSE);
            cx.out.link_task = upkeep.link_task;
            cx.out.fetches.extend(upkeep.fetches);
            cx.out.discarded.extend(upkeep.discarded);
        }
        if let Some(at) = self.due_at {
            cx.out.wake_by(at);
        }
    }
}
