//! Estimates the memory of each slot, for the plan of a resize.

use base::{Db, Slot};

use crate::keyspace::Keyspace;

/// A table's entries are in the order of their hashes, so its first ones are a random sample.
const SAMPLE: usize = 64;

impl Keyspace {
    /// The estimated memory of a slot in all databases, and the number of entries that were looked at.
    pub fn slot_bytes(&self, slot: Slot) -> (usize, usize) {
        let tables = Db::all().filter_map(|db| Some(&self.database(db).slot(slot)?.table));
        tables.fold((0, 0), |(bytes, visited), table| {
            let sample = table.iter().take(SAMPLE);
            let sampled: usize = sample.map(|item| item.occupied().memory_bytes()).sum();
            let count = table.len().min(SAMPLE);
            let entries = sampled * table.len() / count.max(1);
            (bytes + entries + table.bytes(), visited + count)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Expiry;

    #[test]
    fn the_slots_add_up_to_about_the_memory_in_use() {
        let mut keyspace = Keyspace::new(1);
        for number in 0..20_000 {
            let key = format!("{{{}}}{number}", number % 4);
            let db = Db::new(u8::from(number % 8 == 0)).unwrap();
            keyspace.set(db, key.as_bytes(), &[0; 200], Expiry::Clear);
        }
        let slots = base::SlotRange::ALL.slots();
        let bytes: usize = slots.map(|slot| keyspace.slot_bytes(slot).0).sum();
        let used = keyspace.memory_used();
        assert!(bytes.abs_diff(used) < used / 10, "{bytes} of {used}");
        assert_eq!(keyspace.slot_bytes(Slot::of_key(b"0")).1, 2 * SAMPLE);
    }
}
