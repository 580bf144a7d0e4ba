//! The search indexes of a replica (ADR 57). They are derived from the keys of database 0, and are not part of the state digest.
//! Snapshots do not contain them, except for the HNSW graphs of vector fields, which are slow to rebuild.
//!
//! Database 0 records the keys that change under an index prefix. [`follow`] indexes them after each command of a log entry, so an
//! index passes through the same states as the keyspace. [`upkeep`] does the rest between entries, in slices: it creates and builds
//! indexes, processes the keys that `follow` postponed, and hands out tasks that insert new vectors into their graphs.
//!
//! A write can name the parts of the value that it has [touched](Touched). An index that reads none of them keeps its document. If it
//! reads only single numbers and tags there, it changes them in place in a large document.
//!
//! An index is [current](Indexes::is_current) while no key is postponed. Only then may it be searched.
//!
//! The outcome of a log entry never depends on whether indexing succeeds (ADR 64). The only effect of an index on writes is a check
//! before the write, which refuses it if the key would become too large to index. A key that cannot be indexed for lack of memory or
//! time is *deferred*, and its index counts as incomplete until `upkeep` has caught up.

pub mod admission;

use base::Timestamp;

use crate::disk::Fetches;
use crate::entry::Entry;
use crate::index_set::DB;
use crate::state::ShardState;
use crate::tier::is_overloaded;

pub use search::index::LinkTask;
pub use search::source::{Source, Touched};

pub use crate::index_set::Indexes;
pub use crate::index_set::cursors::{CursorPage, Cursors, row_bytes};
pub use crate::index_set::maintained::Maintained;
pub use crate::index_set::queued::{Answered, QueuedSearches};
pub use crate::index_set::reading::with_source;
pub use crate::index_set::upkeep::Upkeep;
pub use crate::schemas::definitions;

/// Indexes the keys that have changed or expired since the last call, for about `steps` [steps](search::Work). Returns the steps taken.
///
/// Call this between the commands of a log entry, never within a transaction or script. Reads the disk only if the state [may
/// block](crate::tier::Tier::may_block).
pub fn follow(state: &mut ShardState, steps: u64) -> u64 {
    let (keyspace, indexes) = (&mut state.keyspace, &mut state.indexes);
    // The undo log is open between commands only in a trial, a run of a script that only this replica makes. Do not index then, because
    // a trial may be rolled back, together with its timestamp.
    if keyspace.undo.is_open() {
        indexes.gaps += 1;
        return 0;
    }
    indexes.index_changed(keyspace, steps, &mut Fetches::default())
}

/// Indexes all changed keys, for a search inside a transaction. A rollback marks those keys as changed again.
pub fn follow_in_transaction(state: &mut ShardState) {
    if state.indexes.is_on() {
        (state.indexes).index_changed(&mut state.keyspace, u64::MAX, &mut Fetches::default());
    }
}

impl Indexes {
    /// Whether entries have left work for [`upkeep`].
    #[inline]
    pub fn is_due(state: &ShardState) -> bool {
        state.indexes.has_work(state, &state.settings)
    }
}

/// The least number of waiting vectors that a node links on another thread. Later fields and indexes wait for a [`LinkTask`], and a steady
/// writer would otherwise always have one.
pub const TASK_BACKLOG: usize = 64;

/// Runs one slice of background index work. Never reads the disk. `draw` returns random numbers, which become the ids of new indexes.
pub fn upkeep(state: &mut ShardState, draw: impl FnMut() -> u64) -> Upkeep {
    upkeep_with(state, TASK_BACKLOG, draw)
}

/// The same with another [`TASK_BACKLOG`].
pub fn upkeep_with(
    state: &mut ShardState,
    task_backlog: usize,
    draw: impl FnMut() -> u64,
) -> Upkeep {
    if state.undo.is_open() {
        return Upkeep::default();
    }
    let mut indexes = std::mem::take(&mut state.indexes);
    let slice = indexes.begin_slice(&mut state.keyspace, &state.settings, draw);
    let scan_keys = |cursor, count, visit: &mut dyn FnMut(Entry<'_>)| {
        state.scan(DB, cursor, count, Timestamp::ZERO, visit)
    };
    let result = indexes.finish_slice(
        slice,
        state,
        task_backlog,
        || is_overloaded(state),
        scan_keys,
    );
    state.indexes = indexes;
    result
}
