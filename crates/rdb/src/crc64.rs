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

/// The checksum of bytes that arrive in small pieces. It batches them for the vector instructions.
#[derive(Default)]
pub(crate) struct Running {
    /// Of the bytes before the batch.
    crc: u64,
    batch: Vec<u8>,
}

impl Running {
    const BATCH_BYTES: usize = 8 << 10;

    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if self.batch.len() + bytes.len() <= Running::BATCH_BYTES {
            self.batch.extend_from_slice(bytes);
        } else {
            self.crc = update(self.value(), bytes);
            self.batch.clear();
        }
    }

    pub(crate) fn value(&self) -> u64 {
        update(self.crc, &self.batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(update(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn batching_keeps_the_checksum() {
        let bytes: Vec<u8> = (0..30_000_u32).map(|it| (it * it / 7) as u8).collect();
        for size in [1, 100, 8192, 8193] {
            let mut running = Running::default();
            bytes.chunks(size).for_each(|it| running.push(it));
            assert_eq!(running.value(), update(0, &bytes));
        }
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
