//! A sum of doubles that is rounded only at the end, so that it depends neither on their order nor on how they are divided among shards.

use base::field::Fields;
use base::layout::{Decoded, Layout, Plain, require};

/// The exponent of the least double, of which all others are multiples.
const UNIT_EXPONENT: i32 = -1074;
const FRACTION_BITS: u32 = 52;
/// The digits of 64 bits that the greatest double has in that unit.
const DIGITS_MAX: usize = 33;

/// Its layout is the bits u64 of `non_finite`, `first` and the count of the digits as u8, and each digit as an i128.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactSum {
    /// The sum of the infinities and NaNs.
    non_finite: f64,
    /// The position of the first digit.
    first: usize,
    /// Those that any number has reached, the lowest first, in base 2^64. They keep their carries, for which 2^63 numbers leave space.
    digits: Vec<i128>,
}

impl ExactSum {
    #[inline]
    pub(super) fn add(&mut self, number: f64) {
        if number == 0.0 || !number.is_finite() {
            self.non_finite += number;
            return;
        }
        let bits = number.abs().to_bits();
        let shift = (bits >> FRACTION_BITS).saturating_sub(1);
        // This leaves the implicit bit, unless the number is subnormal.
        let shifted = u128::from(bits - (shift << FRACTION_BITS)) << (shift % 64);
        let halves = [shifted as u64, (shifted >> 64) as u64].map(i128::from);
        let signed = halves.map(|it| if number < 0.0 { -it } else { it });
        self.add_digits(shift as usize / 64, &signed);
    }

    pub(super) fn merge(&mut self, other: &ExactSum) {
        self.non_finite += other.non_finite;
        if !other.digits.is_empty() {
            self.add_digits(other.first, &other.digits);
        }
    }

    #[inline]
    fn add_digits(&mut self, first: usize, digits: &[i128]) {
        if first < self.first || first + digits.len() > self.first + self.digits.len() {
            self.widen(first, first + digits.len());
        }
        for (own, digit) in self.digits[first - self.first..].iter_mut().zip(digits) {
            // Only invalid bytes from a peer can overflow.
            *own = own.wrapping_add(*digit);
        }
    }

    #[cold]
    fn widen(&mut self, first: usize, end: usize) {
        if self.digits.is_empty() {
            self.first = first;
        }
        let (first, end) = (
            first.min(self.first),
            end.max(self.first + self.digits.len()),
        );
        let mut digits = vec![0; end - first];
        digits[self.first - first..][..self.digits.len()].copy_from_slice(&self.digits);
        (self.first, self.digits) = (first, digits);
    }

    /// The nearest double.
    pub(super) fn rounded(&self) -> f64 {
        self.scaled(0)
    }

    /// The rounded sum divided by the count of its numbers, also if that sum exceeds the greatest double.
    pub(super) fn mean(&self, count: u64) -> f64 {
        let count = count.max(1) as f64;
        match self.rounded() {
            sum if sum.is_infinite() => libm::scalbn(self.scaled(-64) / count, 64),
            sum => sum / count,
        }
    }

    /// The double that is nearest to the sum times two to that power.
    fn scaled(&self, power: i32) -> f64 {
        if self.non_finite.is_nan() {
            return f64::NAN;
        } else if self.non_finite != 0.0 {
            return self.non_finite;
        }
        (self.magnitude(1, power)).unwrap_or_else(|| -self.magnitude(-1, power).unwrap_or(f64::NAN))
    }

    /// The same times `sign`, unless that is negative.
    fn magnitude(&self, sign: i128, power: i32) -> Option<f64> {
        // One more digit at each end: a zero, and the last carry.
        let (mut digits, mut carry) = ([0_u64; DIGITS_MAX + 2], 0_i128);
        for (digit, own) in digits[1..].iter_mut().zip(self.digits.iter().chain(&[0])) {
            carry = carry.wrapping_add(own.wrapping_mul(sign));
            (*digit, carry) = (carry as u64, carry >> 64);
        }
        (carry == 0).then_some(())?;
        let Some(top) = digits.iter().rposition(|it| *it != 0) else {
            return Some(0.0);
        };
        // Two digits have more bits than a double, so the lower ones only break a tie.
        let is_inexact = digits[..top - 1].iter().any(|it| *it != 0);
        let head = u128::from(digits[top]) << 64 | u128::from(digits[top - 1]);
        let exponent = 64 * ((self.first + top) as i32 - 2) + UNIT_EXPONENT + power;
        Some(libm::scalbn(
            (head | u128::from(is_inexact)) as f64,
            exponent,
        ))
    }

    /// The memory of its allocation.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(self.digits.as_slice())
    }
}

impl Layout<'_, ExactSum> for Plain {
    fn put(sum: &ExactSum, out: &mut Vec<u8>) {
        Plain::put(&sum.non_finite.to_bits(), out);
        out.extend([sum.first as u8, sum.digits.len() as u8]);
        out.extend(sum.digits.iter().flat_map(|it| it.to_le_bytes()));
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<ExactSum> {
        let non_finite = f64::from_bits(fields.read(name)?);
        let span = fields.array::<2>(name)?.map(usize::from);
        let [first, count] = require(span, |it| it[0] + it[1] <= DIGITS_MAX, name)?;
        let digits = (0..count).map(|_| fields.array(name).map(i128::from_le_bytes));
        Ok(ExactSum {
            non_finite,
            first,
            digits: digits.collect::<Decoded<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;

    /// The second half is summed apart, and sent.
    fn sum(numbers: &[f64]) -> f64 {
        let (one, other) = numbers.split_at(numbers.len() / 2);
        let [mut one, other] = [one, other].map(|half| {
            let mut sum = ExactSum::default();
            half.iter().for_each(|it| sum.add(*it));
            sum
        });
        one.merge(&Plain::decode(&Plain::encode(&other), "sum").unwrap());
        one.rounded()
    }

    #[test]
    fn only_the_result_is_rounded() {
        let (least, half_ulp) = (f64::from_bits(1), f64::EPSILON / 2.0);
        for (numbers, expected) in [
            (&[][..], 0.0),
            (&[-0.0], 0.0),
            (&[-2.5, 2.5], 0.0),
            (&[0.1; 10], 1.0),
            (&[1e100, 1.0, -1e100], 1.0),
            (&[1.0, half_ulp], 1.0),
            (&[1.0, half_ulp, least], 1.0 + f64::EPSILON),
            (&[-1.0, least], -1.0),
            (&[f64::MIN_POSITIVE, -least], f64::MIN_POSITIVE - least),
            (&[f64::MAX, f64::MAX, f64::MIN], f64::MAX),
            (&[f64::MIN, f64::MIN], f64::NEG_INFINITY),
            (&[f64::MIN, f64::MIN, f64::INFINITY], f64::INFINITY),
            (&[f64::NEG_INFINITY, 1.0, f64::INFINITY], f64::NAN),
        ] {
            assert_eq!(sum(numbers).to_bits(), expected.to_bits(), "{numbers:?}");
        }
    }

    #[test]
    fn a_mean_does_not_overflow_with_its_sum() {
        for (numbers, expected) in [
            (&[][..], 0.0),
            (&[f64::MAX; 2], f64::MAX),
            (&[f64::MIN; 7], f64::MIN),
            (&[f64::MAX, f64::MAX, 0.0, 0.0], f64::MAX / 2.0),
            (&[f64::MAX, f64::MAX, f64::NEG_INFINITY], f64::NEG_INFINITY),
        ] {
            let mut sum = ExactSum::default();
            numbers.iter().for_each(|it| sum.add(*it));
            assert_eq!(sum.mean(numbers.len() as u64), expected, "{numbers:?}");
        }
    }

    #[test]
    fn two_numbers_add_as_doubles_do_among_others_that_cancel() {
        let mut rng = Rng::new(1);
        for _ in 0..20_000 {
            let bits = rng.draw();
            let near = bits ^ rng.draw() >> (5 + rng.below(20)) ^ rng.draw() << 63;
            let all = [bits, near, rng.draw()].map(f64::from_bits);
            if let [one, other, noise] = all
                && all.iter().all(|it| it.is_finite())
            {
                assert_eq!(sum(&[noise, one, -noise, other]), one + other, "{all:?}");
            }
        }
    }
}
