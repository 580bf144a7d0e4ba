//! Speculation: runs a command that spans shards on one shard after another, as a read.
//!
//! The command is a function of the replies to its single-shard calls. A step answers the earlier calls from a record, executes
//! further ones on an `Overlay` while they are for this shard, and stops at the first one for another shard. So operations go to
//! the data, and no shard needs to keep anything between steps.
//!
//! That alone takes quadratic time. From format 3 on, the other [`Mode`]s make it linear, and save most round trips. See ADR 41.

mod ahead;
mod bulk;
mod kept;
mod messages;
mod script;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::spare::Reservation;
use base::{Db, Feature, Rng, ShardId, SlotMap, Timestamp, varint};
use command::estimate::transient;
use command::spec::{runs_script, spans_keyspace};
use command::split::{Gather, Split};
use command::{
    Command, Flags, Halt, Handler, Meter, Reach, ReadContext, Reply, Role, Scripting, Spec,
    WriteContext,
};
use datatypes::geo;
use keyspace::{Keyspace, ShardState};

use self::ahead::Ahead;
use super::overlay::Overlay;
use super::protocol::{MALFORMED, number};
use super::work::{self, READ_BYTES, Work};
use super::{Scan, belief, decode, flows, keys_of, merge, owner, parts_of, route};
use crate::scripts;
use crate::scripts::speculation::Manner;
use crate::wire;

pub use self::ahead::put_forecast;
pub use self::messages::{Mode, OWN_SLOTS, Progress, Step, Stop};

/// The limit of a transaction's commands, and of the replies that one command's speculation records.
pub const BYTES_MAX: usize = 192 << 20;

/// Steps may pass on this much even on a full node.
const CARRIED_BYTES: usize = 32 << 20;

/// The error for a command that exceeds [`BYTES_MAX`].
pub const MOVES_TOO_MUCH: Reply<'static> = Reply::refusal(
    "ERR the command moves more than 192 MiB between shards; nothing was written; split it up, or give its keys one {tag}",
);

/// The memory that a step may use for copies and new values: what the idle node has free, within these bounds.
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
    loads: command::Loads::Unknown,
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

/// Whether a read can run again after a miss. A step that continues a kept state has used that up.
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
    /// The seed for the script that follows so many commands of this step.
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
        let place = Place {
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
        let begin = || Speculation::new(self, place, Staged::new(place), self.record, self.script);
        let progress = match self.mode {
            Mode::Alone => {
                let mut run = begin()?;
                let outcome = match self.call {
                    [] => run.catch_up(Some(super::replies::limit(self.ops))),
                    mut call => run.command(&mut call)?,
                };
                run.finish(outcome)
            }
            Mode::Keep(token) => kept::run(self, place, token)?,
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

/// Where and when a step runs.
#[derive(Clone, Copy)]
struct Place<'k> {
    state: &'k ShardState,
    slots: &'k SlotMap,
    /// See [`Progress::time`].
    time: Timestamp,
    /// See [`Progress::now`].
    now: Timestamp,
    random: u64,
    meter: &'k Meter,
    scripting: &'k Scripting<'k>,
}

/// The progress of a step, or the reply that takes its place.
type Finished = Result<Progress, Reply<'static>>;

/// The [`effort`](command::estimate::reach::effort) of a call of [`STEP`].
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
    /// They run only if a later call may depend on them, because writing to a collection copies a part of it.
    pending: VecDeque<Pending>,
    /// Their number.
    position: usize,
    /// Their size, as far as earlier steps have staged them.
    size_bytes: usize,
    /// One of them may have changed the script cache.
    has_script_command: bool,
}

impl<'k> Staged<&'k ShardState> {
    fn new(place: Place<'k>) -> Self {
        Staged {
            overlay: Overlay::new(place.state, place.time, memory_limit(place.state)),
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
    /// See [`Progress::now`].
    now: Timestamp,
    pub(crate) seed: u64,
    /// The seed for scripts, which no commit repeats. Each command has its own.
    pub(crate) command_seed: u64,
    /// For reads that pick at random. Later steps take their replies from the record.
    picks: Rng,
    /// Present in [`Mode::RunAhead`].
    ahead: Option<Ahead<'k>>,
    /// How a script runs in this step.
    pub(crate) manner: Manner,
    /// The script that has stopped in this step, for the next one.
    stopped: Option<Box<script::Stopped>>,
    /// See [`Progress::calls`].
    calls: u64,
    /// The recorded calls that have not been repeated yet.
    replayed: &'k [u8],
    record: Vec<u8>,
    work: BTreeMap<ShardId, Work>,
    /// The work of the calls so far, in steps of a script.
    pub(crate) steps: u64,
    /// See [`Step::script`].
    pub(crate) script: &'k [u8],
    /// See [`Progress::script`].
    pub(crate) found_script: Vec<u8>,
    is_rolled_back: bool,
    /// See [`Step::shows_calls`].
    pub(crate) shows_calls: bool,
    /// See [`Step::copies_claim_order`].
    pub(super) copies_claim_order: bool,
    /// See [`Step::copies_parts`].
    pub(super) copies_parts: bool,
    /// See [`Progress::trace`].
    pub(crate) trace: Vec<u8>,
    /// The writes that are staged from now on run on a full shard too, as the command would on one shard.
    pub(crate) is_exempt: bool,
    /// The size of the known commands and read keys, and that of the earlier steps' record.
    bytes: (usize, usize),
}

impl<'k> Speculation<'k> {
    /// Adds the commands of the step to those that are staged.
    fn new(
        step: &Step<'_>,
        place: Place<'k>,
        mut staged: Staged<&'k ShardState>,
        record: &'k [u8],
        script: &'k [u8],
    ) -> Option<Speculation<'k>> {
        staged.size_bytes += step.ops.len();
        staged.overlay.now = place.now;
        staged.overlay.reserved = Some(Reservation::default());
        if !step.has_extensions {
            staged.overlay.format = Feature::LinearSpeculation.first_format();
        }
        let mut run = Speculation {
            base: place.state,
            slots: place.slots,
            meter: place.meter,
            scripting: place.scripting,
            is_misrouted: false,
            bytes: (staged.size_bytes, record.len()),
            staged,
            time: place.time,
            now: place.now,
            seed: step.seed,
            command_seed: step.command_seed(0),
            picks: Rng::of(step.seed, place.random),
            ahead: None,
            manner: Manner::Plain,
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

    /// Takes what has been done so far.
    fn finish(&mut self, outcome: Result<Reply<'static>, Stop>) -> Finished {
        let state = self.base;
        if self.is_misrouted {
            return Err(Halt::Moved(state.slots.map().clone()).reply());
        }
        let outcome = match outcome {
            // The transaction ends here, so that no conflict has the script run again.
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

    /// Whether the step runs commands whose first key may be on another shard.
    pub(crate) fn runs_ahead(&self) -> bool {
        self.ahead.is_some()
    }

    /// Whether an earlier command of the transaction may have changed the script cache.
    pub(crate) fn follows_script_command(&self) -> bool {
        self.staged.has_script_command
    }

    /// How far the command has come in its record, with the part that this step has added.
    pub(crate) fn record_offset(&self) -> usize {
        self.bytes.1 - self.replayed.len() + self.record.len()
    }

    /// It grows with every call that is neither answered from the record nor follows a guess.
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
        // Nodes of format 2, which copies no parts, expect the call as it was made.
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
        // The choice among random keys must vary, yet be the same when the call is repeated. Format 2 always makes the same one.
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

    /// That of the next call on this shard. A write gets the same one at the commit.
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
        // A forecast holds only if it has seen all writes.
        if self.ahead.is_some() && shard != self.base.slots.shard() {
            return self.call_at(shard, command, db, args).map(drop);
        }
        if self.replay(command, args)?.is_none() {
            self.stage_unrecorded(shard, command, db, args);
            self.note(command, args, 0, &Reply::Ok)?;
        }
        Ok(())
    }

    /// The same for a write that later steps do not come to again.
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

    /// Where a script's messages are staged: on shard 0, which orders them, or in format 2 with its `first` key.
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
        // A value that equals a key only makes the commands run early.
        let matters = |pending: &Pending| {
            spans_keyspace(&pending.command.spec) || pending.args.iter().any(is_named)
        };
        spans_keyspace(&command.spec)
            || self.staged.pending.len() > 64
            || args.len() > 64
            || self.staged.pending.iter().any(matters)
    }

    /// Runs the pending writes, and the reads too if there is a limit for their replies.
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
                    // Each is copied on its way to the client.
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
        // Nodes of format 2 cannot decode a read in an extra database.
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
