//! The cluster map has every voter of every shard. A node destroys a replica that the map lacks, and the shard would count on its vote.
//!
//! The map and each shard count with the latest state that any replica has applied.

use std::collections::BTreeMap;

use base::ShardId;
use cluster_map::{ClusterMap, Membership};
use shard::Shard;

use super::{Invariant, Violation, violated};

#[derive(Debug, Default)]
pub(super) struct Placement {
    map: Option<ClusterMap>,
    /// With the term and index of the last applied entry.
    members: BTreeMap<ShardId, ((u64, u64), Membership)>,
}

impl Placement {
    /// A replica has taken a turn.
    pub(super) fn turned(&mut self, replica: &Shard) -> Result<(), Violation> {
        let position = (replica.applied_term(), replica.applied());
        let (known, members) = self.members.entry(replica.id()).or_default();
        if position <= *known {
            return Ok(());
        }
        *known = position;
        let mut has_changed = members != replica.membership();
        members.clone_from(replica.membership());
        let epoch = self.map.as_ref().map_or(0, |map| map.epoch);
        if let Some(map) = replica.map().filter(|map| map.epoch > epoch) {
            (self.map, has_changed) = (Some(map.clone()), true);
        }
        let Some(map) = self.map.as_ref().filter(|_| has_changed) else {
            return Ok(());
        };
        for (&shard, (_, members)) in &self.members {
            let mut voters = members.voters().map(|voter| voter.replica);
            if let Some(voter) = voters.find(|&voter| {
                map.is_current(shard, voter) && map.placements_of(shard).all(|it| it.0 != voter)
            }) {
                let (voter, shard, epoch) = (voter.0, shard.0, map.epoch);
                let text = format!("map {epoch} lacks replica {voter}, a voter of shard {shard}");
                return violated(Invariant::Placement, text);
            }
        }
        Ok(())
    }
}
