//! HOTKEYS, which is refused: the commands on a key run on several nodes, and no node measures time or traffic per key.

use engine::Spec;

use super::argument::refusal;
use super::{ADMINISTRATION, SessionCommand, help_of, run_subcommand, specs};

const SUMMARY: &str = "Not supported: use `redis-cli --hotkeys` with an LFU `maxmemory-policy`.";

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "hotkeys",
        arity: -2,
        group: "server",
        since: "8.6.0",
        summary: SUMMARY,
        complexity: "O(1)",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        ..Spec::EMPTY
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const fn refused(name: &'static str, arity: i16) -> SessionCommand {
    SessionCommand {
        spec: Spec {
            name,
            arity,
            since: "8.6.0",
            summary: SUMMARY,
            ..ADMINISTRATION
        },
        run: |_, _| {
            refusal(
                "ERR HOTKEYS is not supported: time and traffic are not measured per key; set an LFU \
                 maxmemory-policy and use redis-cli --hotkeys or OBJECT FREQ",
            )
        },
    }
}

const SUBCOMMANDS: &[SessionCommand] = &[
    refused("hotkeys|get", 2),
    help_of("hotkeys|help", "server"),
    refused("hotkeys|reset", 2),
    refused("hotkeys|start", -2),
    refused("hotkeys|stop", 2),
];
