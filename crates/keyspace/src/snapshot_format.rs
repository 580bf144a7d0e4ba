//! The byte format of a snapshot.
//!
//! A snapshot is a [`StreamHeader`], a sequence of slices, and an end marker. Each slice is a [`SliceHeader`], a body of entries and a CRC.
//! All numbers are little-endian. Each CRC (CRC32C) covers all preceding bytes of the snapshot except earlier CRCs, so omitted, repeated or
//! reordered slices are detected.
//!
//! The writer *walks* over all keys while writes continue. Its [`WALK`] slices come in ascending (slot, database) order, and their
//! entries in (hash, key) order. A slice ends after the entry that reaches [`SLICE_BYTES`], and the next slice continues the slot.
//! Without concurrent writes, all entries come in this order and the bytes are a function of the state. [`KEPT`] slices hold, in no
//! order, the old values of entries that were changed or removed before the walk reached them. Consecutive [`PIECE`] slices hold one
//! entry whose value consists of parts; they appear where the walk reaches that entry. No key appears twice.
//!
//! Apart from [`HISTORY`], the first slice is [`VERSIONS`], with the state of [`crate::versions`]. The second is [`SETTINGS`], with the
//! encoded [`crate::settings`]; its count is 1 if the shard is out of memory, and otherwise 0. Each [`TEXT`] slice holds one record of
//! [`crate::scripts`]. A [`SHARE`] slice identifies the shard, if there are several. Each [`LOCKS`] slice holds one record of
//! [`crate::locks`]. [`REPLIES`] slices can differ between replicas.
//!
//! Unknown slice kinds from [`OPTIONAL`] up come from later minor versions and are skipped. An unknown lower kind is an error, so adding
//! one needs a new major version.
//!
//! An entry is:
//!
//! | bytes | what |
//! | --- | --- |
//! | 1 | bits 0 to 3 the encoding, bits 4 to 6 the kind, by their numbers; bit 7 whether it expires |
//! | 8 | `expires_at` in ms, if it expires |
//! | 4 | the version |
//! | 1 to 5 | the key's length, LEB128, the shortest form |
//! | 1 to 5 | the value's length, likewise |
//! | | the key, the value: the bytes of a string, or a packed collection in its in-memory layout |
//!
//! The first piece starts with the same fields, without the value and its length. The elements follow in the object's own encoding, and a
//! piece ends after the element that brings it to [`SLICE_BYTES`]. The last piece has a count of 1, and the others 0. In a large hash whose
//! fields may expire, each value is followed by its expiry in ms as LEB128, or 0 for none.

use std::sync::Arc;

use base::Timestamp;

use crate::access::Access;
use crate::codec::{decode_length, encode_length, take};
use crate::disk::{Extent, Segments};
use crate::entry::{Entry, Head};
use crate::values::kind::{Encoding, Kind};

pub(crate) const WALK: u8 = 1;
pub(crate) const KEPT: u8 = 2;
pub(crate) const END: u8 = 3;
pub(crate) const PIECE: u8 = 4;
pub(crate) const VERSIONS: u8 = 5;
pub(crate) const TEXT: u8 = 6;
pub(crate) const SETTINGS: u8 = 7;
pub(crate) const SHARE: u8 = 8;
/// The progress of imports from another server ([`crate::imports`]), if there is any. Exists from log format 2 on; the formats named
/// below are log formats too.
pub(crate) const IMPORTS: u8 = 16;
pub(crate) const LOCKS: u8 = 17;
/// One record of the pages that a move has staged ([`crate::moves`]); format 2.
pub(crate) const STAGED: u8 = 19;
/// The last log entries that carried Pub/Sub messages ([`crate::MessageMarks`]), if there are any; format 3.
pub(crate) const MESSAGES: u8 = 24;
/// The [total milliseconds](crate::ShardState::set_back_ms) by which the shard's time was set back after a wrong clock, unless that is 0;
/// format 4.
pub(crate) const SET_BACK: u8 = 25;
/// Entries whose values are on disk, in no order; format 4. Each has the key and metadata, encoded as at the start of a first piece,
/// followed by a [`Stub`](crate::entry::Stub).
pub(crate) const COLD: u8 = 26;
/// A [`STAGED`] record on disk: its [`Extent`](crate::tier::Extent); format 4.
pub(crate) const COLD_STAGED: u8 = 27;
/// With tiering, the count of the bytes of spillable values that writes have changed ([`Rewrites`](crate::tier::Rewrites)), if there were
/// any; format 5.
pub(crate) const REWRITES: u8 = 28;
/// The [size of the replies](crate::RecentReplies) of the last entries, if any was large; format 5.
pub(crate) const RECENT_REPLIES: u8 = 29;
/// Readers skip unknown slices of this kind or higher.
pub(crate) const OPTIONAL: u8 = 64;
/// The id of a committed transaction and its [replies](crate::ShardState::kept_replies), kept in case its coordinator did not receive
/// them.
pub(crate) const REPLIES: u8 = 80;
/// The shard's [history](crate::ShardState::history), a running hash of its applied log entries, unless it is 0. Only optional slices may
/// precede it.
pub(crate) const HISTORY: u8 = 81;
/// A chunk of the graph of a search index ([`crate::indexes`]). These can differ between replicas.
pub(crate) const GRAPH: u8 = 82;

pub(crate) const MAGIC: [u8; 8] = *b"PICCOLOK";
pub(crate) const VERSION: (u16, u16) = (1, 0);
pub(crate) const CRC_BYTES: usize = 4;

/// The minimum encoded size of an entry.
pub(crate) const MIN_ENTRY_BYTES: usize = 7;

/// The [history](crate::ShardState::history) (the hash of all applied log entries) of the snapshot that starts with these bytes; `None`
/// if more bytes are needed.
pub fn history_of_snapshot(start: &[u8]) -> Option<u64> {
    let mut slice = start.get(StreamHeader::BYTES + CRC_BYTES..)?;
    loop {
        let header = SliceHeader::decode(slice.first_chunk()?);
        let body = slice.get(SliceHeader::BYTES + CRC_BYTES..)?;
        match header.kind {
            HISTORY => return body.first_chunk().copied().map(u64::from_le_bytes),
            OPTIONAL.. => slice = body.get(header.body_bytes as usize + CRC_BYTES..)?,
            _ => return Some(0),
        }
    }
}

/// The start of a snapshot.
///
/// | offset | bytes | what |
/// | --- | --- | --- |
/// | 0 | 8 | `PICCOLOK` |
/// | 8 | 2 | version, major: 1 |
/// | 10 | 2 | version, minor: 0 |
/// | 12 | 8 | the seed of the hash |
/// | 20 | 8 | the shard's time, in ms |
/// | 28 | 4 | CRC |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamHeader {
    pub(crate) version: (u16, u16),
    pub(crate) hash_seed: u64,
    pub(crate) stamp: Timestamp,
}

impl StreamHeader {
    /// The encoded size, without the CRC.
    pub(crate) const BYTES: usize = 28;

    pub(crate) fn encode(&self) -> [u8; StreamHeader::BYTES] {
        let mut bytes = [0; StreamHeader::BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&self.version.0.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.version.1.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.hash_seed.to_le_bytes());
        bytes[20..].copy_from_slice(&self.stamp.millis().to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; StreamHeader::BYTES]) -> StreamHeader {
        StreamHeader {
            version: (
                u16::from_le_bytes(part(bytes, 8)),
                u16::from_le_bytes(part(bytes, 10)),
            ),
            hash_seed: u64::from_le_bytes(part(bytes, 12)),
            stamp: Timestamp::from_millis(u64::from_le_bytes(part(bytes, 20))),
        }
    }
}

/// The start of a slice, or the end of the snapshot.
///
/// | offset | bytes | in a slice's header | in the end marker |
/// | --- | --- | --- | --- |
/// | 0 | 1 | [`VERSIONS`], [`SETTINGS`], [`TEXT`], [`SHARE`], [`WALK`], [`KEPT`] or [`PIECE`] | [`END`] |
/// | 1 | 1 | the database | 0 |
/// | 2 | 2 | the slot; 0 for [`KEPT`] and [`PIECE`] | 0 |
/// | 4 | 4 | the number of entries | the total number of entries, |
/// | 8 | 4 | the size of the body | in 8 bytes |
/// | 12 | 4 | CRC | CRC |
///
/// The body and another CRC follow a slice's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SliceHeader {
    pub(crate) kind: u8,
    pub(crate) db: u8,
    pub(crate) slot: u16,
    pub(crate) count: u32,
    pub(crate) body_bytes: u32,
}

impl SliceHeader {
    /// The encoded size, without the CRC.
    pub(crate) const BYTES: usize = 12;

    pub(crate) fn end(entries: u64) -> SliceHeader {
        let (count, body_bytes) = (entries as u32, (entries >> 32) as u32);
        SliceHeader {
            kind: END,
            db: 0,
            slot: 0,
            count,
            body_bytes,
        }
    }

    /// The total number of entries that an end marker records.
    pub(crate) fn entries(&self) -> u64 {
        u64::from(self.body_bytes) << 32 | u64::from(self.count)
    }

    pub(crate) fn encode(&self) -> [u8; SliceHeader::BYTES] {
        let mut bytes = [0; SliceHeader::BYTES];
        bytes[0] = self.kind;
        bytes[1] = self.db;
        bytes[2..4].copy_from_slice(&self.slot.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.count.to_le_bytes());
        bytes[8..].copy_from_slice(&self.body_bytes.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; SliceHeader::BYTES]) -> SliceHeader {
        SliceHeader {
            kind: bytes[0],
            db: bytes[1],
            slot: u16::from_le_bytes(part(bytes, 2)),
            count: u32::from_le_bytes(part(bytes, 4)),
            body_bytes: u32::from_le_bytes(part(bytes, 8)),
        }
    }
}

fn part<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N]
        .try_into()
        .expect("the range has that length")
}

const EXPIRES: u8 = 0x80;

/// Appends an entry in its slice body encoding.
///
/// # Panics
/// If the value consists of parts.
pub(crate) fn encode_entry(entry: Entry<'_>, out: &mut Vec<u8>) {
    let run = entry
        .run()
        .expect("a value with parts is written in pieces");
    out.reserve(23 + entry.key().len() + run.len());
    encode_form(entry, out);
    encode_length(entry.key().len(), out);
    encode_length(run.len(), out);
    out.extend_from_slice(entry.key());
    out.extend_from_slice(run);
}

/// Appends the head with which an entry's first piece starts.
pub(crate) fn encode_head(entry: Entry<'_>, out: &mut Vec<u8>) {
    encode_form(entry, out);
    encode_length(entry.key().len(), out);
    out.extend_from_slice(entry.key());
}

fn encode_form(entry: Entry<'_>, out: &mut Vec<u8>) {
    let expires_at = entry.expires_at();
    let form = entry.encoding() as u8 | (entry.kind() as u8) << 4;
    out.push(form | if expires_at.is_some() { EXPIRES } else { 0 });
    if let Some(at) = expires_at {
        out.extend_from_slice(&at.millis().to_le_bytes());
    }
    out.extend_from_slice(&entry.version().to_le_bytes());
}

/// An entry decoded from a slice body, without its value.
pub(crate) struct StoredHead<'b> {
    pub(crate) kind: Kind,
    pub(crate) encoding: Encoding,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) version: u32,
    pub(crate) key: &'b [u8],
}

/// Decodes an entry and its value from the front of `body`. The error describes the malformation.
pub(crate) fn decode_entry<'b>(
    body: &mut &'b [u8],
) -> Result<(StoredHead<'b>, &'b [u8]), &'static str> {
    let (kind, encoding, expires_at, version) = decode_form(body)?;
    let (key_len, value_len) = (decode_length(body)?, decode_length(body)?);
    let key = take(body, key_len)?;
    let value = take(body, value_len)?;
    if !encoding.allows(kind, value) {
        return Err("a value does not match its encoding");
    }
    let head = StoredHead {
        kind,
        encoding,
        expires_at,
        version,
        key,
    };
    Ok((head, value))
}

/// Decodes the head of an entry's first piece. The error describes the malformation.
pub(crate) fn decode_head<'b>(body: &mut &'b [u8]) -> Result<StoredHead<'b>, &'static str> {
    let (kind, encoding, expires_at, version) = decode_form(body)?;
    let key_len = decode_length(body)?;
    Ok(StoredHead {
        kind,
        encoding,
        expires_at,
        version,
        key: take(body, key_len)?,
    })
}

/// Kind, encoding, expiry and version.
type Form = (Kind, Encoding, Option<Timestamp>, u32);

fn decode_form(body: &mut &[u8]) -> Result<Form, &'static str> {
    let form = take(body, 1)?[0];
    let kind = Kind::of_number((form & !EXPIRES) >> 4);
    let encoding = Encoding::of_number(form & 0x0f);
    let (Some(kind), Some(encoding)) = (kind, encoding) else {
        return Err("unknown entry type");
    };
    let expires_at = if form & EXPIRES != 0 {
        let millis = u64::from_le_bytes(part(take(body, 8)?, 0));
        Some(Timestamp::from_millis(millis))
    } else {
        None
    };
    let version = u32::from_le_bytes(part(take(body, 4)?, 0));
    Ok((kind, encoding, expires_at, version))
}

pub(crate) fn head_of<'b>(stored: &StoredHead<'b>, accessed: Access) -> Head<'b> {
    Head {
        key: stored.key,
        kind: stored.kind,
        encoding: stored.encoding,
        expires_at: stored.expires_at,
        epoch: 0,
        accessed,
        version: stored.version,
    }
}

/// One page of keys that the target of a slot move has stored (*staged*) until it takes over the slots. Replicas may differ in whether
/// they hold it in memory or on disk.
#[derive(Clone)]
pub(crate) enum Record {
    Hot(Arc<[u8]>),
    Cold(Extent),
}

impl Record {
    pub(crate) fn len(&self) -> usize {
        match self {
            Record::Hot(bytes) => bytes.len(),
            Record::Cold(extent) => extent.size_bytes(),
        }
    }

    /// The record's bytes; `None` if they are damaged.
    pub(crate) fn load(&self) -> Option<Arc<[u8]>> {
        match self {
            Record::Hot(bytes) => Some(Arc::clone(bytes)),
            Record::Cold(extent) => extent.load(None, |bytes| Ok(bytes.into())),
        }
    }

    /// Appends the record as a slice body, and returns the slice kind.
    pub(crate) fn encode(&self, named: &mut Segments, out: &mut Vec<u8>) -> u8 {
        match self {
            Record::Hot(bytes) => {
                out.extend_from_slice(bytes);
                STAGED
            }
            Record::Cold(extent) => {
                extent.encode(named, out);
                COLD_STAGED
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode_number;
    use base::varint;

    #[test]
    fn headers_read_back() {
        let header = StreamHeader {
            version: (3, 4),
            hash_seed: u64::MAX - 5,
            stamp: Timestamp::from_millis(77),
        };
        assert_eq!(StreamHeader::decode(&header.encode()), header);
        let slice = SliceHeader {
            kind: KEPT,
            db: 15,
            slot: 16383,
            count: 1 << 20,
            body_bytes: u32::MAX,
        };
        assert_eq!(SliceHeader::decode(&slice.encode()), slice);
        let end = SliceHeader::end(0x1234_5678_9abc_def0);
        assert_eq!(
            SliceHeader::decode(&end.encode()).entries(),
            0x1234_5678_9abc_def0
        );
    }

    #[test]
    fn lengths_read_back_and_have_one_form() {
        for len in [
            0,
            1,
            127,
            128,
            300,
            16_383,
            16_384,
            1 << 29,
            u32::MAX as usize,
        ] {
            let mut bytes = Vec::new();
            encode_length(len, &mut bytes);
            let mut rest = bytes.as_slice();
            assert_eq!(decode_length(&mut rest), Ok(len));
            assert!(rest.is_empty());
        }
        assert!(decode_length(&mut [0x80, 0x00].as_slice()).is_err());
        assert!(decode_length(&mut [0xff, 0xff, 0xff, 0xff, 0x1f].as_slice()).is_err());
        assert!(decode_length(&mut [0xff; 9].as_slice()).is_err());
        assert!(decode_length(&mut [0x80].as_slice()).is_err());
        for number in [1 << 32, u64::MAX] {
            let mut bytes = Vec::new();
            varint::put(&mut bytes, number);
            assert_eq!(decode_number(&mut bytes.as_slice()), Ok(number));
            assert!(decode_length(&mut bytes.as_slice()).is_err());
            *bytes.last_mut().expect("there are bytes") |= 2;
            assert_eq!(
                decode_number(&mut bytes.as_slice()).is_ok(),
                number < u64::MAX
            );
        }
    }
}
