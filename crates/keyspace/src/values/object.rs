//! Values that are too large, or grow too often, to be stored inline in their entry.
//!
//! A value that consists of parts (see [`Object::has_parts`]) shares them copy-on-write. A clone, for a snapshot or for COPY, costs time
//! and memory proportional to the number of parts, and a later change copies only the part that it touches. Snapshots store such values as
//! pieces of bounded size.

use base::defrag::{Defrag, Walk};
use base::{Timestamp, varint};

use crate::allocation::size_class;
use crate::codec::{decode_length, decode_number, encode_length, take};
use crate::disk::{Open, PartedValue, RunWriter, STUB_BYTES};
use crate::tables::buckets::Bucket;
use crate::tables::deadlines::FIELD_EXPIRY_MAX;
use crate::tables::hasher::Hasher;
use crate::values::elements::Elements;
use crate::values::extension::Extension;
use crate::values::kind::{Encoding, Kind};
use crate::values::members::Members;
use crate::values::ranking::Ranking;
use crate::values::stream_log::StreamLog;

/// A value in its own allocation.
#[derive(Clone)]
pub(crate) enum Object {
    String(Vec<u8>),
    /// A packed collection or an intset, in the same layout as inline.
    Packed(Vec<u8>),
    /// A hash, or a set with empty values.
    Members(Members),
    SortedSet(Box<Ranking>),
    List(Elements),
    Stream(Box<StreamLog>),
    Extension(Extension),
}

// The expiry index in `Members` must not push `Object`, and with it every other variant, into a larger allocation.
const _: () = assert!(size_class(size_of::<Object>()) == 64);

/// A collection that uses more memory than this is freed off the request path.
const FREED_AT_ONCE_BYTES: usize = 64 << 10;

/// A longer string or packed collection is freed off the request path.
pub(crate) const RUN_FREED_AT_ONCE_BYTES: usize = 4 << 20;

/// The position of the next piece in an object with parts. Each object type defines the two numbers; the start is (0, 0).
pub(crate) type Progress = (usize, usize);

impl Object {
    /// An empty object with parts; `None` if this kind and encoding have no parts.
    pub(crate) fn with_parts(kind: Kind, encoding: Encoding) -> Option<Object> {
        match (kind, encoding) {
            (Kind::Hash | Kind::Set, Encoding::Hashtable) => {
                Some(Object::Members(Members::default()))
            }
            (Kind::Hash, Encoding::HashtableEx) => {
                Some(Object::Members(Members::default().with_expiries()))
            }
            (Kind::SortedSet, Encoding::Skiplist) => Some(Object::SortedSet(Box::default())),
            (Kind::List, Encoding::Quicklist) => Some(Object::List(Elements::default())),
            (Kind::Stream, Encoding::Stream) => Some(Object::Stream(Box::default())),
            (Kind::Extension, Encoding::Raw) => Some(Object::Extension(Extension::default())),
            _ => None,
        }
    }

    /// Whether the object consists of parts.
    pub(crate) fn has_parts(&self) -> bool {
        !matches!(self, Object::String(_) | Object::Packed(_))
    }

    /// The size of the parts, as memory budgets count it; 0 for a string or packed collection.
    pub(crate) fn parts_bytes(&self) -> usize {
        match self {
            Object::String(_) | Object::Packed(_) => 0,
            Object::Members(members) => members.data_bytes(),
            Object::SortedSet(ranking) => ranking.data_bytes(),
            Object::List(elements) => elements.data_bytes(),
            Object::Stream(log) => log.data_bytes(),
            Object::Extension(it) => it.0.as_ref().map_or(0, |it| 64 + it.data_bytes()),
        }
    }

    /// How much of [`Object::parts_bytes`] a list or stream frees by spilling. Memory budgets count it, so the formula is part of the log
    /// format: with another one, replaying a log could give other results.
    pub(crate) fn spillable_parts_bytes(&self) -> usize {
        /// Subtracted for the first and last part, which stay in memory if they are small.
        const ENDS_BYTES: usize = 256;
        let (count, bytes) = match self {
            Object::List(elements) => (elements.parts_len(), elements.run_bytes),
            Object::Stream(log) => (log.nodes_len(), log.run_bytes),
            _ => return 0,
        };
        bytes.saturating_sub(ENDS_BYTES + STUB_BYTES * count)
    }

    /// About how much of [`Object::spillable_parts_bytes`] is on disk.
    #[inline]
    pub(crate) fn cold_parts_bytes(&self) -> usize {
        let sums = self.parted().map(|it| it.cold().sums()).unwrap_or_default();
        sums.disk_bytes.saturating_sub(STUB_BYTES * sums.count)
    }

    /// The object as a [`PartedValue`] value, if it spills by parts.
    #[inline]
    pub(crate) fn parted(&self) -> Option<&dyn PartedValue> {
        match self {
            Object::List(elements) => Some(elements),
            Object::Stream(log) => Some(&**log),
            _ => None,
        }
    }

    pub(crate) fn parted_mut(&mut self) -> Option<&mut dyn PartedValue> {
        match self {
            Object::List(elements) => Some(elements),
            Object::Stream(log) => Some(&mut **log),
            _ => None,
        }
    }

    /// Whether freeing the object would noticeably delay other requests.
    pub(crate) fn is_large(&self) -> bool {
        let most = if self.has_parts() {
            FREED_AT_ONCE_BYTES
        } else {
            RUN_FREED_AT_ONCE_BYTES
        };
        self.memory_bytes() > most
    }

    /// The memory of the object, computed in constant time. Shared parts count in full.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_class(size_of::<Object>())
            + match self {
                Object::String(bytes) | Object::Packed(bytes) => size_class(bytes.capacity()),
                Object::Members(members) => members.memory_bytes(),
                Object::SortedSet(ranking) => {
                    size_class(size_of::<Ranking>()) + ranking.memory_bytes()
                }
                Object::List(elements) => elements.memory_bytes(),
                Object::Stream(log) => log.memory_bytes(),
                Object::Extension(it) => it.0.as_ref().map_or(0, |it| it.memory_bytes()),
            }
    }

    /// Appends at least one element, starting at `from`, until `out` reaches `until` bytes. Returns the start of the next piece, or `None`
    /// at the end. Piece boundaries depend on the content alone.
    ///
    /// # Panics
    /// If the object has no parts.
    pub(crate) fn write_piece(
        &self,
        from: Progress,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        self.write_piece_as(&mut RunWriter::plain(), from, until, out)
    }

    /// Like [`Object::write_piece`], with a custom writer for the parts of a list or stream.
    pub(crate) fn write_piece_as(
        &self,
        runs: &mut RunWriter<'_>,
        from: Progress,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        runs.omitted_bytes = 0;
        match self {
            Object::String(_) | Object::Packed(_) => {
                unreachable!("only a value with parts has pieces")
            }
            Object::Members(members) => {
                let mut written = false;
                for (place, member) in members.iter_from(from) {
                    if written && out.len() >= until {
                        return Some(place);
                    }
                    let (key, value) = (member.key(), member.value());
                    encode_length(key.len(), out);
                    encode_length(value.len(), out);
                    out.extend_from_slice(key);
                    out.extend_from_slice(value);
                    if members.has_expiries() {
                        varint::put(out, member.expires_at().map_or(0, Timestamp::millis));
                    }
                    written = true;
                }
                None
            }
            Object::SortedSet(ranking) => {
                let len = ranking.len();
                for (rank, item) in (from.0..len).zip(ranking.order().range(from.0..len)) {
                    if rank > from.0 && out.len() >= until {
                        return Some((rank, 0));
                    }
                    let member = item.scored.member();
                    encode_length(member.len(), out);
                    out.extend_from_slice(&item.score.to_le_bytes());
                    out.extend_from_slice(member);
                }
                None
            }
            Object::List(elements) => elements.write_piece(runs, from, until, out),
            Object::Stream(log) => log.write_piece(runs, from, until, out),
            Object::Extension(it) => it.write_piece(from, until, out),
        }
    }

    /// Adds the elements of the next piece. The error describes the malformation.
    pub(crate) fn read_piece(&mut self, hasher: Hasher, piece: &[u8]) -> Result<(), &'static str> {
        self.read_stored_piece(hasher, piece, &mut |_| None)
    }

    /// Like [`Object::read_piece`], for a piece that may hold stubs: references to parts on disk, whose segment files `open` opens.
    pub(crate) fn read_stored_piece(
        &mut self,
        hasher: Hasher,
        mut piece: &[u8],
        open: &mut Open<'_>,
    ) -> Result<(), &'static str> {
        match self {
            Object::String(_) | Object::Packed(_) => Err("only what has parts is parted"),
            Object::Members(members) => {
                while !piece.is_empty() {
                    let key_len = decode_length(&mut piece)?;
                    let value_len = decode_length(&mut piece)?;
                    let key = take(&mut piece, key_len)?;
                    let value = take(&mut piece, value_len)?;
                    let millis = match members.has_expiries() {
                        true => decode_number(&mut piece)?,
                        false => 0,
                    };
                    if millis > FIELD_EXPIRY_MAX.millis() {
                        return Err("a field expiry is out of range");
                    }
                    let expires_at = (millis > 0).then(|| Timestamp::from_millis(millis));
                    if members.set(hasher, key, value, |_| expires_at).is_some() {
                        return Err("duplicate element");
                    }
                }
                Ok(())
            }
            Object::SortedSet(ranking) => {
                while !piece.is_empty() {
                    let member_len = decode_length(&mut piece)?;
                    let score = take(&mut piece, size_of::<f64>())?;
                    let score = f64::from_le_bytes(score.try_into().expect("the length is so"));
                    let member = take(&mut piece, member_len)?;
                    if score.is_nan() {
                        return Err("a score is not a number");
                    }
                    if !ranking.push(hasher, score, member) {
                        return Err("members are not in the order of their scores");
                    }
                }
                Ok(())
            }
            Object::List(elements) => elements.read_piece(piece, open),
            Object::Stream(log) => log.read_piece(piece, open),
            Object::Extension(it) => it.read_piece(piece),
        }
    }

    /// Guesses which of the two arguments after a command's key names an element; `None` unless the object is a table. For a sorted set
    /// it is the second argument if there is one, because in `ZADD` and `ZINCRBY` a score comes first.
    pub(crate) fn likely_element<'a>(&self, next: [&'a [u8]; 2]) -> Option<&'a [u8]> {
        match self {
            Object::Members(_) => Some(next[0]),
            Object::SortedSet(_) if next[1].is_empty() => Some(next[0]),
            Object::SortedSet(_) => Some(next[1]),
            _ => None,
        }
    }

    /// Prefetches the first buckets that a search for `hash` probes.
    pub(crate) fn prefetch_home(&self, hash: u64) {
        match self {
            Object::Members(members) => members.table().prefetch_home(hash),
            Object::SortedSet(ranking) => ranking.table().prefetch_home(hash),
            _ => {}
        }
    }

    /// Prefetches the element with this hash.
    pub(crate) fn prefetch_element(&self, hash: u64) {
        match self {
            Object::Members(members) => members.table().prefetch_candidate(hash),
            Object::SortedSet(ranking) => ranking.table().prefetch_candidate(hash),
            _ => {}
        }
    }

    /// Whether the collection has no elements, in which case its key is removed. Always false for a stream, which may be empty.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Object::String(_) | Object::Packed(_) | Object::Stream(_) => false,
            Object::Members(members) => members.len() == 0,
            Object::SortedSet(ranking) => ranking.len() == 0,
            Object::List(elements) => elements.len() == 0,
            Object::Extension(it) => it.0.as_ref().is_none_or(|it| it.is_vacant()),
        }
    }

    /// Asserts the invariants of the object's representation.
    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        match self {
            Object::String(_) | Object::Packed(_) | Object::Extension(_) => {}
            Object::Members(members) => members.check(hasher),
            Object::SortedSet(ranking) => ranking.check(hasher),
            Object::List(elements) => elements.check(),
            Object::Stream(log) => log.check(),
        }
    }
}

impl Defrag for Object {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match self {
            Object::String(bytes) | Object::Packed(bytes) => bytes.defrag(walk),
            Object::Members(members) => members.defrag(walk),
            Object::SortedSet(ranking) => ranking.defrag(walk),
            Object::List(elements) => elements.defrag(walk),
            Object::Stream(log) => log.defrag(walk),
            Object::Extension(it) => it.0.defrag(walk),
        }
    }
}
