//! What goes between the shards of this node and everything around them: other nodes, and those who look
//! after the node as a whole.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use base::NodeId;
use node::dispatch::{self, Driver};
use node::wire::{self, Item, Outbox, Parcel};
use node::{ControlInput, PeerInfo};
use peer::Peers;
use tracing::{debug, warn};

use crate::snapshots::SnapshotThreads;
use crate::steering::Helm;
use crate::store::Store;

/// The ways out.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) peers: OnceLock<Peers>,
    /// Set before there are peers or shards.
    pub(crate) helm: OnceLock<Helm>,
    snapshots: OnceLock<SnapshotThreads>,
    /// See [`node::Vitals::peer_bytes`].
    pub(crate) bytes: AtomicU64,
    /// A node needs one from its first peer on.
    watchdog: OnceLock<()>,
}

impl Store {
    /// The connections to other nodes, once there are some. Until then nothing reaches them.
    pub fn set_peers(&self, peers: Peers) {
        if self.traffic.peers.set(peers).is_err() {
            debug!("the peers are known already");
        }
    }

    /// Something happened to a peer: for [`peer::start`].
    pub fn on_peer_event(self: &Arc<Self>, event: peer::Event) {
        match event {
            peer::Event::Greeted(peer) => {
                self.traffic
                    .watchdog
                    .get_or_init(|| crate::core::watchdog::start(self));
                self.calls.connected(peer.node_id);
                let peer = PeerInfo {
                    node: peer.node_id,
                    name: peer.name,
                    address: peer.address.to_string(),
                    incarnation: peer.incarnation,
                    cluster: peer.cluster_id,
                };
                dispatch::greeted(&mut self.driver(), peer);
            }
            peer::Event::Joined {
                node_id: node,
                cluster_id: cluster,
            } => self
                .driver()
                .control(ControlInput::PeerCluster { node, cluster }),
            peer::Event::Lost { node_id, .. } => {
                self.calls.lost(node_id);
                self.close_files(node_id);
                dispatch::lost(&mut self.driver(), node_id);
            }
            peer::Event::Payload { from, bytes } => {
                self.traffic.count(bytes.len());
                if let Err(error) = self.take_payload(from, &bytes) {
                    warn!(node = %from, %error, "cannot decode a message from a peer");
                }
            }
        }
    }

    fn take_payload(self: &Arc<Self>, from: NodeId, payload: &[u8]) -> Result<(), wire::WireError> {
        let mut driver = self.driver();
        let mut outcome = Ok(());
        for item in wire::items(payload)? {
            match item {
                Ok(item @ (Item::Question(_) | Item::Answer(_) | Item::Capture(_))) => {
                    self.receive_call(from, item);
                }
                Ok(Item::Notices(bytes)) => self.told(bytes),
                Ok(item) => outcome = dispatch::item(&mut driver, from, item).and(outcome),
                // What follows may be whole.
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

impl Traffic {
    pub(crate) fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Who makes, sends and receives snapshots.
    pub(crate) fn set_snapshots(&self, threads: SnapshotThreads) {
        assert!(
            self.snapshots.set(threads).is_ok(),
            "a store is started once"
        );
    }

    pub(crate) fn snapshots(&self) -> Option<&SnapshotThreads> {
        self.snapshots.get()
    }

    /// Sends what nobody waits for, or who waits will notice; whether it was all taken.
    pub(crate) fn send_all(&self, outbox: &mut Outbox) -> bool {
        let mut taken = true;
        for Parcel { to, payload, .. } in outbox.drain() {
            self.count(payload.len());
            let outcome = self.peers.get().map(|peers| peers.send(to, payload));
            if let Some(Err(error)) = outcome {
                debug!(node = %to, %error, "cannot send a message");
                taken = false;
            }
        }
        taken
    }
}
