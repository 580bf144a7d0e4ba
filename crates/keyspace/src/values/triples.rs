//! The `listpackex` form of a small hash: packed triples of field, value and expiry.
//!
//! Triples are sorted by expiry, and those without one come last. That is the order in which Redis returns them, and it
//! makes the expired fields a prefix. The expiry element is the number 0 for none. Otherwise it is a string of six
//! bytes: the time, big-endian, with the top bit set so that it never reads as a number.

use std::ops::Range;

use base::Timestamp;

use crate::tables::deadlines::{EXPIRY_BYTES, FIELD_EXPIRY_MAX, decode_expiry, encode_expiry};
use crate::values::packed::{Element, Encoded, Packed, push_element};

const TOP_BIT: u8 = 0x80;

/// A field with its value, expiry and byte range.
pub(crate) struct Triple<'k> {
    pub(crate) pair: Pair<'k>,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) range: Range<usize>,
}

impl<'k> Triple<'k> {
    /// The triple that starts at an offset.
    pub(crate) fn at(packed: Packed<'k>, start: usize) -> Triple<'k> {
        let (field, next) = packed.at(start);
        let (value, next) = packed.at(next);
        let (expiry, end) = packed.at(next);
        Triple {
            pair: (field, value),
            expires_at: expiry_of(expiry),
            range: start..end,
        }
    }

    pub(crate) fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

/// All triples in order.
pub(crate) fn iter(packed: Packed<'_>) -> impl Iterator<Item = Triple<'_>> {
    let at = move |offset| (offset < packed.end()).then(|| Triple::at(packed, offset));
    let mut offset = packed.start();
    std::iter::from_fn(move || at(offset).inspect(|triple| offset = triple.range.end))
}

pub(crate) fn find<'k>(packed: Packed<'k>, field: &[u8]) -> Option<Triple<'k>> {
    Some(Triple::at(packed, packed.find(&Encoded::of(field), 3)?))
}

/// The offset of the first triple that has no expiry, or one for which `is_before` is false; otherwise the end.
pub(crate) fn partition_point(packed: Packed<'_>, is_before: impl Fn(Timestamp) -> bool) -> usize {
    // A new expiry is usually the latest.
    if last_expiry(packed).is_some_and(&is_before) {
        return packed.end();
    }
    let mut offset = packed.start();
    while offset < packed.end() {
        let (expiry, next) = packed.at(packed.after(packed.after(offset)));
        if !expiry_of(expiry).is_some_and(&is_before) {
            break;
        }
        offset = next;
    }
    offset
}

/// When the last field expires; `None` if some field never does.
pub(crate) fn last_expiry(packed: Packed<'_>) -> Option<Timestamp> {
    let last = (packed.len() > 0).then(|| packed.before(packed.end()))?;
    expiry_of(packed.at(last).0)
}

/// Appends a triple.
pub(crate) fn push((field, value): Pair<'_>, expires_at: Option<Timestamp>, out: &mut Vec<u8>) {
    for element in [field, value] {
        element.with_bytes(|bytes| push_element(bytes, out));
    }
    push_expiry(expires_at, out);
}

/// Appends the last element of a triple.
#[inline]
pub(crate) fn push_expiry(expires_at: Option<Timestamp>, out: &mut Vec<u8>) {
    match expires_at.map(encode_expiry) {
        Some(mut bytes) => {
            bytes[0] |= TOP_BIT;
            push_element(&bytes, out);
        }
        None => Encoded::of_number(0).push(out),
    }
}

fn expiry_of(element: Element<'_>) -> Option<Timestamp> {
    let Element::Bytes(bytes) = element else {
        return None;
    };
    let mut bytes = <[u8; EXPIRY_BYTES]>::try_from(bytes).ok()?;
    bytes[0] ^= TOP_BIT;
    Some(decode_expiry(bytes))
}

/// Whether a packed collection is a hash of this form.
pub(crate) fn is_valid(packed: Packed<'_>) -> bool {
    let is_expiry = |(_, element): (usize, Element<'_>)| {
        element == Element::Number(0) || expiry_of(element).is_some_and(|at| at <= FIELD_EXPIRY_MAX)
    };
    packed.len() > 0
        && packed.len().is_multiple_of(3)
        && packed.iter().skip(2).step_by(3).all(is_expiry)
        && iter(packed).is_sorted_by_key(|triple| (triple.expires_at.is_none(), triple.expires_at))
}

/// A field and its value.
pub type Pair<'k> = (Element<'k>, Element<'k>);
