//! Doubles as text, digit for digit as Redis 7.2 and later write them.
//!
//! The digits come from Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers",
//! PLDI 2010). They always parse back to the same double, but for about one number in a thousand they are not the
//! shortest that do, so `std` and the usual crates disagree with Redis there. Scripts store this text, which makes it
//! part of the format.

/// The text of a double. Creating it allocates nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct DoubleText {
    bytes: [u8; 32],
    len: usize,
}

impl DoubleText {
    /// Formats a number; the special values are `inf`, `-inf`, `nan` and `-0`.
    pub fn new(number: f64) -> DoubleText {
        /// Integers up to this are written with all their digits.
        const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
        let mut text = DoubleText::default();
        if number.is_nan() {
            text.push(b"nan");
            return text;
        }
        if number.is_sign_negative() {
            text.push(b"-");
        }
        let magnitude = number.abs();
        if magnitude.is_infinite() {
            text.push(b"inf");
        } else if magnitude <= INTEGER_MAX && magnitude as i64 as f64 == magnitude {
            text.push_integer(magnitude as u64);
        } else {
            let (digits, exponent) = short_decimal(magnitude).unwrap_or_else(|| grisu2(magnitude));
            text.push_decimal(digits, exponent);
        }
        text
    }

    /// The text, in ASCII.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn push_integer(&mut self, mut integer: u64) {
        let count = integer.max(1).ilog10() as usize + 1;
        for byte in self.bytes[self.len..][..count].iter_mut().rev() {
            *byte = b'0' + (integer % 10) as u8;
            integer /= 10;
        }
        self.len += count;
    }

    /// Appends `digits * 10^exponent`, in the notation that Redis chooses.
    fn push_decimal(&mut self, digits: u64, exponent: i32) {
        const ZEROS: &[u8] = b"0000000";
        let mut text = DoubleText::default();
        text.push_integer(digits);
        let digits = text.as_bytes();
        let point = digits.len() as i32 + exponent;
        let scientific = point - 1;
        if (0..=7).contains(&exponent) {
            self.push(digits);
            self.push(&ZEROS[..exponent as usize]);
        } else if exponent > 0 || exponent < -6 && scientific.abs() > 3 {
            self.push(&digits[..1]);
            if digits.len() > 1 {
                self.push(b".");
                self.push(&digits[1..]);
            }
            self.push(if scientific < 0 { b"e-" } else { b"e+" });
            self.push_integer(scientific.unsigned_abs().into());
        } else if point > 0 {
            let (whole, fraction) = digits.split_at(point as usize);
            self.push(whole);
            self.push(b".");
            self.push(fraction);
        } else {
            self.push(b"0.");
            self.push(&ZEROS[..point.unsigned_abs() as usize]);
            self.push(digits);
        }
    }
}

/// `10^decimal`, rounded to `mantissa * 2^binary` with the top bit of the mantissa set.
#[derive(Clone, Copy)]
struct Power {
    decimal: i32,
    mantissa: u64,
    binary: i32,
}

impl Power {
    const fn of_ten(decimal: i32) -> Power {
        // 124 bits leave room for a factor of ten, and keep the accumulated error far below the 64 that count.
        let (mut wide, mut binary) = (1_u128 << 123, -123);
        let mut left = decimal.abs();
        while left > 0 {
            wide = if decimal > 0 { wide * 10 } else { wide / 10 };
            let zeros = wide.leading_zeros();
            wide = wide << zeros >> 4;
            binary += 4 - zeros as i32;
            left -= 1;
        }
        Power {
            decimal,
            mantissa: ((wide + (1 << 59)) >> 60) as u64,
            binary: binary + 60,
        }
    }
}

/// Every eighth power of ten. Another spacing would round differently, and change the last digit of some numbers.
static POWERS: [Power; 87] = {
    let mut powers = [Power::of_ten(0); 87];
    let mut index = 0;
    while index < powers.len() {
        powers[index] = Power::of_ten(8 * index as i32 - 348);
        index += 1;
    }
    powers
};

/// The result of [`grisu2`] for most numbers from 2^-10 to 2^29 that have up to six decimal places, in a fraction of its time.
///
/// The interval that parses back to a double holds at most one decimal of up to 15 digits. Grisu2 finds it unless it lies at the very edge.
fn short_decimal(number: f64) -> Option<(u64, i32)> {
    const SCALE: u128 = 1_000_000;
    let (fraction, shift) = (
        number.to_bits() % HIDDEN_BIT,
        1075 - (number.to_bits() >> 52) as i32,
    );
    // Below a power of two, the interval is narrower.
    if !(24..=62).contains(&shift) || fraction == 0 {
        return None;
    }
    // In these units, the neighbouring doubles are `SCALE` away.
    let scaled = u128::from(fraction | HIDDEN_BIT) * SCALE;
    let nearest = (scaled + (1 << (shift - 1))) >> shift;
    if scaled.abs_diff(nearest << shift) > SCALE * 48 / 100 {
        return None;
    }
    let (mut digits, mut exponent) = (nearest as u64, -6);
    while digits.is_multiple_of(10) {
        (digits, exponent) = (digits / 10, exponent + 1);
    }
    Some((digits, exponent))
}

/// The leading bit of a mantissa, which a double does not store.
const HIDDEN_BIT: u64 = 1 << 52;

/// Digits and a decimal exponent that parse back to a positive, finite number.
fn grisu2(number: f64) -> (u64, i32) {
    let fraction = number.to_bits() % HIDDEN_BIT;
    let (mantissa, binary) = match (number.to_bits() >> 52) as i32 {
        0 => (fraction, -1074),
        biased => (fraction | HIDDEN_BIT, biased - 1075),
    };
    let shift = mantissa.leading_zeros();
    let (exact, binary) = (mantissa << shift, binary - shift as i32);
    // Everything up to halfway to a neighbouring double parses back. Below a power of two, the neighbour is closer.
    let above = 1 << (shift - 1);
    let below = if fraction == 0 { above / 2 } else { above };

    // Scale to fixed-point numbers with at most 60 fraction bits, narrowing the interval by the rounding error.
    let fraction_bits = |power: &Power| -(binary + power.binary + 64);
    let power = &POWERS[POWERS.partition_point(|power| fraction_bits(power) > 60)];
    let scale = |value: u64| (u128::from(value) * u128::from(power.mantissa) + (1 << 63)) >> 64;
    let high = scale(exact + above) - 1;
    let mut width = high - (scale(exact - below) + 1);
    let mut distance = high - scale(exact);

    // Truncate `high` to the fewest digits that stay in the interval: `high = digits * unit + rest`.
    let bits = fraction_bits(power);
    let mut unit = 1_u128 << bits;
    let (mut digits, mut rest) = ((high >> bits) as u64, high & (unit - 1));
    let mut exponent = -power.decimal;
    if rest <= width {
        while rest + u128::from(digits % 10) * unit <= width {
            rest += u128::from(digits % 10) * unit;
            (digits, unit, exponent) = (digits / 10, unit * 10, exponent + 1);
        }
    } else {
        while rest >= width {
            digits = digits * 10 + ((rest * 10) >> bits) as u64;
            rest = (rest * 10) & (unit - 1);
            (width, distance, exponent) = (width * 10, distance * 10, exponent - 1);
        }
    }
    // Among the candidates of that length, take the closest.
    while rest + unit <= width && (rest + unit).abs_diff(distance) < rest.abs_diff(distance) {
        digits -= 1;
        rest += unit;
    }
    (digits, exponent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(number: f64) -> String {
        String::from_utf8(DoubleText::new(number).as_bytes().to_vec()).unwrap()
    }

    #[test]
    fn numbers_are_written_as_by_redis_8() {
        let unchanged = "0 -0 -3 0.1 19.99 inf -inf nan 100000000000000000 4611686018427387904 4.7e+18 \
                         12345678901234568000000 1.2345678901234568e+24 0.000001 1e-7 1.5e-6 0.0012345678 \
                         1.2345678e-4 1234.1234567 12345.123456 1.23451234567e+4 5e-324 1e+308 \
                         -1.2345678901234567e-100";
        for expected in unchanged.split(' ') {
            assert_eq!(text(expected.parse().unwrap()), expected);
        }
        assert_eq!(text(1e23), "99999999999999990000000");
        assert_eq!(text(605.691_44), "605.6914399999999");
    }

    #[test]
    fn short_decimals_have_the_digits_of_grisu2() {
        let (mut rng, mut found) = (crate::Rng::new(1), 0);
        for _ in 0..500_000 {
            let digits = (rng.draw() >> (10 + rng.below(54))).max(1);
            let number = digits as f64 / 10_u64.pow(rng.below(8) as u32) as f64;
            if let Some(short) = short_decimal(number) {
                assert_eq!(short, grisu2(number), "{number}");
                found += 1;
            }
        }
        assert!(found > 200_000);
    }

    #[test]
    fn every_exponent_parses_back() {
        for exponent in 0..2047_u64 {
            let mixed = exponent.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 12;
            for fraction in [0, 1, mixed, (1 << 52) - 1] {
                let number = -f64::from_bits(exponent << 52 | fraction);
                assert_eq!(text(number).parse(), Ok(number));
            }
        }
    }
}
