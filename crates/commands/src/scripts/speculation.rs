//! The state of a script whose calls go to several shards, and the commands that it stages. `cross::step::script` drives it.

use std::cell::Cell;

use base::Format;
use command::{Command, Handler, Loads, Reply, internal};
use script::{Failure, Host, Interpreter, Limits, Value};

use super::functions::RunningFunction;
use super::interpret_on;
use super::running::{Progress, Running};
use super::trace::Trace;
use crate::messages::{Published, SHARDED};

/// How a step runs a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Manner {
    /// From its start, within its limits.
    #[default]
    Plain,
    /// Likewise, but so that it can be resumed where it stops.
    Resumable,
    /// It stops after so many steps, as if its next call were for this shard.
    Bounded(u64),
    /// Likewise, but the steps are for all scripts of the step, and none can be killed.
    Sliced(u64),
}

impl Manner {
    pub(super) fn steps_max(self) -> Option<u64> {
        match self {
            Manner::Plain | Manner::Resumable => None,
            Manner::Bounded(steps) | Manner::Sliced(steps) => Some(steps),
        }
    }
}

/// What a [`Running`] script shares with its speculation.
#[derive(Default)]
pub(crate) struct Speculated {
    pub(crate) manner: Manner,
    /// The format whose commands it may call.
    pub(crate) format: Option<Format>,
    /// It gets the calls and their counts.
    pub(crate) trace: Trace,
    /// The steps that the script has taken.
    pub(crate) steps: Cell<u64>,
    /// It has stopped before its end.
    pub(crate) is_halted: Cell<bool>,
    /// Its staged writes must be dropped.
    pub(crate) is_rolled_back: Cell<bool>,
    /// A `SELECT` was out of range.
    pub(crate) has_missed_db: Cell<bool>,
    /// Its state, if it can be resumed.
    pub(crate) suspended: Cell<Option<Box<Resumable>>>,
}

/// A script on an interpreter of its own.
pub(crate) struct Resumable {
    pub(crate) interpreter: Interpreter,
    name: String,
    function: Option<RunningFunction>,
    /// While it is suspended: the state of its host, and whether that gives the replies of RESP3.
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

    /// Runs it until it ends or stops.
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

/// Caches a script as EVAL does.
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
