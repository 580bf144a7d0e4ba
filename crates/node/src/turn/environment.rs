//! The interface between a turn and its driver: the outputs of a turn, and the services that it calls.

use std::time::Duration;

use base::{Moment, NodeId, ReplicaId};
use cluster_map::ClusterMap;
use keyspace::tier::Fetch;
use keyspace::{Discarded, Notice, ShardState};
use shard::{
    ChangeOutcome, ChangeRefused, Job, MessageError, Priority, Response, Ticket, WantedEntries,
};
use wal::WalError;

use crate::interest::Interest;
use crate::log::LogNumber;
use crate::snapshot::{InitialSnapshot, Unloaded, Wanted};
use crate::wire::Outbox;

/// The actions that a turn requests. The driver performs and removes them.
#[derive(Default)]
pub struct Outputs {
    /// Responses for local sessions.
    pub responses: Vec<Response>,
    /// Slow work for another thread. Until its result is in [`Inputs::job`](crate::Inputs::job), turns do not change the
    /// keyspace; during a [`Job::Apply`] they do not read it either.
    pub job: Option<Job>,
    /// Disk reads that log entries need, for other threads. The end of each triggers a turn. Reads that nobody waits for any more
    /// (`Fetch::is_shared`) are skipped.
    pub fetches: Vec<Fetch>,
    /// Disk reads for read-only requests. They have a lower priority, because each delays only one client.
    pub read_fetches: Vec<Fetch>,
    /// Linking of vectors, for another thread. Turns poll for its result, and do the work themselves if the driver drops it.
    pub link_task: Option<keyspace::indexes::LinkTask>,
    /// The monotonic deadline for the next turn, for batched writes and delayed messages. Each turn overwrites it.
    pub next_turn: Option<Duration>,
    /// Messages for other nodes.
    pub outbox: Outbox,
    /// Large values to drop on another thread.
    pub discarded: Vec<Discarded>,
    /// Replaced states to drop on another thread.
    pub replaced: Vec<ShardState>,
    /// The outcomes of the changes of the cluster map that [`Order::Change`](crate::Order::Change) asked for.
    pub changes: Vec<(Ticket, ChangeOutcome)>,
    /// The cluster map, if this turn has changed it.
    pub map: Option<ClusterMap>,
    /// Whether a follower needs a newer snapshot than the existing ones. Each turn overwrites it.
    pub wants_snapshot: bool,
    /// Requests a snapshot, because a restart would otherwise take too long to rebuild the graphs of the vector indexes.
    pub saves_graphs: bool,
    /// The snapshot that the replica needs to catch up. Each turn overwrites it.
    pub fetch: Option<Wanted>,
    /// The replica has dropped its state to load a received snapshot, as [`Order::Unload`](crate::Order::Unload) asked. That state is in
    /// [`Outputs::replaced`].
    pub unloaded: Option<Unloaded>,
    /// The first snapshot of a new shard. The driver writes it, and answers with [`Order::Founded`](crate::Order::Founded).
    pub initial: Option<InitialSnapshot>,
    /// Entries to read back from the log. The driver answers with [`Order::EntriesRead`](crate::Order::EntriesRead).
    pub entries: Option<WantedEntries>,
    /// The log may drop this replica's entries up to this index at once, without waiting for a purge record: see [`wal::Wal::purge`].
    pub purged: Option<(ReplicaId, u64)>,
    /// The events of the entries that the local replica has applied, by log index.
    pub notices: Vec<(u64, Vec<Notice>)>,
    /// Events from other nodes, and flushes of client-side caches, each for [`EventRef::decode_all`](crate::wire::EventRef::decode_all).
    pub events: Vec<Vec<u8>>,
    /// A request that relays this shard's Pub/Sub messages to shard 0, and the last entry whose messages it holds. The driver answers
    /// with [`Order::Relayed`](crate::Order::Relayed).
    pub relay: Option<Box<(shard::Commands, keyspace::EntryId)>>,
    /// Replicas whose destruction is durable in the log, so that their snapshots can be deleted.
    pub destroyed: Vec<ReplicaId>,
    /// The reasons for refused membership changes. The requester checks the membership and retries.
    pub refused_changes: Vec<ChangeRefused>,
    /// Invalid Raft messages, with their senders.
    pub invalid_messages: Vec<(NodeId, MessageError)>,
}

impl Outputs {
    /// Requests the next turn by that time at the latest.
    #[inline]
    pub(super) fn wake_by(&mut self, at: Duration) {
        self.next_turn = Some(self.next_turn.map_or(at, |earlier| earlier.min(at)));
    }
}

/// The services that a driver provides to a turn: the log, the keyspace, the clock and randomness.
pub trait Environment {
    /// The current time.
    fn now(&mut self) -> Moment;
    /// The *majority clock*, against which the log's time is checked: the later of it and this node's wall clock is an upper bound on the
    /// clocks of some majority of the nodes. It is given as its reading, in ms, when the monotonic clock was zero.
    fn majority_clock(&self) -> i64 {
        i64::MAX
    }
    /// Whether this node's wall clock has just jumped, and the peers have yet to show whether theirs have too. A leader admits no requests
    /// meanwhile.
    fn is_clock_in_doubt(&self) -> bool {
        false
    }
    /// Returns a random number.
    fn draw(&mut self) -> u64;
    /// Appends the records in order, and empties the buffer. Returns their log number, and whether they are already as durable as the
    /// fsync setting requires.
    ///
    /// # Errors
    /// After [`WalError::NoSpace`], nothing was appended and the call may be retried. After any other error, the turn calls
    /// [`Environment::fail`].
    fn append(&mut self, records: &mut wal::Records) -> Result<(LogNumber, bool), WalError>;
    /// Requests a sync of all records so far, whatever `fsync` says. Returns the log number that will be durable after that sync.
    fn request_sync(&mut self) -> LogNumber;
    /// The log number up to which all records are durable.
    fn durable(&self) -> LogNumber;
    /// Whether the log has space for `bytes` of commands of that priority.
    fn has_space(&self, bytes: usize, priority: Priority) -> bool;
    /// Whether the disk is known to be full.
    fn is_full(&self) -> bool;
    /// The sum of [`Turn::waiting_bytes`](crate::Turn::waiting_bytes) over the node's other shards.
    fn waiting_elsewhere(&self) -> usize;
    /// Whether the log's write queue is so long that new records should wait. The driver runs a turn when that ends.
    fn is_congested(&self) -> bool;
    /// Reports a fatal log failure. No write may be acknowledged from now on.
    fn fail(&mut self, failure: &WalError);
    /// Runs `work` with exclusive access to the shard's keyspace.
    fn write_keyspace<R>(&mut self, work: impl FnOnce(&mut ShardState) -> R) -> R;
    /// As [`Environment::write_keyspace`]. If `work` returns a job, other threads must not see the keyspace until that is done.
    fn apply(&mut self, work: impl FnOnce(&mut ShardState) -> Option<Job>) -> Option<Job> {
        self.write_keyspace(work)
    }
    /// Whether a snapshot waits for the keyspace. The driver runs a turn when that ends.
    fn is_keyspace_wanted(&self) -> bool {
        false
    }
    /// The events that the node's clients listen to.
    fn interest(&self) -> Interest {
        Interest::default()
    }
    /// Runs `work` with shared access to the shard's keyspace.
    fn read_keyspace<R>(&mut self, work: impl FnOnce(&ShardState) -> R) -> R;
}

/// The environment of one turn: the driver, the outputs, and the turn's time.
pub(super) struct Context<'t, O> {
    pub(super) env: &'t mut O,
    pub(super) out: &'t mut Outputs,
    now: Option<Moment>,
}

impl<'t, O: Environment> Context<'t, O> {
    pub(super) fn new(env: &'t mut O, out: &'t mut Outputs) -> Self {
        Context {
            env,
            out,
            now: None,
        }
    }

    /// A time at which all inputs of the turn had arrived. The clock is read at the first call only.
    pub(super) fn now(&mut self) -> Moment {
        *self.now.get_or_insert_with(|| self.env.now())
    }
}
