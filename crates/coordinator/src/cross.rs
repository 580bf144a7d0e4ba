//! Makes several shards behave as one (format 2). `commands::cross` has the part that runs on a shard. See ADR 31.
//!
//! - `pipeline` runs a connection's commands in their order, and waits when one meets a lock.
//! - `transaction` runs commands that span shards atomically, through a `plan`.
//! - `batcher` runs those of many connections as one transaction, if no data flows between them.
//! - `commit` decides a transaction of either kind, and `silence` keeps it away from shards that do not answer.
//! - `each` runs commands on several shards without a transaction.
//! - `unlocked` runs the reads that ignore locks.
//! - `blocking` waits for keys of several shards, and `contenders` serves many such clients in one transaction.
//! - `cut` reads all shards at one moment.
//! - `recovery` finishes the transactions of coordinators that have died.

pub(crate) mod batcher;
pub(crate) mod blocking;
mod commit;
mod contenders;
mod cut;
mod each;
mod pipeline;
mod plan;
mod recovery;
mod silence;
mod transaction;
pub(crate) mod unlocked;

use std::ops::{Deref, Range};
use std::rc::Rc;
use std::time::Duration;

use base::{Db, Feature, Format, Rng, ShardId, SlotMap, SlotRange, Timestamp};
use commands::cross::protocol::{self, AWAIT};
use commands::cross::{Halt, Outcome};
use commands::{Command, Reply};
use keyspace::{Mode, TransactionId};
use shard::{Caller, Commands, HangUp, Refusal};

pub use batcher::Batcher;
pub use contenders::Contenders;
pub use cut::Cut;
pub(crate) use cut::{CutSeries, owns_all_slots, shards_of_store};
pub(crate) use pipeline::{Pipeline, YIELD};
pub use recovery::{Recovery, settle_stopped};

use crate::host::{META, join_all};
use crate::{Host, moves, refusals};

/// A leader reports after this time that a wait for locks has not ended.
const WAIT: Duration = Duration::from_millis(500);
/// How often a command may wait so long.
const WAITS_MAX: u32 = 20;

/// A decoded command.
pub(crate) struct Call<'a> {
    command: &'static Command,
    db: Db,
    args: Args<'a>,
    /// Its log encoding.
    bytes: &'a [u8],
}

/// The name and the arguments of a [`Call`]. Unlike a `Cow`, it is covariant.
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
    /// How it locks its keys.
    fn mode(&self) -> Mode {
        match self.command.handler.is_write() {
            true => Mode::Exclusive,
            false => Mode::Shared,
        }
    }

    fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Call<'a>> {
        std::iter::from_fn(move || {
            let (start, mut args) = (bytes, Vec::new());
            let (command, db) = commands::cross::decode(&mut bytes, &mut args)?;
            Some(Call {
                command,
                db,
                args: Args::Own(args),
                bytes: &start[..start.len() - bytes.len()],
            })
        })
    }

    /// As [`Call::all`] for so many commands, whose arguments share one allocation.
    fn all_in(mut bytes: &'a [u8], count: usize, all: &'a mut Vec<&'a [u8]>) -> Vec<Call<'a>> {
        let mut heads = Vec::with_capacity(count);
        all.reserve((3 * count).max(16));
        let (mut start, mut first) = (bytes, 0);
        while let Some((command, db)) = commands::cross::decode_appending(&mut bytes, all) {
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

/// What the commands of one batch share.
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
        // A batch that pauses gets another context, whose transactions need other ids.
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

/// A batch while it runs.
pub(crate) struct Context<'c, H> {
    pub(crate) host: &'c H,
    client: Option<&'c Client>,
    /// The map by which commands are routed now.
    pub(crate) slots: Rc<SlotMap>,
    rng: Rng,
    written: &'c mut Vec<ShardId>,
    /// The waits of the current command that have timed out.
    waits: u32,
    /// A command has halted, perhaps at a local replica that lags, so stale reads go to leaders from now on.
    needs_leader: bool,
    /// The transaction in progress stands for a stretch of a pipeline.
    is_stretch: bool,
    /// It is an EXEC.
    is_exec: bool,
    /// Present and set once the batch has waited for a leader in vain. It replaces the client's, so that no request waits again.
    timed_out: Option<HangUp>,
}

impl<'c, H> Context<'c, H> {
    pub(crate) fn client(&self) -> &'c Client {
        self.client.expect("a batch in flight has its client")
    }

    /// Completes a request of the client's commands. Returns whether a guard now precedes them.
    fn attach(&self, commands: &mut Commands, shard: ShardId) -> bool {
        self.client().attach(commands, self.needs_leader);
        if let Some(timed_out) = &self.timed_out {
            commands.set_hang_up(timed_out);
        }
        // Once slots have moved, shard 0 takes an unguarded write for that of a node that knows no other shard.
        commands.guard(shard == META && (self.slots.epoch() > 0 || self.slots.shards() == 1))
    }
}

impl<H> Context<'_, H> {
    /// A step before the decision. It stops waiting for a leader once the client has hung up, so that no write comes late.
    fn request(&self, command: &Command, argument: &[u8]) -> Commands {
        self.tie(request(command, argument))
    }

    /// Ties a request to the client's connection.
    fn tie(&self, mut commands: Commands) -> Commands {
        if let Some(client) = self.client {
            commands.set_hang_up(self.timed_out.as_ref().unwrap_or(&client.hang_up));
        }
        commands
    }
}

impl<H: Host> Context<'_, H> {
    /// Takes the node's current slot map, with the one in a [`Halt::Moved`]. Returns whether that is news.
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

    /// After a refusal: whether it may be that of a shard that was emptied and removed. If so, takes the current slot map.
    pub(crate) fn has_lost_shards(&mut self) -> bool {
        self.host.routing().shards() < self.slots.shards() && self.refresh_slots()
    }

    /// Does what a halt asks for before its command is sent again. Returns whether the slot map has changed.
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

    /// Learns what these shards own.
    async fn survey(&mut self, shards: impl Iterator<Item = ShardId>) {
        join_all(shards.map(|shard| moves::survey(self.host, shard, SlotRange::ALL, 1))).await;
        self.refresh_slots();
    }

    /// Waits up to 500 ms until a transaction is gone from a shard, or with `or_granted` has its locks there. Returns the shard's
    /// time then.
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

    /// Runs a step on locks. It waits for a leader even if the client has hung up, but not after [`Context::timed_out`].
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

    /// Sends a step whose argument is the transaction's id to these shards.
    async fn tell(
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

/// Deletes keys of database 0, on each shard by itself.
pub(crate) async fn unlink(host: &impl Host, seed: u64, keys: &[&[u8]]) -> Reply<'static> {
    if keys.is_empty() {
        return Reply::ZERO;
    }
    let (mut bytes, command) = (Vec::new(), commands::by_name(b"unlink"));
    let command = command.expect("UNLINK is a command");
    commands::log::encode(&mut bytes, command.id, Db::default(), keys);
    let call = Call::all(&bytes).next().expect("it was encoded here");
    let mut shared = Shared {
        client: Some(Client::default()),
        seed,
        written: Vec::new(),
    };
    let outcome = each::run(&mut shared.context(host, &host.routing()), &call).await;
    outcome.unwrap_or_else(refusals::reply)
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

/// As [`send_all`], for requests of one step.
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
