//! The fast path through a dump file: common entries are found in the buffer of the input, and checksummed together.
//!
//! It never fails and never reads. Anything else, such as a stream, a damaged entry or one that the buffer holds only in part, is left
//! for [`File::next_part`].

use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read};

use super::{DATABASE, EXPIRES_MILLIS, FREQUENCY, File, IDLE};
use crate::Corrupt;
use crate::form::Form;
use crate::payload::{FOOTER_BYTES, VERSION_READ};
use crate::reader::Reader;

const UNCOMMON: Corrupt = Corrupt("not a common entry");

/// An [`Entry`](super::Entry) that borrows from the input.
#[derive(Debug)]
pub struct BufferedEntry<'b> {
    /// The number of its database.
    pub db: u64,
    /// The key.
    pub key: Cow<'b, [u8]>,
    /// When it expires, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The first byte of the value, which is its type.
    kind: u8,
    /// The rest of the value.
    body: &'b [u8],
}

impl BufferedEntry<'_> {
    /// The size of its payload.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        1 + self.body.len() + FOOTER_BYTES
    }

    /// Appends its value as a payload of [`VERSION_READ`]. The checksum is 0, which stands for none: that of the file covers the value.
    #[inline]
    pub fn write_payload(&self, out: &mut Vec<u8>) {
        out.push(self.kind);
        out.extend_from_slice(self.body);
        out.extend_from_slice(&VERSION_READ.to_le_bytes());
        out.extend_from_slice(&[0; 8]);
    }
}

/// An input that shows the bytes which it has read ahead.
pub trait Buffered: Read {
    /// The next bytes, as far as they are there without reading.
    fn buffered(&self) -> &[u8];

    /// Passes the first `len` of them, as reading them would.
    fn pass(&mut self, len: usize);
}

impl<R: Read> Buffered for BufReader<R> {
    fn buffered(&self) -> &[u8] {
        self.buffer()
    }

    fn pass(&mut self, len: usize) {
        self.consume(len);
    }
}

impl<R: Buffered> File<&mut R> {
    /// Visits the common entries that follow in the buffer, until `visit` returns false. Call [`File::next_part`] afterwards.
    ///
    /// The values are visited whole, whatever the file was told to skip or to overflow.
    pub fn visit_buffered(&mut self, mut visit: impl FnMut(&BufferedEntry<'_>) -> bool) {
        if self.active_times.is_some() {
            return;
        }
        let buffer = self.input.buffered();
        let (mut rest, mut len, mut last_key) = (Reader::new(buffer), 0, None);
        while let Ok(entry) = take_entry(&mut rest, self.db) {
            let wants_more = visit(&entry);
            (self.db, len, last_key) = (entry.db, buffer.len() - rest.len(), Some(entry.key));
            if !wants_more {
                break;
            }
        }
        if let Some(key) = last_key {
            self.last_key = Some(key.into_owned());
        }
        self.checksum.push(&buffer[..len]);
        self.offset += len as u64;
        self.input.pass(len);
    }
}

#[inline]
fn take_entry<'b>(rest: &mut Reader<'b>, mut db: u64) -> Result<BufferedEntry<'b>, Corrupt> {
    let mut expires_at = None;
    let kind = loop {
        match rest.byte()? {
            DATABASE => db = rest.length()?,
            EXPIRES_MILLIS => expires_at = Some(u64::from_le_bytes(rest.array()?)),
            FREQUENCY => _ = rest.byte()?,
            IDLE => _ = rest.length()?,
            kind => break kind,
        }
    };
    let form = Form::of_number(kind)?;
    let key = rest.string()?;
    let mut start = *rest;
    skip_value(rest, form)?;
    Ok(BufferedEntry {
        db,
        key,
        expires_at,
        kind,
        body: start.take(start.len() - rest.len())?,
    })
}

/// It knows the forms in which current servers write the five basic types, and on which all dialects agree.
#[inline]
fn skip_value(rest: &mut Reader<'_>, form: Form) -> Result<(), Corrupt> {
    match form {
        Form::String
        | Form::SetIntset
        | Form::SetListpack
        | Form::HashListpack
        | Form::SortedSetListpack => rest.skip_string(),
        Form::List | Form::Set => (0..rest.length()?).try_for_each(|_| rest.skip_string()),
        Form::Hash => (0..rest.length()?).try_for_each(|_| {
            rest.skip_string()?;
            rest.skip_string()
        }),
        Form::SortedSet2 => (0..rest.length()?).try_for_each(|_| {
            rest.skip_string()?;
            rest.double().map(drop)
        }),
        Form::ListQuicklist2 => (0..rest.length()?).try_for_each(|_| {
            rest.length()?;
            rest.skip_string()
        }),
        _ => Err(UNCOMMON),
    }
}
