//! Numbers as text, and back: what C's `strtod` and `printf` do, the same on every machine.

use std::fmt::Write;

/// A number as Lua reads it: decimal or hexadecimal, blanks around it.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    // Integers of up to 15 digits are exact.
    if (1..=15).contains(&text.len()) && text.iter().all(u8::is_ascii_digit) {
        let append = |number: i64, digit: &u8| number * 10 + i64::from(digit - b'0');
        return Some(text.iter().fold(0, append) as f64);
    }
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c);
    let start = text.iter().position(|byte| !is_blank(byte))?;
    let end = text.iter().rposition(|byte| !is_blank(byte))?;
    let text = &text[start..=end];
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let magnitude = match digits {
        [b'0', b'x' | b'X', hex @ ..] => parse_hex(hex)?,
        [b'0'..=b'9' | b'.', ..] => std::str::from_utf8(digits).ok()?.parse().ok()?,
        _ if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") => {
            f64::INFINITY
        }
        _ if digits.eq_ignore_ascii_case(b"nan") => f64::NAN,
        _ => return None,
    };
    Some(if negative { -magnitude } else { magnitude })
}

fn parse_hex(digits: &[u8]) -> Option<f64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0.0, |number, digit| {
        let digit = char::from(*digit).to_digit(16)?;
        Some(number * 16.0 + f64::from(digit))
    })
}

/// From here to twice as much, consecutive doubles are consecutive integers. Adding it rounds a smaller number.
pub(crate) const TWO_POW_52: f64 = 4_503_599_627_370_496.0;

/// [`f64::floor`], which is a library call on baseline x86-64.
#[inline(always)]
pub(crate) fn floor(number: f64) -> f64 {
    if number.to_bits() >= TWO_POW_52.to_bits() {
        // Negative, huge or NaN.
        std::hint::cold_path();
        return number.floor();
    }
    let nearest = number + TWO_POW_52 - TWO_POW_52;
    nearest - if nearest > number { 1.0 } else { 0.0 }
}

/// The bits of a number. Which ones a NaN has depends on the processor that made it, so all have the same here.
pub(crate) fn bits(number: f64) -> u64 {
    match number.is_nan() {
        true => f64::NAN.to_bits(),
        false => number.to_bits(),
    }
}

/// `tostring` shows so many digits.
pub(crate) const SHOWN_DIGITS: usize = 14;

/// Appends a number as `tostring` shows it.
pub(crate) fn write(number: f64, out: &mut Vec<u8>) {
    if number.abs() < 1e14
        && number == number as i64 as f64
        && (number != 0.0 || !number.is_sign_negative())
    {
        out.extend_from_slice(itoa::Buffer::new().format(number as i64).as_bytes());
    } else {
        write_general(number, SHOWN_DIGITS, false, out);
    }
}

/// Appends what `%.{precision}g` prints; with `alternate`, trailing zeros stay.
pub(crate) fn write_general(number: f64, precision: usize, alternate: bool, out: &mut Vec<u8>) {
    if write_special(number, out) {
        return;
    }
    let precision = precision.max(1);
    let scientific = format!("{:.*e}", precision - 1, number);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| {
        if alternate || !text.contains('.') {
            text.to_owned()
        } else {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        }
    };
    if exponent < -4 || exponent >= precision as i32 {
        out.extend_from_slice(trim(mantissa).as_bytes());
        write_exponent(exponent, out);
    } else {
        let decimals = (precision as i32 - 1 - exponent) as usize;
        out.extend_from_slice(trim(&format!("{number:.decimals$}")).as_bytes());
    }
}

/// Appends what `%.{precision}e` prints.
pub(crate) fn write_scientific(number: f64, precision: usize, out: &mut Vec<u8>) {
    if write_special(number, out) {
        return;
    }
    let scientific = format!("{number:.precision$e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    out.extend_from_slice(mantissa.as_bytes());
    write_exponent(exponent.parse().unwrap_or(0), out);
}

/// Appends what `%.{precision}f` prints.
pub(crate) fn write_fixed(number: f64, precision: usize, out: &mut Vec<u8>) {
    if !write_special(number, out) {
        out.extend_from_slice(format!("{number:.precision$}").as_bytes());
    }
}

fn write_exponent(exponent: i32, out: &mut Vec<u8>) {
    let sign = if exponent < 0 { '-' } else { '+' };
    let mut text = String::new();
    write!(text, "e{sign}{:02}", exponent.abs()).expect("writing to a String does not fail");
    out.extend_from_slice(text.as_bytes());
}

fn write_special(number: f64, out: &mut Vec<u8>) -> bool {
    let text: &[u8] = match number {
        // Which sign a NaN has depends on the processor.
        _ if number.is_nan() => b"nan",
        f64::INFINITY => b"inf",
        f64::NEG_INFINITY => b"-inf",
        _ => return false,
    };
    out.extend_from_slice(text);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(number: f64) -> String {
        let mut out = Vec::new();
        write(number, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn numbers_are_shown_as_printf_does() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (-17.0, "-17"),
            (0.1, "0.1"),
            (1.0 / 3.0, "0.33333333333333"),
            (1e14, "1e+14"),
            (123_456_789_012_345.0, "1.2345678901234e+14"),
            (1e-5, "1e-05"),
            (0.0001, "0.0001"),
            (1e100, "1e+100"),
            (f64::INFINITY, "inf"),
            (f64::NAN, "nan"),
            (99_999_999_999_999.9, "1e+14"),
        ] {
            assert_eq!(shown(number), text);
        }
    }

    #[test]
    fn floor_agrees_with_the_standard_library() {
        let powers = (-3..=54).map(|power| libm::ldexp(1.0, power));
        for near in powers.chain([0.0, 2.5, 3.5, f64::MAX, f64::INFINITY]) {
            for number in [near.next_down(), near, near.next_up(), near + 0.5] {
                assert_eq!(floor(number).to_bits(), number.floor().to_bits());
                assert_eq!(floor(-number).to_bits(), (-number).floor().to_bits());
            }
        }
        assert!(floor(f64::NAN).is_nan());
    }

    #[test]
    fn text_becomes_a_number_or_not() {
        for (text, number) in [
            (" 10 ", 10.0),
            ("-0x1F", -31.0),
            ("1e2", 100.0),
            (".5", 0.5),
            ("5.", 5.0),
        ] {
            assert_eq!(parse(text.as_bytes()), Some(number), "{text}");
        }
        for text in ["", " ", "x", "1x", "0x", "1e", "--1", "1 2", "."] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }
}
