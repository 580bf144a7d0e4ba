//! Encodes the keys of a slot range as pages of bounded size, for a slot move. A new leader can resume at any page.
//!
//! A move may read the keys twice: in an *early pass* while writes continue, and then in a *locked pass* that sends only what has
//! changed. A key's *identity* is a number that changes whenever the key does. The locked pass uses it to refer to keys of the early
//! pass.
//!
//! A page is a list of records. Each starts with its tag; numbers are little-endian.
//!
//! | tag | then |
//! | --- | --- |
//! | `WHOLE` | the database u8, the access data u32, and the entry as in a snapshot |
//! | `OPEN_RUN`, `OPEN_PARTS` | the same without the value, which follows in pieces, also on later pages |
//! | `PIECE`, `LAST_PIECE` | a length u32, and bytes of the value or a piece as in a snapshot |
//! | `KEEP` | the database u8 and the identity u64 of a key that has not changed since an earlier pass copied it |
//! | `OPEN_PATCH` | format 3: as `OPEN_RUN`, and the identity u64 that the key had in an earlier pass; the pieces are a [`patch`] |
//!
//! A large value can span several pages. If it changes between two of them, its remaining pieces are not sent and the target discards
//! the key, unless the pages are read from a [`Frozen`] copy.

use std::collections::BTreeMap;
use std::sync::Mutex;

use base::field::take;
use base::{Db, Feature, KeyFilter, Slot, SlotRange, lock, varint};

use super::frozen::Frozen;
use super::pieces::{Offset, Phase, identity, read_piece, write_piece, write_run};
use super::spill::spill_items;
use super::{Departure, patch};
use crate::access::Access;
use crate::codec::SLICE_BYTES;
use crate::disk::{RunWriter, Store, spill_parts};
use crate::entry::{Entry, Head, Item};
use crate::keyspace::Keyspace;
use crate::snapshot_format::{decode_entry, decode_head, encode_entry, encode_head, head_of};
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::values::kind::Kind;
use crate::values::object::Object;

const WHOLE: u8 = 0;
const OPEN_RUN: u8 = 1;
const OPEN_PARTS: u8 = 2;
const PIECE: u8 = 3;
const LAST_PIECE: u8 = 4;
const KEEP: u8 = 5;
const OPEN_PATCH: u8 = 6;
/// Fills a page in place of a value that cannot be loaded. It is not a valid tag, so a target would reject such a page.
const VOID: u8 = u8::MAX;

/// The memory of a decoded `KEEP` record.
const KEPT_BYTES: usize = 40;

/// Where a page starts. The default is the start of any range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageCursor {
    /// The database, slot and hash of the next key, and how many keys with that hash precede it.
    position: [u64; 4],
    /// If that key is partly written: its identity, and the offset of its next piece.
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

    /// Decodes the output of [`PageCursor::encode`].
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
    phase: Phase,
    /// If a page ended in the middle of a value that is on disk: that value, loaded, so that the next page need not read it again.
    thawed: Option<(Db, Item)>,
}

impl Page {
    /// Adds a record, unless the page is full. A very large record gets a page of its own, so that any page fits into a log entry.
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

    /// Adds a key, or with `open` its remaining pieces. If the page fills up first, returns `Err` with the value that
    /// [`PageCursor::open`] must have for the next page.
    fn add_key<'k>(
        &mut self,
        keyspace: &Keyspace,
        db: Db,
        mut entry: Entry<'k>,
        frozen: Option<&'k mut Frozen>,
        open: Option<(u64, Offset)>,
    ) -> Result<(), Option<(u64, Offset)>> {
        let piece_bytes = self.piece_bytes();
        let version = keyspace.versions.expand(entry.version());
        let is_kept = matches!(self.phase, Phase::Since(since) if version <= since);
        let mut patch = None;
        match (self.phase, frozen) {
            (Phase::Early, Some(frozen)) => {
                if open.is_none() {
                    frozen.freeze(db, entry, piece_bytes);
                }
                entry = frozen.get(db, entry.key()).unwrap_or(entry);
            }
            (Phase::Since(_), Some(frozen)) if !is_kept => {
                patch = frozen.patch(keyspace, db, entry);
            }
            _ => {}
        }
        let Some(extent) = entry
            .extent()
            .filter(|_| (!is_kept || open.is_some()) && patch.is_none())
        else {
            return self.add_value(keyspace, db, entry, (is_kept, patch), open);
        };
        if self.out.len() >= self.limit_bytes {
            return Err(open);
        }
        let known = self.thawed.take().filter(|(known_db, it)| {
            (*known_db, it.key(), identity(keyspace, it.occupied()))
                == (db, entry.key(), identity(keyspace, entry))
        });
        let Some(item) = known.map(|it| it.1).or_else(|| entry.thawed()) else {
            // The value is not fetched yet or is damaged, so this page will be discarded. Pad it by the value's size and continue, so
            // that one attempt finds all the other values that the page needs from disk.
            let bytes = (1 + entry.key().len() + extent.size_bytes()).min(self.limit_bytes);
            self.out.resize(self.out.len() + bytes, VOID);
            return Ok(());
        };
        let added = self.add_value(keyspace, db, item.occupied(), (is_kept, None), open);
        self.thawed = added.is_err().then_some((db, item));
        added
    }

    /// Like [`Page::add_key`], after choosing between the whole value, a patch and a `KEEP` record.
    fn add_value(
        &mut self,
        keyspace: &Keyspace,
        db: Db,
        entry: Entry<'_>,
        (is_kept, patch): (bool, Option<(u64, &[u8])>),
        open: Option<(u64, Offset)>,
    ) -> Result<(), Option<(u64, Offset)>> {
        let piece_bytes = self.piece_bytes();
        // Identifies the bytes that the cursor's offset refers to. It includes the patch's base, because a new leader may have a
        // different patch or none, and must not resume at that offset.
        let source = || identity(keyspace, entry) ^ patch.map_or(0, |(old, _)| old.rotate_left(16));
        let mut offset = match open {
            Some((known, offset)) if known == source() => offset,
            Some(_) => return Ok(()),
            None => {
                let tag = match entry.has_parts() {
                    _ if is_kept => KEEP,
                    _ if patch.is_some() => OPEN_PATCH,
                    false if entry.sizes().0 <= piece_bytes => WHOLE,
                    false => OPEN_RUN,
                    true => OPEN_PARTS,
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
                    out.extend(patch.iter().flat_map(|(old, _)| old.to_le_bytes()));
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
                let next = match patch {
                    Some((_, patch)) => write_run(patch, offset, body + piece_bytes, out),
                    None => write_piece(
                        entry,
                        &mut RunWriter::plain(),
                        keyspace.hasher,
                        offset,
                        body + piece_bytes,
                        out,
                    ),
                };
                let length = u32::try_from(out.len() - body).expect("elements are below 4 GiB");
                out[start] = next.map_or(LAST_PIECE, |_| PIECE);
                out[start + 1..body].copy_from_slice(&length.to_le_bytes());
                next
            });
            match next.ok_or_else(|| Some((source(), offset)))? {
                Some(next) => offset = next,
                None => return Ok(()),
            }
        }
    }
}

/// The content of the pages of one pass.
#[derive(Default)]
pub(crate) struct Decoded {
    /// The number of pages decoded.
    pub(super) pages: usize,
    pub(super) items: Vec<(Db, Item)>,
    /// The memory of `items`.
    items_bytes: usize,
    /// The number of leading `items` that `spill` has already processed.
    spilled_items: usize,
    /// The memory of the patches in `kept`. A patch holds the changes to a large value since the early pass copied it.
    patch_bytes: usize,
    /// The keys of an earlier pass that still exist, by database and identity; with a patch if they have changed.
    kept: BTreeMap<(Db, u64), Option<Box<Open>>>,
    open: Option<Open>,
    /// Whether some key was left incomplete: the next key began before its last piece arrived.
    has_gaps: bool,
}

/// A key whose pieces are arriving.
struct Open {
    db: Db,
    accessed: Access,
    head: Vec<u8>,
    value: Object,
    /// The number of the value's parts that have spilled.
    spilled_parts: usize,
    /// If `value` holds a patch, the identity that the key had in the early pass. The patch applies to that version of the value.
    patches: Option<u64>,
}

impl Decoded {
    /// Reads the next page; `None` if it is malformed.
    pub(super) fn read(&mut self, hasher: Hasher, mut page: &[u8]) -> Option<()> {
        let bytes = &mut page;
        while let Some([tag]) = take(bytes) {
            if !matches!(tag, PIECE | LAST_PIECE) {
                self.has_gaps |= self.open.is_some();
                self.open = self.decode_key(tag, bytes).ok()?;
                continue;
            }
            let length = u32::from_le_bytes(take(bytes)?) as usize;
            let piece = bytes.split_off(..length)?;
            read_piece(&mut self.open.as_mut()?.value, hasher, piece)?;
            if let Some(open) = self.open.take_if(|_| tag == LAST_PIECE) {
                match open.patches {
                    Some(old) => {
                        self.patch_bytes += open.value.memory_bytes();
                        self.kept.insert((open.db, old), Some(Box::new(open)));
                    }
                    None => self.push(open.close()?),
                }
            }
        }
        self.pages += 1;
        Some(())
    }

    fn push(&mut self, (db, item): (Db, Item)) {
        self.items_bytes += item.occupied().allocated_bytes();
        self.items.push((db, item));
    }

    /// Spills the items decoded since the last call. Blocks. Items that cannot be written stay in memory, and are counted there.
    pub(super) fn spill(&mut self, store: &dyn Store, hasher: Hasher) {
        let bytes = |items: &[(Db, Item)]| -> usize {
            items
                .iter()
                .map(|it| it.1.occupied().allocated_bytes())
                .sum()
        };
        let new = &mut self.items[self.spilled_items..];
        self.items_bytes -= bytes(new);
        spill_items(new.iter_mut().map(|it| &mut it.1), store, hasher).ok();
        self.items_bytes += bytes(new);
        self.spilled_items = self.items.len();
        if let Some(open) = &mut self.open
            && let Some(value) = open.value.parted_mut()
            && let end = value.parts_len()
            && spill_parts(value, open.spilled_parts..end, store).is_ok()
        {
            open.spilled_parts = end;
        }
    }

    /// The memory of the decoded keys.
    pub(super) fn memory_bytes(&self) -> usize {
        self.items_bytes
            + self.patch_bytes
            + self.kept.len() * KEPT_BYTES
            + self.open.as_ref().map_or(0, |it| it.value.memory_bytes())
    }

    /// Combines this locked pass with the `early` pass into the keys of the move. `None` if keys are missing or do not belong to the move.
    pub(super) fn into_items(
        mut self,
        early: Decoded,
        keyspace: &Keyspace,
        departure: &Departure,
        store: Option<&dyn Store>,
    ) -> Option<Vec<(Db, Item)>> {
        let is_inside = |(_, item): &(Db, Item)| {
            departure.range.contains(Slot::of_key(item.key()))
                && departure.keys.contains(item.key())
        };
        if !early.items.iter().chain(&self.items).all(is_inside) {
            return None;
        }
        let mut items = Vec::new();
        for (db, item) in early.items {
            match self.kept.remove(&(db, identity(keyspace, item.occupied()))) {
                Some(Some(patch)) => {
                    let is_cold = item.occupied().stub().is_some();
                    let (db, mut item) = patch.apply_to(item, keyspace.hasher)?;
                    if let Some(store) = store.filter(|_| is_cold) {
                        spill_items([&mut item].into_iter(), store, keyspace.hasher).ok();
                    }
                    items.push((db, item));
                }
                Some(None) => items.push((db, item)),
                None => {}
            }
        }
        items.append(&mut self.items);
        (self.kept.is_empty() && !self.has_gaps && self.open.is_none()).then_some(items)
    }

    /// Decodes a record other than a piece. Returns the key if its pieces follow.
    fn decode_key(&mut self, tag: u8, bytes: &mut &[u8]) -> Result<Option<Open>, &'static str> {
        const MALFORMED: &str = "malformed page";
        let db = take(bytes).map(|[db]| Db::new(db)).ok_or(MALFORMED)?;
        if tag == KEEP {
            let identity = u64::from_le_bytes(take(bytes).ok_or(MALFORMED)?);
            self.kept.insert((db, identity), None);
            return Ok(None);
        }
        let accessed = Access(u32::from_le_bytes(take(bytes).ok_or(MALFORMED)?));
        if tag == WHOLE {
            let (stored, run) = decode_entry(bytes)?;
            self.push((db, item_of_run(&head_of(&stored, accessed), run)));
            return Ok(None);
        }
        let start = *bytes;
        let stored = decode_head(bytes)?;
        let head = start[..start.len() - bytes.len()].to_vec();
        let patches = (tag == OPEN_PATCH).then(|| take(bytes).ok_or(MALFORMED));
        let value = match tag {
            OPEN_RUN | OPEN_PATCH => Some(Object::String(Vec::new())),
            OPEN_PARTS => Object::with_parts(stored.kind, stored.encoding),
            _ => None,
        };
        Ok(Some(Open {
            db,
            accessed,
            head,
            value: value.ok_or(MALFORMED)?,
            spilled_parts: 0,
            patches: patches.transpose()?.map(u64::from_le_bytes),
        }))
    }
}

impl Open {
    /// Applies this patch to `old`.
    fn apply_to(mut self, old: Item, hasher: Hasher) -> Option<(Db, Item)> {
        let (head, entry) = (decode_head(&mut &self.head[..]).ok()?, old.occupied());
        let fits =
            (head.key, head.kind, head.encoding) == (entry.key(), entry.kind(), entry.encoding());
        self.value = match &self.value {
            Object::String(patch) if fits => patch::apply(old, patch, hasher)?,
            _ => return None,
        };
        self.close()
    }

    fn close(self) -> Option<(Db, Item)> {
        let head = head_of(&decode_head(&mut &self.head[..]).ok()?, self.accessed);
        let item = match self.value {
            Object::String(run) => {
                (head.encoding.allows(head.kind, &run)).then(|| item_of_run(&head, &run))
            }
            parts => (!parts.is_empty()).then(|| Item::boxed(&head, parts)),
        };
        Some((self.db, item?))
    }
}

fn item_of_run(head: &Head<'_>, run: &[u8]) -> Item {
    match head.kind {
        Kind::String => Item::string(head, run),
        _ => Item::packed(head, run),
    }
}

/// Reads a page of about `limit_bytes` at `cursor`, from those keys in the slots `range` that `keys` selects. Returns it with the next
/// cursor, unless it is the last page. If a value on disk could not be loaded (`has_missed`), the page is invalid and must be read again.
pub(crate) fn read_page(
    keyspace: &Keyspace,
    frozen: &Mutex<Frozen>,
    range: SlotRange,
    keys: &KeyFilter,
    phase: Phase,
    cursor: PageCursor,
    limit_bytes: usize,
) -> (Vec<u8>, Option<PageCursor>) {
    let mut page = Page {
        out: Vec::new(),
        limit_bytes: limit_bytes.max(1),
        phase,
        thawed: None,
    };
    let has_patches = keyspace.logged_format.has(Feature::MovedPatches);
    let mut frozen = lock(frozen);
    if phase == Phase::Early && cursor == PageCursor::default() {
        *frozen = Frozen::default();
    }
    frozen.pages += 1;
    frozen.relieve(keyspace);
    page.thawed = frozen.thawed.take();
    let [first_db, first_slot, first_hash, _] = cursor.position;
    for db in keyspace
        .dbs()
        .filter(|db| u64::from(db.number()) >= first_db)
    {
        let resumes = u64::from(db.number()) == first_db;
        let from = usize::try_from(first_slot).ok().filter(|_| resumes);
        let from = range.first.index().max(from.unwrap_or(0));
        let tables = keyspace.database(db).slots_from(from);
        for (slot, table) in tables.take_while(|(slot, _)| *slot <= range.last) {
            let (number, slot) = (u64::from(db.number()), u64::from(slot.number()));
            let low = if resumes && slot == first_slot {
                first_hash
            } else {
                0
            };
            let mut previous = None;
            let items = table.table.range(keyspace.hasher, low, u64::MAX);
            for (_, item) in items.filter(|(_, item)| keys.contains(item.key())) {
                let hash = keyspace.hasher.hash(item.key());
                let same = previous.filter(|(other, _)| *other == hash);
                let rank = same.map_or(0, |(_, rank)| rank + 1);
                previous = Some((hash, rank));
                let position = [number, slot, hash, rank];
                let open = cursor.open.filter(|_| position == cursor.position);
                let copies = has_patches.then_some(&mut *frozen);
                if position >= cursor.position
                    && let Err(open) = page.add_key(keyspace, db, item.occupied(), copies, open)
                {
                    frozen.thawed = page.thawed;
                    return (page.out, Some(PageCursor { position, open }));
                }
            }
        }
    }
    (page.out, None)
}
