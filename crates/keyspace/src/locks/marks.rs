//! The key locks of batches, which are transactions that carry the requests of many clients. Such a lock, a *mark*, stores only a hash
//! of the key. All marks are in one flat table, so locking a key needs no allocation.
//!
//! Two keys with the same hash conflict falsely. Every replica sees the same conflict, and it only makes one batch wait.

use base::Slot;
use hashbrown::HashTable;

use super::Mode;
use crate::tables::hasher::Hasher;

/// The lock of one key: 49 bits of its hash, then its slot, then a bit that is set if the lock is exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMark(pub(super) u64);

impl KeyMark {
    const HASH_SHIFT: u32 = 15;

    fn new(hash: u64, slot: Slot, mode: Mode) -> KeyMark {
        let low = u64::from(slot.number()) << 1 | u64::from(mode == Mode::Exclusive);
        KeyMark(hash << KeyMark::HASH_SHIFT | low)
    }

    /// The slot of the locked key.
    pub fn slot(self) -> Slot {
        Slot::new((self.0 >> 1) as u16 % Slot::COUNT as u16)
    }

    /// The lock mode.
    pub fn mode(self) -> Mode {
        match self.0 & 1 {
            0 => Mode::Shared,
            _ => Mode::Exclusive,
        }
    }

    /// The key's hash, which is equal for all locks on that key.
    pub fn hash(self) -> u64 {
        self.0 >> KeyMark::HASH_SHIFT
    }

    #[inline]
    fn conflicts(self, other: KeyMark) -> bool {
        self.is_like(other) && self.mode().conflicts(other.mode())
    }

    fn is_like(self, other: KeyMark) -> bool {
        self.hash() == other.hash()
    }

    /// Spreads the hash over all 64 bits, because the table uses the highest and the lowest bits.
    fn spread(self) -> u64 {
        self.hash().wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// An index of the marks of all transactions. Each is stored with its transaction's position in the lock queue.
#[derive(Debug, Default)]
pub(super) struct Marks {
    pub(super) seed: u64,
    table: HashTable<(KeyMark, u64)>,
}

/// The index is derived from the holders, so comparisons ignore it.
impl PartialEq for Marks {
    fn eq(&self, _: &Marks) -> bool {
        true
    }
}

impl Eq for Marks {}

impl Marks {
    /// An empty table keeps capacity for this many marks.
    const KEPT: usize = 8192;

    #[inline]
    pub(super) fn of(&self, key: &[u8], mode: Mode) -> KeyMark {
        let place = Hasher { seed: self.seed }.place(key);
        KeyMark::new(place.hash, place.slot, mode)
    }

    /// The positions of the holders that conflict with a lock of that key.
    #[inline]
    pub(super) fn conflicting(&self, key: &[u8], mode: Mode) -> impl Iterator<Item = u64> {
        // Pass slot 0: conflicts depend only on the hash and the mode, and the real slot is expensive to compute.
        let mark = || KeyMark::new(Hasher { seed: self.seed }.hash(key), Slot::new(0), mode);
        let mark = (!self.table.is_empty()).then(mark);
        mark.into_iter().flat_map(|mark| self.against(mark))
    }

    /// The positions of the holders that conflict with `mark`.
    #[inline]
    pub(super) fn against(&self, mark: KeyMark) -> impl Iterator<Item = u64> {
        let like = self.table.iter_hash(mark.spread());
        like.filter_map(move |(held, position)| held.conflicts(mark).then_some(*position))
    }

    pub(super) fn insert(&mut self, marks: &[KeyMark], position: u64) {
        for &mark in marks {
            let is_own = |(held, of): &(KeyMark, u64)| held.is_like(mark) && *of == position;
            let entry = self.table.entry(mark.spread(), is_own, |it| it.0.spread());
            entry.or_insert((mark, position)).into_mut().0.0 |= mark.0 & 1;
        }
    }

    pub(super) fn remove(&mut self, marks: &[KeyMark], position: u64) {
        for &mark in marks {
            let is_own = |(held, of): &(KeyMark, u64)| held.is_like(mark) && *of == position;
            if let Ok(entry) = self.table.find_entry(mark.spread(), is_own) {
                entry.remove();
            }
        }
        if self.table.is_empty() {
            self.table.shrink_to(Marks::KEPT, |it| it.0.spread());
        }
    }
}
