//! The large values of a move as they were when the early pass reached them.
//!
//! The early pass reads a frozen copy, so writes between its pages do not spoil it, and the locked pass compares the value with
//! that copy. A collection shares its unchanged parts with the copy, so writes need no bookkeeping.
//!
//! It is a cache of the leader, and not part of the state: without a copy, a changed value is sent whole.

use std::collections::BTreeMap;

use base::Db;

use super::pages::identity;
use super::patch;
use crate::Keyspace;
use crate::tables::entry::{Entry, Item};

/// A string shares nothing with its copy, so the copies of strings have this limit together.
const RUN_BYTES_MAX: usize = 64 << 20;

/// See the module.
#[derive(Default)]
pub(crate) struct Frozen {
    values: BTreeMap<(Db, Box<[u8]>), Value>,
    run_bytes: usize,
    /// The number of pages that were read since the early pass began.
    pub(super) pages: usize,
}

struct Value {
    item: Item,
    /// The identity of the state that it was last compared with, and the patch if one is worth it.
    compared: Option<(u64, Option<Vec<u8>>)>,
}

fn run_bytes(entry: Entry<'_>) -> usize {
    entry.run().map_or(0, <[u8]>::len)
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
            let (item, compared) = (Item::copy_of(entry, &entry.head()), None);
            self.values.insert(name, Value { item, compared });
        }
    }

    /// The copy of a key.
    pub(super) fn get(&self, db: Db, key: &[u8]) -> Option<Entry<'_>> {
        Some(self.values.get(&(db, key.into()))?.item.occupied())
    }

    /// The identity of the key's copy, and the patch that turns it into `entry`.
    pub(super) fn patch(
        &mut self,
        keyspace: &Keyspace,
        db: Db,
        entry: Entry<'_>,
    ) -> Option<(u64, &[u8])> {
        let Value { item, compared } = self.values.get_mut(&(db, entry.key().into()))?;
        let (old, new) = (item.occupied(), identity(keyspace, entry));
        compared.take_if(|(known, _)| *known != new);
        let (_, patch) =
            compared.get_or_insert_with(|| (new, patch::diff(old, entry, keyspace.hasher)));
        Some((identity(keyspace, old), patch.as_deref()?))
    }

    /// The size of the values.
    pub(super) fn data_bytes(&self) -> usize {
        let values = self.values.values();
        values.map(|it| it.item.occupied().data_bytes()).sum()
    }

    /// The copies, for the caller to drop.
    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        self.values.into_values().map(|value| value.item)
    }
}
