//! Functions: FUNCTION, FCALL and FCALL_RO.
//!
//! A library is stored as its source text and reloaded for each call, so that no local variable survives from one call to the next.
//! Otherwise a replica that replayed the log would differ from one that loaded a snapshot.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::{Feature, Format};
use command_spec::argument::{Outcome, is, owned, parse_integer};
use command_spec::split::{Gather, Split};
use command_spec::{
    Applied, Command, Cost, Flags, Meter, ReadContext, Reply, Role, Spec, WriteContext, apply,
    flushes, glob, help, reads, writes,
};
use keyspace::{Discarded, FunctionIndex, ShardState};
use script::{FLAGS, Failure, Function, Interpreter, Limits, Run, sha1};

use super::flags::ScriptFlags;
use super::running::{Access, Caller, Running};
use super::{
    EVAL, EVAL_RO, INTERPRETER, NOT_FOR_READS, SUBCOMMAND, TEXT_BYTES, TOO_LONG, help_text,
    interpret, watch,
};
use crate::format1::SCRIPT_LIMITS;

const FCALL: Spec = Spec {
    name: "fcall",
    since: "7.0.0",
    summary: "Calls a function.",
    complexity: "Depends on the function",
    syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
    role: Role::Fcall,
    ..EVAL
};

const LIBRARIES: Spec = Spec {
    since: "7.0.0",
    ..SUBCOMMAND
};

/// The base record of the subcommands that change the libraries.
const CHANGE: Spec = Spec {
    flags: Flags::NOSCRIPT.with(Flags::WRITE),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    ..LIBRARIES
};

pub(crate) static COMMANDS: &[Command] = &[
    Spec {
        name: "function",
        flags: Flags::NONE,
        categories: command_spec::Categories::NONE,
        summary: "Manages function libraries.",
        complexity: "Depends on the subcommand",
        split: Split::Everywhere(Gather::AnyOne),
        subcommands: &[
            Spec {
                name: "function|delete",
                arity: 3,
                summary: "Removes a library.",
                syntax: "library-name",
                ..CHANGE
            },
            Spec {
                name: "function|dump",
                arity: 2,
                summary: "Serializes all libraries for FUNCTION RESTORE.",
                complexity: "O(N), N being the number of libraries",
                role: Role::ReadLibraries,
                ..LIBRARIES
            },
            Spec {
                name: "function|flush",
                summary: "Removes all libraries.",
                complexity: "O(N), N being the number of libraries",
                syntax: "[ASYNC | SYNC]",
                ..CHANGE
            },
            help::record("function|help", "7.0.0", &LIBRARIES),
            Spec {
                name: "function|kill",
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                summary: "Ends a function that has run too long; with FORCE, also after writes.",
                syntax: "[FORCE]",
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                role: Role::KillFunction,
                ..LIBRARIES
            },
            Spec {
                name: "function|list",
                summary: "Lists the libraries and their functions.",
                complexity: "O(N), N being the number of functions",
                syntax: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
                tips: &["nondeterministic_output_order"],
                role: Role::ReadLibraries,
                ..LIBRARIES
            },
            Spec {
                name: "function|load",
                arity: -3,
                flags: Flags::NOSCRIPT.with(Flags::WRITE).with(Flags::DENYOOM),
                summary: "Loads a library.",
                syntax: "[REPLACE] function-code",
                ..CHANGE
            },
            Spec {
                name: "function|restore",
                arity: -3,
                flags: Flags::NOSCRIPT.with(Flags::WRITE).with(Flags::DENYOOM),
                summary: "Loads libraries from a FUNCTION DUMP payload of Piccolo or Redis.",
                complexity: "O(N), N being the number of functions",
                syntax: "serialized-value [FLUSH | APPEND | REPLACE]",
                ..CHANGE
            },
            Spec {
                name: "function|stats",
                arity: 2,
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                summary: "Returns the running function, and the number of libraries and functions.",
                tips: &[
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                role: Role::FunctionStats,
                ..LIBRARIES
            },
        ],
        cost: Cost::Of(|_, _, _| usize::MAX),
        role: Role::Libraries,
        ..LIBRARIES
    }
    .command(235, writes!(function)),
    FCALL.command(236, flushes!(fcall, Caller::UNBOUND)),
    Spec {
        name: "fcall_ro",
        since: "7.0.0",
        summary: "Calls a read-only function.",
        complexity: "Depends on the function",
        syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
        role: Role::Fcall,
        ..EVAL_RO
    }
    .command(237, reads!(fcall_ro, Caller::UNBOUND)),
];

type Libraries = BTreeMap<Vec<u8>, Arc<[u8]>>;

/// A library that was loaded on this thread, with its source text.
struct Loaded {
    text: Arc<[u8]>,
    format: Format,
    digest: [u8; 20],
    functions: Vec<Function>,
    /// The results of [`function_pops`], by the position of the function.
    pops: RefCell<BTreeMap<usize, bool>>,
}

thread_local! {
    /// Caches each library's digest and functions, so that they are not recomputed for each call.
    static LOADED: RefCell<BTreeMap<Vec<u8>, Rc<Loaded>>> = const { RefCell::new(BTreeMap::new()) };
}

pub(super) fn drop_loaded() {
    LOADED.take();
}

const SCRIPTS_FULL: Reply<'static> = Reply::refusal(
    "ERR libraries and cached scripts have reached the limit of 64 MiB; free space with FUNCTION DELETE or SCRIPT FLUSH",
);

/// Runs the text of a library, and passes its registered functions to `read`.
fn register<T>(
    digest: [u8; 20],
    text: &[u8],
    state: &ShardState,
    read: impl FnOnce(&Interpreter, Vec<Function>) -> T,
) -> Result<T, Failure> {
    let meter = Meter::default();
    let context = WriteContext::new(base::Db::default(), state.stamp(), 0, &meter);
    let mut running = Running::new(
        Access::Read(state),
        context,
        ScriptFlags::NO_WRITES,
        Caller::UNBOUND,
    );
    // The result is cached, so it must not depend on the settings.
    let limits = Limits {
        format: state.format(),
        ..SCRIPT_LIMITS
    };
    INTERPRETER.with_borrow_mut(|interpreter| {
        let functions = interpreter.load(digest, text, limits, &mut running)?;
        Ok(read(interpreter, functions))
    })
}

/// The functions of a library.
fn loaded(name: &[u8], text: &Arc<[u8]>, state: &ShardState) -> Result<Rc<Loaded>, Reply<'static>> {
    let format = state.format();
    let known = LOADED.with_borrow(|loaded| loaded.get(name).cloned());
    if let Some(known) = known
        && Arc::ptr_eq(&known.text, text)
        && known.format == format
    {
        return Ok(known);
    }
    let digest = sha1(text);
    let functions =
        register(digest, text, state, |_, functions| functions).map_err(
            |failure| match failure {
                Failure::Syntax(why) => {
                    Reply::error(format_args!("ERR Error compiling function: {why}"))
                }
                Failure::Raised { text, .. } => {
                    Reply::error(format_args!("ERR Error registering functions: {text}"))
                }
                Failure::Time | Failure::Memory => {
                    Reply::refusal("ERR Error registering functions: ERR FUNCTION LOAD timeout")
                }
            },
        )?;
    let loaded = Rc::new(Loaded {
        text: Arc::clone(text),
        format,
        digest,
        functions,
        pops: RefCell::default(),
    });
    LOADED.with_borrow_mut(|all| {
        // Bound the cache, which may still hold deleted libraries.
        if all.len() > 2 * state.scripts.libraries().len() + 16 {
            all.clear();
        }
        all.insert(name.to_vec(), Rc::clone(&loaded));
    });
    Ok(loaded)
}

/// Parses the library's name from its shebang line.
fn name_of(text: &[u8]) -> Result<Vec<u8>, Reply<'static>> {
    if !text.starts_with(b"#!") {
        return Err(Reply::refusal("ERR Missing library metadata"));
    }
    let Some(end) = memchr::memchr(b'\n', text) else {
        return Err(Reply::refusal("ERR Invalid library metadata"));
    };
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_whitespace();
    let engine = words
        .next()
        .and_then(|word| word.get(2..))
        .unwrap_or_default();
    let mut name = None;
    for word in words {
        // Quotes may enclose the whole word, or only the name.
        let word = word.trim_matches('"');
        match word.split_at_checked("name=".len()) {
            Some((key, _)) if key.eq_ignore_ascii_case("name=") && name.is_some() => {
                return Err(Reply::refusal(
                    "ERR Invalid metadata value, name argument was given multiple times",
                ));
            }
            Some((key, value)) if key.eq_ignore_ascii_case("name=") => {
                name = Some(value.trim_matches('"').to_owned());
            }
            _ => {
                return Err(Reply::error(format_args!(
                    "ERR Invalid metadata value given: {word}"
                )));
            }
        }
    }
    let Some(name) = name else {
        return Err(Reply::refusal("ERR Library name was not given"));
    };
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if name.is_empty() || !name.bytes().all(is_part) {
        return Err(Reply::refusal(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one \
             character long",
        ));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(Reply::error(format_args!(
            "ERR Engine '{engine}' not found"
        )));
    }
    Ok(name.into_bytes())
}

/// The names of the functions that a library registers, as a [`keyspace::ListFunctions`]. `None` if the library no longer loads in the
/// current format; `FUNCTION LIST` reports its error.
pub(crate) fn function_names(
    name: &[u8],
    text: &Arc<[u8]>,
    state: &ShardState,
) -> Option<Vec<Vec<u8>>> {
    let library = loaded(name, text, state).ok()?;
    Some(library.functions.iter().map(|it| it.name.clone()).collect())
}

/// The functions of a library that is to be stored.
fn loaded_new(
    name: &[u8],
    text: &Arc<[u8]>,
    state: &ShardState,
) -> Result<Rc<Loaded>, Reply<'static>> {
    if text.len() > TEXT_BYTES {
        return Err(TOO_LONG);
    }
    let new = loaded(name, text, state)?;
    match new.functions.is_empty() {
        true => Err(Reply::refusal("ERR No functions registered")),
        false => Ok(new),
    }
}

/// Checks that none of the other `libraries` has a function of the same name as the new one. With `fails_if_broken`, a library that no
/// longer loads in this format makes the check fail with its error.
fn check_names(
    (name, new): (&[u8], &Loaded),
    (libraries, index): (&Libraries, &FunctionIndex),
    fails_if_broken: bool,
    state: &ShardState,
) -> Result<(), Reply<'static>> {
    let functions = new.functions.iter();
    let rivals = functions.flat_map(|function| index.libraries_with(&function.name));
    let broken = index.broken().iter().take_while(|_| fails_if_broken);
    let rivals = rivals.chain(broken).filter(|rival| *rival != name);
    for other in BTreeSet::from_iter(rivals) {
        let text = &libraries[other];
        let other = loaded(other, text, state)?;
        let is_new =
            |function: &&Function| new.functions.iter().any(|new| new.name == function.name);
        if let Some(function) = other.functions.iter().find(is_new) {
            let name = String::from_utf8_lossy(&function.name);
            return Err(Reply::error(format_args!(
                "ERR Function {name} already exists"
            )));
        }
    }
    Ok(())
}

/// Adds libraries to others in turn, or replaces some of them. Each library is visited once.
fn add(
    libraries: &mut Libraries,
    new: Vec<(Vec<u8>, Arc<[u8]>)>,
    state: &ShardState,
) -> Result<(), Reply<'static>> {
    // Remove the replaced libraries first, so that their function names do not conflict with the new ones.
    for (name, _) in &new {
        libraries.remove(name);
    }
    let mut index = FunctionIndex::default();
    for (name, text) in &*libraries {
        index.insert(name, function_names(name, text, state));
    }
    for (name, text) in new {
        let library = loaded_new(&name, &text, state)?;
        check_names((&name, &library), (libraries, &index), true, state)?;
        index.insert(&name, function_names(&name, &text, state));
        libraries.insert(name, text);
    }
    Ok(())
}

fn function(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let rest = &args[2..];
    match args[1].to_ascii_lowercase().as_slice() {
        b"load" | b"restore" if state.format().has(Feature::MemoryBudgets) && state.is_full() => {
            Err(apply::refusal(state))
        }
        b"load" => load(state, rest),
        b"restore" => restore(state, rest),
        b"list" => list(state, rest),
        b"stats" => stats(state),
        b"delete" => {
            if !state.scripts.libraries().contains_key(rest[0]) {
                return Err(Reply::refusal("ERR Library not found"));
            }
            state.set_library(rest[0], None, function_names);
            Ok(Reply::Ok)
        }
        b"flush" => match rest {
            [] => flush(state),
            [mode] if is(mode, "ASYNC") || is(mode, "SYNC") => flush(state),
            [_] => Err(Reply::refusal(
                "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
            )),
            _ => Err(Reply::error(format_args!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                String::from_utf8_lossy(args[1])
            ))),
        },
        b"dump" => {
            let texts = state.scripts.libraries().values();
            Ok(owned(rdb::write_libraries(texts.map(|text| &**text))))
        }
        b"kill" => Err(watch::NOTBUSY),
        _ => Ok(help_text::in_format(args[0], state.format())),
    }
}

fn flush(state: &mut ShardState) -> Outcome<'static> {
    state.scripts.set_libraries(Libraries::new(), state.stamp());
    Ok(Reply::Ok)
}

fn load(state: &mut ShardState, args: &[&[u8]]) -> Outcome<'static> {
    let (text, options) = args
        .split_last()
        .expect("the number of arguments was checked");
    if let Some(option) = options.iter().find(|option| !is(option, "REPLACE")) {
        let option = String::from_utf8_lossy(option);
        return Err(Reply::error(format_args!(
            "ERR Unknown option given: {option}"
        )));
    }
    let name = name_of(text)?;
    let text: Arc<[u8]> = (*text).into();
    let replaces = state.scripts.libraries().contains_key(&name);
    if replaces && options.is_empty() {
        let name = String::from_utf8_lossy(&name);
        return Err(Reply::error(format_args!(
            "ERR Library '{name}' already exists"
        )));
    }
    let new = loaded_new(&name, &text, state)?;
    let stored = (
        state.scripts.libraries(),
        state.function_index(function_names),
    );
    check_names((&name, &new), stored, replaces, state)?;
    match state.set_library(&name, Some(text), function_names) {
        true => Ok(owned(name)),
        false => Err(SCRIPTS_FULL),
    }
}

fn restore(state: &mut ShardState, args: &[&[u8]]) -> Outcome<'static> {
    let (mut flushes, mut replaces) = (false, false);
    match args[1..] {
        [] => {}
        [policy] if is(policy, "APPEND") => {}
        [policy] if is(policy, "REPLACE") => replaces = true,
        [policy] if is(policy, "FLUSH") => flushes = true,
        [_] => {
            return Err(Reply::refusal(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => {
            return Err(Reply::refusal(
                "ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.",
            ));
        }
    }
    let texts = rdb::read_libraries(handlers::dump::open(state, args[0])?)
        .map_err(|corrupt| Reply::error(format_args!("ERR {corrupt}")))?;
    let mut libraries = match flushes {
        true => Libraries::new(),
        false => state.scripts.libraries().clone(),
    };
    let mut new = Vec::with_capacity(texts.len());
    for text in texts {
        let name = name_of(&text)?;
        if libraries.contains_key(&name) && !replaces {
            let name = String::from_utf8_lossy(&name);
            return Err(Reply::error(format_args!(
                "ERR Library {name} already exists"
            )));
        }
        new.push((name, Arc::from(&*text)));
    }
    add(&mut libraries, new, state)?;
    match state.scripts.set_libraries(libraries, state.stamp()) {
        true => Ok(Reply::Ok),
        false => Err(SCRIPTS_FULL),
    }
}

fn field(name: &'static str, value: Reply<'static>) -> (Reply<'static>, Reply<'static>) {
    (Reply::bulk(name.as_bytes()), value)
}

fn list(state: &ShardState, args: &[&[u8]]) -> Outcome<'static> {
    let (mut pattern, mut with_code) = (None, false);
    let mut options = args.iter();
    while let Some(option) = options.next() {
        if is(option, "WITHCODE") && !with_code {
            with_code = true;
        } else if is(option, "LIBRARYNAME") && pattern.is_none() {
            let Some(name) = options.next() else {
                return Err(Reply::refusal("ERR library name argument was not given"));
            };
            pattern = Some(*name);
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(Reply::error(format_args!("ERR Unknown argument {option}")));
        }
    }
    let mut all = Vec::new();
    for (name, text) in state.scripts.libraries() {
        let (folded, lower) = (
            pattern.map(<[u8]>::to_ascii_lowercase),
            name.to_ascii_lowercase(),
        );
        if let Some(pattern) = folded
            && !glob::matches(&pattern, &lower).ok_or(glob::TOO_SLOW)?
        {
            continue;
        }
        let functions = loaded(name, text, state)?;
        let functions = functions.functions.iter().map(described).collect();
        let mut library = vec![
            field("library_name", owned(name.clone())),
            field("engine", Reply::bulk(b"LUA")),
            field("functions", Reply::Array(functions)),
        ];
        if with_code {
            library.push(field("library_code", owned(text.to_vec())));
        }
        all.push(Reply::Map(library));
    }
    Ok(Reply::Array(all))
}

fn described(function: &Function) -> Reply<'static> {
    let description = function.description.clone();
    let flags = FLAGS.iter().enumerate();
    let flags = flags.filter(|(number, _)| function.flags.contains(number));
    Reply::Map(vec![
        field("name", owned(function.name.clone())),
        field("description", description.map_or(Reply::Null, owned)),
        field(
            "flags",
            Reply::Set(flags.map(|(_, flag)| Reply::Simple(flag)).collect()),
        ),
    ])
}

fn stats(state: &ShardState) -> Outcome<'static> {
    let mut functions = 0;
    for (name, text) in state.scripts.libraries() {
        functions += loaded(name, text, state)?.functions.len();
    }
    Ok(stats_of(
        Reply::Null,
        (state.scripts.libraries().len(), functions),
    ))
}

fn stats_of(running: Reply<'static>, (libraries, functions): (usize, usize)) -> Reply<'static> {
    let counts = Reply::Map(vec![
        field("libraries_count", libraries.into()),
        field("functions_count", functions.into()),
    ]);
    Reply::Map(vec![
        field("running_script", running),
        field("engines", Reply::Map(vec![field("LUA", counts)])),
    ])
}

/// The data that FUNCTION STATS needs while a running function holds the keyspace.
#[derive(Clone)]
pub(super) struct RunningFunction {
    call: Arc<[Reply<'static>]>,
    /// The number of libraries and of functions.
    counts: (usize, usize),
}

impl RunningFunction {
    /// FUNCTION STATS shows this much of a call.
    const SHOWN_BYTES: usize = 64 << 10;

    /// Captures an `FCALL` and the shard's counts. The caller must already have found the function that `call` names.
    pub(super) fn new(state: &ShardState, call: &[&[u8]]) -> RunningFunction {
        let mut left = Self::SHOWN_BYTES;
        let shown = call.iter().map_while(|arg| {
            let part = &arg[..arg.len().min(left.checked_sub(1)?)];
            left -= part.len() + 1;
            Some(owned(part.to_vec()))
        });
        RunningFunction {
            call: shown.collect(),
            counts: (
                state.scripts.libraries().len(),
                state.function_index(function_names).count_functions(),
            ),
        }
    }

    pub(super) fn stats(&self, elapsed: Duration) -> Reply<'static> {
        let running = Reply::Map(vec![
            field("name", self.call[1].clone()),
            field("command", Reply::Array(self.call.to_vec())),
            field("duration_ms", Reply::Integer(elapsed.as_millis() as i64)),
        ]);
        stats_of(running, self.counts)
    }
}

/// A validated FCALL: the library, the function's flags, the keys and the other arguments.
struct Call<'a> {
    library: Rc<Loaded>,
    flags: ScriptFlags,
    keys: &'a [&'a [u8]],
    args: &'a [&'a [u8]],
}

/// Whether a function *pops*: whether its reply may be the only copy of data that it removes. `judge` decides that by the strings that the
/// function may use. `None` if there is no such function.
pub(super) fn function_pops(
    state: &ShardState,
    function: &[u8],
    judge: fn(BTreeSet<&[u8]>) -> bool,
) -> Option<bool> {
    let index = state.function_index(function_names);
    let name = index.libraries_with(function).next()?;
    let library = loaded(name, &state.scripts.libraries()[name], state).ok()?;
    let at = (library.functions.iter()).position(|it| it.name.eq_ignore_ascii_case(function))?;
    let mut known = library.pops.borrow_mut();
    Some(*known.entry(at).or_insert_with(|| {
        let pops = |interpreter: &Interpreter, _| judge(interpreter.strings_of(at));
        register(library.digest, &library.text, state, pops) == Ok(true)
    }))
}

/// The flags of the function that a call names.
pub(super) fn flags_of(state: &ShardState, args: &[&[u8]]) -> Option<ScriptFlags> {
    prepare(state, args).ok().map(|call| call.flags)
}

fn prepare<'a>(state: &ShardState, args: &'a [&'a [u8]]) -> Result<Call<'a>, Reply<'static>> {
    for name in state.function_index(function_names).libraries_with(args[1]) {
        let library = loaded(name, &state.scripts.libraries()[name], state)?;
        let called = |function: &&Function| function.name.eq_ignore_ascii_case(args[1]);
        let Some(function) = library.functions.iter().find(called) else {
            continue;
        };
        if parse_integer(args[2]).is_none() {
            return Err(Reply::refusal("ERR Bad number of keys provided"));
        }
        let flags = ScriptFlags {
            has_flags: true,
            no_writes: function.flags.contains(&0),
            allow_oom: function.flags.contains(&1),
        };
        let (keys, args) = super::split_args(args)?;
        return Ok(Call {
            library,
            flags,
            keys,
            args,
        });
    }
    Err(Reply::refusal("ERR Function not found"))
}

fn run(call: &Call<'_>, args: &[&[u8]], seed: u64, running: &mut Running<'_>) -> Reply<'static> {
    let name = args[1];
    let run = Run {
        digest: call.library.digest,
        text: &call.library.text,
        keys: call.keys,
        args: call.args,
        seed,
    };
    let shown = || String::from_utf8_lossy(name).into_owned();
    interpret(
        running,
        shown,
        Some(args),
        |interpreter, limits, running| interpreter.call(run, name, limits, running),
    )
}

pub(super) fn fcall(
    state: &mut ShardState,
    args: &[&[u8]],
    context: WriteContext,
    caller: Caller<'_>,
) -> Applied {
    let prepared = prepare(state, args).and_then(|call| {
        if caller.only_reads && !call.flags.no_writes {
            return Err(NOT_FOR_READS);
        }
        call.flags.check_memory(state)?;
        Ok(call)
    });
    let call = match prepared {
        Ok(call) => call,
        Err(refusal) => return refusal.into(),
    };
    let mut running = Running::new(Access::Write(state), context, call.flags, caller);
    let reply = run(&call, args, context.seed, &mut running);
    Applied {
        reply,
        discarded: running.discarded.map(Box::<Discarded>::from),
    }
}

pub(super) fn fcall_ro(
    state: &ShardState,
    args: &[&[u8]],
    context: ReadContext,
    caller: Caller<'_>,
) -> Outcome<'static> {
    let running = |flags| Running::of_read(state, context, flags, caller);
    evaluate(state, args, true, context.random, running)
}

/// Calls a function outside the log, on the host that `running` makes for its flags.
pub(crate) fn evaluate<'r>(
    state: &ShardState,
    args: &[&[u8]],
    is_read: bool,
    seed: u64,
    running: impl FnOnce(ScriptFlags) -> Running<'r>,
) -> Outcome<'static> {
    let call = prepare(state, args)?;
    if is_read && !call.flags.no_writes {
        return Err(NOT_FOR_READS);
    }
    Ok(run(&call, args, seed, &mut running(call.flags)))
}
