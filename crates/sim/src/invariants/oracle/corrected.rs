//! Which keys may show a time that a shard was set back from (ADR 49).
//!
//! These are the keys that the shard had then or took over while it refused such times. A transaction in flight still writes them
//! at its own time. Its other shards take that time over, so their keys need a correction of their own.

use std::collections::BTreeMap;

use base::Timestamp;

use super::super::replay::Correction;

pub(super) struct Corrected<'c> {
    corrections: Vec<&'c Correction>,
    /// For keys that may have got the value of a corrected one. A name stands for all databases, as in a slot.
    copies: BTreeMap<Vec<u8>, Timestamp>,
}

impl<'c> Corrected<'c> {
    pub(super) fn new(corrections: impl IntoIterator<Item = &'c Correction>) -> Corrected<'c> {
        Corrected {
            corrections: Vec::from_iter(corrections),
            copies: BTreeMap::new(),
        }
    }

    /// The latest time that the key was set back from, up to that [progress](Correction::progress).
    pub(super) fn of_key(&self, key: &[u8], progress: usize) -> Timestamp {
        let all = self.corrections.iter();
        let own = all.filter(|it| it.progress <= progress && it.slots.is_for(key));
        own.map(|it| it.from).max().unwrap_or_default()
    }

    /// The same for a time that is stored in its value.
    pub(super) fn of_value(&self, key: &[u8], progress: usize) -> Timestamp {
        let copied = self.copies.get(key).copied().unwrap_or_default();
        self.of_key(key, progress).max(copied)
    }

    /// The key may have got a value that was set back from that time.
    pub(super) fn note_copy(&mut self, key: &[u8], from: Timestamp) {
        let latest = self.copies.entry(key.to_vec()).or_default();
        *latest = from.max(*latest);
    }
}

#[cfg(test)]
mod tests {
    use base::ShardId;
    use keyspace::SlotOwnership;

    use super::*;

    #[test]
    fn a_correction_covers_only_the_keys_of_its_shard_and_copies_of_their_values() {
        let (from, mut slots) = (Timestamp::from_millis(9_000), SlotOwnership::default());
        slots.set_initial(ShardId(0), 2);
        let (own, other) = (b"b", b"a");
        let correction = Correction {
            progress: 5,
            from,
            slots,
        };
        let mut corrected = Corrected::new([&correction]);
        assert_eq!(corrected.of_key(own, 4), Timestamp::ZERO);
        assert_eq!(corrected.of_key(own, 5), from);
        assert_eq!(corrected.of_value(other, 5), Timestamp::ZERO);
        corrected.note_copy(other, corrected.of_value(own, 5));
        assert_eq!(corrected.of_value(other, 5), from);
        assert_eq!(corrected.of_key(other, 5), Timestamp::ZERO);
    }
}
