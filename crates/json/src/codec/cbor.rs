//! The subset of CBOR (RFC 8949) that Redis 8.8 stores: definite lengths, and the little-endian typed arrays of RFC 8746.

use super::builder::{Builder, Built, Parsed};
use crate::document::{Kind, View};
use crate::limits::Error;
use crate::number::Number;
use crate::precision::Precision;

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

/// The tags of float arrays, in the order of [`Precision::ALL`]. That of bfloat16 is Redis's own.
const FLOAT_TAGS: [u64; 4] = [84, 0x10000, 85, 86];

/// Encodes a document.
pub fn write(view: View<'_>, out: &mut Vec<u8>) {
    let float = |view: View<'_>| view.number().filter(|it| matches!(it, Number::Float(_)));
    match (view.kind(), view.number()) {
        (_, Some(Number::Integer(number @ 0..))) => put_head(UNSIGNED, number as u64, out),
        (_, Some(Number::Integer(number))) => put_head(NEGATIVE, !number as u64, out),
        (_, Some(Number::Large(number))) => put_head(UNSIGNED, number, out),
        (_, Some(Number::Float(number))) => {
            out.push(SIMPLE << 5 | 27);
            out.extend(number.to_be_bytes());
        }
        (Kind::String, _) => put_text(&view.string().unwrap_or_default(), out),
        (Kind::Array, _)
            if !view.is_empty() && view.children().all(|it| float(it.value).is_some()) =>
        {
            let precision = view.precision();
            put_head(TAG, FLOAT_TAGS[precision as usize], out);
            put_head(BYTES, (view.len() * precision.bytes()) as u64, out);
            for number in view.children().filter_map(|it| float(it.value)) {
                out.extend(&precision.encode(number.to_f64()).to_le_bytes()[..precision.bytes()]);
            }
        }
        (Kind::Array, _) => {
            put_head(ARRAY, view.len() as u64, out);
            view.children().for_each(|it| write(it.value, out));
        }
        (Kind::Object, _) => {
            put_head(MAP, view.len() as u64, out);
            for member in view.children() {
                put_text(&member.name(), out);
                write(member.value, out);
            }
        }
        _ => put_head(
            SIMPLE,
            view.boolean().map_or(22, |it| 20 + u64::from(it)),
            out,
        ),
    }
}

fn put_head(major: u8, argument: u64, out: &mut Vec<u8>) {
    let (info, bytes) = match argument {
        0..24 => (argument as u8, 0),
        24..0x100 => (24, 1),
        0x100..0x1_0000 => (25, 2),
        0x1_0000..0x1_0000_0000 => (26, 4),
        _ => (27, 8),
    };
    out.push(major << 5 | info);
    out.extend(&argument.to_be_bytes()[8 - bytes..]);
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    put_head(TEXT, text.len() as u64, out);
    out.extend(text.as_bytes());
}

/// Decodes a document.
pub fn read(rest: &[u8], limit_bytes: usize) -> Result<Parsed, Error> {
    let mut reader = Reader {
        rest,
        builder: Builder::new(limit_bytes),
    };
    let root = reader.value()?;
    match reader.rest {
        [] => reader.builder.finish(root),
        _ => Err(malformed()),
    }
}

fn malformed() -> Error {
    Error::Malformed("malformed CBOR".into())
}

struct Reader<'a> {
    rest: &'a [u8],
    builder: Builder,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: u64) -> Result<&'a [u8], Error> {
        let len = usize::try_from(len).map_err(|_| malformed())?;
        self.rest.split_off(..len).ok_or_else(malformed)
    }

    /// The major type, the additional information and the argument of an item.
    fn head(&mut self) -> Result<(u8, u8, u64), Error> {
        let first = self.take(1)?[0];
        let argument = match first % 32 {
            info @ 0..24 => info.into(),
            info @ 24..28 => big_endian(self.take(1 << (info - 24))?.iter()),
            _ => return Err(malformed()),
        };
        Ok((first >> 5, first % 32, argument))
    }

    fn string(&mut self, len: u64) -> Result<Built, Error> {
        let string = str::from_utf8(self.take(len)?).map_err(|_| malformed())?;
        self.builder.string(string)
    }

    fn value(&mut self) -> Result<Built, Error> {
        let float =
            |precision: Precision, bits| Built::number(Number::Float(precision.decode(bits)));
        match self.head()? {
            (UNSIGNED, _, number) => Built::number(Number::unsigned(number)),
            (NEGATIVE, _, number) if number >> 63 == 0 => {
                Built::number(Number::Integer(!number as i64))
            }
            (TEXT, _, len) => self.string(len),
            (major @ (ARRAY | MAP), _, len) => {
                let mut container = self.builder.open(if major == MAP {
                    Kind::Object
                } else {
                    Kind::Array
                })?;
                for _ in 0..len {
                    if major == MAP {
                        let (TEXT, _, len) = self.head()? else {
                            return Err(malformed());
                        };
                        let name = self.string(len)?;
                        self.builder.name(&mut container, name);
                    }
                    let value = self.value()?;
                    self.builder.add(&mut container, value)?;
                }
                Ok(self.builder.close(container))
            }
            (TAG, _, tag) => self.typed_array(tag),
            (SIMPLE, info @ 20..=22, _) => {
                Ok(self.builder.literal((info < 22).then_some(info == 21)))
            }
            (SIMPLE, 25, bits) => float(Precision::F16, bits),
            (SIMPLE, 26, bits) => float(Precision::F32, bits),
            (SIMPLE, 27, bits) => float(Precision::F64, bits),
            _ => Err(malformed()),
        }
    }

    fn typed_array(&mut self, tag: u64) -> Result<Built, Error> {
        let precision = Precision::ALL
            .into_iter()
            .find(|it| FLOAT_TAGS[*it as usize] == tag);
        let width = match (precision, tag) {
            (Some(precision), _) => precision.bytes(),
            (_, 64 | 69..=72 | 77..=79) => 1 << (tag % 4),
            _ => return Err(malformed()),
        };
        let bytes = match self.head()? {
            (BYTES, _, len) if len % width as u64 == 0 => self.take(len)?,
            _ => return Err(malformed()),
        };
        let mut array = self.builder.open(Kind::Array)?;
        array.precision = precision.unwrap_or(Precision::F64);
        for element in bytes.chunks(width) {
            let (bits, unused) = (big_endian(element.iter().rev()), 64 - 8 * width);
            let number = match precision {
                Some(precision) => Number::Float(precision.decode(bits)),
                None if tag < 72 => Number::unsigned(bits),
                None => Number::Integer((bits << unused) as i64 >> unused),
            };
            self.builder.add(&mut array, Built::number(number)?)?;
        }
        Ok(self.builder.close(array))
    }
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}
