//! SLOWLOG: reads and clears the slow log.

use engine::{Flags, Reply, Spec, Traits};

use super::argument::{bulk, parse_integer, refusal, too_many};
use super::{CONTAINER, SessionCommand, help_of, run_subcommand, specs_with};
use crate::session::Session;
use crate::stats::slowlog::SlowCall;

pub(super) const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
    group: "server",
    since: "2.2.12",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "slowlog",
        since: "2.2.12",
        summary: "Inspects the slow log.",
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(
            SUBCOMMANDS,
            Traits::RUNS_WHILE_LOADING.with(Traits::REPORTS),
        ),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "slowlog|get",
            arity: -2,
            summary: "Returns this node's most recent slow log entries.",
            complexity: "O(N), N being the number of entries returned",
            syntax: "[count]",
            tips: &["request_policy:all_nodes", "nondeterministic_output"],
            ..SUBCOMMAND
        },
        run: get,
    },
    help_of("slowlog|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "slowlog|len",
            summary: "Counts the slow log entries.",
            tips: &[
                "request_policy:all_nodes",
                "response_policy:agg_sum",
                "nondeterministic_output",
            ],
            ..SUBCOMMAND
        },
        run: |session, _| session.shared.slowlog.len().into(),
    },
    SessionCommand {
        spec: Spec {
            name: "slowlog|reset",
            summary: "Clears the slow log.",
            complexity: "O(N), N being the number of entries",
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            is_audited: Some(|_| true),
            ..SUBCOMMAND
        },
        run: reset,
    },
];

/// The number of entries that `SLOWLOG GET` returns by default.
const DEFAULT_COUNT: i64 = 10;

fn get(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let count = match args[2..] {
        [] => Some(DEFAULT_COUNT),
        [count] => parse_integer(count),
        _ => return too_many("SLOWLOG", b"GET"),
    };
    newest(session, count)
}

/// The most recent entries; all for a count of -1. The count is `None` if the argument was not an integer.
pub(super) fn newest(session: &Session, count: Option<i64>) -> Reply<'static> {
    let Some(count @ -1..) = count else {
        return refusal("ERR count should be greater than or equal to -1");
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let calls = session.shared.slowlog.newest(count).into_iter();
    Reply::Array(calls.map(entry_reply).collect())
}

fn entry_reply(call: SlowCall) -> Reply<'static> {
    let micros = i64::try_from(call.took.as_micros()).unwrap_or(i64::MAX);
    Reply::Array(vec![
        Reply::Integer(call.id as i64),
        Reply::Integer((call.at.millis() / 1000) as i64),
        Reply::Integer(micros),
        Reply::Array(call.args().map(bulk).collect()),
        bulk(call.address.to_string()),
        bulk(call.client),
    ])
}

pub(super) fn reset(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    session.shared.slowlog.clear();
    Reply::Ok
}
