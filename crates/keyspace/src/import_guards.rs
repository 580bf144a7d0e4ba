//! Detects keys that both an import and another client write to (format 5). See ADR 62.
//!
//! Each import can have a *guard*, which records such keys as *conflicts*. A guard is *armed* until its list of conflicts is full.
//! While any guard is armed, writes of import batches get even key versions and all other writes odd ones, so a key's version shows who
//! wrote it last. Every method that changes or removes a key reports it here first. A rollback of a script restores the guards along
//! with the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::varint::VarintError;
use base::{Db, DbSet, varint};

/// A guard with this many conflicts is disarmed. Once clients have switched to this cluster, their writes therefore soon stop being
/// checked.
const CONFLICTS_MAX: usize = 16;

/// The guards of a shard, by the name of their import. A clone shares them.
#[derive(Clone, Default)]
pub(crate) struct Guards {
    by_name: Option<Arc<BTreeMap<Vec<u8>, Guard>>>,
    /// Whether some guard can record another conflict.
    is_armed: bool,
    /// Whether an import batch is being applied.
    pub(crate) is_importing: bool,
}

#[derive(Clone, Default)]
struct Guard {
    /// The shard's last version when the guard was created. Whether a version up to this one is even or odd means nothing.
    since: u64,
    /// The databases that the import has written to.
    dbs: DbSet,
    /// The distinct conflicting keys, each truncated to `TEXT_BYTES_MAX`.
    conflicts: Vec<Vec<u8>>,
}

impl Guards {
    #[inline(always)]
    pub(crate) fn is_armed(&self) -> bool {
        self.is_armed
    }

    /// The version that follows `last`. While a guard is armed, it is the next even number for an import, and the next odd one
    /// otherwise.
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

    /// Starts guarding the versions after `since`, unless the import already has a guard.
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

    /// Erases the conflicting key names, but keeps their count.
    pub(crate) fn erase_keys(&mut self) {
        self.change(|all| (all.values_mut()).for_each(|it| it.conflicts.fill(ERASED.to_vec())));
    }

    /// Sets each guard's `dbs` to the databases that its import has written to. Drops the guards for which `dbs_of` returns `None`,
    /// because their import no longer exists.
    pub(crate) fn follow(&mut self, dbs_of: impl Fn(&[u8]) -> Option<DbSet>) {
        self.change(|all| all.retain(|name, it| dbs_of(name).map(|dbs| it.dbs = dbs).is_some()));
    }

    /// Call before a key with `version` is changed or removed. Records a conflict if a client changes a key that an import wrote last.
    #[cold]
    pub(crate) fn note_change(&mut self, db: Db, key: &[u8], version: u64) {
        if !self.is_importing && is_imported(version) {
            self.add(key, |_, it| it.dbs.contains(db) && version > it.since);
        }
    }

    /// Call before two databases are swapped. Records a conflict if a client swaps a database that an import has written to.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        if self.is_armed && !self.is_importing {
            let call = format!("SWAPDB {} {}", one.number(), other.number());
            let is_hit = |_: &[u8], it: &Guard| it.dbs.contains(one) || it.dbs.contains(other);
            self.add(call.as_bytes(), is_hit);
        }
    }

    /// Call before a command of the import `name` uses a key with `version`. Records a conflict if another client wrote the key last.
    pub(crate) fn note_use(&mut self, name: &[u8], key: &[u8], version: u64) {
        if !is_imported(version) {
            self.add(key, |own, it| own == name && version > it.since);
        }
    }

    fn add(&mut self, key: &[u8], is_hit: impl Fn(&[u8], &Guard) -> bool) {
        let key = &key[..key.len().min(TEXT_BYTES_MAX)];
        let takes = |name: &[u8], it: &Guard| {
            it.can_record() && is_hit(name, it) && it.conflicts.iter().all(|known| known != key)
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
        self.is_armed = all.values().any(Guard::can_record);
        self.by_name.take_if(|all| all.is_empty());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_none()
    }

    /// Encodes the number of guards, then each guard's name, `since`, databases, number of conflicts and conflicts.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.iter().count() as u64);
        for (name, guard) in self.iter() {
            varint::put_bytes(out, name);
            varint::put(out, guard.since);
            put_dbs(out, guard.dbs);
            varint::put(out, guard.conflicts.len() as u64);
            (guard.conflicts.iter()).for_each(|key| varint::put_bytes(out, key));
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Guards, VarintError> {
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
    fn can_record(&self) -> bool {
        self.conflicts.len() < CONFLICTS_MAX
    }
}

#[inline(always)]
fn is_imported(version: u64) -> bool {
    version.is_multiple_of(2)
}

/// The texts in an import's report are truncated to this length: the names of conflicting keys, and the reason and example key for
/// commands that were not applied.
pub(crate) const TEXT_BYTES_MAX: usize = 200;

/// Replaces an erased key name in a report.
pub(crate) const ERASED: &[u8] = b"(erased)";

/// In the encoding, this replaces the bit mask if the set has a database beyond the 16 standard ones. It is higher than any such mask.
const HAS_EXTRA: u64 = 1 << Db::COUNT_MIN;

/// Encodes a set of databases: as a bit mask if it has only standard databases, and otherwise as [`HAS_EXTRA`] followed by a byte
/// string with the number of each database.
pub(crate) fn put_dbs(out: &mut Vec<u8>, dbs: DbSet) {
    if dbs.has_extra() {
        varint::put(out, HAS_EXTRA);
        varint::put_bytes(out, &Vec::from_iter(dbs.iter().map(Db::number)));
    } else {
        varint::put(out, dbs.standard_bits().into());
    }
}

pub(crate) fn take_dbs(bytes: &mut &[u8]) -> Result<DbSet, VarintError> {
    Ok(match varint::take(bytes)? {
        HAS_EXTRA => varint::take_bytes(bytes)?
            .iter()
            .copied()
            .map(Db::new)
            .collect(),
        bits => DbSet::of_standard_bits(bits as u16),
    })
}
