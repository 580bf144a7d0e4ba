//! Scores as users write and read them, and the ranges of scores and members that commands take.

use command_spec::Reply;
use keyspace::{Element, number_of};

const NOT_A_FLOAT: Reply<'static> = Reply::refusal("ERR value is not a valid float");

/// Parses a score or a weight as C's `strtod` does, consuming the whole argument. Rejects leading spaces, NaN, overflow, and underflow to
/// zero.
pub(crate) fn parse(arg: &[u8]) -> Option<f64> {
    if let Some(integer) = number_of(arg) {
        return Some(integer as f64);
    }
    if arg.first().is_none_or(|first| is_space(*first)) {
        return None;
    }
    let number = read(arg)?;
    let is_named = arg.iter().any(|byte| byte.eq_ignore_ascii_case(&b'n'));
    let overflows = number.is_infinite() && !is_named;
    let underflows = number == 0.0 && has_nonzero_digit(arg);
    (!number.is_nan() && !overflows && !underflows).then_some(number)
}

/// Like [`parse`], with an error reply for invalid input.
pub(crate) fn score(arg: &[u8]) -> Result<f64, Reply<'static>> {
    let Some(score) = parse(arg) else {
        return Err(NOT_A_FLOAT);
    };
    Ok(score)
}

/// Parses a number for SORT: like [`parse`], but leading spaces are skipped and an empty string is zero.
pub(crate) fn lenient(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let start = text.iter().position(|byte| !is_space(*byte))?;
    parse(&text[start..])
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Whether the mantissa is non-zero.
fn has_nonzero_digit(arg: &[u8]) -> bool {
    let digits = arg.strip_prefix(b"-").or(arg.strip_prefix(b"+"));
    let digits = digits.unwrap_or(arg);
    let (digits, exponent) = match digits {
        [b'0', b'x' | b'X', rest @ ..] => (rest, b'p'),
        _ => (digits, b'e'),
    };
    let mut mantissa = digits
        .iter()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&exponent));
    mantissa.any(|byte| byte.is_ascii_hexdigit() && *byte != b'0')
}

/// Parses the whole text as `strtod` does, allowing leading spaces.
fn read(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let text = text.trim_start_matches(|letter: char| u8::try_from(letter).is_ok_and(is_space));
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let magnitude = match digits.as_bytes() {
        [b'-' | b'+', ..] => return None,
        [b'0', b'x' | b'X', rest @ ..] => read_hexadecimal(rest)?,
        _ => digits.parse().ok()?,
    };
    Some(if text.starts_with('-') {
        -magnitude
    } else {
        magnitude
    })
}

fn read_hexadecimal(text: &[u8]) -> Option<f64> {
    let end = text
        .iter()
        .position(|byte| matches!(byte, b'p' | b'P'))
        .unwrap_or(text.len());
    let (digits, exponent) = text.split_at(end);
    let mut exponent: i64 = match exponent.split_first() {
        Some((_, exponent)) => {
            let exponent = str::from_utf8(exponent).ok()?;
            let number = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
            if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
                return None;
            }
            let number = number.parse::<i32>().unwrap_or(i32::MAX);
            i64::from(number) * if exponent.starts_with('-') { -1 } else { 1 }
        }
        None => 0,
    };
    let (mut mantissa, mut seen, mut after_point) = (0_u64, false, false);
    for byte in digits {
        let Some(digit) = char::from(*byte).to_digit(16) else {
            if *byte != b'.' || after_point {
                return None;
            }
            after_point = true;
            continue;
        };
        seen = true;
        if mantissa >> 59 == 0 {
            mantissa = mantissa << 4 | u64::from(digit);
            exponent -= if after_point { 4 } else { 0 };
        } else {
            // Digits that no longer fit only affect how a tie is rounded.
            mantissa |= u64::from(digit != 0);
            exponent += if after_point { 0 } else { 4 };
        }
    }
    // Scale in two steps, because the power alone may overflow a double.
    let half = exponent.clamp(-4000, 4000) as i32 / 2;
    let rest = exponent.clamp(-4000, 4000) as i32 - half;
    let power = |exponent: i32| 2_f64.powi(exponent.clamp(-1022, 1023));
    seen.then(|| mantissa as f64 * power(half) * power(rest))
}

/// A number as `%.17g` of C prints it.
pub fn with_17_digits(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if number != 0.0 && number.abs() < 1e17 && number as i64 as f64 == number {
        return itoa::Buffer::new().format(number as i64).to_owned();
    }
    const DIGITS: i32 = 17;
    let exact = format!("{number:.16e}");
    let (mantissa, exponent) = exact.split_once('e').expect("the form has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a number");
    if (-4..DIGITS).contains(&exponent) {
        // The digits are the same as in the mantissa; only the point moves.
        let (sign, mantissa) = mantissa.split_at(usize::from(number.is_sign_negative()));
        let (first, rest) = (&mantissa[..1], &mantissa[2..]);
        let mut text = match usize::try_from(exponent) {
            Ok(point) => [sign, first, &rest[..point], ".", &rest[point..]].concat(),
            Err(_) => [
                sign,
                &"0.000"[..=exponent.unsigned_abs() as usize],
                first,
                rest,
            ]
            .concat(),
        };
        text.truncate(without_zeros(&text).len());
        return text;
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    let mantissa = without_zeros(mantissa);
    format!("{mantissa}e{sign}{:02}", exponent.abs())
}

/// Strips trailing zeros after the decimal point, and then a trailing point.
pub fn without_zeros(digits: &str) -> &str {
    if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    }
}

/// A range of scores. Each bound has a flag that makes it exclusive.
pub(crate) struct ScoreRange {
    min: (f64, bool),
    max: (f64, bool),
}

impl ScoreRange {
    /// Parses the range from `min` to `max`, where `(` makes a bound exclusive.
    pub(crate) fn parse(min: &[u8], max: &[u8]) -> Result<ScoreRange, Reply<'static>> {
        let bound = |arg: &[u8]| {
            let (text, without) = match arg {
                [b'(', rest @ ..] => (rest, true),
                _ => (arg, false),
            };
            // Redis passes the bound to `strtod` as a C string, so it ends at the first NUL.
            let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
            let number = if text.is_empty() {
                Some(0.0)
            } else {
                read(text).filter(|number| !number.is_nan())
            };
            let number = number.ok_or_else(|| Reply::refusal("ERR min or max is not a float"))?;
            Ok::<_, Reply<'static>>((number, without))
        };
        Ok(ScoreRange {
            min: bound(min)?,
            max: bound(max)?,
        })
    }

    /// Whether a score comes before the range.
    pub(crate) fn is_after(&self, score: f64) -> bool {
        let (min, without) = self.min;
        score < min || (without && score == min)
    }

    /// Whether a score comes before the end of the range.
    pub(crate) fn ends_after(&self, score: f64) -> bool {
        let (max, without) = self.max;
        score < max || (!without && score == max)
    }
}

/// A bound of a lexicographic range.
enum LexBound<'a> {
    First,
    Last,
    With(&'a [u8]),
    Without(&'a [u8]),
}

impl<'a> LexBound<'a> {
    fn parse(arg: &'a [u8]) -> Result<LexBound<'a>, Reply<'static>> {
        match arg {
            b"-" => Ok(LexBound::First),
            b"+" => Ok(LexBound::Last),
            [b'[', rest @ ..] => Ok(LexBound::With(rest)),
            [b'(', rest @ ..] => Ok(LexBound::Without(rest)),
            _ => Err(Reply::refusal("ERR min or max not valid string range item")),
        }
    }
}

/// A lexicographic range of members.
pub(crate) struct LexRange<'a> {
    min: LexBound<'a>,
    max: LexBound<'a>,
}

impl<'a> LexRange<'a> {
    pub(crate) fn parse(min: &'a [u8], max: &'a [u8]) -> Result<LexRange<'a>, Reply<'static>> {
        Ok(LexRange {
            min: LexBound::parse(min)?,
            max: LexBound::parse(max)?,
        })
    }

    /// Whether a member comes before the range.
    pub(crate) fn is_after(&self, member: Element<'_>) -> bool {
        member.with_bytes(|member| match self.min {
            LexBound::First => false,
            LexBound::Last => true,
            LexBound::With(min) => member < min,
            LexBound::Without(min) => member <= min,
        })
    }

    /// Whether a member comes before the end of the range.
    pub(crate) fn ends_after(&self, member: Element<'_>) -> bool {
        member.with_bytes(|member| match self.max {
            LexBound::First => false,
            LexBound::Last => true,
            LexBound::With(max) => member <= max,
            LexBound::Without(max) => member < max,
        })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn fixed_notation_has_the_digits_that_formatting_gives() {
        let mut rng = base::Rng::new(1);
        for _ in 0..5000 {
            let integer = rng.draw() as i64 >> rng.index(64);
            assert_eq!(
                parse(integer.to_string().as_bytes()),
                integer.to_string().parse().ok()
            );
            let number = integer as f64 / [1.0, -1.0, 4.0, 1e3, 7e9][rng.index(5)];
            let scientific = format!("{number:.16e}");
            let exponent: i32 = scientific.split_once('e').unwrap().1.parse().unwrap();
            if (-4..17).contains(&exponent) {
                let fixed = format!("{number:.*}", (16 - exponent) as usize);
                assert_eq!(with_17_digits(number), without_zeros(&fixed));
            }
        }
    }

    #[test]
    fn numbers_are_read_as_strtod_reads_them() {
        for (text, expected) in [
            ("1", 1.0),
            ("+1.5", 1.5),
            ("-.5e1", -5.0),
            ("5.", 5.0),
            ("0x10", 16.0),
            ("-0x1.8p1", -3.0),
            ("0X.8", 0.5),
            ("0x1p-1074", 5e-324),
            ("0x123456789abcdef01", 20_988_295_479_420_645_121.0),
            ("inf", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
            ("5e-324", 5e-324),
            ("0e500", 0.0),
            ("1e308", 1e308),
        ] {
            assert_eq!(parse(text.as_bytes()), Some(expected), "{text}");
        }
        for text in [
            "",
            " 1",
            "1 ",
            "x",
            "nan",
            "-nan",
            "1e400",
            "-1e400",
            "1e-400",
            "0x",
            "0x1p",
            "0x1p-2000",
            "0x1p5000",
            "--1",
            "+-1",
            "1e",
            "1_0",
            "infi",
            "0x.",
            "1\0",
        ] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn numbers_are_printed_as_printf_prints_them() {
        for (number, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (3.3, "3.2999999999999998"),
            (0.1, "0.10000000000000001"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (123_456_789_012_345_680.0, "1.2345678901234568e+17"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (-1e300, "-1.0000000000000001e+300"),
            (5e-324, "4.9406564584124654e-324"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(with_17_digits(number), expected);
        }
    }
}
