//! Moves slots between keyspaces. See ADR 34; `commands::cross::handover` has the protocol.
//!
//! The source reads its keys as *pages* (`pages`). The target keeps them as staged bytes, which no command sees, and then accepts
//! them all at once. The source drops the slots last. A key keeps its value, encoding, expiries, version and access data.
//!
//! A large value is copied before the lock, from a `frozen` copy. Under the lock only a `patch` follows.

mod frozen;
mod pages;
mod patch;
mod pieces;
mod staging;
#[cfg(test)]
mod tests;

use base::{DbSet, KeyFilter, ShardId, Slot, SlotMap, SlotRange, Timestamp, lock, varint};

pub(crate) use frozen::Frozen;
pub use pages::{PageCursor, Phase};
pub(crate) use staging::Record;
pub use staging::Staging;

use crate::ShardState;
use crate::tables::entry::Item;
use crate::versions::History;

/// The size of a slot with more keys is estimated from this many.
const SAMPLE_KEYS: usize = 4096;
/// A batch ends after about this many keys that stay, because each step of its move walks over them.
const PASSED_KEYS: usize = 32_768;
/// The size of a slot is estimated from this many keys for the plan of a resize. A table's entries are in the order of their hashes, so its first ones are a random sample.
const SAMPLE_ENTRIES: usize = 64;

/// The state of the source that moves along with the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The slots.
    pub range: SlotRange,
    /// The source's stamp. Clients may have seen that keys and fields have expired by then.
    pub time: Timestamp,
    /// The target needs function libraries of at least this generation.
    pub libraries: u64,
    history: History,
    /// The source's slot map before the move.
    slots: SlotMap,
    /// The keys of the slots that move.
    pub keys: KeyFilter,
}

impl Departure {
    /// The fields in their order; numbers are varints.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.range.encode(&mut out);
        varint::put(&mut out, self.time.millis());
        varint::put(&mut out, self.libraries);
        self.history.encode(&mut out);
        self.slots.encode(&mut out);
        self.keys.encode(&mut out);
        out
    }

    /// Reads what [`Departure::encode`] wrote.
    pub fn decode(mut bytes: &[u8]) -> Option<Departure> {
        let bytes = &mut bytes;
        Some(Departure {
            range: SlotRange::decode(bytes)?,
            time: Timestamp::from_millis(varint::take(bytes).ok()?),
            libraries: varint::take(bytes).ok()?,
            history: History::decode(bytes)?,
            slots: SlotMap::decode(bytes)?,
            keys: KeyFilter::decode(bytes)?,
        })
    }
}

/// The pages that make up the keys of a move.
#[derive(Clone, Copy, Debug)]
pub struct Pages<'p> {
    /// The nonce under which they were staged.
    pub nonce: u64,
    /// How many staged pages were read while writes went on.
    pub early: usize,
    /// How many are staged in all. The later ones and `last` were read under the lock.
    pub staged: usize,
    /// The last page, which is not staged.
    pub last: &'p [u8],
}

impl ShardState {
    /// The longest start of `range` with at most `limit_bytes` of these keys, but at least one slot; and about how much data that is.
    pub fn batch_of(
        &self,
        range: SlotRange,
        keys: &KeyFilter,
        limit_bytes: usize,
    ) -> (SlotRange, usize) {
        let (mut batch, mut total, mut passed) = (range, 0, 0);
        let databases: Vec<_> = self.databases.values().filter(|db| db.len() > 0).collect();
        for slot in range.slots() {
            let tables = databases.iter().filter_map(|db| db.slot(slot));
            let sizes = tables.map(|slot| {
                let (len, sample) = (slot.table.len(), slot.table.iter().take(SAMPLE_KEYS));
                let (mut bytes, mut staying) = (0, 0);
                for item in sample {
                    match keys.contains(item.occupied().key()) {
                        true => bytes += item.occupied().data_bytes(),
                        false => staying += 1,
                    }
                }
                passed += staying * len / len.clamp(1, SAMPLE_KEYS);
                bytes.saturating_mul(len) / len.clamp(1, SAMPLE_KEYS)
            });
            let bytes: usize = sizes.sum();
            if (total + bytes > limit_bytes || passed > PASSED_KEYS) && slot > range.first {
                break;
            }
            (batch.last, total) = (slot, total + bytes);
        }
        (batch, total)
    }

    /// The number of keys in these slots.
    pub fn keys_in(&self, range: SlotRange) -> usize {
        let of_all = self.databases.values().flat_map(|database| {
            let tables = database.slots_from(range.first.index());
            tables.take_while(|(slot, _)| *slot <= range.last)
        });
        of_all.map(|(_, slot)| slot.table.len()).sum()
    }

    /// What the target of a move of these slots needs beside the keys.
    pub fn departure(&self, range: SlotRange, keys: &KeyFilter) -> Departure {
        Departure {
            range,
            time: self.stamp,
            // Libraries that were never copied have no generation yet.
            libraries: (self.scripts.generation())
                .max((!self.scripts.libraries().is_empty()).into()),
            history: self.versions.history(range),
            slots: self.slots.map().clone(),
            keys: keys.clone(),
        }
    }

    /// Follows each staged page, which `is_early` if all are of the early pass. Decodes it, so that this does not have to be done
    /// under the lock. It blocks if the staging [uses the disk](Staging::uses_disk).
    pub fn decode_staged(&mut self, is_early: bool) {
        self.staging.decode_ahead(&self.keyspace, is_early);
    }

    /// How much data a page may have to compare with its frozen copy; `usize::MAX` if it may wait for the disk.
    pub fn page_effort(&self, phase: Phase) -> usize {
        // A worker holds the lock while it compares.
        (self.frozen.try_lock()).map_or(usize::MAX, |frozen| frozen.effort(&self.tier, phase))
    }

    /// A number that changes while a move goes on; 0 if this replica caches nothing for one.
    pub fn move_progress(&self) -> usize {
        lock(&self.frozen).pages + self.staging.decoded_pages()
    }

    /// Discards the frozen and the decoded copies. A move that goes on afterwards only takes longer.
    pub fn drop_move_caches(&mut self) {
        let frozen = std::mem::take(&mut *lock(&self.frozen));
        let decoded = self.staging.take_decoded();
        self.discarded.extend(frozen.into_items());
        self.discarded.extend(decoded);
    }

    /// Takes over slots that this shard does not own, and returns the number of their keys. `None` if the pages are incomplete;
    /// then only the staged pages are gone.
    pub fn accept_slots(&mut self, departure: &Departure, pages: Pages<'_>) -> Option<usize> {
        let (range, staging) = (departure.range, std::mem::take(&mut self.staging));
        let items = staging.into_items(pages, self, departure)?;
        let count = items.len();
        self.catch_up(departure.time);
        self.versions.inherit(range, &departure.history);
        // In format 2 this shard's time may still be behind: what has expired at the source must not come back.
        self.at_time(departure.time.max(self.stamp), |state| {
            for (db, item) in items {
                // A snapshot that is running must take the key for a new one.
                item.occupied().set_epoch(state.epoch);
                state.insert_moved(db, item);
            }
        });
        let keys = &departure.keys;
        let moved = (departure.slots).with_owner_of(range, keys, self.slots.shard());
        self.change_owners(self.slots.map().merged_within(range, keys, &moved));
        Some(count)
    }

    /// Gives these keys of some slots away: removes them without any notification. Blocked clients look at their keys again.
    pub fn drop_slots(&mut self, range: SlotRange, keys: &KeyFilter, to: ShardId) {
        let hasher = self.hasher;
        for db in self.dbs().collect::<DbSet>().iter() {
            let tables = self.database(db).slots_from(range.first.index());
            let slots = tables.map(|(slot, _)| slot);
            for slot in slots
                .take_while(|slot| *slot <= range.last)
                .collect::<Vec<_>>()
            {
                let database = self.database_mut(db);
                let items: Vec<Item> = match keys.is_all() {
                    true => database.remove_slot(hasher, slot).collect(),
                    false => database.remove_some(hasher, slot, |key| keys.contains(key)),
                };
                for item in items {
                    self.keep_or_drop(db, item);
                }
            }
        }
        let frozen = std::mem::take(&mut *lock(&self.frozen));
        self.discarded.extend(frozen.into_items());
        self.versions.note_departure();
        self.events.touch_all();
        self.change_owners(self.slots.map().with_owner_of(range, keys, to));
    }

    fn change_owners(&mut self, slots: SlotMap) {
        // An import's position says which writes this shard has applied to the slots that it owned then.
        self.imports.invalidate(&mut self.keyspace);
        self.slots.set_map(slots);
    }

    /// The estimated memory of a slot in all databases, and the number of entries that were looked at. `visit` gets the key of
    /// each, with the memory that it stands for.
    pub fn slot_bytes(&self, slot: Slot, mut visit: impl FnMut(&[u8], usize)) -> (usize, usize) {
        let tables = self
            .databases
            .values()
            .filter_map(|it| Some(&it.slot(slot)?.table));
        tables.fold((0, 0), |(bytes, visited), table| {
            let (count, mut sampled) = (table.len().min(SAMPLE_ENTRIES), 0);
            for item in table.iter().take(SAMPLE_ENTRIES) {
                let bytes = item.occupied().memory_bytes();
                visit(
                    item.occupied().key(),
                    (bytes * table.len() + table.bytes()) / count,
                );
                sampled += bytes;
            }
            let entries = sampled * table.len() / count.max(1);
            (bytes + entries + table.bytes(), visited + count)
        })
    }
}
