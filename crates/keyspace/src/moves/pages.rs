//! The keys of a range of slots as pages of bounded size. Reading them keeps no state at the source, so any leader can go on.
//!
//! A page is a list of records. Each starts with its tag; numbers are little-endian.
//!
//! | tag | then |
//! | --- | --- |
//! | `WHOLE` | the database u8, the access data u32, and the entry as in a snapshot |
//! | `OPEN_RUN`, `OPEN_PARTS` | the same without the value, which follows in pieces, also on later pages |
//! | `PIECE`, `LAST_PIECE` | a length u32, and bytes of the value or a piece as in a snapshot |
//! | `KEEP` | the database u8 and the identity u64 of a key that has not changed since an earlier pass copied it |
//!
//! A key that changes between two of its pages gets no last piece.

use std::ops::Deref;

use base::field::take;
use base::{Db, KeyFilter, Slot, SlotRange, varint};

use crate::memory::access::Access;
use crate::snapshot::encoding::{
    SLICE_BYTES, StoredHead, decode_entry, decode_head, encode_entry, encode_head,
};
use crate::snapshot::loader::head_of;
use crate::tables::entry::{Entry, Head, Item};
use crate::tables::hasher::Hasher;
use crate::tables::places::Placed;
use crate::types::object::Object;
use crate::types::value::Kind;
use crate::{Departure, Keyspace, ShardState};

const WHOLE: u8 = 0;
const OPEN_RUN: u8 = 1;
const OPEN_PARTS: u8 = 2;
const PIECE: u8 = 3;
const LAST_PIECE: u8 = 4;
const KEEP: u8 = 5;

/// Where the next piece of a value starts. It means the same on every replica.
type Offset = (u64, u64);

/// Where a page starts. The default is the start of any range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageCursor {
    /// The database, slot and hash of the next key, and how many keys with that hash precede it.
    position: [u64; 4],
    /// If that key is written in part: its identity, and its next piece.
    open: Option<(u64, Offset)>,
}

impl PageCursor {
    /// The fields as varints.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let open = self.open.map(|(identity, at)| [identity, at.0, at.1]);
        for number in self.position.into_iter().chain(open.into_iter().flatten()) {
            varint::put(&mut out, number);
        }
        out
    }

    /// Reads what [`PageCursor::encode`] wrote.
    pub fn decode(mut bytes: &[u8]) -> Option<PageCursor> {
        let mut number = || varint::take(&mut bytes).ok();
        let position = [number()?, number()?, number()?, number()?];
        let open = match number() {
            Some(identity) => Some((identity, (number()?, number()?))),
            None => None,
        };
        Some(PageCursor { position, open })
    }
}

struct Page {
    out: Vec<u8>,
    limit_bytes: usize,
}

impl Page {
    /// Adds a record, unless the page is full. A very large one gets a page of its own, so that any page fits into a log entry.
    fn record<R>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> R) -> Option<R> {
        let start = self.out.len();
        if start >= self.limit_bytes {
            return None;
        }
        let result = write(&mut self.out);
        if start > 0 && self.out.len() > self.limit_bytes.saturating_mul(2) {
            self.out.truncate(start);
            return None;
        }
        Some(result)
    }

    fn piece_bytes(&self) -> usize {
        self.limit_bytes.min(SLICE_BYTES)
    }

    /// Adds a key, or its remaining pieces. If the page fills up first, the error is [`PageCursor::open`].
    fn add_key(
        &mut self,
        keyspace: &Keyspace,
        db: Db,
        entry: Entry<'_>,
        since: Option<u64>,
        open: Option<(u64, Offset)>,
    ) -> Result<(), Option<(u64, Offset)>> {
        let piece_bytes = self.piece_bytes();
        let mut offset = match open {
            Some((known, offset)) if known == identity(keyspace, entry) => offset,
            Some(_) => return Ok(()),
            None => {
                let tag = match entry.run() {
                    _ if Some(keyspace.versions.whole(entry.version())) <= since => KEEP,
                    Some(run) if run.len() <= piece_bytes => WHOLE,
                    Some(_) => OPEN_RUN,
                    None => OPEN_PARTS,
                };
                let written = self.record(|out| {
                    out.extend([tag, db.number()]);
                    if tag == KEEP {
                        return out.extend(identity(keyspace, entry).to_le_bytes());
                    }
                    out.extend(entry.access().0.to_le_bytes());
                    match tag {
                        WHOLE => encode_entry(entry, out),
                        _ => encode_head(entry, out),
                    }
                });
                written.ok_or(None)?;
                if matches!(tag, KEEP | WHOLE) {
                    return Ok(());
                }
                (0, 0)
            }
        };
        loop {
            let next = self.record(|out| {
                let start = out.len();
                out.extend([LAST_PIECE, 0, 0, 0, 0]);
                let body = out.len();
                let next = write_piece(entry, keyspace.hasher, offset, body + piece_bytes, out);
                let length = u32::try_from(out.len() - body).expect("elements are below 4 GiB");
                out[start] = next.map_or(LAST_PIECE, |_| PIECE);
                out[start + 1..body].copy_from_slice(&length.to_le_bytes());
                next
            });
            match next.ok_or_else(|| Some((identity(keyspace, entry), offset)))? {
                Some(next) => offset = next,
                None => return Ok(()),
            }
        }
    }
}

/// The content of the pages of one pass.
#[derive(Default)]
pub(super) struct Decoded {
    pub(super) items: Vec<(Db, Item)>,
    /// The database and identity in each `KEEP`.
    pub(super) kept: Vec<(Db, u64)>,
    /// Some key lacks its last piece.
    pub(super) has_gaps: bool,
}

/// A key whose pieces are arriving.
struct Open {
    db: Db,
    accessed: Access,
    head: Vec<u8>,
    /// A run of bytes is collected as a string.
    value: Object,
}

impl ShardState {
    /// The page of about `limit_bytes` at `cursor`, and the cursor of the next one unless it is the last. Keys that have not
    /// changed since [`Keyspace::changes`] was `since` are only named.
    pub fn page(
        &self,
        range: SlotRange,
        keys: &KeyFilter,
        since: Option<u64>,
        cursor: PageCursor,
        limit_bytes: usize,
    ) -> (Vec<u8>, Option<PageCursor>) {
        let mut page = Page {
            out: Vec::new(),
            limit_bytes: limit_bytes.max(1),
        };
        let [first_db, first_slot, first_hash, _] = cursor.position;
        for db in Db::all().filter(|db| u64::from(db.number()) >= first_db) {
            let resumes = u64::from(db.number()) == first_db;
            let from = usize::try_from(first_slot).ok().filter(|_| resumes);
            let from = range.first.index().max(from.unwrap_or(0));
            let tables = self.database(db).slots_from(from);
            for (slot, table) in tables.take_while(|(slot, _)| *slot <= range.last) {
                let (number, slot) = (u64::from(db.number()), u64::from(slot.number()));
                let low = if resumes && slot == first_slot {
                    first_hash
                } else {
                    0
                };
                let mut previous = None;
                let items = table.table.range(self.hasher, low, u64::MAX);
                for (_, item) in items.filter(|(_, item)| keys.contains(item.key())) {
                    let hash = self.hasher.hash(item.key());
                    let same = previous.filter(|(other, _)| *other == hash);
                    let rank = same.map_or(0, |(_, rank)| rank + 1);
                    previous = Some((hash, rank));
                    let position = [number, slot, hash, rank];
                    let open = cursor.open.filter(|_| position == cursor.position);
                    if position >= cursor.position
                        && let Err(open) = page.add_key(self, db, item.occupied(), since, open)
                    {
                        return (page.out, Some(PageCursor { position, open }));
                    }
                }
            }
        }
        (page.out, None)
    }
}

/// Distinguishes a key in one state from all other keys and states of its slot.
pub(super) fn identity(keyspace: &Keyspace, entry: Entry<'_>) -> u64 {
    let check = keyspace.hasher.hash(entry.key()) ^ entry.data_bytes() as u64;
    u64::from(entry.version()) << 32 | check & u64::from(u32::MAX)
}

impl Decoded {
    /// `None` if the pages are malformed, or have keys that the move does not take.
    pub(super) fn of(
        keyspace: &Keyspace,
        departure: &Departure,
        pages: impl Iterator<Item = impl Deref<Target = [u8]>>,
    ) -> Option<Decoded> {
        let (mut decoded, mut open) = (Decoded::default(), None::<Open>);
        for page in pages {
            let bytes = &mut &page[..];
            while let Some([tag]) = take(bytes) {
                if matches!(tag, PIECE | LAST_PIECE) {
                    let length = u32::from_le_bytes(take(bytes)?) as usize;
                    let piece = bytes.split_off(..length)?;
                    match &mut open.as_mut()?.value {
                        Object::String(run) => run.extend_from_slice(piece),
                        parts => parts.read_piece(keyspace.hasher, piece).ok()?,
                    }
                    if tag == LAST_PIECE {
                        decoded.items.push(open.take()?.close(keyspace)?);
                    }
                } else {
                    decoded.has_gaps |= open.is_some();
                    open = decoded.decode_key(keyspace, tag, bytes).ok()?;
                }
            }
        }
        decoded.has_gaps |= open.is_some();
        let is_inside = |(_, item): &(Db, Item)| {
            departure.range.contains(Slot::of_key(item.key()))
                && departure.keys.contains(item.key())
        };
        decoded.items.iter().all(is_inside).then_some(decoded)
    }

    /// Takes a record that is no piece. Returns the key if its pieces follow.
    fn decode_key(
        &mut self,
        keyspace: &Keyspace,
        tag: u8,
        bytes: &mut &[u8],
    ) -> Result<Option<Open>, &'static str> {
        const MALFORMED: &str = "malformed page";
        let db = take(bytes).and_then(|[db]| Db::new(db).ok());
        let db = db.ok_or(MALFORMED)?;
        if tag == KEEP {
            let identity = u64::from_le_bytes(take(bytes).ok_or(MALFORMED)?);
            self.kept.push((db, identity));
            return Ok(None);
        }
        let accessed = Access(u32::from_le_bytes(take(bytes).ok_or(MALFORMED)?));
        if tag == WHOLE {
            let (stored, run) = decode_entry(bytes)?;
            let item = item_of_run(&arriving_head(keyspace, &stored, accessed), run);
            self.items.push((db, item));
            return Ok(None);
        }
        let start = *bytes;
        let stored = decode_head(bytes)?;
        let value = match tag {
            OPEN_RUN => Some(Object::String(Vec::new())),
            OPEN_PARTS => Object::with_parts(stored.kind, stored.encoding),
            _ => None,
        };
        Ok(Some(Open {
            db,
            accessed,
            head: start[..start.len() - bytes.len()].to_vec(),
            value: value.ok_or(MALFORMED)?,
        }))
    }
}

impl Open {
    fn close(self, keyspace: &Keyspace) -> Option<(Db, Item)> {
        let head = arriving_head(
            keyspace,
            &decode_head(&mut &self.head[..]).ok()?,
            self.accessed,
        );
        let item = match self.value {
            Object::String(run) => {
                (head.encoding.allows(head.kind, &run)).then(|| item_of_run(&head, &run))
            }
            parts => (!parts.is_empty()).then(|| Item::boxed(&head, parts)),
        };
        Some((self.db, item?))
    }
}

/// A snapshot that is running must take the key for a new one.
fn arriving_head<'b>(keyspace: &Keyspace, stored: &StoredHead<'b>, accessed: Access) -> Head<'b> {
    Head {
        epoch: keyspace.epoch,
        ..head_of(stored, accessed)
    }
}

fn item_of_run(head: &Head<'_>, run: &[u8]) -> Item {
    match head.kind {
        Kind::String => Item::string(head, run),
        _ => Item::packed(head, run),
    }
}

/// Appends the value from `from` on until `out` has `until` bytes. Returns where it goes on, unless it has ended.
fn write_piece(
    entry: Entry<'_>,
    hasher: Hasher,
    from: Offset,
    until: usize,
    out: &mut Vec<u8>,
) -> Option<Offset> {
    let index = |number| usize::try_from(number).ok();
    if let Some(run) = entry.run() {
        let rest = run.get(index(from.0)?..)?;
        let length = rest.len().min(until - out.len());
        out.extend_from_slice(&rest[..length]);
        return (length < rest.len()).then_some((from.0 + length as u64, 0));
    }
    let object = entry.object().expect("a value is a run or has parts");
    // The places in a table differ between replicas, but the order of the hashes does not.
    if let Object::Members(members) = object {
        let (spot, _) = members.table().range(hasher, from.0, u64::MAX).next()?;
        let next = object.write_piece(spot.place(), until, out)?;
        let (_, member) = members.iter_from(next).next()?;
        return Some((hasher.hash(member.key()), 0));
    }
    let next = object.write_piece((index(from.0)?, index(from.1)?), until, out)?;
    Some((next.0 as u64, next.1 as u64))
}
