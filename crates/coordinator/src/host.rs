//! The coordinator's interfaces to its node.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::spare::Spare;
use base::{ClusterId, Db, Format, NodeId, ShardId, SlotMap, SlotRange};
use engine::cross::handover::{self, SURVEY, Survey};
use engine::{Command, Reply};
use keyspace::{Settings, ShardState, TransactionId};
use node::{EraseError, EraseStep, Eraser, Fsync, Position, SnapshotFailure};
use shard::{Commands, Response, TermReport};

use crate::calls::Endpoint;
use crate::futures::Timers;
use crate::read_index::{ReadHost, ReadIndexes};
use crate::refusals;

/// The shard whose log orders cluster-wide state.
pub(crate) const META: ShardId = ShardId(0);

/// An event in cross-shard processing, for metrics. No decision depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A transaction committed, or a read-only one was validated.
    Completed {
        /// The number of commands in the transaction.
        commands: usize,
        /// The number of participating shards; 1 for a command that only queued for a lock.
        shards: usize,
    },
    /// An attempt of a transaction met a conflict.
    Conflict,
    /// Recovery found a transaction that outlived its timeout, and commits or aborts it.
    Recovered,
    /// A [`Cut`](crate::Cut) locks all shards.
    WritesPaused,
}

/// Carries requests to shards and messages to other nodes.
pub trait Host: Timers {
    /// Runs the commands at the shard's leader.
    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response>;

    /// Runs one blocking command until it is served or `timeout` resolves; in the second case the response has no reply.
    /// Dropping the future cancels the command.
    fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        timeout: impl Future<Output = ()>,
    ) -> impl Future<Output = Response>;

    /// Sends an encoded [`Message`](crate::message::Message) to all connected nodes at once. Resolves to the answers that arrived.
    fn broadcast(&self, message: &[u8]) -> impl Future<Output = Vec<Vec<u8>>>;

    /// Applies settings on this node, unless it has newer ones.
    fn adopt_settings(&self, settings: Settings);

    /// Whether the cluster's format has that feature, as far as this node knows.
    fn has_feature(&self, _feature: base::Feature) -> bool {
        false
    }

    /// The number of databases, as far as this node knows.
    fn db_count(&self) -> usize {
        Db::COUNT_MIN
    }

    /// This node's slot map; see [`Replicas::slot_map`](crate::Replicas::slot_map).
    fn routing(&self) -> Rc<SlotMap>;

    /// Merges what a shard has reported into this node's slot map.
    fn adopt_slots(&self, slots: &SlotMap);

    /// The call endpoint and the shard's leader, if that leader is reachable.
    fn leader_link(&self, _shard: ShardId) -> Option<(&Arc<Endpoint>, NodeId)> {
        None
    }

    /// The nodes of a shard's voters, as far as this node knows.
    fn voters(&self, _shard: ShardId) -> Vec<NodeId> {
        Vec::new()
    }

    /// Whether the shard has a known leader; see [`Replicas::has_leader`](crate::Replicas::has_leader).
    fn is_led(&self, _shard: ShardId) -> bool {
        true
    }

    /// How long a request waits for a leader, if this host has a limit.
    fn leader_timeout(&self) -> Option<Duration> {
        None
    }

    /// Whether this node has begun to shut down.
    fn is_stopping(&self) -> bool {
        false
    }

    /// Calls `work` with the state of the local replica, which may lag, and a random number. Returns `None` if this node has no replica
    /// that could serve a `READONLY` client now.
    fn with_replica<T: 'static>(
        &self,
        _shard: ShardId,
        _work: impl Fn(&ShardState, u64) -> Option<T> + 'static,
    ) -> impl Future<Output = Option<T>> {
        async { None }
    }

    /// The memory that the node has left, from which requests reserve room for large copies. `None` if it is not measured.
    fn spare(&self) -> Option<&Spare> {
        None
    }

    /// Counts the event, if this host keeps metrics.
    fn note(&self, _event: Event) {}

    /// The number of the client whose request is running, if this host [traces](Host::trace_transaction) its transactions. Only the
    /// simulator does that.
    fn traced_client(&self) -> Option<usize> {
        None
    }

    /// Reports a traced client's commands, in the log encoding, before their writing transaction can be decided.
    fn trace_transaction<'c>(
        &self,
        _id: TransactionId,
        _client: usize,
        _commands: impl Iterator<Item = &'c [u8]>,
    ) {
    }

    /// Measures a wait for locks until the result is dropped, if this host keeps metrics.
    fn time_lock_wait(&self) -> impl Sized {}
}

/// The replicas, log and snapshots of this node, for `WAIT`, `SAVE` and backups.
pub trait NodeHost: Host + ReadHost {
    /// The endpoint for calls to other nodes.
    fn calls(&self) -> &Arc<Endpoint>;
    /// How long a request waits for a leader.
    fn timeout(&self) -> Duration;
    /// The node's cluster and the format in use, once it has joined.
    fn cluster(&self) -> Option<(ClusterId, Format)>;
    /// The policy for syncing the log.
    fn fsync(&self) -> Fsync;
    /// The number of shards, also while the cluster's format is too old to serve clients: the backup must keep their logs meanwhile.
    fn shard_count(&self) -> u32;
    /// The shard's leader, if known; see [`Replicas::leader`](crate::Replicas::leader).
    fn leader_of(&self, shard: ShardId) -> Option<NodeId>;
    /// The last entry that the local replica has applied; 0 without one.
    fn applied_index(&self, shard: ShardId) -> u64;
    /// The read index state of this thread.
    fn read_indexes(&self) -> &ReadIndexes;
    /// The local replica's Raft term, role and voters, at some time after the call. `None` if this node has no replica that could serve a
    /// `READONLY` client now.
    fn term_report(&self, shard: ShardId) -> impl Future<Output = Option<TermReport>>;
    /// The log position of the local replica, if there is one, at some time after the call.
    fn position(&self, shard: ShardId) -> impl Future<Output = Option<Position>>;
    /// Waits until all that the log holds now is durable; false if the log has failed.
    fn sync_log(&self) -> impl Future<Output = bool>;
    /// Takes a snapshot at or after the index that is applied now. Resolves to its index once it is durable.
    fn snapshot(&self, shard: ShardId) -> impl Future<Output = Result<u64, SnapshotFailure>>;
    /// Runs [`Eraser::step`] on a thread that may block.
    fn erase_step(
        &self,
        eraser: Eraser,
    ) -> impl Future<Output = Result<(Eraser, EraseStep), EraseError>>;

    /// Runs a save, and records its outcome if this host keeps statistics.
    fn record_save<T, E>(
        &self,
        save: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        save
    }
}

/// Runs one internal command. `args` lacks its name. A refusal becomes an error reply.
pub(crate) async fn call(
    host: &impl Host,
    shard: ShardId,
    command: &Command,
    args: &[&[u8]],
) -> Reply<'static> {
    let args = [&[command.spec.name.as_bytes()], args].concat();
    let commands = Commands::at_once(command, Db::default(), &args);
    match host.submit(shard, commands).await.outcome {
        Ok(mut replies) => replies.pop().unwrap_or(Reply::Null),
        Err(refusal) => refusals::reply(refusal),
    }
}

/// Asks a shard for the ownership and size of a slot range, and adopts its slot map on this node. With `batch_bytes` 0, the result lists
/// the shard's scripts instead of the first batch of slots that a resize would move from the range.
pub(crate) async fn survey(
    host: &impl Host,
    shard: ShardId,
    range: SlotRange,
    batch_bytes: usize,
) -> Result<Survey, Reply<'static>> {
    ask_survey(host, shard, &handover::survey_argument(range, batch_bytes)).await
}

pub(crate) async fn ask_survey(
    host: &impl Host,
    shard: ShardId,
    argument: &[u8],
) -> Result<Survey, Reply<'static>> {
    let reply = call(host, shard, &SURVEY, &[argument]).await;
    let survey = Survey::of(&reply).ok_or(reply)?;
    host.adopt_slots(&survey.slots);
    Ok(survey)
}
