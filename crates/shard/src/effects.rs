//! What a shard wants done.

use base::{Db, NodeId, ReplicaId};
use bytes::Bytes;
use commands::Reply;
use keyspace::tier::Fetch;
use keyspace::{Discarded, Notice, ShardState};
use meta::{Outcome, Rejected};

use crate::origins::Origin;
use crate::request::{Refusal, Response, Ticket};

/// A point in the sequence of what a shard wants persisted; later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub(crate) u64);

/// What a shard wants done, gathered over one turn. The driver empties it.
#[derive(Default)]
pub struct Effects {
    /// Encoded [`wal::Record`]s, to be made durable together and in this order.
    pub records: wal::Records,
    /// The records count as durable only after a sync, whatever `storage.fsync` says.
    pub must_sync: bool,
    /// To be handed to [`Shard::persisted`](crate::Shard::persisted) once all records so far are
    /// durable. Set whenever `records` has grown.
    pub mark: Option<Mark>,
    /// The log need not keep the entries of this replica up to that index: they are durable, and in a snapshot that is.
    pub purged: Option<(ReplicaId, u64)>,
    /// Entries have left work on the search indexes.
    pub has_index_work: bool,
    /// Disk reads that the log needs, for other threads. A turn follows each.
    pub fetches: Vec<Fetch>,
    /// The same for reads outside the log.
    pub read_fetches: Vec<Fetch>,
    /// Answers for those who wait.
    pub responses: Vec<Response>,
    /// What became of requests that this node had forwarded to another leader, by their ids: the entries that hold them
    /// were applied here. The [trace](commands::Traced) of their audited scripts follows the replies.
    pub learnt: Vec<(u64, Vec<Reply<'static>>, Vec<u8>)>,
    /// The replies to [keep](crate::Commands::keep_replies), each with the id that its request confirms, and such a trace; without those in `responses`.
    pub kept: Vec<(Origin, u64, Vec<Reply<'static>>, Vec<u8>)>,
    /// A snapshot took the place of entries, or the replica is gone: what was in those entries is not learnt.
    pub passed_over: bool,
    /// What a flush left behind. Dropping it can take long, so it is best dropped elsewhere.
    pub discarded: Vec<Discarded>,
    /// States that were replaced or not needed, to be dropped elsewhere too.
    pub replaced: Vec<ShardState>,
    /// Messages for the replicas on other nodes, each for [`Shard::step`](crate::Shard::step) there. One
    /// that is lost does no harm. Each is its two parts joined; the second is empty, or a large entry that the log shares.
    pub messages: Vec<(NodeId, Vec<u8>, Bytes)>,
    /// What became of changes to the map.
    pub changes: Vec<(Ticket, ChangeOutcome)>,
    /// The map is another one than before.
    pub map_changed: bool,
    /// What keys went through, for each entry by its index, as far as that is wanted.
    pub notices: Vec<(u64, Vec<Notice>)>,
    /// Entries up to this one have no notices, because a snapshot or a restart came between; 0 for none.
    pub skipped: u64,
    /// Keys to which something happened that [`Shard::heed`](crate::Shard::heed) asked for.
    pub touched: Vec<(Db, Vec<u8>)>,
    /// Databases were swapped while keys were heeded, which touches all of them.
    pub swapped: bool,
}

/// What became of a change to the map: whether it was taken into the log, and if so, whether the map
/// allowed it.
pub type ChangeOutcome = Result<Result<Outcome, Rejected>, Refusal>;
