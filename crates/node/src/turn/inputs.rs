//! The inputs of a turn: requests of local sessions, messages of other nodes, and orders from the rest of the node.

use std::sync::Arc;

use base::{Format, NodeId, ReplicaId, ShardId};
use cluster_map::Change;
use keyspace::{Settings, ShardState};
use shard::{CheckRequest, JobDone, MemberChange, Refusal, Request, SnapshotMeta, Ticket};
use wal::StoredEntry;

use crate::snapshot::Unloaded;
use crate::wire::{Envelope, Feed, FromPeer};

/// The inputs that have arrived for a shard since its last turn. The turn removes those that it handles.
#[derive(Default)]
pub struct Inputs {
    /// Set about twice per heartbeat interval. Timeouts are checked at ticks.
    pub tick: bool,
    /// Requests of local sessions. Their tickets are below 2^63.
    pub requests: Vec<Request>,
    /// Cancellations of blocking commands.
    pub cancellations: Vec<Cancellation>,
    /// Messages of other nodes, in arrival order.
    pub from_peers: Vec<FromPeer>,
    /// The bytes that [`Inputs::admit`] has accepted since `from_peers` was last empty.
    peer_bytes: usize,
    /// Orders from control, snapshot tasks and shutdown.
    pub orders: Vec<Order>,
    /// The result of [`Outputs::job`](crate::Outputs::job).
    pub job: Option<JobDone>,
}

impl Inputs {
    /// The limit of [`Inputs::admit`] on a real node: more than a leader has in flight to one replica.
    pub const PEER_BYTES: usize = 80 << 20;

    /// Queues a peer's message for `shard`. If more than `limit_bytes` are already queued, drops Raft messages, hot keys and events, and
    /// refuses forwarded commands: the returned envelope holds that refusal.
    pub fn admit(
        &mut self,
        shard: ShardId,
        message: FromPeer,
        limit_bytes: usize,
    ) -> Option<Envelope> {
        if self.from_peers.is_empty() {
            self.peer_bytes = 0;
        }
        let is_full = self.peer_bytes > limit_bytes;
        let bytes = match &message {
            FromPeer::Raft { .. } | FromPeer::HotKeys(_) if is_full => return None,
            FromPeer::Forward { .. } if is_full => return message.refusal(shard, Refusal::Busy),
            FromPeer::Feed {
                message: Feed::Events { events, .. },
                ..
            } => match is_full {
                // The subscriber detects the gap at the next message.
                true => return None,
                false => events.len(),
            },
            FromPeer::Raft { bytes, .. } => bytes.len(),
            FromPeer::HotKeys(keys) => keys.iter().map(|(_, key)| key.len()).sum(),
            FromPeer::Forward { commands, .. } => commands.size_bytes(),
            // Replies and connection events must not be lost.
            _ => 0,
        };
        // Count a message as at most 3/4 of the limit, so that a very large one leaves space for heartbeats and for other clients.
        self.peer_bytes += bytes.min(limit_bytes / 4 * 3);
        self.from_peers.push(message);
        None
    }
}

/// Cancels a blocking command, because it has timed out or its client has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cancellation {
    /// The blocked request. A request that was answered meanwhile is ignored, so tickets must not be reused soon.
    pub ticket: Ticket,
    /// Whether the client has disconnected.
    pub is_gone: bool,
}

/// An instruction or notification for a shard from the rest of the node.
pub enum Order {
    /// Changes the membership, if this replica leads. A change that is not possible now is dropped.
    Members(MemberChange),
    /// Transfers leadership to that replica, if this one leads.
    Lead(ReplicaId),
    /// Transfers leadership to any suitable replica, now and whenever this one leads again, because the node is about to stop.
    HandOver,
    /// Proposes a change of the cluster map in shard 0. Answered in [`Outputs::changes`](crate::Outputs::changes).
    Change {
        /// Identifies the answer.
        ticket: Ticket,
        /// The change to propose.
        change: Change,
    },
    /// Reports the leader according to gossip.
    Hint {
        /// `None` if no leader is known.
        leader: Option<NodeId>,
    },
    /// The term and the commit index of the shard's leader, according to gossip.
    Progress(u64, u64),
    /// Whether the leader reports a script that has run for longer than `busy-reply-threshold`.
    Busy(bool),
    /// Sets `busy-reply-threshold`.
    BusyThreshold(super::BusyThreshold),
    /// The nodes that have replicas according to the cluster map. They are asked when the leader is unknown.
    Placed(Vec<NodeId>),
    /// The nodes that report themselves as slow. The second field lists the other nodes that should not lead, because they are being
    /// drained or have a full disk. It is filled only while some node is slow.
    Slow(cluster_map::SlowNodes, Vec<NodeId>),
    /// An operator is making this node the leader although it is slow. The replica keeps the leadership unless the node gets slower still.
    KeepLeading,
    /// All nodes support this format: new entries use it.
    Format(Format),
    /// Whether a running member of a release before 0.4.0 keeps the format from rising. Requests then come only from nodes of 0.4.0,
    /// which serve in the old format, so they must not wait for the new one.
    OldMember(bool),
    /// Makes all replicas compute digests of their state, if this replica leads.
    Check(CheckRequest),
    /// The request that relayed Pub/Sub messages to shard 0 ([`Outputs::relay`](crate::Outputs::relay)) has ended. Holds the last log entry
    /// that it covered, or `None` if shard 0 has not applied it.
    Relayed(Option<keyspace::EntryId>),
    /// Local reads are waiting for the replica to apply more entries, so the leader should send it entries at once instead of batching
    /// them.
    ReadsWait,
    /// A client waits for its writes to be replicated, so a leader should send the entries that it is delaying for some followers.
    CopiesWanted,
    /// The state of this replica differs from the majority's: it stops serving.
    Quarantine(ReplicaId),
    /// Quarantines the replica if it has found damaged values on its disk, unless it leads. See [`shard::Shard::retire`].
    Retire,
    /// The quarantine of this damaged replica is recorded on disk, so that it outlasts a restart. The index is that of the last entry which
    /// the replica had applied correctly.
    Held(ReplicaId, u64),
    /// Ends the replica's quarantine for damaged values, if all other voters are in this list. It names the voters that are quarantined
    /// too, and have applied no more entries correctly than this replica. See [`shard::Shard::reinstate`].
    Reinstate(Vec<ReplicaId>),
    /// Restores the shard's quorum from these surviving replicas.
    Recover(shard::Survivors),
    /// This replica, whose log has forked from the leader's, has saved a durable snapshot for the operator. It may be replaced now.
    SetAside(ReplicaId),
    /// Tells a removed replica, which gets no more Raft messages, where the terms begin in the leader's log. If that contradicts its own
    /// log, the replica is kept until it has saved a snapshot for the operator.
    Compare(ReplicaId, cluster_map::TermStarts),
    /// A snapshot of the replica is complete on this node's disk.
    SnapshotMade {
        /// The replica that the snapshot belongs to.
        replica: ReplicaId,
        /// The snapshot's log position and membership.
        meta: SnapshotMeta,
        /// The size of the snapshot.
        bytes: u64,
    },
    /// A received snapshot is verified. If the replica still needs it, it drops its state: see
    /// [`Outputs::unloaded`](crate::Outputs::unloaded).
    Unload {
        /// The receiving replica.
        replica: ReplicaId,
        /// The number of the transfer.
        transfer: u64,
        /// The snapshot's log position and membership.
        meta: SnapshotMeta,
    },
    /// Restores the dropped state, because the received snapshot could not be loaded.
    Reload(Unloaded, Box<ShardState>),
    /// Installs a received snapshot, which is complete on this node's disk and already loaded.
    Install {
        /// The receiving replica.
        replica: ReplicaId,
        /// The snapshot's log position and membership.
        meta: SnapshotMeta,
        /// The size of the snapshot.
        bytes: u64,
        /// The state that was loaded from the snapshot.
        keyspace: Box<ShardState>,
    },
    /// A part of a snapshot of the replica was sent to another node.
    SnapshotSent {
        /// The sending replica.
        replica: ReplicaId,
        /// The receiving node.
        to: NodeId,
        /// The index of the last entry in the snapshot.
        index: u64,
        /// The bytes sent so far, and the total.
        sent: (u64, u64),
    },
    /// The entries that were read back from the log, as [`Outputs::entries`](crate::Outputs::entries) asked.
    EntriesRead {
        /// The replica that asked for the entries.
        replica: ReplicaId,
        /// Consecutive entries from the first requested one on. Empty if they could not be read.
        entries: Vec<StoredEntry>,
    },
    /// The snapshot that [`Outputs::fetch`](crate::Outputs::fetch) asked for is not available.
    FetchFailed,
    /// Creates an empty replica. Any other local replica of the shard is destroyed.
    Create {
        /// An id that was never used before.
        replica: ReplicaId,
    },
    /// Bootstraps an initial voter of a new shard, unless this node has had that replica before.
    Found {
        /// The id of the voter.
        replica: ReplicaId,
        /// The initial log position and membership.
        meta: SnapshotMeta,
    },
    /// The snapshot for [`Order::Found`] is durable.
    Founded {
        /// The id of the voter.
        replica: ReplicaId,
        /// The snapshot's log position and membership.
        meta: SnapshotMeta,
        /// The size of the snapshot.
        bytes: u64,
    },
    /// The cluster has this many shards now. A shard beyond them refuses all requests.
    Shards(u32),
    /// Keeps the log entries after this index on disk for the continuous backup. `None` means that disk space is short, so that none are
    /// kept for it. See [`shard::Shard::keep_log`].
    KeepLog(Option<u64>),
    /// Replaces [`TurnConfig::catch_up_bytes`](crate::TurnConfig::catch_up_bytes).
    CatchUpBytes(usize),
    /// Removes a member, if the shard has the expected number of voters.
    Remove {
        /// The member to remove.
        replica: ReplicaId,
        /// The expected number of voters before the removal.
        voters: u8,
    },
    /// The data-related part of the newest settings that this node knows. A leader proposes them if its shard lacks them.
    Settings(Arc<Settings>),
    /// Destroys the local replica. [`Outputs::destroyed`](crate::Outputs::destroyed) reports when that is durable.
    Destroy {
        /// The order is ignored if the local replica has another id.
        replica: ReplicaId,
    },
}

impl Order {
    /// Whether the order replaces the replica's state. Such an order waits until no job runs, and until a replica whose log has forked
    /// from the leader's has saved a snapshot for the operator (`Shard::awaits_set_aside`).
    pub(super) fn replaces_state(&self) -> bool {
        matches!(
            self,
            Order::Create { .. }
                | Order::Destroy { .. }
                | Order::Unload { .. }
                | Order::Install { .. }
                | Order::Founded { .. }
        )
    }
}
