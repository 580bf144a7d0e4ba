//! Commands that wait until a key has something for them: BLPOP and its kin.
//!
//! In the log, in transactions and in scripts each of them is what it does at once: it takes what is there, or answers
//! with a null. Whoever runs the shard makes a wait of that. A call that finds nothing is put aside and run again once
//! one of its keys has something ([`Wait::room`]), then on that key alone ([`TAKE`]), until it answers with something
//! else. Time stands in no entry: it is for the session to end a wait.

mod probe;

use std::ops::Range;
use std::time::Duration;

use base::{Db, Timestamp};
use command::apply::run_handler;
use command::estimate::cold::warm;
use command::estimate::cost;
use command::{
    Categories, Command, Cost, Flags, Halt, Handler, KeyFlags, KeySpec, Loads, Reply, Spec,
    WriteContext, reads,
};
use datatypes::streams;
use datatypes::streams::blocking::ends;
use keyspace::{Class, Classes, Keyspace, Kind, ShardState};

use crate::table::by_name;

pub use self::probe::{Probe, READY, READY_IN_GROUP};

/// Runs a call that has waited, of one key alone: its arguments are those of the call. If the key no longer holds what
/// the call waits for, be it something else, there is nothing. Clients never call it.
pub static TAKE: Command = Spec {
    name: "take",
    arity: -2,
    flags: Flags::WRITE,
    // It may move an element to another list.
    categories: Categories::LIST,
    cost: Cost::Of(|args, state, db| {
        let taken = by_name(args[1]).filter(|taken| taken.spec.arity_matches(args.len() - 1));
        taken.map_or(0, |taken| cost::of_data(taken, &args[1..], state, db))
    }),
    loads: Loads::Of(|args, state, db| {
        taken(&args[1..]).is_none_or(|taken| warm(taken, &args[1..], state, db))
    }),
    ..Spec::EMPTY
}
.command(258, Handler::Write(take));

/// Halts unless the blocking call in its arguments would return at once. It precedes that call in a pipeline, so that the commands
/// behind it do not run while it must wait. Clients never call it.
pub static FINDS: Command = Spec {
    name: "finds",
    arity: -2,
    flags: Flags::WRITE.with(Flags::FAST),
    // The leader looks for it where it looks for writes that may serve blocked clients.
    categories: Categories::LIST,
    loads: Loads::Of(|args, state, db| {
        let keys = Wait::of_call(&args[1..]).map_or(0..0, |wait| wait.keys);
        crate::cold::load_whole(
            args[1..][keys]
                .iter()
                .filter_map(|key| state.entry(db, key)),
        )
    }),
    ..Spec::EMPTY
}
.command(
    801,
    Handler::Write(
        |state, args, context| match finds(state, &args[1..], context) {
            true => Reply::Ok,
            false => Halt::Again.reply(),
        },
    ),
);

/// Reads the last ids of streams. Clients never call it.
pub static ENDS: Command = Spec {
    name: "ends",
    arity: -2,
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
    ..Spec::EMPTY
}
.command(259, reads!(ends));

fn finds(keyspace: &Keyspace, call: &[&[u8]], context: WriteContext) -> bool {
    let has_something = |wait: &Wait, key: &[u8]| match wait.kind {
        Kind::Stream => streams::blocking::has_news(keyspace, context.db, call, key),
        // A value of another type gives an error at once.
        _ => !matches!(keyspace.list(context.db, key, context.stamp), Ok(None)),
    };
    Wait::of_call(call).is_some_and(|wait| {
        call[wait.keys.clone()]
            .iter()
            .any(|key| has_something(&wait, key))
    })
}

/// The command of the call that a [`TAKE`] holds, if that is valid.
pub(crate) fn taken(call: &[&[u8]]) -> Option<&'static Command> {
    let ready = (call[0] == READY.spec.name.as_bytes()).then_some(&READY);
    let command = by_name(call[0]).or(ready);
    command.filter(|command| command.spec.check(call).is_ok())
}

fn take(state: &mut ShardState, args: &[&[u8]], context: WriteContext) -> Reply<'static> {
    let call = &args[1..];
    let Some(command) = taken(call) else {
        return Reply::Null;
    };
    let Some(wait) = Wait::of(command, call) else {
        return Reply::Null;
    };
    let key = call[wait.keys.start];
    if wait.kind == Kind::Stream
        && command.handler.is_write()
        && let Some(refusal) = streams::blocking::gone(state, context.db, call, key)
    {
        return refusal;
    }
    let entry = state.entry(context.db, key);
    match (command.handler, entry.map(|entry| entry.kind())) {
        (Handler::Write(_), Some(kind)) if kind == wait.kind => {
            run_handler(state, command, call, context).reply
        }
        _ => Reply::Null,
    }
}

/// What a call waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// What a key must hold.
    pub kind: Kind,
    /// The keys, as indices of arguments.
    pub keys: Range<usize>,
    /// How long; for ever if none.
    pub timeout: Option<Duration>,
}

impl Wait {
    /// How a call that [`Spec::check`](command::Spec::check) has accepted waits; none if it does not, or if it is
    /// refused whatever its keys hold.
    pub fn of(command: &Command, args: &[&[u8]]) -> Option<Wait> {
        (command.spec.waits)(args).map(|(kind, keys, timeout)| Wait {
            kind,
            keys,
            timeout,
        })
    }

    /// The same for any call, whose first argument is its name.
    pub fn of_call(call: &[&[u8]]) -> Option<Wait> {
        let command = by_name(call[0]).filter(|command| command.spec.check(call).is_ok())?;
        Wait::of(command, call)
    }

    /// The key at which the call would do something at once, be it to refuse what that holds.
    pub fn finds(&self, keyspace: &Keyspace, db: Db, args: &[&[u8]]) -> Option<usize> {
        let mut keys = self.keys.clone();
        keys.find(|key| match self.kind {
            Kind::Stream => streams::blocking::has_news(keyspace, db, args, args[*key]),
            _ => keyspace.entry(db, args[*key]).is_some(),
        })
    }

    /// How many who wait for a value of that kind at a key can be served now, if each takes as little as may be.
    pub fn room(kind: Kind, keyspace: &Keyspace, db: Db, key: &[u8]) -> usize {
        let now = keyspace.stamp();
        match kind {
            Kind::List => {
                let list = keyspace.list(db, key, now).ok().flatten();
                list.map_or(0, |list| list.len())
            }
            Kind::SortedSet => {
                let set = keyspace.sorted_set(db, key, now).ok().flatten();
                set.map_or(0, |set| set.len())
            }
            // Reading takes nothing away.
            Kind::Stream => usize::MAX,
            Kind::String | Kind::Set | Kind::Hash | Kind::Extension => 0,
        }
    }

    /// The group in which a call reads that waits for a stream, if it does.
    pub fn group<'a>(&self, command: &Command, args: &'a [&'a [u8]]) -> Option<&'a [u8]> {
        let reads_in_group = self.kind == Kind::Stream && command.handler.is_write();
        reads_in_group.then(|| streams::blocking::group(args))?
    }

    /// How many who read in a group can be served now at a key, if each takes as little as may be; `most` at the most. None if
    /// all are to be told that there is no such group.
    pub fn room_in_group(
        keyspace: &Keyspace,
        db: Db,
        key: &[u8],
        group: &[u8],
        most: usize,
    ) -> Option<usize> {
        streams::blocking::undelivered(keyspace, db, key, group, most)
    }

    /// Whether a call that reads in a group must run once before it waits, whoever else waits.
    pub fn runs_first(keyspace: &Keyspace, db: Db, args: &[&[u8]], now: Timestamp) -> bool {
        streams::blocking::runs_first(keyspace, db, args, now)
    }

    /// For a call that reads in a group with `CLAIM`: the ms after which it takes a pending entry.
    pub fn min_idle(args: &[&[u8]]) -> Option<u64> {
        streams::blocking::min_idle(args)
    }

    /// The idle times in ms of the first `most` pending entries that `CLAIM` considers, in descending order.
    pub fn idle_in_group(
        keyspace: &Keyspace,
        db: Db,
        key: &[u8],
        group: &[u8],
        now: Timestamp,
        most: usize,
    ) -> Vec<u64> {
        streams::blocking::idle_times(keyspace, db, key, group, now, most).unwrap_or_default()
    }

    /// Whether a key has something for this very call, if it has something for any.
    pub fn is_served(&self, keyspace: &Keyspace, db: Db, args: &[&[u8]], key: &[u8]) -> bool {
        self.kind != Kind::Stream || streams::blocking::has_news(keyspace, db, args, key)
    }

    /// The streams of which the call wants what comes from now on, as indices of keys and of ids. What that is has to
    /// be known before it waits: see [`ENDS`].
    pub fn open_ends(&self, args: &[&[u8]]) -> Vec<(usize, usize)> {
        let ids = self.keys.clone().map(|key| key + self.keys.len());
        let pairs = self.keys.clone().zip(ids);
        let is_open = |(_, id): &(usize, usize)| self.kind == Kind::Stream && args[*id] == b"$";
        pairs.filter(is_open).collect()
    }

    /// The arguments of [`TAKE`] for the call, of one of its keys.
    pub fn take<'a>(&self, args: &[&'a [u8]], key: &'a [u8]) -> Vec<&'a [u8]> {
        let mut take: Vec<&[u8]> = vec![TAKE.spec.name.as_bytes()];
        take.append(&mut self.narrowed(args, key));
        take
    }

    /// The same call, of one of its keys alone.
    pub fn narrowed<'a>(&self, args: &[&'a [u8]], key: &'a [u8]) -> Vec<&'a [u8]> {
        let mut narrowed = args[..self.keys.start].to_vec();
        if self.kind == Kind::Stream {
            // A stream may be named several times, each with another id.
            let same = self.keys.clone().filter(|at| args[*at] == key);
            narrowed.extend(same.clone().map(|_| key));
            narrowed.extend(same.map(|at| args[at + self.keys.len()]));
            return narrowed;
        }
        if by_name(args[0]).is_some_and(|command| command.spec.counts_keys()) {
            narrowed[self.keys.start - 1] = b"1";
        }
        narrowed.push(key);
        narrowed.extend_from_slice(&args[self.keys.end..]);
        narrowed
    }

    /// The classes of what happens to keys that may end waits for a value of that kind.
    pub fn heeds(kind: Kind) -> Classes {
        let class = match kind {
            Kind::String => Class::String,
            Kind::List => Class::List,
            Kind::Set => Class::Set,
            Kind::SortedSet => Class::SortedSet,
            Kind::Hash => Class::Hash,
            Kind::Stream => Class::Stream,
            Kind::Extension => Class::Generic,
        };
        // Values come to keys by RENAME, COPY, MOVE and RESTORE as well.
        Classes::default().with(class).with(Class::Generic)
    }
}

/// Whether a command may give a key what somebody waits for.
#[inline]
pub fn may_serve(spec: &Spec) -> bool {
    let has = |category| spec.categories.contains(category);
    // Who reads a stream may as well do so a moment later: nobody else takes it away.
    has(Categories::LIST) || has(Categories::SORTEDSET) || has(Categories::KEYSPACE)
}

/// Whether that is the answer of one that found nothing.
pub fn found_nothing(reply: &Reply<'_>) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}
