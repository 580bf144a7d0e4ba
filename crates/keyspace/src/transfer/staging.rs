//! The pages of keys that the target of a slot move stores (*stages*) until it takes over the slots.
//!
//! The source sends them in up to two passes: an *early pass* while writes continue, and a *locked pass* after it has locked the slots.
//!
//! With tiering, the *batch* of slots that move together may hold more data than fits in memory. The pages of a large batch, and the
//! values decoded from them, go to disk as they arrive.

use super::pages::Decoded;
use super::{Departure, Pages};
use crate::disk::{Extent, Store, Tier};
use crate::entry::Item;
use crate::keyspace::Keyspace;
use crate::snapshot_format::Record;
use crate::tables::hasher::Hasher;

/// A batch of up to this size stays in memory.
const HOT_BYTES: usize = 4 << 20;

/// The pages of one attempt to move slots to this shard. Replicated.
#[derive(Default)]
pub struct Staging {
    /// The random number (*nonce*) that identifies the attempt, little-endian, and then the pages; empty without an attempt. A snapshot
    /// stores each record as a separate chunk (*slice*).
    pub(crate) records: Vec<Record>,
    bytes: usize,
    cold_bytes: usize,
    /// The decoded pages of the early pass. Not replicated: it only speeds up [`Staging::into_items`].
    early: Decoded,
    /// The decoded pages of the locked pass of a large batch, with the number of its first page. Not replicated.
    late: Option<(usize, Decoded)>,
}

/// The store, if a batch of `bytes` should be spilled to it.
fn store_for(tier: &Tier, bytes: usize) -> Option<&dyn Store> {
    let store = tier.store.as_deref()?;
    (store.min_bytes()? == 0 || bytes > HOT_BYTES).then_some(store)
}

impl Staging {
    /// Stages page `number`. Page 0 replaces the pages of any other attempt. Returns false unless this is the next expected page.
    pub fn stage(&mut self, nonce: u64, number: usize, page: &[u8]) -> bool {
        if number == 0 {
            *self = Staging::default();
            self.push(Record::Hot(nonce.to_le_bytes().into()));
        }
        let is_next = self.pages_of(nonce) == number;
        if is_next {
            self.push(Record::Hot(page.into()));
        }
        is_next
    }

    pub(crate) fn push(&mut self, record: Record) {
        self.bytes += record.len();
        if let Record::Cold(_) = record {
            self.cold_bytes += record.len();
        }
        self.records.push(record);
    }

    /// The size of the staged pages.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the staged pages that are in memory.
    pub fn memory_bytes(&self) -> usize {
        self.bytes - self.cold_bytes
    }

    /// The memory of the keys that are decoded already.
    pub fn decoded_bytes(&self) -> usize {
        self.early.memory_bytes() + self.late.as_ref().map_or(0, |it| it.1.memory_bytes())
    }

    /// Whether staging or accepting one more page may read or write the disk.
    pub fn uses_disk(&self, tier: &Tier, page_bytes: usize) -> bool {
        self.cold_bytes > 0 || store_for(tier, self.bytes + size_of::<u64>() + page_bytes).is_some()
    }

    pub(crate) fn decoded_pages(&self) -> usize {
        self.early.pages + self.late.as_ref().map_or(0, |it| it.1.pages)
    }

    pub(crate) fn take_decoded(&mut self) -> impl Iterator<Item = Item> + use<> {
        let late = self.late.take().unwrap_or_default().1;
        let items = std::mem::take(&mut self.early).items.into_iter();
        items.chain(late.items).map(|it| it.1)
    }

    /// Decodes the staged pages in advance, so that `into_items` has less to do while the slots are locked. Call it after each page, with
    /// `is_early` set if all pages belong to the early pass. Blocks if `uses_disk` is true.
    pub(crate) fn decode_ahead(&mut self, keyspace: &Keyspace, is_early: bool) {
        let (store, hasher) = (store_for(&keyspace.tier, self.bytes), keyspace.hasher);
        let pages = self.records.get(1..).unwrap_or_default();
        if is_early {
            let known = std::mem::take(&mut self.early);
            self.early = decode(known, pages, store, hasher).unwrap_or_default();
        } else if keyspace.tier.is_on() && !pages.is_empty() {
            let (first, known) =
                (self.late.take()).unwrap_or((pages.len() - 1, Decoded::default()));
            // While the batch is small, decode nothing and only remember `first`. If it becomes large, decoding starts from that page.
            let due = store.map_or(&[][..], |_| &pages[first..]);
            self.late = decode(known, due, store, hasher).map(|it| (first, it));
        }
        self.spill(&keyspace.tier);
    }

    /// Moves the pages of a large batch to disk. If that fails, they stay in memory, and the move fails if they then exceed the memory
    /// limit.
    pub(crate) fn spill(&mut self, tier: &Tier) {
        let Some(store) = store_for(tier, self.bytes) else {
            return;
        };
        let last_cold = self
            .records
            .iter()
            .rposition(|it| matches!(it, Record::Cold(_)));
        for record in self.records.iter_mut().skip(1 + last_cold.unwrap_or(0)) {
            if let Record::Hot(page) = record
                && !page.is_empty()
            {
                let Ok((segment, offset)) = store.append(page) else {
                    return;
                };
                self.cold_bytes += page.len();
                *record = Record::Cold(Extent::of(&segment, offset, page));
            }
        }
    }

    /// The keys of a move; `None` if its pages are malformed or incomplete.
    pub(crate) fn into_items(
        self,
        pages: Pages<'_>,
        keyspace: &Keyspace,
        departure: &Departure,
    ) -> Option<Vec<(base::Db, Item)>> {
        if self.pages_of(pages.nonce) != pages.staged {
            return None;
        }
        let (store, hasher) = (store_for(&keyspace.tier, self.bytes), keyspace.hasher);
        let staged = self.records.get(1..=pages.staged).unwrap_or_default();
        let (early, late) = staged.split_at(pages.early.min(pages.staged));
        let known = self.late.filter(|it| it.0 == early.len());
        let mut late = decode(known.unwrap_or_default().1, late, store, hasher)?;
        let early = decode(self.early, early, store, hasher)?;
        drop(self.records);
        late.read(hasher, pages.last)?;
        late.into_items(early, keyspace, departure, store)
    }

    fn pages_of(&self, nonce: u64) -> usize {
        match self.records.split_first() {
            Some((Record::Hot(first), pages)) if **first == nonce.to_le_bytes() => pages.len(),
            _ => 0,
        }
    }
}

/// Decodes `pages`, reusing the already decoded prefix `known`; `None` if they are malformed.
pub(crate) fn decode(
    known: Decoded,
    pages: &[Record],
    store: Option<&dyn Store>,
    hasher: Hasher,
) -> Option<Decoded> {
    let mut decoded = (Some(known).filter(|it| it.pages <= pages.len())).unwrap_or_default();
    for page in &pages[decoded.pages..] {
        decoded.read(hasher, &page.load()?)?;
        if let Some(store) = store {
            decoded.spill(store, hasher);
        }
    }
    Some(decoded)
}
