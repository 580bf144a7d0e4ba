//! The disk of a machine.

use std::collections::BTreeSet;

use base::{ClusterId, Lineage, NodeId, ReplicaId, ShardId};
use cluster_map::ClusterMap;

use crate::control::Restored;

/// The state that survives a crash.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
    pub(super) lineage: Lineage,
    pub(super) cluster: Option<ClusterId>,
    pub(super) founding: Option<Vec<u8>>,
    pub(super) map: Option<ClusterMap>,
    pub(super) replicas: BTreeSet<(ShardId, ReplicaId)>,
}

impl Disk {
    /// The stored state that a control gets at its start.
    pub(super) fn restored(&self) -> Restored {
        Restored {
            cluster: self.cluster,
            founding: self.founding.clone(),
            map: self.map.clone(),
        }
    }
}
