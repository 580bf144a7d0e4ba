//! Connects the shards of this node to other nodes, to the control task, and to the snapshot threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use base::NodeId;
use node::dispatch::{self, Driver};
use node::wire::{self, Envelope, Item, Outbox};
use node::{ControlInput, PeerInfo};
use peer::Peers;
use tracing::{debug, warn};

use crate::snapshots::SnapshotThreads;
use crate::steering::Helm;
use crate::store::Store;

/// The destinations of the shards' outputs. Each is set once, during startup.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) peers: OnceLock<Peers>,
    /// The handle to the control task. It is set before there are peers or shards.
    pub(crate) helm: OnceLock<Helm>,
    snapshots: OnceLock<SnapshotThreads>,
    /// The bytes sent to peers and received from them since the control task's last tick.
    pub(crate) bytes: AtomicU64,
    /// Set once the watchdog thread has started, which happens when the first peer connects.
    watchdog: OnceLock<()>,
}

impl Store {
    /// Sets the connections to other nodes. Until then, no message can be sent to them.
    pub fn set_peers(&self, peers: Peers) {
        if self.traffic.peers.set(peers).is_err() {
            debug!("the peers are known already");
        }
    }

    /// Handles an event of a peer connection. This is the callback for [`peer::start`].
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
                Ok(item) => outcome = dispatch::item(&mut driver, from, item).and(outcome),
                // The later items of the payload may still be intact.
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

    /// Sets the threads that take, send and receive snapshots.
    pub(crate) fn set_snapshots(&self, threads: SnapshotThreads) {
        assert!(
            self.snapshots.set(threads).is_ok(),
            "a store is started once"
        );
    }

    pub(crate) fn snapshots(&self) -> Option<&SnapshotThreads> {
        self.snapshots.get()
    }

    /// Sends messages whose loss is harmless, or is noticed by a timeout. Returns whether the connections have accepted all of them.
    pub(crate) fn send_all(&self, outbox: &mut Outbox) -> bool {
        let mut taken = true;
        for Envelope { to, payload, .. } in outbox.drain() {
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
