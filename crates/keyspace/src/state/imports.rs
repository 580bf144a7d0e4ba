//! The operations on imports that need the whole state. An import replays another server's writes, which a client process, the
//! *importer*, sends in batches. It suspends the removal of expired keys, because a write that has not arrived yet may extend their TTL.

use std::collections::BTreeMap;

use base::Timestamp;

use super::ShardState;
use crate::import_guards::ERASED;
use crate::imports::{Import, Imports};

const EARLY_KEYS: &str =
    "keys that expired early because the target's clock is ahead of this machine's";

const EARLY_FIELDS: &str =
    "hash fields that expired early because the target's clock is ahead of this machine's";

impl Import {
    /// Call within [`ShardState::change_import`]. Removes the expired keys and fields that were kept only because this import suspends
    /// their removal.
    ///
    /// `importer_time` is the importer's clock. Imported keys and fields that have expired by the shard's time, but not by that clock,
    /// expired too early, and are counted in `refusals`.
    pub fn settle(&mut self, state: &mut ShardState, name: &[u8], importer_time: Timestamp) {
        let mut lost = BTreeMap::<&str, (u64, Vec<u8>)>::new();
        for db in state.dbs().filter(|_| importer_time < state.stamp) {
            let mut cursor = 0;
            loop {
                cursor = state.scan(db, cursor, 1000, importer_time, &mut |entry| {
                    let (key, version) = (entry.key(), state.versions.expand(entry.version()));
                    let fields = |at| Some(state.hash(db, key, at).ok()??.len());
                    let reason = if !entry.is_live(state.stamp) {
                        EARLY_KEYS
                    } else if entry.may_have_field_expiry()
                        && fields(state.stamp) < fields(importer_time)
                    {
                        EARLY_FIELDS
                    } else {
                        return;
                    };
                    if self.owns_version(version, state.imports.gaps.get(name)) {
                        let (count, least) = lost.entry(reason).or_insert((0, key.to_vec()));
                        (*count, *least) = (*count + 1, key.min(least).to_vec());
                    }
                });
                if cursor == 0 {
                    break;
                }
            }
        }
        for (reason, (count, key)) in lost {
            (0..count).for_each(|_| self.refuse(reason.as_bytes(), &key));
        }
        // Lift this import's suspension of expiry for the sweep below. `change_import` restores it when it stores `self` after the
        // batch.
        if let Some(stored) = state.imports.by_name.get_mut(name) {
            stored.held_until = Timestamp::ZERO;
        }
        self.is_stale |= state.sweep(usize::MAX) > 0;
    }
}

impl Imports {
    /// Erases the key names in import reports, but keeps the counts.
    pub fn erase_keys(state: &mut ShardState) {
        state.keyspace.versions.guards.erase_keys();
        let refusals = (state.imports.by_name.values_mut()).flat_map(|it| it.refusals.values_mut());
        refusals.for_each(|(_, key)| *key = ERASED.to_vec());
    }
}
