//! Scripts: EVAL, EVALSHA, their read-only variants, and SCRIPT.
//!
//! A script is one command in the log. Every replica runs it with exclusive access to the keyspace and gets the same result, because the
//! interpreter in the crate `script` is deterministic. Script texts are replicated state, so a script that was sent to one node can be
//! called by its digest on all others.

pub(crate) mod attempt;
mod backlog;
mod counts;
pub(crate) mod flags;
pub(crate) mod functions;
pub(crate) mod guarded;
pub(crate) mod help_text;
pub(crate) mod no_writes;
pub(crate) mod observer;
pub(crate) mod reply;
pub(crate) mod running;
mod server_commands;
pub(crate) mod speculation;
mod steps;
pub(crate) mod trace;
pub mod watch;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::Feature;
use command_spec::argument::{Outcome, integer, is, owned};
use command_spec::estimate::cost;
use command_spec::index::Index;
use command_spec::split::{Gather, Split};
use command_spec::{
    Applied, Categories, Command, Cost, Flags, Halt, KeyFlags, KeySpec, ReadContext, Reply, Role,
    Spec, WriteContext, flushes, help, reads, writes,
};
use keyspace::{Digest, Discarded, ShardState};
use script::{Failure, Host, Interpreter, Limits, Run, Value, hex, sha1};

use self::flags::ScriptFlags;
use self::running::{Access, Caller, Limit, Running, TOO_MANY_MESSAGES};
use crate::format1;

/// The maximum length of a script. It is compiled without interruption, which takes time.
const TEXT_BYTES: usize = 1 << 20;

thread_local! {
    /// One interpreter for each thread that applies entries or runs reads. A script cannot observe what ran on it before.
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new());
}

/// Frees the scripts and libraries that the calling thread has compiled.
pub fn drop_compiled_scripts() {
    functions::drop_loaded();
    INTERPRETER.set(Interpreter::new());
}

/// Where the text of a call's script is.
pub(crate) enum Source<'a> {
    Text(&'a [u8]),
    /// The name of a cached script or a function, as [`stored_pops`] takes it.
    Stored(Vec<u8>),
}

/// The source of the script that a call runs.
pub(crate) fn source_of<'a>(command: &Command, args: &[&'a [u8]]) -> Option<Source<'a>> {
    Some(match command.spec.role {
        Role::Guarded => {
            let call = &args[guarded::BEFORE..];
            source_of(INDEX.by_name(call[0])?, call)?
        }
        Role::Eval => Source::Text(args[1]),
        Role::EvalSha => Source::Stored([b"e", args[1]].concat()),
        _ => Source::Stored([b"f", args[1]].concat()),
    })
}

/// Whether a cached script or a function *pops*: whether its reply may be the only copy of data that it removes. `judge` decides that by
/// the strings in its code. `name` is `e` and a hexadecimal digest, or `f` and a function's name. `None` if `state` lacks it.
pub(crate) fn stored_pops(
    state: &ShardState,
    name: &[u8],
    judge: fn(BTreeSet<&[u8]>) -> bool,
) -> Option<bool> {
    match name.split_first()? {
        (b'e', hex) => Some(judge(quoted(state.scripts.get(&digest(hex)?)?))),
        (_, function) => functions::function_pops(state, function, judge),
    }
}

/// The parts of a text between quotes and brackets, which include its plain string literals.
pub(crate) fn quoted(text: &[u8]) -> BTreeSet<&[u8]> {
    text.split(|byte| b"'\"[]".contains(byte)).collect()
}

const EVAL: Spec = Spec {
    name: "eval",
    arity: -3,
    flags: Flags::NOSCRIPT
        .with(Flags::SKIP_MONITOR)
        .with(Flags::NO_MANDATORY_KEYS)
        .with(Flags::STALE),
    keys: &[KeySpec::counted(2, 1, KeyFlags::CHANGE)],
    categories: Categories::SCRIPTING,
    group: "scripting",
    since: "2.6.0",
    summary: "Runs a Lua script.",
    complexity: "Depends on the script",
    syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
    role: Role::Eval,
    ..Spec::EMPTY
};

const EVAL_RO: Spec = Spec {
    name: "eval_ro",
    flags: Flags::NOSCRIPT
        .with(Flags::SKIP_MONITOR)
        .with(Flags::NO_MANDATORY_KEYS)
        .with(Flags::STALE)
        .with(Flags::READONLY),
    keys: &[KeySpec::counted(2, 1, KeyFlags::READ)],
    since: "7.0.0",
    summary: "Runs a read-only Lua script.",
    ..EVAL
};

const SUBCOMMAND: Spec = Spec {
    arity: -2,
    flags: Flags::NOSCRIPT,
    categories: Categories::SCRIPTING,
    group: "scripting",
    since: "2.6.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

const EVERYWHERE: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// The commands of the data types and of scripts. A script's calls are looked up here, so it also has the commands that scripts may not
/// call.
pub(crate) static INDEX: Index = Index::EMPTY
    .with(&handlers::COMMANDS)
    .with(COMMANDS)
    .with(functions::COMMANDS);

pub(crate) static COMMANDS: &[Command] = &[
    Spec {
        cost: Cost::Of(|args, _, _| args[1].len() * cost::COMPILED),
        ..EVAL
    }
    .command(230, flushes!(eval, Caller::UNBOUND)),
    Spec {
        name: "evalsha",
        summary: "Runs a cached Lua script by its SHA-1 digest.",
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        role: Role::EvalSha,
        ..EVAL
    }
    .command(231, flushes!(evalsha, Caller::UNBOUND)),
    EVAL_RO.command(232, reads!(eval_ro, Caller::UNBOUND)),
    Spec {
        name: "evalsha_ro",
        summary: "Runs a cached read-only Lua script by its SHA-1 digest.",
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        role: Role::EvalSha,
        ..EVAL_RO
    }
    .command(233, reads!(evalsha_ro, Caller::UNBOUND)),
    Spec {
        name: "script",
        flags: Flags::NONE,
        categories: Categories::NONE,
        summary: "Manages the script cache.",
        complexity: "Depends on the subcommand",
        split: Split::Everywhere(Gather::Common),
        subcommands: &[
            Spec {
                name: "script|debug",
                arity: 3,
                since: "3.2.0",
                summary: "Not supported: scripts run on every replica.",
                syntax: "<YES | SYNC | NO>",
                ..SUBCOMMAND
            },
            Spec {
                name: "script|exists",
                arity: -3,
                summary: "Checks which digests are in the script cache.",
                complexity: "O(N), N being the number of digests",
                syntax: "sha1 [sha1 ...]",
                tips: &[
                    "request_policy:all_shards",
                    "response_policy:agg_logical_and",
                ],
                role: Role::FindScripts,
                ..SUBCOMMAND
            },
            Spec {
                name: "script|flush",
                summary: "Empties the script cache.",
                complexity: "O(N), N being the number of scripts",
                syntax: "[ASYNC | SYNC]",
                tips: EVERYWHERE,
                role: Role::FlushScripts,
                ..SUBCOMMAND
            },
            help::record("script|help", "5.0.0", &SUBCOMMAND),
            Spec {
                name: "script|kill",
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                summary: "Ends a script that has run too long; with FORCE, also after writes.",
                syntax: "[FORCE]",
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                role: Role::KillScript,
                ..SUBCOMMAND
            },
            Spec {
                name: "script|load",
                arity: 3,
                flags: Flags::NOSCRIPT.with(Flags::STALE),
                summary: "Caches a script and returns its digest.",
                complexity: "O(N), N being the length of the script",
                syntax: "script",
                tips: EVERYWHERE,
                role: Role::LoadScript,
                ..SUBCOMMAND
            },
            Spec {
                name: "script|show",
                arity: 3,
                since: "8.0.0",
                summary: "Returns the source of a cached script.",
                syntax: "sha1",
                role: Role::ShowScript,
                ..SUBCOMMAND
            },
        ],
        cost: Cost::Of(|args, _, _| args.get(2).map_or(0, |text| text.len() * cost::COMPILED)),
        role: Role::ScriptCache,
        ..SUBCOMMAND
    }
    .command(234, writes!(script)),
];

const NOSCRIPT: Reply<'static> = Reply::refusal("NOSCRIPT No matching script. Please use EVAL.");
const SCRIPTS_FULL: Reply<'static> =
    Reply::refusal("ERR the script cache is full (64 MiB); empty it with SCRIPT FLUSH");
const TOO_LONG: Reply<'static> =
    Reply::refusal("ERR the script is longer than 1 MiB; pass data as arguments");
const NOT_FOR_READS: Reply<'static> =
    Reply::refusal("ERR Can not execute a script with write flag using *_ro command.");

/// Parses a digest of 40 hexadecimal digits.
fn digest(text: &[u8]) -> Option<Digest> {
    let text: &[u8; 40] = text.try_into().ok()?;
    // Check all digits without branching on each.
    let are_digits = text
        .iter()
        .fold(true, |all, byte| all & byte.is_ascii_hexdigit());
    // The letters `a`-`f` and `A`-`F` have bit 6 set and the low bits 1 to 6, so adding 9 gives their values.
    let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    let digest = std::array::from_fn(|at| value(text[2 * at]) << 4 | value(text[2 * at + 1]));
    are_digits.then_some(digest)
}

/// Looks up a cached script by its hexadecimal digest.
pub(crate) fn cached<'k>(state: &'k ShardState, digits: &[u8]) -> Option<&'k Arc<[u8]>> {
    state.scripts.get(&digest(digits)?)
}

/// Caches a script that has compiled.
pub(crate) fn cache(state: &mut ShardState, text: &[u8]) {
    let digest = sha1(text);
    if state.scripts.get(&digest).is_none() {
        state.scripts.keep_called(digest, text);
    }
}

type Args<'a> = &'a [&'a [u8]];

/// Keys and other arguments of a call.
fn split_args<'a>(args: Args<'a>) -> Result<(Args<'a>, Args<'a>), Reply<'static>> {
    let count = integer(args[2])?;
    let rest = &args[3..];
    let Ok(count) = usize::try_from(count) else {
        return Err(Reply::refusal("ERR Number of keys can't be negative"));
    };
    let split = rest.split_at_checked(count);
    split.ok_or(Reply::refusal(
        "ERR Number of keys can't be greater than number of args",
    ))
}

fn eval(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    caller: Caller<'_>,
) -> Applied {
    let script = (sha1(args[1]), Some(args[1]));
    call(state, script, args, context, caller)
}

fn evalsha(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    caller: Caller<'_>,
) -> Applied {
    match digest(args[1]) {
        Some(digest) => call(state, (digest, None), args, context, caller),
        None => NOSCRIPT.into(),
    }
}

/// Runs a script as a write.
fn call(
    state: &mut ShardState,
    (digest, text): (Digest, Option<&[u8]>),
    args: &[&[u8]],
    context: WriteContext,
    caller: Caller<'_>,
) -> Applied {
    let prepared = split_args(args).and_then(|(keys, args)| {
        let kept = state.scripts.get(&digest).cloned();
        let (text, is_new) = match (kept, text) {
            (Some(kept), _) => (kept, false),
            (None, Some(text)) => (text.into(), true),
            // This shard lacks the script, but another may have it cached. So return the call unrun, for the coordinator to retry across
            // shards.
            (None, None) if running::may_halt(state) => return Err(Halt::Foreign.reply()),
            (None, None) => return Err(NOSCRIPT),
        };
        let mut flags = check(digest, &text, is_new)?;
        if caller.only_reads {
            flags = flags.for_read()?;
        }
        flags.check_memory(state)?;
        Ok((keys, args, text, flags, is_new))
    });
    let (keys, args, text, flags, is_new) = match prepared {
        Ok(prepared) => prepared,
        Err(refusal) => return refusal.into(),
    };
    match is_new {
        _ if attempt::is_second(context.scripting) || caller.only_reads => {}
        true => state.scripts.keep_called(digest, &text),
        false => state.scripts.note_use(&digest),
    }
    let mut running = Running::new(Access::Write(state), context, flags, caller);
    let run = Run {
        digest,
        text: &text,
        keys,
        args,
        seed: context.seed,
    };
    let reply = run_script(run, &mut running);
    Applied {
        reply,
        discarded: running.discarded.map(Box::<Discarded>::from),
    }
}

/// Parses the flags of a script. With `is_new`, also checks its length and syntax.
pub(crate) fn check(
    digest: Digest,
    text: &[u8],
    is_new: bool,
) -> Result<ScriptFlags, Reply<'static>> {
    let flags = flags::parse(text)?;
    if is_new {
        if text.len() > TEXT_BYTES {
            return Err(TOO_LONG);
        }
        let checked = INTERPRETER.with_borrow_mut(|interpreter| interpreter.check(digest, text));
        checked.map_err(|failure| ended(&failure, &hex(&digest), format1::SCRIPT_LIMITS))?;
    }
    Ok(flags)
}

/// The budgets of a script that starts now.
fn limits(running: &Running<'_>) -> Limits {
    /// A script always gets this much heap, so that scripts that delete data can run on a full node.
    const LEAST_HEAP_BYTES: usize = 64 << 20;
    let (keyspace, headroom) = (running.state(), running.headroom());
    let slice = match running.speculated {
        Some(speculated) => speculated.script_mode.steps_max(),
        None => Some(running.scripting().slice_steps)
            .filter(|steps| *steps > 0 && running.changes_state()),
    };
    match keyspace.format() {
        format if format.lacks(Feature::ScriptLimits) => format1::SCRIPT_LIMITS,
        format => Limits {
            steps: (keyspace.limits().script_max_steps).min(slice.unwrap_or(u64::MAX)),
            memory_bytes: keyspace
                .limits()
                .script_max_memory
                .min(headroom.max(LEAST_HEAP_BYTES)),
            format,
        },
    }
}

fn run_script(run: Run<'_>, running: &mut Running<'_>) -> Reply<'static> {
    let name = || hex(&run.digest);
    interpret(running, name, None, |interpreter, limits, running| {
        interpreter.run(run, limits, running)
    })
}

/// Runs a script or a function within its budgets, and frees its memory. `name` identifies it in errors. `fcall` holds the arguments of an
/// FCALL.
fn interpret(
    running: &mut Running<'_>,
    name: impl FnOnce() -> String,
    fcall: Option<&[&[u8]]>,
    start: impl FnOnce(&mut Interpreter, Limits, &mut dyn Host) -> Result<Value, Failure>,
) -> Reply<'static> {
    running.begin();
    let function = |state: &ShardState| Some(functions::RunningFunction::new(state, fcall?));
    if running.is_resumable() {
        let resumable = speculation::Resumable::new(name(), function(running.state()));
        return resumable.run(running, start);
    }
    running.watch(function);
    INTERPRETER.with_borrow_mut(|interpreter| interpret_on(interpreter, running, name, start))
}

fn interpret_on(
    interpreter: &mut Interpreter,
    running: &mut Running<'_>,
    name: impl FnOnce() -> String,
    start: impl FnOnce(&mut Interpreter, Limits, &mut dyn Host) -> Result<Value, Failure>,
) -> Reply<'static> {
    let Some((result, limits)) = attempt::run(interpreter, running, start) else {
        interpreter.rest();
        // The script ran too long for this thread, and was suspended. This reply is discarded, and a second attempt on another thread (see
        // `attempt`) gives the real one.
        return Reply::Null;
    };
    running.hold(interpreter.size_bytes());
    let is_exhausted = attempt::is_exhausted(interpreter, &result, running);
    let interrupted = running
        .watched
        .take()
        .filter(|_| is_exhausted)
        .and_then(|it| it.ended());
    if is_exhausted
        && interrupted.is_none()
        && limits.format.has(Feature::LongScripts)
        && limits.steps < running.state().limits().script_max_steps
    {
        running.halt = Some(Halt::Slow);
    }
    if let Some(speculated) = running.speculated {
        speculated
            .steps
            .set(limits.steps.saturating_sub(interpreter.steps_left()));
    }
    // Even outside the log, the reply's nesting limit follows the cluster's format, because the reply may be sent to a node of an older
    // version.
    let (state, format) = (running.state(), running.speculated.and_then(|it| it.format));
    let format = format.unwrap_or(state.logged_format());
    let result = result
        .map(|value| reply::of_value(interpreter.heap(), value, running.resp3, state, format));
    // If the reply is too large to return, roll the script back: that reply may be the only copy of the data that the script removed.
    let loses_reply = matches!(result, Ok(None)) && limits.format.has(Feature::ResultBudgets);
    running.finish(
        loses_reply
            || interrupted.is_some()
            || running.limit.is_some()
            || matches!(result, Err(Failure::Time | Failure::Memory)),
    );
    if let Some(reply) = running.halt.as_ref().map(Halt::reply).or(interrupted) {
        interpreter.rest();
        return reply;
    }
    let is_clamped = limits.format.has(Feature::MemoryBudgets)
        && limits.memory_bytes < running.state().limits().script_max_memory;
    let reply = match (result, running.limit) {
        (_, Some(Limit::NodeMemory)) => out_of_memory("more memory than", &name()),
        (_, Some(Limit::Messages)) => Reply::error(format_args!(
            "{TOO_MANY_MESSAGES}. Its writes and messages were rolled back; split the work into several calls. \
                 script: {}",
            name()
        )),
        (_, Some(Limit::Work)) => Reply::error(format_args!(
            "{ENDED} request-max-steps for one command. Its writes were rolled back; ask for less at once, or raise that \
                 setting. script: {}",
            name()
        )),
        (_, Some(Limit::Reply)) => Reply::error(format_args!(
            "{ENDED} 1 GiB for the reply to one command. Its writes were rolled back; ask for less at once. script: {}",
            name()
        )),
        (Ok(reply), _) => reply.unwrap_or_else(|| reply::too_large(running.state())),
        (Err(Failure::Memory), _) if is_clamped => {
            let need = format!("more than the {} MiB that", limits.memory_bytes >> 20);
            out_of_memory(&need, &name())
        }
        (Err(failure), _) => ended(&failure, &name(), limits),
    };
    interpreter.rest();
    running.report_calls(&reply);
    reply
}

fn out_of_memory(need: &str, name: &str) -> Reply<'static> {
    Reply::error(format_args!(
        "OOM the script was ended: it needs {need} the nodes have free. Its writes were rolled back; split the work \
         into several calls, or add memory. script: {name}"
    ))
}

/// The start of the error for a script that has reached the limit of a setting.
pub(crate) const ENDED: &str = "ERR the script was ended: it needs more than";

/// The error for a script or a function that failed.
fn ended(failure: &Failure, name: &str, limits: Limits) -> Reply<'static> {
    let at_limit = |need: String, setting: &str| {
        let (writes, remedy) = match limits.format.lacks(Feature::ScriptRollback) {
            true => ("so far remain", "upgrade all nodes to raise"),
            false => ("were rolled back", "use CONFIG SET to raise"),
        };
        Reply::error(format_args!(
            "{ENDED} {need}. Its writes {writes}; split the work into \
             several calls, or {remedy} {setting}. script: {name}"
        ))
    };
    match failure {
        Failure::Syntax(why) => Reply::error(format_args!(
            "ERR Error compiling script (new function): {why}"
        )),
        Failure::Raised { text, place } => match place {
            Some((source, line)) => {
                Reply::error(format_args!("{text} script: {name}, on {source}:{line}."))
            }
            None => Reply::error(text),
        },
        Failure::Time => at_limit(format!("{} steps", limits.steps), "script-max-steps"),
        Failure::Memory => at_limit(
            format!("{} MiB of memory", limits.memory_bytes >> 20),
            "script-max-memory",
        ),
    }
}

/// Runs a script outside the log, on the host that `running` makes for its flags.
pub(crate) fn evaluate<'r>(
    state: &ShardState,
    (digest, text): (Digest, &[u8]),
    args: &[&[u8]],
    is_read: bool,
    seed: u64,
    running: impl FnOnce(ScriptFlags) -> Running<'r>,
) -> Outcome<'static> {
    let (keys, args) = split_args(args)?;
    let flags = check(digest, text, state.scripts.get(&digest).is_none())?;
    if is_read {
        flags.for_read()?;
    }
    let run = Run {
        digest,
        text,
        keys,
        args,
        seed,
    };
    Ok(run_script(run, &mut running(flags)))
}

fn eval_ro(
    state: &ShardState,
    args: &[&[u8]],
    context: ReadContext,
    caller: Caller<'_>,
) -> Outcome<'static> {
    let script = (sha1(args[1]), args[1]);
    let running = |_| Running::of_read(state, context, ScriptFlags::NO_WRITES, caller);
    evaluate(state, script, args, true, context.random, running)
}

fn evalsha_ro(
    state: &ShardState,
    args: &[&[u8]],
    context: ReadContext,
    caller: Caller<'_>,
) -> Outcome<'static> {
    let digest = digest(args[1]).ok_or(NOSCRIPT)?;
    let text = state.scripts.get(&digest).ok_or(NOSCRIPT)?;
    let running = |_| Running::of_read(state, context, ScriptFlags::NO_WRITES, caller);
    evaluate(state, (digest, text), args, true, context.random, running)
}

fn script(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let subcommand = args[1];
    if is(subcommand, "LOAD") {
        let text = args[2];
        let digest = sha1(text);
        if state.scripts.get(&digest).is_none() {
            check(digest, text, true)?;
        }
        match state.scripts.keep_loaded(digest, text) {
            true => Ok(owned(hex(&digest))),
            false => Err(SCRIPTS_FULL),
        }
    } else if is(subcommand, "EXISTS") {
        let is_there = |digits: &&[u8]| Reply::from(cached(state, digits).is_some());
        Ok(Reply::Array(args[2..].iter().map(is_there).collect()))
    } else if is(subcommand, "FLUSH") {
        match args[2..] {
            [] => {}
            [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
            _ => {
                return Err(Reply::refusal(
                    "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
                ));
            }
        }
        state.scripts.forget();
        Ok(Reply::Ok)
    } else if is(subcommand, "KILL") {
        Err(watch::NOTBUSY)
    } else if is(subcommand, "DEBUG") {
        match args[2] {
            mode if is(mode, "NO") => Ok(Reply::Ok),
            mode if is(mode, "YES") || is(mode, "SYNC") => Err(Reply::refusal(
                "ERR script debugging is not supported, because scripts run on every replica; debug the script on \
                 a Redis server",
            )),
            _ => Err(Reply::refusal("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
        }
    } else if is(subcommand, "SHOW") {
        let text = cached(state, args[2]).ok_or(Reply::refusal("NOSCRIPT No matching script."))?;
        Ok(owned(text.to_vec()))
    } else {
        let mut help = help_text::in_format(args[0], state.format());
        if state.format().lacks(Feature::CommandOptions)
            && let Reply::Array(lines) = &mut help
        {
            // Drop the two lines for SHOW.
            lines.truncate(lines.len() - 2);
        }
        Ok(help)
    }
}
