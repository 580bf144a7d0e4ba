//! Finds voters that are connected but stuck: behind their leader's commit index and not advancing.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{ReplicaId, ShardId};

use super::Control;

/// Several status intervals.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// For each voter that lags: the index that it has reached, and since when.
pub(super) type Stalls = BTreeMap<(ShardId, ReplicaId), (u64, Duration)>;

impl Control {
    pub(super) fn watch_stalls(&mut self) {
        let mut stalls = Stalls::new();
        for (&shard, (_, membership)) in &self.led {
            let Some((_, leading)) = self.leading(shard) else {
                continue;
            };
            for voter in membership.voters().filter(|voter| self.is_up(voter.node)) {
                // Either side may be wrong about the other's log.
                let progress = leading
                    .progress
                    .iter()
                    .find(|it| it.replica == voter.replica);
                let own = self.replica_on(voter.node, shard, voter.replica);
                let known = [progress.map(|it| it.matched), own.map(|it| it.commit)];
                let reached = known.into_iter().flatten().min();
                if let Some(reached) = reached.filter(|reached| *reached < leading.commit) {
                    let key = (shard, voter.replica);
                    let before = self.stalls.get(&key).filter(|(index, _)| *index == reached);
                    stalls.insert(key, before.copied().unwrap_or((reached, self.now)));
                }
            }
        }
        self.stalls = stalls;
    }

    pub(super) fn is_stuck(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.stalls
            .get(&(shard, replica))
            .is_some_and(|(_, since)| self.now >= *since + STUCK_AFTER)
    }
}
