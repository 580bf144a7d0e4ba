//! Commands about the connection itself: PING, ECHO, SELECT, QUIT, RESET.

use base::Db;
use engine::{Categories, DB_OUT_OF_RANGE, Flags, Reply, Role, Spec, Traits};

use super::SessionCommand;
use super::argument::{NOT_AN_INTEGER, bulk, parse_integer, refusal};
use crate::session::Session;

pub(super) const CONNECTION: Spec = Spec {
    categories: Categories::CONNECTION,
    group: "connection",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

/// The flags of commands that are allowed before authentication.
pub(super) const UNGUARDED: Flags = Flags::NOSCRIPT
    .with(Flags::LOADING)
    .with(Flags::STALE)
    .with(Flags::FAST)
    .with(Flags::NO_AUTH)
    .with(Flags::ALLOW_BUSY);

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "ping",
            arity: -1,
            flags: Flags::FAST,
            summary: "Returns PONG, or the given message.",
            syntax: "[message]",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            traits: Traits::FOR_SUBSCRIBERS
                .with(Traits::ON_SENTINEL_PORT)
                .with(Traits::INDEPENDENT),
            ..CONNECTION
        },
        run: ping,
    },
    SessionCommand {
        spec: Spec {
            name: "echo",
            arity: 2,
            flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
            summary: "Returns its argument.",
            syntax: "message",
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::INDEPENDENT),
            ..CONNECTION
        },
        run: echo,
    },
    SessionCommand {
        spec: Spec {
            name: "select",
            arity: 2,
            flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
            summary: "Selects the database for this connection.",
            syntax: "index",
            role: Role::Select,
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::INDEPENDENT),
            ..CONNECTION
        },
        run: select,
    },
    SessionCommand {
        spec: Spec {
            name: "quit",
            arity: -1,
            flags: UNGUARDED,
            summary: "Closes this connection.",
            traits: Traits::RUNS_WHILE_LOADING
                .with(Traits::FOR_SUBSCRIBERS)
                .with(Traits::ON_SENTINEL_PORT)
                .with(Traits::NOT_QUEUED),
            ..CONNECTION
        },
        run: quit,
    },
    SessionCommand {
        spec: Spec {
            name: "reset",
            arity: 1,
            flags: UNGUARDED,
            since: "6.2.0",
            summary: "Resets this connection to its initial state.",
            traits: Traits::RUNS_WHILE_LOADING
                .with(Traits::FOR_SUBSCRIBERS)
                .with(Traits::NOT_QUEUED),
            ..CONNECTION
        },
        run: reset,
    },
];

fn ping(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match args {
        // In RESP2, a subscriber's reply has the shape of a message.
        [_, rest @ ..] if session.is_resp2_subscriber() && rest.len() < 2 => {
            let message = rest.first().copied().unwrap_or_default();
            Reply::Array(vec![bulk(*b"pong"), bulk(message)])
        }
        [_] | [_, _] if !session.is_on_sentinel_port() && session.shared.store().is_busy() => {
            coordinator::refusals::BUSY
        }
        [_] => Reply::Simple("PONG"),
        [_, message] => bulk(*message),
        _ => refusal("ERR wrong number of arguments for 'ping' command"),
    }
}

fn echo(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    bulk(args[1])
}

fn select(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match selected(session, args[1]) {
        Ok(db) => {
            session.state.db = db;
            Reply::Ok
        }
        Err(refusal) => refusal,
    }
}

/// Parses the argument of `SELECT`.
///
/// # Errors
/// The error reply for an invalid or out-of-range index.
pub(crate) fn selected(session: &Session, arg: &[u8]) -> Result<Db, Reply<'static>> {
    let number = parse_integer(arg).ok_or(NOT_AN_INTEGER)?;
    if i32::try_from(number).is_err() {
        return Err(refusal(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Db::among(session.shared.settings.db_count(), number).ok_or(DB_OUT_OF_RANGE)
}

fn quit(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    session.replies.closing = Some("the client quit");
    Reply::Ok
}

fn reset(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    session.reset();
    Reply::Simple("RESET")
}
