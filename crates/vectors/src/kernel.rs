//! The sums over two vectors, with the same bits on every processor.
//!
//! The source fixes the order of all additions, and Rust neither reorders them nor fuses them with
//! multiplications. The number of lanes is fixed too. Only the instructions that process them are chosen at run time.
//!
//! A distance mostly waits for memory. So the sums take the vector that the caller compares `next`, which may be empty, and prefetch it
//! line by line as they go. A burst of prefetches would stall until most of them are served.

#![allow(
    unsafe_code,
    reason = "AVX2 is detected at run time, and loads are intrinsics"
)]

use std::ops::{Mul, Sub};

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x8};

/// The lanes of a register.
const WIDTH: usize = 8;
/// Independent sums hide the latency of an addition.
const REGISTERS: usize = 4;
const LINE_BYTES: usize = 64;
/// The most that [`prefetch`] requests. The processor detects the rest of a longer read.
const PREFETCH_BYTES: usize = 2048;

#[inline(never)]
pub(crate) fn dot(a: &[f32], b: &[f32], next: &[f32]) -> f32 {
    dispatch!(Level::new(), simd => sum::<_, false>(simd, a, b, next))
}

#[inline(never)]
pub(crate) fn squared_l2(a: &[f32], b: &[f32], next: &[f32]) -> f32 {
    dispatch!(Level::new(), simd => sum::<_, true>(simd, a, b, next))
}

#[inline(always)]
fn term<T: Copy + Mul<Output = T> + Sub<Output = T>, const IS_L2: bool>(x: T, y: T) -> T {
    if IS_L2 { (x - y) * (x - y) } else { x * y }
}

/// It is always inlined, so that it is compiled with the features of its caller. Its loops use indexes, because
/// some profiles do not inline `zip`.
#[inline(always)]
fn sum<S: Simd, const IS_L2: bool>(simd: S, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<WIDTH>(), b.as_chunks::<WIDTH>());
    let ((a_blocks, a), (b_blocks, b)) = (a.as_chunks::<REGISTERS>(), b.as_chunks::<REGISTERS>());
    let (next_blocks, next_rest) = next.as_chunks::<{ WIDTH * REGISTERS }>();
    let mut next_blocks = next_blocks.iter();
    let mut wide = [f32x8::splat(simd, 0.0); REGISTERS];
    for at in 0..a_blocks.len().min(b_blocks.len()) {
        if let Some(block) = next_blocks.next() {
            base::prefetch(&raw const block[0]);
            base::prefetch(&raw const block[LINE_BYTES / size_of::<f32>()]);
        }
        for i in 0..REGISTERS {
            wide[i] += terms::<S, IS_L2>(simd, &a_blocks[at][i], &b_blocks[at][i]);
        }
    }
    // Vectors are not aligned to lines, so the last element may be in a line of its own.
    prefetch(&next[next.len().saturating_sub(next_rest.len() + 1)..]);
    let mut lanes = (wide[0] + wide[1]) + (wide[2] + wide[3]);
    for at in 0..a.len().min(b.len()) {
        lanes += terms::<S, IS_L2>(simd, &a[at], &b[at]);
    }
    let mut total = 0.0;
    for lane in lanes.as_array() {
        total += lane;
    }
    for at in 0..a_rest.len().min(b_rest.len()) {
        total += term::<f32, IS_L2>(a_rest[at], b_rest[at]);
    }
    total
}

#[inline(always)]
fn terms<S: Simd, const IS_L2: bool>(simd: S, a: &[f32; WIDTH], b: &[f32; WIDTH]) -> f32x8<S> {
    term::<_, IS_L2>(
        f32x8::load_array_ref(simd, a),
        f32x8::load_array_ref(simd, b),
    )
}

/// The inner product of the signed bytes that the words hold. It cannot overflow for up to 2^16 bytes.
pub(crate) fn dot_of_bytes(a: &[f32], b: &[f32]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: The function needs only AVX2, which this processor has.
        return unsafe { dot_of_bytes_avx2(a, b) };
    }
    portable_dot_of_bytes(a, b)
}

#[inline(always)]
fn portable_dot_of_bytes(a: &[f32], b: &[f32]) -> i32 {
    // SAFETY: Any bytes are valid `i8`, which need no alignment, and the slice covers the same memory.
    let bytes = |it: &[f32]| unsafe {
        std::slice::from_raw_parts(it.as_ptr().cast::<i8>(), size_of_val(it))
    };
    let pairs = bytes(a).iter().zip(bytes(b));
    pairs.map(|(&x, &y)| i32::from(x) * i32::from(y)).sum()
}

/// The instruction that multiplies bytes takes an unsigned and a signed one, so the signs of `a` move to `b`. That fails for -128, which no
/// quantization produces.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_of_bytes_avx2(a: &[f32], b: &[f32]) -> i32 {
    use std::arch::x86_64::{
        _mm256_abs_epi8, _mm256_add_epi32, _mm256_cmpeq_epi8, _mm256_loadu_si256,
        _mm256_madd_epi16, _mm256_maddubs_epi16, _mm256_min_epi8, _mm256_movemask_epi8,
        _mm256_set1_epi8, _mm256_set1_epi16, _mm256_setzero_si256, _mm256_sign_epi8,
    };
    // SAFETY: The array has the 32 bytes that are read, and the load needs no alignment.
    let load = |it: &[f32; WIDTH]| unsafe { _mm256_loadu_si256(it.as_ptr().cast()) };
    let ((a_blocks, a_rest), (b_blocks, b_rest)) = (a.as_chunks(), b.as_chunks());
    let (mut sums, mut least) = (_mm256_setzero_si256(), _mm256_setzero_si256());
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        let (a, b) = (load(a), load(b));
        let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
        least = _mm256_min_epi8(least, b);
    }
    if _mm256_movemask_epi8(_mm256_cmpeq_epi8(least, _mm256_set1_epi8(i8::MIN))) != 0 {
        return portable_dot_of_bytes(a, b);
    }
    // SAFETY: Both types are 32 bytes without invalid values.
    let lanes: [i32; WIDTH] = unsafe { std::mem::transmute(sums) };
    lanes.iter().sum::<i32>() + portable_dot_of_bytes(a_rest, b_rest)
}

/// The Hamming distance of an even number of words.
pub(crate) fn differing_bits(a: &[f32], b: &[f32]) -> u32 {
    dispatch!(Level::new(), _simd => portable_differing_bits(a, b))
}

#[inline(always)]
fn portable_differing_bits(a: &[f32], b: &[f32]) -> u32 {
    let wide = |[low, high]: &[f32; 2]| u64::from(high.to_bits()) << 32 | u64::from(low.to_bits());
    let mut bits = 0;
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        bits += (wide(a) ^ wide(b)).count_ones();
    }
    bits
}

/// Begins to load the start of a row into the cache. Its elements must fit in a line.
#[inline(always)]
pub(crate) fn prefetch<T>(row: &[T]) {
    let row = &row[..row.len().min(PREFETCH_BYTES / size_of::<T>())];
    if let Some(last) = row.last() {
        for line in row.chunks(LINE_BYTES / size_of::<T>()) {
            base::prefetch(&raw const line[0]);
        }
        base::prefetch(last);
    }
}

/// Begins to load the first line of a row. For many rows in turn, this overlaps the translations of their addresses.
#[inline(always)]
pub(crate) fn prefetch_start(row: &[f32]) {
    if let Some(first) = row.first() {
        base::prefetch(first);
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    fn pairs() -> impl Iterator<Item = [Vec<f32>; 2]> {
        let mut rng = Rng::new(1);
        let mut element = move || rng.below(2001) as f32 / 1000.0 - 1.0;
        let sizes = (0..=80).chain([384, 1535]);
        sizes.map(move |size| [(); 2].map(|()| (0..size).map(|_| element()).collect()))
    }

    #[test]
    fn sums_are_close_to_those_in_f64() {
        let check = |actual: f32, [a, b]: &[Vec<f32>; 2], term: fn(f64, f64) -> f64| {
            let terms = a.iter().zip(b).map(|(&x, &y)| term(x.into(), y.into()));
            let error = f64::from(actual) - terms.clone().sum::<f64>();
            assert!(error.abs() <= 4e-7 * terms.map(f64::abs).sum::<f64>());
        };
        for pair in pairs() {
            check(dot(&pair[0], &pair[1], &[]), &pair, |x, y| x * y);
            check(squared_l2(&pair[0], &pair[1], &[]), &pair, |x, y| {
                (x - y) * (x - y)
            });
        }
    }

    #[test]
    fn integer_kernels_agree_with_a_loop_over_the_bytes() {
        let extremes = [[0x80, 0x80], [0x80, 0x81], [0x80, 0x7f], [0x81, 0x80]]
            .map(|pair| pair.map(|byte| vec![f32::from_le_bytes([byte; 4]); 1 << 14]));
        for [a, b] in pairs().chain(extremes).filter(|it| it[0].len() % 2 == 0) {
            let [x, y] = [&a, &b].map(|it| it.iter().flat_map(|word| word.to_le_bytes()));
            let (mut dot, mut bits) = (0, 0);
            for (x, y) in x.zip(y) {
                dot += i32::from(x as i8) * i32::from(y as i8);
                bits += (x ^ y).count_ones();
            }
            assert_eq!(
                [dot_of_bytes(&a, &b), portable_dot_of_bytes(&a, &b)],
                [dot; 2]
            );
            assert_eq!(
                [differing_bits(&a, &b), portable_differing_bits(&a, &b)],
                [bits; 2]
            );
        }
    }

    #[test]
    fn every_processor_computes_the_same_bits() {
        let mut digest = 0;
        for [a, b] in pairs() {
            let dispatched = [dot(&a, &b, &a), squared_l2(&a, &b, &[])].map(f32::to_bits);
            let portable = [
                dispatch!(Level::baseline(), simd => sum::<_, false>(simd, &a, &b, &[])),
                dispatch!(Level::baseline(), simd => sum::<_, true>(simd, &a, &b, &a)),
            ];
            assert_eq!(dispatched, portable.map(f32::to_bits));
            for bits in dispatched {
                digest = Rng::of(digest, bits.into()).draw();
            }
        }
        assert_eq!(digest, 3_139_911_409_328_205_500);
    }
}
