//! The checksum of Redis: CRC-64 with the polynomial that is called Jones, reflected, without inversion.

use crc::{CRC_64_REDIS, Crc, Table};
use crc_fast::{CrcAlgorithm, Digest};

static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Below this, tables are faster than setting up the vector instructions.
const VECTOR_BYTES: usize = 256;

/// The checksum of what came before, whose checksum is `crc`, and these bytes. That of nothing is 0.
pub(crate) fn update(crc: u64, bytes: &[u8]) -> u64 {
    if bytes.len() < VECTOR_BYTES {
        // The initial value is given unreflected.
        let mut digest = CRC64.digest_with_initial(crc.reverse_bits());
        digest.update(bytes);
        return digest.finalize();
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(update(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn parts_give_the_checksum_of_the_whole() {
        let bytes: Vec<u8> = (0..1000_u32).map(|it| (it * it) as u8).collect();
        for cut in 0..bytes.len() {
            let (one, other) = bytes.split_at(cut);
            assert_eq!(update(update(0, one), other), update(0, &bytes));
        }
    }
}
