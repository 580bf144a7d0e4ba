//! What comes in for a shard: of sessions here, of other nodes, of whoever runs the node.

use std::ops::Range;
use std::sync::Arc;

use base::{Format, NodeId, ReplicaId, ShardId};
use keyspace::{Settings, ShardState};
use meta::Change;
use shard::{
    CheckRequest, Commands, JobDone, MemberChange, Refusal, Request, SnapshotMeta, Ticket,
};
use wal::StoredEntry;

use crate::control::ShardOrder;
use crate::transfer::Unloaded;
use crate::wire::{Feed, Inquiry, Outbox, Outcome, Parcel, WaitNews};

/// What has come in for a shard since its last turn. The turn takes out what it deals with.
#[derive(Default)]
pub struct Inputs {
    /// About half a heartbeat has passed. What is to happen some time after something happens at ticks.
    pub tick: bool,
    /// Of sessions on this node; the tickets are below 2^63.
    pub requests: Vec<Request>,
    /// Sessions that no longer wait for a key.
    pub leaves: Vec<Leave>,
    /// In the order in which it came.
    pub from_peers: Vec<FromPeer>,
    /// The bytes that [`Inputs::admit`] has taken since `from_peers` was last empty.
    peer_bytes: usize,
    /// What control, the transfer of snapshots and whoever stops the node want.
    pub orders: Vec<Order>,
    /// What became of [`Outputs::job`](crate::Outputs::job).
    pub job: Option<JobDone>,
}

impl Inputs {
    /// The limit of [`Inputs::admit`] on a real node: more than a leader has in flight to one replica.
    pub const PEER_BYTES: usize = 80 << 20;

    /// Queues a peer's message for `shard`. With more than `limit_bytes` queued, Raft messages and events are dropped, and
    /// forwarded commands get the returned refusal.
    pub fn admit(
        &mut self,
        shard: ShardId,
        message: FromPeer,
        limit_bytes: usize,
    ) -> Option<Parcel> {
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
                // The next message shows the gap.
                true => return None,
                false => events.len(),
            },
            FromPeer::Raft { bytes, .. } => bytes.len(),
            FromPeer::HotKeys(keys) => keys.iter().map(|(_, key)| key.len()).sum(),
            FromPeer::Forward { commands, .. } => commands.size_bytes(),
            // Replies and connection events must not be lost.
            _ => 0,
        };
        // One very large message leaves space for heartbeats and for other clients.
        self.peer_bytes += bytes.min(limit_bytes / 4 * 3);
        self.from_peers.push(message);
        None
    }
}

/// A session is done with waiting for a key: its time is over, or it has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leave {
    /// The request that waits. One that was answered meanwhile is no concern; so a ticket must not be used again
    /// soon.
    pub ticket: Ticket,
    /// Whether nobody is there to hear the answer.
    pub is_gone: bool,
}

impl FromPeer {
    /// The answer of a node whose shards have not started. Its sender must know that forwarded commands were not taken.
    pub fn refusal_before_start(&self, shard: ShardId) -> Option<Parcel> {
        self.refusal(shard, Refusal::NotLeader { leader: None })
    }

    fn refusal(&self, shard: ShardId, refusal: Refusal) -> Option<Parcel> {
        let FromPeer::Forward { from, id, .. } = self else {
            return None;
        };
        let mut outbox = Outbox::default();
        outbox.put_forwarded(*from, shard, *id, &Err(refusal));
        outbox.drain().next()
    }
}

/// What the connections to other nodes bring.
#[derive(Debug)]
pub enum FromPeer {
    /// A message of a replica.
    Raft {
        /// Its node.
        from: NodeId,
        /// The message.
        bytes: Vec<u8>,
    },
    /// Commands of sessions on another node.
    Forward {
        /// The node.
        from: NodeId,
        /// Comes back with the outcome.
        id: u64,
        /// A leader of a later term must not take writes among them: their node may know already that nobody has taken
        /// them, and have sent them elsewhere. [`u64::MAX`] where no log would tell it.
        ///
        /// If they only read, it is the term of the sender's replica, which counts toward the majority that confirms them.
        last_term: u64,
        /// The commands, checked.
        commands: Commands,
        /// It is one command that waits for a key and was found to have nothing before. Nothing is to be taken for it
        /// before its node was called, so that it can be sent again whatever becomes of this.
        has_waited: bool,
    },
    /// What became of commands that were forwarded.
    Forwarded {
        /// The node that they were forwarded to.
        from: NodeId,
        /// Which forward this answers.
        id: u64,
        /// What became of it.
        outcome: Outcome,
    },
    /// A part of such an outcome.
    Piece {
        /// The node.
        from: NodeId,
        /// Which forward this answers.
        id: u64,
        /// The part.
        piece: crate::wire::Piece,
    },
    /// A question for the outcome of a forwarded write, or its answer.
    Inquiry {
        /// The node.
        from: NodeId,
        /// Which forward it was.
        id: u64,
        /// The message.
        inquiry: Inquiry,
    },
    /// What was forwarded to that node and is not answered takes long there, and is not lost.
    Working {
        /// The node.
        from: NodeId,
    },
    /// That node is running, but a long step delays its messages. See [`crate::Watchdog`].
    Stalled {
        /// The node.
        from: NodeId,
        /// Whether it led the shard after its last turn.
        leads: bool,
    },
    /// Of a command that waits for a key, here or there.
    Waiting {
        /// The node.
        from: NodeId,
        /// Which forward it was.
        id: u64,
        /// What becomes of it.
        news: WaitNews,
    },
    /// About the events of the shard.
    Feed {
        /// The node.
        from: NodeId,
        /// The message.
        message: Feed,
    },
    /// A sample of the keys that the leader reads.
    HotKeys(Vec<(base::Db, Vec<u8>)>),
    /// A payload of the outbox could not be queued for sending: it is certain that it did not arrive.
    Unsent {
        /// Whom it was for.
        to: NodeId,
        /// As the [`Parcel`](crate::wire::Parcel) had it.
        forwards: Range<u64>,
    },
    /// A connection was lost, and with it perhaps payloads of either side.
    Lost(NodeId),
    /// There is a connection.
    Greeted(NodeId),
}

/// What is wanted of a shard.
pub enum Order {
    /// Its members are to change, if this replica leads. What cannot be done now is dropped.
    Members(MemberChange),
    /// Leadership goes to that replica, if this one leads.
    Lead(ReplicaId),
    /// Leadership goes to whichever replica can take it, now and whenever this one comes to lead again,
    /// for this node is about to stop.
    HandOver,
    /// The map is to change, in shard 0. Answered in [`Outputs::changes`](crate::Outputs::changes).
    Change {
        /// Comes back with the answer.
        ticket: Ticket,
        /// The change.
        change: Change,
    },
    /// That node is said to lead, or nobody is.
    Hint {
        /// The node.
        leader: Option<NodeId>,
    },
    /// See [`ShardOrder::Progress`].
    Progress(u64, u64),
    /// Whether the leader reports a script that has run for longer than the threshold.
    Busy(bool),
    /// `busy-reply-threshold` is this now.
    BusyThreshold(super::BusyThreshold),
    /// The nodes that have replicas, as far as the map knows: one of them can tell who leads.
    Placed(Vec<NodeId>),
    /// The slow nodes, and while there are any, those that are drained or have a full disk.
    Slow(meta::SlowNodes, Vec<NodeId>),
    /// See [`ShardOrder::KeepLeading`].
    KeepLeading,
    /// All nodes support this format: new entries use it.
    Format(Format),
    /// If this node leads: the replicas compute digests of their state.
    Check(CheckRequest),
    /// [`Outputs::relay`](crate::Outputs::relay) has ended: its entry, if shard 0 has applied it.
    Relayed(Option<keyspace::EntryId>),
    /// Reads on this node wait until the replica has applied more, so its leader should hold nothing back.
    ReadsWait,
    /// A client waits for copies of its writes, so a leader should send what it holds back.
    CopiesWanted,
    /// The state of this replica differs from the majority's: it stops serving.
    Quarantine(ReplicaId),
    /// See [`shard::Shard::retire`].
    Retire,
    /// See [`shard::Shard::note_durable_quarantine`].
    Held(ReplicaId, u64),
    /// See [`shard::Shard::reinstate`].
    Reinstate(Vec<ReplicaId>),
    /// The shard is to regain its quorum with these replicas.
    Recover(shard::Survivors),
    /// See [`shard::Shard::note_set_aside`].
    SetAside(ReplicaId),
    /// See [`shard::Shard::compare_with_leader`].
    Compare(ReplicaId, meta::TermStarts),
    /// A snapshot of the replica is complete on this node's disk.
    SnapshotMade {
        /// Whose.
        replica: ReplicaId,
        /// What it holds.
        meta: SnapshotMeta,
        /// How large it is.
        bytes: u64,
    },
    /// A received snapshot is verified. If the replica still needs it, it drops its state: see
    /// [`Outputs::unloaded`](crate::Outputs::unloaded).
    Unload {
        /// Whose.
        replica: ReplicaId,
        /// The number of the transfer.
        transfer: u64,
        /// What it holds.
        meta: SnapshotMeta,
    },
    /// That snapshot could not be loaded, and this is the dropped state again.
    Reload(Unloaded, Box<ShardState>),
    /// A snapshot of another replica has arrived, is complete on this node's disk as this replica's own,
    /// and is loaded.
    Install {
        /// Whose.
        replica: ReplicaId,
        /// What it holds.
        meta: SnapshotMeta,
        /// How large it is.
        bytes: u64,
        /// The state.
        keyspace: Box<ShardState>,
    },
    /// A part of a snapshot of the replica was sent to another node.
    SnapshotSent {
        /// Whose.
        replica: ReplicaId,
        /// To whom.
        to: NodeId,
        /// The last entry that it holds.
        index: u64,
        /// So many bytes, of so many.
        sent: (u64, u64),
    },
    /// What became of [`Outputs::entries`](crate::Outputs::entries): none, if they could not be read.
    EntriesRead {
        /// Whose.
        replica: ReplicaId,
        /// They follow each other; the first one is the first that was wanted.
        entries: Vec<StoredEntry>,
    },
    /// The snapshot that [`Outputs::fetch`](crate::Outputs::fetch) asked for cannot be had.
    FetchFailed,
    /// This node is to have that replica, empty at first. Another one that it has goes.
    Create {
        /// Never used before.
        replica: ReplicaId,
    },
    /// This node is to have an initial voter of a new shard, unless it has had it before.
    Found {
        /// The voter.
        replica: ReplicaId,
        /// The initial state.
        meta: SnapshotMeta,
    },
    /// The snapshot for [`Order::Found`] is durable.
    Founded {
        /// The voter.
        replica: ReplicaId,
        /// What it holds.
        meta: SnapshotMeta,
        /// How large it is.
        bytes: u64,
    },
    /// The cluster has this many shards now. A shard beyond them refuses all requests.
    Shards(u32),
    /// See [`shard::Shard::keep_log`].
    KeepLog(Option<u64>),
    /// Replaces [`TurnConfig::catch_up_bytes`](crate::TurnConfig::catch_up_bytes).
    CatchUpBytes(usize),
    /// A replica is to be no member any more, if so many vote as the leader knows.
    Remove {
        /// Which.
        replica: ReplicaId,
        /// How many.
        voters: u8,
    },
    /// What matters to data of the newest settings that this node knows. A leader whose shard lacks them has it adopt them.
    Settings(Arc<Settings>),
    /// This node no longer has that replica. [`Outputs::destroyed`](crate::Outputs::destroyed) tells when
    /// that is on disk.
    Destroy {
        /// Which.
        replica: ReplicaId,
    },
}

impl Order {
    /// Whether it replaces the state, and so has to wait for a job, or until a forked one is set aside.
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

impl From<ShardOrder> for Order {
    fn from(order: ShardOrder) -> Order {
        match order {
            ShardOrder::Create { replica } => Order::Create { replica },
            ShardOrder::Found { replica, meta } => Order::Found {
                replica,
                meta: *meta,
            },
            ShardOrder::Shards(shards) => Order::Shards(shards),
            ShardOrder::Compare(replica, terms) => Order::Compare(replica, terms),
            ShardOrder::Destroy { replica } => Order::Destroy { replica },
            ShardOrder::AddLearner { replica, node } => {
                Order::Members(MemberChange::AddLearner { replica, node })
            }
            ShardOrder::Promote { replica } => Order::Members(MemberChange::Promote { replica }),
            ShardOrder::Remove { replica, voters } => Order::Remove { replica, voters },
            ShardOrder::Lead { to } => Order::Lead(to),
            ShardOrder::Change { ticket, change } => Order::Change { ticket, change },
            ShardOrder::Hint { leader } => Order::Hint { leader },
            ShardOrder::Progress(term, commit) => Order::Progress(term, commit),
            ShardOrder::Busy(is_busy) => Order::Busy(is_busy),
            ShardOrder::Placed(nodes) => Order::Placed(nodes),
            ShardOrder::Slow(slow, unfit) => Order::Slow(slow, unfit),
            ShardOrder::KeepLeading => Order::KeepLeading,
            ShardOrder::Format(format) => Order::Format(format),
            ShardOrder::Check(request) => Order::Check(request),
            ShardOrder::Quarantine(replica) => Order::Quarantine(replica),
            ShardOrder::Held(replica, index) => Order::Held(replica, index),
            ShardOrder::Retire => Order::Retire,
            ShardOrder::Reinstate(outranked) => Order::Reinstate(outranked),
            ShardOrder::Recover(survivors) => Order::Recover(survivors),
        }
    }
}
