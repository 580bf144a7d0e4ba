//! Key versions, which show whether a key has changed, for WATCH and for validating transactions and reads.
//!
//! Each change of a key takes the next number from one counter. The entry stores the low 32 bits, so an existing key is unchanged if its
//! version is the same. An absent key has no entry. Instead, the highest removed version is kept per bucket of key hashes, and the highest
//! flushed version per database. So an absent key may be falsely reported as changed when another key was created and removed, but never as
//! unchanged. Versions are replicated and included in snapshots, so they stay valid across leader changes.
//!
//! SWAPDB changes every key of two databases without touching their entries. So the version of each database's last swap is kept too, and
//! is mixed into the versions of its entries.
//!
//! Keys that move to another shard keep their versions, so the target's counter jumps past the source's. The source's record of removed
//! keys is passed on as one number, an upper bound on their versions, which the target stores for each block of the arriving slots.
//!
//! The validation of a transaction sees every change of a key. WATCH, as in Redis, ignores two kinds: a change to a stream's metadata,
//! and a hash's switch to the encoding `listpackex`.
//!
//! Expiry does not change a version. [`Keyspace::is_at`] checks it against the time instead.

mod change_times;

use base::{Db, PerDb, Slot, SlotRange, varint};

use self::change_times::ChangeTimes;
use crate::entry::Entry;
use crate::import_guards::Guards;
use crate::tables::hasher::Place;

/// The number of key hash buckets by which removals are tracked.
pub(crate) const BUCKETS: usize = 4096;
/// The slots are divided into this many blocks for `Versions::inherited`.
const BLOCKS: usize = 1024;
/// In `Versions::encode`, the first index that is used for the counters of databases beyond the 16 standard ones.
const EXTRA: usize = BUCKETS + Db::COUNT_MIN + BLOCKS;

fn block(slot: Slot) -> usize {
    slot.index() / (Slot::COUNT / BLOCKS)
}

/// The version state that the source of a move passes on, in addition to the versions of the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    changes: u64,
    /// An upper bound on the removed versions.
    removed: u64,
    swapped: PerDb<u64>,
}

impl History {
    /// Appends the fields as varints.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.changes, self.removed]
            .into_iter()
            .chain(self.swapped.numbers())
        {
            varint::put(out, number);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<History> {
        let changes = varint::take(bytes).ok().filter(|it| *it < u64::MAX / 2)?;
        let removed = varint::take(bytes).ok()?;
        let swapped = PerDb::from_numbers(|| varint::take(bytes).ok())?;
        let is_valid = swapped.values().chain([&removed]).all(|it| *it <= changes);
        is_valid.then_some(History {
            changes,
            removed,
            swapped,
        })
    }
}

/// The observed state of a key, for later comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The key existed, with this version.
    Present(u32),
    /// The key was absent when the shard's change counter had this value.
    Absent(u64),
}

/// The change counter of a shard, and the versions of removals, flushes and swaps.
#[derive(Clone, Default)]
pub(crate) struct Versions {
    /// The last assigned version.
    pub(crate) changes: u64,
    /// The last version assigned in each database.
    written: PerDb<u64>,
    /// The value of `written` at the last flush that removed keys.
    pub(crate) flushed: PerDb<u64>,
    /// The highest removed version in each bucket; empty until the first removal.
    pub(crate) removed: Vec<u64>,
    /// The version of each database's last swap.
    swapped: PerDb<u64>,
    /// For each block of slots, an upper bound on the versions of the keys that were removed while other shards owned those slots.
    /// Empty until slots first arrive.
    inherited: Vec<u64>,
    /// The import guards, which detect keys that both an import and another client write to. While one is armed, imported writes get even
    /// versions and all others odd ones. Snapshots store the guards with the imports.
    pub(crate) guards: Guards,
    /// The approximate times of changes. Not replicated.
    pub(crate) times: ChangeTimes,
}

/// The last flush and the last swap of each database.
pub(crate) struct DatabaseMarks(PerDb<u64>, PerDb<u64>);

impl Versions {
    pub(crate) fn database_marks(&self) -> DatabaseMarks {
        DatabaseMarks(self.flushed.clone(), self.swapped.clone())
    }

    /// Restores the marks after later flushes and swaps were rolled back.
    pub(crate) fn restore_database_marks(&mut self, marks: DatabaseMarks) {
        (self.flushed, self.swapped) = (marks.0, marks.1);
    }

    /// The version state of slots that are about to move to another shard.
    pub(crate) fn history(&self, range: SlotRange) -> History {
        let inherited = self.inherited.get(block(range.first)..=block(range.last));
        let all = self
            .removed
            .iter()
            .chain(self.flushed.values())
            .chain(inherited.unwrap_or_default());
        History {
            changes: self.changes,
            removed: all.copied().max().unwrap_or(0),
            swapped: self.swapped.clone(),
        }
    }

    /// Merges the version state of arriving slots.
    pub(crate) fn inherit(&mut self, range: SlotRange, history: &History) {
        self.changes = self.changes.max(history.changes) + 1;
        self.times.note_change_of_all();
        self.inherited.resize(BLOCKS, 0);
        for removed in &mut self.inherited[block(range.first)..=block(range.last)] {
            *removed = history.removed.max(*removed);
        }
        for (db, other) in history.swapped.iter() {
            self.swapped[db] = self.swapped[db].max(*other);
        }
    }

    /// Records that a key of the arriving slots is inserted into `db`.
    pub(crate) fn note_arrival(&mut self, db: Db) {
        self.written[db] = self.changes;
    }

    /// Records that slots have moved to another shard. The change counter advances, but no key gets a new version.
    pub(crate) fn note_departure(&mut self) {
        self.changes += 1;
    }

    /// Assigns the next version to a key of `db`.
    pub(crate) fn assign(&mut self, db: Db) -> u32 {
        self.changes = self.guards.next_version(self.changes);
        self.written[db] = self.changes;
        self.changes as u32
    }

    /// Reports to the import guards that an entry is about to be changed or removed.
    #[inline(always)]
    pub(crate) fn note_change(&mut self, db: Db, entry: Entry<'_>) {
        if self.guards.is_armed() {
            let version = self.expand(entry.version());
            self.guards.note_change(db, entry.key(), version);
        }
    }

    /// The version that the next change will get.
    pub(crate) fn next(&self) -> u32 {
        self.guards.next_version(self.changes) as u32
    }

    /// The last assigned version.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// The databases that were ever written to.
    pub(crate) fn dbs(&self) -> impl Iterator<Item = Db> {
        self.written.dbs()
    }

    /// The last version assigned in a database, and the last one before its last flush.
    pub(crate) fn marks(&self, db: Db) -> (u64, u64) {
        (self.written[db], self.flushed[db])
    }

    /// Records the removal of an entry with `version`.
    pub(crate) fn note_removal(&mut self, db: Db, hash: u64, version: u32) {
        if self.removed.is_empty() {
            self.removed.resize(BUCKETS, 0);
        }
        let (version, bucket) = (self.expand(version), bucket(db, hash));
        self.removed[bucket] = version.max(self.removed[bucket]);
        self.times.note_removal(bucket);
    }

    /// Records the flush of a database.
    pub(crate) fn note_flush(&mut self, db: Db) {
        self.flushed[db] = self.written[db];
        self.times.note_change_of_all();
        self.times.flushed_at = self.times.all_changed_at;
    }

    /// Records the swap of two databases.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        self.guards.note_swap(one, other);
        self.changes += 1;
        self.times.note_change_of_all();
        for db in [one, other] {
            (self.written[db], self.swapped[db]) = (self.changes, self.changes);
        }
    }

    /// The version of an existing key. It equals the entry's stored version until the database is first swapped.
    pub(crate) fn of_present(&self, db: Db, stored: u32) -> u32 {
        let swapped = self.swapped[db];
        stored ^ (swapped.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
    }

    /// Expands an entry's 32-bit version to 64 bits. A version that is 2^32 changes old is mistaken for a newer one, which makes the key
    /// look changed.
    pub(crate) fn expand(&self, version: u32) -> u64 {
        let age = (self.changes as u32).wrapping_sub(version);
        self.changes.saturating_sub(u64::from(age))
    }

    /// Whether a key that is absent now, or has an expired entry with version `stale`, may have existed after the change count `since`.
    pub(crate) fn may_have_existed(
        &self,
        db: Db,
        place: Place,
        since: u64,
        stale: Option<u32>,
    ) -> bool {
        let removed = self.removed.get(bucket(db, place.hash));
        let removed = *removed
            .max(self.inherited.get(block(place.slot)))
            .unwrap_or(&0);
        let stale = stale.map_or(0, |version| self.expand(version));
        removed > since || stale > since || self.flushed[db].max(self.swapped[db]) > since
    }

    /// Appends `changes`, then `written` and `flushed` of each of the 16 standard databases, all as u64. The other counters follow as
    /// pairs of an index (u16) and a value (u64), leaving out zeros. The indices cover, in order: `removed`, `swapped` of the standard
    /// databases, and `inherited`. From [`EXTRA`] on, they cover `written`, `flushed` and `swapped` of the further databases, with 256
    /// indices each.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.changes.to_le_bytes());
        for counters in [&self.written, &self.flushed] {
            out.extend(Db::standard().flat_map(|db| counters[db].to_le_bytes()));
        }
        let swapped = Db::standard().map(|db| self.swapped[db]);
        let further = (BUCKETS..).zip(swapped.chain(self.inherited.iter().copied()));
        let extra = (EXTRA..)
            .step_by(Db::COUNT_MAX)
            .zip([&self.written, &self.flushed, &self.swapped])
            .flat_map(|(first, counters)| {
                counters
                    .extra()
                    .map(move |(db, it)| (first + usize::from(db.number()), it))
            });
        let removed = self.removed.iter().copied().enumerate();
        for (bucket, version) in removed.chain(further).chain(extra) {
            if version > 0 {
                out.extend_from_slice(&(bucket as u16).to_le_bytes());
                out.extend_from_slice(&version.to_le_bytes());
            }
        }
    }

    /// Decodes the output of [`Versions::encode`]. The error describes the malformation.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Versions, &'static str> {
        let mut versions = Versions {
            changes: take_u64(&mut bytes)?,
            ..Versions::default()
        };
        for counters in [&mut versions.written, &mut versions.flushed] {
            let read = Db::standard().map(|db| take_u64(&mut bytes).map(|it| (db, it)));
            *counters = read.collect::<Result<_, _>>()?;
        }
        let mut least = 0;
        while let Some((bucket, rest)) = bytes.split_first_chunk() {
            bytes = rest;
            let bucket = usize::from(u16::from_le_bytes(*bucket));
            if bucket < least || bucket >= EXTRA + 3 * Db::COUNT_MAX {
                return Err("removals are out of order");
            }
            least = bucket + 1;
            if let Some(at) = bucket.checked_sub(EXTRA) {
                let counters = [
                    &mut versions.written,
                    &mut versions.flushed,
                    &mut versions.swapped,
                ];
                counters[at / Db::COUNT_MAX][Db::new(at as u8)] = take_u64(&mut bytes)?;
                continue;
            }
            if let Some(block) = bucket.checked_sub(BUCKETS + Db::COUNT_MIN) {
                versions.inherited.resize(BLOCKS, 0);
                versions.inherited[block] = take_u64(&mut bytes)?;
                continue;
            }
            if let Some(db) = bucket.checked_sub(BUCKETS) {
                versions.swapped[Db::new(db as u8)] = take_u64(&mut bytes)?;
                continue;
            }
            versions.removed.resize(BUCKETS, 0);
            versions.removed[bucket] = take_u64(&mut bytes)?;
        }
        let numbers = versions.written.values().chain(versions.flushed.values());
        if numbers
            .chain(&versions.removed)
            .chain(versions.swapped.values())
            .chain(&versions.inherited)
            .any(|&number| number > versions.changes)
            || !bytes.is_empty()
        {
            return Err("versions are newer than the last change");
        }
        Ok(versions)
    }
}

pub(crate) fn bucket(db: Db, hash: u64) -> usize {
    // The same name in another database is a different key.
    let mixed = (hash ^ u64::from(db.number())).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 52) as usize
}

const _: () = assert!(BUCKETS == 1 << (64 - 52));

fn take_u64(bytes: &mut &[u8]) -> Result<u64, &'static str> {
    let number = base::field::take(bytes).ok_or("truncated versions")?;
    Ok(u64::from_le_bytes(number))
}
