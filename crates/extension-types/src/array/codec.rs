//! RDB type 28.
//!
//! It is the number of elements; 0, or 1 and the index before the cursor; and each element's index, kind and value. Numeric values
//! take eight bytes, little-endian. All other numbers are RDB lengths.

use std::borrow::Cow;

use base::DoubleText;
use rdb::{Corrupt, Reader, TOO_LARGE, TypeTag, Writer};

use super::{Array, BATCH_ELEMENTS, INDEX_MAX};
use crate::Value;

const STRING: u64 = 0;
const INTEGER: u64 = 1;
const DOUBLE: u64 = 2;
const SHORT_STRING: u64 = 3;
const SHORT_BYTES_MAX: usize = 7;

/// No number has a longer text.
const NUMBER_BYTES_MAX: usize = 32;
/// Decoded strings are stored once they take this much.
const BATCH_BYTES: usize = 64 << 10;

const MALFORMED: Corrupt = Corrupt("an array is malformed");

/// The text of a stored double. Redis keeps 62 bits of a number.
fn double_text(number: f64) -> Vec<u8> {
    let mut text = DoubleText::new(f64::from_bits(number.to_bits() & !3))
        .as_bytes()
        .to_vec();
    if text.iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9')) {
        text.extend(b".0");
    }
    text
}

fn decimal(value: &[u8]) -> Option<&str> {
    let is_decimal = |byte: &u8| matches!(byte, b'-' | b'.' | b'0'..=b'9');
    (value.len() <= NUMBER_BYTES_MAX && value.iter().all(is_decimal))
        .then(|| str::from_utf8(value).ok())?
}

/// The double that Redis stores in place of this value, if any.
pub fn as_double(value: &[u8]) -> Option<f64> {
    let number: f64 = decimal(value)
        .filter(|text| text.contains('.'))?
        .parse()
        .ok()?;
    // The same as a comparison with `double_text`, which would allocate.
    let is_its_text = || {
        let text = DoubleText::new(number);
        text.as_bytes() == value || value.strip_suffix(b".0") == Some(text.as_bytes())
    };
    (number.to_bits() & 3 == 0 && is_its_text()).then_some(number)
}

fn as_integer(value: &[u8]) -> Option<i64> {
    let number: i64 = decimal(value)?.parse().ok()?;
    let is_canonical = !matches!(value, [b'0', _, ..] | [b'-', b'0', ..]);
    (is_canonical && number << 2 >> 2 == number).then_some(number)
}

pub(super) fn write(array: &Array) -> Writer {
    let mut writer = Writer::tagged(TypeTag::Array, 0);
    writer.length(array.size().count as u64);
    writer.length((array.cursor > 0).into());
    if array.cursor > 0 {
        writer.length(array.cursor - 1);
    }
    for (index, value) in array.scan(0, INDEX_MAX) {
        writer.length(index);
        if let Some(number) = as_integer(value) {
            writer.length(INTEGER);
            writer.moment(number.cast_unsigned());
        } else if let Some(number) = as_double(value) {
            writer.length(DOUBLE);
            writer.score(number);
        } else {
            writer.length(if value.len() <= SHORT_BYTES_MAX {
                SHORT_STRING
            } else {
                STRING
            });
            writer.string(value);
        }
    }
    writer
}

pub(super) fn read(reader: &mut Reader<'_>, limit_bytes: usize) -> Result<Array, Corrupt> {
    let (mut array, count) = (Array::EMPTY, reader.length()?);
    array.cursor = match reader.length()? {
        0 => 0,
        1 => read_index(reader)? + 1,
        _ => return Err(MALFORMED),
    };
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    for left in (0..count).rev() {
        let (index, value) = (read_index(reader)?, read_value(reader)?);
        batch_bytes += super::ELEMENT_BYTES + value.len();
        if array.data_bytes() + batch_bytes > limit_bytes {
            return Err(TOO_LARGE);
        }
        batch.push((index, value));
        if left == 0 || batch.len() == BATCH_ELEMENTS || batch_bytes >= BATCH_BYTES {
            array.set(&Vec::from_iter(
                batch.iter().map(|(index, value)| (*index, &**value)),
            ));
            batch.clear();
            batch_bytes = 0;
        }
    }
    Ok(array)
}

fn read_index(reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    match reader.length()? {
        index @ ..=INDEX_MAX => Ok(index),
        _ => Err(MALFORMED),
    }
}

fn read_value<'b>(reader: &mut Reader<'b>) -> Result<Cow<'b, [u8]>, Corrupt> {
    match reader.length()? {
        STRING => reader.string(),
        INTEGER => Ok(reader.number::<8>()?.to_string().into_bytes().into()),
        DOUBLE => Ok(double_text(reader.double()?).into()),
        SHORT_STRING => Some(reader.string()?)
            .filter(|it| it.len() <= SHORT_BYTES_MAX)
            .ok_or(MALFORMED),
        _ => Err(MALFORMED),
    }
}
