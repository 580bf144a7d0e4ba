//! Transactions: the logged form of MULTI and WATCH.
//!
//! Clients never call the two commands here; sessions build them. [`WATCH`] reads the versions of keys. [`EXEC`] is a whole transaction in
//! one command: the watched keys with their versions, and the queued commands, each with its database. So a transaction is in one entry of
//! the log, runs with exclusive access to the keyspace, and is forwarded and answered like any other command, including with `UNCERTAIN`.
//! Its arguments are:
//!
//! | argument | for each key or command |
//! | --- | --- |
//! | watched keys | the database u8, what `encode_version` writes, varint length of the key, key |
//! | commands | as [`crate::log`] writes it |
//!
//! A command that fails undoes none of the others, as in Redis. From format 3 on, the reply of a command that has run is never dropped: if
//! the replies grow too large, the later commands fail instead. From format 5 on, a transaction is rolled back if one of its commands
//! [exceeds a limit](exceeded).
//!
//! *Pinned* has two uses here. A pinned read is one that all replicas run. A pinned undo log stays open across all commands, so that they
//! can be rolled back together.

mod bound;

use base::{Db, Feature, Format, field, varint};
use command_spec::apply::{self, apply_if_full};
use command_spec::argument::Outcome;
use command_spec::codec::LogError;
use command_spec::estimate::{cost, growth, transient};
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::{LEAST_BYTES, NO_MEMORY};
use command_spec::spec::{Decode, runs_script};
use command_spec::split::Split;
use command_spec::{
    Applied, Command, CommandId, Cost, Flags, Growth, Halt, Handler, KeyFlags, KeySpec, Loads,
    NoOp, Reach, ReadContext, Reply, Returns, Spec, Traits, WriteContext, reads,
};
use keyspace::{Discarded, Keyspace, ShardState, Version};

use self::bound::Bound;
use crate::cold::{self, Run, Sequence};
use crate::exceeded::{self, is_exceeded};
use crate::pinned;
use crate::scripts;
use crate::table;

/// Returns an array with the version of each key, for [`Watched::push`].
pub static WATCH: Command = Spec {
    name: "watch",
    arity: -2,
    flags: Flags::READONLY,
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
    reach: Reach::Small,
    loads: Loads::Nothing,
    traits: Traits::SPLIT_IN_TRANSACTION,
    ..Spec::EMPTY
}
.command(500, reads!(watch));

/// Runs a transaction. Returns an array of its replies, or the null array if a watched key has changed.
pub static EXEC: Command = Spec {
    name: "exec",
    arity: 3,
    flags: Flags::WRITE,
    cost: Cost::Of(|args, state, _| cost::of_transaction(args[2], state, DECODE)),
    growth: Growth::Of(|args, keyspace| growth::of_transaction(keyspace, args[2], DECODE)),
    loads: Loads::Of(|args, state, _| Sequence::new(state, Run::Now).warm(args[2], DECODE)),
    returns: Returns::Data,
    queued: Some(DECODE),
    no_op: |args| only_reads_keys(args).then_some(NoOp::Reads),
    ..Spec::EMPTY
}
.command(501, Handler::Flush(exec));

const DECODE: Decode = |bytes, args| table::decode_listed(bytes, args).ok();

/// The replies to a transaction's writes may exceed the data that it has removed or replaced by this much.
const REPLY_BYTES: usize = 192 << 20;

/// The reply to a command that was not run, because earlier ones have exceeded a limit.
pub const NOT_RUN: Reply<'static> = Reply::refusal(
    "ERR not executed: the commands before it or their replies are too large; ask for less at once",
);

/// Limits the replies to the reads of a request that lie among its writes. Only the replica that answers the client runs those reads, and
/// they cannot be retried.
///
/// A later write may remove the data that such a read returns. So the limit lets a request read all data of the shard, if the node has the
/// memory.
#[derive(Default)]
pub struct ReadBudget {
    used_bytes: usize,
    /// The size of the replies and of the shard's data at the first read beyond `FREE_BYTES`.
    start: Option<(usize, usize)>,
    /// The memory of the replies.
    memory_bytes: usize,
}

impl ReadBudget {
    /// Replies up to this total size are always allowed.
    const FREE_BYTES: usize = 256 << 20;

    /// The memory of the replies so far.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Counts the reply to a read.
    pub fn spend(&mut self, reply: &Reply<'_>) {
        self.used_bytes += reply.logged_bytes();
        self.memory_bytes += reply.memory_bytes();
    }

    /// Whether the next read must return [`NOT_RUN`]. This differs between replicas, so no write may depend on it.
    pub fn is_spent(&mut self, keyspace: &Keyspace) -> bool {
        if self.memory_bytes > LEAST_BYTES
            && keyspace.format().has(Feature::ResultBudgets)
            && self.memory_bytes > transient::last_resort_bytes(keyspace)
        {
            return true;
        }
        if self.used_bytes < Self::FREE_BYTES {
            return false;
        }
        let now = (self.used_bytes, keyspace.data_bytes());
        let start = *self.start.get_or_insert(now);
        let removed = start.1.saturating_sub(now.1);
        // Replies are copied before they reach the client, hence only a third of the free memory.
        now.0 - start.0 > start.1.min(keyspace.free_memory() / 3 + removed)
    }
}

/// Before format 3, replies are omitted once the earlier ones reach this size.
const FORMAT2_REPLY_BYTES: usize = 128 << 20;

const TOO_MUCH: Reply<'static> = Reply::refusal(
    "ERR the command was run, but the replies of the transaction exceed 128 MiB, so this one is left out",
);

const FULL: Reply<'static> = Reply::refusal(
    "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.",
);

const TOO_LARGE: Reply<'static> = Reply::refusal(
    "EXECABORT Transaction discarded because of: OOM the replies to its commands need more memory than is free; ask for less at once",
);

/// The keys that a session has watched, with their versions at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watched {
    bytes: Vec<u8>,
    len: usize,
}

impl Watched {
    /// Whether no key is watched.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many keys are watched; one that was watched twice counts twice.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The size of the encoded keys.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The first argument of [`EXEC`].
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Adds `keys` with the versions in `reply`, the reply of [`WATCH`]. Returns false if the reply has another form.
    pub fn push(&mut self, db: Db, keys: &[Vec<u8>], reply: &Reply<'_>) -> bool {
        let Reply::Array(versions) = reply else {
            return false;
        };
        if versions.len() != keys.len() {
            return false;
        }
        for (key, version) in keys.iter().zip(versions) {
            let Reply::Bulk(version) = version else {
                return false;
            };
            self.bytes.push(db.number());
            self.bytes.extend_from_slice(version);
            varint::put(&mut self.bytes, key.len() as u64);
            self.bytes.extend_from_slice(key);
            self.len += 1;
        }
        true
    }
}

/// Appends a version: 1 and a u32 for a present key, 0 and a u64 for an absent one; little-endian.
fn encode_version(version: Version, out: &mut Vec<u8>) {
    match version {
        Version::Present(version) => {
            out.push(1);
            out.extend_from_slice(&version.to_le_bytes());
        }
        Version::Absent(since) => {
            out.push(0);
            out.extend_from_slice(&since.to_le_bytes());
        }
    }
}

/// Appends a watched key.
pub(crate) fn put_watched(out: &mut Vec<u8>, db: Db, version: Version, key: &[u8]) {
    out.push(db.number());
    encode_version(version, out);
    varint::put_bytes(out, key);
}

/// The keys in the first argument of [`EXEC`].
pub fn watched(mut bytes: &[u8]) -> impl Iterator<Item = (Db, Version, &[u8])> {
    std::iter::from_fn(move || take_watched(&mut bytes).ok())
}

/// Takes a watched key from the front.
fn take_watched<'a>(bytes: &mut &'a [u8]) -> Result<(Db, Version, &'a [u8]), LogError> {
    let [db, tag] = take(bytes)?;
    let db = Db::new(db);
    let version = match tag {
        0 => Version::Absent(u64::from_le_bytes(take(bytes)?)),
        1 => Version::Present(u32::from_le_bytes(take(bytes)?)),
        _ => return Err(LogError::Malformed),
    };
    Ok((db, version, varint::take_bytes(bytes)?))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], LogError> {
    field::take(bytes).ok_or(LogError::Truncated)
}

/// Checks that the arguments of [`EXEC`] can be decoded.
pub(crate) fn check(args: &[&[u8]]) -> Result<(), LogError> {
    let (mut watched, mut commands) = (args[1], args[2]);
    while !watched.is_empty() {
        take_watched(&mut watched)?;
    }
    let mut args = Vec::new();
    while !commands.is_empty() {
        table::decode_listed(&mut commands, &mut args)?;
    }
    Ok(())
}

/// Whether the command only reads the keys that it names, and is not a script.
#[inline]
pub fn reads_named_keys(command: &Command) -> bool {
    let spec = &command.spec;
    matches!(command.handler, Handler::Read(_))
        && matches!(spec.split, Split::Never | Split::ByKey(_))
        && !spec.keys.is_empty()
        && !runs_script(spec)
        && command.id != WATCH.id
}

/// Whether a transaction of these arguments watches nothing, and each of its commands reads the keys that it names.
fn only_reads_keys(args: &[&[u8]]) -> bool {
    let (mut commands, mut call) = (args[2], Vec::new());
    // Most transactions begin with a write, which its id alone reveals.
    let is_plain = |mut next: &[u8]| {
        let id = varint::take(&mut next)
            .ok()
            .and_then(|it| it.try_into().ok());
        (id.and_then(|id| table::by_id(CommandId(id)))).is_some_and(reads_named_keys)
    };
    while is_plain(commands) {
        if table::decode_listed(&mut commands, &mut call).is_err() {
            return false;
        }
    }
    args[1].is_empty() && commands.is_empty() && !args[2].is_empty()
}

/// The first key of a transaction, for prefetching.
pub fn first_key<'a>(args: &[&'a [u8]]) -> Option<(Db, &'a [u8])> {
    let (mut commands, mut call) = (*args.get(2)?, Vec::new());
    let (command, db) = table::decode_listed(&mut commands, &mut call).ok()?;
    let key = call.get(command.spec.likely_key()?)?;
    Some((db, key))
}

fn watch<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let version = |key: &&[u8]| {
        let mut bytes = Vec::with_capacity(9);
        encode_version(keyspace.watch(context.db, key, context.now), &mut bytes);
        Reply::Bulk(bytes.into())
    };
    Ok(Reply::Array(args[1..].iter().map(version).collect()))
}

/// Whether a full shard refuses one of the commands, and therefore the whole transaction.
fn has_refused_command(keyspace: &Keyspace, mut commands: &[u8]) -> bool {
    let mut args = Vec::new();
    while !commands.is_empty() {
        let (command, _) = table::decode_listed(&mut commands, &mut args)
            .unwrap_or_else(|error| undecodable(error));
        if apply::is_refused(keyspace, command) {
            return true;
        }
    }
    false
}

/// The encoded length of the commands after the last write; `None` without a write.
fn bytes_after_writes(mut commands: &[u8]) -> Option<usize> {
    let (mut args, mut behind) = (Vec::new(), None);
    while let Ok((command, _)) = table::decode_listed(&mut commands, &mut args) {
        if command.handler.is_write() {
            behind = Some(commands.len());
        }
    }
    behind
}

fn exec(state: &mut ShardState, args: &[&[u8]], context: WriteContext) -> Applied {
    run_all(
        state,
        args,
        context,
        Some(&mut ReadBudget::default()),
        false,
    )
    .applied
}

/// Panics: a committed transaction must run, or the replicas would diverge.
#[cold]
fn undecodable(error: LogError) -> ! {
    panic!("a transaction of the log cannot be run: {error}")
}

/// The result of a transaction. Except for the replies to its reads, it is the same on all replicas.
pub struct Ran {
    /// The transaction's reply and discarded data.
    pub applied: Applied,
    /// The memory of the replies to the commands that all replicas run.
    pub reply_bytes: usize,
    /// How the transaction ended.
    pub end: End,
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// All commands have run, or none has because a watched key has changed or the shard is full (`maxmemory`).
    Done,
    /// A limit was exceeded after a write, and the remaining commands have not run. Before format 5, that counts as done.
    Stopped,
    /// A limit was exceeded. The transaction has no effect once the pinned undo log is rolled back.
    Aborted,
    /// Like `Aborted`, but the transaction must be sent again.
    Halted,
}

impl Ran {
    fn without_effect(reply: Reply<'static>, end: End) -> Ran {
        Ran {
            applied: reply.into(),
            reply_bytes: 0,
            end,
        }
    }

    /// Whether the writes after this transaction in the same log entry must halt: be returned to their sender without running.
    pub fn halts_entry(&self, format: Format) -> bool {
        self.end == End::Halted || self.end != End::Done && format.has(Feature::StoppedPipelines)
    }
}

/// Runs a call of [`EXEC`]. If a [pinned] read is too large, no later command runs.
///
/// `reads` is `None` on a replica that does not answer the client, and the replies to reads are then omitted. `is_bounded` means that
/// [`Bound`] has shown that no command after the first write can exceed a limit, so those commands are not checked.
fn run_all(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    mut reads: Option<&mut ReadBudget>,
    is_bounded: bool,
) -> Ran {
    let (mut watched, mut commands) = (args[1], args[2]);
    while !watched.is_empty() {
        let (db, version, key) =
            take_watched(&mut watched).unwrap_or_else(|error| undecodable(error));
        if !state.is_watched_at(db, key, version) {
            return Ran::without_effect(Reply::NullArray, End::Done);
        }
    }
    if state.is_full() && has_refused_command(state, commands) {
        return match apply::refusal(state) {
            refusal if is_exceeded(&refusal) => {
                Ran::without_effect(exceeded::aborted(&refusal), End::Aborted)
            }
            _ => Ran::without_effect(FULL, End::Done),
        };
    }
    if let Err(refusal) = cold::check_rewrites(state, (commands, DECODE)) {
        return Ran::without_effect(exceeded::aborted(&refusal), End::Aborted);
    }
    let mut all = Collected::new(state.format());
    let write_limit = REPLY_BYTES + commands.len() + state.data_bytes();
    let (mut written, mut memory_bytes, mut after_writes) = (0, 0, None);
    let (mut has_written, mut has_exceeded) = (false, false);
    // One long string can always be read, and does not count against the limit of the other replies.
    let mut long_string_bytes = 0;
    let has_budgets = state.format().has(Feature::ResultBudgets);
    let stops = state.format().has(Feature::StoppedPipelines);
    let pins_all = state.format().has(Feature::LoggedReads);
    // Aborting after a write needs a pinned undo log. The caller that pinned it does the rollback.
    let can_abort = stops && state.is_undo_pinned();
    // An encoded call takes about 16 bytes.
    all.replies.reserve((commands.len() / 16).min(64));
    let mut seed = context.seed;
    let mut args = Vec::new();
    while !commands.is_empty() {
        let (command, db) = table::decode_listed(&mut commands, &mut args)
            .unwrap_or_else(|error| undecodable(error));
        // This increment differs from the one between the commands of an entry, so that no two commands get the same seed.
        seed = seed.wrapping_add(0xd134_2543_de82_ef95);
        let context = WriteContext {
            db,
            seed,
            ..context
        };
        let mut command = command;
        if pins_all && !command.handler.is_write() && runs_script(&command.spec) {
            (command, args) = scripts::guarded::logged(command, &args);
        }
        let is_write = command.handler.is_write();
        let mut is_before_write = || {
            let behind = after_writes.get_or_insert_with(|| bytes_after_writes(commands));
            has_budgets && behind.is_some_and(|behind| behind < commands.len())
        };
        let is_pinned =
            pinned::can_pin(command, &args, state.format()) && (pins_all || is_before_write());
        let mut budget = match (is_write || is_pinned, reads.as_deref_mut()) {
            (true, _) => None,
            (false, None) => continue,
            (false, budget) => budget,
        };
        let is_admitted = is_bounded && has_written && budget.is_none();
        let is_stopped = has_exceeded
            || !is_admitted
                && (written > REPLY_BYTES && written + state.data_bytes() > write_limit
                    || transient::is_exhausted(state, memory_bytes));
        let is_spent = budget.as_mut().is_some_and(|it| it.is_spent(state));
        if (is_stopped || is_spent) && has_budgets {
            let must_run = is_write || is_pinned && pins_all;
            if (!has_written || can_abort) && must_run {
                return all.abort(TOO_LARGE, End::Aborted);
            }
            has_exceeded |= stops && must_run;
            all.push(NOT_RUN.into());
            continue;
        }
        if is_pinned {
            let counted_bytes = if is_admitted { 0 } else { memory_bytes };
            let limit = transient::transaction_limit(state).saturating_sub(counted_bytes);
            let limits = pinned::Limits {
                // A read's reply may exceed the size limit that applies outside a transaction only if a later write may remove its data.
                bytes: match is_before_write() {
                    true => limit,
                    false => limit.min(transient::limit(state)),
                },
                string_bytes: match long_string_bytes {
                    0 => usize::MAX,
                    _ => limit,
                },
            };
            let call = (command, &args[..]);
            let ran = pinned::run(state, call, context.for_read(), limits, reads.is_some());
            has_exceeded = ran.is_err();
            if let Err(refusal) = &ran
                && pins_all
                && (!has_written || can_abort)
            {
                return match *refusal == TOO_MUCH_WORK {
                    true => all.abort(exceeded::aborted(refusal), End::Aborted),
                    false => all.abort(TOO_LARGE, End::Aborted),
                };
            }
            let (reply, bytes) = ran.unwrap_or_else(|refusal| (refusal, 0));
            match bytes > limit {
                true => long_string_bytes = bytes,
                false => memory_bytes += bytes,
            }
            if let Some(budget) = &mut reads {
                budget.spend(&reply);
                all.push(reply.into());
            }
            continue;
        }
        let context = match budget {
            Some(_) => WriteContext {
                meter: context.meter.unlogged(),
                ..context
            },
            None => context,
        };
        let run = |state: &mut ShardState| match is_admitted {
            true => apply::run_handler(state, command, &args, context),
            false => apply_if_full(state, command, &args, context),
        };
        let mut applied = run(state);
        if !is_write && transient::is_refusal(&applied.reply) && is_before_write() {
            applied = transient::read_again(state, run);
        }
        // If scripts have no step limit in this entry, a read-only script returns `Halt::Slow` only when it asks for state that differs
        // between replicas, as with `OBJECT IDLETIME`. The replica that answers the client then reruns it as a plain read.
        if pins_all
            && Halt::of(&applied.reply) == Some(Halt::Slow)
            && context.scripting.slice_steps == 0
            && let Some((read, args)) = scripts::guarded::unlogged(command, &args)
        {
            if let Some(budget) = &mut reads {
                let meter = context.meter.unlogged();
                let applied = match budget.is_spent(state) {
                    true => NOT_RUN.into(),
                    false => apply_if_full(state, read, &args, WriteContext { meter, ..context }),
                };
                budget.spend(&applied.reply);
                all.push(applied);
            }
            continue;
        }
        match budget {
            Some(budget) => budget.spend(&applied.reply),
            None if can_abort && applied.reply.is_halted() => {
                return all.abort(Halt::Slow.reply(), End::Halted);
            }
            None if can_abort && state.is_undo_full() => {
                return all.abort(exceeded::aborted(&NO_MEMORY), End::Aborted);
            }
            None if stops
                && is_exceeded(&applied.reply)
                && (can_abort || !has_written && !runs_script(&command.spec)) =>
            {
                return all.abort(exceeded::aborted(&applied.reply), End::Aborted);
            }
            None => {
                has_exceeded = stops && is_exceeded(&applied.reply);
                has_written = true;
                written += applied.reply.logged_bytes();
                memory_bytes += applied.reply.memory_bytes();
            }
        }
        all.push(applied);
    }
    Ran {
        applied: all.finish(Reply::Array),
        reply_bytes: memory_bytes + long_string_bytes,
        end: if has_exceeded && stops {
            End::Stopped
        } else {
            End::Done
        },
    }
}

/// Runs a call of [`EXEC`] in an entry whose scripts may have a [step limit](command_spec::Scripting::slice_steps). If a script exceeds
/// that limit, or must be rolled back for another reason, the whole transaction is rolled back and returns `Halt::Slow`, so that it is sent
/// again. From format 5 on, it is also rolled back if it is aborted.
pub fn run_sliced(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    reads: Option<&mut ReadBudget>,
    slice_steps: u64,
) -> Ran {
    let (mut commands, mut call) = (args[2], Vec::new());
    let (mut has_script, mut changes_scripts) = (false, false);
    let mut bound = Bound::new(state, commands.len());
    let stops = state.format().has(Feature::StoppedPipelines);
    while let Ok((command, db)) = table::decode_listed(&mut commands, &mut call) {
        bound.add(state, command, db, &call);
        has_script |= cost::is_script(command) || stops && runs_script(&command.spec);
        changes_scripts |=
            !command.spec.subcommands.is_empty() && command.spec.group == "scripting";
    }
    // If the undo log is already pinned, the leader is running this transaction as a trial before logging it, and does any rollback itself.
    let aborts = stops && !state.is_undo_pinned();
    let (needs_undo, has_slice) = (
        has_script || bound.needs_undo,
        has_script && slice_steps > 0,
    );
    if !(needs_undo && aborts || has_slice) {
        return run_all(state, args, context, reads, stops && !needs_undo);
    }
    if changes_scripts && has_slice {
        return Ran::without_effect(Halt::Slow.reply(), End::Halted);
    }
    // The undo log does not cover the script cache and the libraries, so save a copy of them for a rollback.
    let scripts = changes_scripts.then(|| state.scripts.clone());
    // Removing a key changes the version of absent keys, which a rollback alone does not restore. Save those versions, so that a retry of
    // this transaction does not see its watched keys as changed.
    let removals = (!args[1].is_empty()).then(|| state.removals());
    state.pin_undo();
    let scripting = context.scripting.sliced(slice_steps);
    let mut ran = run_all(state, args, context.with(&scripting), reads, false);
    let is_over = aborts && matches!(ran.end, End::Aborted | End::Halted);
    let closed = if is_over || state.wants_rollback() {
        if !is_over {
            (ran.applied.reply, ran.reply_bytes, ran.end) = (Halt::Slow.reply(), 0, End::Halted);
        }
        let closed = state.roll_back_pinned();
        if let Some(removals) = removals {
            state.restore_removals(removals);
        }
        if let Some(scripts) = scripts {
            state.scripts = scripts;
        }
        closed
    } else {
        state.keep_pinned()
    };
    if let Some(closed) = closed {
        ran.applied.discarded.get_or_insert_default().join(closed);
    }
    ran
}

/// The results of a transaction's commands.
pub(crate) struct Collected {
    replies: Vec<Reply<'static>>,
    reply_bytes: usize,
    limit_bytes: usize,
    discarded: Option<Box<Discarded>>,
}

impl Collected {
    pub(crate) fn new(format: Format) -> Collected {
        Collected {
            replies: Vec::new(),
            reply_bytes: 0,
            limit_bytes: match format.lacks(Feature::ResultBudgets) {
                true => FORMAT2_REPLY_BYTES,
                false => usize::MAX,
            },
            discarded: None,
        }
    }

    /// The result of a transaction that has changed nothing, or is to be rolled back.
    fn abort(self, reply: Reply<'static>, end: End) -> Ran {
        let mut ran = Ran::without_effect(reply, end);
        ran.applied.discarded = self.discarded;
        ran
    }

    pub(crate) fn len(&self) -> usize {
        self.replies.len()
    }

    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    #[inline]
    pub(crate) fn push(&mut self, applied: Applied) {
        match (&mut self.discarded, applied.discarded) {
            (Some(all), Some(more)) => all.join(*more),
            (all, more) => *all = all.take().or(more),
        }
        if self.reply_bytes > self.limit_bytes {
            self.replies.push(TOO_MUCH);
        } else {
            self.reply_bytes += applied.reply.size_bytes();
            self.replies.push(applied.reply);
        }
    }

    pub(crate) fn finish(
        self,
        reply: impl FnOnce(Vec<Reply<'static>>) -> Reply<'static>,
    ) -> Applied {
        Applied {
            reply: reply(self.replies),
            discarded: self.discarded,
        }
    }
}

#[cfg(test)]
mod tests {

    use base::Timestamp;
    use command_spec::apply::apply;

    use super::*;
    use crate::log;
    use crate::table::by_name;

    fn keyspace() -> ShardState {
        let mut keyspace = ShardState::new(1);
        keyspace.set_stamp(Timestamp::from_millis(1_000));
        keyspace
    }

    fn queue(calls: &[(u8, &str)]) -> Vec<u8> {
        let mut commands = Vec::new();
        for (db, call) in calls {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            let command = by_name(args[0]).unwrap();
            log::encode(&mut commands, command.id, Db::new(*db), &args[1..]);
        }
        commands
    }

    fn watch_key(keyspace: &ShardState, key: &str) -> Watched {
        let meter = command_spec::Meter::default();
        let context = ReadContext::new(Db::default(), keyspace.stamp(), 0, &meter);
        let reply = watch(keyspace, &[b"watch", key.as_bytes()], context).unwrap();
        let mut watched = Watched::default();
        assert!(watched.push(context.db, &[key.into()], &reply));
        watched
    }

    /// Runs a transaction after a round trip through its log encoding.
    fn run(keyspace: &mut ShardState, watched: &Watched, commands: &[u8]) -> Applied {
        let mut bytes = Vec::new();
        log::encode(
            &mut bytes,
            EXEC.id,
            Db::default(),
            &[watched.bytes(), commands],
        );
        let (mut rest, mut args) = (bytes.as_slice(), Vec::new());
        let (command, db) = log::decode(&mut rest, &mut args).unwrap();
        assert!(rest.is_empty());
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(db, keyspace.stamp(), 1, &meter);
        apply(keyspace, command, &args, context)
    }

    #[test]
    fn all_run_at_their_database_and_reads_see_the_writes() {
        let mut keyspace = keyspace();
        let commands = queue(&[
            (0, "set a 1"),
            (1, "get a"),
            (0, "incr a"),
            (0, "get a"),
            (0, "hget a f"),
        ]);
        let Reply::Array(replies) = run(&mut keyspace, &Watched::default(), &commands).reply else {
            panic!("a transaction answers with an array");
        };
        assert_eq!(replies.len(), 5);
        assert_eq!(
            replies[1..4],
            [Reply::Null, Reply::Integer(2), Reply::Bulk(b"2".into())]
        );
        assert!(replies[4].is_error());
    }

    #[test]
    fn a_replica_without_a_client_skips_reads_and_reaches_the_same_state() {
        let commands = queue(&[
            (0, "sadd s a b c d e f g h"),
            (0, "smembers s"),
            (0, "spop s 3"),
            (0, "keys *"),
            (0, "spop s"),
        ]);
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(Db::default(), Timestamp::from_millis(1_000), 7, &meter);
        let args: [&[u8]; 3] = [b"exec", b"", &commands];
        let left = |reads: Option<&mut ReadBudget>| {
            let mut keyspace = keyspace();
            let Reply::Array(replies) = run_all(&mut keyspace, &args, context, reads, false)
                .applied
                .reply
            else {
                panic!("a transaction answers with an array");
            };
            let mut bytes = Vec::new();
            keyspace.begin_snapshot();
            while !keyspace.snapshot_step(usize::MAX, &mut bytes) {}
            (replies.len(), bytes)
        };
        let ((answered, one), (unanswered, other)) =
            (left(Some(&mut ReadBudget::default())), left(None));
        assert_eq!((answered, unanswered), (5, 3));
        assert!(one == other, "the states differ");
    }

    #[test]
    fn nothing_runs_once_a_watched_key_has_changed() {
        let mut keyspace = keyspace();
        let commands = queue(&[(0, "incr a")]);
        let watched = watch_key(&keyspace, "a");
        assert_ne!(
            run(&mut keyspace, &watched, &commands).reply,
            Reply::NullArray
        );
        assert_eq!(
            run(&mut keyspace, &watched, &commands).reply,
            Reply::NullArray
        );
        let value = keyspace
            .entry(Db::default(), b"a")
            .and_then(|entry| entry.string());
        assert_eq!(value, Some(&b"1"[..]));
        let watched = watch_key(&keyspace, "a");
        keyspace.remove(Db::default(), b"a");
        assert_eq!(
            run(&mut keyspace, &watched, &commands).reply,
            Reply::NullArray
        );
    }

    #[test]
    fn what_flushes_take_out_is_handed_on() {
        let mut keyspace = keyspace();
        let commands = queue(&[
            (0, "set a 1"),
            (0, "flushdb"),
            (0, "set a 1"),
            (0, "flushall"),
        ]);
        assert!(
            run(&mut keyspace, &Watched::default(), &commands)
                .discarded
                .is_some()
        );
        assert_eq!(keyspace.len(Db::default()), 0);
    }

    #[test]
    fn picks_differ_within_a_transaction() {
        let mut keyspace = keyspace();
        let members: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        let add = format!("sadd s {}", members.join(" "));
        let commands = queue(&[
            (0, &add),
            (0, "srandmember s"),
            (0, "srandmember s"),
            (0, "srandmember s"),
        ]);
        let Reply::Array(replies) = run(&mut keyspace, &Watched::default(), &commands).reply else {
            panic!("a transaction answers with an array");
        };
        assert!(replies[1] != replies[2] || replies[2] != replies[3]);
    }

    #[test]
    fn what_sessions_do_not_write_is_refused() {
        let decode = |watched: &[u8], commands: &[u8]| {
            let mut bytes = Vec::new();
            log::encode(&mut bytes, EXEC.id, Db::default(), &[watched, commands]);
            log::decode(&mut bytes.as_slice(), &mut Vec::new()).err()
        };
        let mut nested = Vec::new();
        log::encode(&mut nested, EXEC.id, Db::default(), &[b"", b""]);
        assert_eq!(decode(b"", &nested), Some(LogError::UnknownCommand(501)));
        let commands = queue(&[(0, "set a 1"), (0, "get a")]);
        assert_eq!(decode(b"", &commands), None);
        let cut = &commands[..commands.len() - 1];
        assert_eq!(decode(b"", cut), Some(LogError::Truncated));
        let keyspace = keyspace();
        let watched = watch_key(&keyspace, "key");
        assert_eq!(decode(watched.bytes(), b""), None);
        for len in 1..watched.bytes().len() {
            assert_eq!(
                decode(&watched.bytes()[..len], b""),
                Some(LogError::Truncated)
            );
        }
        assert_eq!(decode(&[16, 0], b""), Some(LogError::Truncated));
        assert_eq!(decode(&[0, 2], b""), Some(LogError::Malformed));
    }
}
