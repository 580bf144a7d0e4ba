//! The parameters of a filter and its layers: sizing, validation, and their encoding as the first chunk of `BF.SCANDUMP`.

use std::borrow::Cow;

use base::field::Fields;
use base::layout::{Decoded, Layout, Plain};

/// The largest layer. RDB holds each one as a string.
const LAYER_BYTES_MAX: u64 = rdb::STRING_BYTES_MAX as u64;
/// The largest filter.
const BYTES_MAX: u64 = 4 << 30;
/// A double can be halved 1,074 times, so no error rate leads to more layers, or to more hashes in a layer.
pub(super) const HALVINGS_MAX: usize = 1100;
/// The highest capacity or count of a layer, so that sums cannot overflow.
const ITEMS_MAX: u64 = 1 << 48;

/// ln 2 and its square, rounded to 15 digits. With the exact values, a rate such as 0.25 would get one hash fewer than in Redis.
#[allow(clippy::approx_constant, reason = "the rounding is part of the format")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// Layers have the size that they need. Old filters lack the flag, and use powers of two.
const EXACT_SIZES: u32 = 1;
/// Hashes have 64 bits. The oldest filters lack the flag, and use 32.
const WIDE_HASHES: u32 = 4;
const NON_SCALING: u32 = 8;

/// Why a filter cannot get another layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It does not scale.
    Full,
    /// The layer's error rate or capacity would be 0.
    Degenerate,
    /// The layer would exceed 512 MiB, or the filter 4 GiB.
    TooLarge,
}

/// The parameters of one layer, which is a plain Bloom filter.
#[derive(Clone, Copy, Debug)]
pub struct Layer {
    /// The size of its bit array.
    pub bytes: u64,
    /// The same in bits.
    pub bits: u64,
    /// The items that it holds.
    pub items: u64,
    /// Its rate of false positives when it is full.
    pub error_rate: f64,
    pub(super) bits_per_item: f64,
    /// The bits that an item sets.
    pub hashes: u32,
    /// The items that it may hold.
    pub capacity: u64,
    /// Unless it is 0, only the first 2^`exponent` bits are used.
    pub(super) exponent: u8,
}

base::layout!(Layer {
    bytes,
    bits,
    items,
    error_rate: Double,
    bits_per_item: Double,
    hashes,
    capacity,
    exponent
});

struct Double;

impl Layout<'_, f64> for Double {
    fn put(value: &f64, out: &mut Vec<u8>) {
        Plain::put(&value.to_bits(), out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<f64> {
        fields.read(name).map(f64::from_bits)
    }
}

fn hashes_for(bits_per_item: f64) -> u32 {
    libm::ceil(bits_per_item * LN_2) as u32
}

impl Layer {
    /// The error rate is below 0.5.
    fn sized(mut capacity: u64, error_rate: f64, flags: u32) -> Result<Layer, Refusal> {
        if capacity == 0 || error_rate <= 0.0 {
            return Err(Refusal::Degenerate);
        }
        let bits_per_item = -libm::log(error_rate) / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut exponent) = (needed as u64, 0);
        if bits >= LAYER_BYTES_MAX * 8 {
            return Err(Refusal::TooLarge);
        }
        if flags & EXACT_SIZES == 0 {
            bits = (bits + 1).next_power_of_two();
            exponent = bits.ilog2() as u8;
            capacity += (libm::floor(bits as f64 - needed) / bits_per_item) as u64;
        }
        let bits = bits.next_multiple_of(64);
        Ok(Layer {
            bytes: bits / 8,
            bits,
            items: 0,
            error_rate,
            bits_per_item,
            hashes: hashes_for(bits_per_item),
            capacity,
            exponent,
        })
    }

    fn is_valid(&self) -> bool {
        (1..=LAYER_BYTES_MAX).contains(&self.bytes)
            && self.bits == self.bytes * 8
            && u32::from(self.exponent) <= self.bits.ilog2()
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && self.hashes == hashes_for(self.bits_per_item)
            && (1..=HALVINGS_MAX).contains(&(self.hashes as usize))
            && self.items.max(self.capacity) <= ITEMS_MAX
    }

    /// The bits of an item, by double hashing.
    pub(super) fn positions(&self, [first, step]: [u64; 2]) -> impl Iterator<Item = u64> {
        let bits = match self.exponent {
            0 => self.bits,
            exponent => 1 << exponent,
        };
        (0..u64::from(self.hashes))
            .map(move |nth| first.wrapping_add(nth.wrapping_mul(step)) % bits)
    }
}

/// A filter without its bits.
///
/// It is encoded as the number of items u64, the number of layers u32, the flags u32, the expansion u32, and the layers.
#[derive(Clone, Debug, Default)]
pub struct Header {
    pub(super) flags: u32,
    pub(super) expansion: u32,
    pub(super) layers: Vec<Layer>,
}

impl Header {
    /// That of a new filter. An error rate above 0.25 counts as 0.25, and an expansion of 0 prevents scaling.
    ///
    /// # Errors
    /// Its first layer cannot exist.
    pub fn new(
        capacity: u64,
        error_rate: f64,
        expansion: u32,
        scales: bool,
    ) -> Result<Header, Refusal> {
        let (mut flags, mut error_rate) = (EXACT_SIZES | WIDE_HASHES, error_rate.min(0.25));
        match scales && expansion > 0 {
            // The rates of all layers add up to less than the requested one.
            true => error_rate /= 2.0,
            false => flags |= NON_SCALING,
        }
        Ok(Header {
            flags,
            expansion,
            layers: vec![Layer::sized(capacity, error_rate, flags)?],
        })
    }

    /// Its layers, oldest first.
    pub fn layers(&self) -> &[Layer] {
        &self.layers
    }

    /// The ratio between the capacities of consecutive layers; `None` if it does not scale.
    pub fn expansion(&self) -> Option<u32> {
        (self.flags & NON_SCALING == 0).then_some(self.expansion)
    }

    /// The width of its hashes in bits.
    pub fn hash_width(&self) -> u32 {
        if self.flags & WIDE_HASHES == 0 {
            32
        } else {
            64
        }
    }

    /// The sum of a number over all layers.
    pub fn total(&self, of: fn(&Layer) -> u64) -> u64 {
        self.layers.iter().map(of).sum()
    }

    /// The same with the layers that so many new items would start. It does not count the items.
    pub fn grown(&self, items: usize) -> Cow<'_, Header> {
        self.grown_within(items, usize::MAX)
    }

    /// The same, with at most so many new layers.
    pub fn grown_within(&self, items: usize, layers: usize) -> Cow<'_, Header> {
        let (mut grown, mut free) = (Cow::Borrowed(self), self.free_items());
        while free < items as u64
            && grown.layers.len() - self.layers.len() < layers
            && let Ok(layer) = grown.next_layer()
        {
            free += layer.capacity;
            grown.to_mut().layers.push(layer);
        }
        grown
    }

    /// The items that fit without another layer.
    pub fn free_items(&self) -> u64 {
        self.layers
            .last()
            .map_or(0, |it| it.capacity.saturating_sub(it.items))
    }

    pub(super) fn next_layer(&self) -> Result<Layer, Refusal> {
        let (expansion, last) = self
            .expansion()
            .zip(self.layers.last())
            .ok_or(Refusal::Full)?;
        let capacity = last.capacity.saturating_mul(expansion.into());
        let layer = Layer::sized(capacity, last.error_rate / 2.0, self.flags)?;
        let fits = self.layers.len() < HALVINGS_MAX
            && self.total(|it| it.bytes) + layer.bytes <= BYTES_MAX;
        fits.then_some(layer).ok_or(Refusal::TooLarge)
    }

    /// Checks a decoded header, and the number of items that came with it.
    pub(super) fn is_valid(&self, items: u64) -> bool {
        self.flags & !(EXACT_SIZES | WIDE_HASHES | NON_SCALING) == 0
            && (1..=HALVINGS_MAX).contains(&self.layers.len())
            && self.layers.iter().all(Layer::is_valid)
            && self.total(|it| it.bytes) <= BYTES_MAX
            && self.total(|it| it.items) == items
    }

    /// Its encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Plain::encode(&self.total(|it| it.items));
        <[Plain; 3]>::put(
            &[self.layers.len() as u32, self.flags, self.expansion],
            &mut out,
        );
        self.layers
            .iter()
            .for_each(|layer| Plain::put(layer, &mut out));
        out
    }

    /// The valid header at the front, and the bytes after it.
    pub fn decode(bytes: &[u8]) -> Option<(Header, &[u8])> {
        let mut fields = Fields(bytes);
        let items = fields.read("items").ok()?;
        let [count, flags, expansion]: [u32; 3] = <[Plain; 3]>::read(&mut fields, "header").ok()?;
        let layers = (0..count)
            .take(HALVINGS_MAX + 1)
            .map(|_| fields.read("layer").ok());
        let header = Header {
            flags,
            expansion,
            layers: layers.collect::<Option<_>>()?,
        };
        header.is_valid(items).then_some((header, fields.0))
    }
}

base::defrag_fields!(Layer);
base::defrag_fields!(Header: layers);
