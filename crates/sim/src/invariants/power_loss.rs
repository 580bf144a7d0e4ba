//! When committed entries may be lost: once no majority of a shard's voters is left that has kept its power, synced
//! every write, or caught up since its power cut. A process crash excuses nothing.

use std::collections::BTreeMap;

use shard::Shard;

use super::{ReplicaKey, key_of};

/// The replicas that lost power without `fsync = always` and have not caught up, each with its term at the time.
#[derive(Debug, Default)]
pub(super) struct PowerLoss(BTreeMap<ReplicaKey, u64>);

impl PowerLoss {
    pub(super) fn cut(&mut self, shard: &Shard) {
        self.0.insert(key_of(shard), shard.term());
    }

    pub(super) fn applied(&mut self, shard: &Shard) {
        self.0
            .retain(|key, term| *key != key_of(shard) || shard.applied_term() <= *term);
    }

    /// Whether this new leader may lack committed entries.
    pub(super) fn excuses(&self, leader: &Shard) -> bool {
        let (shard, voters) = (leader.id(), || leader.membership().voters());
        let cut = voters().filter(|voter| {
            self.0.contains_key(&ReplicaKey {
                shard,
                replica: voter.replica,
            })
        });
        2 * cut.count() >= voters().count()
    }
}
