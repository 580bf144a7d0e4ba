//! What a change does to the map. Deterministic: every replica of shard 0 gets the same from it.

use std::collections::BTreeMap;

use base::{Feature, NodeId, ReplicaId, ShardId};

use crate::{
    Change, ClusterMap, Founder, NODES_MAX, NodeEntry, NodeState, Outcome, Placement, REMOVED_MAX,
    REPLICAS_MAX, Rejected, Role,
};

/// The most bytes of a name, an address or a version.
const TEXT_MAX_BYTES: usize = 512;

impl ClusterMap {
    /// Carries out a change. The epoch grows by one if anything is different afterwards.
    ///
    /// # Errors
    /// [`Rejected`]: nothing is different.
    pub fn apply(&mut self, change: &Change) -> Result<Outcome, Rejected> {
        let changed = match change {
            Change::Join(founder) => self.join(founder)?,
            Change::SetState { node, state } => self.set_state(*node, *state)?,
            Change::Resize { version, change } => self.apply_resize(*version, change)?,
            Change::Remove { node } => self.remove(*node)?,
            Change::Allocate { shard, node } => {
                let replica = self.allocate(*shard, *node)?;
                self.epoch += 1;
                return Ok(Outcome::Allocated(replica));
            }
            Change::Place {
                shard,
                replica,
                role,
            } => self.place(*shard, *replica, *role)?,
            Change::Unplace { shard, replica } => self.unplace(*shard, *replica)?,
            Change::SetReplicas { replicas } => self.set_replicas(*replicas)?,
            Change::Recover { lost, newest } => self.recover(lost, newest),
            Change::SetKey(key) => self.lacks_key() && self.key.replace(*key).is_none(),
        };
        self.epoch += u64::from(changed);
        Ok(Outcome::Done)
    }

    fn join(&mut self, joining: &Founder) -> Result<bool, Rejected> {
        let node = joining.node;
        if self.removed.contains_key(&node) {
            return Err(Rejected::WasRemoved(node));
        }
        if joining.formats < self.formats {
            return Err(Rejected::OldFormats {
                node,
                found: joining.formats,
                used: self.formats,
            });
        }
        let mut entry = self.entry_for(joining);
        let texts = [
            ("name", &joining.name),
            ("address", &joining.address),
            ("address for clients", &joining.redis),
            ("version", &joining.version),
        ];
        let zone = entry.zone.as_ref().map(|zone| ("zone", zone));
        for (field, text) in texts.into_iter().chain(zone) {
            if text.len() > TEXT_MAX_BYTES || text.chars().any(char::is_control) {
                return Err(Rejected::Unprintable { node, field });
            }
        }
        if let Some(known) = self.nodes.get(&node) {
            if joining.incarnation < known.incarnation {
                return Err(Rejected::OldIncarnation {
                    node,
                    found: joining.incarnation,
                    known: known.incarnation,
                });
            }
            if !joining.lineage.includes(known.mark, known.incarnation) {
                return Err(Rejected::OldCopy(node));
            }
            entry.state = known.state;
        } else if self.nodes.len() >= NODES_MAX {
            return Err(Rejected::TooManyNodes);
        }
        let changed = self.nodes.get(&node) != Some(&entry);
        self.nodes.insert(node, entry);
        Ok(self.raise_formats() || changed)
    }

    fn set_replicas(&mut self, replicas: u32) -> Result<bool, Rejected> {
        if replicas.is_multiple_of(2) || replicas > REPLICAS_MAX {
            return Err(Rejected::InvalidReplicas(replicas));
        }
        if replicas != self.replicas && !self.has_placement() {
            return Err(Rejected::ReplicasNeedFormat2);
        }
        Ok(std::mem::replace(&mut self.replicas, replicas) != replicas)
    }

    fn set_state(&mut self, node: NodeId, state: NodeState) -> Result<bool, Rejected> {
        let others = self
            .nodes
            .iter()
            .any(|(&other, entry)| other != node && entry.state == NodeState::Member);
        let entry = self.entry(node)?;
        if entry.state == state {
            return Ok(false);
        }
        if state == NodeState::Leaving && !others {
            return Err(Rejected::LastNode(node));
        }
        entry.state = state;
        Ok(true)
    }

    fn remove(&mut self, node: NodeId) -> Result<bool, Rejected> {
        if self.removed.contains_key(&node) {
            return Ok(false);
        }
        let incarnation = self.entry(node)?.incarnation;
        let shards = self.shards_on(node).len();
        if shards > 0 {
            return Err(Rejected::HasReplicas { node, shards });
        }
        if self.removed.len() >= REMOVED_MAX {
            return Err(Rejected::TooManyRemoved);
        }
        self.nodes.remove(&node);
        self.removed.insert(node, incarnation);
        self.raise_formats();
        Ok(true)
    }

    fn recover(&mut self, lost: &[NodeId], newest: &ClusterMap) -> bool {
        if newest.cluster == self.cluster && newest.epoch >= self.epoch {
            self.clone_from(newest);
        }
        self.next_replica = self.next_replica.max(newest.next_replica);
        let before = self.nodes.len();
        let gone = self.nodes.extract_if(.., |node, _| lost.contains(node));
        (self.removed).extend(gone.map(|(node, entry)| (node, entry.incarnation)));
        for placed in self.placements.values_mut() {
            placed.retain(|_, it| !lost.contains(&it.node));
        }
        // Some node must take the replicas.
        if (self.nodes.values()).all(|it| it.state != NodeState::Member) {
            (self.nodes.values_mut()).for_each(|it| it.state = NodeState::Member);
        }
        let (reconciles, has_lost_nodes) = (
            self.format().has(Feature::Reconciliation),
            self.nodes.len() < before,
        );
        if reconciles {
            self.begin_survey(has_lost_nodes);
        }
        self.raise_formats() || has_lost_nodes || reconciles
    }

    fn allocate(&mut self, shard: ShardId, node: NodeId) -> Result<ReplicaId, Rejected> {
        self.placed(shard)?;
        if self.entry(node)?.state != NodeState::Member {
            return Err(Rejected::NotMember(node));
        }
        if let Some((replica, _)) = self.placed_on(shard, node) {
            return Err(Rejected::AlreadyThere {
                shard,
                node,
                replica,
            });
        }
        let replica = self.allocate_id();
        let placement = Placement {
            node,
            role: Role::Learner,
        };
        self.placed(shard)?.insert(replica, placement);
        Ok(replica)
    }

    fn place(&mut self, shard: ShardId, replica: ReplicaId, role: Role) -> Result<bool, Rejected> {
        let placement = self
            .placed(shard)?
            .get_mut(&replica)
            .ok_or(Rejected::UnknownReplica { shard, replica })?;
        let changed = placement.role != role;
        placement.role = role;
        Ok(changed)
    }

    /// Removes a placement. One that is gone already is as wanted; one that never was is an error.
    fn unplace(&mut self, shard: ShardId, replica: ReplicaId) -> Result<bool, Rejected> {
        let given_out = replica.0 < self.next_replica;
        match self.placed(shard)?.remove(&replica) {
            Some(_) => Ok(true),
            None if given_out => Ok(false),
            None => Err(Rejected::UnknownReplica { shard, replica }),
        }
    }

    fn entry(&mut self, node: NodeId) -> Result<&mut NodeEntry, Rejected> {
        if self.removed.contains_key(&node) {
            return Err(Rejected::WasRemoved(node));
        }
        self.nodes.get_mut(&node).ok_or(Rejected::UnknownNode(node))
    }

    fn placed(&mut self, shard: ShardId) -> Result<&mut BTreeMap<ReplicaId, Placement>, Rejected> {
        let shards = self.shards;
        self.placements
            .get_mut(&shard)
            .ok_or(Rejected::UnknownShard { shard, shards })
    }
}
