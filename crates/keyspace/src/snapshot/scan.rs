//! Reading a snapshot's content without building a keyspace.
//!
//! Memory use is limited to one *slice* (a checksummed block of the snapshot), plus the consumer groups of one stream or one extension
//! value. A value that spans several slices is read twice, first to count its elements. Checksums are verified; unlike the loader, the
//! scan cannot detect duplicate keys.

use std::io;
use std::io::{ErrorKind, Read, Seek, SeekFrom};

use base::{Db, Timestamp};

use super::loader::SnapshotError;
use crate::access::Access;
use crate::entry::Item;
use crate::scripts::{Scripts, Text};
use crate::settings::Settings;
use crate::snapshot_format::{
    CRC_BYTES, END, IMPORTS, KEPT, LOCKS, MAGIC, MESSAGES, OPTIONAL, PIECE, RECENT_REPLIES,
    REWRITES, SET_BACK, SETTINGS, SHARE, STAGED, SliceHeader, StoredHead, StreamHeader, TEXT,
    VERSION, VERSIONS, WALK, decode_entry, decode_head, head_of,
};
use crate::tables::hasher::Hasher;
use crate::types::streams::Stream;
use crate::types::view::View;
use crate::values::kind::Kind;
use crate::values::object::Object;

/// An item visited by [`scan_snapshot`]: the settings first, then libraries, then keys.
pub enum Scanned<'s> {
    /// The shard's settings.
    Settings(&'s Settings),
    /// The source of a function library.
    Library(&'s [u8]),
    /// A key with its value, or with a part of it.
    Fragment(Fragment<'s>),
    /// The last fragment of a stream, which has its complete consumer groups. If a stream has several fragments, this is an extra
    /// preview that is visited before the first of them.
    LastOfStream(Stream<'s>),
}

/// Consecutive elements of a value. The fragments of one key follow each other, in order.
pub struct Fragment<'s> {
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: &'s [u8],
    /// When the key expires.
    pub expires_at: Option<Timestamp>,
    /// The number of elements in all fragments of the key, by [`View::count`]: a stream counts its nodes, and a string counts as 1.
    pub total: usize,
    /// For a hash, the earliest field expiry in all fragments of the key; `None` if no field has one.
    pub earliest_field_expiry: Option<Timestamp>,
    /// The elements. A fragment of a hash may be empty. For a stream, only the last fragment has the complete consumer groups.
    pub value: View<'s>,
    /// Whether this fragment completes the value.
    pub is_last: bool,
}

type Visit<'v> = dyn FnMut(Scanned<'_>) -> io::Result<()> + 'v;

/// Visits the content of the snapshot that starts at the input's position. Keys and hash fields that had expired by
/// the snapshot's timestamp are left out.
///
/// # Errors
/// An error of `input` or `visit`, or a [`SnapshotError`] wrapped as [`ErrorKind::InvalidData`].
pub fn scan_snapshot(input: impl Read + Seek, visit: &mut Visit<'_>) -> io::Result<()> {
    let mut scan = Scan::open(input)?;
    let mut body = Vec::new();
    loop {
        let header = scan.slice(&mut body)?;
        match header.kind {
            END => return Ok(()),
            SETTINGS => visit(Scanned::Settings(&scan.valid(Settings::decode(&body))?))?,
            TEXT => {
                let mut scripts = Scripts::default();
                scan.valid(scripts.load(&body))?;
                if let Some(Text::Library(_, source)) = scripts.texts().first() {
                    visit(Scanned::Library(source))?;
                }
            }
            WALK | KEPT => scan.entries(header, &body, visit)?,
            PIECE => scan.large_entry(header, &body, visit)?,
            VERSIONS
            | SHARE
            | IMPORTS
            | MESSAGES
            | SET_BACK
            | REWRITES
            | RECENT_REPLIES
            | LOCKS
            | STAGED
            | OPTIONAL.. => {}
            _ => return scan.valid(Err("unknown slice kind")),
        }
    }
}

pub(super) struct Scan<R> {
    pub(super) input: R,
    /// The bytes read so far, and their checksum.
    pub(super) offset: u64,
    pub(super) crc: u32,
    pub(super) hasher: Hasher,
    stamp: Timestamp,
}

impl<R: Read + Seek> Scan<R> {
    pub(super) fn open(input: R) -> io::Result<Scan<R>> {
        let mut scan = Scan {
            input,
            offset: 0,
            crc: 0,
            hasher: Hasher { seed: 0 },
            stamp: Timestamp::from_millis(0),
        };
        let mut bytes = Vec::new();
        scan.checked(StreamHeader::BYTES, &mut bytes)?;
        if !bytes.starts_with(&MAGIC) {
            return Err(invalid(SnapshotError::NotASnapshot));
        }
        let header = StreamHeader::decode(bytes.first_chunk().expect("a header was read"));
        let found = header.version.0;
        if found != VERSION.0 {
            return Err(invalid(SnapshotError::Version { found }));
        }
        // Use a seed other than the snapshot's. Each piece of a large hash or set is loaded into a small table of its own. Its members
        // have adjacent hashes under the snapshot's seed, so with that seed they would all collide.
        (scan.hasher.seed, scan.stamp) = (!header.hash_seed, header.stamp);
        Ok(scan)
    }

    /// Replaces `out` with the next `len` bytes, and verifies the checksum that follows them.
    fn checked(&mut self, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        out.clear();
        let wanted = (len + CRC_BYTES) as u64;
        let read = self.input.by_ref().take(wanted).read_to_end(out)? as u64;
        self.offset += read;
        let offset = self.offset;
        if read < wanted {
            return Err(invalid(SnapshotError::Truncated { offset }));
        }
        self.crc = base::crc32c_append(self.crc, &out[..len]);
        if out[len..] != self.crc.to_le_bytes() {
            let offset = offset - CRC_BYTES as u64;
            return Err(invalid(SnapshotError::Checksum { offset }));
        }
        out.truncate(len);
        Ok(())
    }

    pub(super) fn slice(&mut self, body: &mut Vec<u8>) -> io::Result<SliceHeader> {
        self.checked(SliceHeader::BYTES, body)?;
        let header = SliceHeader::decode(body.first_chunk().expect("a header was read"));
        if header.kind != END {
            self.checked(header.body_bytes as usize, body)?;
        }
        Ok(header)
    }

    pub(super) fn valid<T>(&self, decoded: Result<T, &'static str>) -> io::Result<T> {
        let offset = self.offset;
        decoded.map_err(|what| invalid(SnapshotError::Malformed { offset, what }))
    }

    fn has_expired(&self, head: &StoredHead<'_>) -> bool {
        head.expires_at.is_some_and(|at| at <= self.stamp)
    }

    fn entries(
        &self,
        header: SliceHeader,
        mut body: &[u8],
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let db = Db::new(header.db);
        while !body.is_empty() {
            let (head, bytes) = self.valid(decode_entry(&mut body))?;
            if self.has_expired(&head) {
                continue;
            }
            let item;
            let value = if head.kind == Kind::String {
                View::String(bytes)
            } else {
                item = Item::packed(&head_of(&head, Access(0)), bytes);
                View::of(item.occupied(), self.hasher, self.stamp)
            };
            Summary::default()
                .with(value)
                .visit(db, &head, value, true, visit)?;
        }
        Ok(())
    }

    fn large_entry(
        &mut self,
        header: SliceHeader,
        mut body: &[u8],
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let db = Db::new(header.db);
        let head = self.valid(decode_head(&mut body))?;
        let has_expired = self.has_expired(&head);
        if (header.count == 1 || head.kind == Kind::Extension) && !has_expired {
            return self.pieces(&head, header, body, &mut |value, _| {
                Summary::default()
                    .with(value)
                    .visit(db, &head, value, true, visit)
            });
        }
        let (position, offset, crc) = (self.input.stream_position()?, self.offset, self.crc);
        let mut summary = Summary::default();
        self.pieces(&head, header, body, &mut |value, is_last| {
            summary = summary.with(value);
            match value {
                View::Stream(stream) if is_last && !has_expired => {
                    visit(Scanned::LastOfStream(stream))
                }
                _ => Ok(()),
            }
        })?;
        if has_expired {
            return Ok(());
        }
        self.input.seek(SeekFrom::Start(position))?;
        (self.offset, self.crc) = (offset, crc);
        self.pieces(&head, header, body, &mut |value, is_last| {
            summary.visit(db, &head, value, is_last, visit)
        })
    }

    /// Visits the piece `first` and those that follow it in the input, each as a collection of its own.
    fn pieces(
        &mut self,
        head: &StoredHead<'_>,
        mut header: SliceHeader,
        first: &[u8],
        visit: &mut dyn FnMut(View<'_>, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        let empty = Object::with_parts(head.kind, head.encoding);
        let empty = self.valid(empty.ok_or("this encoding cannot be fragmented"))?;
        let mut item = Item::boxed(&head_of(head, Access(0)), empty.clone());
        let (mut piece, mut body) = (first, Vec::new());
        loop {
            let object = item.object_mut().expect("the item is boxed");
            match object {
                Object::Stream(log) => log.drop_nodes(),
                Object::Extension(_) => {}
                _ => object.clone_from(&empty),
            }
            self.valid(object.read_piece(self.hasher, piece))?;
            let is_last = header.count == 1;
            if head.kind == Kind::Extension && is_last && object.is_empty() {
                return self.valid(Err("a value is incomplete"));
            } else if head.kind != Kind::Extension || is_last {
                visit(View::of(item.occupied(), self.hasher, self.stamp), is_last)?;
            }
            if is_last {
                return Ok(());
            }
            header = self.slice(&mut body)?;
            while header.kind >= OPTIONAL {
                header = self.slice(&mut body)?;
            }
            if header.kind != PIECE {
                return self.valid(Err("an entry lacks its last fragment"));
            }
            piece = &body;
        }
    }
}

/// The properties of a whole value that each of its fragments reports.
#[derive(Clone, Copy, Default)]
struct Summary {
    total: usize,
    earliest_field_expiry: Option<Timestamp>,
}

impl Summary {
    /// Adds a fragment.
    fn with(self, value: View<'_>) -> Summary {
        let earliest = match value {
            View::Hash(hash) => hash.earliest_expiry(),
            _ => None,
        };
        Summary {
            total: self.total + value.count(),
            earliest_field_expiry: earliest.into_iter().chain(self.earliest_field_expiry).min(),
        }
    }

    /// Visits a fragment, unless it belongs to a hash whose fields have all expired.
    fn visit(
        self,
        db: Db,
        head: &StoredHead<'_>,
        value: View<'_>,
        is_last: bool,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        if head.kind == Kind::Hash && self.total == 0 {
            return Ok(());
        }
        visit(Scanned::Fragment(Fragment {
            db,
            key: head.key,
            expires_at: head.expires_at,
            total: self.total,
            earliest_field_expiry: self.earliest_field_expiry,
            value,
            is_last,
        }))
    }
}

fn invalid(error: SnapshotError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
