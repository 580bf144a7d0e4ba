//! A machine of the [`Network`](super::network::Network).

use std::collections::BTreeMap;

use base::{NodeId, ShardId};

use super::disk::Disk;
use crate::control::{ClusterState, Control};

/// A machine with an address, a disk and, while it runs, a control.
pub(super) struct Machine {
    pub(super) address: String,
    pub(super) hosts: Vec<String>,
    pub(super) disk: Disk,
    pub(super) control: Option<Control>,
    pub(super) forming: String,
    pub(super) states: Vec<ClusterState>,
    pub(super) voters: usize,
    pub(super) probes: usize,
    pub(super) is_ready: bool,
    pub(super) stopped: Option<String>,
    pub(super) log: Vec<String>,
    pub(super) hints: BTreeMap<ShardId, Option<NodeId>>,
    pub(super) replies: BTreeMap<u64, Result<String, String>>,
    /// The machine crashes after this many more actions.
    pub(super) crash_after: Option<usize>,
}

impl Machine {
    /// A machine that is switched off.
    pub(super) fn off(address: String, hosts: Vec<String>, disk: Disk) -> Machine {
        Machine {
            address,
            hosts,
            disk,
            control: None,
            forming: String::new(),
            states: Vec::new(),
            voters: 0,
            probes: 0,
            is_ready: false,
            stopped: None,
            log: Vec::new(),
            hints: BTreeMap::new(),
            replies: BTreeMap::new(),
            crash_after: None,
        }
    }
}
