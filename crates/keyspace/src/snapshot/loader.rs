//! Building a shard's state from a snapshot.
//!
//! A snapshot is a sequence of checksummed *slices*, and a large value is split into *pieces*, one per slice; `snapshot_format`
//! describes both. A *cold* value is stored as a reference into a segment file on disk.

use std::sync::Arc;

use base::{Db, Slot};

use crate::disk::{Extent, Segment, SegmentId, Store, Tier, take_damage};
use crate::entry::{Item, Stub};
use crate::imports::Imports;
use crate::messages::MessageMarks;
use crate::ownership::SlotOwnership;
use crate::recent_replies::RecentReplies;
use crate::settings::Settings;
use crate::snapshot_format::{
    COLD, COLD_STAGED, CRC_BYTES, END, GRAPH, HISTORY, IMPORTS, KEPT, LOCKS, MAGIC, MESSAGES,
    MIN_ENTRY_BYTES, OPTIONAL, PIECE, RECENT_REPLIES, REPLIES, REWRITES, Record, SET_BACK,
    SETTINGS, SHARE, STAGED, SliceHeader, StreamHeader, TEXT, VERSION, VERSIONS, WALK,
    decode_entry, decode_head, head_of,
};
use crate::state::ShardState;
use crate::tables::buckets::Bucket;
use crate::values::kind::{Encoding, Kind};
use crate::values::loading::{LoadSpiller, plain_pieces};
use crate::values::object::Object;
use crate::versions::Versions;

/// Why a snapshot could not be loaded. Offsets are relative to its first byte.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The magic bytes are missing.
    #[error("not a keyspace snapshot")]
    NotASnapshot,
    /// The snapshot's format version is not supported.
    #[error("the snapshot is of format {found}, this program reads format {}: start a newer version of Piccolo on this node", VERSION.0)]
    Version {
        /// The snapshot's major version.
        found: u16,
    },
    /// The bytes before `offset` do not match their checksum.
    #[error("the snapshot is damaged: the checksum at byte {offset} does not match")]
    Checksum {
        /// The offset of the checksum.
        offset: u64,
    },
    /// The checksum matches but the content is invalid, which indicates a bug in the writer.
    #[error("the snapshot is malformed at byte {offset}: {what}")]
    Malformed {
        /// The offset of the slice or entry.
        offset: u64,
        /// A description of the problem.
        what: &'static str,
    },
    /// The snapshot ends early.
    #[error("the snapshot ends early, after {offset} bytes")]
    Truncated {
        /// The number of bytes received.
        offset: u64,
    },
    /// A cold value could not be read, or a value could not be spilled.
    #[error("cannot use the values on disk: {0}")]
    Tier(String),
    /// The state does not fit in memory; see [`Store::admit`].
    #[error("this node cannot hold the data: {0}")]
    TooLarge(String),
    /// Bytes follow the end of the snapshot.
    #[error("the snapshot ends at byte {offset}, but more bytes follow")]
    TrailingBytes {
        /// The offset of the snapshot's end.
        offset: u64,
    },
}

/// The kinds of the slices that come before all entries, each once.
const FIRST: [u8; 2] = [VERSIONS, SETTINGS];

/// Builds a shard's state from a snapshot, which may arrive in chunks of any size. Buffers at most one incomplete slice, and never
/// allocates for a declared length before the bytes arrive.
#[derive(Default)]
pub struct SnapshotLoader {
    /// The received bytes that are not parsed yet.
    buffer: Vec<u8>,
    /// The number of buffered bytes needed before parsing can continue.
    needed: usize,
    /// The snapshot offset of the buffer's first byte.
    offset: u64,
    crc: u32,
    /// Set once the header has been read.
    state: Option<ShardState>,
    entries: u64,
    /// The slot and database of the last `WALK` slice, and the hash of its last entry. Used to check that the entries of this kind of
    /// slice ascend by slot, database and hash.
    last: Option<(u16, u8, u64)>,
    /// The entry whose pieces are being read, with its database.
    open: Option<(u8, Item)>,
    spiller: LoadSpiller,
    /// The number of [`FIRST`] slices read so far.
    first: usize,
    ended: bool,
    store: Option<Arc<dyn Store>>,
    failed: Option<SnapshotError>,
}

impl SnapshotLoader {
    /// A loader that has received nothing.
    pub fn new() -> SnapshotLoader {
        SnapshotLoader::default()
    }

    /// A loader that finds cold values in `store`, and spills to it when memory is short.
    pub fn with_store(store: Option<Arc<dyn Store>>) -> SnapshotLoader {
        SnapshotLoader {
            store,
            ..SnapshotLoader::default()
        }
    }

    /// Loads the next chunk of the snapshot.
    ///
    /// # Errors
    /// If the bytes are not a valid snapshot. All later calls return the same error.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let fed = if self.buffer.is_empty() {
            self.consume(chunk)
                .map(|used| self.buffer.extend_from_slice(&chunk[used..]))
        } else {
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.extend_from_slice(chunk);
            self.consume(&buffer).map(|used| {
                buffer.drain(..used);
                self.buffer = buffer;
            })
        };
        fed.inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// The state loaded so far.
    pub fn partial(&self) -> Option<&ShardState> {
        self.state.as_ref()
    }

    /// Returns the state after the whole snapshot has been fed.
    ///
    /// # Errors
    /// If the snapshot is incomplete, or feeding failed.
    pub fn finish(self) -> Result<ShardState, SnapshotError> {
        let received = self.offset + self.buffer.len() as u64;
        match (self.failed, self.state) {
            (Some(error), _) => Err(error),
            (None, Some(state)) if self.ended => Ok(state),
            _ => Err(SnapshotError::Truncated { offset: received }),
        }
    }

    /// The capacity of the buffer.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Parses all complete parts at the start of `bytes`, and returns the number of bytes consumed.
    fn consume(&mut self, bytes: &[u8]) -> Result<usize, SnapshotError> {
        let mut used = 0;
        loop {
            let rest = &bytes[used..];
            if self.ended && !rest.is_empty() {
                return Err(SnapshotError::TrailingBytes {
                    offset: self.offset,
                });
            }
            if rest.len() < self.needed || self.ended {
                return Ok(used);
            }
            let taken = match &self.state {
                None => self.stream_header(rest)?,
                Some(_) => self.slice(rest)?,
            };
            let Some(taken) = taken else { return Ok(used) };
            used += taken;
            self.offset += taken as u64;
            self.needed = 0;
        }
    }

    /// Returns the `len` bytes at offset `at`, after verifying the CRC that follows them; `None` if that CRC has not arrived yet.
    fn checked<'b>(
        &mut self,
        bytes: &'b [u8],
        at: usize,
        len: usize,
    ) -> Result<Option<&'b [u8]>, SnapshotError> {
        let needed = at + len + CRC_BYTES;
        if bytes.len() < needed {
            self.needed = needed;
            return Ok(None);
        }
        let (part, crc) = (&bytes[at..at + len], &bytes[at + len..needed]);
        let expected = base::crc32c_append(self.crc, part);
        if crc != expected.to_le_bytes() {
            return Err(SnapshotError::Checksum {
                offset: self.offset + (at + len) as u64,
            });
        }
        self.crc = expected;
        Ok(Some(part))
    }

    fn stream_header(&mut self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        let magic = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            return Err(SnapshotError::NotASnapshot);
        }
        let Some(header) = self.checked(bytes, 0, StreamHeader::BYTES)? else {
            return Ok(None);
        };
        let header = header.try_into().expect("the header has that length");
        let header = StreamHeader::decode(header);
        if header.version.0 != VERSION.0 {
            return Err(SnapshotError::Version {
                found: header.version.0,
            });
        }
        let mut state = ShardState::new(header.hash_seed);
        state.set_stamp(header.stamp);
        state.loaded_at = header.stamp;
        state.tier.store = self.store.take();
        self.state = Some(state);
        Ok(Some(StreamHeader::BYTES + CRC_BYTES))
    }

    fn slice(&mut self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        let before = self.crc;
        let Some(header) = self.checked(bytes, 0, SliceHeader::BYTES)? else {
            return Ok(None);
        };
        let header = header.try_into().expect("the header has that length");
        let header = SliceHeader::decode(header);
        if header.kind == END {
            if self.first < FIRST.len() {
                return Err(self.malformed("versions or settings are missing"));
            }
            if self.open.is_some() {
                return Err(self.malformed("an entry lacks its last fragment"));
            }
            if (header.db, header.slot, header.entries()) != (0, 0, self.entries) {
                return Err(self.malformed("the trailer has the wrong entry count"));
            }
            let state = self.state();
            state.reserved_bytes = state.locks.holders().map(|it| it.reserved_bytes).sum();
            self.ended = true;
            return Ok(Some(SliceHeader::BYTES + CRC_BYTES));
        }
        let body_at = SliceHeader::BYTES + CRC_BYTES;
        let body_bytes = header.body_bytes as usize;
        let Some(body) = self.checked(bytes, body_at, body_bytes)? else {
            // The body is incomplete. The next call parses the header again, so undo the header's contribution to the running CRC.
            self.crc = before;
            return Ok(None);
        };
        // Optional slices of a later minor version may appear anywhere.
        let is_known = header.kind < OPTIONAL;
        let is_first = FIRST.contains(&header.kind);
        let due = FIRST.get(self.first);
        if is_known && due.is_some_and(|due| *due != header.kind) || due.is_none() && is_first {
            return Err(self.malformed("versions and settings are repeated or out of order"));
        }
        match header.kind {
            COLD => self.load_cold(header, body)?,
            COLD_STAGED => self.load_cold_page(body)?,
            PIECE => self.load_piece(header, body)?,
            VERSIONS | SETTINGS | SHARE | IMPORTS | MESSAGES | SET_BACK | LOCKS | REPLIES
            | STAGED | TEXT | HISTORY | REWRITES | RECENT_REPLIES => {
                let loaded = load_part(self.state(), header, body);
                loaded.map_err(|what| self.malformed(what))?;
                self.first += usize::from(is_first);
            }
            GRAPH => self.state().indexes.load_graph(body),
            OPTIONAL.. => {}
            _ => self.load(header, body, self.offset + body_at as u64)?,
        }
        let open_bytes = self
            .open
            .as_ref()
            .map_or(0, |it| it.1.occupied().allocated_bytes());
        if let Some(store) = self.state().tier.store.clone() {
            // Spill values if memory is short. Ignore a failure, such as a full disk: `admit` below checks whether the state still fits
            // in memory.
            self.state().relieve_to(&*store, open_bytes).ok();
        }
        admit(self.state(), open_bytes)?;
        Ok(Some(body_at + body_bytes + CRC_BYTES))
    }

    fn state(&mut self) -> &mut ShardState {
        self.state.as_mut().expect("slices follow the header")
    }

    fn malformed(&self, what: &'static str) -> SnapshotError {
        SnapshotError::Malformed {
            offset: self.offset,
            what,
        }
    }

    fn load(
        &mut self,
        header: SliceHeader,
        body: &[u8],
        body_offset: u64,
    ) -> Result<(), SnapshotError> {
        if self.open.is_some() {
            return Err(self.malformed("an entry lacks its last fragment"));
        }
        let db = Db::new(header.db);
        let slot = match header.kind {
            WALK if usize::from(header.slot) < Slot::COUNT => Some(Slot::new(header.slot)),
            KEPT if header.slot == 0 => None,
            WALK | KEPT => return Err(self.malformed("no such slot")),
            _ => return Err(self.malformed("unknown slice type")),
        };
        let count = header.count as usize;
        if count == 0 || body.len() / MIN_ENTRY_BYTES < count {
            return Err(self.malformed("a slice is too short for its entries"));
        }
        let mut least_hash = 0;
        if slot.is_some() {
            let (last_slot, last_db, last_hash) = self.last.unwrap_or((0, 0, 0));
            if (header.slot, header.db) < (last_slot, last_db) {
                return Err(self.malformed("slices are out of order"));
            }
            if (header.slot, header.db) == (last_slot, last_db) {
                least_hash = last_hash;
            }
        }
        let state = self.state.as_mut().expect("slices follow the header");
        let hasher = state.hasher;
        let accessed = state.first_access();
        let database = state.database_mut(db);
        if let Some(slot) = slot {
            database.reserve(slot, count);
        }
        let mut rest = body;
        for _ in 0..count {
            let offset = body_offset + (body.len() - rest.len()) as u64;
            let malformed = |what| SnapshotError::Malformed { offset, what };
            let (stored, value) = decode_entry(&mut rest).map_err(malformed)?;
            let place = hasher.place(stored.key);
            if let Some(slot) = slot {
                if place.slot != slot {
                    return Err(malformed("an entry is in the wrong slot"));
                }
                if place.hash < least_hash {
                    return Err(malformed("entries are out of order"));
                }
                least_hash = place.hash;
            }
            let Err(spot) = database.find(hasher, place, stored.key) else {
                return Err(malformed("duplicate key"));
            };
            let head = head_of(&stored, accessed);
            let item = if head.kind == Kind::String {
                Item::string(&head, value)
            } else {
                Item::packed(&head, value)
            };
            database.insert(hasher, place, spot, item);
        }
        if !rest.is_empty() {
            return Err(self.malformed("a slice is longer than its entries"));
        }
        self.entries += u64::from(header.count);
        if slot.is_some() {
            self.last = Some((header.slot, header.db, least_hash));
        }
        Ok(())
    }

    fn load_cold(&mut self, header: SliceHeader, mut body: &[u8]) -> Result<(), SnapshotError> {
        let offset = self.offset;
        let malformed = |what| SnapshotError::Malformed { offset, what };
        if self.open.is_some() {
            return Err(malformed("an entry lacks its last fragment"));
        }
        let state = self.state();
        let (hasher, accessed) = (state.hasher, state.first_access());
        let stays_cold = (state.tier.store.as_ref()).is_some_and(|it| it.min_bytes().is_some());
        for _ in 0..header.count {
            let head = head_of(&decode_head(&mut body).map_err(malformed)?, accessed);
            let mut missing = None;
            let mut open = |id| {
                open_segment(&mut state.tier, id)
                    .map_err(|it| missing = Some(it))
                    .ok()
            };
            let stub = Stub::decode(&mut body, &head, hasher, &mut open);
            let mut item = Item::cold(
                &head,
                stub.map_err(|what| missing.unwrap_or(malformed(what)))?,
            );
            if !stays_cold {
                admit(state, item.occupied().data_bytes())?;
            }
            if !stays_cold && !item.thaw() {
                return Err(SnapshotError::Tier(
                    take_damage().map(|it| it.cause).unwrap_or_default(),
                ));
            }
            let (place, database) = (
                hasher.place(head.key),
                state.database_mut(Db::new(header.db)),
            );
            let Err(spot) = database.find(hasher, place, head.key) else {
                return Err(malformed("duplicate key"));
            };
            database.insert(hasher, place, spot, item);
        }
        self.entries += u64::from(header.count);
        (body.is_empty().then_some(())).ok_or(malformed("a slice is longer than its entries"))
    }

    /// Adds a piece to a value. If tiering is off, parts that the piece references on disk are loaded into memory. If it is on and
    /// memory is short, parts in memory are spilled.
    fn read_piece(
        &mut self,
        object: &mut Object,
        encoding: Encoding,
        piece: &[u8],
    ) -> Result<(), SnapshotError> {
        let state = self.state();
        let (hasher, store, mut failure) = (state.hasher, state.tier.store.clone(), None);
        let open = &mut |id| {
            open_segment(&mut state.tier, id)
                .map_err(|it| failure = Some(it))
                .ok()
        };
        let mut read = Ok(());
        if store.as_ref().is_some_and(|it| it.min_bytes().is_none()) {
            let add =
                &mut |piece: &[u8], _| read = read.and_then(|()| object.read_piece(hasher, piece));
            read = plain_pieces(encoding, piece, open, add).and(read);
            failure = failure.or(take_damage().map(|it| SnapshotError::Tier(it.cause)));
        } else {
            read = object.read_stored_piece(hasher, piece, open);
        }
        read.map_err(|what| failure.unwrap_or(self.malformed(what)))?;
        let Some(store) = store else { return Ok(()) };
        let other_bytes = self.state().memory_used();
        // Ignore a spill failure: the caller checks whether the value fits in memory.
        self.spiller.relieve(object, &*store, other_bytes).ok();
        Ok(())
    }

    fn load_cold_page(&mut self, mut body: &[u8]) -> Result<(), SnapshotError> {
        let mut failure = self.malformed("a cold page is malformed");
        let state = self.state();
        let mut open = |id| {
            open_segment(&mut state.tier, id)
                .map_err(|it| failure = it)
                .ok()
        };
        let extent = Extent::decode(&mut body, &mut open).ok();
        let extent = extent.filter(|_| body.is_empty()).ok_or(failure)?;
        let record = match state.tier.store.as_ref().and_then(|it| it.min_bytes()) {
            Some(_) => Ok(Record::Cold(extent)),
            None => extent.read().map(|page| Record::Hot(page.into())),
        };
        (state.staging).push(record.map_err(|it| SnapshotError::Tier(it.to_string()))?);
        Ok(())
    }

    /// Loads one piece of an entry whose value consists of parts.
    fn load_piece(&mut self, header: SliceHeader, body: &[u8]) -> Result<(), SnapshotError> {
        let db = Db::new(header.db);
        if header.slot != 0 || header.count > 1 {
            return Err(self.malformed("a fragment has an unexpected slot or count"));
        }
        let mut rest = body;
        let state = self.state();
        let (hasher, accessed) = (state.hasher, state.first_access());
        let (open_db, mut item) = match self.open.take() {
            Some(open) => open,
            None => {
                let stored = decode_head(&mut rest).map_err(|what| self.malformed(what))?;
                let object = Object::with_parts(stored.kind, stored.encoding)
                    .ok_or_else(|| self.malformed("this encoding cannot be fragmented"))?;
                let item = Item::boxed(&head_of(&stored, accessed), object);
                self.spiller = LoadSpiller::default();
                (header.db, item)
            }
        };
        if open_db != header.db {
            return Err(
                self.malformed("a fragment belongs to a different database than the previous one")
            );
        }
        let encoding = item.occupied().encoding();
        let object = item.object_mut().expect("a value with parts is an object");
        self.read_piece(object, encoding, rest)?;
        if header.count == 0 {
            self.open = Some((open_db, item));
            return Ok(());
        }
        if object.is_empty() {
            return Err(self.malformed("a collection is empty"));
        }
        let place = hasher.place(item.key());
        let database = self.state().database_mut(db);
        let Err(spot) = database.find(hasher, place, item.key()) else {
            return Err(self.malformed("duplicate key"));
        };
        database.insert(hasher, place, spot, item);
        self.entries += 1;
        Ok(())
    }
}

fn admit(state: &ShardState, more_bytes: usize) -> Result<(), SnapshotError> {
    let admitted =
        (state.tier.store.as_ref()).map_or(Ok(()), |it| it.admit(state.memory_used() + more_bytes));
    admitted.map_err(|error| SnapshotError::TooLarge(error.to_string()))
}

/// Opens a segment, and adds it to the segments that the snapshot references.
fn open_segment(tier: &mut Tier, id: SegmentId) -> Result<Arc<Segment>, SnapshotError> {
    if let Some(segment) = tier.snapshot_segments.get(&id) {
        return Ok(Arc::clone(segment));
    }
    let opened =
        (tier.store.as_ref()).map_or(Err(std::io::ErrorKind::NotFound.into()), |it| it.open(id));
    let segment = opened.map_err(|it| SnapshotError::Tier(format!("segment {id:016x}: {it}")))?;
    tier.snapshot_segments.insert(id, Arc::clone(&segment));
    Ok(segment)
}

/// Loads a slice that holds no keys.
fn load_part(state: &mut ShardState, header: SliceHeader, body: &[u8]) -> Result<(), &'static str> {
    let is_odd =
        (header.db, header.slot) != (0, 0) || header.count > u32::from(header.kind == SETTINGS);
    match header.kind {
        VERSIONS | SETTINGS if is_odd => {
            return Err("versions or settings have an unexpected position or count");
        }
        VERSIONS => state.versions = Versions::decode(body)?,
        SETTINGS => {
            state.set_settings(Settings::decode(body)?);
            state.full = header.count == 1;
        }
        SHARE => state.slots = SlotOwnership::decode(body)?,
        MESSAGES => {
            state.messages = MessageMarks::decode(body).or(Err("malformed message marks"))?;
        }
        SET_BACK => {
            state.set_back_ms = u64::from_le_bytes(body.try_into().or(Err("malformed time"))?);
        }
        REWRITES => {
            state.rewrites = crate::disk::Rewrites::decode(body).ok_or("malformed rewrites")?;
        }
        RECENT_REPLIES => {
            state.recent_replies = RecentReplies::decode(body).ok_or("malformed reply sizes")?;
        }
        HISTORY => {
            state.history = u64::from_le_bytes(body.try_into().or(Err("malformed history"))?);
        }
        // This slice also holds the guards that detect other clients' writes to imported keys. They are a field of `versions`, which the
        // `VERSIONS` slice replaces as a whole. That slice comes earlier, so it cannot overwrite them.
        IMPORTS => {
            (state.imports, state.keyspace.versions.guards) =
                Imports::decode(body).or(Err("malformed imports"))?;
        }
        LOCKS => state.locks.load(body).ok_or("malformed locks")?,
        REPLIES => {
            let mut replies = body;
            let id =
                crate::locks::TransactionId::decode(&mut replies).ok_or("malformed replies")?;
            state.kept_replies.insert(id, replies.to_vec());
        }
        STAGED => {
            state.staging.push(Record::Hot(body.into()));
            state.staging.spill(&state.keyspace.tier);
        }
        _ => state.scripts.load(body)?,
    }
    Ok(())
}
