//! The owners of the slots as this node knows them.
//!
//! It is a cache for routing. Each shard's own state says which slots it owns, and a shard that gets a request for another
//! slot answers with what it knows.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::{SlotMap, lock};

/// Shared by all threads of a node.
#[derive(Default)]
pub struct KnownSlots {
    map: Mutex<Option<SlotMap>>,
    version: AtomicU64,
}

impl KnownSlots {
    /// The newest map; that of one shard until the node knows its cluster.
    pub fn get(&self) -> SlotMap {
        lock(&self.map).clone().unwrap_or_default()
    }

    /// Rises whenever the map changes, so that a thread can keep a copy without taking a lock.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Merges a map into the known one, and returns whether that has changed. The first one must be the cluster map's.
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
