//! Maps an element to its register, and estimates the cardinality from the registers.
//!
//! Source: Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017. All operations are exact or correctly
//! rounded under IEEE 754, so every replica computes the same result.

use super::unpacked::REGISTERS;

/// The number of hash bits that remain after selecting the register.
const REST: usize = 64 - REGISTERS.trailing_zeros() as usize;

/// The register of an element, and the value that the element raises it to.
pub(super) fn register(element: &[u8]) -> (usize, u8) {
    let hash = extension_types::murmur::hash_64(element, 0xadc8_3b19);
    let rest = hash >> REGISTERS.trailing_zeros() | 1 << REST;
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// Estimates the cardinality from the number of registers with each value.
pub(super) fn count(histogram: &[u32; 64]) -> u64 {
    /// 1 / (2 ln 2).
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let all = REGISTERS as f64;
    let of = |value: usize| f64::from(histogram[value]);
    let mut sum = all * tau((all - of(REST + 1)) / all);
    for value in (1..=REST).rev() {
        sum = (sum + of(value)) * 0.5;
    }
    sum += all * sigma(of(0) / all);
    (ALPHA * all * all / sum).round() as u64
}

/// Corrects for registers that are at zero.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, share);
    loop {
        share *= share;
        let before = sum;
        sum += share * power;
        power += power;
        if sum == before {
            return sum;
        }
    }
}

/// Corrects for saturated registers.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - share);
    loop {
        share = share.sqrt();
        let before = sum;
        power *= 0.5;
        sum -= (1.0 - share) * (1.0 - share) * power;
        if sum == before {
            return sum / 3.0;
        }
    }
}
