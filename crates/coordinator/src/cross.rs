//! Makes several shards behave as one store. `engine::cross` has the part that runs on a shard. See ADR 31.
//!
//! - `pipeline` plans a connection's commands as steps, runs them in order, and handles contention for locks.
//! - `scope` classifies each command by the shards that it needs.
//! - `transaction` runs commands that span shards atomically, after `split` has divided them into single-shard parts.
//! - `batcher` commits the commands of many connections as one transaction, if no data flows between shards.
//! - `commit` decides a transaction of either kind, and `silence` detects shards that do not answer.
//! - `each` runs commands on several shards without a transaction.
//! - `unlocked` runs the reads that ignore locks.
//! - `blocking` waits for keys of several shards, and `contenders` serves many such clients in one transaction.
//! - `cut` reads all shards at one moment (a consistent cut).
//! - `libraries` changes the function libraries of all shards.
//! - `recovery` finishes the transactions of coordinators that have died.
//!
//! A shard *halts* a command, without effect, if a key is locked or has moved. The [`Context`] then waits or updates its slot map.

pub(crate) mod batcher;
pub(crate) mod blocking;
mod commit;
mod contenders;
mod cut;
mod each;
pub(crate) mod libraries;
mod pipeline;
mod recovery;
mod scope;
mod silence;
mod split;
mod transaction;
pub(crate) mod unlocked;

use std::ops::{Deref, Range};
use std::rc::Rc;
use std::time::Duration;

use base::{Db, Feature, Format, Rng, ShardId, SlotMap, SlotRange, Timestamp};
use engine::cross::protocol::{self, AWAIT};
use engine::cross::{Halt, Outcome};
use engine::{Command, Reply};
use keyspace::{Mode, TransactionId};
use shard::{Caller, Commands, HangUp, Refusal};

pub use batcher::Batcher;
pub use contenders::Contenders;
pub use cut::Cut;
pub(crate) use cut::{CutSeries, owns_all_slots, shards_of_store};
pub(crate) use pipeline::{Pipeline, YIELD};
pub use recovery::{Recovery, settle_stopped};

use crate::futures::join_all;
use crate::host::{Host, META, survey};
use crate::refusals;

/// A leader answers an `AWAIT`, which waits for another transaction's locks, after this time even if the locks are still held.
const WAIT: Duration = Duration::from_millis(500);
/// The most [`WAIT`] periods that a command waits for locks before it is refused.
const WAITS_MAX: u32 = 20;

/// A [`Host`] that also holds the state which the transactions of several connections share.
pub trait TransactionHost: Host {
    /// The batcher of this thread.
    fn batcher(&self) -> &Batcher;

    /// The node's queues of blocked clients, if it serves several clients.
    fn contenders(&self) -> Option<&Contenders> {
        None
    }
}

/// A decoded command.
pub(crate) struct Call<'a> {
    command: &'static Command,
    db: Db,
    args: Args<'a>,
    /// The command in the log encoding.
    bytes: &'a [u8],
}

/// The name and the arguments of a [`Call`], owned or borrowed. A `Cow` would not do, because it is not covariant in `'a`.
enum Args<'a> {
    Own(Vec<&'a [u8]>),
    Shared(&'a [&'a [u8]]),
}

impl<'a> Deref for Args<'a> {
    type Target = [&'a [u8]];

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Args::Own(args) => args,
            Args::Shared(args) => args,
        }
    }
}

impl<'a> Call<'a> {
    #[inline]
    fn is_write(&self) -> bool {
        self.command.handler.is_write()
    }

    /// Whether the call is a read-only script that was encoded as a write, so that it runs in order with the writes of its request.
    fn is_logged_read(&self) -> bool {
        engine::unlogged_script(self.command, &self.args).is_some()
    }

    /// The command itself, or the queued commands of an EXEC.
    fn flattened(&self) -> impl Iterator<Item = Call<'a>> + use<'a> {
        let is_exec = self.command.id == engine::transaction::EXEC.id;
        Call::all(if is_exec { self.args[2] } else { self.bytes })
    }

    /// The mode in which the command locks its keys.
    fn mode(&self) -> Mode {
        match self.command.handler.is_write() {
            true => Mode::Exclusive,
            false => Mode::Shared,
        }
    }

    fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Call<'a>> {
        std::iter::from_fn(move || {
            let (start, mut args) = (bytes, Vec::new());
            let (command, db) = engine::cross::decode(&mut bytes, &mut args)?;
            Some(Call {
                command,
                db,
                args: Args::Own(args),
                bytes: &start[..start.len() - bytes.len()],
            })
        })
    }

    /// Like [`Call::all`], but the arguments share one allocation. `count` is the expected number of commands.
    fn all_in(mut bytes: &'a [u8], count: usize, all: &'a mut Vec<&'a [u8]>) -> Vec<Call<'a>> {
        let mut heads = Vec::with_capacity(count);
        all.reserve((3 * count).max(16));
        let (mut start, mut first) = (bytes, 0);
        while let Some((command, db)) = engine::cross::decode_appending(&mut bytes, all) {
            heads.push((
                command,
                db,
                first..all.len(),
                &start[..start.len() - bytes.len()],
            ));
            (start, first) = (bytes, all.len());
        }
        let all: &'a [&'a [u8]] = all;
        let call = |(command, db, args, bytes): (_, _, Range<usize>, _)| Call {
            command,
            db,
            args: Args::Shared(&all[args]),
            bytes,
        };
        heads.into_iter().map(call).collect()
    }
}

/// The state of a connection that its requests carry.
#[derive(Default)]
pub(crate) struct Client {
    pub(crate) hang_up: HangUp,
    pub(crate) caller: Caller,
    pub(crate) no_touch: bool,
    pub(crate) stale: bool,
    /// The cluster's format, for the commands of a batch.
    pub(crate) format: Option<Format>,
}

impl Client {
    #[inline]
    pub(crate) fn attach(&self, commands: &mut Commands, needs_leader: bool) {
        commands.set_hang_up(&self.hang_up);
        commands.set_caller(&self.caller);
        if self.stale && !needs_leader {
            commands.allow_stale();
        }
        if self.no_touch {
            commands.set_no_touch();
        }
        if self.format.is_some_and(|it| it.has(Feature::LoggedReads)) {
            commands.log_reads();
        }
    }
}

/// The state shared by the commands of one batch.
#[derive(Default)]
pub(crate) struct Shared {
    /// Set while the batch is in flight.
    pub(crate) client: Option<Client>,
    pub(crate) seed: u64,
    /// The shards that were written to.
    pub(crate) written: Vec<ShardId>,
}

impl Shared {
    pub(crate) fn context<'c, H>(&'c mut self, host: &'c H, slots: &Rc<SlotMap>) -> Context<'c, H> {
        let Shared {
            client,
            seed,
            written,
        } = self;
        // Replace the seed: a batch that pauses resumes with a new context, which must not draw the same transaction ids again.
        let rng = Rng::new(std::mem::replace(seed, Rng::new(!*seed).draw()));
        Context {
            host,
            client: client.as_ref(),
            slots: Rc::clone(slots),
            rng,
            written,
            waits: 0,
            needs_leader: false,
            is_stretch: false,
            is_exec: false,
            timed_out: None,
        }
    }
}

/// The state of a running batch.
pub(crate) struct Context<'c, H> {
    pub(crate) host: &'c H,
    client: Option<&'c Client>,
    /// The map by which commands are routed now.
    pub(crate) slots: Rc<SlotMap>,
    rng: Rng,
    written: &'c mut Vec<ShardId>,
    /// How many of the current command's waits for locks have timed out; at most `WAITS_MAX`.
    waits: u32,
    /// Set once a command has halted. A lagging local replica may have caused that, so even `READONLY` reads then go to leaders.
    needs_leader: bool,
    /// The current transaction runs a *stretch*: consecutive commands of a pipeline that commit together.
    is_stretch: bool,
    /// The current transaction is an EXEC.
    is_exec: bool,
    /// Once a wait for a leader has timed out, this holds a flag that is already set. Later requests carry it instead of the client's
    /// [`HangUp`]. They then look like requests of a disconnected client, which do not wait for a leader.
    timed_out: Option<HangUp>,
}

impl<'c, H> Context<'c, H> {
    pub(crate) fn client(&self) -> &'c Client {
        self.client.expect("a batch in flight has its client")
    }

    /// Adds the client's state to a request. Returns whether it has put a `GUARD` command first, whose reply the caller must skip. A
    /// `GUARD` keeps the request's later commands from running once one of them has halted.
    fn attach(&self, commands: &mut Commands, shard: ShardId) -> bool {
        self.client().attach(commands, self.needs_leader);
        if let Some(timed_out) = &self.timed_out {
            commands.set_hang_up(timed_out);
        }
        // Once slots have moved, shard 0 assumes that a write without a `GUARD` comes from a node that does not know of the other shards.
        // So even a single write to shard 0 gets one.
        commands.guard(shard == META && (self.slots.epoch() > 0 || self.slots.shards() == 1))
    }
}

impl<H> Context<'_, H> {
    /// Builds a request that precedes the commit decision. It stops waiting for a leader once the client has disconnected, so that no write
    /// is applied late.
    fn request(&self, command: &Command, argument: &[u8]) -> Commands {
        self.tie(request(command, argument))
    }

    /// Makes a request stop waiting for a leader once the client has disconnected, or at once if `timed_out` is present.
    fn tie(&self, mut commands: Commands) -> Commands {
        if let Some(client) = self.client {
            commands.set_hang_up(self.timed_out.as_ref().unwrap_or(&client.hang_up));
        }
        commands
    }
}

impl<H: Host> Context<'_, H> {
    /// If the halt is a [`Halt::Moved`], passes its slot map to the node. Then takes the node's map, and returns whether that is a newer
    /// one.
    pub(crate) fn learn(&mut self, halt: &Halt) -> bool {
        if let Halt::Moved(slots) = halt {
            self.host.adopt_slots(slots);
        }
        self.refresh_slots()
    }

    /// Takes the node's current slot map. Returns whether it is a newer one.
    pub(crate) fn refresh_slots(&mut self) -> bool {
        let before = std::mem::replace(&mut self.slots, self.host.routing());
        before.epoch() != self.slots.epoch()
    }

    /// Checks whether a refusal may have come from a shard that a resize has removed. If so, refreshes the slot map.
    pub(crate) fn has_lost_shards(&mut self) -> bool {
        self.host.routing().shards() < self.slots.shards() && self.refresh_slots()
    }

    /// Removes the cause of a halt, so that the command can be sent again: waits until the transaction that holds the lock has ended, or
    /// adopts the shard's slot map. Returns whether the slot map has changed.
    pub(crate) async fn follow(&mut self, shard: ShardId, halt: &Halt) -> Result<bool, Refusal> {
        if let Halt::Locked(id) = *halt {
            let (_timer, mut ended) = (self.host.time_lock_wait(), None);
            while ended.is_none() {
                let polled = self.poll_locks(shard, id, false).await;
                ended = polled.map_err(refusals::without_effect)?;
            }
        }
        self.needs_leader = true;
        Ok(self.learn(halt))
    }

    /// Asks these shards which slots they own, and refreshes the slot map.
    async fn survey(&mut self, shards: impl Iterator<Item = ShardId>) {
        join_all(shards.map(|shard| survey(self.host, shard, SlotRange::ALL, 1))).await;
        self.refresh_slots();
    }

    /// Waits up to [`WAIT`] until the transaction `id` has ended on a shard. If `or_granted` is set, the wait also ends when that
    /// transaction gets its locks there. Returns the shard's time, or `None` on timeout.
    async fn poll_locks(
        &mut self,
        shard: ShardId,
        id: TransactionId,
        or_granted: bool,
    ) -> Result<Option<Timestamp>, Refusal> {
        if self.waits >= WAITS_MAX {
            return Err(Refusal::Busy);
        }
        let argument = protocol::await_argument(id, or_granted);
        let Outcome::Ready(now) = self.ask(shard, &AWAIT, &argument).await? else {
            self.waits += 1;
            return Ok(None);
        };
        Ok(Some(now))
    }

    /// Sends a lock protocol command. It waits for a leader even if the client has disconnected, but not after [`Context::timed_out`].
    async fn ask(
        &self,
        shard: ShardId,
        step: &Command,
        argument: &[u8],
    ) -> Result<Outcome, Refusal> {
        let mut commands = request(step, argument);
        if let Some(timed_out) = &self.timed_out {
            commands.set_hang_up(timed_out);
        }
        Ok(Outcome::of(step, send(self.host, shard, commands).await?))
    }

    /// Sends a lock protocol command whose argument is the transaction's id to these shards.
    async fn ask_each(
        &self,
        step: &Command,
        id: TransactionId,
        shards: &[ShardId],
    ) -> Vec<Result<Outcome, Refusal>> {
        let argument = protocol::ids_argument([id]);
        join_all(shards.iter().map(|shard| self.ask(*shard, step, &argument))).await
    }
}

fn request(command: &Command, argument: &[u8]) -> Commands {
    Commands::at_once(
        command,
        Db::default(),
        &[command.spec.name.as_bytes(), argument],
    )
}

async fn send(
    host: &impl Host,
    shard: ShardId,
    commands: Commands,
) -> Result<Reply<'static>, Refusal> {
    Ok(host
        .submit(shard, commands)
        .await
        .outcome?
        .pop()
        .unwrap_or(Reply::Null))
}

/// Deletes keys of database 0. The shards delete independently, without a transaction.
pub(crate) async fn unlink(
    host: &impl TransactionHost,
    seed: u64,
    keys: &[&[u8]],
) -> Reply<'static> {
    if keys.is_empty() {
        return Reply::ZERO;
    }
    let (mut bytes, command) = (Vec::new(), engine::by_name(b"unlink"));
    let command = command.expect("UNLINK is a command");
    engine::log::encode(&mut bytes, command.id, Db::default(), keys);
    let call = Call::all(&bytes).next().expect("it was encoded here");
    let mut shared = Shared {
        client: Some(Client::default()),
        seed,
        written: Vec::new(),
    };
    let outcome = each::run(&mut shared.context(host, &host.routing()), &call).await;
    outcome.unwrap_or_else(refusals::reply)
}

/// Deletes keys of database 0 in their order, as a pipeline does. Returns a reply for each, unless a shard has dropped the last ones.
pub(crate) async fn unlink_each<'k>(
    host: &impl TransactionHost,
    seed: u64,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Vec<Reply<'static>> {
    let command = engine::by_name(b"unlink").expect("UNLINK is a command");
    let (slots, mut pipeline, mut replies) = (host.routing(), Pipeline::default(), Vec::new());
    keys.for_each(|key| pipeline.push(command, Db::default(), &[b"unlink", key], &slots));
    let mut shared = Shared {
        client: Some(Client::default()),
        seed,
        written: Vec::new(),
    };
    while !pipeline.is_empty() {
        pipeline.run(&mut shared.context(host, &slots)).await;
        pipeline.take_replies(|reply| replies.extend(reply.cloned()));
    }
    replies
}

/// Runs a step of two-phase commit.
pub(crate) async fn ask(
    host: &impl Host,
    shard: ShardId,
    step: &Command,
    argument: &[u8],
) -> Result<Outcome, Refusal> {
    let reply = send(host, shard, request(step, argument)).await?;
    Ok(Outcome::of(step, reply))
}

/// Like [`send_all`], for requests that all carry the lock protocol command `step`. Decodes each reply as that command's outcome.
async fn ask_all(
    host: &impl Host,
    step: &Command,
    requests: Vec<(ShardId, Commands)>,
) -> impl Iterator<Item = (ShardId, Result<Outcome, Refusal>)> {
    let replies = send_all(host, requests).await.into_iter();
    replies.map(|(shard, reply)| (shard, reply.map(|reply| Outcome::of(step, reply))))
}

/// Sends the requests concurrently. The outcomes are in the order of the shards.
async fn send_all(
    host: &impl Host,
    requests: Vec<(ShardId, Commands)>,
) -> Vec<(ShardId, Result<Reply<'static>, Refusal>)> {
    let each = requests
        .into_iter()
        .map(async |(shard, commands)| (shard, send(host, shard, commands).await));
    let mut outcomes = join_all(each).await;
    outcomes.sort_by_key(|(shard, _)| *shard);
    outcomes
}
