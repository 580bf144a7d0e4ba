//! Austin Appleby's MurmurHash2, which Redis's HyperLogLogs and Bloom filters are defined by.

/// The multiplier of [`hash_64`].
pub(crate) const FACTOR_64: u64 = 0xc6a4_a793_5bd1_e995;

/// MurmurHash64A.
#[inline]
pub fn hash_64(bytes: &[u8], seed: u64) -> u64 {
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR_64);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(FACTOR_64);
        let word = (word ^ word >> SHIFT).wrapping_mul(FACTOR_64);
        hash = (hash ^ word).wrapping_mul(FACTOR_64);
    }
    if !rest.is_empty() {
        hash = (hash ^ u64::from_le_bytes(padded(rest))).wrapping_mul(FACTOR_64);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR_64);
    hash ^ hash >> SHIFT
}

/// The 32-bit MurmurHash2.
pub(crate) fn hash_32(bytes: &[u8], seed: u32) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = seed ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ word >> 24).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ u32::from_le_bytes(padded(rest))).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
    hash ^ hash >> 15
}

fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut word = [0; N];
    word[..bytes.len()].copy_from_slice(bytes);
    word
}
