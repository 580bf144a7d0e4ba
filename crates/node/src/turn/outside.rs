//! What lies around a turn, and what a turn wants of it.

use std::time::Duration;

use base::{Moment, NodeId, ReplicaId};
use keyspace::tier::Fetch;
use keyspace::{Discarded, Notice, ShardState};
use meta::ClusterMap;
use shard::{
    ChangeOutcome, ChangeRefused, Job, MessageError, Priority, Response, Ticket, WantedEntries,
};
use wal::WalError;

use crate::Interest;
use crate::transfer::{InitialSnapshot, Unloaded, Wanted};
use crate::wire::Outbox;

/// Counts what was handed to the log of a node. All up to a number is durable once
/// [`Outside::durable`] has reached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogNumber(pub u64);

/// What a turn wants done. The driver empties it.
#[derive(Default)]
pub struct Outputs {
    /// Answers for sessions of this node.
    pub responses: Vec<Response>,
    /// Slow work for another thread. Until its result is in [`Inputs::job`](crate::Inputs::job), turns do not change the
    /// keyspace; during a [`Job::Apply`] they do not read it either.
    pub job: Option<Job>,
    /// Disk reads that the log needs, for other threads. A turn follows each. Those that are no longer [shared](Fetch::is_shared) are skipped.
    pub fetches: Vec<Fetch>,
    /// The same for reads outside the log. They go second, because each delays only one client.
    pub read_fetches: Vec<Fetch>,
    /// By this monotonic time at the latest another turn is to come, for the sake of writes that gather and of messages
    /// that are held back. Set anew by each turn.
    pub next_turn: Option<Duration>,
    /// What goes to other nodes.
    pub outbox: Outbox,
    /// What is best dropped on another thread.
    pub discarded: Vec<Discarded>,
    /// States that others have replaced, best dropped on another thread too.
    pub replaced: Vec<ShardState>,
    /// Answers to [`Order::Change`](crate::Order::Change).
    pub changes: Vec<(Ticket, ChangeOutcome)>,
    /// The map after this turn, if it is another one than before.
    pub map: Option<ClusterMap>,
    /// Whether a follower needs a snapshot and none that is there will do: one is to be made. Set anew
    /// by each turn.
    pub wants_snapshot: bool,
    /// A snapshot is to be made, because a restart would have to link too many vectors again.
    pub saves_graphs: bool,
    /// The snapshot that the replica needs to go on. Set anew by each turn.
    pub fetch: Option<Wanted>,
    /// The result of [`Order::Unload`](crate::Order::Unload). The state is in [`Outputs::replaced`].
    pub unloaded: Option<Unloaded>,
    /// To be written, for [`Order::Founded`](crate::Order::Founded).
    pub initial: Option<InitialSnapshot>,
    /// Entries that are to be read back from the log, for [`Order::EntriesRead`](crate::Order::EntriesRead).
    pub entries: Option<WantedEntries>,
    /// The log need not keep the entries of this replica up to that index any more, nor wait until its records say so: see
    /// [`wal::Wal::purge`].
    pub purged: Option<(ReplicaId, u64)>,
    /// What keys went through, for each entry by its index: of the replica here.
    pub notices: Vec<(u64, Vec<Notice>)>,
    /// Events from other nodes, and flushes of client-side caches, each for [`Heard::decode_all`](crate::wire::Heard::decode_all).
    pub events: Vec<Vec<u8>>,
    /// A request for shard 0 with the messages up to an entry, to be answered by [`Order::Relayed`](crate::Order::Relayed).
    pub relay: Option<Box<(shard::Commands, keyspace::EntryId)>>,
    /// With notices of a leader: the nodes that have a replica and notices of their own.
    pub noticed_by: Vec<NodeId>,
    /// Replicas of which the log says, durably, that they are no longer here: their snapshots may go.
    pub destroyed: Vec<ReplicaId>,
    /// Why changes of members were not made; whoever wanted them looks at the members and asks again.
    pub not_done: Vec<ChangeRefused>,
    /// Messages that made no sense, and who sent them.
    pub complaints: Vec<(NodeId, MessageError)>,
}

/// What lies around a turn: the log, the keyspace, the clock.
pub trait Outside {
    /// The time now.
    fn now(&mut self) -> Moment;
    /// See [`ClockLimits::majority`](crate::ClockLimits::majority).
    fn majority_clock(&self) -> i64 {
        i64::MAX
    }
    /// See [`ClockLimits::is_in_doubt`](crate::ClockLimits::is_in_doubt).
    fn is_clock_in_doubt(&self) -> bool {
        false
    }
    /// Chance.
    fn draw(&mut self) -> u64;
    /// Takes the records, in order, and leaves the buffer empty. Tells their number and whether they
    /// are durable already, as far as the setting asks.
    ///
    /// # Errors
    /// With [`WalError::NoRoom`] nothing was taken and the same may be tried again. After any other
    /// error, [`Outside::fail`] is told.
    fn append(&mut self, records: &mut wal::Records) -> Result<(LogNumber, bool), WalError>;
    /// Asks for a sync of all records so far, whatever the setting. Returns the number that is durable after it.
    fn request_sync(&mut self) -> LogNumber;
    /// All records up to here are durable.
    fn durable(&self) -> LogNumber;
    /// Whether so many bytes of commands may be appended.
    fn has_room(&self, bytes: usize, priority: Priority) -> bool;
    /// Whether the disk is known to be full.
    fn is_full(&self) -> bool;
    /// What requests take that wait in the node's other shards, as [`Turn::waiting_bytes`](crate::Turn::waiting_bytes) tells.
    fn waiting_elsewhere(&self) -> usize;
    /// Whether so much waits for the log that more should wait elsewhere. A turn comes when that is over.
    fn is_congested(&self) -> bool;
    /// The log can no longer be written: nothing may be acknowledged from now on.
    fn fail(&mut self, failure: &WalError);
    /// Runs `work` on the shard's keyspace, and nothing else at the same time.
    fn write_keyspace<R>(&mut self, work: impl FnOnce(&mut ShardState) -> R) -> R;
    /// As [`Outside::write_keyspace`]. If `work` returns a job, other threads must not see the keyspace until that is done.
    fn apply(&mut self, work: impl FnOnce(&mut ShardState) -> Option<Job>) -> Option<Job> {
        self.write_keyspace(work)
    }
    /// Whether a snapshot waits for the keyspace. A turn comes when it no longer does.
    fn is_keyspace_wanted(&self) -> bool {
        false
    }
    /// The events that the node's clients listen to.
    fn interest(&self) -> Interest {
        Interest::default()
    }
    /// Runs `work` on the shard's keyspace.
    fn read_keyspace<R>(&mut self, work: impl FnOnce(&ShardState) -> R) -> R;
}

/// The time of a turn, asked for when it is needed first.
#[derive(Default)]
pub(super) struct TurnClock(Option<Moment>);

impl TurnClock {
    /// A time at which the turn's inputs had all come in.
    pub(super) fn now(&mut self, outside: &mut impl Outside) -> Moment {
        *self.0.get_or_insert_with(|| outside.now())
    }
}
