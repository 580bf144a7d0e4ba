//! A hash for identifiers that nodes exchange or store, so every version must keep it.

/// FNV-1a with 64 bits. It does not resist deliberate collisions.
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
