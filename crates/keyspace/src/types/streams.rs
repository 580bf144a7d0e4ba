//! Streams as commands see them.

use base::{Db, Feature, Timestamp};

use crate::keyspace::Keyspace;
use crate::tables::entry::Entry;
use crate::types::collection::{Absent, ValueMut};
use crate::types::limits::Limits;
use crate::types::object::Object;
use crate::types::stream_log::{
    Counters, Group, HiddenChange, Idmp, IdmpRecord, IdmpTracked, Log, StreamEntry, StreamId, Trim,
    TrimWork,
};
use crate::types::value::{Encoding, Kind, WrongKind};
use crate::undo::edits::{Edit, Edits};

/// A stream, to be read. It may have no entries.
#[derive(Clone, Copy)]
pub struct Stream<'k>(&'k Log);

impl<'k> Stream<'k> {
    pub(crate) fn of(entry: Entry<'k>) -> Stream<'k> {
        match entry.object() {
            Some(Object::Stream(log)) => Stream(log),
            _ => unreachable!("a stream is an object of its own"),
        }
    }

    /// How many entries it has.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The greatest id that it was ever given.
    pub fn last_id(&self) -> StreamId {
        self.0.last_id()
    }

    /// What it counts.
    pub fn counters(&self) -> Counters {
        self.0.counters()
    }

    /// How many nodes its entries stand in.
    pub fn nodes(&self) -> usize {
        self.0.nodes_len()
    }

    /// The entries, node by node; none is without entries.
    pub fn entries_by_node(
        &self,
    ) -> impl Iterator<Item = impl Iterator<Item = StreamEntry<'k>> + use<'k>> + use<'k> {
        self.0.entries_by_node()
    }

    /// The entry of an id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'k>> {
        self.0.get(id)
    }

    /// The entries from one id to another, both included.
    pub fn range(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'k>> + use<'k> {
        self.0.range(from, to)
    }

    /// The same from the last to the first.
    pub fn range_reversed(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'k>> + use<'k> {
        self.0.range_reversed(from, to)
    }

    /// The id of the last entry.
    pub fn last_entry(&self) -> Option<StreamId> {
        let mut entries = self.range_reversed(StreamId::MIN, StreamId::MAX);
        entries.next().map(|entry| entry.id)
    }

    /// Whether [`StreamMut::trim`] would remove anything.
    pub fn would_trim(&self, to: Trim, work: TrimWork) -> bool {
        self.0.would_trim(to, work)
    }

    /// The consumer group of that name.
    pub fn group(&self, name: &[u8]) -> Option<&'k Group> {
        self.0.group(name)
    }

    /// All groups, in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = &'k Group> + use<'k> {
        self.0.groups()
    }

    /// How many groups there are.
    pub fn groups_len(&self) -> usize {
        self.0.groups_len()
    }

    /// The deduplication settings and counters.
    pub fn idmp(&self) -> Idmp {
        self.0.idmp()
    }

    /// The producers that have unexpired deduplication records at `now`, in the order of their names: each name, the
    /// number of those records, and the records from the oldest on. Nothing has expired at [`Timestamp::ZERO`].
    pub fn producers(
        &self,
        now: Timestamp,
    ) -> impl Iterator<
        Item = (
            &'k [u8],
            usize,
            impl Iterator<Item = &'k IdmpRecord> + use<'k>,
        ),
    > + use<'k> {
        self.0.producers(now)
    }

    /// Counts producers and records, in time proportional to the expired ones.
    pub fn idmp_tracked(&self, now: Timestamp) -> IdmpTracked {
        self.0.idmp_tracked(now)
    }

    /// The entry id that a producer's idempotent id was given, unless its record has expired.
    pub fn find_idmp(&self, producer: &[u8], iid: &[u8], now: Timestamp) -> Option<StreamId> {
        self.0.find_idmp(producer, iid, now)
    }
}

/// The version of an entry's last change that WATCH sees.
pub(crate) fn watched_version(entry: Entry<'_>) -> u32 {
    let hidden = match entry.object() {
        Some(Object::Stream(log)) => log.hidden,
        _ => None,
    };
    let last = hidden.filter(|hidden| hidden.version == entry.version());
    last.map_or(entry.version(), |hidden| hidden.watched)
}

/// A stream that is being changed; see [`Keyspace::change_stream`].
pub struct StreamMut<'a> {
    log: &'a mut Log,
    edits: Option<&'a mut Edits>,
    limits: &'a Limits,
}

impl<'a> StreamMut<'a> {
    fn of(value: &'a mut ValueMut<'_>) -> StreamMut<'a> {
        if value.object().is_none() {
            let mut log = Box::<Log>::default();
            log.set_idmp(value.limits.stream_idmp);
            value.set_object(Encoding::Stream, Object::Stream(log));
        }
        let limits = value.limits;
        match value.object_and_edits() {
            (Some(Object::Stream(log)), edits) => StreamMut { log, edits, limits },
            _ => unreachable!("a stream is an object of its own"),
        }
    }

    /// The stream, for any change but an append. The undo log gets a copy first, which takes constant time.
    fn log_mut(&mut self) -> &mut Log {
        if let Some(edits) = self.edits.take().filter(|edits| !edits.has_whole()) {
            edits.save_copy(Object::Stream(Box::new(self.log.clone())));
        }
        self.log
    }

    /// The same, to be read.
    pub fn read(&self) -> Stream<'_> {
        Stream(self.log)
    }

    /// Appends an entry of fields and values in turn.
    ///
    /// # Panics
    /// If the id is not greater than the last one, or there is no field.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        if let Some(edits) = self.edits.as_mut().filter(|edits| edits.is_empty()) {
            edits.push(Edit::Appended(Box::new(self.log.tail())));
        }
        self.log.append(self.limits, id, fields);
    }

    /// Deletes an entry; false if there is none of that id.
    pub fn delete(&mut self, id: StreamId) -> bool {
        self.log_mut().delete(id)
    }

    /// Removes one entry as trimming does: the greatest deleted id stays. False if there is none of that id.
    pub fn trim_entry(&mut self, id: StreamId) -> bool {
        self.log_mut().trim_entry(id)
    }

    /// Removes entries from the first on; how many.
    pub fn trim(&mut self, to: Trim, work: TrimWork) -> usize {
        match self.edits.is_none() || self.log.would_trim(to, work) {
            true => self.log_mut().trim(to, work),
            false => 0,
        }
    }

    /// Sets the last id, and how many entries were added and which is the greatest deleted id where these are told. Ids that are
    /// given to entries later are greater, so `id` is not less than that of the last entry.
    ///
    /// # Panics
    /// If it is less.
    pub fn set_last_id(
        &mut self,
        id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: Option<StreamId>,
    ) {
        assert!(self.read().last_entry() <= Some(id), "ids ascend");
        self.log_mut()
            .set_last_id(id, entries_added, max_deleted_id);
    }

    /// Makes a consumer group that has read up to an id; false if there is one of that name.
    pub fn make_group(
        &mut self,
        name: &[u8],
        last_id: StreamId,
        entries_read: Option<u64>,
    ) -> bool {
        self.log_mut().make_group(name, last_id, entries_read)
    }

    /// Removes a consumer group; false if there is none of that name.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        self.log_mut().remove_group(name)
    }

    /// Changes the consumer group of that name; none if there is none.
    pub fn change_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut Group) -> R,
    ) -> Option<R> {
        self.log_mut().change_group(name, change)
    }

    /// Sets the deduplication settings and counters. A change of the settings drops all records. Not for format 1.
    ///
    /// # Panics
    /// Unless [`Idmp::is_valid`].
    pub fn set_idmp(&mut self, idmp: Idmp) {
        self.log_mut().set_idmp(idmp);
    }

    /// Appends a deduplication record, and drops the producer's oldest if it has too many. The counters stay.
    /// False if the producer has a record of that iid, even an expired one. Not for format 1.
    pub fn record_idmp(&mut self, producer: &[u8], iid: &[u8], id: StreamId) -> bool {
        self.log_mut().record_idmp(producer, iid, id)
    }

    /// Drops a producer's record of that iid, if it has one, and all its earlier records.
    pub fn forget_idmp(&mut self, producer: &[u8], iid: &[u8]) {
        self.log_mut().forget_idmp(producer, iid);
    }

    /// Frees all expired records of one producer, and a bounded number of the others'.
    pub fn expire_idmp(&mut self, producer: Option<&[u8]>, now: Timestamp) {
        if self.log.has_producers() {
            self.log_mut().expire_idmp(producer, now);
        }
    }
}

impl Keyspace {
    /// The stream at a key; none if it is absent at `now`.
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn stream(
        &self,
        db: Db,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<Stream<'_>>, WrongKind> {
        let entry = self.collection(db, key, Kind::Stream, now)?;
        Ok(entry.map(|entry| {
            entry.touch(now);
            Stream::of(entry)
        }))
    }

    /// Changes the stream at a key; none if it is absent and left so. One that is made stays, whatever is done
    /// with it: a stream may be without entries. Whoever may find nothing to change looks first, with
    /// [`Keyspace::stream`].
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn change_stream<R>(
        &mut self,
        db: Db,
        key: &[u8],
        absent: Absent,
        change: impl FnOnce(&mut StreamMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        self.change_collection(db, key, Kind::Stream, absent, |mut value| {
            change(&mut StreamMut::of(&mut value))
        })
    }

    /// Changes the groups, counters or deduplication state of an existing stream. From format 2 on, WATCH does not
    /// see such a change. Format 2 achieves that by keeping the key's version, which hides it from validation too.
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn change_stream_metadata<R>(
        &mut self,
        db: Db,
        key: &[u8],
        change: impl FnOnce(&mut StreamMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let watched = self.entry(db, key).map(watched_version);
        let (format, version) = (self.format(), self.versions.next());
        let result = self.change_stream(db, key, Absent::Leave, |stream| {
            if format.has(Feature::ExactVersions) {
                stream.log_mut().hidden = watched.map(|watched| HiddenChange { version, watched });
            }
            change(stream)
        })?;
        let keeps_version =
            format.has(Feature::CorrectedStreams) && format.lacks(Feature::ExactVersions);
        if let Some(version) = watched.filter(|_| keeps_version) {
            let (place, hasher) = (self.place(key), self.hasher);
            let spot = self.find_live(db, place, key).expect("streams stay");
            let database = self.database_mut(db);
            database.update(hasher, place, spot, |item| item.set_version(version));
        }
        Ok(result)
    }

    /// Builds a stream and puts it in the place of what the key holds, whatever that is. If `build` fails, nothing
    /// is changed.
    ///
    /// # Errors
    /// That of `build`.
    pub fn put_stream<E>(
        &mut self,
        db: Db,
        key: &[u8],
        expires_at: Option<Timestamp>,
        build: impl FnOnce(&mut StreamMut<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.put_collection(db, key, Kind::Stream, expires_at, |mut value| {
            build(&mut StreamMut::of(&mut value))
        })
    }
}
