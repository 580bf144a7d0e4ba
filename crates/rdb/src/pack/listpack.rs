//! Runs of elements as Redis keeps them since 7.0, and in streams since 5.0.
//!
//! | bytes | what |
//! | --- | --- |
//! | 4 | the length of the whole |
//! | 2 | how many elements there are, or 65,535 |
//! | | the elements |
//! | 1 | 255 |
//!
//! An element is this, and then its own length, in 7 bits a byte, the last ones first, each but the first byte with the high bit set:
//!
//! | first byte | what |
//! | --- | --- |
//! | `0nnnnnnn` | the number n |
//! | `10nnnnnn` | n bytes |
//! | `110nnnnn`, 1 more | a number of 13 bits, big-endian |
//! | `1110nnnn`, 1 more | as many bytes as these 12 bits tell, big-endian |
//! | `11110000`, 4 more | as many bytes as these tell |
//! | `11110001` to `11110100` | a number of 2, 3, 4 or 8 bytes |
//!
//! For the lengths 2^14 - 1, 2^21 - 1 and 2^28 - 1, Redis up to 8.6 writes a leading zero byte that Redis 8.8 and Valkey 9.1 omit.
//!
//! What is not said to be big-endian is little-endian.

use std::borrow::Cow;

use crate::Corrupt;
use crate::pack::Element;
use crate::reader::Reader;

const END: u8 = 255;
const HEAD_BYTES: usize = 6;
const CORRUPT: Corrupt = Corrupt("a listpack is malformed");

pub(crate) struct Listpack<'p> {
    /// How many elements are said to be there.
    told: u16,
    found: usize,
    /// None after the end.
    rest: Option<Reader<'p>>,
    /// See [`Value::read_strict`](crate::Value::read_strict).
    is_strict: bool,
}

/// The length that follows an element, in as many bytes as are told. `is_minimal` omits a leading zero byte.
fn tail(len: usize, is_minimal: bool) -> ([u8; 5], usize) {
    let bytes = match len {
        0..=127 => 1,
        _ => ((len + usize::from(!is_minimal)).ilog2() / 7 + 1) as usize,
    };
    let mut tail = [0; 5];
    for (at, byte) in tail[..bytes].iter_mut().enumerate() {
        let more = if at > 0 { 0x80 } else { 0 };
        *byte = (len >> (7 * (bytes - 1 - at))) as u8 & 0x7f | more;
    }
    (tail, bytes)
}

impl<'p> Listpack<'p> {
    pub(crate) fn open(bytes: &'p [u8], is_strict: bool) -> Result<Listpack<'p>, Corrupt> {
        let mut reader = Reader::new(bytes);
        if u32::from_le_bytes(reader.array()?) as usize != bytes.len() {
            return Err(CORRUPT);
        }
        Ok(Listpack {
            told: u16::from_le_bytes(reader.array()?),
            found: 0,
            rest: Some(reader),
            is_strict,
        })
    }

    fn element(&mut self, mut reader: Reader<'p>) -> Result<Option<Element<'p>>, Corrupt> {
        let start = reader;
        let first = reader.byte()?;
        let element = match first {
            0..0x80 => Element::Number(first.into()),
            0x80..0xc0 => Element::Bytes(reader.take(usize::from(first & 0x3f))?),
            0xc0..0xe0 => {
                let number = i16::from(first & 0x1f) << 8 | i16::from(reader.byte()?);
                Element::Number((number << 3 >> 3).into())
            }
            0xe0..0xf0 => {
                let len = usize::from(first & 0x0f) << 8 | usize::from(reader.byte()?);
                Element::Bytes(reader.take(len)?)
            }
            0xf0 => {
                let len = u32::from_le_bytes(reader.array()?) as usize;
                Element::Bytes(reader.take(len)?)
            }
            0xf1 => Element::Number(reader.number::<2>()?),
            0xf2 => Element::Number(reader.number::<3>()?),
            0xf3 => Element::Number(reader.number::<4>()?),
            0xf4 => Element::Number(reader.number::<8>()?),
            END => {
                reader.finish()?;
                let is_told = self.told == u16::MAX || self.found == usize::from(self.told);
                return if is_told { Ok(None) } else { Err(CORRUPT) };
            }
            _ => return Err(CORRUPT),
        };
        let is_whole = match start.len() - reader.len() {
            len @ ..0x80 => usize::from(reader.byte()?) == len,
            len => {
                let (tail, bytes) = tail(len, !self.is_strict && { reader }.byte()? != 0);
                reader.take(bytes)? == &tail[..bytes]
            }
        };
        if !is_whole {
            return Err(CORRUPT);
        }
        self.found += 1;
        self.rest = Some(reader);
        Ok(Some(element))
    }
}

impl<'p> Iterator for Listpack<'p> {
    type Item = Result<Element<'p>, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = self.rest.take()?;
        self.element(reader).transpose()
    }
}

/// A listpack that is being written.
pub(crate) struct Builder {
    bytes: Vec<u8>,
    count: usize,
    is_minimal: bool,
}

/// The same listpack with the lengths of Redis 8.8 and Valkey 9.1 if `is_minimal`, else with those of earlier versions. Each
/// server reads only its own.
pub(crate) fn with_lengths(bytes: &[u8], is_minimal: bool) -> Result<Cow<'_, [u8]>, Corrupt> {
    const DISPUTED_MIN: usize = (1 << 14) - 1;
    if bytes.len() < DISPUTED_MIN {
        return Ok(Cow::Borrowed(bytes));
    }
    let mut builder = Builder {
        is_minimal,
        ..Builder::new()
    };
    for element in Listpack::open(bytes, false)? {
        builder.push(element?);
    }
    Ok(Cow::Owned(builder.finish()))
}

impl Builder {
    pub(crate) fn new() -> Builder {
        Builder {
            bytes: vec![0; HEAD_BYTES],
            count: 0,
            is_minimal: false,
        }
    }

    pub(crate) fn push(&mut self, element: Element<'_>) {
        let start = self.bytes.len();
        match element {
            Element::Number(number) => self.push_number(number),
            Element::Bytes(bytes) => {
                match bytes.len() {
                    len @ 0..0x40 => self.bytes.push(0x80 | len as u8),
                    len @ 0x40..0x1000 => {
                        self.bytes
                            .extend_from_slice(&[0xe0 | (len >> 8) as u8, len as u8]);
                    }
                    len => {
                        let len = u32::try_from(len).expect("strings are shorter than 4 GiB");
                        self.bytes.push(0xf0);
                        self.bytes.extend_from_slice(&len.to_le_bytes());
                    }
                }
                self.bytes.extend_from_slice(bytes);
            }
        }
        match self.bytes.len() - start {
            len @ ..0x80 => self.bytes.push(len as u8),
            len => {
                let (tail, bytes) = tail(len, self.is_minimal);
                self.bytes.extend_from_slice(&tail[..bytes]);
            }
        }
        self.count += 1;
    }

    fn push_number(&mut self, number: i64) {
        let (first, width) = match number {
            0..0x80 => {
                self.bytes.push(number as u8);
                return;
            }
            -0x1000..0x1000 => {
                let [high, low] = (number as i16).to_be_bytes();
                self.bytes.extend_from_slice(&[0xc0 | high & 0x1f, low]);
                return;
            }
            -0x8000..0x8000 => (0xf1, 2),
            -0x80_0000..0x80_0000 => (0xf2, 3),
            -0x8000_0000..0x8000_0000 => (0xf3, 4),
            _ => (0xf4, 8),
        };
        self.bytes.push(first);
        self.bytes.extend_from_slice(&number.to_le_bytes()[..width]);
    }

    pub(crate) fn push_count(&mut self, count: usize) {
        let count = i64::try_from(count).expect("what is in memory is no more");
        self.push(Element::Number(count));
    }

    /// How many elements it has.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Appends the elements of another one.
    pub(crate) fn append(&mut self, other: &Builder) {
        self.bytes.extend_from_slice(&other.bytes[HEAD_BYTES..]);
        self.count += other.count;
    }

    /// # Panics
    /// If it is of 4 GiB or more.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let len = u32::try_from(self.bytes.len()).expect("a node is shorter than 4 GiB");
        self.bytes[..4].copy_from_slice(&len.to_le_bytes());
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        self.bytes[4..6].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}
