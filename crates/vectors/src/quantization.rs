//! The forms in which a unit vector is stored, with the arithmetic and the bytes of Redis's vector sets.
//!
//! Every form is a row of 32-bit words that are typed as `f32`. Quantized rows are only copied and reinterpreted, never computed with.

use crate::{Metric, Probe, kernel};

/// The largest magnitude of an 8-bit element.
const STEPS: f32 = 127.0;

/// The precision of stored elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantization {
    /// 32-bit floats.
    None,
    /// 8-bit integers, followed by the *range*: the magnitude that 127 stands for.
    Bytes,
    /// One bit, which is set for a positive element.
    Bits,
}

impl Quantization {
    /// The words of a row.
    pub(crate) fn words(self, dimensions: usize) -> usize {
        match self {
            Quantization::None => dimensions,
            Quantization::Bytes => dimensions.div_ceil(4) + 1,
            Quantization::Bits => dimensions.div_ceil(64) * 2,
        }
    }

    /// The bytes of the elements, without the range.
    pub fn element_bytes(self, dimensions: usize) -> usize {
        match self {
            Quantization::Bytes => dimensions,
            _ => self.words(dimensions) * 4,
        }
    }

    /// Normalizes and quantizes a vector. Returns its Euclidean norm too, or 1 if that is 0. `None` if the norm is not finite.
    pub fn encode(self, vector: &[f32]) -> Option<(Probe, f32)> {
        let (blocks, rest) = vector.as_chunks::<4>();
        let blocks = blocks
            .iter()
            .map(|[a, b, c, d]| a * a + b * b + c * c + d * d);
        let squares = blocks.chain(rest.iter().map(|x| x * x));
        let norm = match squares.fold(0.0, |sum, it| sum + it) {
            0.0 => 1.0,
            sum if sum.is_finite() => sum.sqrt(),
            _ => return None,
        };
        let unit: Vec<f32> = vector.iter().map(|x| x / norm).collect();
        let mut bytes = vec![0; self.element_bytes(unit.len())];
        let mut range = 0.0_f32;
        match self {
            Quantization::None => return Some((Probe(unit), norm)),
            Quantization::Bytes => {
                range = unit.iter().fold(range, |most, x| most.max(x.abs()));
                let scale = STEPS / range;
                for (byte, x) in bytes.iter_mut().zip(&unit) {
                    // For a zero vector the product is NaN, which becomes 0.
                    *byte = (x * scale).round() as i8 as u8;
                }
            }
            Quantization::Bits => {
                for (at, &x) in unit.iter().enumerate() {
                    bytes[at / 8] |= u8::from(x > 0.0) << (at % 8);
                }
            }
        }
        Some((self.join(&bytes, range), norm))
    }

    /// The row with these [element bytes](Quantization::element_bytes) and, if it has one, this range.
    pub fn join(self, bytes: &[u8], range: f32) -> Probe {
        let (words, rest) = bytes.as_chunks::<4>();
        let mut row = Vec::with_capacity(words.len() + 2);
        row.extend(words.iter().map(|word| f32::from_le_bytes(*word)));
        if !rest.is_empty() {
            let padded = std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
            row.push(f32::from_le_bytes(padded));
        }
        row.extend((self == Quantization::Bytes).then_some(range));
        Probe(row)
    }

    /// The inverse of [`Quantization::join`]. A form without a range gives 0.
    pub fn split(self, row: &Probe, dimensions: usize) -> (Vec<u8>, f32) {
        let mut bytes = Vec::from_iter(row.0.iter().map(|it| it.to_le_bytes())).into_flattened();
        bytes.truncate(self.element_bytes(dimensions));
        let range = row.0.last().filter(|_| self == Quantization::Bytes);
        (bytes, range.copied().unwrap_or(0.0))
    }

    /// Approximates the vector that was encoded. Bits give 1 or -1, whatever the norm.
    pub fn decode(self, row: &Probe, dimensions: usize, norm: f32) -> Vec<f32> {
        let (bytes, range) = self.split(row, dimensions);
        let element = |at: usize| match self {
            Quantization::None => row.0[at] * norm,
            Quantization::Bytes => f32::from(bytes[at] as i8) * range / STEPS * norm,
            Quantization::Bits => f32::from(bytes[at / 8] >> (at % 8) & 1) * 2.0 - 1.0,
        };
        (0..dimensions).map(element).collect()
    }

    /// The cosine distance of two rows, or for bits twice the share that differs. It is between 0 and 2 for rows of any content.
    /// It prefetches `next`.
    #[inline]
    pub(crate) fn distance(self, dimensions: usize, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        if self != Quantization::None {
            kernel::prefetch(next);
        }
        let distance = match (self, a, b) {
            (Quantization::Bytes, [a @ .., a_range], [b @ .., b_range]) => {
                let scale = (a_range / STEPS) * (b_range / STEPS);
                1.0 - kernel::dot_of_bytes(a, b) as f32 * scale
            }
            (Quantization::Bits, ..) => {
                kernel::differing_bits(a, b) as f32 * 2.0 / dimensions as f32
            }
            _ => Metric::Cosine.distance(a, b, next),
        };
        match distance {
            ..=0.0 => 0.0,
            ..2.0 => distance,
            _ => 2.0,
        }
    }
}
