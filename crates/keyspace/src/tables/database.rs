//! One database: a table for each slot, and the sums over them.
//!
//! Each database has tables of its own, so that flushing one is a move of 128 pointers whatever the
//! others hold, walks meet no strangers, and the number need not stand in each entry.
//!
//! Every change of a key passes [`Database::record_change`], including rollbacks, slot moves and snapshot loads: no other module can
//! reach an entry mutably. State derived from keys belongs here, where it also follows a flush or a swap of databases.

use base::{Slot, Timestamp};

use crate::indexes::ChangedKeys;
use crate::memory::size_class;
use crate::memory::tiers::TierSizes;
use crate::tables::deadlines::Deadlines;
use crate::tables::entry::{Entry, Head, Item};
use crate::tables::expiry::{BLOCK_SLOTS, BLOCKS, Due, Mark, Marks};
use crate::tables::hasher::{Hasher, Place};
use crate::tables::table::{SPLIT_AT, Spot, Table};

/// See the module. A database that was never used takes no allocation.
#[derive(Default)]
pub(crate) struct Database {
    blocks: Vec<Option<Box<Block>>>,
    due: Due,
    /// The hashes with field expiries, each by its earliest one and its [`position`]; not maintained once the
    /// database is flushed.
    hashes: Deadlines,
    keys: usize,
    expiring: usize,
    /// The memory of blocks, entries, tables and marks.
    memory: usize,
    /// The sum of [`Entry::data_bytes`]; not maintained once the database is flushed.
    data_bytes: usize,
    /// Likewise.
    pub(crate) tiers: TierSizes,
    /// Present in the database that has search indexes.
    pub(crate) changed: Option<Box<ChangedKeys>>,
}

/// Aligned so that what a slot has lies in one cache line.
#[repr(C, align(64))]
struct Block {
    slots: [SlotTable; BLOCK_SLOTS],
    keys: usize,
}

impl Default for Block {
    fn default() -> Block {
        Block {
            keys: 0,
            slots: std::array::from_fn(|_| SlotTable::default()),
        }
    }
}

/// What one slot of a database holds.
#[derive(Default)]
pub(crate) struct SlotTable {
    pub(crate) table: Table<Box<[Item]>>,
    marks: Marks,
}

const _: () = assert!(size_of::<SlotTable>() == 32);

impl SlotTable {
    fn bytes(&self) -> usize {
        self.table.bytes() + self.marks.bytes()
    }

    /// When keys of the slot expire.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = Timestamp> {
        self.marks.iter().map(Mark::expires_at)
    }
}

/// What a key contributes to the sums and indexes of its database. The default is that of an absent key.
#[derive(Clone, Copy, Default)]
struct Footprint {
    memory_bytes: usize,
    data_bytes: usize,
    tiers: Option<TierSizes>,
    expires_at: Option<Timestamp>,
    first_field_expiry: Option<Timestamp>,
}

impl Footprint {
    #[inline(always)]
    fn of(entry: Entry<'_>) -> Footprint {
        let data_bytes = entry.data_bytes();
        Footprint {
            memory_bytes: entry.allocated_bytes(),
            data_bytes,
            tiers: TierSizes::of(entry, data_bytes),
            expires_at: entry.expires_at(),
            first_field_expiry: entry.first_field_expiry(),
        }
    }
}

const SLOT_BITS: u32 = Slot::COUNT.ilog2();

/// A key's slot, followed by the first bits of its hash.
fn position(place: Place) -> u64 {
    (place.slot.index() as u64) << (u64::BITS - SLOT_BITS) | place.hash >> SLOT_BITS
}

impl Database {
    pub(crate) fn len(&self) -> usize {
        self.keys
    }

    pub(crate) fn expiring_len(&self) -> usize {
        self.expiring
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    pub(crate) fn memory_used(&self) -> usize {
        self.memory
            + self.due.bytes()
            + self.hashes.memory_bytes()
            + size_class(self.blocks.capacity() * size_of::<Option<Box<Block>>>())
    }

    /// The earliest expiry, exactly.
    pub(crate) fn earliest(&self) -> Option<Timestamp> {
        self.due.earliest()
    }

    pub(crate) fn hash_deadlines(&self) -> &Deadlines {
        &self.hashes
    }

    /// The earliest expiry of a hash field.
    #[inline]
    pub(crate) fn earliest_field(&self) -> Option<Timestamp> {
        Some(self.hashes.get(0)?.expires_at())
    }

    /// The earliest expiry of a key or a hash field.
    #[inline]
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        match (self.earliest(), self.earliest_field()) {
            (Some(key), Some(field)) => Some(key.min(field)),
            (key, field) => key.or(field),
        }
    }

    /// Where the hash with the earliest field expiry is; of several, the first in the order of (slot, hash, key).
    ///
    /// # Panics
    /// If no field has an expiry.
    pub(crate) fn earliest_hash(&self, hasher: Hasher) -> (Place, Spot) {
        let deadline = self.hashes.get(0).expect("a field has an expiry");
        let (low, high) = deadline.positions().into_inner();
        let slot = Slot::new((low >> (u64::BITS - SLOT_BITS)) as u16);
        let (low, high) = (low << SLOT_BITS, !(!high << SLOT_BITS));
        let table = &self.slot(slot).expect("a deadline has its slot").table;
        let (spot, entry) = table
            .range(hasher, low, high)
            .map(|(spot, item)| (spot, item.occupied()))
            .find(|(_, entry)| entry.first_field_expiry() == Some(deadline.expires_at()))
            .expect("a deadline has its hash");
        let hash = hasher.hash(entry.key());
        (Place::new(slot, hash), spot)
    }

    /// The lowest slot that has the earliest expiry.
    pub(crate) fn earliest_slot(&self) -> Option<Slot> {
        self.due.first_slot()
    }

    pub(crate) fn slot(&self, slot: Slot) -> Option<&SlotTable> {
        let block = self.blocks.get(slot.index() / BLOCK_SLOTS)?.as_ref()?;
        Some(&block.slots[slot.index() % BLOCK_SLOTS])
    }

    fn block_mut(&mut self, slot: Slot) -> &mut Block {
        if self.blocks.is_empty() {
            self.blocks.resize_with(BLOCKS, || None);
        }
        self.blocks[slot.index() / BLOCK_SLOTS].get_or_insert_with(|| {
            self.memory += size_class(size_of::<Block>());
            Box::default()
        })
    }

    fn slot_mut(&mut self, slot: Slot) -> &mut SlotTable {
        &mut self.block_mut(slot).slots[slot.index() % BLOCK_SLOTS]
    }

    /// The slots from that number on that hold something, ascending.
    pub(crate) fn slots_from(&self, from: usize) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let first = from / BLOCK_SLOTS;
        let blocks = self.blocks.iter().enumerate().skip(first);
        blocks
            .filter_map(|(number, block)| Some((number, block.as_ref()?)))
            .filter(|(_, block)| block.keys > 0)
            .flat_map(move |(number, block)| {
                let skipped = if number == first {
                    from % BLOCK_SLOTS
                } else {
                    0
                };
                let slots = block.slots.iter().enumerate().skip(skipped);
                slots.map(move |(slot, table)| (number * BLOCK_SLOTS + slot, table))
            })
            .filter(|(_, table)| table.table.len() > 0)
            .map(|(slot, table)| (Slot::new(slot as u16), table))
    }

    /// Where a key is, or else where it would be inserted.
    #[inline]
    pub(crate) fn find(&self, hasher: Hasher, place: Place, key: &[u8]) -> Result<Spot, Spot> {
        let table = &self.slot(place.slot).ok_or(Spot::default())?.table;
        match table.at_hint(place.hash, place.hint, key) {
            Some((spot, _)) => Ok(spot),
            None => table.find(hasher, place.hash, key),
        }
    }

    #[inline(always)]
    pub(crate) fn get(&self, hasher: Hasher, place: Place, key: &[u8]) -> Option<Entry<'_>> {
        let table = &self.slot(place.slot)?.table;
        match table.at_hint(place.hash, place.hint, key) {
            Some((_, item)) => item.entry(),
            None => table
                .item(table.find(hasher, place.hash, key).ok()?)
                .entry(),
        }
    }

    #[inline]
    fn item_mut(&mut self, place: Place, spot: Spot) -> &mut Item {
        let block = self.blocks[place.slot.index() / BLOCK_SLOTS].as_mut();
        let slots = &mut block.expect("the slot of an entry is there").slots;
        slots[place.slot.index() % BLOCK_SLOTS].table.item_mut(spot)
    }

    /// The item at a spot that [`Database::find`] gave.
    pub(crate) fn item(&self, place: Place, spot: Spot) -> &Item {
        self.slot(place.slot)
            .expect("the slot of an entry is there")
            .table
            .item(spot)
    }

    /// Puts an absent key at the spot that [`Database::find`] gave for it; where it is now.
    pub(crate) fn insert(&mut self, hasher: Hasher, place: Place, spot: Spot, item: Item) -> Spot {
        let new = Footprint::of(item.occupied());
        self.note_key(&item);
        let block = self.block_mut(place.slot);
        block.keys += 1;
        let slot = &mut block.slots[place.slot.index() % BLOCK_SLOTS];
        let table_bytes = slot.table.bytes();
        let spot = slot.table.insert(hasher, place.hash, spot, item);
        self.memory = slot.table.bytes() + self.memory - table_bytes;
        self.keys += 1;
        self.record_change(hasher, place, Footprint::default(), new);
        spot
    }

    /// Takes out an entry.
    pub(crate) fn remove(&mut self, hasher: Hasher, place: Place, spot: Spot) -> Item {
        let block = self.block_mut(place.slot);
        block.keys -= 1;
        let slot = &mut block.slots[place.slot.index() % BLOCK_SLOTS];
        let table_bytes = slot.table.bytes();
        let item = slot.table.remove(spot, place.hash);
        self.memory = slot.table.bytes() + self.memory - table_bytes;
        self.keys -= 1;
        let old = Footprint::of(item.occupied());
        self.record_change(hasher, place, old, Footprint::default());
        self.note_key(&item);
        item
    }

    /// Changes an item and keeps sums and marks; the key stays.
    #[inline(always)]
    pub(crate) fn update<R>(
        &mut self,
        hasher: Hasher,
        place: Place,
        spot: Spot,
        change: impl FnOnce(&mut Item) -> R,
    ) -> R {
        if self.changed.is_some() {
            self.note_spot(place, spot);
        }
        self.reshape(hasher, place, spot, change)
    }

    /// Has the indexes look at a key again. They hold no strings, so [`Database::overwrite`] needs no call.
    #[inline(always)]
    fn note_key(&mut self, item: &Item) {
        if let Some(changed) = &mut self.changed {
            changed.note(item.occupied().key());
        }
    }

    #[cold]
    fn note_spot(&mut self, place: Place, spot: Spot) {
        let mut changed = self.changed.take();
        (changed.iter_mut()).for_each(|it| it.note(self.item(place, spot).occupied().key()));
        self.changed = changed;
    }

    /// As [`Database::update`], for a change that leaves the content and the expiry as they are.
    pub(crate) fn reshape<R>(
        &mut self,
        hasher: Hasher,
        place: Place,
        spot: Spot,
        change: impl FnOnce(&mut Item) -> R,
    ) -> R {
        let item = self.item_mut(place, spot);
        let old = Footprint::of(item.occupied());
        let result = change(item);
        let new = Footprint::of(item.occupied());
        self.record_change(hasher, place, old, new);
        result
    }

    /// Overwrites an inline string if `head` returns a head for its entry. Length and expiry must stay the same.
    #[inline(always)]
    pub(crate) fn overwrite<'k>(
        &mut self,
        hasher: Hasher,
        (place, spot): (Place, Spot),
        value: &[u8],
        head: impl FnOnce(Entry<'_>) -> Option<Head<'k>>,
    ) -> bool {
        let item = self.item_mut(place, spot);
        let Some(head) = head(item.occupied()) else {
            return false;
        };
        item.overwrite_string(value, &head);
        self.record_change(hasher, place, Footprint::default(), Footprint::default());
        true
    }

    /// Updates all derived state after the key at `place` was added, changed or removed. Only the difference of the footprints counts.
    #[inline(always)]
    fn record_change(&mut self, hasher: Hasher, place: Place, old: Footprint, new: Footprint) {
        self.memory = self.memory + new.memory_bytes - old.memory_bytes;
        self.data_bytes = self.data_bytes + new.data_bytes - old.data_bytes;
        if let Some(sizes) = new.tiers {
            self.tiers = self.tiers + sizes;
        }
        if let Some(sizes) = old.tiers {
            self.tiers = self.tiers - sizes;
        }
        let (from, to) = (old.first_field_expiry, new.first_field_expiry);
        self.hashes.update(position(place), from, to);
        if old.expires_at != new.expires_at {
            self.expiry_changed(hasher, place, old.expires_at, new.expires_at);
        }
    }

    /// Brings count, marks and minima in line after the expiry of an entry has changed.
    fn expiry_changed(
        &mut self,
        hasher: Hasher,
        place: Place,
        old: Option<Timestamp>,
        new: Option<Timestamp>,
    ) {
        self.expiring = self.expiring + usize::from(new.is_some()) - usize::from(old.is_some());
        let slot = self.slot_mut(place.slot);
        let bytes = slot.marks.bytes();
        if let Some(mark) = old.and_then(|at| Mark::new(at, place.hash)) {
            // Another entry may have the same mark; then it stays.
            if slot.marked(hasher, mark).is_none() {
                slot.marks.remove(mark);
            }
        }
        if let Some(mark) = new.and_then(|at| Mark::new(at, place.hash)) {
            slot.marks.insert(mark);
        }
        let (kept, first) = (slot.marks.bytes(), slot.marks.first());
        self.memory = self.memory + kept - bytes;
        self.due.set(place.slot, first.map(Mark::expires_at));
    }

    /// Takes out the entry of a slot that expires first; of those that expire together, the one with the least
    /// (hash, key).
    pub(crate) fn remove_earliest(&mut self, hasher: Hasher, slot: Slot) -> Option<Item> {
        let table = self.slot(slot)?;
        let (spot, entry) = table.marked(hasher, table.marks.first()?)?;
        let place = Place::new(slot, hasher.hash(entry.key()));
        Some(self.remove(hasher, place, spot))
    }

    /// Frees a whole slot of a flushed database, but for large values, which go to `large`.
    pub(crate) fn free_slot(&mut self, slot: Slot, large: &mut Vec<Item>) {
        let items = self.take_slot(slot).table.into_items();
        large.extend(items.filter(|item| item.occupied().is_large()));
    }

    /// Takes the entries of a slot out of a database that stays in use.
    pub(crate) fn remove_slot(
        &mut self,
        hasher: Hasher,
        slot: Slot,
    ) -> impl Iterator<Item = Item> + use<> {
        let table = self.take_slot(slot).table;
        for item in table.iter() {
            self.note_key(item);
            let entry = item.occupied();
            let mut old = Footprint::of(entry);
            // These went with the slot.
            (old.memory_bytes, old.expires_at) = (0, None);
            let place = Place::new(slot, hasher.hash(entry.key()));
            self.record_change(hasher, place, old, Footprint::default());
        }
        table.into_items()
    }

    /// Takes out the keys of a slot that pass `test`.
    pub(crate) fn remove_some(
        &mut self,
        hasher: Hasher,
        slot: Slot,
        test: impl Fn(&[u8]) -> bool,
    ) -> Vec<Item> {
        let items = self.slot(slot).into_iter().flat_map(|it| it.table.iter());
        let keys = items
            .map(|item| item.occupied().key())
            .filter(|key| test(key));
        let keys: Vec<Vec<u8>> = keys.map(<[u8]>::to_vec).collect();
        let remove = |key: Vec<u8>| {
            let place = Place::new(slot, hasher.hash(&key));
            let spot = self.find(hasher, place, &key).ok()?;
            Some(self.remove(hasher, place, spot))
        };
        keys.into_iter().filter_map(remove).collect()
    }

    /// Takes out a whole slot.
    fn take_slot(&mut self, slot: Slot) -> SlotTable {
        if self.slot(slot).is_none_or(|slot| slot.table.len() == 0) {
            return SlotTable::default();
        }
        let taken = std::mem::take(self.slot_mut(slot));
        let entries = taken.table.iter().map(Item::occupied);
        let (bytes, expiring) = entries.fold((taken.bytes(), 0), |(bytes, expiring), entry| {
            let expires = usize::from(entry.expires_at().is_some());
            (bytes + entry.allocated_bytes(), expiring + expires)
        });
        self.memory -= bytes;
        self.expiring -= expiring;
        self.keys -= taken.table.len();
        self.block_mut(slot).keys -= taken.table.len();
        self.due.set(slot, None);
        taken
    }

    /// Frees some entries, at most about [`SPLIT_AT`] of them, but for large values, which go to `large`; false when
    /// there are none. Only for a database that is not searched any more.
    pub(crate) fn free_some(&mut self, large: &mut Vec<Item>) -> bool {
        let Some((slot, table)) = self.slots_from(0).next() else {
            return false;
        };
        if table.table.len() <= SPLIT_AT {
            self.free_slot(slot, large);
            return true;
        }
        let block = self.block_mut(slot);
        let table = &mut block.slots[slot.index() % BLOCK_SLOTS].table;
        let bytes = table.bytes();
        let part = table.pop_part();
        let freed = bytes - table.bytes();
        let entries = part
            .tagged(0, u16::MAX)
            .map(|(_, item)| item.occupied().allocated_bytes());
        let freed = freed + entries.sum::<usize>();
        block.keys -= part.len();
        self.keys -= part.len();
        self.memory -= freed;
        let items = part.into_items();
        large.extend(items.filter(|item| item.occupied().is_large()));
        true
    }

    /// Makes room for that many more entries of a slot.
    pub(crate) fn reserve(&mut self, slot: Slot, additional: usize) {
        let table = &mut self.slot_mut(slot).table;
        let old = table.bytes();
        table.reserve(table.len() + additional);
        let new = table.bytes();
        self.memory = self.memory + new - old;
    }

    /// An entry with an expiry, each with about the same chance for a uniform `random` where slots have about as many.
    pub(crate) fn random_expiring(&self, hasher: Hasher, random: u64) -> Option<Entry<'_>> {
        let slot = self.due.slot_from((random % Slot::COUNT as u64) as usize)?;
        let table = self.slot(slot)?;
        let mark = table.marks.random(random >> 32)?;
        table.marked(hasher, mark).map(|(_, entry)| entry)
    }

    /// The entry with that number in the order of (slot, hash, key), and where it is.
    pub(crate) fn nth(&self, index: usize) -> Option<(Slot, Entry<'_>)> {
        let mut index = index;
        for (number, block) in self.blocks.iter().enumerate() {
            let Some(block) = block else { continue };
            if index >= block.keys {
                index -= block.keys;
                continue;
            }
            for (slot, table) in block.slots.iter().enumerate() {
                if index < table.table.len() {
                    let slot = Slot::new((number * BLOCK_SLOTS + slot) as u16);
                    return table.table.nth(index).map(|item| (slot, item.occupied()));
                }
                index -= table.table.len();
            }
        }
        None
    }

    /// Asserts that tables, sums and marks agree.
    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        let (mut keys, mut expiring, mut memory) = (0, 0, 0);
        for (slot, table) in self.slots_from(0) {
            table.table.check(hasher);
            keys += table.table.len();
            memory += table.bytes();
            let mut marks = Vec::new();
            for entry in table.table.iter().map(Item::occupied) {
                assert_eq!(Slot::of_key(entry.key()), slot);
                memory += entry.allocated_bytes();
                if let Some(object) = entry.object() {
                    object.check(hasher);
                }
                if let Some(at) = entry.expires_at() {
                    expiring += 1;
                    marks.extend(Mark::new(at, hasher.hash(entry.key())));
                }
            }
            marks.sort();
            marks.dedup();
            assert_eq!(
                table.marks.iter().collect::<Vec<_>>(),
                marks,
                "marks are exact"
            );
        }
        memory += self.blocks.iter().flatten().count() * size_class(size_of::<Block>());
        assert_eq!(
            (keys, expiring, memory),
            (self.keys, self.expiring, self.memory)
        );
        let items = self.slots_from(0).flat_map(|(_, slot)| slot.table.iter());
        let items: Vec<&Item> = items.collect();
        let deadlines = items
            .iter()
            .map(|item| item.occupied())
            .filter_map(|entry| {
                let position = position(hasher.place(entry.key()));
                Some(super::deadlines::Deadline::new(
                    entry.first_field_expiry()?,
                    position,
                ))
            });
        self.hashes.check(deadlines.collect());
        let sizes = items.iter().map(|item| item.occupied().data_bytes());
        assert_eq!(sizes.sum::<usize>(), self.data_bytes);
        let sizes = items
            .iter()
            .filter_map(|it| Footprint::of(it.occupied()).tiers);
        assert_eq!(sizes.fold(TierSizes::default(), |a, b| a + b), self.tiers);
        for (number, block) in self.blocks.iter().enumerate() {
            let Some(block) = block else { continue };
            assert_eq!(
                block.keys,
                block
                    .slots
                    .iter()
                    .map(|slot| slot.table.len())
                    .sum::<usize>()
            );
            for (slot, table) in block.slots.iter().enumerate() {
                assert!(
                    table.table.len() > 0 || table.bytes() == 0,
                    "{number} {slot} is empty"
                );
            }
        }
        let earliest = self
            .slots_from(0)
            .filter_map(|(_, table)| table.marks.first())
            .min();
        assert_eq!(
            self.earliest(),
            earliest.map(Mark::expires_at),
            "the minimum is exact"
        );
    }
}

impl SlotTable {
    /// The first entry, in the order of (hash, key), that a mark stands for.
    fn marked(&self, hasher: Hasher, mark: Mark) -> Option<(Spot, Entry<'_>)> {
        let (low, high) = mark.hashes();
        let expires_at = Some(mark.expires_at());
        self.table
            .range(hasher, low, high)
            .map(|(spot, item)| (spot, item.occupied()))
            .find(|(_, entry)| entry.expires_at() == expires_at)
    }
}

base::defrag_fields!(Database: blocks, hashes);
base::defrag_fields!(Block: slots);
base::defrag_fields!(SlotTable: table, marks);
