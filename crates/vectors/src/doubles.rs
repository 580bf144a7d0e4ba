//! Vectors of `f64`. A row of `f32` holds the bits of each element in two words, so the store and the graph need not know.

use crate::{Metric, kernel};

/// Below this cosine distance, rounding errors would be a noticeable part of one minus the product.
const SMALL_ANGLE: f64 = 1e-3;
/// Independent sums hide the latency of an addition. Their order is fixed, so all processors get the same bits.
const LANES: usize = 8;

/// As [`Metric::prepare`].
pub(crate) fn prepare(
    metric: Metric,
    vector: &[impl Copy + Into<f64>],
    dimensions: usize,
) -> Vec<f32> {
    let finite = |&x| Some(Into::<f64>::into(x)).filter(|x| x.is_finite());
    let mut vector = Vec::from_iter(vector.iter().map(|x| finite(x).unwrap_or(0.0)));
    vector.resize(dimensions, 0.0);
    let largest = vector.iter().fold(0.0, |most, x| x.abs().max(most));
    if metric == Metric::Cosine && largest > 0.0 {
        // The squares of the elements themselves may overflow or underflow.
        let norm = vector
            .iter()
            .map(|x| (x / largest) * (x / largest))
            .sum::<f64>()
            .sqrt();
        for x in &mut vector {
            *x = *x / largest / norm;
        }
    }
    // Adding 0 turns -0 into 0, so that equal vectors have equal bits.
    let bits = vector.into_iter().map(|x| (x + 0.0).to_bits());
    (bits
        .flat_map(|bits| [bits as u32, (bits >> 32) as u32])
        .map(f32::from_bits))
    .collect()
}

/// As [`Metric::distance`].
pub(crate) fn distance(metric: Metric, a: &[f32], b: &[f32], next: &[f32]) -> f64 {
    kernel::prefetch(next);
    let squared_l2 = || sum(a, b, |x, y| (x - y) * (x - y));
    match metric {
        Metric::L2 => squared_l2(),
        // `min` replaces the NaN of products that overflow in both directions.
        Metric::InnerProduct => (1.0 - sum(a, b, |x, y| x * y)).min(f64::INFINITY),
        Metric::Cosine => match 1.0 - sum(a, b, |x, y| x * y) {
            ..SMALL_ANGLE => squared_l2() / 2.0,
            distance => distance.min(2.0),
        },
    }
}

fn sum(a: &[f32], b: &[f32], term: impl Fn(f64, f64) -> f64) -> f64 {
    let element = |[low, high]: &[f32; 2]| {
        f64::from_bits(u64::from(high.to_bits()) << 32 | u64::from(low.to_bits()))
    };
    let mut lanes = [0.0; LANES];
    let mut add = |a: &[[f32; 2]], b: &[[f32; 2]]| {
        for ((lane, x), y) in lanes.iter_mut().zip(a).zip(b) {
            *lane += term(element(x), element(y));
        }
    };
    let [(a, a_rest), (b, b_rest)] = [a, b].map(|it| it.as_chunks().0.as_chunks::<LANES>());
    a.iter().zip(b).for_each(|(a, b)| add(a, b));
    add(a_rest, b_rest);
    lanes.into_iter().sum()
}

#[cfg(test)]
mod tests {
    use super::Metric::{Cosine, InnerProduct, L2};
    use super::*;

    #[test]
    fn distances_have_double_precision() {
        const MAX: f64 = f64::MAX;
        for (metric, a, b, expected) in [
            (L2, [1_700_000_000.0, 0.0], [1_700_000_049.0, 0.0], 2401.0),
            (L2, [MAX, 0.0], [-MAX, 0.0], f64::INFINITY),
            (
                InnerProduct,
                [1_700_000_001.0, 2.0],
                [1.0, 3.0],
                -1_700_000_006.0,
            ),
            (InnerProduct, [MAX, MAX], [MAX, -MAX], f64::INFINITY),
            (Cosine, [MAX, MAX], [5e-324, 5e-324], 0.0),
            (Cosine, [1.0, 1e-20], [1.0, 0.0], 1e-20 * 1e-20 / 2.0),
            (Cosine, [3.0, 0.0], [-7.0, 0.0], 2.0),
            (Cosine, [0.0, 0.0], [1.0, 2.0], 1.0),
        ] {
            // Both the full blocks and the rest have an element.
            let [a, b] =
                [a, b].map(|it| prepare(metric, &[&[0.0; LANES - 1][..], &it].concat(), LANES + 1));
            assert_eq!(
                distance(metric, &a, &b, &[]).to_bits(),
                f64::to_bits(expected),
                "{metric:?} {expected}"
            );
        }
    }
}
