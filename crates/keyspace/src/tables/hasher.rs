//! Where a key belongs.

use base::Slot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::Keyspace;

/// The hash of a keyspace: XXH3 with its seed. The order of all walks is the order of these hashes,
/// so the seed is part of the state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hasher {
    pub(crate) seed: u64,
}

/// Where a key belongs in a keyspace; [`Keyspace::prefetch`] tells it beforehand.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub(crate) slot: Slot,
    pub(crate) hash: u64,
}

/// A key whose place is known, told by where it lies in memory: so a look costs less than the place.
#[derive(Clone, Copy)]
pub(crate) struct Expected {
    address: usize,
    len: usize,
    place: Place,
}

impl Keyspace {
    /// Does `work`, which will ask for that key again and again: `place` is what [`Keyspace::prefetch`] told of it.
    pub fn expecting<R>(
        &mut self,
        key: &[u8],
        place: Place,
        work: impl FnOnce(&mut Keyspace) -> R,
    ) -> R {
        // The key is borrowed until the work is done, so nothing else lies at its address meanwhile.
        self.expected = Some(Expected {
            address: key.as_ptr().addr(),
            len: key.len(),
            place,
        });
        let result = work(self);
        self.expected = None;
        result
    }

    /// Where a key belongs.
    #[inline]
    pub(crate) fn place(&self, key: &[u8]) -> Place {
        match &self.expected {
            Some(expected)
                if expected.address == key.as_ptr().addr() && expected.len == key.len() =>
            {
                expected.place
            }
            _ => self.hasher.place(key),
        }
    }
}

impl Hasher {
    pub(crate) fn hash(self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed)
    }

    pub(crate) fn place(self, key: &[u8]) -> Place {
        Place {
            slot: Slot::of_key(key),
            hash: self.hash(key),
        }
    }
}
