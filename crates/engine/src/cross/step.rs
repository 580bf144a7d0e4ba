//! Speculation: runs a command that spans shards on one shard after another, without changing any of them. Each visit to a shard is a
//! *step*, which is sent as a read. The command's writes are only *staged*: collected for a later commit.
//!
//! A command's behaviour depends only on the replies to its single-shard calls. So each step runs the command from its start. It answers
//! the earlier calls from a *record* of their replies, executes further calls on an `Overlay` while they are for this shard, and stops at
//! the first call for another shard. So operations go to the data, and no shard needs to keep anything between steps.
//!
//! Repeating the earlier calls in every step takes quadratic time. From format 3 on, the other [`Mode`]s make it linear, and save most
//! round trips. See ADR 41.

mod ahead;
mod bulk;
mod kept;
mod messages;
mod script;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::spare::Reservation;
use base::{Db, Feature, Rng, ShardId, SlotMap, Timestamp, varint};
use command_spec::estimate::transient;
use command_spec::spec::{runs_script, spans_keyspace};
use command_spec::split::{Gather, Split};
use command_spec::{
    Command, Flags, Halt, Handler, Meter, Reach, ReadContext, Reply, Role, Scripting, Spec,
    WriteContext,
};
use handlers::geo;
use keyspace::{Keyspace, ShardState};

use self::ahead::Ahead;
use super::overlay::Overlay;
use super::protocol::{MALFORMED, number};
use super::work::{self, READ_BYTES, Work};
use super::{Scan, belief, decode, flows, keys_of, merge, owner, parts_of, route};
use crate::scripts;
use crate::scripts::speculation::ScriptMode;
use crate::wire;

pub use self::ahead::put_forecast;
pub use self::messages::{Mode, OWN_SLOTS, Progress, Step, Stop};

/// The limit of a transaction's commands, and of the replies that one command's speculation records.
pub const BYTES_MAX: usize = 192 << 20;

/// Steps may carry this many bytes between shards even on a full node.
const CARRIED_BYTES: usize = 32 << 20;

/// The error for a command that exceeds [`BYTES_MAX`].
pub const MOVES_TOO_MUCH: Reply<'static> = Reply::refusal(
    "ERR the command moves more than 192 MiB between shards; nothing was written; split it up, or give its keys one {tag}",
);

/// The memory that a step may use for copies and new values: the node's free memory when idle, clamped to a fixed range.
pub(crate) fn memory_limit(keyspace: &Keyspace) -> usize {
    keyspace.idle_free_memory().clamp(64 << 20, 1 << 30)
}

/// Checks the size of the commands or replies that steps pass on. A node holds several copies of them.
fn check_carried(keyspace: &Keyspace, bytes: usize) -> Result<(), Stop> {
    match bytes {
        ..=CARRIED_BYTES => Ok(()),
        _ if bytes > BYTES_MAX => Err(Stop::TooLarge),
        _ if bytes > keyspace.idle_free_memory() / 4 => Err(Stop::NoMemory),
        _ if bytes > keyspace.free_memory() / 4 => Err(Stop::NoSpare),
        _ => Ok(()),
    }
}

/// Takes a [`Step`] and returns its [`Progress`].
pub static STEP: Command = Spec {
    name: "step",
    arity: 2,
    flags: Flags::READONLY,
    reach: Reach::Of(|args, state, _| effort(args[1], state).unwrap_or(0)),
    loads: command_spec::Loads::Unknown,
    ..Spec::EMPTY
}
.command(
    430,
    Handler::Read(|state, args, context| {
        Step::decode(args[1])
            .and_then(|step| step.run(state, context))
            .unwrap_or(MALFORMED)
    }),
);

/// Whether a read can be run again after it has missed a value that is on disk. A step that continues a saved state cannot, because it has
/// consumed that state.
pub fn may_repeat(command: &Command, args: &[&[u8]]) -> bool {
    command.id != STEP.id
        || !Step::decode(args[1]).is_some_and(|it| matches!(it.mode, Mode::Keep(1..)))
}

impl Work {
    /// The commands, for [`Step::ops`].
    pub fn ops(&self) -> &[u8] {
        &self.ops
    }
}

impl<'a> Step<'a> {
    /// The seed for a script that is preceded by `before` commands in this step.
    fn command_seed(&self, before: u64) -> u64 {
        match u64::from(self.position) + before {
            0 => self.seed,
            position => Rng::of(self.seed, position).draw(),
        }
    }

    fn run(&self, state: &ShardState, context: ReadContext) -> Option<Reply<'static>> {
        let time = self.time.unwrap_or(context.now.max(self.not_before));
        let slots = match self.slots {
            [] if state.slots.has_moved() => {
                return Some(Halt::Moved(state.slots.map().clone()).reply());
            }
            [] | OWN_SLOTS => None,
            mut slots => Some(SlotMap::decode(&mut slots)?),
        };
        let env = Environment {
            state,
            slots: slots.as_ref().unwrap_or(state.slots.map()),
            time,
            now: context.now,
            random: context.random,
            meter: context.meter,
            scripting: context.scripting,
        };
        if self.mode != Mode::Alone && state.speculations.is_killed(self.seed) {
            state.speculations.remove(self.seed);
            return Some(scripts::watch::KILLED);
        }
        let begin = || Speculation::new(self, env, Staged::new(env), self.record, self.script);
        let progress = match self.mode {
            Mode::Alone => {
                let mut run = begin()?;
                let outcome = match self.call {
                    [] => run.catch_up(Some(super::replies::limit(self.ops))),
                    mut call => run.command(&mut call)?,
                };
                run.finish(outcome)
            }
            Mode::Keep(token) => kept::run(self, env, token)?,
            Mode::Forget => {
                state.speculations.remove(self.seed);
                Err(Reply::Ok)
            }
            Mode::RunAhead(guesses, forecast) | Mode::Stretch(guesses, forecast) => {
                ahead::run(begin()?, self, Ahead::new(guesses, forecast)?)?
            }
            Mode::Forecast(limit_bytes) => ahead::forecast(begin()?, self.call, limit_bytes)?,
            Mode::Bulk(number) => return bulk::run(begin()?, self.call, number),
        };
        Some(progress.map_or_else(|reply| reply, |it| it.reply(self.mode != Mode::Alone)))
    }
}

/// The shard, time and request context in which a step runs.
#[derive(Clone, Copy)]
struct Environment<'k> {
    state: &'k ShardState,
    slots: &'k SlotMap,
    /// The transaction's time, at which the step runs its commands.
    time: Timestamp,
    /// The shard's own current time, which may differ from the transaction's `time`.
    now: Timestamp,
    random: u64,
    meter: &'k Meter,
    scripting: &'k Scripting<'k>,
}

/// The progress of a step, or the error or halt that is returned instead.
type Finished = Result<Progress, Reply<'static>>;

/// An estimate of the work of a call of [`STEP`], in bytes visited (its [`effort`](command_spec::estimate::reach::effort)).
fn effort(bytes: &[u8], state: &ShardState) -> Option<usize> {
    let (step, mut args) = (Step::decode(bytes)?, Vec::new());
    if step.mode != Mode::Alone {
        return Some(usize::MAX);
    }
    let of_call = match decode(&mut { step.call }, &mut args) {
        None => 0,
        Some((command, db)) => flows::effort(command, db, &args, state),
    };
    Some(
        work::cost_of(step.ops, state)
            .saturating_add(of_call)
            .saturating_add(step.record.len().saturating_mul(16)),
    )
}

/// A staged command that the overlay has not run yet.
pub(super) struct Pending {
    pub(super) command: &'static Command,
    args: Vec<Vec<u8>>,
    pub(super) db: Db,
    stamp: Timestamp,
    seed: u64,
}

impl Pending {
    pub(super) fn new(command: &'static Command, args: &[&[u8]], context: WriteContext) -> Pending {
        let args = args.iter().map(|arg| arg.to_vec()).collect();
        Pending {
            command,
            args,
            db: context.db,
            stamp: context.stamp,
            seed: context.seed,
        }
    }

    pub(super) fn context<'m>(&self, meter: &'m Meter) -> WriteContext<'m> {
        WriteContext::new(self.db, self.stamp, self.seed, meter)
    }

    pub(super) fn args(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }
}

/// The commands that a transaction has staged on this shard, and their effects.
pub(super) struct Staged<B> {
    pub(super) overlay: Overlay<B>,
    /// Commands not yet run on the overlay. They run only if a later call may depend on them, because writing to a collection copies a part
    /// of it.
    pending: VecDeque<Pending>,
    /// The number of staged commands.
    position: usize,
    /// The size of the commands that earlier steps have staged.
    size_bytes: usize,
    /// Whether a staged command may have changed the script cache.
    has_script_command: bool,
}

impl<'k> Staged<&'k ShardState> {
    fn new(env: Environment<'k>) -> Self {
        Staged {
            overlay: Overlay::new(env.state, env.time, memory_limit(env.state)),
            pending: VecDeque::new(),
            position: 0,
            size_bytes: 0,
            has_script_command: false,
        }
    }
}

/// One step in progress.
pub(crate) struct Speculation<'k> {
    pub(crate) base: &'k ShardState,
    pub(crate) slots: &'k SlotMap,
    pub(crate) meter: &'k Meter,
    scripting: &'k Scripting<'k>,
    /// A call has used slots that this shard does not own.
    is_misrouted: bool,
    pub(super) staged: Staged<&'k ShardState>,
    pub(crate) time: Timestamp,
    /// The shard's own current time, which may differ from the transaction's `time`.
    now: Timestamp,
    pub(crate) seed: u64,
    /// The random seed of the current command, if it is a script. It differs from `seed`, which the staged writes use again at the commit;
    /// the script itself does not run again then.
    pub(crate) command_seed: u64,
    /// The RNG for reads that pick at random. Later steps take those replies from the record.
    picks: Rng,
    /// Present if the step *runs ahead* ([`Mode::RunAhead`] or `Mode::Stretch`): it guesses other shards' replies instead of stopping.
    ahead: Option<Ahead<'k>>,
    /// How a script runs in this step.
    pub(crate) script_mode: ScriptMode,
    /// The script that stopped in this step, saved for the next step.
    stopped: Option<Box<script::Stopped>>,
    /// The number of calls that this step has added to the record, except those after a guessed reply.
    calls: u64,
    /// The recorded calls that have not been repeated yet.
    replayed: &'k [u8],
    record: Vec<u8>,
    work: BTreeMap<ShardId, Work>,
    /// The work of the calls so far, in the interpreter steps that a script is charged for them.
    pub(crate) steps: u64,
    /// The text of the script that an `EVALSHA` names, if the coordinator has sent it; otherwise empty.
    pub(crate) script: &'k [u8],
    /// The text of the script that an `EVALSHA` names, if this step has looked it up in the shard's cache.
    pub(crate) found_script: Vec<u8>,
    is_rolled_back: bool,
    /// Whether a script's calls must be recorded for a client that runs `MONITOR`.
    pub(crate) shows_calls: bool,
    /// Whether a stream that is copied between shards keeps the order in which its pending entries are claimed.
    pub(super) copies_claim_order: bool,
    /// Whether a command such as an intersection copies only the part of a source key that matters. False in format 2.
    pub(super) copies_parts: bool,
    /// The encoded calls of a script that this step has finished, for `INFO commandstats` and `MONITOR`.
    pub(crate) trace: Vec<u8>,
    /// Whether the writes staged from now on may run on a full shard, as the command could on a single shard.
    pub(crate) is_exempt: bool,
    /// The size of the staged commands and read keys so far, and the size of the record from earlier steps.
    bytes: (usize, usize),
}

impl<'k> Speculation<'k> {
    /// Starts a step, and adds its commands to the staged ones.
    fn new(
        step: &Step<'_>,
        env: Environment<'k>,
        mut staged: Staged<&'k ShardState>,
        record: &'k [u8],
        script: &'k [u8],
    ) -> Option<Speculation<'k>> {
        staged.size_bytes += step.ops.len();
        staged.overlay.now = env.now;
        staged.overlay.reserved = Some(Reservation::default());
        if !step.has_extensions {
            staged.overlay.format = Feature::LinearSpeculation.first_format();
        }
        let mut run = Speculation {
            base: env.state,
            slots: env.slots,
            meter: env.meter,
            scripting: env.scripting,
            is_misrouted: false,
            bytes: (staged.size_bytes, record.len()),
            staged,
            time: env.time,
            now: env.now,
            seed: step.seed,
            command_seed: step.command_seed(0),
            picks: Rng::of(step.seed, env.random),
            ahead: None,
            script_mode: ScriptMode::Plain,
            stopped: None,
            calls: 0,
            replayed: record,
            record: Vec::new(),
            work: BTreeMap::new(),
            steps: 0,
            script,
            found_script: Vec::new(),
            is_rolled_back: false,
            shows_calls: step.shows_calls,
            copies_claim_order: step.copies_claim_order,
            copies_parts: step.copies_parts,
            trace: Vec::new(),
            is_exempt: false,
        };
        let (mut ops, mut args) = (step.ops, Vec::new());
        while !ops.is_empty() {
            let (command, db) = decode(&mut ops, &mut args)?;
            run.defer(command, db, &args);
        }
        Some(run)
    }

    /// Takes a client's command from the front of `calls`, and runs it.
    fn command(&mut self, calls: &mut &[u8]) -> Option<Result<Reply<'static>, Stop>> {
        let mut args = Vec::new();
        let (command, db) = decode(calls, &mut args)?;
        Some(if runs_script(&command.spec) {
            script::speculate(self, command, db, &args)
        } else {
            self.is_exempt = !command.spec.flags.contains(Flags::DENYOOM);
            self.call(command, db, &args)
        })
    }

    /// Ends the step and returns its progress.
    fn finish(&mut self, outcome: Result<Reply<'static>, Stop>) -> Finished {
        let state = self.base;
        if self.is_misrouted {
            return Err(Halt::Moved(state.slots.map().clone()).reply());
        }
        let outcome = match outcome {
            // End the transaction here, so that a conflict cannot rerun the killed script.
            Ok(reply) if self.is_interrupted(&reply) => return Err(reply),
            Err(Stop::NoSpare) => return Err(transient::SHORT_OF_MEMORY),
            outcome => outcome,
        };
        if matches!(outcome, Err(Stop::TooLarge | Stop::NoMemory)) {
            self.work.clear();
            self.record.clear();
        }
        let is_valid = self.work.iter().all(|(shard, work)| {
            let is_settled = |(db, key): &(Db, Vec<u8>)| !state.expires_by(*db, key, self.now);
            *shard == state.slots.shard()
                && state.locks.is_unused(&work.claim())
                && work.reads.keys().all(is_settled)
        });
        Ok(Progress {
            time: self.time,
            now: self.now,
            work: take(&mut self.work),
            record: take(&mut self.record),
            script: take(&mut self.found_script),
            trace: take(&mut self.trace),
            is_valid,
            is_rolled_back: self.is_rolled_back,
            outcome,
            token: 0,
            calls: take(&mut self.calls),
            guesses: BTreeMap::new(),
            replies: Vec::new(),
        })
    }

    fn is_interrupted(&self, reply: &Reply<'_>) -> bool {
        self.is_rolled_back && scripts::watch::is_interrupted(reply)
    }

    /// Whether calls of earlier steps remain to be repeated.
    pub(crate) fn is_replaying(&self) -> bool {
        !self.replayed.is_empty()
    }

    /// Whether the step guesses other shards' replies instead of stopping. It may then run commands whose first key is on another shard.
    pub(crate) fn runs_ahead(&self) -> bool {
        self.ahead.is_some()
    }

    /// Whether an earlier command of the transaction may have changed the script cache.
    pub(crate) fn follows_script_command(&self) -> bool {
        self.staged.has_script_command
    }

    /// The command's current offset in its record, including the part that this step has added.
    pub(crate) fn record_offset(&self) -> usize {
        self.bytes.1 - self.replayed.len() + self.record.len()
    }

    /// The number of calls that this step has added to the record, not counting those that it made after guessing a reply (see `ahead`).
    pub(crate) fn calls(&self) -> u64 {
        self.calls
    }

    /// Drops all writes of the command, which has ended.
    pub(crate) fn roll_back(&mut self) {
        self.work.values_mut().for_each(Work::roll_back);
        self.is_rolled_back = true;
    }

    /// Runs a command on any keys.
    pub(crate) fn call(
        &mut self,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Result<Reply<'static>, Stop> {
        if let Some(args) = geo::with_one_destination(&command.spec, args) {
            return self.call(command, db, &args);
        }
        // `copies_parts` is false in format 2, whose nodes must see the same calls as the client made. Later formats replace the number of
        // a database that this shard lacks by one that no shard can have, so that the call fails on all shards alike (see `extra_dbs`).
        if self.copies_parts
            && let Some(args) =
                super::without_missing_dbs(&command.spec, args, || self.base.db_count())
        {
            return self.call(command, db, &args);
        }
        if command.spec.split == Split::ByCursor {
            let mut scan = Scan::new(args);
            loop {
                let (shards, command, args) = scan.call(self.slots);
                let pages = (shards.into_iter()).map(|it| self.call_at(it, command, db, &args));
                let pages = pages.collect::<Result<_, _>>()?;
                if let Some(reply) = scan.take(pages, self.slots) {
                    return Ok(reply);
                }
            }
        }
        let Some(route) = route(&command.spec, args, self.slots) else {
            return flows::run(self, command, db, args);
        };
        let (parts, gather) = parts_of(route, args);
        let mut replies = Vec::with_capacity(parts.len());
        for part in parts {
            replies.push((
                part.places,
                self.call_at(part.shard, command, db, &part.args)?,
            ));
        }
        // The choice among the shards' random keys must vary from call to call, yet be the same when a later step repeats the call. In
        // format 2, it does not vary between calls.
        let seed = match (gather, self.copies_parts) {
            (Some(Gather::AnyOne), true) => Rng::of(self.seed, self.record_offset() as u64).draw(),
            _ => self.seed,
        };
        Ok(merge(gather, replies, seed))
    }

    fn call_at(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Result<Reply<'static>, Stop> {
        if let Some(reply) = self.replay(command, args)? {
            return Ok(reply);
        }
        if shard != self.base.slots.shard() {
            return self.call_ahead(shard, command, db, args);
        }
        if self.depends_on_pending(command, args) {
            self.catch_up(None)?;
        }
        let (context, before) = (self.context(command, db), self.meter.steps());
        let reply = self.execute(command, args, context)?;
        if command.handler.is_write() {
            self.push(shard, command, db, args);
            self.staged.position += 1;
        }
        self.note(command, args, self.meter.steps() - before, &reply)?;
        Ok(reply)
    }

    /// The context of the next call on this shard. A write gets the same context at the commit.
    fn context(&mut self, command: &Command, db: Db) -> WriteContext<'k> {
        let seed = match command.handler.is_write() {
            true => self.seed,
            false => self.picks.draw(),
        };
        work::context(db, self.time, seed, self.staged.position, self.meter)
    }

    /// Adds a write whose reply does not matter, without going to its shard.
    pub(crate) fn stage(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Result<(), Stop> {
        // When running ahead, the write must be among the guessed calls: the other shard's forecast of later replies is valid only if it
        // includes all writes.
        if self.ahead.is_some() && shard != self.base.slots.shard() {
            return self.call_at(shard, command, db, args).map(drop);
        }
        if self.replay(command, args)?.is_none() {
            self.stage_unrecorded(shard, command, db, args);
            self.note(command, args, 0, &Reply::Ok)?;
        }
        Ok(())
    }

    /// Like [`Speculation::stage`], for a write that later steps do not repeat, and which is therefore not recorded.
    pub(crate) fn stage_unrecorded(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) {
        self.push(shard, command, db, args);
        if shard == self.base.slots.shard() {
            self.defer(command, db, args);
        }
    }

    /// The shard on which a script's Pub/Sub messages are staged: shard 0, which orders them, or in format 2 `first`, the shard of the
    /// script's first key.
    pub(crate) fn shard_of_messages(&self, first: ShardId) -> ShardId {
        if self.copies_parts { ShardId(0) } else { first }
    }

    fn push(&mut self, shard: ShardId, command: &'static Command, db: Db, args: &[&[u8]]) {
        let work = self.work.entry(shard).or_default();
        let before = work.size_bytes();
        match self.is_exempt {
            true => work.push_exempt(command, db, args),
            false => drop(work.push(command, db, args)),
        }
        self.bytes.0 += work.size_bytes() - before;
    }

    fn defer(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) {
        let staged = &mut self.staged;
        let context = work::context(db, self.time, self.seed, staged.position, self.meter);
        staged
            .pending
            .push_back(Pending::new(command, args, context));
        staged.position += 1;
        staged.has_script_command |= command.spec.role == Role::ScriptCache;
    }

    fn depends_on_pending(&self, command: &Command, args: &[&[u8]]) -> bool {
        let is_named = |arg: &Vec<u8>| command.spec.key_positions(args).any(|key| args[key] == arg);
        // An argument that merely equals a key is a harmless false positive: the pending commands just run early.
        let matters = |pending: &Pending| {
            spans_keyspace(&pending.command.spec) || pending.args.iter().any(is_named)
        };
        spans_keyspace(&command.spec)
            || self.staged.pending.len() > 64
            || args.len() > 64
            || self.staged.pending.iter().any(matters)
    }

    /// Runs the pending writes on the overlay. With a `reply_limit`, also runs the pending reads, and returns all replies.
    fn catch_up(&mut self, reply_limit: Option<usize>) -> Result<Reply<'static>, Stop> {
        let (mut replies, mut bytes) = (Vec::new(), 0);
        let mut memory_bytes = 0;
        while let Some(pending) = self.staged.pending.pop_front() {
            if reply_limit.is_some_and(|limit| bytes > limit) {
                return Err(Stop::TooLarge);
            }
            if !transient::fits(self.base, memory_bytes) {
                return Err(Stop::NoMemory);
            }
            if reply_limit.is_some() || pending.command.handler.is_write() {
                let reply = self.execute(
                    pending.command,
                    &pending.args(),
                    pending.context(self.meter),
                )?;
                if reply_limit.is_some() {
                    bytes += reply.size_bytes();
                    memory_bytes += reply.memory_bytes();
                    // Each reply is copied before it reaches the client.
                    self.staged.overlay.reserve(bytes)?;
                    replies.push(reply);
                }
            }
        }
        Ok(Reply::Array(replies))
    }

    /// Runs a command on the overlay, and notes the versions that it depends on.
    fn execute(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        context: WriteContext,
    ) -> Result<Reply<'static>, Stop> {
        let (base, shard) = (self.base, self.base.slots.shard());
        self.is_misrouted |= owner::is_misrouted(base, command, args)
            || spans_keyspace(&command.spec) && !owner::is_true(base, &belief(self.slots, shard));
        let work = self.work.entry(shard).or_default();
        work.reads_all |= spans_keyspace(&command.spec);
        // Record no reads in databases that do not exist, because nodes of format 2 cannot decode a database beyond the first 16.
        let exists = |db: Db| db == context.db || usize::from(db.number()) < base.db_count();
        for (db, key) in keys_of(&command.spec, context.db, args).filter(|(db, _)| exists(*db)) {
            work.reads.entry((db, key.to_vec())).or_insert_with(|| {
                self.bytes.0 += key.len() + READ_BYTES;
                self.base.version_as_of(db, key, self.time)
            });
        }
        self.staged.overlay.run(command, args, context)
    }

    /// The recorded reply to the next call, if an earlier step made it.
    fn replay(
        &mut self,
        command: &Command,
        args: &[&[u8]],
    ) -> Result<Option<Reply<'static>>, Stop> {
        if self.replayed.is_empty() {
            return Ok(None);
        }
        let bytes = &mut self.replayed;
        let steps = number(bytes)
            .filter(|hash| *hash == hash_of(command, args))
            .and_then(|_| number(bytes));
        self.steps += steps.ok_or(Stop::Diverged)?;
        let start = *bytes;
        let reply = wire::decode(bytes).map_err(|_| Stop::Diverged)?;
        if let Some(ahead) = &mut self.ahead {
            ahead.learn(command, &start[..start.len() - bytes.len()]);
        }
        Ok(Some(reply))
    }

    fn note(
        &mut self,
        command: &Command,
        args: &[&[u8]],
        steps: u64,
        reply: &Reply<'_>,
    ) -> Result<(), Stop> {
        let reply_bytes = reply.size_bytes();
        check_carried(self.base, reply_bytes)?;
        // One copy goes to the record, and one to the caller.
        self.staged.overlay.reserve(2 * reply_bytes)?;
        varint::put(&mut self.record, hash_of(command, args));
        varint::put(&mut self.record, steps);
        wire::encode(reply, &mut self.record);
        self.steps += steps;
        self.calls += u64::from(!self.ahead.as_ref().is_some_and(Ahead::is_guessing));
        check_carried(
            self.base,
            self.bytes.0.max(self.bytes.1 + self.record.len()),
        )
    }
}

fn hash_of(command: &Command, args: &[&[u8]]) -> u64 {
    let hash = |seed, arg: &&[u8]| xxhash_rust::xxh3::xxh3_64_with_seed(arg, seed);
    args[1..].iter().fold(command.id.0.into(), hash) >> 36
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_may_be_retried_if_only_other_requests_keep_it_from_fitting() {
        let state = ShardState::new(1);
        state.set_free_memory(200 << 20);
        state.set_busy_memory(200 << 20);
        assert_eq!(
            [50, 51, 101, 193].map(|mib| check_carried(&state, mib << 20).err()),
            [
                None,
                Some(Stop::NoSpare),
                Some(Stop::NoMemory),
                Some(Stop::TooLarge)
            ]
        );
    }
}
