//! The nodes that are much slower than their peers. See ADR 50.

use std::collections::BTreeMap;

use base::{NodeId, layout, tagged};

use crate::{Member, Membership};

/// A resource of a machine. A lack of an earlier one also delays the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The time until a thread that is due runs.
    Cpu,
    /// The time to write and sync the log.
    Disk,
    /// The round trip to a majority of the nodes.
    Network,
}

tagged!(Resource, "resource", { 1 => Cpu, 2 => Disk, 3 => Network });

impl Resource {
    /// In the order of their discriminants.
    pub const ALL: [Resource; 3] = [Resource::Cpu, Resource::Disk, Resource::Network];

    /// Its name in statuses and metrics.
    pub fn name(self) -> &'static str {
        ["cpu", "disk", "network"][self as usize]
    }
}

/// A slow node leaves leadership to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowness {
    /// The cause.
    pub resource: Resource,
    /// Whether clients should avoid the node too.
    pub is_sick: bool,
}

layout!(Slowness { resource, is_sick });

/// The nodes that report themselves as slow.
pub type SlowNodes = BTreeMap<NodeId, Slowness>;

/// Orders nodes from best to worst: well, slow, sick.
pub fn slowness_rank(slow: &SlowNodes, node: NodeId) -> u8 {
    slow.get(&node).map_or(0, |it| 1 + u8::from(it.is_sick))
}

impl Membership {
    /// Whether the shard gains from another leader than `node`: a majority of its voters are up and rank better. Unless `node` is sick,
    /// one of these must also be free to lead, and so neither be drained nor have a full disk.
    pub fn outranks(
        &self,
        node: NodeId,
        slow: &SlowNodes,
        is_up: impl Fn(&Member) -> bool,
        may_lead: impl Fn(NodeId) -> bool,
    ) -> bool {
        let Some(slowness) = slow.get(&node) else {
            return false;
        };
        let rank = slowness_rank(slow, node);
        let better = || {
            self.voters()
                .filter(|it| slowness_rank(slow, it.node) < rank && is_up(it))
        };
        2 * better().count() > self.voters().count()
            && (slowness.is_sick || better().any(|it| may_lead(it.node)))
    }
}
