//! The bootstrap proposal.

use std::collections::BTreeSet;

use base::layout::{Last, List, Record, Versioned, WithVersion};
use base::{ClusterId, NodeId, layout};
use cluster_map::ClusterMap;

use super::message::{HOSTS_MAX, Name};

/// The cluster that the initial members agree to bootstrap. It is sent between them, and stored in the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proposal {
    /// The list of hosts that all initial members have, sorted and deduplicated.
    pub(super) hosts: Vec<String>,
    /// The node that created the proposal.
    pub(super) proposer: NodeId,
    /// The first map of the cluster. Its nodes are the initial members.
    pub(super) map: ClusterMap,
}

impl Versioned for Proposal {
    const VERSION: (u16, u16) = (1, 0);
    const WHAT: &str = "bootstrap proposal";
}

layout!(Proposal { hosts: List<Name>, proposer, map: Record<Last<WithVersion>> },
    where "number of hosts": |it| it.hosts.len() <= HOSTS_MAX,
    where "proposer": |it| it.map.nodes.contains_key(&it.proposer)
);

impl Proposal {
    pub(super) fn cluster(&self) -> ClusterId {
        self.map.cluster
    }

    pub(super) fn founders(&self) -> BTreeSet<NodeId> {
        self.map.nodes.keys().copied().collect()
    }
}
