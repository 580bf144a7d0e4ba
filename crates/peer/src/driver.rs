//! The public interface of the crate: [`start`] and the [`Peers`] handle.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::greeting::{Greeting, GreetingError, Side};
use crate::shared::Shared;
use crate::status::{Config, Event, HostStatus, LocalNode, PeerStatus, SendError};
use crate::{ClusterSummary, ForeignNode, HangUp, HostAddr, listener};

/// The connections of this node to others: a handle that is cheap to clone and that any thread may use.
///
/// Dropping it changes nothing; [`Peers::shutdown`] or the end of the runtime does.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

/// Why [`start`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// `local` has a text that is longer than a handshake can carry or has control characters, an advertised port of 0, or an id or
    /// incarnation of 0.
    #[error("cannot encode this node's handshake: {0}")]
    Greeting(#[from] GreetingError),
    /// The listener's local address cannot be determined.
    #[error("cannot determine the address of the peer listener: {0}")]
    Listener(#[from] std::io::Error),
}

/// Starts to accept connections from `listener` and to dial the hosts of `config`.
///
/// Call it inside a current-thread tokio runtime with IO and time enabled, where its tasks then live. `on_event` is called there too: it
/// must hand the event over without blocking, and must itself bound the events that it queues. It may call any method of [`Peers`].
///
/// A name that is being resolved when the runtime ends can hold that up for seconds, unless it ends by `shutdown_background`.
///
/// # Errors
/// [`StartError`].
///
/// # Panics
/// When the heartbeat is zero.
pub fn start(
    config: Config,
    local: LocalNode,
    listener: TcpListener,
    on_event: impl Fn(Event) + Send + Sync + 'static,
) -> Result<Peers, StartError> {
    assert!(
        !config.heartbeat.is_zero(),
        "the ping interval must not be zero"
    );
    Greeting::decode(&Greeting::of(&local, local.cluster_id, 0, Side::Dialled).encode())?;
    let bound = listener.local_addr()?;
    let shared = Arc::new(Shared::new(config, local, bound, on_event));
    shared.spawn(listener::listen(Arc::clone(&shared), listener));
    shared.with_hub(|hub, effects| hub.start(effects));
    Ok(Peers { shared })
}

impl Peers {
    /// Every node that has completed a handshake, in the order of the first ones. A lost node is removed when another takes its address.
    pub fn statuses(&self) -> Vec<PeerStatus> {
        self.shared.with_directory(|peers| peers.statuses())
    }

    /// The last reading of each connected peer's wall clock, and its age.
    pub fn clocks(&self) -> Vec<(NodeId, (base::Timestamp, Duration))> {
        let now = self.shared.moment().monotonic;
        self.shared.with_directory(|peers| peers.clocks(now))
    }

    /// The last round trip to each connected peer.
    pub fn round_trips(&self) -> Vec<Duration> {
        self.shared
            .with_directory(crate::directory::Directory::round_trips)
    }

    /// The time that the network thread has spent on the connections.
    pub fn busy_time(&self) -> Duration {
        Duration::from_nanos(self.shared.busy_nanos.load(Ordering::Relaxed))
    }

    /// The configured hosts, in their order.
    pub fn hosts(&self) -> Vec<HostStatus> {
        self.shared.with_directory(|peers| peers.hosts())
    }

    /// Changes whenever [`Peers::statuses`] or [`Peers::hosts`] do, except for later round trips and clock offsets. Changes before the
    /// call count as seen.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.shared.changed.subscribe()
    }

    /// Announces to all peers, present and future, that this node belongs to that cluster. Peers of another cluster are disconnected.
    ///
    /// # Panics
    /// When this node belongs to another cluster already.
    pub fn set_cluster_id(&self, cluster_id: ClusterId) {
        self.shared.set_cluster_id(cluster_id);
    }

    /// Sets the summary that later handshakes carry.
    pub fn set_summary(&self, summary: ClusterSummary) {
        self.shared.with_hub(|hub, _| hub.set_summary(summary));
    }

    /// The nodes of other clusters that were refused since the last call.
    pub fn take_foreign(&self) -> Vec<ForeignNode> {
        self.shared.with_hub(|hub, _| hub.take_foreign())
    }

    /// The nodes that were refused since the last call, because they run on an older copy of their data directory.
    pub fn take_outdated(&self) -> std::collections::BTreeSet<NodeId> {
        self.shared.with_hub(|hub, _| hub.take_outdated())
    }

    /// The last refusal since the previous call that the owner must act on: [`HangUp::OldCopy`], [`Refusal::OldRelease`](crate::Refusal::OldRelease),
    /// or without a cluster one that has an [`HangUp::unproven_member`].
    pub fn take_refusal(&self) -> Option<HangUp> {
        self.shared.with_hub(|hub, _| hub.take_refusal())
    }

    /// Dials a member of the cluster map at that address whenever it is not alive, until [`Peers::forget`] or a call with another address.
    /// Any other node that answers there is disconnected. Nodes beyond [`DIALLED_LIMIT`](crate::hub::DIALLED_LIMIT) are logged and not
    /// dialled.
    pub fn dial(&self, node_id: NodeId, address: HostAddr) {
        self.shared
            .with_hub(|hub, effects| hub.dial(node_id, address, effects));
    }

    /// Undoes [`Peers::dial`], and drops the node from the table of peers once it is lost. Existing connections stay open, and configured
    /// hosts are still dialled.
    pub fn forget(&self, node_id: NodeId) {
        self.shared.with_hub(|hub, _| hub.forget(node_id));
    }

    /// Records a node's incarnation and [`Lineage`](base::Lineage) mark from the cluster map. A process of that node that runs on an old
    /// copy of its data directory is then refused or disconnected.
    pub fn know(&self, node_id: NodeId, incarnation: Incarnation, mark: u64) {
        self.shared
            .with_hub(|hub, effects| hub.know(node_id, incarnation, mark, effects));
    }

    /// Queues a payload for a peer, of up to [`SEND_LIMIT`](crate::SEND_LIMIT) bytes. `Ok` means queued: it
    /// arrives once or, if the connection fails, not at all, and then [`Event::Lost`] comes. Payloads to one
    /// peer stay in order as long as the same connection carries them; a peer may change to a new connection
    /// without being lost in between.
    ///
    /// # Errors
    /// Each of [`SendError`]; nothing was queued then.
    pub fn send(&self, to: NodeId, payload: impl Into<crate::Payload>) -> Result<(), SendError> {
        self.shared.send(to, payload, false)
    }

    /// Like [`Peers::send`], for a payload that must not be dropped: it does not count toward the queue's limit. The caller bounds the
    /// number of such payloads.
    ///
    /// # Errors
    /// [`SendError`], but not for a full queue; nothing was queued then.
    pub fn send_owed(
        &self,
        to: NodeId,
        payload: impl Into<crate::Payload>,
    ) -> Result<(), SendError> {
        self.shared.queue(to, payload.into(), false, true)
    }

    /// Like [`Peers::send`], for a time-critical payload that may overtake others. It may have up to
    /// [`URGENT_LIMIT`](crate::outbox::URGENT_LIMIT) bytes. A longer one is queued as usual.
    ///
    /// # Errors
    /// Each of [`SendError`]; nothing was queued then.
    pub fn send_urgent(&self, to: NodeId, payload: Vec<u8>) -> Result<(), SendError> {
        self.shared.send(to, payload, true)
    }

    /// Writes the urgent payloads now, as far as the sockets accept them, even if the runtime of [`start`] is stalled. The calling thread
    /// must have no runtime.
    pub fn flush(&self) {
        self.shared.flush();
    }

    /// Stops accepting and dialling, sends the queued payloads, sends a goodbye on every connection, and returns when all tasks have
    /// ended: within a second. Any runtime may await it while the one of [`start`] runs.
    pub async fn shutdown(&self) {
        self.shared.stop();
        let mut tasks = self.shared.tasks.subscribe();
        tasks
            .wait_for(|&tasks| tasks == 0)
            .await
            .expect("the sender is in this very handle");
    }
}
