//! The host of a running script, which checks and executes the commands that the script calls.
//!
//! A script *halts* if it cannot finish here, as when it needs a locked key or another shard. It is rolled back, and its coordinator sends
//! it again. A script with keys in several shards then runs as a *speculation*, on one shard after another (see `cross::step`).

use base::{Db, Feature, Format};
use command_spec::apply::{self, apply_if_full};
use command_spec::argument::{STRING_BYTES_MAX, is};
use command_spec::estimate::{cost, transient};
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::reply::{NO_MEMORY, TOO_LONG};
use command_spec::routing::has_fixed_tag;
use command_spec::spec::spans_keyspace;
use command_spec::split::Split;
use command_spec::{
    Applied, Command, Flags, Halt, Handler, Meter, ReadContext, Reply, Role, Scripting, Spec,
    Traits, WriteContext,
};
use handlers::streams::blocking::is_refused_in_script;
use handlers::{geo, sort};
use keyspace::tier::peek;
use keyspace::{Discarded, ShardState};
use script::{Error, Heap, Host, Value};

use super::backlog::Popped;
use super::counts::Counts;
use super::flags::ScriptFlags;
use super::functions::RunningFunction;
use super::speculation::{self, ScriptMode, Speculated};
use super::steps::Charge;
use super::watch::{self, Watched};
use super::{INDEX, reply, server_commands};
use crate::cold;
use crate::cold_reads::read_nested;
use crate::format1;
use crate::locks;
use crate::messages::Published;
use crate::permission::{self, Denied, Permission};

/// The data that a script may use.
pub(crate) enum Access<'k> {
    Read(&'k ShardState),
    Write(&'k mut ShardState),
    /// Data on any shard, during speculation. The state is the current shard's, which provides the settings.
    Remote(&'k ShardState, &'k mut Remote<'k>),
}

/// Runs a call on its shards, and returns the reply and its steps. `None` stops the script, which continues on another shard.
pub(crate) type Remote<'k> =
    dyn FnMut(&'static Command, Db, &[&[u8]]) -> Option<(Reply<'static>, u64)> + 'k;

/// Whether a logged script is rolled back and reported with a [`Halt`] when it cannot finish on this shard.
pub(super) fn may_halt(state: &ShardState) -> bool {
    !(state.slots.is_whole() && state.locks.is_empty())
        && state.format().has(Feature::ScriptRollback)
}

/// The interpreter's [`Host`] for one run of a script.
pub(crate) struct Running<'k> {
    access: Access<'k>,
    context: WriteContext<'k>,
    flags: ScriptFlags,
    /// Whether the script has written. Its later writes are then allowed on a full shard, so that it is not left half done.
    has_written: bool,
    caller: Caller<'k>,
    /// The size of the messages that the script has published.
    published_bytes: usize,
    /// The size of the `MONITOR` events for the script's calls. It differs between replicas, so no result may depend on it.
    shown_bytes: usize,
    /// Whether replies are those of RESP3.
    pub(super) resp3: bool,
    /// The data that the script's first flush removed.
    pub(super) discarded: Option<Discarded>,
    reply: Reply<'static>,
    /// The estimated running time that the script's commands may still take during its first [attempt](super::attempt). If that runs out,
    /// the script continues on another thread, in a second attempt without this limit.
    pub(super) allowance: Option<usize>,
    /// The last call was not executed, because it exceeds the allowance or needs the disk.
    pub(super) is_over_allowance: bool,
    /// Why the last call ended the script.
    pub(super) halt: Option<Halt>,
    /// The limit at which the last call ended the script.
    pub(super) limit: Option<Limit>,
    /// Present in a speculation.
    pub(crate) speculated: Option<&'k Speculated>,
    /// Set while the script runs in a background job.
    pub(super) watched: Option<Watched>,
    counts: Counts,
    popped: Option<Box<Popped>>,
}

/// A budget that a call can exceed. The interpreter enforces the others.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    /// The limit on the shard's data that keeps the node from running out of memory (`Budget::hard_bytes`), or the free memory that a call
    /// needs.
    NodeMemory,
    /// The total size of the script's Pub/Sub messages.
    Messages,
    /// The work of one call.
    Work,
    /// The size of the reply to one call.
    Reply,
}

/// The fields of [`Running`] that executed calls change.
pub(super) struct Progress {
    db: Db,
    seed: u64,
    has_written: bool,
    published_bytes: usize,
    shown_bytes: usize,
    counts: Counts,
    popped: Option<Box<Popped>>,
    discarded: Option<Discarded>,
}

/// The permissions of a script's caller.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'c> {
    /// `None` allows everything.
    permissions: Option<&'c [Permission]>,
    /// Whether the client called `EVAL_RO`, `EVALSHA_RO` or `FCALL_RO`, but the script runs in the log like a write.
    pub(super) only_reads: bool,
}

impl<'c> Caller<'c> {
    pub(crate) const UNBOUND: Caller<'static> = Caller {
        permissions: None,
        only_reads: false,
    };

    pub(crate) fn with(permissions: &'c [Permission]) -> Caller<'c> {
        Caller {
            permissions: Some(permissions),
            ..Caller::UNBOUND
        }
    }

    fn check(self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Denied> {
        self.permissions.map_or(Ok(()), |permissions| {
            permission::check(permissions, spec, args)
        })
    }
}

const fn own(name: &'static str, arity: i16) -> Spec {
    Spec {
        name,
        arity,
        ..Spec::EMPTY
    }
}

const fn refused(name: &'static str) -> Spec {
    Spec {
        flags: Flags::NOSCRIPT,
        ..own(name, -1)
    }
}

/// Sets the `Role` of a Pub/Sub command, which tells the ACL check which arguments are channels.
const fn as_role(role: Role, spec: Spec) -> Spec {
    Spec { role, ..spec }
}

/// Connection commands: those that scripts may call, and those that they may not.
static OF_CONNECTION: &[Spec] = &[
    own("echo", 2),
    own("ping", -1),
    as_role(Role::Publish, own("publish", 3)),
    own("select", 2),
    as_role(Role::Publish, own("spublish", 3)),
    own("time", 1),
    refused("acl"),
    refused("asking"),
    refused("auth"),
    refused("bgrewriteaof"),
    refused("bgsave"),
    refused("client"),
    refused("cluster"),
    refused("command"),
    refused("config"),
    refused("debug"),
    refused("discard"),
    refused("exec"),
    refused("failover"),
    refused("hello"),
    refused("info"),
    refused("lastsave"),
    refused("latency"),
    refused("lolwut"),
    refused("migrate"),
    refused("module"),
    refused("monitor"),
    refused("multi"),
    as_role(Role::SubscribePatterns, refused("psubscribe")),
    refused("psync"),
    refused("pubsub"),
    refused("punsubscribe"),
    refused("quit"),
    refused("readonly"),
    refused("readwrite"),
    refused("replconf"),
    refused("replicaof"),
    refused("reset"),
    refused("role"),
    refused("save"),
    refused("shutdown"),
    refused("slaveof"),
    refused("slowlog"),
    as_role(Role::Subscribe, refused("ssubscribe")),
    as_role(Role::Subscribe, refused("subscribe")),
    refused("sunsubscribe"),
    refused("sync"),
    refused("unsubscribe"),
    refused("unwatch"),
    refused("wait"),
    refused("waitaof"),
    refused("watch"),
];

/// The record of a command of the connection.
fn of_connection(name: &[u8]) -> Option<&'static Spec> {
    OF_CONNECTION.iter().find(|spec| is(name, spec.name))
}

/// The command that a script calls, unless it is one of the connection.
#[inline]
fn command_of(format: Format, args: &[&[u8]]) -> Option<&'static Command> {
    INDEX
        .by_name_in(format, args[0])
        .or_else(|| match format.lacks(Feature::ScriptsAsRedis8) {
            true => None,
            false => server_commands::find(args),
        })
}

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const WRONG_NUMBER: &str = "ERR Wrong number of args calling Redis command from script";
pub(super) const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const UNKNOWN: &str = "ERR Unknown Redis command called from script";
/// The error for a command whose reply differs between replicas: a script that writes based on it would make them diverge.
const OF_EACH_NODE: &str = "ERR key access statistics differ between replicas, so only a read-only script can use OBJECT IDLETIME or OBJECT FREQ";
pub(super) const TOO_MANY_MESSAGES: &str = "ERR a script can publish at most 32 MiB";
const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";

/// The fixed cost of a call, in script steps.
const CALL_STEPS: u64 = 50;

/// The limit on a script's published messages, and separately on its `MONITOR` events. Both are buffered until the script ends.
const NOTED_BYTES: usize = 32 << 20;
/// The memory overhead of one buffered message or call.
const NOTE_BYTES: usize = 128;

impl<'k> Running<'k> {
    pub(crate) fn new(
        access: Access<'k>,
        context: WriteContext<'k>,
        flags: ScriptFlags,
        caller: Caller<'k>,
    ) -> Running<'k> {
        Running {
            access,
            context,
            flags,
            has_written: false,
            caller,
            published_bytes: 0,
            shown_bytes: 0,
            resp3: false,
            discarded: None,
            reply: Reply::Null,
            allowance: None,
            is_over_allowance: false,
            halt: None,
            limit: None,
            speculated: None,
            watched: None,
            counts: Counts::default(),
            popped: None,
        }
    }

    /// A host for a script that runs as a read.
    pub(super) fn of_read(
        state: &'k ShardState,
        context: ReadContext<'k>,
        flags: ScriptFlags,
        caller: Caller<'k>,
    ) -> Running<'k> {
        let (db, stamp, seed) = (context.db, context.now, context.random);
        let context = WriteContext::new(db, stamp, seed, context.meter).with(context.scripting);
        Running::new(Access::Read(state), context, flags, caller)
    }

    /// Starts the undo log. Must be called before each attempt.
    pub(super) fn begin(&mut self) {
        if let Access::Write(state) = &mut self.access
            && state.format().has(Feature::ScriptRollback)
        {
            state.begin_undo();
        }
    }

    /// Must be called when the script has ended. From format 2 on, rolls the script back if it has halted or `is_over_budget`.
    pub(super) fn finish(&mut self, is_over_budget: bool) {
        let has_halted_read = self.halt.is_some() && self.caller.only_reads;
        let discarded = match &mut self.access {
            // A read-only script has nothing to undo. If it halts inside a transaction, it must not request a rollback, because the
            // transaction may continue.
            Access::Write(state) if has_halted_read && state.is_undo_pinned() => None,
            Access::Write(state) if is_over_budget || self.halt.is_some() => state.roll_back(),
            Access::Write(state) => state.keep_changes(),
            _ => None,
        };
        if let Some(discarded) = discarded {
            self.discarded.get_or_insert_default().join(discarded);
        }
        if let Some(speculated) = self.speculated {
            let is_halted = self.halt.is_some();
            speculated.is_halted.set(is_halted);
            speculated.is_rolled_back.set(is_over_budget && !is_halted);
        }
    }

    /// Whether the script needs a dedicated interpreter, so that a later step of its speculation can resume it.
    pub(super) fn is_resumable(&self) -> bool {
        (self.speculated).is_some_and(|it| it.script_mode == ScriptMode::Resumable)
    }

    /// Registers the script with its job's `Watch`, so that it can be killed. A script that is limited to `slice_steps` is too short to
    /// need that.
    pub(super) fn watch(&mut self, function: impl FnOnce(&ShardState) -> Option<RunningFunction>) {
        if (self.speculated).is_some_and(|it| matches!(it.script_mode, ScriptMode::Sliced(_))) {
            return;
        }
        self.watched = Watched::begin(self.scripting(), self.changes_state(), || {
            function(self.state())
        });
        if let Some(watched) = self.watched.as_mut().filter(|_| self.has_written) {
            watched.note_write();
        }
    }

    /// Ends the script at the current call by using up its steps, which a script cannot catch. Returns the call's error.
    fn end_at(&mut self, limit: Limit, steps: &mut u64) -> String {
        (self.limit, *steps) = (Some(limit), u64::MAX);
        match limit {
            Limit::NodeMemory => OOM.into(),
            Limit::Messages => TOO_MANY_MESSAGES.into(),
            Limit::Work | Limit::Reply => String::new(),
        }
    }

    pub(super) fn suspend(&mut self) -> Progress {
        Progress {
            db: self.context.db,
            seed: self.context.seed,
            has_written: self.has_written,
            published_bytes: self.published_bytes,
            shown_bytes: self.shown_bytes,
            counts: std::mem::take(&mut self.counts),
            popped: self.popped.take(),
            discarded: self.discarded.take(),
        }
    }

    pub(super) fn restore(&mut self, progress: Progress) {
        Progress {
            db: self.context.db,
            seed: self.context.seed,
            has_written: self.has_written,
            published_bytes: self.published_bytes,
            shown_bytes: self.shown_bytes,
            counts: self.counts,
            popped: self.popped,
            discarded: self.discarded,
        } = progress;
    }

    pub(super) fn scripting(&self) -> &'k Scripting<'k> {
        self.context.scripting
    }

    /// Records in the request's `Meter` that the script uses `bytes` of temporary memory. This checks no limit: the caller has done so.
    pub(super) fn hold(&self, bytes: usize) {
        self.context.meter.hold(bytes);
    }

    pub(super) fn take_reply(&mut self) -> Reply<'static> {
        std::mem::replace(&mut self.reply, Reply::Null)
    }

    /// Whether the script's writes go to the shard's own keyspace.
    pub(super) fn changes_state(&self) -> bool {
        matches!(self.access, Access::Write(_))
    }

    /// Whether the script runs outside the log and has needed a value that is on disk. Its result is then discarded, and it runs again once
    /// the value is loaded.
    #[inline]
    fn has_missed(&self) -> bool {
        !self.changes_state() && keyspace::tier::has_missed(self.state())
    }

    /// The memory that is free for the script.
    pub(super) fn headroom(&self) -> usize {
        match &self.access {
            // Lua tables are copied as they grow, and other shards may run such a script too.
            Access::Remote(state, _) => state.free_memory() / 2,
            Access::Read(state) => state.free_memory() / 3,
            Access::Write(state) => state.memory_headroom(),
        }
    }

    pub(super) fn state(&self) -> &ShardState {
        match &self.access {
            Access::Read(state) | Access::Remote(state, _) => state,
            Access::Write(state) => state,
        }
    }

    /// The format whose commands the script may call. A speculation runs between entries, but its writes will be logged.
    fn command_format(&self) -> Format {
        let of_speculation = self.speculated.and_then(|it| it.format);
        of_speculation.unwrap_or(self.state().format())
    }

    /// Adds the calls to the statistics, unless another replica answers the client. `reply` is the script's.
    pub(super) fn report_calls(&mut self, reply: &Reply<'_>) {
        if self.has_missed() {
            return;
        }
        let mut counts = std::mem::take(&mut self.counts);
        if let Some(sample) = counts.sample.take().filter(|_| self.halt.is_none()) {
            self.state().metrics.script_keys.record(*sample);
        }
        if let Some(speculated) = self.speculated {
            counts.report(reply, &speculated.trace.counts);
        } else if counts.has_audited
            && let Access::Write(state) = &mut self.access
            && let Some(audited) = &mut state.metrics.audited
        {
            audited.extend(super::observer::trace_of(counts, reply));
        } else if counts.has_audited
            || matches!(self.access, Access::Read(_))
            || self.state().metrics.answers_clients
        {
            super::observer::finished(self.scripting(), counts, reply, self.state());
        }
    }

    /// Adds the keys of a call to the script's usage sample, if this replica answers the client and has picked this run for sampling. A
    /// resize uses such samples to choose key families.
    #[inline]
    fn sample_keys(&mut self, spec: &Spec, args: &[&[u8]]) {
        let (state, answers) = match &self.access {
            Access::Write(state) => (&**state, state.metrics.answers_clients),
            Access::Read(state) | Access::Remote(state, _) => (*state, true),
        };
        if answers && self.counts.is_first() && state.metrics.script_keys.is_due() {
            self.counts.sample = Some(Box::default());
        }
        if let Some(sample) = &mut self.counts.sample {
            (spec.key_positions(args)).for_each(|key| sample.add(args[key], state.slots.map()));
        }
    }

    fn run(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        steps: &mut u64,
    ) -> Result<(), String> {
        let (spec, format) = (&command.spec, self.state().format());
        if !spec.subcommands.is_empty()
            && let Some(name) = args.get(1)
            && (spec.subcommand(name).is_none()
                || format.lacks(Feature::CommandOptions)
                    && command.newer_subcommand(args).is_some())
        {
            return Err(UNKNOWN.into());
        }
        let Ok(spec) = spec.check(args) else {
            return Err(WRONG_NUMBER.into());
        };
        if watch::has_newer_option(spec, args, format) {
            return Err(WRONG_NUMBER.into());
        }
        self.counts.begin(spec);
        if spec.flags.contains(Flags::NOSCRIPT)
            || format.lacks(Feature::ScriptsAsRedis8) && format1::is_refused_in_scripts(spec)
        {
            return Err(NOT_ALLOWED.into());
        }
        self.check_caller(spec, args)?;
        if let Err(refusal) = self.check_shard(command, args) {
            // If the script halts, use up its steps. That ends it, because no script can catch running out of steps.
            *steps = self.halt.as_ref().map_or(*steps, |_| u64::MAX);
            return Err(refusal);
        }
        if matches!(self.access, Access::Write(_)) && spec.has(Traits::OF_ONE_REPLICA) {
            // The reply would differ between replicas. A read-only script halts instead of failing, so that it is rerun outside the log,
            // where this call is allowed.
            if self.caller.only_reads {
                (self.halt, *steps) = (Some(Halt::Slow), u64::MAX);
            }
            return Err(OF_EACH_NODE.into());
        }
        if self.flags.no_writes && command.handler.is_write() {
            return Err(READ_ONLY.into());
        }
        if is_refused_in_script(&command.spec, args, self.state().format()) {
            let name = String::from_utf8_lossy(args[0]);
            return Err(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            ));
        }
        if let Some(watched) = self.watched.as_mut().filter(|_| command.handler.is_write()) {
            watched.note_write();
        }
        self.sample_keys(spec, args);
        if let Access::Remote(..) = self.access {
            self.has_written |= command.handler.is_write();
            let outcome = self.run_remote(command, args, steps);
            // A halted call is repeated later, and counted then.
            if self.halt.is_none() {
                self.note_call(args);
            }
            return outcome;
        }
        let ignores_oom = self.flags.allow_oom || self.has_written;
        if !ignores_oom && apply::is_refused(self.state(), command) {
            return Err(OOM.into());
        }
        if self.state().tier.is_on() && !self.prepare_values(command, args) {
            self.is_over_allowance = true;
            return Ok(());
        }
        if let Some(allowance) = self.allowance {
            let cost = cost::of(command, args, self.state(), self.context.db);
            self.is_over_allowance |= cost > allowance;
            if self.is_over_allowance {
                return Ok(());
            }
            self.allowance = Some(allowance - cost);
        }
        let charge = Charge::start(&command.spec, args, self.state(), self.context);
        self.note_call(args);
        // Give each command of the script a different random seed.
        self.context.seed = self.context.seed.wrapping_add(0xd134_2543_de82_ef95);
        // Each call gets a fresh meter, because `script-max-steps` limits their sum.
        let meter = &Meter::default();
        let context = WriteContext {
            meter,
            ..self.context
        };
        self.reply = match &mut self.access {
            Access::Write(state) => {
                let Applied { reply, discarded } = apply_if_full(state, command, args, context);
                let is_undo_full = state.is_undo_full().then_some(Limit::NodeMemory);
                if let Some(limit) = ends_script(self.has_written, &reply, state).or(is_undo_full) {
                    return Err(self.end_at(limit, steps));
                }
                self.has_written |= command.handler.is_write();
                if state.tier.is_on() {
                    self.popped = Popped::of(command, args, &reply).or(self.popped.take());
                }
                // Only the first flush's data is kept to be freed on another thread. That of later flushes is freed here, or a loop of
                // flushes would keep everything that the script ever wrote.
                if self.discarded.is_none() {
                    self.discarded = discarded.map(|first| *first);
                }
                reply
            }
            Access::Read(state) | Access::Remote(state, _) => {
                let Handler::Read(run) = command.handler else {
                    unreachable!("writes were refused");
                };
                let reply = read_nested(state, (command, context.db, args), |state| {
                    if transient::loads_too_much(state, command, context.db, args) {
                        return NO_MEMORY;
                    }
                    run(state, args, context.for_read())
                        .into_owned_within(|| state.free_memory() / 3)
                });
                if let Some(limit) = ends_script(false, &reply, state) {
                    return Err(self.end_at(limit, steps));
                }
                reply
            }
        };
        self.context.meter.add(1, meter.steps());
        self.hold(meter.held_bytes());
        *steps +=
            CALL_STEPS + charge.finish(&command.spec, args, &self.reply, self.state(), context);
        match &self.reply {
            Reply::Error(refusal) => Err(refusal.clone().into_owned()),
            _ => Ok(()),
        }
    }

    /// If the call's key ends with an id that the script has popped from a list, prefetches from disk the keys for the list's next ids (see
    /// `backlog`). Returns false if the script must continue on another thread: it is in its first attempt (see `allowance`), and running
    /// the call or computing its steps would need the disk.
    #[inline(never)]
    fn prepare_values(&mut self, command: &Command, args: &[&[u8]]) -> bool {
        let (Access::Write(state), context) = (&mut self.access, self.context) else {
            return true;
        };
        (self.popped).take_if(|it| it.read_ahead(command, args, state, context.db).is_some());
        self.allowance.is_none()
            || state.tier.may_block
            || cold::is_ready(command, args, state, context.db)
                && peek(|| Charge::start(&command.spec, args, state, context)).is_some()
    }

    fn run_remote(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        steps: &mut u64,
    ) -> Result<(), String> {
        let Access::Remote(_, remote) = &mut self.access else {
            unreachable!("the caller has looked")
        };
        let Some((reply, work)) = remote(command, self.context.db, args) else {
            (self.halt, *steps) = (Some(Halt::Foreign), u64::MAX);
            return Err(String::new());
        };
        if let Some(limit) = ends_script(self.has_written, &reply, self.state()) {
            return Err(self.end_at(limit, steps));
        }
        // A speculated call also costs two hashes and an entry in the speculation's record of replies, from which later runs replay it.
        *steps += 4 * CALL_STEPS + work + args.iter().map(|arg| arg.len() as u64 / 16).sum::<u64>();
        self.reply = reply;
        match &self.reply {
            Reply::Error(refusal) => Err(refusal.clone().into_owned()),
            _ => Ok(()),
        }
    }

    /// Whether the call can run on this shard now. In format 1, a script that needs another one fails.
    fn check_shard(&mut self, command: &'static Command, args: &[&[u8]]) -> Result<(), String> {
        let (state, spec) = (self.state(), &command.spec);
        let may_halt = matches!(self.access, Access::Write(_)) && may_halt(state);
        if state.slots.is_whole() && !may_halt || matches!(self.access, Access::Remote(..)) {
            return Ok(());
        }
        if may_halt {
            let is_local = !spans_keyspace(spec)
                && geo::with_one_destination(spec, args).is_none()
                && !sort::has_patterns(spec, args)
                && spec
                    .key_positions(args)
                    .all(|key| state.slots.is_for(args[key]));
            self.halt = match is_local {
                true if state.locks.is_empty() => None,
                true => locks::blocker(state, command, args).map(Halt::Locked),
                false => Some(Halt::Foreign),
            };
            return self.halt.as_ref().map_or(Ok(()), |_| Err(String::new()));
        }
        if matches!(spec.split, Split::Everywhere(_) | Split::ByCursor) {
            return Err(
                "ERR a script cannot access the whole keyspace in a cluster with several shards"
                    .into(),
            );
        }
        // A pattern's shard is known only if it has a hash tag before its `*`.
        let stays = |pattern: &[u8]| has_fixed_tag(pattern) && state.slots.is_for(pattern);
        let leaves_shard = spec.split == Split::ByPattern
            && !sort::patterns(args).all(|(_, pattern)| stays(pattern));
        match !leaves_shard && spec.key_positions(args).all(|key| state.slots.is_for(args[key])) {
            true => Ok(()),
            false => Err("ERR Script attempted to access a non local key in a cluster node: it is in a different shard than \
                the declared keys; give related keys the same {tag}, or bootstrap the cluster with cluster.shards = \
                1"
                .into()),
        }
    }

    fn check_caller(&self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), String> {
        let last = geo::with_one_destination(spec, args);
        if let Some(last) = last.filter(|_| self.state().format().has(Feature::CorrectedResults)) {
            self.check_caller(spec, &last)?;
        }
        let denied = match self.caller.check(spec, args) {
            Ok(()) => return Ok(()),
            Err(Denied::Command) => "run this command or subcommand",
            Err(Denied::Key(_)) => {
                "access at least one of the keys mentioned in the command arguments"
            }
            Err(Denied::Channel(_)) => "publish to the channel mentioned in the command",
            Err(Denied::Pattern(option)) => return Err(permission::refused_option(option)),
        };
        Err(format!("ERR The user executing the script can't {denied}"))
    }

    /// Runs a command of the connection.
    fn run_own(&mut self, args: &[&[u8]], steps: &mut u64) -> Result<(), String> {
        let is_search = args[0].get(..3).is_some_and(|it| is(it, "ft."));
        if is_search && self.state().format().has(Feature::Search) {
            return Err(NOT_ALLOWED.into());
        }
        let spec = of_connection(args[0]).ok_or(UNKNOWN)?;
        if !spec.arity_matches(args.len()) {
            return Err(WRONG_NUMBER.into());
        }
        self.counts.begin(spec);
        if spec.flags.contains(Flags::NOSCRIPT) {
            return Err(NOT_ALLOWED.into());
        }
        self.check_caller(spec, args)?;
        self.note_call(args);
        self.reply = match (spec.name, &args[1..]) {
            ("time", _) => {
                // The clock is frozen while a script runs.
                let millis = self.context.stamp.millis();
                let parts = [millis / 1000, millis % 1000 * 1000];
                let text = |part: u64| Reply::Bulk(part.to_string().into_bytes().into());
                Reply::Array(parts.map(text).to_vec())
            }
            ("ping", []) => Reply::Simple("PONG"),
            ("ping" | "echo", [text]) => Reply::Bulk(text.to_vec().into()),
            ("select", [number]) => {
                let number = std::str::from_utf8(number)
                    .ok()
                    .and_then(|text| text.parse().ok());
                match number.map(|number: u8| Db::among(self.state().db_count(), number)) {
                    Some(Some(db)) => self.context.db = db,
                    Some(None) => {
                        if let Some(speculated) = self.speculated {
                            speculated.has_missed_db.set(true);
                        }
                        return Err("ERR DB index is out of range".into());
                    }
                    None => return Err("ERR value is not an integer or out of range".into()),
                }
                Reply::Ok
            }
            ("publish" | "spublish", [channel, text])
                if matches!(self.access, Access::Remote(..)) && !self.flags.no_writes =>
            {
                self.count_message(channel, text, steps)?;
                return self.run_remote(
                    &speculation::PUBLISH,
                    &[b"announce", spec.name.as_bytes(), channel, text],
                    steps,
                );
            }
            ("publish" | "spublish", [channel, text]) => self.publish(
                Published::new(spec.name == "spublish", channel, text),
                steps,
            )?,
            _ => return Err(WRONG_NUMBER.into()),
        };
        *steps += CALL_STEPS + args.iter().map(|arg| arg.len() as u64 / 16).sum::<u64>();
        Ok(())
    }

    /// Counts the call, and reports it to the client's observer and to `MONITOR`.
    #[inline]
    fn note_call(&mut self, args: &[&[u8]]) {
        self.counts.note_executed();
        if let Some(speculated) = self.speculated {
            return speculated.trace.call(self.context.db, args, NOTED_BYTES);
        }
        super::observer::called(self.scripting(), args);
        if let Access::Write(state) = &mut self.access
            && state.events.wants_calls()
        {
            self.shown_bytes += args.iter().map(|arg| arg.len() + 4).sum::<usize>() + NOTE_BYTES;
            if self.shown_bytes <= NOTED_BYTES {
                state.events.call(self.context.db, args);
            }
        }
    }

    /// Buffers a message until the script ends. The number of receivers differs between nodes, so the reply is always 0.
    fn publish(
        &mut self,
        message: Published<'_>,
        steps: &mut u64,
    ) -> Result<Reply<'static>, String> {
        if !matches!(self.access, Access::Write(_)) || self.flags.no_writes {
            return Err(READ_ONLY.into());
        }
        self.count_message(message.channel, message.text, steps)?;
        if let Access::Write(state) = &mut self.access {
            message.record(state);
        }
        Ok(Reply::Integer(0))
    }

    fn count_message(
        &mut self,
        channel: &[u8],
        text: &[u8],
        steps: &mut u64,
    ) -> Result<(), String> {
        self.published_bytes += channel.len() + text.len() + NOTE_BYTES;
        match self.state().format() {
            _ if self.published_bytes <= NOTED_BYTES => Ok(()),
            format if format.lacks(Feature::ScriptRollback) => Err(TOO_MANY_MESSAGES.into()),
            _ => Err(self.end_at(Limit::Messages, steps)),
        }
    }
}

impl Host for Running<'_> {
    fn call(&mut self, args: &[&[u8]], steps: &mut u64) -> Result<(), String> {
        let measure =
            |(all, most): (usize, usize), arg: &&[u8]| (all + arg.len(), most.max(arg.len()));
        let (bytes, longest) = args.iter().fold((0, 0), measure);
        if longest > STRING_BYTES_MAX {
            return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)".into());
        }
        // The script's heap counts a string once, however often the call passes it. So check the memory that the repeated arguments would
        // take.
        if !transient::fits(self.state(), bytes - longest) {
            return Err(self.end_at(Limit::NodeMemory, steps));
        }
        let outcome = match command_of(self.command_format(), args) {
            Some(command) => self.run(command, args, steps),
            None => self.run_own(args, steps),
        };
        if self.has_missed() {
            return Err(self.end_at(Limit::NodeMemory, steps));
        }
        if !self.is_over_allowance && self.halt.is_none() {
            self.counts.end(outcome.as_ref().err().map(String::as_str));
        }
        match outcome {
            Err(text) if self.state().format().lacks(Feature::ScriptsAsRedis8) => {
                Err(format1::text(&text).to_owned())
            }
            outcome => outcome,
        }
    }

    fn reply(&mut self, heap: &mut Heap) -> Result<Value, Error> {
        reply::to_value(&self.reply, self.resp3, self.state().format(), heap)
    }

    fn suspends(&self) -> bool {
        self.halt.is_some() && self.is_resumable()
    }

    fn log(&mut self, _level: u8, _text: &[u8]) {}

    fn set_resp3(&mut self, on: bool) {
        self.resp3 = on;
    }

    fn may_call(&self, args: &[&[u8]]) -> Result<bool, &'static str> {
        let format = self.command_format();
        let spec = match command_of(format, args) {
            Some(command)
                if format.lacks(Feature::CommandOptions)
                    && command.newer_subcommand(args).is_some() =>
            {
                None
            }
            Some(command) => match args.get(1) {
                Some(name) if !command.spec.subcommands.is_empty() => command.spec.subcommand(name),
                _ => Some(&command.spec),
            },
            None => of_connection(args[0]),
        };
        let spec = spec.ok_or("Invalid command passed to redis.acl_check_cmd()")?;
        let is_wrong =
            !spec.arity_matches(args.len()) || watch::has_newer_option(spec, args, format);
        if format.has(Feature::ScriptsAsRedis8) && is_wrong {
            return Err("Wrong number of args for redis.acl_check_cmd()");
        }
        Ok(self.caller.check(spec, args).is_ok())
    }
}

/// The limit that an error reply reports, if that error must end the script. Redis has none of these errors, so a script that catches
/// errors would not expect them. Before format 5, only a script that has written is ended.
#[inline]
fn ends_script(has_written: bool, reply: &Reply<'_>, state: &ShardState) -> Option<Limit> {
    let is_strict = || state.format().has(Feature::WorkLimit);
    match reply {
        _ if !reply.is_error() => None,
        _ if *reply == NO_MEMORY && (has_written || is_strict()) => Some(Limit::NodeMemory),
        _ if *reply == TOO_MUCH_WORK && is_strict() => Some(Limit::Work),
        _ if *reply == TOO_LONG && is_strict() => Some(Limit::Reply),
        _ => None,
    }
}
