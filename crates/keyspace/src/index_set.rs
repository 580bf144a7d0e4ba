//! The search indexes of a replica, and how a key is indexed. [`indexes`](crate::indexes) schedules the indexing, and describes the
//! whole design.
//!
//! Work is measured in *steps* of about 10 ns. If an index lacks the memory or time for a changed key, it *defers* the key: background
//! work (*upkeep*) indexes it later, and until then the index is incomplete.

pub(crate) mod cursors;
mod graphs;
pub(crate) mod maintained;
pub(crate) mod queued;
pub(crate) mod reading;
mod registry;
mod scans;
pub(crate) mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use base::{Db, Timestamp};
use search::index::{RETIRED_BYTES_MAX, SavedGraph};
use search::schema::FieldId;
use search::source::Touched;

use self::cursors::Cursors;
use self::maintained::Maintained;
use self::queued::QueuedSearches;
use self::registry::{Names, Registry};
use self::scans::Scans;
use crate::disk::{Fetches, Miss};
use crate::keyspace::Keyspace;
use crate::schemas::Changes;
use crate::settings::Settings;

/// The total size of the cold values that are fetched at a time.
const FETCH_BYTES: usize = 4 << 20;

/// The database whose keys are indexed.
pub(crate) const DB: Db = Db::new(0);

/// The steps counted for a key lookup.
const KEY_STEPS: u64 = 50;

/// One key may be covered by many indexes. Once indexing it has exceeded the caller's budget by this many steps (about 0.1 s), the
/// indexes that have not processed it yet defer it.
const OVERRUN_STEPS: u64 = 10_000_000;

/// New indexes are not built while the node has less free memory than this. Indexing changed keys may then still use this much more.
const FREE_BYTES_MIN: usize = 16 << 20;

/// The memory of a key in the two maps of [`Expiries`], excluding its name.
const EXPIRY_BYTES: usize = 112;

/// The next field expiry of each indexed hash. The hash must be reindexed at that time, although the expired field may be removed much
/// later.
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

    fn is_due(&self, key: &[u8], stamp: Timestamp) -> bool {
        self.by_key.get(key).is_some_and(|at| *at <= stamp)
    }

    fn first_due(&self, stamp: Timestamp) -> Option<&Arc<[u8]>> {
        let (at, key) = self.by_time.first()?;
        (*at <= stamp).then_some(key)
    }
}

/// The search indexes of a replica.
#[derive(Default)]
pub struct Indexes {
    all: Registry,
    /// The settings whose index definitions `all` reflects.
    settings: Settings,
    scans: Scans,
    /// Set when database 0 was flushed or swapped, so the indexes must be rebuilt.
    is_lost: bool,
    expiries: Expiries,
    /// How often indexing of a changed key was postponed. The indexes may then have skipped a state of that key.
    pub(crate) gaps: u64,
    /// The pending disk reads for cold values whose keys are waiting to be indexed.
    fetches: Fetches,
    bytes: usize,
    /// The size of the indexes when the free memory was last measured.
    measured_bytes: AtomicUsize,
    /// The number of shards on the node. The indexes of each may grow before the next measurement, so they divide the free memory.
    shards: AtomicUsize,
    /// While `bytes` is at or above this, changed keys are deferred instead of indexed.
    ceiling_bytes: usize,
    /// Whether the node was low on memory when `ceiling_bytes` was set.
    was_full: bool,
    /// Whether a key was deferred since the last upkeep.
    has_deferred: bool,
    /// The vector search graphs loaded from a snapshot, by index name and field. They wait here until the indexes are created.
    loaded_graphs: BTreeMap<(String, FieldId), SavedGraph>,
    /// The steps spent inserting vectors into their graphs since the last snapshot began. A restart would have to repeat that work.
    pub(crate) unsaved_steps: u64,
    /// The rows of aggregations that clients read page by page.
    pub cursors: Cursors,
    /// The searches queued in transactions.
    pub queued: QueuedSearches,
}

impl Indexes {
    /// Whether any index exists.
    #[inline]
    pub fn is_on(&self) -> bool {
        !self.all.is_empty()
    }

    /// The index of that name.
    pub fn get(&self, name: &str) -> Option<&Maintained> {
        self.all.get(name).filter(|_| !self.is_lost)
    }

    /// Whether every fully built index reflects the keyspace at its current timestamp.
    pub fn is_current(&self, keyspace: &Keyspace) -> bool {
        let changed = keyspace.database(DB).changed.as_ref();
        !self.is_lost
            && changed.is_some_and(|it| it.keys.is_empty())
            && self.expiries.first_due(keyspace.stamp).is_none()
    }

    /// A counter that rises whenever indexing falls behind. If it is unchanged between two calls, the indexes have seen every change in
    /// between.
    pub fn gaps(&self) -> u64 {
        self.gaps
    }

    /// The memory of the indexes, without the replaced documents and removed vectors that they will free later. If those counted,
    /// evicting a key would appear to free nothing, and eviction would not stop.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Records the current size of the indexes, and the number of shards on the node. Call it whenever the node's free memory
    /// (`Keyspace::free_memory`) is measured: later growth of the indexes is subtracted from that measurement.
    pub fn note_measurement(&self, shards: usize) {
        self.shards.store(shards, Relaxed);
        self.measured_bytes.store(self.bytes, Relaxed);
    }

    fn grown_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.measured_bytes.load(Relaxed))
    }

    fn free_bytes(&self, keyspace: &Keyspace) -> usize {
        keyspace.free_memory().saturating_sub(self.grown_bytes())
    }

    /// Whether the node has too little memory to build an index.
    fn lacks_memory(&self, keyspace: &Keyspace) -> bool {
        self.free_bytes(keyspace) < FREE_BYTES_MIN
    }

    /// Whether building the index `name` is paused, because the node has too little free memory in general or for one large document.
    pub fn is_paused(&self, keyspace: &Keyspace, name: &str) -> bool {
        let oversized = self.all.get(name).and_then(|it| it.oversized.as_ref());
        self.free_bytes(keyspace) < oversized.map_or(FREE_BYTES_MIN, |it| it.1)
    }

    /// The build progress of the index `name`, in thousandths.
    pub fn progress_permille(&self, name: &str) -> u16 {
        match (self.get(name), self.scans.progress(name)) {
            (None, _) => 0,
            (Some(it), _) if it.is_filled() => 1000,
            (_, Ok(permille)) => permille,
            (Some(it), Err(left)) => {
                let done = it.index.counts().documents as usize;
                (1000 * done / (done + left + it.deferred.len()).max(1)).min(999) as u16
            }
        }
    }

    /// Updates `ceiling_bytes`, the total size of the indexes above which changed keys are deferred. While the node stays low on
    /// memory, the ceiling never rises: changes are still indexed as long as the indexes stay below it, but they cannot keep growing.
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
    pub fn share_bytes(&self, keyspace: &Keyspace, db: Db, key: &[u8]) -> usize {
        let names = covering(keyspace, key).filter(|_| db == DB);
        let indexes = names.filter_map(|name| self.all.get(name));
        indexes.map(|it| it.index.share_bytes(key)).sum()
    }

    /// Indexes changed keys and keys with expired fields, for about `steps` steps. Keys with cold values are postponed, and their values
    /// are added to `fetches`.
    pub(crate) fn index_changed(
        &mut self,
        keyspace: &mut Keyspace,
        steps: u64,
        fetches: &mut Fetches,
    ) -> u64 {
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
            && let Some((key, changes)) = keys.pop_first().or_else(|| {
                let key = self.expiries.first_due(keyspace.stamp)?;
                Some((Arc::clone(key), Changes::whole()))
            })
        {
            let touched = changes.touched();
            let touched = touched.filter(|_| !self.expiries.is_due(&key, keyspace.stamp));
            self.expiries.set(&key, None);
            match self.index(keyspace, (&key, touched), None, steps - spent) {
                Ok(steps) => spent += steps,
                Err(missed) => {
                    fetches.extend_within(&missed, FETCH_BYTES);
                    left.push((key, Changes::whole()));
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

    /// Updates a key in all indexes that cover it. If `filled` is given, updates only the indexes named in it, which are being built.
    /// `touched` has all parts of the key that have changed since it was last indexed, if they are known.
    /// `left` is the caller's remaining budget of steps. Returns the steps taken, or the fetches to run if the key's value is on disk.
    fn index(
        &mut self,
        keyspace: &Keyspace,
        (key, touched): (&Arc<[u8]>, Option<&Touched>),
        filled: Option<&Names>,
        left: u64,
    ) -> Result<u64, Vec<crate::disk::Fetch>> {
        let (mut steps, mut is_indexed) = (KEY_STEPS, false);
        let entry = keyspace.live(DB, key, Timestamp::ZERO);
        for name in
            covering(keyspace, key).filter(|it| filled.is_none_or(|names| names.contains(*it)))
        {
            let is_late = steps > left.saturating_add(OVERRUN_STEPS);
            let is_full = filled.is_none() && self.bytes >= self.ceiling_bytes;
            let free_bytes = self.free_bytes(keyspace).max(FREE_BYTES_MIN);
            let put = |index: &mut Maintained| {
                let expires_at = entry.and_then(|it| it.expires_at());
                let amend = |touched| index.amend(keyspace, key, touched, expires_at, is_full);
                if let Some(steps) = touched.filter(|_| !is_late).and_then(amend) {
                    is_indexed = true;
                    return Ok(steps);
                }
                if entry.is_some() && (is_late || is_full) {
                    index.defer(key);
                    return Ok(KEY_STEPS);
                }
                match reading::extract(keyspace, &index.schema, key) {
                    Err(Miss::Cold(fetches)) => Err(fetches),
                    Err(Miss::Damaged(_)) => {
                        index.put_unreadable(key);
                        Ok(0)
                    }
                    Ok(None) => Ok(index.put(key, Ok(None), None, free_bytes)),
                    Ok(Some((extracted, usage, read_steps))) => {
                        is_indexed = true;
                        let put_steps = index.put(key, extracted, expires_at, free_bytes);
                        index.note_usage(key, usage);
                        Ok(read_steps + put_steps)
                    }
                }
            };
            steps += self.all.change(name, put).unwrap_or(Ok(0))?;
            self.bytes = self.all.bytes + self.expiries.bytes;
            self.has_deferred |= self.all.behind.contains(name);
        }
        if is_indexed {
            let next = entry.and_then(|it| reading::next_field_expiry(keyspace, it));
            self.expiries.set(key, next);
        }
        Ok(steps)
    }

    /// Updates the memory total. Indexes retain replaced documents, so that a running search can check whether its result still holds. If
    /// those of all indexes together exceed `RETIRED_BYTES_MAX`, each index first discards the older half of its retained changes.
    fn measure(&mut self) {
        if self.all.retired_bytes > RETIRED_BYTES_MAX {
            (self.all).forget(|it| {
                it.index
                    .remembered_since()
                    .midpoint(it.index.sequence() + 1)
            });
        }
        self.bytes = self.all.bytes + self.expiries.bytes;
    }
}

/// The names of the indexes that cover a key of database 0.
fn covering<'k>(keyspace: &'k Keyspace, key: &[u8]) -> impl Iterator<Item = &'k Arc<str>> {
    let changed = keyspace.database(DB).changed.iter();
    changed.flat_map(move |it| it.prefixes.covering(key))
}

#[cfg(test)]
mod tests;
