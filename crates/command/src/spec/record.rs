//! A command's record: its id in the log, its [`Spec`] and its handler.

use base::{Db, Format, Timestamp};
use keyspace::{Discarded, ShardState};

use super::{Cost, Estimate, Flags, Loads, Spec};
use crate::meter::Meter;
use crate::reply::Reply;
use crate::scripting::Scripting;

/// A command's number in the log. It never changes and is never used again for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u16);

/// All there is to a command. Each file of a subject exports its records; dispatch, `COMMAND`
/// and the documentation follow from them.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Its number in the log.
    pub id: CommandId,
    /// What is known without running it.
    pub spec: Spec,
    /// What runs it.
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
    /// The same with a rule for its cost.
    pub const fn costing(mut self, estimate: Estimate) -> Command {
        self.spec.cost = Cost::Of(estimate);
        self
    }

    /// The same with a rule for the values that it reads.
    pub const fn loading(mut self, loads: Loads) -> Command {
        self.spec.loads = loads;
        self
    }

    /// The first format that has it, which follows from its id.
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

    /// The command that has its name in `format`: itself, an earlier one that it replaced, or none.
    #[inline]
    pub fn in_format(&'static self, format: Format) -> Option<&'static Command> {
        if self.format() <= format {
            return Some(self);
        }
        self.spec.replaces
    }

    /// The subcommand that `args` calls, if the command is older than it. All such are of format 2.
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

/// What runs a command. `args[0]` is the name, and [`Spec::check`] has accepted the call.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Changes nothing; runs where the data is, through no log.
    Read(for<'k> fn(&'k ShardState, &[&[u8]], ReadContext) -> Reply<'k>),
    /// Runs as part of a committed entry, the same on every replica.
    Write(fn(&mut ShardState, &[&[u8]], WriteContext) -> Reply<'static>),
    /// A write that may take so much out of the keyspace that freeing it is worth a thread.
    Flush(fn(&mut ShardState, &[&[u8]], WriteContext) -> Applied),
}

impl Handler {
    /// Whether it goes through the log.
    pub const fn is_write(&self) -> bool {
        !matches!(self, Handler::Read(_))
    }
}

/// Makes a [`Handler::Read`] of a function whose [`Outcome`](crate::argument::Outcome) may be a refusal.
/// It takes the `Keyspace`, or the [`ShardState`] if it needs more than keys and values.
/// Further arguments are passed after the context, so that a family of commands shares one function.
#[macro_export]
macro_rules! reads {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Read(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Makes a [`Handler::Write`] in the same way.
#[macro_export]
macro_rules! writes {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Write(|state, args, context| {
            $run(state, args, context $(, $more)*).unwrap_or_else(|refusal| refusal)
        })
    };
}

/// Makes a [`Handler::Flush`] of a function that takes the `Keyspace`, or further arguments.
#[macro_export]
macro_rules! flushes {
    ($run:ident $(, $more:expr)*) => {
        $crate::spec::Handler::Flush(|state, args, context| $run(state, args, context $(, $more)*))
    };
}

/// Makes an [`Estimate`] of a function that takes further arguments.
#[macro_export]
macro_rules! estimates {
    ($run:ident $(, $more:expr)*) => {
        |args, state, db| $run(args, state, db $(, $more)*)
    };
}

/// What a read knows beside its arguments.
#[derive(Clone, Copy, Debug)]
pub struct ReadContext<'m> {
    /// The database.
    pub db: Db,
    /// The time at which expiry is judged: the later of the last stamp and the reader's clock.
    pub now: Timestamp,
    /// What picks for RANDOMKEY and its kin.
    pub random: u64,
    /// That of the request.
    pub meter: &'m Meter,
    /// How its scripts run.
    pub scripting: &'m Scripting<'m>,
}

impl<'m> ReadContext<'m> {
    /// For a request whose scripts nobody limits or sees.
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

    /// Sets how its scripts run.
    #[inline]
    #[must_use]
    pub fn with(self, scripting: &'m Scripting<'m>) -> ReadContext<'m> {
        ReadContext { scripting, ..self }
    }
}

/// What a write knows beside its arguments.
#[derive(Clone, Copy, Debug)]
pub struct WriteContext<'m> {
    /// The database.
    pub db: Db,
    /// The stamp of the entry, which the keyspace has been told already.
    pub stamp: Timestamp,
    /// The seed of the entry, mixed with the command's place in it.
    pub seed: u64,
    /// That of the request.
    pub meter: &'m Meter,
    /// How its scripts run.
    pub scripting: &'m Scripting<'m>,
}

impl<'m> WriteContext<'m> {
    /// For a request whose scripts nobody limits or sees.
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

    /// Sets how its scripts run.
    #[inline]
    #[must_use]
    pub fn with(self, scripting: &'m Scripting<'m>) -> WriteContext<'m> {
        WriteContext { scripting, ..self }
    }

    /// For a read within an entry, which sees the stamp as the time.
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

/// What became of a command that was applied.
pub struct Applied {
    /// The answer.
    pub reply: Reply<'static>,
    /// What a flush took out; dropping it may take long, so the caller chooses where. Boxed, as it
    /// is rare.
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
