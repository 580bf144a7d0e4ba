//! The search indexes of a replica (ADR 57). They are derived from the keys of database 0, and are in no digest. Snapshots
//! hold only their graphs.
//!
//! Database 0 notes the keys that change under a prefix of an index. [`follow`] indexes them after each command of an entry, so an
//! index passes through the same states as the keyspace. [`upkeep`] does the rest between entries, in slices: it creates and fills
//! indexes, takes the keys that `follow` had to leave, and links vectors.
//!
//! An index is [current](Indexes::is_current) while no key is left. Only then may it be searched.
//!
//! No entry depends on indexing, so it needs no refusal (ADR 64). A key for which there is no memory or no time is *deferred*: its index
//! is unfilled again, until `upkeep` has caught up.

mod cursors;
pub mod definitions;
mod graphs;
mod maintained;
mod queued;
mod reading;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base::{Db, Timestamp};
use search::index::{RETIRED_BYTES_MAX, SavedGraph};
use search::schema::FieldId;

pub use cursors::{CursorPage, Cursors, row_bytes};
pub(crate) use graphs::GraphCursor;
pub use maintained::Maintained;
pub use queued::{Answered, QueuedSearches};
pub use reading::with_source;
pub use upkeep::{Upkeep, upkeep};

use crate::tier::{Fetches, Miss};
use crate::{Keyspace, ShardState};

/// The database whose keys are indexed.
const DB: Db = Db::new(0);
/// The steps for looking a key up.
const KEY_STEPS: u64 = 50;
/// Once a key has overrun its caller's steps by so many, about 0.1 s, its remaining indexes defer it.
const OVERRUN_STEPS: u64 = 10_000_000;
/// No index is filled while the node has less memory left than this. Changes of keys may still add as much.
const FREE_BYTES_MIN: usize = 16 << 20;
/// The memory of a key in the two maps of [`Expiries`], beside its name.
const EXPIRY_BYTES: usize = 112;

/// The keys of a database that have changed since they were last indexed.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// In ascending order, and none begins with another.
    prefixes: Vec<Vec<u8>>,
    keys: BTreeSet<Arc<[u8]>>,
}

impl ChangedKeys {
    #[cold]
    pub(crate) fn note(&mut self, key: &[u8]) {
        let after = self.prefixes.partition_point(|prefix| **prefix <= *key);
        if self.prefixes[..after]
            .last()
            .is_some_and(|it| key.starts_with(it))
        {
            self.keys.insert(key.into());
        }
    }
}

/// When the next field of each indexed hash expires. A sweep may come much later.
#[derive(Default)]
struct Expiries {
    by_time: BTreeSet<(Timestamp, Arc<[u8]>)>,
    by_key: BTreeMap<Arc<[u8]>, Timestamp>,
    bytes: usize,
}

impl Expiries {
    fn set(&mut self, key: &Arc<[u8]>, expires_at: Option<Timestamp>) {
        if let Some((key, before)) = self.by_key.remove_entry(key) {
            self.bytes -= key.len() + EXPIRY_BYTES;
            self.by_time.remove(&(before, key));
        }
        if let Some(at) = expires_at {
            self.bytes += key.len() + EXPIRY_BYTES;
            self.by_time.insert((at, Arc::clone(key)));
            self.by_key.insert(Arc::clone(key), at);
        }
    }

    fn first_due(&self, stamp: Timestamp) -> Option<&Arc<[u8]>> {
        let (at, key) = self.by_time.first()?;
        (*at <= stamp).then_some(key)
    }
}

/// The indexes in which a key is brought up to date.
#[derive(Clone, Copy)]
enum Scope<'n> {
    /// It has changed, and its caller has so many steps left.
    All { steps: u64 },
    /// The index of that name is being filled.
    Only(&'n str),
}

/// See the module.
#[derive(Default)]
pub struct Indexes {
    all: BTreeMap<String, Maintained>,
    /// The [version](crate::Settings::data_version) of the definitions that `all` follows.
    version: u64,
    /// Database 0 was flushed or swapped, so they must be built again.
    is_lost: bool,
    expiries: Expiries,
    /// How often a changed key was left for later. The indexes may have skipped a state of it.
    gaps: u64,
    /// The cold values that keys wait for.
    fetches: Fetches,
    bytes: usize,
    /// Their size when the free memory was last measured.
    measured_bytes: AtomicUsize,
    /// The shards of the node, whose indexes may all grow until the next measurement.
    shards: AtomicUsize,
    /// Above this size, changed keys are deferred.
    ceiling_bytes: usize,
    /// The node lacked memory when that was set.
    was_full: bool,
    /// A key was deferred since the last upkeep.
    has_deferred: bool,
    /// The graphs of a snapshot, by index and field, until the indexes are created.
    loaded_graphs: BTreeMap<(String, FieldId), SavedGraph>,
    /// The steps that linking has taken since the last snapshot began.
    pub(crate) unsaved_steps: u64,
    /// The rows of aggregations that clients read page by page.
    pub cursors: Cursors,
    /// The searches of transactions.
    pub queued: QueuedSearches,
}

impl Indexes {
    /// Whether there is any.
    #[inline]
    pub fn is_on(&self) -> bool {
        !self.all.is_empty()
    }

    /// The index of that name.
    pub fn get(&self, name: &str) -> Option<&Maintained> {
        self.all.get(name).filter(|_| !self.is_lost)
    }

    /// Whether every filled index shows the keyspace as it is at its stamp.
    pub fn is_current(&self, keyspace: &Keyspace) -> bool {
        let changed = keyspace.database(DB).changed.as_ref();
        !self.is_lost
            && changed.is_some_and(|it| it.keys.is_empty())
            && self.expiries.first_due(keyspace.stamp).is_none()
    }

    /// While this number stays the same, the indexes see every state of every key.
    pub fn gaps(&self) -> u64 {
        self.gaps
    }

    /// Their memory, without what they free by themselves. Otherwise evictions would seem to free nothing, and go on.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Call it whenever the [free memory](Keyspace::free_memory) is measured.
    pub fn note_measurement(&self, shards: usize) {
        self.shards.store(shards, Relaxed);
        self.measured_bytes.store(self.bytes, Relaxed);
    }

    fn grown_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.measured_bytes.load(Relaxed))
    }

    /// Whether the node has too little memory to fill an index.
    pub fn lacks_memory(&self, keyspace: &Keyspace) -> bool {
        keyspace.free_memory().saturating_sub(self.grown_bytes()) < FREE_BYTES_MIN
    }

    /// On a full node, the ceiling only falls. So updates and deletes keep the indexes usable, and growth does not.
    fn set_ceiling(&mut self, keyspace: &Keyspace) {
        let shards = self.shards.load(Relaxed).max(1);
        let share = (keyspace.free_memory() / shards).saturating_sub(self.grown_bytes());
        let least = FREE_BYTES_MIN / shards.min(16) * usize::from(self.lacks_memory(keyspace));
        let ceiling = self.bytes.saturating_add(share.max(least));
        let is_full = self.lacks_memory(keyspace);
        let was_full = std::mem::replace(&mut self.was_full, is_full);
        self.ceiling_bytes = match is_full && was_full {
            true => self.ceiling_bytes.min(ceiling),
            false => ceiling,
        };
    }

    /// Estimates the memory that deleting a key frees in all indexes.
    pub fn share_bytes(&self, db: Db, key: &[u8]) -> usize {
        let indexes = self.all.values().filter(|_| db == DB);
        indexes.map(|it| it.index.share_bytes(key)).sum()
    }

    /// Indexes changed keys, and those with expired fields, for about that many steps. Those with cold values are left, and `fetches` gets these.
    fn index_changed(&mut self, keyspace: &mut Keyspace, steps: u64, fetches: &mut Fetches) -> u64 {
        if self.is_current(keyspace) {
            return 0;
        }
        self.set_ceiling(keyspace);
        let Some(changed) = &mut keyspace.database_mut(DB).changed else {
            self.is_lost = true;
            return 0;
        };
        let (mut keys, mut left, mut spent) = (std::mem::take(&mut changed.keys), Vec::new(), 0);
        while spent < steps
            && let Some(key) =
                (keys.pop_first()).or_else(|| self.expiries.first_due(keyspace.stamp).cloned())
        {
            self.expiries.set(&key, None);
            match self.index(
                keyspace,
                &key,
                Scope::All {
                    steps: steps - spent,
                },
            ) {
                Ok(steps) => spent += steps,
                Err(missed) => {
                    fetches.extend_within(&missed, upkeep::FETCH_BYTES);
                    left.push(key);
                    spent += KEY_STEPS;
                }
            }
        }
        keys.extend(left);
        if let Some(changed) = &mut keyspace.database_mut(DB).changed {
            changed.keys = keys;
        }
        self.gaps += u64::from(!self.is_current(keyspace));
        self.measure();
        spent
    }

    /// Brings a key up to date in the indexes that cover it. Returns the steps, or the values that are missing.
    fn index(
        &mut self,
        keyspace: &Keyspace,
        key: &Arc<[u8]>,
        scope: Scope<'_>,
    ) -> Result<u64, Vec<crate::tier::Fetch>> {
        let (mut steps, mut is_indexed) = (KEY_STEPS, false);
        let entry = keyspace.live(DB, key, Timestamp::ZERO);
        for (name, index) in &mut self.all {
            if matches!(scope, Scope::Only(only) if only != name) || !index.schema.covers(key) {
                continue;
            }
            let before = index.lasting_bytes();
            if let (Scope::All { steps: allowed }, Some(_)) = (scope, entry)
                && (steps > allowed.saturating_add(OVERRUN_STEPS)
                    || self.bytes >= self.ceiling_bytes)
            {
                index.deferred.insert(Arc::clone(key));
                (index.id, self.has_deferred) = (index.id.wrapping_add(1), true);
                steps += KEY_STEPS;
                continue;
            }
            match reading::extract(keyspace, &index.schema, key) {
                Err(Miss::Cold(fetches)) => return Err(fetches),
                Err(Miss::Damaged(_)) => index.put_unreadable(key),
                Ok(None) => steps += index.put(key, Ok(None), None),
                Ok(Some((extracted, read_steps))) => {
                    is_indexed = true;
                    steps += read_steps
                        + index.put(key, extracted, entry.and_then(|it| it.expires_at()));
                }
            }
            self.bytes = (self.bytes + index.lasting_bytes()).saturating_sub(before);
        }
        if is_indexed {
            let next = entry.and_then(|it| reading::next_field_expiry(keyspace, it));
            self.expiries.set(key, next);
        }
        Ok(steps)
    }

    /// Also keeps the replaced documents of all indexes together near the limit of one.
    fn measure(&mut self) {
        let retired = self.all.values().map(|it| it.index.retired_bytes());
        if retired.sum::<usize>() > RETIRED_BYTES_MAX {
            for Maintained { index, .. } in self.all.values_mut() {
                index.forget_before(index.remembered_since().midpoint(index.sequence() + 1));
            }
        }
        let indexes = self.all.values().map(Maintained::lasting_bytes);
        self.bytes = indexes.sum::<usize>() + self.expiries.bytes;
    }
}

/// Indexes what has changed or expired since the last call, for about that many [steps](search::Work). Returns the steps taken.
///
/// Call it between the commands of an entry, and never within a transaction or script. It reads the disk only if the state
/// [may block](crate::tier::Tier::may_block).
pub fn follow(state: &mut ShardState, steps: u64) -> u64 {
    let (keyspace, indexes) = (&mut state.keyspace, &mut state.indexes);
    // A trial may be taken back, and its time too.
    if keyspace.undo.is_open() {
        indexes.gaps += 1;
        return 0;
    }
    indexes.index_changed(keyspace, steps, &mut Fetches::default())
}

/// Indexes all that has changed, for a search in the midst of a transaction. A rollback changes those keys again.
pub fn follow_in_transaction(state: &mut ShardState) {
    if state.indexes.is_on() {
        (state.indexes).index_changed(&mut state.keyspace, u64::MAX, &mut Fetches::default());
    }
}

#[cfg(test)]
mod tests;
