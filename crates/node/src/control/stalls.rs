//! Finds voters that are connected but stuck: behind their leader's commit index and not advancing.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{ReplicaId, ShardId};

use super::view::View;

/// How long a lagging voter must make no progress to count as stuck: several status intervals.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// For each voter that lags: the index that it has reached, and since when.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<(ShardId, ReplicaId), (u64, Duration)>);

impl Stalls {
    pub(super) fn update(&mut self, view: &View) {
        let mut stalls = BTreeMap::new();
        for (shard, membership) in view.leaders().memberships() {
            let Some((_, leading)) = view.leading(shard) else {
                continue;
            };
            for voter in membership.voters().filter(|voter| view.is_up(voter.node)) {
                // Take the lower of the leader's `matched` and the follower's own commit index, since either one can look current while
                // the follower is stuck.
                let progress = leading
                    .progress
                    .iter()
                    .find(|it| it.replica == voter.replica);
                let own = view.replica_on(voter.node, shard, voter.replica);
                let known = [progress.map(|it| it.matched), own.map(|it| it.commit)];
                let reached = known.into_iter().flatten().min();
                if let Some(reached) = reached.filter(|reached| *reached < leading.commit) {
                    let key = (shard, voter.replica);
                    let before = self.0.get(&key).filter(|(index, _)| *index == reached);
                    stalls.insert(key, before.copied().unwrap_or((reached, view.now())));
                }
            }
        }
        self.0 = stalls;
    }

    pub(super) fn is_stuck(&self, shard: ShardId, replica: ReplicaId, now: Duration) -> bool {
        let stall = self.0.get(&(shard, replica));
        stall.is_some_and(|(_, since)| now >= *since + STUCK_AFTER)
    }
}
