//! Runs of elements as Redis kept them up to 6.2.
//!
//! | bytes | what |
//! | --- | --- |
//! | 4 | the length of the whole |
//! | 4 | where the last element starts |
//! | 2 | how many elements there are, or 65,535 |
//! | | the elements |
//! | 1 | 255 |
//!
//! An element is the length of the one before it (a byte below 254, or 254 and 4 bytes), and:
//!
//! | first byte | what |
//! | --- | --- |
//! | `00nnnnnn` | n bytes |
//! | `01nnnnnn`, 1 more | as many bytes as these 14 bits tell, big-endian |
//! | `10000000`, 4 more | as many bytes as these tell, big-endian |
//! | `11000000`, `11010000`, `11100000` | a number of 2, 4 or 8 bytes |
//! | `11110000`, `11111110` | a number of 3 bytes, or of 1 |
//! | `1111nnnn` | the number n - 1, for n from 1 to 13 |
//!
//! What is not said to be big-endian is little-endian.

use crate::Corrupt;
use crate::pack::Element;
use crate::reader::Reader;

const END: u8 = 255;
const LONG: u8 = 254;
const HEAD_BYTES: usize = 10;
const CORRUPT: Corrupt = Corrupt("a ziplist is malformed");

pub(crate) struct Ziplist<'p> {
    /// Where the last element is said to start.
    last_at: usize,
    /// How many are said to be there.
    told: u16,
    found: usize,
    /// Where the one before the next starts.
    before_at: usize,
    at: usize,
    /// None after the end.
    rest: Option<Reader<'p>>,
}

impl<'p> Ziplist<'p> {
    pub(crate) fn open(bytes: &'p [u8]) -> Result<Ziplist<'p>, Corrupt> {
        let mut reader = Reader::new(bytes);
        if u32::from_le_bytes(reader.array()?) as usize != bytes.len() {
            return Err(CORRUPT);
        }
        Ok(Ziplist {
            last_at: u32::from_le_bytes(reader.array()?) as usize,
            told: u16::from_le_bytes(reader.array()?),
            found: 0,
            before_at: HEAD_BYTES,
            at: HEAD_BYTES,
            rest: Some(reader),
        })
    }

    fn element(&mut self, mut reader: Reader<'p>) -> Result<Option<Element<'p>>, Corrupt> {
        let start = reader;
        let before = match reader.byte()? {
            END => {
                reader.finish()?;
                let is_told = self.told == u16::MAX || self.found == usize::from(self.told);
                let is_last = self.before_at == self.last_at;
                return if is_told && is_last {
                    Ok(None)
                } else {
                    Err(CORRUPT)
                };
            }
            LONG => u32::from_le_bytes(reader.array()?) as usize,
            len => len.into(),
        };
        if before != self.at - self.before_at {
            return Err(CORRUPT);
        }
        let first = reader.byte()?;
        let element = match first {
            0..0xc0 => {
                let len = match first {
                    0..0x40 => first.into(),
                    0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(reader.byte()?),
                    0x80 => u32::from_be_bytes(reader.array()?) as usize,
                    _ => return Err(CORRUPT),
                };
                Element::Bytes(reader.take(len)?)
            }
            0xc0 => Element::Number(reader.number::<2>()?),
            0xd0 => Element::Number(reader.number::<4>()?),
            0xe0 => Element::Number(reader.number::<8>()?),
            0xf0 => Element::Number(reader.number::<3>()?),
            0xfe => Element::Number(reader.number::<1>()?),
            0xf1..=0xfd => Element::Number(i64::from(first - 0xf1)),
            _ => return Err(CORRUPT),
        };
        self.found += 1;
        self.before_at = self.at;
        self.at += start.len() - reader.len();
        self.rest = Some(reader);
        Ok(Some(element))
    }
}

impl<'p> Iterator for Ziplist<'p> {
    type Item = Result<Element<'p>, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = self.rest.take()?;
        self.element(reader).transpose()
    }
}
