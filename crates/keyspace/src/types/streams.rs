//! The read-only and mutable views of a stream.

use std::ops::{Deref, DerefMut};

use base::Timestamp;

use crate::entry::Entry;
use crate::stream_id::StreamId;
use crate::types::collection::ValueMut;
use crate::types::edits::{Edit, Edits};
use crate::values::kind::Encoding;
use crate::values::limits::Limits;
use crate::values::object::Object;
use crate::values::stream_log::{StreamLog, Trim, TrimWork};

/// A read-only view of a stream.
pub type Stream<'k> = &'k StreamLog;

/// The version of an entry as WATCH sees it. WATCH ignores changes to a stream's metadata, so after such a change this is the version
/// from before it.
pub(crate) fn watched_version(entry: Entry<'_>) -> u32 {
    let hidden = match entry.object() {
        Some(Object::Stream(log)) => log.hidden,
        _ => None,
    };
    let last = hidden.filter(|hidden| hidden.version == entry.version());
    last.map_or(entry.version(), |hidden| hidden.watched)
}

/// A stream that is being changed; see [`change_stream`](crate::Keyspace::change_stream).
pub struct StreamMut<'a> {
    log: &'a mut StreamLog,
    edits: Option<&'a mut Edits>,
    limits: &'a Limits,
}

impl<'a> StreamMut<'a> {
    pub(crate) fn of(value: &'a mut ValueMut<'_>) -> StreamMut<'a> {
        if value.object().is_none() {
            let mut log = Box::<StreamLog>::default();
            log.set_idmp(value.limits.stream_idmp);
            value.set_object(Encoding::Stream, Object::Stream(log));
        }
        let limits = value.limits;
        match value.object_and_edits() {
            (Some(Object::Stream(log)), edits) => StreamMut { log, edits, limits },
            _ => unreachable!("a stream is an object of its own"),
        }
    }

    /// Appends an entry. `fields` alternates names and values.
    ///
    /// # Panics
    /// If the id is not greater than the last one, or there is no field.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        if let Some(edits) = self.edits.as_mut().filter(|edits| edits.is_empty()) {
            edits.push(Edit::Appended(Box::new(self.log.tail())));
        }
        self.log.append(self.limits, id, fields);
    }

    /// Removes the oldest entries, and returns their number.
    pub fn trim(&mut self, to: Trim, work: TrimWork) -> usize {
        match self.edits.is_none() || self.log.would_trim(to, work) {
            true => self.deref_mut().trim(to, work),
            false => 0,
        }
    }

    /// Frees the expired records by which `XADD IDMP` detects duplicate messages: all those of `producer`, and a bounded number of other
    /// producers' records.
    pub fn expire_idmp(&mut self, producer: Option<&[u8]>, now: Timestamp) {
        if self.log.has_producers() {
            self.deref_mut().expire_idmp(producer, now);
        }
    }
}

impl Deref for StreamMut<'_> {
    type Target = StreamLog;

    fn deref(&self) -> &StreamLog {
        self.log
    }
}

impl DerefMut for StreamMut<'_> {
    /// The stream, for any change other than an append. The undo log gets a copy first, which takes constant time.
    fn deref_mut(&mut self) -> &mut StreamLog {
        if let Some(edits) = self.edits.take().filter(|edits| !edits.has_whole()) {
            edits.save_copy(Object::Stream(Box::new(self.log.clone())));
        }
        self.log
    }
}
