//! Blocking commands, such as BLPOP.
//!
//! In the log, in transactions and in scripts, these commands never block: they take what is available or return null. The shard's leader
//! implements the blocking. It queues a call that found nothing, and once one of its keys has data ([`Wait::capacity`]), retries the call
//! on that key alone ([`TAKE`]) until the reply is not null. Timeouts are not logged: the session ends the wait.

mod probe;

use std::ops::Range;
use std::time::Duration;

use base::{Db, Timestamp};
use command_spec::apply::run_handler;
use command_spec::estimate::cold::warm;
use command_spec::estimate::cost;
use command_spec::{
    Categories, Command, Cost, Flags, Halt, Handler, KeyFlags, KeySpec, Loads, Reply, Spec,
    WriteContext, reads,
};
use handlers::streams;
use handlers::streams::blocking::ends;
use keyspace::{Class, Classes, Keyspace, Kind, ShardState};

use crate::table::by_name;

pub use self::probe::{Probe, READY, READY_IN_GROUP};

/// Retries a blocked call on a single key. The arguments are the call itself. Returns null if the key no longer holds the awaited type.
/// Clients never call it.
pub static TAKE: Command = Spec {
    name: "take",
    arity: -2,
    flags: Flags::WRITE,
    // The retried call may move an element to another list, and so unblock other clients. `may_serve` checks this category.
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

/// Returns `Halt::Again`, which makes the coordinator resend the rest of the request, unless the blocking call in its arguments would
/// return immediately. It precedes that call in a pipeline, so that the later commands do not run while the call is blocked. Clients never
/// call it.
pub static FINDS: Command = Spec {
    name: "finds",
    arity: -2,
    flags: Flags::WRITE.with(Flags::FAST),
    // This category makes `may_serve` true, so the leader inspects this command together with the writes that may unblock clients.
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
    let has_data = |wait: &Wait, key: &[u8]| match wait.kind {
        Kind::Stream => streams::blocking::has_reply(keyspace, context.db, call, key),
        // A value of another type gives an error at once.
        _ => !matches!(keyspace.list(context.db, key, context.stamp), Ok(None)),
    };
    Wait::of_call(call).is_some_and(|wait| {
        call[wait.keys.clone()]
            .iter()
            .any(|key| has_data(&wait, key))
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

/// The condition that a blocking call waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The type of value that a key must hold.
    pub kind: Kind,
    /// The keys, as indices of arguments.
    pub keys: Range<usize>,
    /// The timeout; `None` blocks indefinitely.
    pub timeout: Option<Duration>,
}

impl Wait {
    /// The wait of a call that [`Spec::check`](command_spec::Spec::check) has accepted. `None` if the call does not block, or if its
    /// arguments are invalid.
    pub fn of(command: &Command, args: &[&[u8]]) -> Option<Wait> {
        (command.spec.waits)(args).map(|(kind, keys, timeout)| Wait {
            kind,
            keys,
            timeout,
        })
    }

    /// Like [`Wait::of`], for an unchecked call whose first argument is its name.
    pub fn of_call(call: &[&[u8]]) -> Option<Wait> {
        let command = by_name(call[0]).filter(|command| command.spec.check(call).is_ok())?;
        Wait::of(command, call)
    }

    /// The position of the first key for which the call would return immediately, possibly with a type error.
    pub fn finds(&self, keyspace: &Keyspace, db: Db, args: &[&[u8]]) -> Option<usize> {
        let mut keys = self.keys.clone();
        keys.find(|key| match self.kind {
            Kind::Stream => streams::blocking::has_reply(keyspace, db, args, args[*key]),
            _ => keyspace.entry(db, args[*key]).is_some(),
        })
    }

    /// The number of clients blocked on a value of type `kind` at `key` that can be served now, if each takes one element.
    pub fn capacity(kind: Kind, keyspace: &Keyspace, db: Db, key: &[u8]) -> usize {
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
            // Reading a stream does not consume its entries.
            Kind::Stream => usize::MAX,
            Kind::String | Kind::Set | Kind::Hash | Kind::Extension => 0,
        }
    }

    /// The consumer group of a blocking stream read, if it has one.
    pub fn group<'a>(&self, command: &Command, args: &'a [&'a [u8]]) -> Option<&'a [u8]> {
        let reads_in_group = self.kind == Kind::Stream && command.handler.is_write();
        reads_in_group.then(|| streams::blocking::group(args))?
    }

    /// The number of blocked readers of `group` that `key` can serve now, at one entry each and capped at `most`. `None` if the group does
    /// not exist, in which case all readers get an error.
    pub fn capacity_in_group(
        keyspace: &Keyspace,
        db: Db,
        key: &[u8],
        group: &[u8],
        most: usize,
    ) -> Option<usize> {
        streams::blocking::undelivered(keyspace, db, key, group, most)
    }

    /// Whether a consumer group read must run once before it blocks, even if other clients are already blocked: to claim idle entries, to
    /// create or update its consumer, or to get an error.
    pub fn runs_first(keyspace: &Keyspace, db: Db, args: &[&[u8]], now: Timestamp) -> bool {
        streams::blocking::runs_first(keyspace, db, args, now)
    }

    /// For a consumer group read with `CLAIM`: the idle time in ms after which it claims a pending entry.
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

    /// Whether `key`, which has data for some blocked client, has data for this particular call.
    pub fn is_served(&self, keyspace: &Keyspace, db: Db, args: &[&[u8]], key: &[u8]) -> bool {
        self.kind != Kind::Stream || streams::blocking::has_reply(keyspace, db, args, key)
    }

    /// The argument positions of each stream key and id where the id is `$`. Those ids must be resolved with [`ENDS`] before the call
    /// blocks.
    pub fn open_ends(&self, args: &[&[u8]]) -> Vec<(usize, usize)> {
        let ids = self.keys.clone().map(|key| key + self.keys.len());
        let pairs = self.keys.clone().zip(ids);
        let is_open = |(_, id): &(usize, usize)| self.kind == Kind::Stream && args[*id] == b"$";
        pairs.filter(is_open).collect()
    }

    /// The arguments of the [`TAKE`] that retries the call on `key`.
    pub fn take<'a>(&self, args: &[&'a [u8]], key: &'a [u8]) -> Vec<&'a [u8]> {
        let mut take: Vec<&[u8]> = vec![TAKE.spec.name.as_bytes()];
        take.append(&mut self.narrowed(args, key));
        take
    }

    /// The call restricted to `key`.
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

    /// The classes of keyspace events that may unblock a client waiting for a value of type `kind`.
    pub fn event_classes(kind: Kind) -> Classes {
        let class = match kind {
            Kind::String => Class::String,
            Kind::List => Class::List,
            Kind::Set => Class::Set,
            Kind::SortedSet => Class::SortedSet,
            Kind::Hash => Class::Hash,
            Kind::Stream => Class::Stream,
            Kind::Extension => Class::Generic,
        };
        // RENAME, COPY, MOVE and RESTORE can also create such a value.
        Classes::default().with(class).with(Class::Generic)
    }
}

/// Whether a command may add data that a blocked client is waiting for.
#[inline]
pub fn may_serve(spec: &Spec) -> bool {
    let has = |category| spec.categories.contains(category);
    // Streams are omitted: their readers can be served a moment later, because no other client can consume the entries first.
    has(Categories::LIST) || has(Categories::SORTEDSET) || has(Categories::KEYSPACE)
}

/// Whether `reply` is that of a blocking call that found no data.
pub fn found_nothing(reply: &Reply<'_>) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}
