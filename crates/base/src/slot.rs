//! Slots: the 16384 parts into which Redis Cluster cuts the space of keys.

use crc::{CRC_16_XMODEM, Crc, Table};

use crate::ShardId;

/// One of [`Slot::COUNT`] parts of the key space; shards own ranges of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// The number of slots.
    pub const COUNT: usize = 16384;

    /// The slot of that number.
    ///
    /// # Panics
    /// For 16384 and above.
    pub const fn new(number: u16) -> Slot {
        assert!((number as usize) < Slot::COUNT);
        Slot(number)
    }

    /// The number, 0 to 16383.
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The number as an index.
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The slot of a key: CRC16 of the key, or of its hash tag where it has one (the bytes between
    /// the first `{` and the next `}`, if there are any), modulo the count.
    ///
    /// Source: Redis Cluster specification, "Key distribution model" and "Hash tags".
    pub fn of_key(key: &[u8]) -> Slot {
        Slot::of_name(hash_tag(key))
    }

    /// The slot of what [`hash_tag`] has returned.
    #[inline]
    pub(crate) fn of_name(name: &[u8]) -> Slot {
        Slot(crc16(name) % Slot::COUNT as u16)
    }

    /// The owner in [`SlotMap::even`](crate::SlotMap::even). Slots move, so routing asks a map instead.
    pub const fn shard(self, shards: u32) -> ShardId {
        ShardId((self.0 as u64 * shards as u64 / Slot::COUNT as u64) as u32)
    }

    /// The first slot of a shard, where there are so many; `None` if the shard owns none.
    pub const fn first_of(shard: ShardId, shards: u32) -> Option<Slot> {
        if shard.0 >= shards || shards as usize > Slot::COUNT {
            return None;
        }
        let first = (shard.0 as u64 * Slot::COUNT as u64).div_ceil(shards as u64);
        Some(Slot(first as u16))
    }
}

/// The part of a key that decides its slot and its family: its hash tag, or all of it.
pub(crate) fn hash_tag(key: &[u8]) -> &[u8] {
    if !may_have_tag(key) {
        return key;
    }
    let Some(open) = key.iter().position(|&byte| byte == b'{') else {
        return key;
    };
    let after = &key[open + 1..];
    match after.iter().position(|&byte| byte == b'}') {
        Some(0) | None => key,
        Some(close) => &after[..close],
    }
}

/// Whether there is a `{`, eight bytes at a time: most keys have none, and every command on a key asks.
fn may_have_tag(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const OPEN: u64 = u64::from_ne_bytes([b'{'; 8]);
    // Its highest bits are set if and only if a byte is zero.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & (ONES << 7);
    let has_open = |word: &[u8; 8]| zeros(u64::from_ne_bytes(*word) ^ OPEN) != 0;
    match key.last_chunk() {
        Some(last) => has_open(last) || key[..key.len() - 1].as_chunks().0.iter().any(has_open),
        None => key.contains(&b'{'),
    }
}

/// Eight bytes a step, since every command on a key computes it. The crate's own loop is slow for short keys.
fn crc16(bytes: &[u8]) -> u16 {
    static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);
    // Row `n` of the table holds the CRC of a byte that `n` zeros follow.
    let of_short = |bytes: &[u8]| {
        let rows = CRC16.table().iter().zip(bytes.iter().rev());
        rows.fold(0, |crc, (row, &byte)| crc ^ row[usize::from(byte)])
    };
    let (head, words) = bytes.as_rchunks::<8>();
    words.iter().fold(of_short(head), |crc: u16, word| {
        let ([high, low], [a, b, c, d, e, f, g, h]) = (crc.to_be_bytes(), *word);
        of_short(&[a ^ high, b ^ low, c, d, e, f, g, h])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc16_matches_the_check_value_of_the_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
    }

    #[test]
    fn crc16_of_words_is_that_of_their_bytes() {
        let bytewise = |bytes: &[u8]| {
            bytes.iter().fold(0u16, |crc, &byte| {
                (0..8).fold(crc ^ (u16::from(byte) << 8), |crc, _| {
                    if crc & 0x8000 == 0 {
                        crc << 1
                    } else {
                        (crc << 1) ^ 0x1021
                    }
                })
            })
        };
        let bytes: Vec<u8> = (0..=255)
            .cycle()
            .map(|byte: u8| byte.wrapping_mul(167))
            .take(40)
            .collect();
        for length in 0..bytes.len() {
            assert_eq!(crc16(&bytes[..length]), bytewise(&bytes[..length]));
        }
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(Slot::of_key(b"foo").number(), 12182);
        assert_eq!(Slot::of_key(b"somekey").number(), 11058);
        assert_eq!(Slot::of_key(b"").number(), 0);
    }

    #[test]
    fn shards_own_equal_ranges_of_all_slots() {
        for shards in [1, 2, 3, 5, 16, 1000, 1024, 16384] {
            let (mut next, mut least, mut most) = (0, usize::MAX, 0);
            for shard in 0..shards {
                let first = Slot::first_of(ShardId(shard), shards).unwrap();
                assert_eq!(first.index(), next);
                while next < Slot::COUNT && Slot::new(next as u16).shard(shards).0 == shard {
                    next += 1;
                }
                least = least.min(next - first.index());
                most = most.max(next - first.index());
            }
            assert_eq!(next, Slot::COUNT);
            assert!(most - least <= 1, "{shards} shards: {least} to {most}");
            assert_eq!(Slot::first_of(ShardId(shards), shards), None);
        }
    }

    #[test]
    fn a_hash_tag_alone_decides() {
        assert_eq!(
            Slot::of_key(b"{user1000}.following"),
            Slot::of_key(b"user1000")
        );
        assert_eq!(Slot::of_key(b"foo{bar}{zap}"), Slot::of_key(b"bar"));
        assert_eq!(Slot::of_key(b"foo{{bar}}zap"), Slot::of_key(b"{bar"));
        assert_ne!(Slot::of_key(b"foo{}{bar}"), Slot::of_key(b"bar"));
    }

    #[test]
    fn a_tag_is_found_wherever_it_stands() {
        for (before, after) in (0..20).flat_map(|before| (0..10).map(move |after| (before, after)))
        {
            let key = ["z".repeat(before), "{tag}".into(), "|".repeat(after)].concat();
            assert_eq!(hash_tag(key.as_bytes()), b"tag", "{key}");
        }
    }
}
