//! Rows that hold an `f32` vector exactly, and whose first quarter is enough to estimate a distance.
//!
//! A search mostly waits for memory, and most of the vectors that it compares are far from the query. So a row begins with a *sketch*: an
//! 8-bit code for each element, which a common scale turns into an approximation. The rest of the row holds what the sketch lacks: for each
//! element, the difference between its bits and those of its approximation. That fits in 24 bits unless the element is very small.
//!
//! | words | content |
//! | --- | --- |
//! | about `dimensions / 32` | the *exceptions*, of 16 bits each: the number of elements since the last one, and the top byte of a difference |
//! | 3 | the scale; the length of the approximation; a bound on its Euclidean distance from the vector |
//! | `n`, a quarter of the dimensions | the codes; word `i` has those of the elements `i`, `n + i`, `2n + i` and `3n + i` |
//! | `3n` | the differences of the first `3n` elements in the upper 24 bits, and a third of a later difference in the lowest byte |
//!
//! A vector with too many exceptions or with extreme elements has no sketch. Its row is *plain*: the scale is 0, and the elements follow.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use fearless_simd::{Level, dispatch};

use crate::{Metric, kernel};

/// Shorter vectors take few cache lines anyway. For longer ones, [`ROUNDING`] would be too small.
pub(crate) const DIMENSIONS: RangeInclusive<usize> = 96..=1 << 15;
/// The largest magnitude of a code.
const STEPS: f32 = 127.0;
/// If the largest magnitude of a vector is in this range, no sum over it overflows, and underflows are negligible.
const MAGNITUDES: RangeInclusive<f32> = 1e-12..=1e12;
/// This share of a vector's length is added to its error. It covers the rounding of estimates and of exact distances.
const ROUNDING: f64 = 1.0 / 1024.0;
/// An estimate stands for a distance if the vectors are so many times as far apart as the sum of their errors. Its actual error is much
/// smaller than that sum, because those of the elements mostly cancel.
const SEPARATION: f64 = 6.0;
const HEADER_WORDS: usize = 3;

/// The rows for one size of vector, and their distances.
#[derive(Clone, Copy)]
pub(crate) struct Sketches {
    pub(crate) metric: Metric,
    pub(crate) dimensions: usize,
}

/// The comparison of two sketches.
struct Estimate {
    product: f64,
    squared_l2: f64,
    lengths: [f64; 2],
    errors: [f64; 2],
}

impl Estimate {
    /// Whether it can stand for the distance.
    #[inline]
    fn is_clear(&self) -> bool {
        let least = SEPARATION * (self.errors[0] + self.errors[1]);
        self.squared_l2 >= least * least
    }
}

impl Sketches {
    /// Where the codes begin. It is a multiple of 16 bytes, as is the size of a row, so that loads are aligned.
    #[inline]
    fn start(self) -> usize {
        (self.dimensions / 32 + 4).next_multiple_of(4)
    }

    #[inline]
    fn code_words(self) -> usize {
        self.dimensions.div_ceil(4)
    }

    /// The words of a row.
    #[inline]
    pub(crate) fn words(self) -> usize {
        self.start() + 4 * self.code_words()
    }

    /// The part of a row that an estimate reads: the header and the codes. It is empty for an empty row.
    #[inline]
    pub(crate) fn sketch(self, row: &[f32]) -> &[f32] {
        let range = self.start() - HEADER_WORDS..self.start() + self.code_words();
        row.get(range).unwrap_or_default()
    }

    /// The row of a vector that its metric has prepared.
    pub(crate) fn encode(self, vector: &[f32]) -> Vec<f32> {
        self.sketched(vector).unwrap_or_else(|| self.plain(vector))
    }

    /// A row without a sketch. All its distances are exact.
    fn plain(self, vector: &[f32]) -> Vec<f32> {
        let mut row = vec![0.0; self.words()];
        row[self.start()..][..self.dimensions].copy_from_slice(vector);
        row
    }

    fn sketched(self, vector: &[f32]) -> Option<Vec<f32>> {
        /// A sum with this has the rounded value of a small number in its lowest bits.
        const ROUNDER: f32 = (3 << 22) as f32;
        let magnitudes = vector.iter().map(|x| x.abs().to_bits().cast_signed());
        let largest = f32::from_bits(magnitudes.fold(0, i32::max).cast_unsigned());
        if !MAGNITUDES.contains(&largest) {
            return None;
        }
        let (n, mut row, mut vector) = (
            self.code_words(),
            vec![0.0_f32; self.words()],
            vector.to_vec(),
        );
        vector.resize(4 * n, 0.0);
        let (head, body) = row.split_at_mut(self.start());
        let (exceptions, header) = head.split_at_mut(head.len() - HEADER_WORDS);
        let (code_words, rests) = body.split_at_mut(n);

        let factor = STEPS / largest;
        let codes = Vec::from_iter(
            vector
                .iter()
                .map(|x| (x * factor + ROUNDER).to_bits() as i8),
        );
        for (quarter, codes) in (0..4).zip(codes.chunks(n)) {
            for (word, &code) in code_words.iter_mut().zip(codes) {
                *word = f32::from_bits(word.to_bits() | u32::from(code as u8) << (8 * quarter));
            }
        }
        // With this scale, the approximation is as long as the vector. Only its direction is wrong.
        let code_length = f64::from(kernel::dot_of_bytes(code_words, code_words)).sqrt();
        let scale = (f64::from(kernel::dot(&vector, &vector, &[])).sqrt() / code_length) as f32;
        let length = f64::from(scale) * code_length;
        let approximation = Vec::from_iter(codes.iter().map(|&it| f32::from(it) * scale));
        let error = f64::from(kernel::squared_l2(&vector, &approximation, &[])).sqrt();
        header.copy_from_slice(&[scale, length as f32, (error + ROUNDING * length) as f32]);

        let pairs = vector.iter().zip(&approximation);
        let differences = Vec::from_iter(pairs.map(|(x, y)| x.to_bits().wrapping_sub(y.to_bits())));
        let (first, last) = differences.split_at(3 * n);
        for ((third, rests), own) in (0..3).zip(rests.chunks_mut(n)).zip(first.chunks(n)) {
            for ((rest, own), later) in rests.iter_mut().zip(own).zip(last) {
                *rest = f32::from_bits(own << 8 | later >> (8 * third) & 0xff);
            }
        }
        write_exceptions(&differences, exceptions)?;
        Some(row)
    }

    /// The vector of a row. A query appends that to its row, so that it is decoded only once.
    pub(crate) fn decode(self, row: &[f32]) -> Cow<'_, [f32]> {
        let (head, body) = row.split_at(self.start());
        let (exceptions, header) = head.split_at(head.len() - HEADER_WORDS);
        let (body, appended) = body.split_at(4 * self.code_words());
        if !appended.is_empty() {
            return appended.into();
        }
        if header[0] == 0.0 {
            return body[..self.dimensions].into();
        }
        let mut vector = vec![0.0_f32; body.len()];
        dispatch!(Level::new(), _simd => add_differences(header[0], body, &mut vector));
        let mut at = 0;
        for word in exceptions.iter().take_while(|it| it.to_bits() != 0) {
            for [gap, top] in word.to_le_bytes().as_chunks::<2>().0 {
                at += usize::from(*gap);
                let bits = vector[at].to_bits().wrapping_add(u32::from(*top) << 24);
                vector[at] = f32::from_bits(bits);
            }
        }
        vector.truncate(self.dimensions);
        vector.into()
    }

    /// The distance that the metric gives the two vectors. It prefetches the row `next`, which may be empty.
    pub(crate) fn exact(self, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        let next = next.get(self.start()..).unwrap_or_default();
        self.metric.distance(&self.decode(a), &self.decode(b), next)
    }

    /// `None` if a row is plain.
    #[inline(always)]
    fn estimate(self, a: &[f32], b: &[f32]) -> Option<Estimate> {
        let (&[a_scale, a_length, a_error], a) = self.sketch(a).split_first_chunk()?;
        let (&[b_scale, b_length, b_error], b) = self.sketch(b).split_first_chunk()?;
        if a_scale == 0.0 || b_scale == 0.0 {
            return None;
        }
        let scale = f64::from(a_scale) * f64::from(b_scale);
        let product = scale * f64::from(kernel::dot_of_bytes(a, b));
        let lengths = [f64::from(a_length), f64::from(b_length)];
        Some(Estimate {
            product,
            squared_l2: lengths[0] * lengths[0] + lengths[1] * lengths[1] - 2.0 * product,
            lengths,
            errors: [a_error.into(), b_error.into()],
        })
    }

    /// About the [exact](Sketches::exact) distance. It is that if the sketches are too coarse for it.
    #[inline]
    pub(crate) fn approximate(self, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        match (self.estimate(a, b).filter(Estimate::is_clear), self.metric) {
            (None, _) => self.exact(a, b, next),
            (Some(it), Metric::L2) => it.squared_l2 as f32,
            (Some(it), Metric::InnerProduct | Metric::Cosine) => (1.0 - it.product) as f32,
        }
    }

    /// Whether two rows have sketches, which are too coarse for their distance.
    pub(crate) fn confuses(self, a: &[f32], b: &[f32]) -> bool {
        self.estimate(a, b).is_some_and(|it| !it.is_clear())
    }

    /// The least and the most that the [exact](Sketches::exact) distance can be.
    #[inline]
    pub(crate) fn bounds(self, a: &[f32], b: &[f32], next: &[f32]) -> [f64; 2] {
        let Some(it) = self.estimate(a, b) else {
            return [self.exact(a, b, next).into(); 2];
        };
        let ([a_length, b_length], [a_error, b_error]) = (it.lengths, it.errors);
        let share = match self.metric {
            Metric::L2 => 1.0,
            Metric::Cosine => 0.5,
            Metric::InnerProduct => {
                let error = a_length * b_error + b_length * a_error + a_error * b_error;
                let error = error + f64::from(f32::EPSILON);
                return [1.0 - it.product - error, 1.0 - it.product + error];
            }
        };
        // The triangle inequality.
        let (apart, error) = (it.squared_l2.max(0.0).sqrt(), a_error + b_error);
        let (least, most) = ((apart - error).max(0.0), apart + error);
        [share * least * least, share * most * most]
    }
}

/// Lists the differences that 24 bits cannot hold. `None` if they do not fit. No word of the list is 0.
fn write_exceptions(differences: &[u32], words: &mut [f32]) -> Option<()> {
    let (mut written, mut last) = (0, 0);
    let mut write = |gap: u8, top: u8| {
        let word = words.get_mut(written / 2)?;
        let half = u32::from(u16::from_le_bytes([gap, top])) << (written % 2 * 16);
        *word = f32::from_bits(word.to_bits() | half);
        written += 1;
        Some(())
    };
    for (at, difference) in differences.iter().enumerate() {
        // The lower 24 bits count as a signed number.
        let top = (difference.wrapping_add(1 << 23) >> 24) as u8;
        if top != 0 {
            let gap = at - std::mem::replace(&mut last, at);
            (0..gap / 255).try_for_each(|_| write(255, 0))?;
            write((gap % 255) as u8, top)?;
        }
    }
    Some(())
}

/// Computes the elements from the codes and the differences, but without the exceptions. The compiler vectorizes the loop.
#[inline(always)]
fn add_differences(scale: f32, body: &[f32], vector: &mut [f32]) {
    let n = body.len() / 4;
    let (codes, a, b, c) = (
        &body[..n],
        &body[n..][..n],
        &body[2 * n..][..n],
        &body[3 * n..][..n],
    );
    let (first, rest) = vector.split_at_mut(n);
    let (second, rest) = rest.split_at_mut(n);
    let (third, rest) = rest.split_at_mut(n);
    let fourth = &mut rest[..n];
    // The code is in the top byte of its word, and the difference in the upper 24 bits.
    let element = |code: u32, difference: u32| {
        let approximation = (code.cast_signed() >> 24) as f32 * scale;
        f32::from_bits((approximation.to_bits()).wrapping_add_signed(difference.cast_signed() >> 8))
    };
    for at in 0..n {
        let (codes, a, b, c) = (
            codes[at].to_bits(),
            a[at].to_bits(),
            b[at].to_bits(),
            c[at].to_bits(),
        );
        first[at] = element(codes << 24, a);
        second[at] = element(codes << 16, b);
        third[at] = element(codes << 8, c);
        fourth[at] = element(codes, (a & 0xff) << 8 | (b & 0xff) << 16 | c << 24);
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

    /// The first kinds are like embeddings. The others are sparse, integers, nearly equal, of mixed magnitudes, or any bits.
    fn vector(kind: u64, dimensions: usize, rng: &mut Rng) -> Vec<f32> {
        let scale: f32 =
            [1.0, 1.0, 1e-11, 1e11, 1e-30, 1e30][rng.index(if kind < 2 { 4 } else { 6 })];
        let element = |at: usize| {
            let mut unit = || rng.below(1 << 24) as f32 / (1 << 23) as f32 - 1.0;
            let bell = unit() + unit() + unit();
            match kind {
                0 => scale * bell,
                1 => scale * if at == 7 { 6.0 } else { bell },
                2 => scale * bell.max(1.0) - scale,
                3 => (40.0 * bell).round(),
                4 => 100.0 + bell / 1000.0,
                5 => {
                    scale * (at % 5) as f32
                        + if at.is_multiple_of(5) {
                            0.0
                        } else {
                            bell * 1e-7
                        }
                }
                6 if at % 300 == 299 => -1e-44,
                6 => bell.signum(),
                7 => scale * bell.powi(9),
                8 => 0.0,
                _ => f32::from_bits(rng.draw() as u32),
            }
        };
        (0..dimensions).map(element).collect()
    }

    #[test]
    fn rows_are_exact_and_bounds_hold() {
        let rng = &mut Rng::new(1);
        for round in 0..3000 {
            let dimensions = match round % 100 {
                0 => *DIMENSIONS.end(),
                _ => [96, 97, 98, 99, 384, 1001][rng.index(6)],
            };
            let (metric, kind) = (METRICS[round % 3], rng.below(10));
            let sketches = Sketches { metric, dimensions };
            let first = vector(kind, dimensions, rng);
            let second = match rng.below(5) {
                0 => vector(rng.below(10), dimensions, rng),
                1 => first.clone(),
                2 => first.iter().map(|x| x * -1.5).collect(),
                _ => vector(kind, dimensions, rng),
            };
            let vectors = [first, second].map(|it| metric.prepare(&it, dimensions));
            let [a, b] = vectors.each_ref().map(|it| sketches.encode(it));
            let bits = |it: &[f32]| Vec::from_iter(it.iter().map(|x| x.to_bits()));
            assert!(bits(&sketches.decode(&a)) == bits(&vectors[0]), "{round}");
            let exact = metric.distance(&vectors[0], &vectors[1], &[]);
            assert_eq!(sketches.exact(&a, &b, &a).to_bits(), exact.to_bits());
            let [least, most] = sketches.bounds(&a, &b, &[]);
            assert!((least..=most).contains(&exact.into()), "{round}");
            let approximate = sketches.approximate(&a, &b, &[]);
            assert_eq!(approximate, sketches.approximate(&b, &a, &[]));
            if metric != Metric::InnerProduct && approximate != exact {
                assert!((approximate - exact).abs() < exact / 10.0, "{round}");
            }
        }
    }

    #[test]
    fn embeddings_have_sketches_with_close_bounds() {
        let (rng, metric) = (&mut Rng::new(2), Metric::Cosine);
        for dimensions in [128, 384, 1536] {
            let sketches = Sketches { metric, dimensions };
            assert!(sketches.words() * 100 <= dimensions * 107);
            for round in 0..100 {
                let [a, b] = [0, round % 2].map(|kind| vector(kind, dimensions, rng));
                let [a, b] = [a, b].map(|it| sketches.encode(&metric.prepare(&it, dimensions)));
                let [least, most] = sketches.bounds(&a, &b, &[]);
                assert!(least < most && most - least < 0.08, "{least} to {most}");
            }
        }
    }
}
