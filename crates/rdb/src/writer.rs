//! Values as Redis 7.0 reads them, or a later version if 7.0 cannot hold them.

use crate::form::Form;
use crate::pack::listpack::{Builder, with_lengths};
use crate::pack::{Element, number_of};
use crate::payload::seal_oldest;
use crate::reader::{NUMBER_8, NUMBER_16, NUMBER_32, WIDE_32, WIDE_64};
use crate::stream::{Id, SAME_FIELDS};
use crate::{Corrupt, StreamType};

/// The initial capacity, which most keys and small values do not outgrow.
const FIRST_BYTES: usize = 128;

/// A payload that is being written. What comes after the constructor is up to the caller: as many strings, pairs
/// or members as it was told.
pub struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    fn new(form: Form) -> Writer {
        let mut writer = Writer::of_nothing();
        writer.byte(form as u8);
        writer
    }

    pub(crate) fn counted(form: Form, count: usize) -> Writer {
        let mut writer = Writer::new(form);
        writer.length(count as u64);
        writer
    }

    /// What is no value: parts follow, each with a byte before it.
    pub(crate) fn of_nothing() -> Writer {
        Writer {
            bytes: Vec::with_capacity(FIRST_BYTES),
        }
    }

    /// What was written.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
    }

    #[inline]
    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    /// The payload of a string.
    pub fn of_string(string: &[u8]) -> Vec<u8> {
        let mut writer = Writer::new(Form::String);
        // With its length and the footer, which would otherwise double the buffer.
        writer.bytes.reserve_exact(string.len() + 32);
        writer.string(string);
        writer.seal()
    }

    /// A list of so many elements: as many [`Writer::string`].
    pub fn list(len: usize) -> Writer {
        Writer::counted(Form::List, len)
    }

    /// A set of so many members: as many [`Writer::string`].
    pub fn set(len: usize) -> Writer {
        Writer::counted(Form::Set, len)
    }

    /// A hash of so many fields: twice as many [`Writer::string`], field and value in turn.
    pub fn hash(len: usize) -> Writer {
        Writer::counted(Form::Hash, len)
    }

    /// A hash of so many fields, the first of which expires at `earliest`: for each [`Writer::field_expiry`], then field and
    /// value.
    pub fn expiring_hash(len: usize, earliest: u64) -> Writer {
        let mut writer = Writer::new(Form::HashExpiring);
        writer.moment(earliest);
        writer.length(len as u64);
        writer
    }

    /// When the next field of an [expiring hash](Writer::expiring_hash) expires.
    pub fn field_expiry(&mut self, expires_at: Option<u64>, earliest: u64) {
        self.length(expires_at.map_or(0, |at| at - earliest + 1));
    }

    /// A sorted set of so many members: for each [`Writer::string`] and [`Writer::score`].
    pub fn sorted_set(len: usize) -> Writer {
        Writer::counted(Form::SortedSet2, len)
    }

    /// A stream of so many nodes: for each [`Writer::node`], then [`StreamState::write`](crate::StreamState::write).
    pub fn stream(kind: StreamType, nodes: usize) -> Writer {
        Writer::counted(kind.0, nodes)
    }

    /// A length, a count, or a part of an id.
    #[inline]
    pub fn length(&mut self, length: u64) {
        match length {
            0..0x40 => self.bytes.push(length as u8),
            _ => self.long_length(length),
        }
    }

    fn long_length(&mut self, length: u64) {
        match length {
            ..0x4000 => self
                .bytes
                .extend_from_slice(&[0x40 | (length >> 8) as u8, length as u8]),
            _ => match u32::try_from(length) {
                Ok(length) => {
                    self.bytes.push(WIDE_32);
                    self.bytes.extend_from_slice(&length.to_be_bytes());
                }
                Err(_) => {
                    self.bytes.push(WIDE_64);
                    self.bytes.extend_from_slice(&length.to_be_bytes());
                }
            },
        }
    }

    /// A string. Small whole numbers are written as such.
    #[inline]
    pub fn string(&mut self, string: &[u8]) {
        match number_of(string) {
            Some(number) => self.number(number),
            None => self.plain(string),
        }
    }

    /// The string of these digits.
    pub fn number(&mut self, number: i64) {
        let [a, b, c, d, ..] = number.to_le_bytes();
        match number {
            -0x80..0x80 => self.bytes.extend_from_slice(&[NUMBER_8, a]),
            -0x8000..0x8000 => self.bytes.extend_from_slice(&[NUMBER_16, a, b]),
            -0x8000_0000..0x8000_0000 => self.bytes.extend_from_slice(&[NUMBER_32, a, b, c, d]),
            _ => self.plain(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// The score of a member.
    #[inline]
    pub fn score(&mut self, score: f64) {
        self.bytes.extend_from_slice(&score.to_le_bytes());
    }

    /// An id, as two lengths.
    pub fn id(&mut self, id: Id) {
        self.length(id.ms);
        self.length(id.seq);
    }

    /// The id of something that is pending.
    pub fn pending_id(&mut self, id: Id) {
        self.bytes.extend_from_slice(&id.to_bytes());
    }

    /// A moment, in Unix milliseconds.
    pub fn moment(&mut self, moment: u64) {
        self.bytes.extend_from_slice(&moment.to_le_bytes());
    }

    /// A node of a stream.
    ///
    /// # Panics
    /// If it takes 4 GiB or more.
    pub fn node(&mut self, kind: StreamType, node: NodeWriter) {
        let written = self.encoded_node(kind, &node.first.to_bytes(), &node.finish());
        written.expect("it was just encoded");
    }

    /// A node from its id and its listpack. Only the type of Redis 7.0 gets the listpack lengths of Redis 7.0.
    pub(crate) fn encoded_node(
        &mut self,
        kind: StreamType,
        id: &[u8],
        listpack: &[u8],
    ) -> Result<(), Corrupt> {
        self.plain(id);
        self.plain(&with_lengths(listpack, kind.0 > Form::Stream2)?);
        Ok(())
    }

    /// A string as it is.
    #[inline]
    fn plain(&mut self, string: &[u8]) {
        self.length(string.len() as u64);
        self.bytes.extend_from_slice(string);
    }

    /// What was written, where that is a part of something else.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Takes the bytes that were written since the last call, without a footer.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// The payload.
    pub fn seal(mut self) -> Vec<u8> {
        seal_oldest(&mut self.bytes);
        self.bytes
    }
}

/// A node of a stream that is being written.
pub struct NodeWriter {
    first: Id,
    names: Vec<Vec<u8>>,
    count: usize,
    entries: Builder,
}

impl NodeWriter {
    /// A node whose first entry has this id and these fields, fields and values in turn. It is yet to be pushed.
    pub fn new(first: Id, fields: &[Element<'_>]) -> NodeWriter {
        let names = fields.iter().step_by(2);
        NodeWriter {
            first,
            names: Vec::from_iter(names.map(|it| it.bytes(&mut itoa::Buffer::new()).to_vec())),
            count: 0,
            entries: Builder::new(),
        }
    }

    /// Appends an entry of fields and values in turn.
    pub fn push(&mut self, id: Id, fields: &[Element<'_>]) {
        let mut names = fields.iter().step_by(2).zip(&self.names);
        let is_same = fields.len() == 2 * self.names.len()
            && names.all(|(name, first)| name.bytes(&mut itoa::Buffer::new()) == &first[..]);
        let start = self.entries.count();
        self.entries
            .push(Element::Number(if is_same { SAME_FIELDS } else { 0 }));
        for difference in [
            id.ms.wrapping_sub(self.first.ms),
            id.seq.wrapping_sub(self.first.seq),
        ] {
            self.entries.push(Element::Number(difference.cast_signed()));
        }
        if !is_same {
            self.entries.push_count(fields.len() / 2);
        }
        let left_out = usize::from(is_same);
        for part in fields.iter().skip(left_out).step_by(1 + left_out) {
            self.entries.push(*part);
        }
        self.entries.push_count(self.entries.count() - start);
        self.count += 1;
    }

    fn finish(self) -> Vec<u8> {
        let mut node = Builder::new();
        node.push_count(self.count);
        // None is deleted.
        node.push_count(0);
        node.push_count(self.names.len());
        for name in &self.names {
            node.push(Element::of(name));
        }
        node.push_count(0);
        node.append(&self.entries);
        node.finish()
    }
}
