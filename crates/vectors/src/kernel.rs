//! The sums over two vectors, with the same bits on every processor.
//!
//! The source fixes the order of all additions, and Rust neither reorders them nor fuses them with
//! multiplications. The compiler maps the lanes to SIMD registers: SSE2 or NEON, which every processor
//! of its architecture has, and AVX2 in a second copy that is chosen at run time.

#![allow(
    unsafe_code,
    reason = "AVX2 is detected at run time, and prefetching is an intrinsic"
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

/// Begins to load the first 128 bytes into the cache, on x86-64. The processor continues by itself.
#[inline]
pub(crate) fn prefetch(vector: &[f32]) {
    #[cfg(target_arch = "x86_64")]
    for line in vector.chunks(16).take(2) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: Every x86-64 processor has SSE, and a prefetch has no effect on the program.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = vector;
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
