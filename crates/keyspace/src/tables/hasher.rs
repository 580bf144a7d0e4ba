//! Key hashing, and the reuse of hashes computed by a prefetch.

use std::cell::Cell;
use std::marker::PhantomData;

use base::Slot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The hash function of a keyspace: seeded XXH3. All iteration is in hash order, so the seed is replicated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hasher {
    pub(crate) seed: u64,
}

/// The slot and hash of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) slot: Slot,
    pub(crate) hash: u64,
    /// The index of the bucket in which a prefetch found an item that is probably this key, or `NO_HINT`. Lookups compare the key in
    /// that bucket first, and search normally if it differs.
    pub(crate) hint: u32,
}

impl Place {
    pub(crate) const NO_HINT: u32 = u32::MAX;

    pub(crate) const fn new(slot: Slot, hash: u64) -> Place {
        Place {
            slot,
            hash,
            hint: Place::NO_HINT,
        }
    }
}

/// A key that [`Keyspace::prefetch`](crate::Keyspace::prefetch) has hashed and searched for.
#[derive(Clone, Copy)]
pub struct Located<'k> {
    /// The key is recognized by its address and length. It is borrowed, so its bytes stay the same.
    address: usize,
    len: usize,
    key: PhantomData<&'k [u8]>,
    /// `place` is valid in keyspaces with this seed.
    seed: u64,
    pub(crate) place: Place,
}

thread_local! {
    /// The key that `Located::reuse` has announced for the next lookups. Per thread, because several threads read a keyspace at once.
    static EXPECTED: Cell<Located<'static>> = const { Cell::new(Located::NONE) };
}

impl<'k> Located<'k> {
    /// A placeholder that matches no key.
    pub const NONE: Located<'k> = Located {
        address: 0,
        len: 0,
        key: PhantomData,
        seed: 0,
        place: Place::new(Slot::new(0), 0),
    };

    #[inline]
    pub(crate) fn of(hasher: Hasher, key: &'k [u8]) -> Located<'k> {
        Located {
            address: key.as_ptr().addr(),
            len: key.len(),
            key: PhantomData,
            seed: hasher.seed,
            place: hasher.place(key),
        }
    }

    /// While the returned guard exists, this thread's lookups of the same key slice (by address and length) reuse the hash and the
    /// bucket that the prefetch found. That never changes a result, even in another keyspace or after the table has changed.
    #[inline]
    pub fn reuse(&self) -> Reuse<'k> {
        EXPECTED.set(Located {
            address: self.address,
            len: self.len,
            key: PhantomData,
            seed: self.seed,
            place: self.place,
        });
        Reuse(PhantomData)
    }
}

/// The guard of [`Located::reuse`]. It keeps the key borrowed, and cannot leave its thread.
#[must_use]
pub struct Reuse<'k>(PhantomData<(&'k [u8], *const ())>);

impl Drop for Reuse<'_> {
    #[inline]
    fn drop(&mut self) {
        EXPECTED.set(Located {
            address: 0,
            ..EXPECTED.get()
        });
    }
}

impl Hasher {
    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed)
    }

    #[inline]
    pub(crate) fn place(self, key: &[u8]) -> Place {
        Place::new(Slot::of_key(key), self.hash(key))
    }

    /// Like [`Hasher::place`], but reuses the work of a prefetch.
    #[inline(always)]
    pub(crate) fn locate(self, key: &[u8]) -> Place {
        let known = EXPECTED.get();
        if known.address == key.as_ptr().addr() && known.len == key.len() && known.seed == self.seed
        {
            return known.place;
        }
        self.place(key)
    }
}
