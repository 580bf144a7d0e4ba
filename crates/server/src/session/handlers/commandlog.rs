//! COMMANDLOG, Valkey's name for the slow log. Its logs of large requests and replies do not exist here.

use engine::Spec;

use super::argument::{is, parse_integer, refusal};
use super::{CONTAINER, SessionCommand, help_of, run_subcommand, slowlog, specs};

const SUBCOMMAND: Spec = Spec {
    arity: 3,
    since: "8.1.0",
    syntax: "SLOW",
    ..slowlog::SUBCOMMAND
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "commandlog",
        since: "8.1.0",
        summary: "Inspects the slow log, as in Valkey.",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        ..CONTAINER
    },
    run: |session, args| match args[args.len() - 1] {
        kind if args.len() == 2 || is(kind, "slow") => run_subcommand(SUBCOMMANDS, session, args),
        kind if is(kind, "large-request") || is(kind, "large-reply") => refusal(
            "ERR COMMANDLOG supports only the type slow: the sizes of requests and replies are not recorded",
        ),
        _ => refusal("ERR type should be one of the following: slow, large-request, large-reply"),
    },
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "commandlog|get",
            arity: 4,
            summary: "Returns this node's most recent slow log entries.",
            complexity: "O(N), N being the number of entries returned",
            syntax: "count SLOW",
            ..SUBCOMMAND
        },
        run: |session, args| slowlog::newest(session, parse_integer(args[2])),
    },
    help_of("commandlog|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "commandlog|len",
            summary: "Counts the slow log entries.",
            ..SUBCOMMAND
        },
        run: |session, _| session.shared.slowlog.len().into(),
    },
    SessionCommand {
        spec: Spec {
            name: "commandlog|reset",
            summary: "Clears the slow log.",
            ..SUBCOMMAND
        },
        run: slowlog::reset,
    },
];
