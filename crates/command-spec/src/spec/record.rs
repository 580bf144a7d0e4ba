//! A command's record: its id in the log, its [`Spec`] and its handler.

use base::{Db, Format, Timestamp};
use keyspace::{Discarded, ShardState};

use super::{Cost, Estimate, Flags, Loads, Spec};
use crate::meter::Meter;
use crate::reply::Reply;
use crate::scripting::Scripting;

/// A command's id in the log. It never changes and is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u16);

/// The complete definition of a command. Each module exports its records, from which dispatch, `COMMAND` and the documentation are derived.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The command's id in the log.
    pub id: CommandId,
    /// The command's static description.
    pub spec: Spec,
    /// The function that runs the command.
    pub handler: Handler,
}

impl Spec {
    /// The record with this id and handler.
    pub const fn command(self, id: u16, handler: Handler) -> Command {
        Command {
            id: CommandId(id),
            spec: self,
            handler,
        }
    }
}

impl Command {
    /// Sets the function that estimates the command's cost.
    pub const fn costing(mut self, estimate: Estimate) -> Command {
        self.spec.cost = Cost::Of(estimate);
        self
    }

    /// Sets which values must be loaded from disk before the command runs.
    pub const fn loading(mut self, loads: Loads) -> Command {
        self.spec.loads = loads;
        self
    }

    /// The first format that has this command, derived from its id.
    #[inline]
    pub const fn format(&self) -> Format {
        match self.id.0 {
            320..500 => Format::V2,
            600..800 => Format::V3,
            800..950 => Format::V4,
            950..1024 => Format::V5,
            _ => Format::V1,
        }
    }

    /// The command with this name in `format`: this one, an earlier one that it replaced, or none.
    #[inline]
    pub fn in_format(&'static self, format: Format) -> Option<&'static Command> {
        if self.format() <= format {
            return Some(self);
        }
        self.spec.replaces
    }

    /// The subcommand that `args` calls, if it was added in a later format than the command. All such subcommands are from format 2.
    #[inline]
    pub fn newer_subcommand(&self, args: &[&[u8]]) -> Option<&'static Spec> {
        self.spec.called(args).filter(|spec| lacks_subcommand(spec))
    }
}

/// The record of a command that clients never call and that has no keys. A read is `fast`.
pub const fn internal(id: u16, name: &'static str, arity: i16, handler: Handler) -> Command {
    let flags = match handler {
        Handler::Read(_) => Flags::READONLY.with(Flags::FAST),
        _ => Flags::WRITE,
    };
    Spec {
        name,
        arity,
        flags,
        loads: Loads::Unknown,
        ..Spec::EMPTY
    }
    .command(id, handler)
}

/// The function that runs a command. `args[0]` is the name, and [`Spec::check`] has accepted the call.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Changes nothing, so it can run on a replica without a log entry.
    Read(for<'k> fn(&'k ShardState, &[&[u8]], ReadContext) -> Reply<'k>),
    /// Runs as part of a committed entry, the same on every replica.
    Write(fn(&mut ShardState, &[&[u8]], WriteContext) -> Reply<'static>),
    /// A write that may remove so much data that it is worth freeing on another thread.
    Flush(fn(&mut ShardState, &[&[u8]], WriteContext) -> Applied),
}

impl Handler {
    /// Whether the command goes through the log.
    pub const fn is_write(&self) -> bool {
        !matches!(self, Handler::Read(_))
    }
}

/// Wraps a function that returns an [`Outcome`](crate::argument::Outcome) as a [`Handler::Read`]. The function takes the `Keyspace`, or the
/// [`ShardState`] if it needs more than keys and values. Further arguments are passed after the context, so that related commands can share
/// one function.
#[macro_export]
macro_rules! reads {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Read(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Wraps a function that returns an [`Outcome`](crate::argument::Outcome) as a [`Handler::Write`], like [`reads!`](crate::reads).
#[macro_export]
macro_rules! writes {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Write(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Wraps a function that takes the `Keyspace`, or further arguments, as a [`Handler::Flush`].
#[macro_export]
macro_rules! flushes {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Flush(|state, args, context| $run(state, args, context $(, $more)*))
    };
}

/// Wraps a function that takes further arguments as an [`Estimate`].
#[macro_export]
macro_rules! estimates {
    ($run:ident $(, $more:expr)*) => {
        |args, state, db| $run(args, state, db $(, $more)*)
    };
}

/// The inputs of a read other than its arguments.
#[derive(Clone, Copy, Debug)]
pub struct ReadContext<'m> {
    /// The selected database.
    pub db: Db,
    /// The time for expiry checks: the later of the last entry's timestamp and the reader's clock.
    pub now: Timestamp,
    /// The random seed for commands such as RANDOMKEY.
    pub random: u64,
    /// The request's meter.
    pub meter: &'m Meter,
    /// The limits and observers of the request's scripts.
    pub scripting: &'m Scripting<'m>,
}

impl<'m> ReadContext<'m> {
    /// A context whose scripts have no step limit for the log (`slice_steps`) and no observer.
    #[inline]
    pub fn new(db: Db, now: Timestamp, random: u64, meter: &'m Meter) -> ReadContext<'m> {
        ReadContext {
            db,
            now,
            random,
            meter,
            scripting: &Scripting::NONE,
        }
    }

    /// Sets the limits and observers of scripts.
    #[inline]
    #[must_use]
    pub fn with(self, scripting: &'m Scripting<'m>) -> ReadContext<'m> {
        ReadContext { scripting, ..self }
    }
}

/// The inputs of a write other than its arguments.
#[derive(Clone, Copy, Debug)]
pub struct WriteContext<'m> {
    /// The selected database.
    pub db: Db,
    /// The entry's timestamp, which is already set on the keyspace.
    pub stamp: Timestamp,
    /// The entry's random seed, mixed with the command's position in the entry.
    pub seed: u64,
    /// The request's meter.
    pub meter: &'m Meter,
    /// The limits and observers of the request's scripts.
    pub scripting: &'m Scripting<'m>,
}

impl<'m> WriteContext<'m> {
    /// A context whose scripts have no step limit for the log (`slice_steps`) and no observer.
    #[inline]
    pub fn new(db: Db, stamp: Timestamp, seed: u64, meter: &'m Meter) -> WriteContext<'m> {
        WriteContext {
            db,
            stamp,
            seed,
            meter,
            scripting: &Scripting::NONE,
        }
    }

    /// Sets the limits and observers of scripts.
    #[inline]
    #[must_use]
    pub fn with(self, scripting: &'m Scripting<'m>) -> WriteContext<'m> {
        WriteContext { scripting, ..self }
    }

    /// The context for a read within an entry, which uses the entry's timestamp as the current time.
    pub fn for_read(self) -> ReadContext<'m> {
        ReadContext {
            db: self.db,
            now: self.stamp,
            random: self.seed,
            meter: self.meter,
            scripting: self.scripting,
        }
    }
}

/// The result of applying a command.
pub struct Applied {
    /// The reply for the client.
    pub reply: Reply<'static>,
    /// The data that a flush removed. Dropping it may be slow, so the caller chooses the thread. Boxed because it is rare.
    pub discarded: Option<Box<Discarded>>,
}

impl From<Reply<'static>> for Applied {
    #[inline]
    fn from(reply: Reply<'static>) -> Applied {
        Applied {
            reply,
            discarded: None,
        }
    }
}

/// Whether format 2 added this subcommand to a data command of format 1. A format 1 node cannot decode a call of it.
pub fn lacks_subcommand(spec: &Spec) -> bool {
    spec.name == "script|show"
}
