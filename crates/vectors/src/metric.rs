//! The distances, in terms of the kernels.

use crate::kernel;

/// Below this cosine distance, rounding errors would be a noticeable part of one minus the product.
const SMALL_ANGLE: f32 = 1e-3;

/// How the distance between two vectors is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle. It is 1 if either vector is zero.
    Cosine,
}

impl Metric {
    /// The form that is stored and compared. Elements that are missing or not finite become 0.
    pub(crate) fn prepare(self, vector: &[f32], dimensions: usize) -> Vec<f32> {
        // Adding 0 turns -0 into 0, so that equal vectors have equal bits.
        let canonical = |&x: &f32| if x.is_finite() { x + 0.0 } else { 0.0 };
        let mut vector: Vec<f32> = vector.iter().map(canonical).collect();
        vector.resize(dimensions, 0.0);
        if self == Metric::Cosine {
            let norm = wide_dot(&vector, &vector).sqrt();
            if norm > 0.0 {
                for x in &mut vector {
                    *x = (f64::from(*x) / norm) as f32;
                }
            }
        }
        vector
    }

    /// The distance between two prepared vectors. It may be infinite, but is never NaN. It prefetches `next`.
    #[inline]
    pub(crate) fn distance(self, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        match self {
            Metric::L2 => kernel::squared_l2(a, b, next),
            Metric::InnerProduct => match kernel::dot(a, b, next) {
                product if product.is_finite() => 1.0 - product,
                _ => (1.0 - wide_dot(a, b)) as f32,
            },
            Metric::Cosine => match 1.0 - kernel::dot(a, b, next) {
                // For unit vectors this is the same quantity, and exactly 0 for equal ones.
                ..SMALL_ANGLE => kernel::squared_l2(a, b, &[]) / 2.0,
                distance => distance.min(2.0),
            },
        }
    }
}

/// Products of `f32` neither overflow nor underflow in `f64`.
fn wide_dot(a: &[f32], b: &[f32]) -> f64 {
    let products = a.iter().zip(b).map(|(&x, &y)| f64::from(x) * f64::from(y));
    products.sum()
}

#[cfg(test)]
mod tests {
    use super::Metric::{Cosine, InnerProduct, L2};
    use super::*;

    #[test]
    fn distances_are_exact_at_the_extremes() {
        const MAX: f32 = f32::MAX;
        let cases: [(Metric, [f32; 2], [f32; 2], f32); 13] = [
            (L2, [1.0, 2.0], [4.0, 6.0], 25.0),
            (L2, [MAX, -MAX], [-MAX, MAX], f32::INFINITY),
            (L2, [f32::NAN, f32::INFINITY], [3.0, 4.0], 25.0),
            (InnerProduct, [1.0, 2.0], [4.0, 6.0], -15.0),
            (InnerProduct, [MAX, MAX], [MAX, -MAX], 1.0),
            (InnerProduct, [MAX, MAX], [MAX, MAX], f32::NEG_INFINITY),
            (Cosine, [3.0, 4.0], [2.0, 0.0], 1.0 - 0.6),
            (Cosine, [3.0, 0.0], [0.0, 7.0], 1.0),
            (Cosine, [3.0, 0.0], [-7.0, 0.0], 2.0),
            (Cosine, [0.1, 0.1], [0.1, 0.1], 0.0),
            (Cosine, [MAX, MAX], [1e-45, 1e-45], 0.0),
            (Cosine, [0.0, 0.0], [1.0, 2.0], 1.0),
            (Cosine, [0.0, 0.0], [0.0, 0.0], 1.0),
        ];
        for (metric, a, b, expected) in cases {
            let distance = metric.distance(&metric.prepare(&a, 2), &metric.prepare(&b, 2), &[]);
            assert_eq!(
                distance.to_bits(),
                expected.to_bits(),
                "{metric:?} {a:?} {b:?}"
            );
        }
    }
}
