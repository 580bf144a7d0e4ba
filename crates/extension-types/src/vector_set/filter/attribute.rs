//! Finds a field in the JSON text of an attribute, without building a document.
//!
//! Attributes are not validated. Text after the field is not looked at, and that before it only for its structure.

use std::borrow::Cow;

use super::Operand;

/// A longer text is no number.
const NUMBER_BYTES_MAX: usize = 255;

/// The first field of that name, unless it is an object or malformed.
pub(super) fn field<'a>(mut text: &'a [u8], name: &[u8]) -> Option<Operand<'a>> {
    let mut before = b'{';
    loop {
        expect(&mut text, before)?;
        let key = value(&mut text)?.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
        expect(&mut text, b':')?;
        let value = value(&mut text)?;
        if key == name {
            return operand(value);
        }
        before = b',';
    }
}

/// The items of an array, without objects.
pub(super) fn items(mut text: &[u8]) -> impl Iterator<Item = Operand<'_>> {
    let mut before = b'[';
    let values = std::iter::from_fn(move || {
        expect(&mut text, std::mem::replace(&mut before, b','))?;
        value(&mut text)
    });
    values.filter_map(operand)
}

fn expect(text: &mut &[u8], byte: u8) -> Option<()> {
    *text = text.trim_ascii_start().strip_prefix(&[byte])?;
    Some(())
}

/// Takes the text of a value.
fn value<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = text.trim_ascii_start();
    let (mut rest, mut depth) = (start, 0_usize);
    loop {
        match *rest.first()? {
            b'"' => _ = quoted(&mut rest)?,
            b'[' | b'{' => (rest, depth) = (&rest[1..], depth + 1),
            b']' | b'}' => (rest, depth) = (&rest[1..], depth.checked_sub(1)?),
            _ if depth > 0 => rest = &rest[1..],
            _ => {
                let is_of_word = |it: &&u8| it.is_ascii_alphanumeric() || b"+-.".contains(it);
                rest = &rest[rest.iter().take_while(is_of_word).count()..];
            }
        }
        if depth == 0 {
            *text = rest;
            return Some(&start[..start.len() - rest.len()]).filter(|it| !it.is_empty());
        }
    }
}

fn operand(value: &[u8]) -> Option<Operand<'_>> {
    Some(match value {
        b"null" => Operand::Null,
        b"true" => Operand::Number(1.0),
        b"false" => Operand::Number(0.0),
        [b'"', text @ .., b'"'] => Operand::Text(unescape(text)),
        [b'[', ..] => Operand::Array(value),
        [b'0'..=b'9' | b'-' | b'+', ..] => Operand::Number(number(value)?),
        _ => return None,
    })
}

pub(super) fn number(text: &[u8]) -> Option<f64> {
    (text.len() <= NUMBER_BYTES_MAX).then_some(())?;
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Takes a string that ends with its first byte, and returns what is in between. If it has no end, it takes all.
pub(super) fn quoted<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (&quote, inner) = std::mem::take(text).split_first()?;
    let mut end = 0;
    while *inner.get(end)? != quote {
        end += 1 + usize::from(inner[end] == b'\\');
    }
    *text = &inner[end + 1..];
    Some(&inner[..end])
}

/// Decodes JSON's escapes. Before any other byte, a backslash is dropped.
pub(super) fn unescape(mut text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return Cow::Borrowed(text);
    }
    let mut out = Vec::with_capacity(text.len());
    loop {
        let units = char::decode_utf16(std::iter::from_fn(|| code_unit(&mut text)));
        for decoded in units.map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER)) {
            out.extend(decoded.encode_utf8(&mut [0; 4]).bytes());
        }
        let (byte, rest) = match text {
            [] => return Cow::Owned(out),
            [b'\\', b'b', rest @ ..] => (0x08, rest),
            [b'\\', b'f', rest @ ..] => (0x0c, rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte, rest),
        };
        out.push(byte);
        text = rest;
    }
}

/// Takes a `\uXXXX`.
fn code_unit(text: &mut &[u8]) -> Option<u16> {
    let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
    let add = |unit: u32, &digit: &u8| Some(unit << 4 | char::from(digit).to_digit(16)?);
    let unit = digits.iter().try_fold(0, add)?;
    *text = rest;
    Some(unit as u16)
}
