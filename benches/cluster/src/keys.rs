//! Keys of one length, chosen uniformly or skewed, and a value.

/// Digits of a key's number, at its end. A key is at least so long.
pub(crate) const DIGITS: usize = 12;

/// The keys of a run: `key:kkkk...000000000000` and up. Those of 16 bytes are the keys of `piccolo bench`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    count: u64,
    size: usize,
}

impl Keys {
    pub(crate) fn new(count: u64, size: usize) -> Keys {
        assert!(size >= DIGITS, "a key has room for its number");
        Keys { count, size }
    }

    pub(crate) fn count(self) -> u64 {
        self.count
    }

    pub(crate) fn first(self) -> Vec<u8> {
        let mut key = vec![b'k'; self.size];
        key[..4].copy_from_slice(b"key:");
        self.write(0, &mut key);
        key
    }

    /// Turns a key into that of another number.
    pub(crate) fn write(self, mut number: u64, key: &mut [u8]) {
        for digit in key[self.size - DIGITS..].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
}

/// Gives both keys the last four digits of the first as their hash tag, after their first byte.
pub(crate) fn share_tag(one: &mut [u8], other: &mut [u8]) {
    let tag = [b"{", &one[one.len() - 4..], b"}"].concat();
    one[1..7].copy_from_slice(&tag);
    other[1..7].copy_from_slice(&tag);
}

pub(crate) fn value(size: usize) -> Vec<u8> {
    (0..size).map(|index| b'a' + (index % 26) as u8).collect()
}

/// SplitMix64: even, and the same for the same seed.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        let mut mixed = Random(seed);
        Random(mixed.next())
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// From 0 to `bound` - 1.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// From 0 to `bound` - 1 by Zipf's law, in its continuous form: the first `k` ranks get `ln(k + 1) / ln(bound + 1)` of the draws.
    pub(crate) fn skewed_below(&mut self, bound: u64) -> u64 {
        /// A prime above any number of keys. It scatters the ranks, so that the hot keys were not written one after another.
        const SCATTER: u128 = (1 << 61) - 1;
        let uniform = (self.next() >> 11) as f64 / (1_u64 << 53) as f64;
        let rank = ((bound + 1) as f64).powf(uniform) as u64;
        (u128::from(rank) * SCATTER % u128::from(bound)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_one_length_and_their_number_at_the_end() {
        let keys = Keys::new(1000, 20);
        let mut key = keys.first();
        assert_eq!(key, b"key:kkkk000000000000");
        keys.write(987, &mut key);
        assert_eq!(key, b"key:kkkk000000000987");
    }

    #[test]
    fn skewed_numbers_follow_zipfs_law() {
        let mut random = Random::new(7);
        let mut counts = [0_u32; 999];
        for _ in 0..300_000 {
            counts[random.skewed_below(999) as usize] += 1;
        }
        counts.sort_unstable_by(|one, other| other.cmp(one));
        for (ranks, share) in [(9, 100_000), (99, 200_000)] {
            let draws: u32 = counts[..ranks].iter().sum();
            assert!(draws.abs_diff(share) < 2000, "{ranks}: {draws}");
        }
        assert!(counts[998] > 0);
    }

    #[test]
    fn numbers_are_spread_over_all_keys() {
        let mut random = Random::new(7);
        let mut counts = [0; 10];
        for _ in 0..10_000 {
            counts[random.below(10) as usize] += 1;
        }
        assert!(
            counts.iter().all(|count| (800..1200).contains(count)),
            "{counts:?}"
        );
    }
}
