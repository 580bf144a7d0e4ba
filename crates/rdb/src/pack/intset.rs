//! Small sets of whole numbers.
//!
//! | bytes | what |
//! | --- | --- |
//! | 4 | how many bytes a number has: 2, 4 or 8 |
//! | 4 | how many numbers there are |
//! | | the numbers, ascending |
//!
//! All is little-endian.

use crate::Corrupt;
use crate::pack::Element;
use crate::reader::Reader;

const CORRUPT: Corrupt = Corrupt("an intset is malformed");

pub(crate) struct Intset<'p> {
    width: usize,
    rest: &'p [u8],
    last: Option<i64>,
}

impl<'p> Intset<'p> {
    pub(crate) fn open(bytes: &'p [u8]) -> Result<Intset<'p>, Corrupt> {
        let mut reader = Reader::new(bytes);
        let width = u32::from_le_bytes(reader.array()?) as usize;
        let count = u32::from_le_bytes(reader.array()?) as usize;
        if !matches!(width, 2 | 4 | 8) {
            return Err(CORRUPT);
        }
        let rest = reader.take(count.checked_mul(width).ok_or(CORRUPT)?)?;
        reader.finish()?;
        let last = None;
        Ok(Intset { width, rest, last })
    }
}

impl<'p> Iterator for Intset<'p> {
    type Item = Result<Element<'p>, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.rest.split_off(..self.width)?;
        let mut wide = [0; 8];
        wide[8 - self.width..].copy_from_slice(bytes);
        let number = i64::from_le_bytes(wide) >> (64 - 8 * self.width);
        let ascends = self.last.replace(number) < Some(number);
        Some(if ascends {
            Ok(Element::Number(number))
        } else {
            Err(CORRUPT)
        })
    }
}
