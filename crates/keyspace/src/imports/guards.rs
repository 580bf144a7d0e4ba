//! Notices the keys that both an import and another client write to (format 5). See ADR 62.
//!
//! While a guard is armed, batches draw even versions and all other writes odd ones, so a key shows who wrote it last. Each write
//! primitive reports the entry that it changes or removes. A rollback restores the guards with the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::varint::{self, VarintError};
use base::{Db, DbSet};

use super::{ERASED, TEXT_BYTES_MAX, put_dbs, take_dbs};

/// A guard with this many conflicts is disarmed, so clients soon stop paying for it after a cut-over.
const CONFLICTS_MAX: usize = 16;

/// The guards of a shard, by the name of their import. A clone shares them.
#[derive(Clone, Default)]
pub(crate) struct Guards {
    by_name: Option<Arc<BTreeMap<Vec<u8>, Guard>>>,
    /// Some guard has room for a conflict.
    is_armed: bool,
    /// A batch is being applied.
    pub(crate) is_importing: bool,
}

#[derive(Clone, Default)]
struct Guard {
    /// Versions up to this one do not show their writer.
    since: u64,
    /// The databases that the import has written to.
    dbs: DbSet,
    /// Distinct keys, truncated.
    conflicts: Vec<Vec<u8>>,
}

impl Guards {
    #[inline(always)]
    pub(crate) fn is_armed(&self) -> bool {
        self.is_armed
    }

    /// The version that follows `last`.
    #[inline(always)]
    pub(crate) fn next_version(&self, last: u64) -> u64 {
        let next = last + 1;
        next + u64::from(self.is_armed && is_imported(next) != self.is_importing)
    }

    /// The keys that are in conflict with an import.
    pub(crate) fn conflicts(&self, name: &[u8]) -> &[Vec<u8>] {
        let guard = self.by_name.as_ref().and_then(|all| all.get(name));
        guard.map_or(&[], |guard| &guard.conflicts)
    }

    /// Guards the versions after `since`, unless the import has a guard.
    pub(crate) fn arm(&mut self, name: &[u8], since: u64) {
        let guard = Guard {
            since,
            ..Guard::default()
        };
        self.change(|all| _ = all.entry(name.to_vec()).or_insert(guard));
    }

    /// Drops a guard and its conflicts.
    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.change(|all| _ = all.remove(name));
    }

    /// Keeps only the number of the conflicts.
    pub(super) fn erase_keys(&mut self) {
        self.change(|all| (all.values_mut()).for_each(|it| it.conflicts.fill(ERASED.to_vec())));
    }

    /// Gives each guard the databases of its import, and drops those that have no import.
    pub(crate) fn follow(&mut self, dbs_of: impl Fn(&[u8]) -> Option<DbSet>) {
        self.change(|all| all.retain(|name, it| dbs_of(name).map(|dbs| it.dbs = dbs).is_some()));
    }

    /// A key with this version is about to change or be removed.
    #[cold]
    pub(crate) fn note_change(&mut self, db: Db, key: &[u8], version: u64) {
        if !self.is_importing && is_imported(version) {
            self.add(key, |_, it| it.dbs.contains(db) && version > it.since);
        }
    }

    /// Two databases are about to be swapped.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        if self.is_armed && !self.is_importing {
            let call = format!("SWAPDB {} {}", one.number(), other.number());
            let is_hit = |_: &[u8], it: &Guard| it.dbs.contains(one) || it.dbs.contains(other);
            self.add(call.as_bytes(), is_hit);
        }
    }

    /// A command of that import is about to use a key with this version.
    pub(crate) fn note_use(&mut self, name: &[u8], key: &[u8], version: u64) {
        if !is_imported(version) {
            self.add(key, |own, it| own == name && version > it.since);
        }
    }

    fn add(&mut self, key: &[u8], is_hit: impl Fn(&[u8], &Guard) -> bool) {
        let key = &key[..key.len().min(TEXT_BYTES_MAX)];
        let takes = |name: &[u8], it: &Guard| {
            it.has_room() && is_hit(name, it) && it.conflicts.iter().all(|known| known != key)
        };
        if self.iter().any(|(name, it)| takes(name, it)) {
            self.change(|all| {
                for (_, guard) in all.iter_mut().filter(|(name, it)| takes(name, it)) {
                    guard.conflicts.push(key.to_vec());
                }
            });
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&Vec<u8>, &Guard)> {
        self.by_name.iter().flat_map(|all| all.iter())
    }

    fn change(&mut self, change: impl FnOnce(&mut BTreeMap<Vec<u8>, Guard>)) {
        let all = Arc::make_mut(self.by_name.get_or_insert_default());
        change(all);
        self.is_armed = all.values().any(Guard::has_room);
        self.by_name.take_if(|all| all.is_empty());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_none()
    }

    /// A count, then for each guard its name, `since`, databases and counted conflicts.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.iter().count() as u64);
        for (name, guard) in self.iter() {
            varint::put_bytes(out, name);
            varint::put(out, guard.since);
            put_dbs(out, guard.dbs);
            varint::put(out, guard.conflicts.len() as u64);
            (guard.conflicts.iter()).for_each(|key| varint::put_bytes(out, key));
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Guards, VarintError> {
        let mut guards = Guards::default();
        for _ in 0..varint::take(bytes)? {
            let name = varint::take_bytes(bytes)?.to_vec();
            let mut guard = Guard {
                since: varint::take(bytes)?,
                dbs: take_dbs(bytes)?,
                conflicts: Vec::new(),
            };
            for _ in 0..varint::take(bytes)? {
                guard.conflicts.push(varint::take_bytes(bytes)?.to_vec());
            }
            guards.change(|all| _ = all.insert(name, guard));
        }
        Ok(guards)
    }
}

impl Guard {
    fn has_room(&self) -> bool {
        self.conflicts.len() < CONFLICTS_MAX
    }
}

#[inline(always)]
fn is_imported(version: u64) -> bool {
    version.is_multiple_of(2)
}
