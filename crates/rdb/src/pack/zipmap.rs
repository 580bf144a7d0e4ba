//! Small hashes as Redis kept them up to 2.4.
//!
//! | bytes | what |
//! | --- | --- |
//! | 1 | how many fields there are, if they are fewer than 254, else 254 |
//! | | each field: its length, its bytes; the length of its value, how many bytes are unused after it (1 byte), its bytes and these |
//! | 1 | 255 |
//!
//! A length is a byte below 254, or 254 and 4 bytes, little-endian.

use crate::Corrupt;
use crate::pack::Element;
use crate::reader::Reader;

const END: u8 = 255;
const LONG: u8 = 254;
const CORRUPT: Corrupt = Corrupt("a zipmap is malformed");

pub(crate) struct Zipmap<'p> {
    /// How many fields were told.
    told: u8,
    found: usize,
    is_value: bool,
    /// None after the end.
    rest: Option<Reader<'p>>,
}

impl<'p> Zipmap<'p> {
    pub(crate) fn open(bytes: &'p [u8]) -> Result<Zipmap<'p>, Corrupt> {
        let mut reader = Reader::new(bytes);
        Ok(Zipmap {
            told: reader.byte()?,
            found: 0,
            is_value: false,
            rest: Some(reader),
        })
    }

    fn element(&mut self, mut reader: Reader<'p>) -> Result<Option<Element<'p>>, Corrupt> {
        let len = match reader.byte()? {
            END if self.is_value => return Err(CORRUPT),
            END => {
                reader.finish()?;
                let is_told = self.told == LONG || self.found == usize::from(self.told);
                return if is_told { Ok(None) } else { Err(CORRUPT) };
            }
            LONG => u32::from_le_bytes(reader.array()?) as usize,
            len => len.into(),
        };
        let unused = if self.is_value { reader.byte()? } else { 0 };
        let bytes = reader.take(len)?;
        reader.take(unused.into())?;
        self.found += usize::from(self.is_value);
        self.is_value = !self.is_value;
        self.rest = Some(reader);
        Ok(Some(Element::Bytes(bytes)))
    }
}

impl<'p> Iterator for Zipmap<'p> {
    type Item = Result<Element<'p>, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = self.rest.take()?;
        self.element(reader).transpose()
    }
}
