//! Which events the clients of a node listen to. Front ends set it, and each turn reads it.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::wire::Topics;

/// The event subscriptions of all clients of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interest {
    /// The topics that at least one client subscribes to.
    pub topics: Topics,
    /// Grows with each change of the topics.
    pub version: u64,
    /// Whether clients with `CLIENT TRACKING` may have cached values. If the node's subscription to a shard's key changes begins only now,
    /// they may have missed invalidations, and must be told to flush their caches.
    pub has_caches: bool,
}

/// An [`Interest`] that threads share: the topics in the lowest byte, then `has_caches`, then the version.
#[derive(Debug, Default)]
pub struct SharedInterest(AtomicU64);

const HAS_CACHES: u64 = 1 << 8;
const VERSION_SHIFT: u32 = 9;

impl SharedInterest {
    /// The current value.
    #[inline]
    pub fn get(&self) -> Interest {
        unpack(self.0.load(Ordering::Acquire))
    }

    /// Changes the topics.
    pub fn set(&self, topics: Topics) {
        self.update(|old| Interest {
            topics,
            version: old.version + u64::from(topics != old.topics),
            ..old
        });
    }

    /// Notes that a tracking client is about to read, and so may cache values.
    pub fn note_caches(&self) {
        self.update(|old| Interest {
            has_caches: true,
            ..old
        });
    }

    fn update(&self, change: impl Fn(Interest) -> Interest) {
        let packed = |old| {
            let new = change(unpack(old));
            let has_caches = new.has_caches && new.topics.has(Topics::CHANGES);
            let flags = u64::from(new.topics.0) | if has_caches { HAS_CACHES } else { 0 };
            Some(new.version << VERSION_SHIFT | flags)
        };
        self.0
            .try_update(Ordering::AcqRel, Ordering::Acquire, packed)
            .expect("the update always has a value");
    }
}

#[inline]
fn unpack(packed: u64) -> Interest {
    Interest {
        topics: Topics(packed.to_le_bytes()[0]),
        version: packed >> VERSION_SHIFT,
        has_caches: packed & HAS_CACHES != 0,
    }
}
