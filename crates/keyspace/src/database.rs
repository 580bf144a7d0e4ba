//! One database: a hash table for each slot, and totals over all slots.
//!
//! Each database has its own tables. A flush therefore moves just 128 pointers, a scan never visits keys of other databases, and entries do
//! not store a database number.
//!
//! Every change of a key passes [`Database::record_change`], including rollbacks, slot moves and snapshot loads: no other module can
//! reach an entry mutably. Any state derived from keys should be a field of `Database`, so that it is dropped or swapped together with
//! the keys by a flush or `SWAPDB`.
//!
//! A *mark* is an element of a slot's expiry index: an expiry time and the first bits of a key's hash (see `expiry`).

mod expiry;

use base::{Slot, Timestamp};

use self::expiry::{BLOCK_SLOTS, BLOCKS, EarliestExpiries, Mark, Marks};
use crate::allocation::size_class;
use crate::entry::{Entry, Head, Item};
use crate::memory::tiers::TierSizes;
use crate::schemas::ChangedKeys;
use crate::tables::deadlines::Deadlines;
use crate::tables::hasher::{Hasher, Place};
use crate::tables::table::{SPLIT_AT, Spot, Table};

/// The keys of one database. An unused database allocates nothing.
#[derive(Default)]
pub(crate) struct Database {
    blocks: Vec<Option<Box<Block>>>,
    due: EarliestExpiries,
    /// An index of the hash values that have expiring fields, ordered by each one's earliest field expiry and then by [`position`]. Not
    /// maintained once the database is flushed.
    hashes: Deadlines,
    keys: usize,
    expiring: usize,
    /// The sum of the expiries of those keys.
    expiry_sum_millis: u128,
    /// The memory of blocks, entries, tables and marks.
    memory: usize,
    /// The sum of [`Entry::data_bytes`]; not maintained once the database is flushed.
    data_bytes: usize,
    /// The sizes of the values that can spill to disk, both in memory and already spilled; not maintained once the database is flushed.
    pub(crate) tiers: TierSizes,
    /// The keys that have changed since the search indexes last saw them. `Some` only in the database that has search indexes.
    pub(crate) changed: Option<Box<ChangedKeys>>,
}

/// The tables of consecutive slots, aligned so that each `SlotTable` lies in one cache line.
#[repr(C, align(64))]
struct Block {
    slots: [SlotTable; BLOCK_SLOTS],
    keys: usize,
    /// One bit for each slot, which is set if the slot may have keys.
    used: u128,
}

const _: () = assert!(BLOCK_SLOTS == u128::BITS as usize);

impl Default for Block {
    fn default() -> Block {
        Block {
            keys: 0,
            used: 0,
            slots: std::array::from_fn(|_| SlotTable::default()),
        }
    }
}

/// The keys and the expiry index of one slot.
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

    /// The expiry times of the slot's keys.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = Timestamp> {
        self.marks.iter().map(Mark::expires_at)
    }
}

fn millis_of(expires_at: Option<Timestamp>) -> u128 {
    expires_at.map_or(0, |at| at.millis().into())
}

/// A key's contribution to the totals and indexes of its database. The default describes an absent key.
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

    /// The average expiry of the keys that have one.
    pub(crate) fn average_expiry(&self) -> Option<Timestamp> {
        let millis = self.expiry_sum_millis.checked_div(self.expiring as u128)?;
        Some(Timestamp::from_millis(millis as u64))
    }

    /// The earliest expiry of a key.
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

    /// Locates the Redis hash that has the earliest field expiry. Ties are broken by slot, then by the key's hash code, then by the
    /// key.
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

    /// The non-empty slots, in ascending order starting at `from`.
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
                let mut used = block.used & u128::MAX << skipped;
                std::iter::from_fn(move || {
                    let slot = used.trailing_zeros() as usize;
                    used &= used.checked_sub(1)?;
                    Some((number * BLOCK_SLOTS + slot, &block.slots[slot]))
                })
            })
            .filter(|(_, table)| table.table.len() > 0)
            .map(|(slot, table)| (Slot::new(slot as u16), table))
    }

    /// Returns the key's position, or its insertion position as the error.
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

    /// The item at a position returned by [`Database::find`].
    pub(crate) fn item(&self, place: Place, spot: Spot) -> &Item {
        self.slot(place.slot)
            .expect("the slot of an entry is there")
            .table
            .item(spot)
    }

    /// Inserts a new key at the position returned by [`Database::find`]. Returns its final position.
    pub(crate) fn insert(&mut self, hasher: Hasher, place: Place, spot: Spot, item: Item) -> Spot {
        let new = Footprint::of(item.occupied());
        self.note_key(&item);
        let block = self.block_mut(place.slot);
        block.keys += 1;
        block.used |= 1 << (place.slot.index() % BLOCK_SLOTS);
        let slot = &mut block.slots[place.slot.index() % BLOCK_SLOTS];
        let table_bytes = slot.table.bytes();
        let spot = slot.table.insert(hasher, place.hash, spot, item);
        self.memory = slot.table.bytes() + self.memory - table_bytes;
        self.keys += 1;
        self.record_change(hasher, place, Footprint::default(), new);
        spot
    }

    /// Removes and returns an entry.
    pub(crate) fn remove(&mut self, hasher: Hasher, place: Place, spot: Spot) -> Item {
        let block = self.block_mut(place.slot);
        block.keys -= 1;
        let slot = &mut block.slots[place.slot.index() % BLOCK_SLOTS];
        let table_bytes = slot.table.bytes();
        let item = slot.table.remove(spot, place.hash);
        if slot.table.len() == 0 {
            block.used &= !(1 << (place.slot.index() % BLOCK_SLOTS));
        }
        self.memory = slot.table.bytes() + self.memory - table_bytes;
        self.keys -= 1;
        let old = Footprint::of(item.occupied());
        self.record_change(hasher, place, old, Footprint::default());
        self.note_key(&item);
        item
    }

    /// Modifies an item and updates the totals and the expiry index. The key must not change.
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

    /// Marks a key for reindexing. Strings are never indexed, so [`Database::overwrite`] does not call this.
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

    /// Like `update`, but does not mark the key for reindexing by the search indexes. For a change that leaves the content and the expiry
    /// as they are.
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

    /// Overwrites an inline string with `value`, which must have the same length. `head` receives the old entry and returns its new
    /// metadata, with the same expiry. If it returns `None`, nothing changes and the result is false.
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

    /// Updates the totals and the expiry indexes after the key at `place` was added, changed or removed. Only the difference between
    /// `old` and `new` matters, so a caller that changed no size or expiry may pass two defaults.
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

    /// Updates the count, the marks and the earliest expiries after an entry's expiry has changed.
    fn expiry_changed(
        &mut self,
        hasher: Hasher,
        place: Place,
        old: Option<Timestamp>,
        new: Option<Timestamp>,
    ) {
        self.expiring = self.expiring + usize::from(new.is_some()) - usize::from(old.is_some());
        self.expiry_sum_millis = self.expiry_sum_millis + millis_of(new) - millis_of(old);
        let slot = self.slot_mut(place.slot);
        let bytes = slot.marks.bytes();
        if let Some(mark) = old.and_then(|at| Mark::new(at, place.hash)) {
            // Keep the mark if another entry shares it.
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

    /// Removes the slot's entry that expires first. Ties are broken by (hash, key).
    pub(crate) fn remove_earliest(&mut self, hasher: Hasher, slot: Slot) -> Option<Item> {
        let table = self.slot(slot)?;
        let (spot, entry) = table.marked(hasher, table.marks.first()?)?;
        let place = Place::new(slot, hasher.hash(entry.key()));
        Some(self.remove(hasher, place, spot))
    }

    /// Frees a slot of a flushed database. Values that are slow to free are moved to `large` instead, so that another thread can free
    /// them.
    pub(crate) fn free_slot(&mut self, slot: Slot, large: &mut Vec<Item>) {
        let items = self.take_slot(slot).table.into_items();
        large.extend(items.filter(|item| item.occupied().is_large()));
    }

    /// Removes all entries of a slot from a database that stays in use.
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
            // `take_slot` has already subtracted the memory and the expiry.
            (old.memory_bytes, old.expires_at) = (0, None);
            let place = Place::new(slot, hasher.hash(entry.key()));
            self.record_change(hasher, place, old, Footprint::default());
        }
        table.into_items()
    }

    /// Removes the keys of a slot that pass `test`.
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

    /// Removes and returns the table of a slot.
    fn take_slot(&mut self, slot: Slot) -> SlotTable {
        if self.slot(slot).is_none_or(|slot| slot.table.len() == 0) {
            return SlotTable::default();
        }
        let taken = std::mem::take(self.slot_mut(slot));
        let entries = taken.table.iter().map(Item::occupied);
        let (bytes, expiring) = entries.fold((taken.bytes(), 0), |(bytes, expiring), entry| {
            let expires = usize::from(entry.expires_at().is_some());
            self.expiry_sum_millis -= millis_of(entry.expires_at());
            (bytes + entry.allocated_bytes(), expiring + expires)
        });
        self.memory -= bytes;
        self.expiring -= expiring;
        self.keys -= taken.table.len();
        let block = self.block_mut(slot);
        block.keys -= taken.table.len();
        block.used &= !(1 << (slot.index() % BLOCK_SLOTS));
        self.due.set(slot, None);
        taken
    }

    /// Frees up to about [`SPLIT_AT`] entries of a flushed database. Values that are slow to free are moved to `large` instead. Returns
    /// false if the database is empty. The database must not be searched afterwards.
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

    /// Reserves capacity for `additional` more entries in a slot.
    pub(crate) fn reserve(&mut self, slot: Slot, additional: usize) {
        let table = &mut self.slot_mut(slot).table;
        let old = table.bytes();
        table.reserve(table.len() + additional);
        let new = table.bytes();
        self.memory = self.memory + new - old;
    }

    /// Picks a random entry with an expiry. The choice is roughly uniform if the slots hold similar numbers of such entries.
    pub(crate) fn random_expiring(&self, hasher: Hasher, random: u64) -> Option<Entry<'_>> {
        let slot = self.due.slot_from((random % Slot::COUNT as u64) as usize)?;
        let table = self.slot(slot)?;
        let mark = table.marks.random(random >> 32)?;
        table.marked(hasher, mark).map(|(_, entry)| entry)
    }

    /// The entry at `index` in (slot, hash, key) order, with its slot.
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
        let (mut keys, mut expiring, mut memory, mut expiry_sum) = (0, 0, 0, 0);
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
                    expiry_sum += millis_of(Some(at));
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
            (keys, expiring, memory, expiry_sum),
            (
                self.keys,
                self.expiring,
                self.memory,
                self.expiry_sum_millis
            )
        );
        let items = self.slots_from(0).flat_map(|(_, slot)| slot.table.iter());
        let items: Vec<&Item> = items.collect();
        let deadlines = items
            .iter()
            .map(|item| item.occupied())
            .filter_map(|entry| {
                let position = position(hasher.place(entry.key()));
                Some(crate::tables::deadlines::Deadline::new(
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
    /// The first entry, in (hash, key) order, that matches a mark.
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
