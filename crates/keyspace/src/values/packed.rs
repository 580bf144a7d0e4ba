//! Small collections: all elements in one run of bytes, which is stored inline in the entry while it is short.
//!
//! | bytes | what |
//! | --- | --- |
//! | 2 | how many elements, little-endian |
//! | | the elements, each a head, its content, and a tail |
//!
//! | head | content |
//! | --- | --- |
//! | `0x00` to `0x7f` | none: the head is the number |
//! | `0x80` to `0xbf` | a string whose length is in the low 6 bits of the head |
//! | `0xc0` to `0xdf` | a number from -4096 to 4095, stored plus 4096: the head has its high 5 bits, and one byte the low 8 |
//! | `0xe0` `0xe1` `0xe2` `0xe3` | a number of 2, 3, 4 or 8 bytes, little-endian |
//! | `0xe4` `0xe5` | a string, its length before it in 2 or 4 bytes |
//! | `0xf0` to `0xff` | a string of up to 4095 bytes: its 12-bit length is in the low 4 bits of the head and in the next byte |
//!
//! The tail stores the size of head and content, for backward iteration. It has 7 bits per byte, least significant last, and the high bit
//! is set in all bytes but the first. The encoding is canonical: the decimal form of an `i64` is stored as a number, and every element uses
//! the shortest form. So equal elements have equal bytes, and a search only compares bytes.

use std::borrow::Cow;
use std::ops::Range;

/// The size of the element count at the start.
pub(crate) const COUNT_BYTES: usize = 2;

/// The maximum number of elements in a packed collection. All thresholds stay below it.
pub(crate) const ELEMENTS_MAX: usize = u16::MAX as usize;

/// The encoding of an empty packed collection.
pub(crate) const EMPTY: &[u8] = &[0; COUNT_BYTES];

const SHORT_STRING: u8 = 0x80;
const SHORT_STRING_BYTES: usize = 0x3f;
const SMALL_NUMBER: u8 = 0xc0;
const NUMBER_2: u8 = 0xe0;
const NUMBER_3: u8 = 0xe1;
const NUMBER_4: u8 = 0xe2;
const NUMBER_8: u8 = 0xe3;
const STRING_2: u8 = 0xe4;
const STRING_4: u8 = 0xe5;
const MEDIUM_STRING: u8 = 0xf0;
const MEDIUM_STRING_BYTES: usize = 0xfff;

/// An element of a collection: a field, a value or a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'k> {
    /// A byte string.
    Bytes(&'k [u8]),
    /// An integer, which represents its decimal digits.
    Number(i64),
}

impl<'k> Element<'k> {
    /// The element as clients see it: its bytes, or the decimal digits.
    #[inline]
    pub fn to_bytes(self) -> Cow<'k, [u8]> {
        match self {
            Element::Bytes(bytes) => Cow::Borrowed(bytes),
            Element::Number(number) => {
                Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec())
            }
        }
    }

    /// Calls `use_bytes` with the bytes, without an allocation.
    pub fn with_bytes<R>(self, use_bytes: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Element::Bytes(bytes) => use_bytes(bytes),
            Element::Number(number) => use_bytes(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// The length of the element as clients see it.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Element::Bytes(bytes) => bytes.len(),
            Element::Number(number) => {
                let digits = number.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
                digits as usize + usize::from(number < 0)
            }
        }
    }

    /// Whether the element is the empty string.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

/// Parses an integer in canonical form: no `+` sign, leading zeros or spaces.
#[inline(always)]
pub fn number_of(bytes: &[u8]) -> Option<i64> {
    let (negative, digits) = match bytes.strip_prefix(b"-") {
        Some(digits) => (true, digits),
        None => (false, bytes),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut magnitude = 0_u64;
    for digit in digits {
        // Nineteen digits stay below 10^19, which fits.
        magnitude =
            magnitude * 10 + u64::from(digit.checked_sub(b'0').filter(|digit| *digit < 10)?);
    }
    if negative {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        i64::try_from(magnitude).ok()
    }
}

/// Appends an element, like [`Encoded::push`] but faster for a short string.
#[inline(always)]
pub(crate) fn push_element(bytes: &[u8], out: &mut Vec<u8>) {
    match number_of(bytes) {
        None if bytes.len() <= SHORT_STRING_BYTES => {
            out.push(SHORT_STRING | bytes.len() as u8);
            out.extend_from_slice(bytes);
            out.push(bytes.len() as u8 + 1);
        }
        None => Encoded::of_string(bytes).push_long(out),
        Some(number) => Encoded::of_number(number).push(out),
    }
}

/// An element in its packed encoding, without the tail.
pub(crate) struct Encoded<'e> {
    head: [u8; 9],
    head_len: u8,
    content: &'e [u8],
}

impl<'e> Encoded<'e> {
    #[inline]
    pub(crate) fn of(bytes: &'e [u8]) -> Encoded<'e> {
        match number_of(bytes) {
            Some(number) => Encoded::of_number(number),
            None => Encoded::of_string(bytes),
        }
    }

    pub(crate) fn of_number(number: i64) -> Encoded<'static> {
        let mut head = [0; 9];
        let bytes = number.to_le_bytes();
        let with = |head: &mut [u8; 9], first: u8, len: usize| {
            head[0] = first;
            head[1..=len].copy_from_slice(&bytes[..len]);
            len + 1
        };
        let head_len = match number {
            0..=127 => {
                head[0] = number as u8;
                1
            }
            -4096..=4095 => {
                let shifted = (number + 4096) as u16;
                head[0] = SMALL_NUMBER | (shifted >> 8) as u8;
                head[1] = shifted as u8;
                2
            }
            -0x8000..=0x7fff => with(&mut head, NUMBER_2, 2),
            -0x80_0000..=0x7f_ffff => with(&mut head, NUMBER_3, 3),
            -0x8000_0000..=0x7fff_ffff => with(&mut head, NUMBER_4, 4),
            _ => with(&mut head, NUMBER_8, 8),
        };
        Encoded {
            head,
            head_len: head_len as u8,
            content: b"",
        }
    }

    #[inline]
    fn of_string(bytes: &[u8]) -> Encoded<'_> {
        let mut head = [0; 9];
        let head_len = if bytes.len() <= SHORT_STRING_BYTES {
            head[0] = SHORT_STRING | bytes.len() as u8;
            1
        } else if bytes.len() <= MEDIUM_STRING_BYTES {
            head[0] = MEDIUM_STRING | (bytes.len() >> 8) as u8;
            head[1] = bytes.len() as u8;
            2
        } else if let Ok(len) = u16::try_from(bytes.len()) {
            head[0] = STRING_2;
            head[1..3].copy_from_slice(&len.to_le_bytes());
            3
        } else {
            let len = u32::try_from(bytes.len()).expect("elements are shorter than 4 GiB");
            head[0] = STRING_4;
            head[1..5].copy_from_slice(&len.to_le_bytes());
            5
        };
        Encoded {
            head,
            head_len,
            content: bytes,
        }
    }

    fn head(&self) -> &[u8] {
        &self.head[..usize::from(self.head_len)]
    }

    /// The encoded size, including the tail.
    pub(crate) fn size(&self) -> usize {
        let body = self.body_len();
        body + tail_len(body)
    }

    /// Appends the element.
    #[inline]
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        if self.head_len > 1 {
            return self.push_long(out);
        }
        // The content has at most `SHORT_STRING_BYTES`, so the tail is one byte too.
        out.reserve(self.content.len() + 2);
        out.push(self.head[0]);
        out.extend_from_slice(self.content);
        out.push(self.content.len() as u8 + 1);
    }

    fn push_long(&self, out: &mut Vec<u8>) {
        self.push_body(out);
        push_tail(self.body_len(), out);
    }

    /// Whether the element is encoded as an integer.
    pub(crate) fn is_number(&self) -> bool {
        !matches!(
            self.head[0],
            SHORT_STRING..SMALL_NUMBER | STRING_2 | STRING_4
        )
    }

    /// The encoded size, without the tail.
    pub(crate) fn body_len(&self) -> usize {
        self.head().len() + self.content.len()
    }

    /// Appends the element without its tail.
    pub(crate) fn push_body(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.head());
        out.extend_from_slice(self.content);
    }

    /// Whether this is the element at the start of these bytes.
    #[inline(always)]
    pub(crate) fn starts(&self, bytes: &[u8]) -> bool {
        // Neighbours often share their length and a prefix, but rarely their end too. These two tests avoid most calls to `memcmp`.
        let head = self.head();
        if bytes.first() != Some(&self.head[0]) {
            return false;
        }
        let Some(body) = bytes.get(..self.body_len()) else {
            return false;
        };
        let ends_alike = match self.content.last_chunk::<4>() {
            Some(end) => body.last_chunk() == Some(end),
            None => body.last() == self.content.last().or(head.last()),
        };
        ends_alike && (head.len() == 1 || body.starts_with(head)) && body.ends_with(self.content)
    }
}

/// For each first byte, the size of an element with its tail; 0 if the size depends on further bytes.
const SIZES: [u8; 256] = {
    let mut sizes = [0; 256];
    let mut head = 0;
    while head <= NUMBER_8 {
        sizes[head as usize] = match head {
            0..SHORT_STRING => 2,
            SHORT_STRING..SMALL_NUMBER => 2 + (head & 0x3f),
            SMALL_NUMBER..NUMBER_2 => 3,
            NUMBER_2 => 4,
            NUMBER_3 => 5,
            NUMBER_4 => 6,
            _ => 10,
        };
        head += 1;
    }
    sizes
};

/// The size of the tail for a body of `body` bytes.
fn tail_len(body: usize) -> usize {
    match body {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => 5,
    }
}

fn push_tail(body: usize, out: &mut Vec<u8>) {
    for place in (0..tail_len(body)).rev() {
        let more = if place + 1 < tail_len(body) { 0x80 } else { 0 };
        out.push((body >> (7 * place)) as u8 & 0x7f | more);
    }
}

/// The size of the head and content of the first element in `bytes`; `None` if truncated.
#[inline]
fn body_len(bytes: &[u8]) -> Option<usize> {
    let head = *bytes.first()?;
    let len = match head {
        ..=NUMBER_8 => usize::from(SIZES[usize::from(head)]) - 1,
        STRING_2 => {
            let len = bytes.get(1..3)?.try_into().ok()?;
            3 + usize::from(u16::from_le_bytes(len))
        }
        STRING_4 => {
            let len = bytes.get(1..5)?.try_into().ok()?;
            5 + u32::from_le_bytes(len) as usize
        }
        MEDIUM_STRING.. => 2 + (usize::from(head & 0x0f) << 8 | usize::from(*bytes.get(1)?)),
        _ => return None,
    };
    Some(len)
}

/// Decodes a tailless element at the start of `bytes`, and returns it with its size; `None` if truncated.
pub(crate) fn element_at(bytes: &[u8]) -> Option<(Element<'_>, usize)> {
    let len = body_len(bytes)?;
    Some((decode(bytes.get(..len)?), len))
}

/// Decodes an element from its head and content.
#[inline(always)]
fn decode(body: &[u8]) -> Element<'_> {
    let head = body[0];
    let number = |len: usize| {
        let mut bytes = [0; 8];
        bytes[8 - len..].copy_from_slice(&body[1..=len]);
        Element::Number(i64::from_le_bytes(bytes) >> (64 - 8 * len))
    };
    match head {
        0..0x80 => Element::Number(i64::from(head)),
        0x80..0xc0 => Element::Bytes(&body[1..]),
        0xc0..0xe0 => Element::Number((i64::from(head & 0x1f) << 8 | i64::from(body[1])) - 4096),
        NUMBER_2 => number(2),
        NUMBER_3 => number(3),
        NUMBER_4 => number(4),
        NUMBER_8 => number(8),
        STRING_2 => Element::Bytes(&body[3..]),
        MEDIUM_STRING.. => Element::Bytes(&body[2..]),
        _ => Element::Bytes(&body[5..]),
    }
}

/// A read-only view of a packed collection.
#[derive(Clone, Copy)]
pub(crate) struct Packed<'b> {
    bytes: &'b [u8],
}

impl<'b> Packed<'b> {
    /// Wraps bytes that this module has built, or that [`Packed::checked`] has validated.
    pub(crate) fn new(bytes: &'b [u8]) -> Packed<'b> {
        Packed { bytes }
    }

    /// Validates and wraps bytes; `None` if they are not a valid packed collection.
    pub(crate) fn checked(bytes: &'b [u8]) -> Option<Packed<'b>> {
        let packed = Packed { bytes };
        let (count, mut rest) = bytes.split_first_chunk::<COUNT_BYTES>()?;
        let mut again = Vec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let len = body_len(rest)?;
            let body = rest.get(..len)?;
            again.clear();
            match decode(body) {
                Element::Bytes(bytes) => Encoded::of(bytes).push(&mut again),
                Element::Number(number) => Encoded::of_number(number).push(&mut again),
            }
            rest = rest.strip_prefix(again.as_slice())?;
        }
        rest.is_empty().then_some(packed)
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> usize {
        usize::from(u16::from_le_bytes([self.bytes[0], self.bytes[1]]))
    }

    /// The offset of the first element.
    pub(crate) fn start(&self) -> usize {
        COUNT_BYTES
    }

    /// The offset after the last element.
    pub(crate) fn end(&self) -> usize {
        self.bytes.len()
    }

    /// The element at `offset`, and the offset of the next one.
    #[inline(always)]
    pub(crate) fn at(&self, offset: usize) -> (Element<'b>, usize) {
        let (body_end, next) = self.ends(offset);
        (decode(&self.bytes[offset..body_end]), next)
    }

    /// The offsets at which the content and the tail of the element at `offset` end.
    #[inline(always)]
    fn ends(&self, offset: usize) -> (usize, usize) {
        let head = self.bytes[offset];
        // A search waits for each size in turn, so the size of the most common kind of element is computed rather than loaded.
        if (SHORT_STRING..SMALL_NUMBER).contains(&head) {
            let end = offset + usize::from(head) - usize::from(SHORT_STRING - 1);
            return (end, end + 1);
        }
        match usize::from(SIZES[usize::from(head)]) {
            0 => {
                let len = body_len(&self.bytes[offset..]).expect("elements are whole");
                (offset + len, offset + len + tail_len(len))
            }
            size => (offset + size - 1, offset + size),
        }
    }

    /// Whether the encoded `element`, including its tail, is at `offset`.
    pub(crate) fn has_bytes_at(&self, offset: usize, element: &[u8]) -> bool {
        self.bytes[offset..].starts_with(element)
    }

    /// The offset of the element after the one at `offset`.
    #[inline(always)]
    pub(crate) fn after(&self, offset: usize) -> usize {
        self.ends(offset).1
    }

    /// The offset of the element that ends at `end`.
    pub(crate) fn before(&self, end: usize) -> usize {
        let (mut body, mut tail) = (0, 0);
        loop {
            let byte = self.bytes[end - 1 - tail];
            body |= usize::from(byte & 0x7f) << (7 * tail);
            tail += 1;
            if byte & 0x80 == 0 {
                return end - tail - body;
            }
        }
    }

    /// All elements in order, with their offsets.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, Element<'b>)> + use<'b> {
        let packed = *self;
        let mut offset = packed.start();
        std::iter::from_fn(move || {
            (offset < packed.end()).then(|| {
                let (element, next) = packed.at(offset);
                (std::mem::replace(&mut offset, next), element)
            })
        })
    }

    /// The encoded bytes in `range`.
    pub(crate) fn bytes(&self, range: Range<usize>) -> &'b [u8] {
        &self.bytes[range]
    }

    /// Whether `sought` starts at `offset`.
    #[inline(always)]
    pub(crate) fn is_at(&self, offset: usize, sought: &Encoded<'_>) -> bool {
        sought.starts(&self.bytes[offset..])
    }

    /// The indices and offsets of the elements equal to `sought`.
    pub(crate) fn equal<'s, 'e>(
        &self,
        sought: &'s Encoded<'e>,
    ) -> impl Iterator<Item = (usize, usize)> + use<'b, 's, 'e> {
        let packed = *self;
        let (mut index, mut offset) = (0, packed.start());
        std::iter::from_fn(move || {
            while offset < packed.end() {
                let (at, number) = (offset, index);
                offset = packed.after(offset);
                index += 1;
                if packed.is_at(at, sought) {
                    return Some((number, at));
                }
            }
            None
        })
    }

    /// The offset of the element at `index`, searched from the nearer end.
    pub(crate) fn offset_of(&self, index: usize) -> usize {
        let len = self.len();
        assert!(index < len, "the element is there");
        if index < len / 2 {
            (0..index).fold(self.start(), |offset, _| self.after(offset))
        } else {
            (index..len).fold(self.end(), |offset, _| self.before(offset))
        }
    }

    /// The offset of the first element equal to `sought`, comparing only every `step`th element.
    #[inline]
    pub(crate) fn find(&self, sought: &Encoded<'_>, step: usize) -> Option<usize> {
        let mut offset = self.start();
        while offset < self.end() {
            if sought.starts(&self.bytes[offset..]) {
                return Some(offset);
            }
            for _ in 0..step {
                offset = self.after(offset);
            }
        }
        None
    }
}

/// A packed collection of these elements.
#[cfg(test)]
pub(crate) fn pack<'e>(elements: impl IntoIterator<Item = &'e [u8]>) -> Vec<u8> {
    let mut bytes = EMPTY.to_vec();
    let mut count = 0_u16;
    for element in elements {
        Encoded::of(element).push(&mut bytes);
        count += 1;
    }
    bytes[..COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn elements() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let element = prop_oneof![
            4 => any::<i64>().prop_flat_map(|number| (0..64_u32)
                .prop_map(move |shift| (number >> shift).to_string().into_bytes())),
            4 => proptest::collection::vec(any::<u8>(), 0..70),
            1 => (0..5000_usize).prop_map(|len| vec![b'y'; len]),
            1 => (0..70_000_usize).prop_map(|len| vec![b'x'; len]),
            1 => prop_oneof![Just("-0"), Just("007"), Just(""), Just("9223372036854775808")]
                .prop_map(|text| text.as_bytes().to_vec()),
        ];
        proptest::collection::vec(element, 0..20)
    }

    proptest! {
        #[test]
        fn elements_read_back_from_either_end(elements in elements()) {
            let bytes = pack(elements.iter().map(Vec::as_slice));
            let packed = Packed::checked(&bytes).expect("what is packed is a collection");
            prop_assert_eq!(packed.len(), elements.len());
            let read: Vec<Vec<u8>> =
                packed.iter().map(|(_, element)| element.to_bytes().into_owned()).collect();
            prop_assert_eq!(&read, &elements);
            let mut end = packed.end();
            for (index, element) in elements.iter().enumerate().rev() {
                end = packed.before(end);
                prop_assert_eq!(end, packed.offset_of(index));
                prop_assert_eq!(&*packed.at(end).0.to_bytes(), element.as_slice());
                prop_assert_eq!(packed.at(end).0.len(), element.len());
                let encoded = Encoded::of(element);
                prop_assert_eq!(packed.after(end) - end, encoded.size());
                let found = packed.find(&encoded, 1).expect("it is there");
                let first = elements.iter().position(|other| other == element);
                prop_assert_eq!(Some(found), first.map(|index| packed.offset_of(index)));
            }
            prop_assert_eq!(end, packed.start());
        }

        #[test]
        fn bytes_are_refused_or_are_what_packing_makes(
            mut bytes in proptest::collection::vec(any::<u8>(), 0..40),
            count in 0..6_u16,
        ) {
            if bytes.len() >= 2 {
                bytes[..2].copy_from_slice(&count.to_le_bytes());
            }
            if let Some(packed) = Packed::checked(&bytes) {
                let elements: Vec<_> = packed.iter().map(|(_, element)| element.to_bytes()).collect();
                prop_assert_eq!(pack(elements.iter().map(|element| &**element)), bytes);
            }
        }
    }

    #[test]
    fn every_truncation_and_every_changed_bit_of_heads_is_refused() {
        let bytes = pack([
            &b"a"[..],
            b"1",
            b"-5",
            b"300",
            b"70000",
            b"99999999999",
            &[b'x'; 100],
        ]);
        for len in 0..bytes.len() {
            assert!(Packed::checked(&bytes[..len]).is_none(), "{len} bytes");
        }
        // "127" as a number of two bytes, and as a string.
        assert!(Packed::checked(&[1, 0, NUMBER_2, 127, 0, 3]).is_none());
        assert!(Packed::checked(&[1, 0, 0x83, b'1', b'2', b'7', 4]).is_none());
    }

    #[test]
    fn strings_take_the_shortest_head() {
        for (len, size) in [
            (63, 65),
            (64, 67),
            (4095, 4099),
            (4096, 4101),
            (65_535, 65_541),
            (65_536, 65_544),
        ] {
            assert_eq!(Encoded::of(&vec![b'x'; len]).size(), size, "{len}");
        }
    }

    #[test]
    fn small_elements_take_two_bytes_beside_their_own() {
        for (element, size) in [
            ("abc", 5),
            ("100", 2),
            ("-1", 3),
            ("4095", 3),
            ("4096", 4),
            ("100000", 5),
            ("1750000000000", 10),
        ] {
            assert_eq!(Encoded::of(element.as_bytes()).size(), size, "{element}");
        }
    }
}
