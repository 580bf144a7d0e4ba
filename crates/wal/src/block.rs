//! Blocks: each holds the records of one group commit.

use crate::wal::LogPosition;

/// The fixed part of a block; the records follow it.
///
/// # Layout
/// Numbers are little-endian.
///
/// | offset | bytes | field |
/// | --- | --- | --- |
/// | 0 | 4 | magic, `b"pBlk"` |
/// | 4 | 4 | CRC-32C of all that follows, to the end of the body, seeded with that of the segment's sequence number |
/// | 8 | 8 | position: that of the block's first byte in the log |
/// | 16 | 8 | previous: where the block before it ended; its own position unless it is the first of a segment |
/// | 24 | 8 | synced upto: the log below this position was durable when the block was written |
/// | 32 | 4 | length of the body |
/// | 36 | | the body: records, one after the other |
///
/// The seed invalidates old blocks in a recycled segment, and blocks that were written to the wrong file. The position invalidates blocks
/// at a wrong offset within a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    pub(crate) position: LogPosition,
    pub(crate) previous: LogPosition,
    pub(crate) synced_upto: LogPosition,
    pub(crate) body_length: u32,
}

pub(crate) const HEADER_BYTES: usize = 36;
pub(crate) const MAGIC: [u8; 4] = *b"pBlk";

impl BlockHeader {
    /// Writes the header into the first [`HEADER_BYTES`] of `block`. The body is the rest of `block`, followed by `others`.
    pub(crate) fn seal(&self, seed: u32, block: &mut [u8], others: &[&[u8]]) {
        let length = block.len() + others.iter().map(|other| other.len()).sum::<usize>();
        assert_eq!(length, HEADER_BYTES + self.body_length as usize);
        block[8..16].copy_from_slice(&self.position.0.to_le_bytes());
        block[16..24].copy_from_slice(&self.previous.0.to_le_bytes());
        block[24..32].copy_from_slice(&self.synced_upto.0.to_le_bytes());
        block[32..36].copy_from_slice(&self.body_length.to_le_bytes());
        let crc = base::crc32c_append(seed, &block[8..]);
        let crc = others
            .iter()
            .fold(crc, |crc, other| base::crc32c_append(crc, other));
        block[..4].copy_from_slice(&MAGIC);
        block[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the header, which is unverified until [`BlockHeader::vouches_for`]. Returns `None` without the magic, or if the header
    /// names another position than the one it was read from.
    pub(crate) fn peek(bytes: &[u8], position: LogPosition) -> Option<BlockHeader> {
        let bytes = bytes.first_chunk::<HEADER_BYTES>()?;
        let header = BlockHeader {
            position: LogPosition(u64_at(bytes, 8)),
            previous: LogPosition(u64_at(bytes, 16)),
            synced_upto: LogPosition(u64_at(bytes, 24)),
            body_length: u32_at(bytes, 32),
        };
        (bytes[..4] == MAGIC && header.position == position).then_some(header)
    }

    /// Whether `block`, from which this header was read, has the right length and the right checksum for that [`seed`].
    pub(crate) fn vouches_for(&self, seed: u32, block: &[u8]) -> bool {
        block.len() as u64 == self.block_length()
            && u32_at(block, 4) == base::crc32c_append(seed, &block[8..])
    }

    /// The size of header and body.
    pub(crate) fn block_length(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.body_length)
    }
}

/// The seed of the checksums in the segment of that number.
pub(crate) fn seed(sequence: u64) -> u32 {
    base::crc32c(&sequence.to_le_bytes())
}

/// The number at `offset`, which must lie within `bytes`.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(
        *bytes[offset..]
            .first_chunk()
            .expect("the offset lies within the bytes"),
    )
}

/// The number at `offset`, which must lie within `bytes`.
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(
        *bytes[offset..]
            .first_chunk()
            .expect("the offset lies within the bytes"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed() -> Vec<u8> {
        let header = BlockHeader {
            position: LogPosition(4096),
            previous: LogPosition(4000),
            synced_upto: LogPosition(3000),
            body_length: 5,
        };
        let mut block = vec![7; HEADER_BYTES + 5];
        header.seal(seed(3), &mut block, &[]);
        let (mut front, rest) = (
            block[..HEADER_BYTES + 1].to_vec(),
            &block[HEADER_BYTES + 1..],
        );
        header.seal(seed(3), &mut front, &[&rest[..1], &rest[1..]]);
        assert_eq!([&front, rest].concat(), block);
        assert_eq!(BlockHeader::peek(&block, LogPosition(4096)), Some(header));
        block
    }

    #[test]
    fn a_block_counts_in_its_segment_and_place_only() {
        let block = sealed();
        let header = BlockHeader::peek(&block, LogPosition(4096)).unwrap();
        assert!(header.vouches_for(seed(3), &block));
        assert!(!header.vouches_for(seed(4), &block));
        assert!(!header.vouches_for(seed(3), &block[..block.len() - 1]));
        assert_eq!(BlockHeader::peek(&block, LogPosition(4097)), None);
        assert_eq!(
            BlockHeader::peek(&block[..HEADER_BYTES - 1], LogPosition(4096)),
            None
        );
    }

    #[test]
    fn no_flipped_bit_passes() {
        let intact = sealed();
        for bit in 0..intact.len() * 8 {
            let mut block = intact.clone();
            block[bit / 8] ^= 1 << (bit % 8);
            let header = BlockHeader::peek(&block, LogPosition(4096));
            assert!(
                header.is_none_or(|header| !header.vouches_for(seed(3), &block)),
                "{bit}"
            );
        }
    }
}
