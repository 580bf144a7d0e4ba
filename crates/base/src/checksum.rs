//! CRC-32C, the checksum of the log, of snapshots and of messages between nodes.

use crc_fast::{CrcAlgorithm, Digest};

/// Below this, the CRC instruction alone is faster than setting up the vector instructions.
const VECTOR_BYTES: usize = 1 << 10;

/// The checksum of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The checksum of the bytes whose checksum is `crc`, followed by `bytes`.
#[inline]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    match bytes.len() < VECTOR_BYTES {
        true => crc32c::crc32c_append(crc, bytes),
        false => append_long(crc, bytes),
    }
}

fn append_long(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn any_length_alignment_and_start_matches_the_table() {
        let table = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
        let mut rng = Rng::new(1);
        let bytes: Vec<u8> = (0..200_000).map(|_| rng.draw() as u8).collect();
        for length in (0..3 * VECTOR_BYTES).chain([65_536, 100_001, 199_000]) {
            let split = rng.draw() as usize % 64;
            let all = &bytes[..split + length];
            let (first, second) = all.split_at(split);
            assert_eq!(crc32c_append(crc32c(first), second), table.checksum(all));
        }
    }
}
