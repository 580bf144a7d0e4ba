//! A proposal to found a cluster.

use std::collections::BTreeSet;

use base::layout::{Last, List, Record, Versioned, WithVersion};
use base::{ClusterId, NodeId, layout};
use meta::ClusterMap;

use super::message::{HOSTS_MAX, Name};

/// The cluster that nodes agree to found. It is sent, and stored in the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proposal {
    /// The list of hosts that all its founders have, sorted, each once.
    pub(super) hosts: Vec<String>,
    /// The founder that drew it up.
    pub(super) proposer: NodeId,
    /// The map with which the cluster begins; its nodes are the founders.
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
