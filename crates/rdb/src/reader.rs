//! Lengths, strings and numbers, as they stand in RDB.
//!
//! A length starts with two bits that tell its form:
//!
//! | first byte | what |
//! | --- | --- |
//! | `00nnnnnn` | a length below 64 |
//! | `01nnnnnn`, 1 more | 14 bits, big-endian |
//! | `10000000`, 4 more | 32 bits, big-endian |
//! | `10000001`, 8 more | 64 bits, big-endian |
//! | `11nnnnnn` | no length: a string that is written in another way |
//!
//! A string is its length and its bytes; or, after `11nnnnnn`, a whole number of 1, 2 or 4 bytes, little-endian, whose digits
//! are the string (n is 0, 1 or 2), or two lengths, compressed and not, and a compressed string (3).

use std::borrow::Cow;

use crate::{Corrupt, lzf};

/// The longest string that is read, as in Redis by default.
pub const STRING_BYTES_MAX: usize = 512 << 20;

pub(crate) const WIDE_32: u8 = 0x80;
pub(crate) const WIDE_64: u8 = 0x81;
pub(crate) const NUMBER_8: u8 = 0xc0;
pub(crate) const NUMBER_16: u8 = 0xc1;
pub(crate) const NUMBER_32: u8 = 0xc2;
pub(crate) const COMPRESSED: u8 = 0xc3;

/// The value may be well-formed, but it exceeds the limit of [`Value::read_within`](crate::Value::read_within).
pub const TOO_LARGE: Corrupt = Corrupt("a value is too large");

const CUT_SHORT: Corrupt = Corrupt("a value is truncated");

/// What is left of a value.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'b> {
    rest: &'b [u8],
    /// How many more bytes its compressed strings may yield.
    inflatable_bytes: usize,
}

impl<'b> Reader<'b> {
    /// Reads these bytes.
    pub fn new(bytes: &'b [u8]) -> Reader<'b> {
        Reader::within(bytes, usize::MAX)
    }

    pub(crate) fn within(rest: &'b [u8], inflatable_bytes: usize) -> Reader<'b> {
        Reader {
            rest,
            inflatable_bytes,
        }
    }

    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<&'b [u8], Corrupt> {
        self.rest.split_off(..len).ok_or(CUT_SHORT)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(CUT_SHORT)?;
        self.rest = rest;
        Ok(*array)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, Corrupt> {
        self.array().map(|[byte]| byte)
    }

    /// A whole number of `N` bytes, little-endian.
    pub fn number<const N: usize>(&mut self) -> Result<i64, Corrupt> {
        let mut wide = [0; 8];
        wide[8 - N..].copy_from_slice(&self.array::<N>()?);
        Ok(i64::from_le_bytes(wide) >> (64 - 8 * N))
    }

    /// A length, or another number that is written like one.
    #[inline]
    pub fn length(&mut self) -> Result<u64, Corrupt> {
        let first = self.byte()?;
        self.length_after(first)
    }

    #[inline]
    fn length_after(&mut self, first: u8) -> Result<u64, Corrupt> {
        match first {
            0..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            WIDE_32 => Ok(u32::from_be_bytes(self.array()?).into()),
            WIDE_64 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(Corrupt("a length is malformed")),
        }
    }

    /// The length of something that stands in memory.
    fn size_after(&mut self, first: u8) -> Result<usize, Corrupt> {
        let len = usize::try_from(self.length_after(first)?).ok();
        len.filter(|len| *len <= STRING_BYTES_MAX)
            .ok_or(Corrupt("a string is too long"))
    }

    /// A string; it borrows unless it was written in another way.
    #[inline]
    pub fn string(&mut self) -> Result<Cow<'b, [u8]>, Corrupt> {
        match self.short_string() {
            Some(string) => Ok(Cow::Borrowed(string)),
            None => self.any_string(),
        }
    }

    /// As [`Reader::string`], but the digits of a number are written to the buffer.
    #[inline]
    pub(crate) fn string_in<'s>(
        &mut self,
        digits: &'s mut itoa::Buffer,
    ) -> Result<Cow<'s, [u8]>, Corrupt>
    where
        'b: 's,
    {
        if let Some(string) = self.short_string() {
            return Ok(Cow::Borrowed(string));
        }
        match self.short_number() {
            Some(number) => Ok(Cow::Borrowed(digits.format(number).as_bytes())),
            None => self.long_string(),
        }
    }

    /// A complete string that is written as a number. Otherwise nothing is read.
    #[inline]
    fn short_number(&mut self) -> Option<i32> {
        let (number, rest) = match *self.rest {
            [NUMBER_8, a, ref rest @ ..] => (a.cast_signed().into(), rest),
            [NUMBER_16, a, b, ref rest @ ..] => (i16::from_le_bytes([a, b]).into(), rest),
            [NUMBER_32, a, b, c, d, ref rest @ ..] => (i32::from_le_bytes([a, b, c, d]), rest),
            _ => return None,
        };
        self.rest = rest;
        Some(number)
    }

    /// A complete string of less than 16 KiB that is written as it is. Otherwise nothing is read.
    #[inline]
    fn short_string(&mut self) -> Option<&'b [u8]> {
        let (len, rest) = match self.rest {
            [len @ 0..0x40, rest @ ..] => (usize::from(*len), rest),
            [high @ 0x40..0x80, low, rest @ ..] => {
                (usize::from(high & 0x3f) << 8 | usize::from(*low), rest)
            }
            _ => return None,
        };
        let (string, rest) = rest.split_at_checked(len)?;
        self.rest = rest;
        Some(string)
    }

    /// Passes a string without decoding it.
    #[inline]
    pub(crate) fn skip_string(&mut self) -> Result<(), Corrupt> {
        if self.short_string().is_some() {
            return Ok(());
        }
        let len = match self.byte()? {
            NUMBER_8 => 1,
            NUMBER_16 => 2,
            NUMBER_32 => 4,
            COMPRESSED => {
                let first = self.byte()?;
                let packed = self.size_after(first)?;
                self.length()?;
                packed
            }
            first => self.size_after(first)?,
        };
        self.take(len).map(drop)
    }

    fn any_string(&mut self) -> Result<Cow<'b, [u8]>, Corrupt> {
        match self.short_number() {
            Some(number) => Ok(itoa::Buffer::new()
                .format(number)
                .as_bytes()
                .to_vec()
                .into()),
            None => self.long_string(),
        }
    }

    /// A string that is not a complete number.
    fn long_string(&mut self) -> Result<Cow<'b, [u8]>, Corrupt> {
        match self.byte()? {
            NUMBER_8 | NUMBER_16 | NUMBER_32 => Err(CUT_SHORT),
            COMPRESSED => {
                let first = self.byte()?;
                let packed = self.size_after(first)?;
                let first = self.byte()?;
                let len = self.size_after(first)?;
                let packed = self.take(packed)?;
                self.inflatable_bytes = self.inflatable_bytes.checked_sub(len).ok_or(TOO_LARGE)?;
                Ok(Cow::Owned(lzf::decompress(packed, len)?))
            }
            first => {
                let len = self.size_after(first)?;
                Ok(Cow::Borrowed(self.take(len)?))
            }
        }
    }

    /// A floating-point number in digits.
    pub(crate) fn digits(&mut self) -> Result<f64, Corrupt> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => parse_float(self.take(len.into())?),
        }
    }

    /// A double, little-endian.
    #[inline]
    pub fn double(&mut self) -> Result<f64, Corrupt> {
        self.array().map(f64::from_le_bytes)
    }

    /// How many bytes are left.
    pub(crate) fn len(&self) -> usize {
        self.rest.len()
    }

    /// Refuses what follows the end.
    pub fn finish(self) -> Result<(), Corrupt> {
        match self.rest {
            [] => Ok(()),
            _ => Err(Corrupt("trailing bytes after a value")),
        }
    }
}

/// The number that a text tells, as Redis prints them.
pub(crate) fn parse_float(text: &[u8]) -> Result<f64, Corrupt> {
    let number = std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok());
    number.ok_or(Corrupt("a score is not a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn length(bytes: &[u8]) -> Result<u64, Corrupt> {
        let mut reader = Reader::new(bytes);
        let length = reader.length()?;
        reader.finish()?;
        Ok(length)
    }

    #[test]
    fn lengths_have_four_forms() {
        assert_eq!(length(b"\x3f"), Ok(63));
        assert_eq!(length(b"\x41\x02"), Ok(258));
        assert_eq!(length(b"\x80\x00\x01\x00\x00"), Ok(65_536));
        assert_eq!(
            length(b"\x81\xff\xff\xff\xff\xff\xff\xff\xff"),
            Ok(u64::MAX)
        );
        for wrong in [
            &b""[..],
            b"\x41",
            b"\x80\x00\x01\x00",
            b"\x81\x00",
            b"\x82",
            b"\xc0\x01",
        ] {
            assert!(length(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn strings_may_be_numbers_or_compressed() {
        for (bytes, string) in [
            (&b"\x03abc"[..], &b"abc"[..]),
            (b"\xc0\xff", b"-1"),
            (b"\xc1\x00\x01", b"256"),
            (b"\xc2\x00\x00\x00\x80", b"-2147483648"),
            (b"\xc3\x06\x06\x02abc\x20\x02", b"abcabc"),
        ] {
            assert_eq!(Reader::new(bytes).string().unwrap(), string);
            let digits = &mut itoa::Buffer::new();
            assert_eq!(Reader::new(bytes).string_in(digits).unwrap(), string);
            let value = [&b"\0"[..], bytes].concat();
            assert_eq!(crate::read_string(&value, string.len()).unwrap(), string);
            assert_eq!(crate::read_string(&value, string.len() - 1), None);
            for len in 0..bytes.len() {
                assert!(Reader::new(&bytes[..len]).string().is_err());
                assert!(Reader::new(&bytes[..len]).string_in(digits).is_err());
            }
        }
        let beyond = b"\x80\x20\x00\x00\x01";
        assert!(Reader::new(beyond).string().is_err());
    }
}
