//! The state of a script whose calls go to several shards, and the commands that it stages. `cross::step::script` drives it.

use std::cell::Cell;

use base::Format;
use command_spec::{Command, Handler, Loads, Reply, internal};
use script::{Failure, Host, Interpreter, Limits, Value};

use super::functions::RunningFunction;
use super::interpret_on;
use super::running::{Progress, Running};
use super::trace::Trace;
use crate::messages::{Published, SHARDED};

/// How a script runs in one visit of its speculation to a shard (a `Step`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ScriptMode {
    /// From the start, within the normal limits.
    #[default]
    Plain,
    /// Like `Plain`, but the script can be resumed where it stops.
    Resumable,
    /// The script stops after this many interpreter steps. The speculation then continues on this shard, as if the script's next call were
    /// for it.
    Bounded(u64),
    /// Like `Bounded`, but all scripts of the visit share this number of interpreter steps, and none can be killed.
    Sliced(u64),
}

impl ScriptMode {
    pub(super) fn steps_max(self) -> Option<u64> {
        match self {
            ScriptMode::Plain | ScriptMode::Resumable => None,
            ScriptMode::Bounded(steps) | ScriptMode::Sliced(steps) => Some(steps),
        }
    }
}

/// The state that a [`Running`] script shares with its speculation.
#[derive(Default)]
pub(crate) struct Speculated {
    pub(crate) script_mode: ScriptMode,
    /// The format whose commands the script may call.
    pub(crate) format: Option<Format>,
    /// Collects the script's calls and their counts.
    pub(crate) trace: Trace,
    /// The steps that the script has taken.
    pub(crate) steps: Cell<u64>,
    /// Whether the script stopped before its end.
    pub(crate) is_halted: Cell<bool>,
    /// Whether the script's staged writes must be dropped.
    pub(crate) is_rolled_back: Cell<bool>,
    /// Whether the script has called `SELECT` with a database that the current shard does not have.
    pub(crate) has_missed_db: Cell<bool>,
    /// The script's state, if it can be resumed.
    pub(crate) suspended: Cell<Option<Box<Resumable>>>,
}

/// A script on an interpreter of its own.
pub(crate) struct Resumable {
    pub(crate) interpreter: Interpreter,
    name: String,
    function: Option<RunningFunction>,
    /// While the script is suspended: the state of its host, and whether it uses RESP3 replies.
    host: Option<(Progress, bool)>,
}

impl Resumable {
    pub(super) fn new(name: String, function: Option<RunningFunction>) -> Box<Resumable> {
        Box::new(Resumable {
            interpreter: Interpreter::new(),
            name,
            function,
            host: None,
        })
    }

    /// Runs the script until it ends or is suspended.
    pub(crate) fn run(
        mut self: Box<Self>,
        running: &mut Running<'_>,
        start: impl FnOnce(&mut Interpreter, Limits, &mut dyn Host) -> Result<Value, Failure>,
    ) -> Reply<'static> {
        if let Some((progress, resp3)) = self.host.take() {
            running.restore(progress);
            running.resp3 = resp3;
        }
        running.watch(|_| self.function.clone());
        let reply = interpret_on(&mut self.interpreter, running, || self.name.clone(), start);
        if let Some(speculated) = running.speculated
            && self.interpreter.is_suspended()
        {
            self.host = Some((running.suspend(), running.resp3));
            speculated.suspended.set(Some(self));
        }
        reply
    }
}

/// Adds its argument, a script's text, to the script cache. A speculated `EVAL` stages this command, because it cannot change the cache
/// itself.
pub(crate) static CACHE: Command = internal(
    434,
    "cache",
    2,
    Handler::Write(|state, args, _| {
        super::cache(state, args[1]);
        Reply::Ok
    }),
)
.loading(Loads::Nothing);

/// Sends a script's message. Its arguments are `publish` or `spublish`, the channel and the message.
pub(crate) static PUBLISH: Command = internal(
    435,
    "announce",
    4,
    Handler::Write(|state, args, _| {
        Published::new(args[1] == SHARDED.as_bytes(), args[2], args[3]).record(state);
        Reply::Ok
    }),
)
.loading(Loads::Nothing);
