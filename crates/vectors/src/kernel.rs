//! The sums over two vectors, with the same bits on every processor.
//!
//! The source fixes the order of all additions, and Rust neither reorders them nor fuses them with
//! multiplications. The compiler maps the lanes to SIMD registers: SSE2 or NEON, which every processor
//! of its architecture has, and AVX2 in a second copy that is chosen at run time.

#![allow(
    unsafe_code,
    reason = "AVX2 is detected at run time, and loads and prefetches are intrinsics"
)]

/// The `f32` in an AVX2 register.
const WIDTH: usize = 8;
/// Independent sums hide the latency of an addition.
const REGISTERS: usize = 4;

pub(crate) fn dot(a: &[f32], b: &[f32]) -> f32 {
    dispatch(a, b, |x, y| x * y)
}

pub(crate) fn squared_l2(a: &[f32], b: &[f32]) -> f32 {
    dispatch(a, b, |x, y| (x - y) * (x - y))
}

fn dispatch(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: The function is safe code that needs only AVX2, which this processor has.
        return unsafe { sum_avx2(a, b, term) };
    }
    sum(a, b, term)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_avx2(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    sum(a, b, term)
}

/// It is always inlined, so that it is compiled with the features of its caller.
#[inline(always)]
fn sum(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let (wide, a, b) = accumulate([0.0; WIDTH * REGISTERS], a, b, &term);
    let folded = std::array::from_fn(|i| {
        (wide[i] + wide[i + WIDTH]) + (wide[i + 2 * WIDTH] + wide[i + 3 * WIDTH])
    });
    let (lanes, a, b) = accumulate::<WIDTH>(folded, a, b, &term);
    let total = lanes.into_iter().fold(0.0, |total, lane| total + lane);
    accumulate([total], a, b, &term).0[0]
}

/// Adds the terms of all full blocks to the lanes, and returns the rest of both vectors too.
#[inline(always)]
fn accumulate<'v, const LANES: usize>(
    mut lanes: [f32; LANES],
    a: &'v [f32],
    b: &'v [f32],
    term: &impl Fn(f32, f32) -> f32,
) -> ([f32; LANES], &'v [f32], &'v [f32]) {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    for (a, b) in a.iter().zip(b) {
        for i in 0..LANES {
            lanes[i] += term(a[i], b[i]);
        }
    }
    (lanes, a_rest, b_rest)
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

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_of_bytes_avx2(a: &[f32], b: &[f32]) -> i32 {
    use std::arch::x86_64::{
        _mm_loadu_si128, _mm256_add_epi32, _mm256_cvtepi8_epi16, _mm256_madd_epi16,
        _mm256_setzero_si256,
    };
    // SAFETY: The array has the 16 bytes that are read, and the load needs no alignment.
    let widen =
        |it: &[f32; 4]| _mm256_cvtepi8_epi16(unsafe { _mm_loadu_si128(it.as_ptr().cast()) });
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<4>(), b.as_chunks::<4>());
    let mut sums = _mm256_setzero_si256();
    for (a, b) in a.iter().zip(b) {
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(widen(a), widen(b)));
    }
    // SAFETY: Both types are 32 bytes without invalid values.
    let lanes: [i32; WIDTH] = unsafe { std::mem::transmute(sums) };
    lanes.iter().sum::<i32>() + portable_dot_of_bytes(a_rest, b_rest)
}

/// The Hamming distance of an even number of words.
pub(crate) fn differing_bits(a: &[f32], b: &[f32]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("popcnt") {
        // SAFETY: The function is safe code that needs only POPCNT, which this processor has.
        return unsafe { differing_bits_popcnt(a, b) };
    }
    portable_differing_bits(a, b)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "popcnt")]
fn differing_bits_popcnt(a: &[f32], b: &[f32]) -> u32 {
    portable_differing_bits(a, b)
}

#[inline(always)]
fn portable_differing_bits(a: &[f32], b: &[f32]) -> u32 {
    let wide = |[low, high]: &[f32; 2]| u64::from(high.to_bits()) << 32 | u64::from(low.to_bits());
    let pairs = a.as_chunks().0.iter().zip(b.as_chunks().0);
    pairs.map(|(a, b)| (wide(a) ^ wide(b)).count_ones()).sum()
}

/// Begins to load about the first `bytes` into the second-level cache, on x86-64.
#[inline]
pub(crate) fn prefetch(vector: &[f32], bytes: usize) {
    #[cfg(target_arch = "x86_64")]
    for line in vector.chunks(16).take(bytes / 64) {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        // SAFETY: Every x86-64 processor has SSE, and a prefetch has no effect on the program.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(line.as_ptr().cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (vector, bytes);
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
            check(dot(&pair[0], &pair[1]), &pair, |x, y| x * y);
            check(squared_l2(&pair[0], &pair[1]), &pair, |x, y| {
                (x - y) * (x - y)
            });
        }
    }

    #[test]
    fn integer_kernels_agree_with_a_loop_over_the_bytes() {
        let extreme = [(); 2].map(|()| vec![f32::from_bits(0x8080_8080); 1 << 14]);
        for [a, b] in pairs().chain([extreme]).filter(|it| it[0].len() % 2 == 0) {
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
            let dispatched = [dot(&a, &b), squared_l2(&a, &b)].map(f32::to_bits);
            let portable = [
                sum(&a, &b, |x, y| x * y),
                sum(&a, &b, |x, y| (x - y) * (x - y)),
            ];
            assert_eq!(dispatched, portable.map(f32::to_bits));
            for bits in dispatched {
                digest = Rng::of(digest, bits.into()).draw();
            }
        }
        assert_eq!(digest, 3_139_911_409_328_205_500);
    }
}
