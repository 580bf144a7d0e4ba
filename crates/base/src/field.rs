//! How values stand in bytes: fields of fixed width, texts, and records that can grow.
//!
//! A value of its own begins with its version: major u16, minor u16. What follows, and every value
//! nested in it, is a record: its length u32, then its fields. A later minor version appends fields to
//! records; whoever does not know them passes over them. Everything is little-endian.
//!
//! Invariant: reading allocates no more than a small multiple of the bytes at hand, whatever the counts
//! in them say.

use crate::{Incarnation, Lineage};

/// Why bytes are not the value that they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end before the value does.
    #[error("truncated {0}")]
    Short(&'static str),
    /// More bytes follow than the value has.
    #[error("{count} bytes follow the {what}")]
    Trailing {
        /// The value.
        what: &'static str,
        /// How many bytes.
        count: usize,
    },
    /// A version wrote it whose fields have another meaning.
    #[error(
        "the {what} has version {major}.{minor}, this node reads version {supported}: \
         start a newer version of Piccolo on this node"
    )]
    Version {
        /// The value.
        what: &'static str,
        /// The major version found.
        major: u16,
        /// The minor version found.
        minor: u16,
        /// The major version that is read here.
        supported: u16,
    },
    /// One of several kinds is meant, and it is not one that this version knows.
    #[error(
        "the {what} has unknown type {found}: it is damaged or a newer version of Piccolo wrote it"
    )]
    Kind {
        /// What has the kind.
        what: &'static str,
        /// The kind found.
        found: u8,
    },
    /// A text is longer than it may be, or shorter.
    #[error("the {field} has {length} bytes, expected {least} to {most}")]
    Length {
        /// What the text is.
        field: &'static str,
        /// The bytes that it has or announces.
        length: usize,
        /// The fewest allowed.
        least: usize,
        /// The most allowed.
        most: usize,
    },
    /// A text is not UTF-8 or has control characters, which would forge lines in logs and replies.
    #[error("the {0} is not printable text")]
    Unprintable(&'static str),
    /// A value that no version writes.
    #[error("invalid {0}")]
    Value(&'static str),
}

/// Takes `N` bytes from the front, for decoders that have an error of their own.
#[inline]
pub fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}

/// Reads fields from the front of a record. Each method takes the field's name for its [`DecodeError`].
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// The fields of a value at the front of `bytes` that [`put_value`] wrote, and how many bytes it has.
    pub fn of_value(
        bytes: &'a [u8],
        supported: u16,
        what: &'static str,
    ) -> Result<(Fields<'a>, usize), DecodeError> {
        let mut front = Fields(bytes);
        let (major, minor) = (front.u16(what)?, front.u16(what)?);
        if major != supported {
            return Err(DecodeError::Version {
                what,
                major,
                minor,
                supported,
            });
        }
        let fields = front.record(what)?;
        Ok((fields, bytes.len() - front.0.len()))
    }

    /// The fields of a record at the front of `bytes` that [`put_record`] wrote.
    pub fn of_record(bytes: &'a [u8], what: &'static str) -> Result<Fields<'a>, DecodeError> {
        Fields(bytes).record(what)
    }

    /// All that is not read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// `count` bytes.
    pub fn bytes(&mut self, count: usize, field: &'static str) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..count).ok_or(DecodeError::Short(field))
    }

    /// `N` bytes.
    pub fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        take(&mut self.0).ok_or(DecodeError::Short(field))
    }

    /// One byte.
    pub fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.array(field).map(u8::from_le_bytes)
    }

    /// Two bytes.
    pub fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.array(field).map(u16::from_le_bytes)
    }

    /// Four bytes.
    pub fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.array(field).map(u32::from_le_bytes)
    }

    /// Eight bytes.
    pub fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// One byte that is 0 or 1.
    pub fn bool(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Value(field)),
        }
    }

    /// A u64 that is never 0.
    pub fn id(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        match self.u64(field)? {
            0 => Err(DecodeError::Value(field)),
            id => Ok(id),
        }
    }

    /// What [`put_lineage`] wrote.
    pub fn lineage(&mut self) -> Result<Lineage, DecodeError> {
        Ok(Lineage {
            mark: self.u64("mark")?,
            noted: self.u64("recorded lineage mark")?,
            noted_at: Incarnation(self.u64("incarnation of a mark")?),
        })
    }

    /// What [`put_text`] wrote.
    pub fn text(&mut self, field: &'static str) -> Result<String, DecodeError> {
        let length = self.u32(field)? as usize;
        let bytes = self.bytes(length, field)?;
        str::from_utf8(bytes)
            .map(str::to_owned)
            .map_err(|_| DecodeError::Value(field))
    }

    /// What [`put_short_text`] wrote, if it has `least` to `most` bytes and no control characters.
    pub fn printable(
        &mut self,
        least: usize,
        most: usize,
        field: &'static str,
    ) -> Result<&'a str, DecodeError> {
        let length = usize::from(self.u16(field)?);
        if !(least..=most).contains(&length) {
            return Err(DecodeError::Length {
                field,
                length,
                least,
                most,
            });
        }
        match str::from_utf8(self.bytes(length, field)?) {
            Ok(text) if !text.chars().any(char::is_control) => Ok(text),
            _ => Err(DecodeError::Unprintable(field)),
        }
    }

    /// The fields of a record that [`put_record`] wrote. What is left of them unread is ignored.
    pub fn record(&mut self, field: &'static str) -> Result<Fields<'a>, DecodeError> {
        let length = self.u32(field)? as usize;
        self.bytes(length, field).map(Fields)
    }

    /// What [`put_list`] wrote. `read` gets one record's fields at a time.
    pub fn list(
        &mut self,
        field: &'static str,
        mut read: impl FnMut(&mut Fields<'a>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        for _ in 0..self.u32(field)? {
            read(&mut self.record(field)?)?;
        }
        Ok(())
    }
}

/// Appends a value of its own: its version, then the record of its fields.
pub fn put_value(out: &mut Vec<u8>, (major, minor): (u16, u16), fields: impl FnOnce(&mut Vec<u8>)) {
    put_u16(out, major);
    put_u16(out, minor);
    put_record(out, fields);
}

/// Appends the length of the fields and the fields.
pub fn put_record(out: &mut Vec<u8>, fields: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    put_u32(out, 0);
    fields(out);
    let length = length(out.len() - at - 4);
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

/// Appends the number of items, and each as a record.
pub fn put_list<T>(
    out: &mut Vec<u8>,
    items: impl ExactSizeIterator<Item = T>,
    mut fields: impl FnMut(&mut Vec<u8>, T),
) {
    put_u32(out, length(items.len()));
    for item in items {
        put_record(out, |out| fields(out, item));
    }
}

/// Appends the length of a text and the text.
pub fn put_text(out: &mut Vec<u8>, text: &str) {
    put_u32(out, length(text.len()));
    out.extend_from_slice(text.as_bytes());
}

/// Appends a length of two bytes, little-endian, and the text.
///
/// # Panics
/// When the text has 65536 bytes or more.
pub fn put_short_text(out: &mut Vec<u8>, text: &str) {
    let length = u16::try_from(text.len()).expect("texts in messages are short");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn put_u16(out: &mut Vec<u8>, value: u16) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends four bytes.
pub fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends eight bytes.
pub fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends mark, noted mark and its incarnation.
pub fn put_lineage(out: &mut Vec<u8>, lineage: &Lineage) {
    put_u64(out, lineage.mark);
    put_u64(out, lineage.noted);
    put_u64(out, lineage.noted_at.0);
}

fn length(count: usize) -> u32 {
    u32::try_from(count).expect("values here are far below 4 GiB")
}

/// All of `bytes` is the value that `front` reads from their front.
///
/// # Errors
/// [`DecodeError`].
pub fn whole<T>(
    bytes: &[u8],
    what: &'static str,
    front: impl FnOnce(&[u8]) -> Result<(T, usize), DecodeError>,
) -> Result<T, DecodeError> {
    let (value, length) = front(bytes)?;
    match bytes.len() - length {
        0 => Ok(value),
        count => Err(DecodeError::Trailing { what, count }),
    }
}
