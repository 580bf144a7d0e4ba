//! The owners of the slots as this node knows them.
//!
//! It is a cache for routing. Each shard's own state says which slots it owns, and a shard that gets a request for another slot answers
//! with its own slot map.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::{ShardId, SlotMap, lock};

/// The node's cached slot map, shared by all threads.
#[derive(Default)]
pub struct KnownSlots {
    map: Mutex<Option<SlotMap>>,
    version: AtomicU64,
}

impl KnownSlots {
    /// The newest slot map. Until the node knows its cluster, it is the map of a single shard.
    pub fn get(&self) -> SlotMap {
        lock(&self.map).clone().unwrap_or_default()
    }

    /// Rises whenever the map changes, so that a thread can keep a copy without taking a lock.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Merges `map` into the known slot map, and returns whether that changed it. The first call must pass the slot map of the cluster
    /// map, not that of a single shard.
    pub fn adopt(&self, map: &SlotMap) -> bool {
        let mut known = lock(&self.map);
        let merged = Some(
            known
                .as_ref()
                .map_or(map.clone(), |known| known.merged(map)),
        );
        let has_changed = merged != *known;
        if has_changed {
            *known = merged;
            self.version.fetch_add(1, Ordering::Release);
        }
        has_changed
    }
}

/// A checksum of the slots that `shard` owns.
pub(crate) fn share_of(slots: &SlotMap, shard: ShardId) -> u32 {
    let mut bytes = Vec::new();
    slots.encode_share(shard, &mut bytes);
    base::crc32c(&bytes)
}
