//! Speculation: runs a command that spans shards on one shard after another, as a read.
//!
//! The command is a function of the replies to its single-shard calls. A step answers the earlier calls from a record, executes
//! further ones on an `Overlay` while they are for this shard, and stops at the first one for another shard. So operations go to
//! the data, and no shard keeps anything between steps.

use std::collections::{BTreeMap, VecDeque};

use base::{Db, ShardId, SlotMap, Timestamp, varint};
use keyspace::{Keyspace, ShardState};

use super::overlay::Overlay;
use super::protocol::{MALFORMED, number, time};
use super::work::{self, Work};
use super::{
    Halt, Scan, belief, decode, flows, keys_of, merge, owner, parts_of, route, runs_script,
    spans_keyspace,
};
use crate::argument::owned;
use crate::spec::{Flags, Reach, Role, Spec};
use crate::split::Split;
use crate::work::Meter;
use crate::{
    Command, CommandId, Handler, ReadContext, Reply, WriteContext, geo, scripts, transient, wire,
};

/// The limit of a transaction's commands, and of the replies that one command's speculation records.
pub const BYTES_MAX: usize = 192 << 20;
/// What a key that was read takes beside its name.
const READ_BYTES: usize = 64;

/// The memory that a step may use for copies and new values: what the node has free, within these bounds.
pub(crate) fn memory_limit(keyspace: &Keyspace) -> usize {
    keyspace.free_memory().clamp(64 << 20, 1 << 30)
}

/// The size of the commands and replies that steps may pass on. A node holds several copies of them.
fn carried_limit(keyspace: &Keyspace) -> usize {
    (keyspace.free_memory() / 4).max(32 << 20)
}

/// Takes a [`Step`] and returns its [`Progress`].
pub static STEP: Command = Command {
    id: CommandId(430),
    spec: Spec {
        name: "step",
        arity: 2,
        flags: Flags::READONLY,
        reach: Reach::Of(|args, state, _| effort(args[1], state).unwrap_or(0)),
        ..Spec::EMPTY
    },
    handler: Handler::Read(|state, args, context| {
        Step::decode(args[1])
            .and_then(|step| step.run(state, context))
            .unwrap_or(MALFORMED)
    }),
};

/// As [`Step::slots`]: the shard takes its own map, because the caller checks ownership itself.
pub const OWN_SLOTS: &[u8] = &[0];

/// The argument of [`STEP`].
pub struct Step<'a> {
    /// The time of the transaction. Without one, the shard's.
    pub time: Option<Timestamp>,
    /// The shard's time counts as this one if it is earlier.
    pub not_before: Timestamp,
    /// The seed of the transaction.
    pub seed: u64,
    /// The transaction's commands on this shard so far, in their log encoding.
    pub ops: &'a [u8],
    /// The command to run on. If it is empty, the step returns the replies to `ops` instead.
    pub call: &'a [u8],
    /// The [`Progress::record`]s of its earlier steps.
    pub record: &'a [u8],
    /// The script that an EVALSHA names, once it is known.
    pub script: &'a [u8],
    /// A client monitors the calls of scripts.
    pub shows_calls: bool,
    /// The cluster has [`CopiedClaimOrder`](base::Feature::CopiedClaimOrder). A step runs between entries, where its shard
    /// does not know the format, and must make the same calls as the steps on nodes of an older version.
    pub copies_claim_order: bool,
    /// The coordinator's encoded slot map, by which all steps route their calls; empty while no slot has moved.
    pub slots: &'a [u8],
}

/// The result of a step.
pub struct Progress {
    /// The time at which it ran.
    pub time: Timestamp,
    /// The shard's own time.
    pub now: Timestamp,
    /// The commands that it staged and the keys that it read.
    pub work: BTreeMap<ShardId, Work>,
    /// Its further calls: for each a hash of the call, the steps that a script pays, and the reply.
    pub record: Vec<u8>,
    /// The script that an EVALSHA names, if the step looked it up.
    pub script: Vec<u8>,
    /// The [trace](crate::Traced) of a script that this step has finished.
    pub trace: Vec<u8>,
    /// The step read only keys of its shard that are neither locked nor about to expire. If it is the only one, its reply stands.
    pub is_valid: bool,
    /// A budget has ended the script: what its earlier steps staged must be dropped before `work` is added.
    pub is_rolled_back: bool,
    /// The command's reply, or why there is none yet.
    pub outcome: Result<Reply<'static>, Stop>,
}

/// Why a step ended before its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The next call is for that shard.
    Next(ShardId),
    /// This shard has not cached the script.
    NoScript,
    /// A script made another call than in an earlier step, as after a change of its library.
    Diverged,
    /// The commands or the record exceed [`BYTES_MAX`].
    TooLarge,
    /// The copies and new values take too much memory.
    NoMemory,
}

impl Work {
    /// The commands, for [`Step::ops`].
    pub fn ops(&self) -> &[u8] {
        &self.ops
    }
}

impl<'a> Step<'a> {
    /// The time or 0, `not_before`, the seed and flags as varints, then the other fields behind their lengths. The flags are 1
    /// for `shows_calls` and 2 for `copies_claim_order`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.time.map_or(0, Timestamp::millis));
        varint::put(&mut out, self.not_before.millis());
        varint::put(&mut out, self.seed);
        let flags = u64::from(self.shows_calls) | u64::from(self.copies_claim_order) << 1;
        varint::put(&mut out, flags);
        for part in [self.ops, self.call, self.record, self.script, self.slots] {
            varint::put_bytes(&mut out, part);
        }
        out
    }

    fn decode(mut bytes: &'a [u8]) -> Option<Step<'a>> {
        let time = Some(time(&mut bytes)?).filter(|time| *time != Timestamp::ZERO);
        let (not_before, seed) = (
            Timestamp::from_millis(number(&mut bytes)?),
            number(&mut bytes)?,
        );
        let flags = number(&mut bytes)?;
        let mut part = || varint::take_bytes(&mut bytes).ok();
        Some(Step {
            time,
            not_before,
            seed,
            ops: part()?,
            call: part()?,
            record: part()?,
            script: part()?,
            slots: part()?,
            shows_calls: flags & 1 != 0,
            copies_claim_order: flags & 2 != 0,
        })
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
        let mut run = Speculation {
            base: state,
            slots: slots.as_ref().unwrap_or(state.slots.map()),
            is_misrouted: false,
            overlay: Overlay::new(state, time, memory_limit(state)),
            time,
            seed: self.seed,
            pending: VecDeque::new(),
            position: 0,
            replayed: self.record,
            record: Vec::new(),
            work: BTreeMap::new(),
            steps: 0,
            script: self.script,
            found_script: Vec::new(),
            is_rolled_back: false,
            shows_calls: self.shows_calls,
            copies_claim_order: self.copies_claim_order,
            trace: Vec::new(),
            is_exempt: false,
            bytes: (self.ops.len(), self.record.len()),
        };
        let (mut ops, mut args) = (self.ops, Vec::new());
        while !ops.is_empty() {
            let (command, db) = decode(&mut ops, &mut args)?;
            run.defer(command, db, &args);
        }
        let outcome = match decode(&mut { self.call }, &mut args) {
            None => run.catch_up(Some(super::replies::limit(self.ops))),
            Some((command, db)) if runs_script(&command.spec) => {
                scripts::speculate(&mut run, command, db, &args)
            }
            Some((command, db)) => {
                run.is_exempt = !command.spec.flags.contains(Flags::DENYOOM);
                run.call(command, db, &args)
            }
        };
        if run.is_misrouted {
            return Some(Halt::Moved(state.slots.map().clone()).reply());
        }
        // The transaction ends here, so that no conflict has the script run again.
        if run.is_rolled_back && outcome.as_ref().is_ok_and(scripts::watch::is_interrupted) {
            return outcome.ok();
        }
        if matches!(outcome, Err(Stop::TooLarge | Stop::NoMemory)) {
            run.work.clear();
            run.record.clear();
        }
        let mut head = Vec::new();
        let stop = match outcome {
            Ok(_) => 0,
            Err(Stop::NoScript) => 1,
            Err(Stop::Diverged) => 2,
            Err(Stop::TooLarge) => 3,
            Err(Stop::NoMemory) => 4,
            Err(Stop::Next(shard)) => 5 + u64::from(shard.0),
        };
        let is_valid = run.work.iter().all(|(shard, work)| {
            let is_settled = |(db, key): &(Db, Vec<u8>)| !state.expires_by(*db, key, context.now);
            *shard == state.slots.shard()
                && state.locks.is_unused(&work.claim())
                && work.reads.keys().all(is_settled)
        });
        let flags = u64::from(is_valid) | u64::from(run.is_rolled_back) << 1;
        for number in [time.millis(), context.now.millis(), flags, stop] {
            varint::put(&mut head, number);
        }
        for (shard, work) in &run.work {
            varint::put(&mut head, shard.0.into());
            work.encode(&mut head);
        }
        Some(Reply::Array(vec![
            owned(head),
            owned(run.record),
            owned(run.found_script),
            owned(run.trace),
            outcome.unwrap_or(Reply::Null),
        ]))
    }
}

impl Progress {
    /// Reads the reply to [`STEP`].
    ///
    /// # Errors
    /// The error for the client.
    pub fn of(reply: Reply<'static>) -> Result<Progress, Reply<'static>> {
        match reply {
            Reply::Array(parts) => Progress::of_parts(parts).ok_or(MALFORMED),
            refusal => Err(refusal),
        }
    }

    fn of_parts(parts: Vec<Reply<'static>>) -> Option<Progress> {
        let [
            Reply::Bulk(head),
            Reply::Bulk(record),
            Reply::Bulk(script),
            Reply::Bulk(trace),
            reply,
        ] = <[_; 5]>::try_from(parts).ok()?
        else {
            return None;
        };
        let head = &mut &head[..];
        let (time, now, flags) = (time(head)?, time(head)?, number(head)?);
        let outcome = match number(head)? {
            0 => Ok(reply),
            1 => Err(Stop::NoScript),
            2 => Err(Stop::Diverged),
            3 => Err(Stop::TooLarge),
            4 => Err(Stop::NoMemory),
            next => Err(Stop::Next(ShardId((next - 5).try_into().ok()?))),
        };
        let mut work = BTreeMap::new();
        while !head.is_empty() {
            work.insert(ShardId(number(head)?.try_into().ok()?), Work::decode(head)?);
        }
        Some(Progress {
            time,
            now,
            work,
            record: record.into_owned(),
            script: script.into_owned(),
            is_valid: flags & 1 != 0,
            is_rolled_back: flags & 2 != 0,
            trace: trace.into_owned(),
            outcome,
        })
    }
}

/// The [`effort`](crate::effort) of a call of [`STEP`].
fn effort(bytes: &[u8], state: &ShardState) -> Option<usize> {
    let (step, mut args) = (Step::decode(bytes)?, Vec::new());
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
    pub(super) context: WriteContext,
}

impl Pending {
    pub(super) fn new(command: &'static Command, args: &[&[u8]], context: WriteContext) -> Pending {
        let args = args.iter().map(|arg| arg.to_vec()).collect();
        Pending {
            command,
            args,
            context,
        }
    }

    pub(super) fn args(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }
}

/// One step in progress.
pub(crate) struct Speculation<'k> {
    pub(crate) base: &'k ShardState,
    pub(crate) slots: &'k SlotMap,
    /// A call has used slots that this shard does not own.
    is_misrouted: bool,
    pub(super) overlay: Overlay<'k>,
    pub(crate) time: Timestamp,
    pub(crate) seed: u64,
    /// Staged commands run only if a later call may depend on them, because writing to a collection copies a part of it.
    pending: VecDeque<Pending>,
    /// The number of commands staged on this shard.
    position: usize,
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
    /// See [`Progress::trace`].
    pub(crate) trace: Vec<u8>,
    /// The writes that are staged from now on run on a full shard too, as the command would on one shard.
    pub(crate) is_exempt: bool,
    /// The size of the known commands and read keys, and that of the earlier steps' record.
    bytes: (usize, usize),
}

impl Speculation<'_> {
    /// Whether no earlier step has made a call; to be asked before the first one.
    pub(crate) fn is_first(&self) -> bool {
        self.replayed.is_empty()
    }

    /// Whether an earlier command of the transaction may have changed the script cache; to be asked before the first call.
    pub(crate) fn follows_script_command(&self) -> bool {
        self.pending
            .iter()
            .any(|pending| pending.command.spec.role == Role::ScriptCache)
    }

    /// It grows with every call that is not answered from the record.
    pub(crate) fn recorded_bytes(&self) -> usize {
        self.record.len()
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
        Ok(merge(gather, replies, self.seed))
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
            return Err(Stop::Next(shard));
        }
        if self.depends_on_pending(command, args) {
            self.catch_up(None)?;
        }
        let meter = Meter::start();
        let reply = self.execute(
            command,
            args,
            work::context(db, self.time, self.seed, self.position),
        )?;
        if command.handler.is_write() {
            self.push(shard, command, db, args);
            self.position += 1;
        }
        self.note(command, args, meter.steps(), &reply)?;
        Ok(reply)
    }

    /// Adds a write whose reply does not matter, without going to its shard.
    pub(crate) fn stage(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Result<(), Stop> {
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
        let context = work::context(db, self.time, self.seed, self.position);
        self.pending.push_back(Pending::new(command, args, context));
        self.position += 1;
    }

    fn depends_on_pending(&self, command: &Command, args: &[&[u8]]) -> bool {
        let is_named = |arg: &Vec<u8>| command.spec.key_positions(args).any(|key| args[key] == arg);
        // A value that equals a key only makes the commands run early.
        let matters = |pending: &Pending| {
            spans_keyspace(&pending.command.spec) || pending.args.iter().any(is_named)
        };
        spans_keyspace(&command.spec)
            || self.pending.len() > 64
            || args.len() > 64
            || self.pending.iter().any(matters)
    }

    /// Runs the pending writes, and the reads too if there is a limit for their replies.
    fn catch_up(&mut self, reply_limit: Option<usize>) -> Result<Reply<'static>, Stop> {
        let (mut replies, mut bytes) = (Vec::new(), 0);
        let mut memory_bytes = 0;
        while let Some(pending) = self.pending.pop_front() {
            if reply_limit.is_some_and(|limit| bytes > limit) {
                return Err(Stop::TooLarge);
            }
            if !transient::fits(self.base, memory_bytes) {
                return Err(Stop::NoMemory);
            }
            if reply_limit.is_some() || pending.command.handler.is_write() {
                let reply = self.execute(pending.command, &pending.args(), pending.context)?;
                if reply_limit.is_some() {
                    bytes += reply.size_bytes();
                    memory_bytes += reply.memory_bytes();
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
        for (db, key) in keys_of(&command.spec, context.db, args) {
            work.reads.entry((db, key.to_vec())).or_insert_with(|| {
                self.bytes.0 += key.len() + READ_BYTES;
                self.base.version_as_of(db, key, self.time)
            });
        }
        self.overlay.run(command, args, context)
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
        wire::decode(bytes).map(Some).map_err(|_| Stop::Diverged)
    }

    fn note(
        &mut self,
        command: &Command,
        args: &[&[u8]],
        steps: u64,
        reply: &Reply<'_>,
    ) -> Result<(), Stop> {
        let limit = carried_limit(self.base);
        // Before it is copied.
        if (limit..BYTES_MAX).contains(&reply.size_bytes()) {
            return Err(Stop::NoMemory);
        }
        varint::put(&mut self.record, hash_of(command, args));
        varint::put(&mut self.record, steps);
        wire::encode(reply, &mut self.record);
        self.steps += steps;
        match self.bytes.0.max(self.bytes.1 + self.record.len()) {
            bytes if bytes > BYTES_MAX => Err(Stop::TooLarge),
            bytes if bytes > limit => Err(Stop::NoMemory),
            _ => Ok(()),
        }
    }
}

fn hash_of(command: &Command, args: &[&[u8]]) -> u64 {
    let hash = |seed, arg: &&[u8]| xxhash_rust::xxh3::xxh3_64_with_seed(arg, seed);
    args[1..].iter().fold(command.id.0.into(), hash) >> 36
}
