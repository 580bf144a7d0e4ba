//! Moves slots between keyspaces. See ADR 34; `engine::cross::handover` has the protocol.
//!
//! The source shard encodes its keys as *pages* of bounded size (`transfer::pages`). The target *stages* the pages, which means storing
//! them where no command sees them, and then accepts all their keys at once. The source drops the slots last. A key keeps its value,
//! encoding, expiries, version and access data.
//!
//! The keys can be sent in two passes. The *early pass* runs before the slots are locked, while writes continue, and the source keeps a
//! *frozen* copy of each large value that it sends (`transfer::frozen`). The second pass runs under the lock, and sends only the keys
//! that have changed; for a large value, just its difference from the frozen copy (`transfer::patch`).

#[cfg(test)]
mod tests;

use base::{DbSet, KeyFilter, ShardId, Slot, SlotMap, SlotRange, lock};

use crate::entry::Item;
use crate::state::ShardState;
use crate::transfer::pages::{PageCursor, read_page};
use crate::transfer::pieces::Phase;
use crate::transfer::{Departure, Pages};

/// The size of a slot with more keys is estimated from this many keys.
const SAMPLE_KEYS: usize = 4096;
/// Slots move in batches, and a key filter may leave some of their keys behind. A batch ends after about this many such keys, because
/// each step of the move has to scan past them.
const PASSED_KEYS: usize = 32_768;
/// The number of keys sampled per slot when a resize is planned. Tables are in hash order, so their first entries are a random sample.
const SAMPLE_ENTRIES: usize = 64;

impl ShardState {
    /// Chooses the next batch of slots to move: the longest prefix of `range`, of at least one slot, in which the keys that match
    /// `keys` total at most `limit_bytes`. Returns that prefix and its estimated size.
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

    /// The state, other than the keys, that the target of a move of these slots needs.
    pub fn departure(&self, range: SlotRange, keys: &KeyFilter) -> Departure {
        Departure {
            range,
            time: self.stamp,
            // The target refuses the slots while the generation (version) of its function libraries is below this number. Libraries that
            // were never copied between shards still have generation 0, like a shard without any. So require at least 1 if this shard has
            // libraries, or a target that lacks them would accept the slots.
            libraries: (self.scripts.generation())
                .max((!self.scripts.libraries().is_empty()).into()),
            history: self.versions.history(range),
            slots: self.slots.map().clone(),
            keys: keys.clone(),
        }
    }

    /// Decodes the staged pages in advance, so that this need not happen under the lock. Call it after each page, with `is_early` set if
    /// all pages belong to the early pass. Blocks if staging uses the disk.
    pub fn decode_staged(&mut self, is_early: bool) {
        self.staging.decode_ahead(&self.keyspace, is_early);
    }

    /// The number of bytes that reading the next page may have to compare with frozen copies; `usize::MAX` if it may wait for the disk.
    /// The caller uses this to decide whether to read the page on a worker thread.
    pub fn page_effort(&self, phase: Phase) -> usize {
        // If the mutex is taken, a worker thread is reading a page, and the next one would have to wait for it.
        (self.frozen.try_lock()).map_or(usize::MAX, |frozen| frozen.effort(&self.tier, phase))
    }

    /// A number that changes while a move makes progress; 0 if this replica caches nothing for a move. If it stays the same for long, the
    /// caller considers the move abandoned, and calls `drop_move_caches`.
    pub fn move_progress(&self) -> usize {
        lock(&self.frozen).pages + self.staging.decoded_pages()
    }

    /// Discards the source's frozen copies, and the keys that the target has decoded from staged pages in advance. A move that continues
    /// afterwards only takes longer.
    pub fn drop_move_caches(&mut self) {
        let frozen = std::mem::take(&mut *lock(&self.frozen));
        let decoded = self.staging.take_decoded();
        self.discarded.extend(frozen.into_items());
        self.discarded.extend(decoded);
    }

    /// Takes over slots that this shard does not own, and returns their number of keys. If the pages are incomplete, drops them and returns
    /// `None`.
    pub fn accept_slots(&mut self, departure: &Departure, pages: Pages<'_>) -> Option<usize> {
        let (range, staging) = (departure.range, std::mem::take(&mut self.staging));
        let items = staging.into_items(pages, self, departure)?;
        let count = items.len();
        self.catch_up(departure.time);
        self.versions.inherit(range, &departure.history);
        // Insert the keys at the later of the two shards' times. In format 2, `catch_up` does nothing, and keys that have expired at
        // the source must not reappear here.
        self.at_time(departure.time.max(self.stamp), |state| {
            for (db, item) in items {
                // A running snapshot must treat the key as new.
                item.occupied().set_epoch(state.epoch);
                state.insert_moved(db, item);
            }
        });
        let keys = &departure.keys;
        let moved = (departure.slots).with_owner_of(range, keys, self.slots.shard());
        self.change_owners(self.slots.map().merged_within(range, keys, &moved));
        Some(count)
    }

    /// Transfers the matching keys of `range` to shard `to`: removes them without notifications, and makes blocked clients recheck their
    /// keys.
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
        // An import from another server stores the position in that server's writes at which it can resume. That position is valid only
        // for the slots that the shard owned when it was stored.
        self.imports.invalidate(&mut self.keyspace);
        self.slots.set_map(slots);
    }

    /// Returns the estimated memory of a slot in all databases, and the number of sampled entries. `visit` receives each sampled key and
    /// the memory that it represents.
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

    /// Reads a page of about `limit_bytes` at `cursor`, and returns it with the next cursor unless it is the last. If a value on disk
    /// [could not be loaded](crate::tier::has_missed), the page is invalid and must be read again. Values loaded for the page are not
    /// cached in the keyspace. Call it on a worker thread if its [effort](Self::page_effort) is high.
    pub fn page(
        &self,
        range: SlotRange,
        keys: &KeyFilter,
        phase: Phase,
        cursor: PageCursor,
        limit_bytes: usize,
    ) -> (Vec<u8>, Option<PageCursor>) {
        read_page(self, &self.frozen, range, keys, phase, cursor, limit_bytes)
    }
}
