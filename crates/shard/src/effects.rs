//! The outputs of a shard, which its driver carries out.

use base::{Db, NodeId, ReplicaId};
use bytes::Bytes;
use cluster_map::{Outcome, Rejected};
use engine::Reply;
use keyspace::tier::Fetch;
use keyspace::{Discarded, Notice, ShardState};

use crate::origins::Origin;
use crate::request::{Refusal, Response, Ticket};

/// A position in the sequence of records that a shard has handed out. Later marks are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub(crate) u64);

/// The outputs that a shard collects during one turn. The driver drains them.
#[derive(Default)]
pub struct Effects {
    /// Encoded [`wal::Record`]s, to be made durable together and in this order.
    pub records: wal::Records,
    /// Whether the records count as durable only after a sync, whatever `storage.fsync` says.
    pub must_sync: bool,
    /// The mark to pass to [`Shard::persisted`](crate::Shard::persisted) once all records so far are durable. It is set whenever
    /// `records` has grown.
    pub mark: Option<Mark>,
    /// The log may drop this replica's entries up to that index, because a durable snapshot covers them.
    pub purged: Option<(ReplicaId, u64)>,
    /// Whether applied entries have left background work for the search indexes.
    pub has_index_work: bool,
    /// Disk reads of values that log entries need. The driver runs them on other threads, and takes a turn after each.
    pub fetches: Vec<Fetch>,
    /// Disk reads of values that read-only requests need, handled in the same way.
    pub read_fetches: Vec<Fetch>,
    /// The responses to requests.
    pub responses: Vec<Response>,
    /// The outcomes of requests that this node has forwarded to the leader, computed here as their entries were applied. Each has the
    /// request's id, its replies, and a [trace](engine::Traced): the encoded actions of its scripts that the audit log must record.
    pub learnt: Vec<(u64, Vec<Reply<'static>>, Vec<u8>)>,
    /// The replies that every replica must [keep](crate::Commands::keep_replies) for the node that forwarded their request, except those in
    /// `responses`. Each has the request's origin, the id below which that node no longer needs replies (`Commands::confirmed`), the
    /// replies, and a trace as in `learnt`.
    pub kept: Vec<(Origin, u64, Vec<Reply<'static>>, Vec<u8>)>,
    /// Whether the outcomes of some entries will be missing from `learnt`, because a snapshot has replaced them, or the replica is closed
    /// or quarantined (its state may differ from the majority's, so its replies are discarded).
    pub passed_over: bool,
    /// Data that a flush has removed. Dropping it can take long, so the driver should do that on another thread.
    pub discarded: Vec<Discarded>,
    /// States that were replaced or not needed, which should also be dropped on another thread.
    pub replaced: Vec<ShardState>,
    /// Messages for [`Shard::step`](crate::Shard::step) on other nodes. They may be lost. Each is the concatenation of its two parts, of
    /// which the second is empty or a large entry that is shared with the log.
    pub messages: Vec<(NodeId, Vec<u8>, Bytes)>,
    /// The outcomes of proposed changes to the cluster map.
    pub changes: Vec<(Ticket, ChangeOutcome)>,
    /// Whether the cluster map has changed.
    pub map_changed: bool,
    /// The keyspace notifications that clients have subscribed to, by log index.
    pub notices: Vec<(u64, Vec<Notice>)>,
    /// Entries up to this index have no notifications, because a snapshot or a restart has skipped them; 0 if there are none.
    pub skipped: u64,
    /// The keys that have had a keyspace event of a class that the driver has requested with [`Shard::heed`](crate::Shard::heed).
    pub touched: Vec<(Db, Vec<u8>)>,
    /// Whether databases were swapped while such events were requested. All keys then count as touched.
    pub swapped: bool,
}

/// The outcome of a change to the cluster map. The outer result says whether it was committed, the inner one whether the map accepted it.
pub type ChangeOutcome = Result<Result<Outcome, Rejected>, Refusal>;
