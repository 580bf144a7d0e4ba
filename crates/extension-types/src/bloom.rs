//! Scalable Bloom filters with the hashing, sizing and encodings of RedisBloom, so that a filter gives the same answers in both.
//!
//! A filter is a list of layers. Items go into the last one. When that is full, the filter adds a layer with half the error rate.

mod bits;
mod header;
mod storage;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::bits::Bits;
pub use self::header::{Header, Layer, Refusal};
pub use self::storage::TYPE;
use crate::murmur;

/// A Bloom filter. Clones share what neither has changed.
#[derive(Clone, Default)]
pub struct Bloom {
    header: Arc<Header>,
    /// One array per layer. They are short only while pieces are being read.
    arrays: Arc<Vec<Bits>>,
    /// The sum of their lengths.
    bytes: usize,
}

impl Bloom {
    /// A filter whose bits are all 0.
    pub fn new(header: Header) -> Bloom {
        let arrays = header
            .layers
            .iter()
            .map(|it| Bits::zeroed(it.bytes as usize))
            .collect();
        Bloom::of(header, arrays)
    }

    fn of(header: Header, arrays: Vec<Bits>) -> Bloom {
        Bloom {
            bytes: arrays.iter().map(Bits::len_bytes).sum(),
            header: Arc::new(header),
            arrays: Arc::new(arrays),
        }
    }

    /// Its parameters.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The first hash seeds the second.
    fn hashes(&self, item: &[u8]) -> [u64; 2] {
        if self.header.hash_width() == 32 {
            let first = murmur::hash_32(item, 0x9747_b28c);
            return [first, murmur::hash_32(item, first)].map(u64::from);
        }
        let first = murmur::hash_64(item, murmur::FACTOR_64);
        [first, murmur::hash_64(item, first)]
    }

    fn has(&self, hashes: [u64; 2], probes: &mut usize) -> bool {
        let mut layers = self.header.layers.iter().zip(&*self.arrays).rev();
        layers.any(|(layer, bits)| {
            layer
                .positions(hashes)
                .inspect(|_| *probes += 1)
                .all(|bit| bits.get(bit))
        })
    }

    /// Whether the item may have been added.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.probe(item, &mut 0)
    }

    /// The same, and adds the number of tested bits to `probes`.
    pub fn probe(&self, item: &[u8], probes: &mut usize) -> bool {
        self.has(self.hashes(item), probes)
    }

    /// What [`Bloom::add`] would return. Adds the number of tested bits to `probes`.
    ///
    /// # Errors
    /// The item needs a layer that the filter cannot get.
    pub fn would_add(&self, item: &[u8], probes: &mut usize) -> Result<bool, Refusal> {
        let is_new = !self.probe(item, probes);
        if is_new && self.header.free_items() == 0 {
            self.header.next_layer()?;
        }
        Ok(is_new)
    }

    /// Adds an item, and returns whether it was new.
    ///
    /// # Errors
    /// The item needs a layer that the filter cannot get.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, Refusal> {
        let hashes = self.hashes(item);
        if self.has(hashes, &mut 0) {
            return Ok(false);
        }
        let (header, arrays) = (
            Arc::make_mut(&mut self.header),
            Arc::make_mut(&mut self.arrays),
        );
        if header.free_items() == 0 {
            let layer = header.next_layer()?;
            header.layers.push(layer);
            arrays.push(Bits::zeroed(layer.bytes as usize));
            self.bytes += layer.bytes as usize;
        }
        let last = arrays.len() - 1;
        header.layers[last].items += 1;
        header.layers[last]
            .positions(hashes)
            .for_each(|bit| arrays[last].set(bit));
        Ok(true)
    }

    /// Turns an offset into the bytes of all layers into a layer and an offset within it.
    fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (layer, bits) in self.arrays.iter().enumerate() {
            if offset < bits.len_bytes() {
                return Some((layer, offset));
            }
            offset -= bits.len_bytes();
        }
        None
    }

    /// The length of the longest chunk at an offset, if there is one. Offsets run through all layers, and a chunk stays within one.
    pub fn chunk_bytes_max(&self, offset: usize) -> Option<usize> {
        let (layer, offset) = self.locate(offset)?;
        Some(self.arrays[layer].len_bytes() - offset)
    }

    /// Up to `most` bytes of that chunk.
    pub fn chunk(&self, offset: usize, most: usize) -> Option<Vec<u8>> {
        let (layer, offset) = self.locate(offset)?;
        Some(self.arrays[layer].read(offset, most))
    }

    /// Overwrites a chunk.
    ///
    /// # Panics
    /// If it exceeds [`Bloom::chunk_bytes_max`].
    pub fn set_chunk(&mut self, offset: usize, chunk: &[u8]) {
        let (layer, offset) = self.locate(offset).expect("the offset was checked");
        let bits = &mut Arc::make_mut(&mut self.arrays)[layer];
        assert!(
            offset + chunk.len() <= bits.len_bytes(),
            "the length was checked"
        );
        bits.write(offset, chunk);
    }
}

base::defrag_fields!(Bloom: header, arrays);
