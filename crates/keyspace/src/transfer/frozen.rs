//! Copies of the large values of a slot move, *frozen* as they were when the move first read them.
//!
//! A move reads its keys as pages, in two passes. The *early pass* runs while writes continue. It sends a large value from its frozen
//! copy, so writes between two pages do not affect it. The *locked pass* compares the current value with that copy, and sends only the
//! difference, as a *patch*. A collection shares its unchanged parts with the copy, so writes need no bookkeeping.
//!
//! The copies are a cache on the leader and are not replicated. Without a copy, a changed value is sent whole.
//!
//! If a page needs a value that must first be fetched from disk, the whole page is read again. So every method here must be safe to
//! repeat, and must not store a result that was computed without that value.

use std::collections::BTreeMap;

use base::Db;

use super::patch;
use super::pieces::{Phase, identity};
use super::spill::spill_items;
use crate::disk::{Tier, read_together};
use crate::entry::{Entry, Item};
use crate::keyspace::Keyspace;
use crate::keyspace::cold_reads::has_missed;

/// The total size limit for copies of strings, which share no memory with the original.
const RUN_BYTES_MAX: usize = 64 << 20;
/// With tiering, the total size limit for patches, because both shards hold them in memory.
const PATCH_BYTES_MAX: usize = 64 << 20;
/// With tiering, the copies are spilled to disk once their size exceeds both the free memory divided by this, and `SPILL_BYTES_MIN`.
const SPILL_DIVISOR: usize = 8;
const SPILL_BYTES_MIN: usize = 4 << 20;

/// The frozen copies of large values, by database and key.
#[derive(Default)]
pub(crate) struct Frozen {
    values: BTreeMap<(Db, Box<[u8]>), Value>,
    run_bytes: usize,
    patch_bytes: usize,
    /// The memory of the copies that were made since the last spill.
    hot_bytes: usize,
    must_spill: bool,
    /// If the last page ended in the middle of a value that is on disk: that value, loaded, so that the next page need not read it
    /// again.
    pub(super) thawed: Option<(Db, Item)>,
    /// The number of pages that were read since the early pass began.
    pub(crate) pages: usize,
}

struct Value {
    item: Item,
    /// The cached result of the last comparison: the `identity` of the value that the copy was compared with, and the patch, or `None`
    /// if sending the whole value is better.
    compared: Option<(u64, Option<Vec<u8>>)>,
}

fn run_bytes(entry: Entry<'_>) -> usize {
    entry.stub().map_or(entry.sizes().0, |_| 0)
}

impl Frozen {
    /// Replaces the copy of a key. A value of up to `small_bytes` is not copied.
    pub(super) fn freeze(&mut self, db: Db, entry: Entry<'_>, small_bytes: usize) {
        let name = (db, entry.key().into());
        if let Some(former) = self.values.remove(&name) {
            self.run_bytes -= run_bytes(former.item.occupied());
        }
        if entry.data_bytes() > small_bytes && self.run_bytes + run_bytes(entry) <= RUN_BYTES_MAX {
            self.run_bytes += run_bytes(entry);
            let (mut item, compared) = (Item::copy_of(entry, &entry.head()), None);
            item.stub_mut().and_then(|stub| stub.cold.unload());
            self.hot_bytes += item.occupied().allocated_bytes();
            self.values.insert(name, Value { item, compared });
        }
    }

    /// The copy of a key.
    pub(crate) fn get(&self, db: Db, key: &[u8]) -> Option<Entry<'_>> {
        Some(self.values.get(&(db, key.into()))?.item.occupied())
    }

    /// Returns the `identity` of the key's copy, a number by which the target finds that version of the value, and the patch that turns
    /// the copy into `entry`. May block on the disk.
    pub(super) fn patch(
        &mut self,
        keyspace: &Keyspace,
        db: Db,
        entry: Entry<'_>,
    ) -> Option<(u64, &[u8])> {
        let Value { item, compared } = self.values.get_mut(&(db, entry.key().into()))?;
        let (old, new) = (item.occupied(), identity(keyspace, entry));
        compared.take_if(|(known, _)| *known != new);
        if compared.is_none() {
            let limit_bytes = match keyspace.tier.is_on() {
                true => PATCH_BYTES_MAX.saturating_sub(self.patch_bytes),
                false => usize::MAX,
            };
            (!has_missed(keyspace)).then_some(())?;
            let loaded =
                read_together(|| [old, entry].map(|it| it.stub().and_then(|_| it.thawed())));
            (!has_missed(keyspace)).then_some(())?;
            let [from, to] = loaded.each_ref().map(|it| it.as_ref().map(Item::occupied));
            let patch = patch::diff(
                from.unwrap_or(old),
                to.unwrap_or(entry),
                keyspace.hasher,
                limit_bytes,
            );
            self.patch_bytes += patch.as_ref().map_or(0, Vec::len);
            *compared = (!has_missed(keyspace)).then_some((new, patch));
        }
        Some((identity(keyspace, old), compared.as_ref()?.1.as_deref()?))
    }

    /// The number of bytes that reading the next page may have to compare with the copies; `usize::MAX` if it may wait for the disk. The
    /// caller uses this to decide whether to read the page on a worker thread.
    pub(crate) fn effort(&self, tier: &Tier, phase: Phase) -> usize {
        let compares = matches!(phase, Phase::Since(_)) && !self.values.is_empty();
        match tier.is_on() {
            true if compares || self.must_spill => usize::MAX,
            true => 0,
            false => self
                .values
                .values()
                .map(|it| it.item.occupied().data_bytes())
                .sum(),
        }
    }

    /// Call before each page. Spills the copies to disk if necessary: they keep the parts that they share with the keyspace in memory,
    /// even after the keyspace has spilled those. Spilling blocks, so one call sets `must_spill` and the next one spills. In between,
    /// [`Frozen::effort`] tells the caller to use a worker thread.
    pub(super) fn relieve(&mut self, keyspace: &Keyspace) {
        let Some(store) = keyspace.tier.store.as_deref() else {
            return;
        };
        if self.must_spill {
            let items = self.values.values_mut().map(|it| &mut it.item);
            // On a full disk the copies stay in memory, as they do without tiering.
            spill_items(items, store, keyspace.hasher).ok();
            self.run_bytes = self
                .values
                .values()
                .map(|it| run_bytes(it.item.occupied()))
                .sum();
            self.hot_bytes = 0;
        }
        self.must_spill = match store.min_bytes() {
            Some(0) => self.hot_bytes > 0,
            Some(_) => self.hot_bytes > SPILL_BYTES_MIN.max(keyspace.free_memory() / SPILL_DIVISOR),
            None => false,
        };
    }

    /// The copies, for the caller to drop.
    pub(crate) fn into_items(self) -> impl Iterator<Item = Item> {
        self.values.into_values().map(|value| value.item)
    }
}
