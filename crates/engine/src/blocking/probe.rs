//! Probes: commands that block until a key has data, without changing it. A blocking command with keys in several shards sends a probe to
//! each of those shards. Clients never call them.
//!
//! A probe carries a token that identifies its client. When the probe returns, the leader reserves an element for that token, so that one
//! element wakes only one client. The reservation lasts until the client releases it or probes again.

use command_spec::{Command, Cost, Flags, Handler, Loads, Reply, Spec, WriteContext};
use handlers::streams::blocking as streams;
use keyspace::{Keyspace, Kind};

use super::Wait;

const FLAGS: Flags = Flags::WRITE.with(Flags::BLOCKING).with(Flags::FAST);

/// Blocks until one of its keys exists. Its first argument holds the awaited [`Kind`] as a byte, the token, and for a release one more
/// byte.
pub static READY: Command = Spec {
    name: "ready",
    arity: -3,
    flags: FLAGS,
    waits: |args| {
        Some((
            *Kind::ALL.get(usize::from(*args[1].first()?))?,
            2..args.len(),
            None,
        ))
    },
    ..Spec::EMPTY
}
.command(
    437,
    Handler::Write(|keyspace, args, context| {
        let exists = |key: &&[u8]| keyspace.entry(context.db, key).is_some();
        answer(args[2..].iter().any(exists))
    }),
);

/// Blocks as XREADGROUP does. It has that command's name and arguments, with the token as the consumer.
pub static READY_IN_GROUP: Command = Spec {
    name: "xreadgroup",
    arity: -7,
    flags: FLAGS,
    cost: Cost::CountedOrAll,
    loads: Loads::Of(|args, _, _| streams::min_idle(args).is_none()),
    waits: |args| streams::wait(args, true),
    ..Spec::EMPTY
}
.command(
    440,
    Handler::Write(|state, args, context| ready_in_group(state, args, context)),
);

fn ready_in_group(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Reply<'static> {
    let (Some(wait), Some(group)) = (Wait::of(&READY_IN_GROUP, args), streams::group(args)) else {
        return Reply::Null;
    };
    let (db, min_idle) = (context.db, streams::min_idle(args));
    let may_claim = |key: &[u8], min_idle: u64| {
        let idle = Wait::idle_in_group(keyspace, db, key, group, context.stamp, 1);
        idle.first().is_some_and(|idle| *idle >= min_idle)
    };
    answer(args[wait.keys].iter().any(|key| {
        streams::has_reply(keyspace, db, args, key)
            || min_idle.is_some_and(|min_idle| may_claim(key, min_idle))
    }))
}

fn answer(is_ready: bool) -> Reply<'static> {
    if is_ready { Reply::Ok } else { Reply::Null }
}

/// The client information in a call of [`READY`] or [`READY_IN_GROUP`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Identifies the blocking command. All of its probes carry the same token.
    pub token: u64,
    /// Whether the client is releasing its reservation. The leader answers such a call itself.
    pub is_release: bool,
}

impl Probe {
    /// Parses a probe; `None` for any other call.
    pub fn of(command: &Command, args: &[&[u8]]) -> Option<Probe> {
        let bytes = match command.id {
            id if id == READY.id => args[1].get(1..)?,
            id if id == READY_IN_GROUP.id => args[3],
            _ => return None,
        };
        let (token, rest) = bytes.split_first_chunk()?;
        Some(Probe {
            token: u64::from_le_bytes(*token),
            is_release: !rest.is_empty(),
        })
    }

    /// The first argument of [`READY`].
    pub fn argument(self, kind: Kind) -> Vec<u8> {
        let release: &[u8] = if self.is_release { &[1] } else { &[] };
        [&[kind as u8][..], &self.token.to_le_bytes(), release].concat()
    }
}
