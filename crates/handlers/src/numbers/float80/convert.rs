//! Conversions from and to other kinds of numbers, and sums that may be infinite.

use super::natural::Natural;
use super::{Extended, decimal_digits, round, round_short};

/// The precision of [`Extended::to_significant_digits`].
const DIGITS: usize = 17;

impl Extended {
    const fn is_negative(self) -> bool {
        let (Extended::Finite { negative, .. } | Extended::Infinite { negative }) = self;
        negative
    }

    const fn with_sign(self, negative: bool) -> Extended {
        if self.is_negative() == negative {
            self
        } else {
            self.negated()
        }
    }

    /// The exact value of an integer.
    pub(crate) fn from_integer(number: i64) -> Extended {
        round(number < 0, number.unsigned_abs().into(), 0, false).expect("an integer is in range")
    }

    /// The exact value of a finite double.
    pub(crate) fn from_double(number: f64) -> Extended {
        let (fraction, exponent) = libm::frexp(number.abs());
        let magnitude = round(
            false,
            libm::ldexp(fraction, 53) as u128,
            exponent - 53,
            false,
        );
        magnitude
            .unwrap_or(Extended::MAX)
            .with_sign(number.is_sign_negative())
    }

    /// A faster [`Extended::parse`] for up to 18 digits and a point; `None` for any other text.
    pub(crate) fn parse_short(text: &[u8]) -> Option<Extended> {
        let digits @ [b'0'..=b'9', ..] = text.strip_prefix(b"-").unwrap_or(text) else {
            return None;
        };
        let (mut number, mut places) = (0_u128, None);
        for (at, byte) in digits.iter().enumerate() {
            match byte {
                _ if digits.len() > 19 => return None,
                b'0'..=b'9' => number = number * 10 + u128::from(byte - b'0'),
                b'.' if places.is_none() => places = Some(digits.len() - at - 1),
                _ => return None,
            }
        }
        let magnitude = round_short(false, number, places.unwrap_or(0) as u32)?;
        Some(magnitude.with_sign(digits.len() < text.len()))
    }

    /// The sum with signed zeros and infinities; `None` is NaN.
    pub(crate) fn add_ieee(self, other: Extended) -> Option<Extended> {
        let negative = self.is_negative() && other.is_negative();
        match (self, other) {
            (Extended::Infinite { .. }, _) => (other != self.negated()).then_some(self),
            (_, Extended::Infinite { .. }) => Some(other),
            _ => Some(match self.add(other) {
                Some(zero @ Extended::Finite { mantissa: 0, .. }) => zero.with_sign(negative),
                sum => sum.unwrap_or(Extended::Infinite { negative }),
            }),
        }
    }

    /// The integer part, if the number is within the range of `i64`.
    pub(crate) fn truncate(self) -> Option<i64> {
        let Extended::Finite {
            negative,
            mantissa,
            exponent: exponent @ ..=0,
        } = self
        else {
            return None;
        };
        // Reject 2^63 - 0.5, the only 80-bit number between `i64::MAX` and 2^63. Its integer part fits, but the number itself is out of
        // range.
        if (negative, mantissa, exponent) == (false, u64::MAX, -1) {
            return None;
        }
        let magnitude = i128::from(mantissa.unbounded_shr(exponent.unsigned_abs()));
        i64::try_from(if negative { -magnitude } else { magnitude }).ok()
    }

    /// The text of C's `%.17Lg`.
    pub(crate) fn to_significant_digits(self) -> String {
        let sign = if self.is_negative() { "-" } else { "" };
        let (digits, power) = match self {
            Extended::Infinite { .. } => return format!("{sign}inf"),
            Extended::Finite { mantissa: 0, .. } => return format!("{sign}0"),
            Extended::Finite {
                mantissa, exponent, ..
            } => rounded_digits(mantissa, exponent),
        };
        let (digits, point, suffix) = match power {
            -4..0 => (
                "0".repeat(power.unsigned_abs() as usize) + &digits,
                1,
                String::new(),
            ),
            0.. if power < DIGITS as i32 => (digits, power as usize + 1, String::new()),
            _ => (digits, 1, format!("e{power:+03}")),
        };
        let (whole, fraction) = digits.split_at(point);
        match fraction.trim_end_matches('0') {
            "" => format!("{sign}{whole}{suffix}"),
            fraction => format!("{sign}{whole}.{fraction}{suffix}"),
        }
    }
}

/// The first `DIGITS` decimal digits of a positive number, rounded with ties to even, and the power of ten of the first digit.
fn rounded_digits(mantissa: u64, exponent: i32) -> (String, i32) {
    let mut number = Natural::from_u64(mantissa);
    match exponent {
        0.. => number.shift_left(exponent.unsigned_abs()),
        _ => number.multiply_by_power_of_5(exponent.unsigned_abs()),
    }
    let exact = decimal_digits(number);
    let (kept, rest) = exact.split_at(DIGITS.min(exact.len()));
    let kept = kept
        .bytes()
        .fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    let rounds_up = match rest.trim_end_matches('0') {
        "5" => kept % 2 == 1,
        rest => rest > "5",
    };
    let digits = (kept + u64::from(rounds_up)).to_string();
    let power = (digits.len() + rest.len()) as i32 - 1 + exponent.min(0);
    (format!("{digits:0<DIGITS$}"), power)
}
