//! The parts that [layouts](mod@crate::layout) are made of: a reader of fields, records that can grow, and lists of records.
//!
//! A value of its own begins with its version: major u16, minor u16. What follows, and every value
//! nested in it, is a record: its length u32, then its fields. A later minor version appends fields to
//! records; whoever does not know them passes over them. Everything is little-endian.

use crate::layout::{Layout, Plain};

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
        let (major, minor) = (front.read(what)?, front.read(what)?);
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

    /// Eight bytes.
    pub fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// The fields of a record that [`put_record`] wrote. What is left of them unread is ignored.
    pub fn record(&mut self, field: &'static str) -> Result<Fields<'a>, DecodeError> {
        let length = self.read::<u32>(field)? as usize;
        self.bytes(length, field).map(Fields)
    }
}

/// Appends a value of its own: its version, then the record of its fields.
pub fn put_value(out: &mut Vec<u8>, (major, minor): (u16, u16), fields: impl FnOnce(&mut Vec<u8>)) {
    <[Plain; 2]>::put(&[major, minor], out);
    put_record(out, fields);
}

/// Appends the length of the fields and the fields.
pub fn put_record(out: &mut Vec<u8>, fields: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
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
    Plain::put(&length(items.len()), out);
    for item in items {
        put_record(out, |out| fields(out, item));
    }
}

/// Appends eight bytes.
pub fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn length(count: usize) -> u32 {
    u32::try_from(count).expect("values here are far below 4 GiB")
}
