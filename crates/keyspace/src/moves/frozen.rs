//! The large values of a move as they were when the early pass reached them.
//!
//! The early pass reads a frozen copy, so writes between its pages do not spoil it, and the locked pass compares the value with
//! that copy. A collection shares its unchanged parts with the copy, so writes need no bookkeeping.
//!
//! It is a cache of the leader, and not part of the state: without a copy, a changed value is sent whole.
//!
//! A page that misses a cold value is read again, so each change here may be repeated, and none rests on a missing value.

use std::collections::BTreeMap;

use base::Db;

use super::pages::{Phase, identity};
use super::patch;
use crate::Keyspace;
use crate::tables::entry::{Entry, Item};
use crate::tier::{Tier, has_missed, read_together, spill_items};

/// A string shares nothing with its copy, so the copies of strings have this limit together.
const RUN_BYTES_MAX: usize = 64 << 20;
/// With tiering, the patches have this limit together, because both shards hold them in memory.
const PATCH_BYTES_MAX: usize = 64 << 20;
/// With tiering, the copies spill once they may keep this fraction of the free memory from being freed, and at least this size.
const SPILL_DIVISOR: usize = 8;
const SPILL_BYTES_MIN: usize = 4 << 20;

/// See the module.
#[derive(Default)]
pub(crate) struct Frozen {
    values: BTreeMap<(Db, Box<[u8]>), Value>,
    run_bytes: usize,
    patch_bytes: usize,
    /// The memory of the copies that were made since the last spill.
    hot_bytes: usize,
    must_spill: bool,
    /// The cold value within which the last page has ended, loaded.
    pub(super) thawed: Option<(Db, Item)>,
    /// The number of pages that were read since the early pass began.
    pub(super) pages: usize,
}

struct Value {
    item: Item,
    /// The identity of the state that it was last compared with, and the patch if one is worth it.
    compared: Option<(u64, Option<Vec<u8>>)>,
}

fn run_bytes(entry: Entry<'_>) -> usize {
    entry.stub().map_or(entry.sizes().0, |_| 0)
}

impl Frozen {
    /// Replaces the copy of a key. A value of up to `small_bytes` gets none.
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
    pub(super) fn get(&self, db: Db, key: &[u8]) -> Option<Entry<'_>> {
        Some(self.values.get(&(db, key.into()))?.item.occupied())
    }

    /// The identity of the key's copy, and the patch that turns it into `entry`. It blocks.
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

    /// See [`ShardState::page_effort`](crate::ShardState::page_effort).
    pub(super) fn effort(&self, tier: &Tier, phase: Phase) -> usize {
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

    /// Precedes a page. A spill of the keyspace frees nothing that the copies share, so they spill too. That blocks, and
    /// [`Frozen::effort`] announces it one page ahead.
    pub(super) fn relieve(&mut self, keyspace: &Keyspace) {
        let Some(store) = keyspace.tier.store.as_deref() else {
            return;
        };
        if self.must_spill {
            let items = self.values.values_mut().map(|it| &mut it.item);
            // On a full disk they stay in memory, as they do without tiering.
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
    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        self.values.into_values().map(|value| value.item)
    }
}
