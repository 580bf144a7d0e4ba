//! The values of rows, sort keys and expressions: their order, their text and their bytes.

use std::borrow::Cow;
use std::cmp::Ordering;

use base::field::{DecodeError, Fields};
use base::layout::{Decoded, Layout, List, Plain};

/// The most lists that a value may have within each other.
pub const LIST_DEPTH_MAX: usize = 64;

/// The significant digits of a number that is not an integer.
const DIGITS: usize = 12;
/// From here on, different integers can have the same nearest float.
pub(crate) const INTEGERS_MAX: f64 = (1_u64 << 53) as f64;

/// A value that a document or an expression has.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// None.
    #[default]
    Null,
    /// It may be NaN.
    Number(f64),
    /// A number of a document, with the text that it is stored and returned as.
    Numeral(f64, Box<[u8]>),
    /// Any bytes.
    Text(Vec<u8>),
    /// Several, at most [`LIST_DEPTH_MAX`] deep.
    List(Vec<Value>),
}

impl Value {
    /// A number and the text that it was read from.
    pub(crate) fn numeral(number: f64, text: &[u8]) -> Value {
        match is_plain_integer(text) {
            true => Value::Number(number),
            false => Value::Numeral(number, text.into()),
        }
    }

    /// A number whose text reads back as the same number.
    pub(crate) fn exact(number: f64) -> Value {
        match number_text(number).parse() == Ok(number) {
            true => Value::Number(number),
            false => Value::Numeral(number, format!("{number:?}").into_bytes().into()),
        }
    }

    /// Stores a text in the memory of the one that it replaces.
    #[inline]
    pub(crate) fn set_text(place: &mut Option<Value>, text: &[u8]) {
        match place {
            Some(Value::Text(old)) => {
                old.clear();
                old.extend_from_slice(text);
            }
            _ => *place = Some(Value::Text(text.to_vec())),
        }
    }

    /// Replaces each [`Value::Numeral`] in it by its number.
    pub fn drop_numerals(&mut self) {
        self.replace_numerals(|number, _| Value::Number(number));
    }

    pub(crate) fn replace_numerals(&mut self, new: fn(f64, &[u8]) -> Value) {
        match self {
            Value::Numeral(number, text) => *self = new(*number, text),
            Value::List(items) => items.iter_mut().for_each(|it| it.replace_numerals(new)),
            _ => {}
        }
    }

    /// The number, unless it is a text or no number at all.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Value::Number(number) | Value::Numeral(number, _) => Some(*number),
            _ => None,
        }
    }

    /// A number as it is, or a text that is one as a numeral.
    pub(crate) fn to_numeral(&self) -> Option<Value> {
        match self {
            Value::Text(text) => Some(Value::numeral(self.to_number()?, text)),
            _ => self.number().map(|_| self.clone()),
        }
    }

    /// The order of two values that both have this number. Different integers may.
    pub(crate) fn break_tie(&self, other: &Value, number: f64) -> Ordering {
        let error = |value: &Value| match value {
            _ if number.abs() < INTEGERS_MAX => 0,
            Value::Numeral(_, text) => rounding_error(text),
            Value::Text(text) => rounding_error(text),
            _ => 0,
        };
        error(self).cmp(&error(other))
    }

    /// A total order: numbers, then texts, then lists, then nulls. NaN is the last number, and -0 equals 0.
    pub fn compare(&self, other: &Value) -> Ordering {
        if let Some((left, right)) = self.number().zip(other.number()) {
            return match left.partial_cmp(&right) {
                Some(Ordering::Equal) => self.break_tie(other, left),
                order => order.unwrap_or_else(|| left.is_nan().cmp(&right.is_nan())),
            };
        }
        let rank = |value: &Value| match value {
            Value::Number(_) | Value::Numeral(..) => 0,
            Value::Text(_) => 1,
            Value::List(_) => 2,
            Value::Null => 3,
        };
        match (self, other) {
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::List(one), Value::List(other)) => (one.iter().zip(other))
                .map(|(one, other)| one.compare(other))
                .find(|order| order.is_ne())
                .unwrap_or(one.len().cmp(&other.len())),
            _ => rank(self).cmp(&rank(other)),
        }
    }

    /// The order of two values that [compare](Value::compare) as equal, such as `1` and `1.0`. The first stands for both in a result.
    pub(crate) fn compare_spelling(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Number(one), Value::Number(other)) => one.to_bits().cmp(&other.to_bits()),
            (Value::Number(_), Value::Numeral(..)) => Ordering::Less,
            (Value::Numeral(..), Value::Number(_)) => Ordering::Greater,
            (Value::Numeral(_, one), Value::Numeral(_, other)) => {
                (one.len(), one).cmp(&(other.len(), other))
            }
            (Value::List(one), Value::List(other)) => (one.iter().zip(other))
                .map(|(one, other)| one.compare_spelling(other))
                .fold(Ordering::Equal, Ordering::then),
            _ => Ordering::Equal,
        }
    }

    /// A number or text as replies show it. An integer of 64 bits has all its digits, and another number is printed like C's `%.12g`.
    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(number_text(*number).into_bytes().into()),
            Value::Numeral(_, text) => Some(Cow::Borrowed(text)),
            Value::Text(text) => Some(text.into()),
            Value::Null | Value::List(_) => None,
        }
    }

    /// A number, or a text that is one.
    #[inline]
    pub fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) | Value::Numeral(number, _) => Some(*number),
            Value::Text(text) => str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok(),
            Value::Null | Value::List(_) => None,
        }
    }

    /// About the memory that it takes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Null | Value::Number(_) => 0,
                Value::Numeral(_, text) => text.len(),
                Value::Text(text) => text.len(),
                Value::List(items) => list_bytes(items),
            }
    }
}

/// It is apart so that [`Value::memory_bytes`] is not recursive, and can be inlined.
#[inline(never)]
fn list_bytes(items: &[Value]) -> usize {
    items.iter().map(Value::memory_bytes).sum()
}

/// Whether [`Value::to_text`] is sure to give this text for its number.
pub(crate) fn is_plain_integer(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    text == b"0"
        || matches!(digits, [b'1'..=b'9', ..])
            && digits.len() <= 15
            && digits.iter().all(u8::is_ascii_digit)
}

/// What the text of an integer is above its nearest double; 0 for any other text.
pub(crate) fn rounding_error(text: &[u8]) -> i128 {
    let integer = (text.len() > 15).then(|| str::from_utf8(text).ok()?.parse::<i128>().ok());
    integer.flatten().map_or(0, |it| it - it as f64 as i128)
}

fn number_text(number: f64) -> String {
    if number.abs() < i64::MAX as f64 && number as i64 as f64 == number {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", DIGITS - 1);
    let parts = scientific.split_once('e');
    let Some((digits, Ok(exponent))) = parts.map(|(digits, rest)| (digits, rest.parse::<i32>()))
    else {
        // An infinity or NaN.
        return scientific.to_lowercase();
    };
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if (-4..DIGITS as i32).contains(&exponent) {
        let decimals = (DIGITS as i32 - 1 - exponent) as usize;
        trim(&format!("{number:.decimals$}"))
    } else {
        format!("{}e{exponent:+03}", trim(digits))
    }
}

/// The layout of an owned byte string, which is that of a borrowed one.
pub struct OwnedBytes;

impl Layout<'_, Vec<u8>> for OwnedBytes {
    fn put(bytes: &Vec<u8>, out: &mut Vec<u8>) {
        Plain::put(&bytes.as_slice(), out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Vec<u8>> {
        fields.read(name).map(<[u8]>::to_vec)
    }
}

/// The layout of [`Fields`](crate::content::Fields).
pub type NamedValues = List<(OwnedBytes, Plain)>;

/// A kind u8, then nothing for null (0), the bits u64 of a number (1), a byte string (2), a count u32 and the items of a list (3), or the
/// bits and the text of a numeral (4).
impl Layout<'_, Value> for Plain {
    fn put(value: &Value, out: &mut Vec<u8>) {
        match value {
            Value::Null => out.push(0),
            Value::Number(number) => {
                out.push(1);
                Plain::put(&number.to_bits(), out);
            }
            Value::Text(text) => {
                out.push(2);
                OwnedBytes::put(text, out);
            }
            Value::Numeral(number, text) => {
                out.push(4);
                Plain::put(&number.to_bits(), out);
                Plain::put(&&text[..], out);
            }
            Value::List(items) => {
                out.push(3);
                Plain::put(&(items.len() as u32), out);
                items.iter().for_each(|item| Plain::put(item, out));
            }
        }
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Value> {
        read_within(LIST_DEPTH_MAX, fields, name)
    }
}

fn read_within(depth: usize, fields: &mut Fields<'_>, name: &'static str) -> Decoded<Value> {
    match fields.read::<u8>(name)? {
        0 => Ok(Value::Null),
        1 => Ok(Value::Number(f64::from_bits(fields.read(name)?))),
        2 => OwnedBytes::read(fields, name).map(Value::Text),
        3 => {
            let depth = depth.checked_sub(1).ok_or(DecodeError::Value(name))?;
            let items = (0..fields.read::<u32>(name)?).map(|_| read_within(depth, fields, name));
            items.collect::<Decoded<_>>().map(Value::List)
        }
        4 => Ok(Value::Numeral(
            f64::from_bits(fields.read(name)?),
            fields.read::<&[u8]>(name)?.into(),
        )),
        found => Err(DecodeError::Kind { what: name, found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ascending() -> Vec<Value> {
        let numbers = [f64::NEG_INFINITY, -1.5, 0.0, 2.0, f64::INFINITY, f64::NAN];
        let mut all = numbers.map(Value::Number).to_vec();
        let numerals = ["19.90", "9007199254740992", "9007199254740993"];
        all.splice(
            4..4,
            numerals.map(|it| Value::numeral(it.parse().unwrap(), it.as_bytes())),
        );
        all.extend(["", "10", "2"].map(|text| Value::Text(text.into())));
        all.extend([0..0, 0..1, 0..2, 1..2].map(|range| Value::List(all[range].to_vec())));
        all.push(Value::Null);
        all
    }

    #[test]
    fn the_order_is_total() {
        let all = ascending();
        for (at, one) in all.iter().enumerate() {
            for (other_at, other) in all.iter().enumerate() {
                assert_eq!(one.compare(other), at.cmp(&other_at), "{one:?} {other:?}");
            }
        }
        assert!(Value::Number(-0.0).compare(&Value::Number(0.0)).is_eq());
    }

    #[test]
    fn numbers_have_twelve_digits_unless_they_are_integers() {
        for (number, text) in [
            (1.0 / 3.0, "0.333333333333"),
            (-0.0, "0"),
            (1e18, "1000000000000000000"),
            (1e19, "1e+19"),
            (123_456_789_010.25, "123456789010"),
            (999_999_999_999.75, "1e+12"),
            (0.000_123_4, "0.0001234"),
            (-0.000_012_34, "-1.234e-05"),
            (1e-300, "1e-300"),
            (f64::NEG_INFINITY, "-inf"),
            (-f64::NAN, "nan"),
        ] {
            assert_eq!(number_text(number), text);
        }
    }

    #[test]
    fn bytes_are_read_back_unless_truncated_or_too_deep() {
        let value = Value::List(ascending());
        let bytes = Plain::encode(&value);
        let read = |bytes: &[u8]| -> Decoded<Value> { Plain::decode(bytes, "value") };
        assert!(read(&bytes).unwrap().compare(&value).is_eq());
        assert!((0..bytes.len()).all(|length| read(&bytes[..length]).is_err()));

        let nested = |depth| read(&[[3, 1, 0, 0, 0].repeat(depth), vec![0]].concat());
        assert!(nested(LIST_DEPTH_MAX).is_ok());
        assert_eq!(nested(LIST_DEPTH_MAX + 1), Err(DecodeError::Value("value")));

        let fields = vec![(b"a".to_vec(), Value::Text(b"b".to_vec()))];
        let bytes = NamedValues::encode(&fields);
        assert_eq!(bytes, b"\x01\0\0\0\x0b\0\0\0\x01\0\0\0a\x02\x01\0\0\0b");
        assert_eq!(NamedValues::decode(&bytes, "fields"), Ok(fields));
    }
}
