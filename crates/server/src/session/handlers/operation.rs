//! Commands for Redis's own replication and modules. Nodes replicate through Raft, so most are refused with an explanation.

use engine::{Categories, Flags, Reply, Spec, Traits};

use super::argument::{is, refusal, verbatim};
use super::{ADMINISTRATION, CONTAINER, SessionCommand, help_of, modules, run_subcommand, specs};
use crate::session::Session;

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "role",
            arity: 1,
            flags: Flags::NOSCRIPT
                .with(Flags::LOADING)
                .with(Flags::STALE)
                .with(Flags::FAST),
            categories: Categories::ADMIN.with(Categories::DANGEROUS),
            since: "2.8.12",
            summary: "Reports the role of this node. Every node accepts writes in any role.",
            traits: Traits::RUNS_WHILE_LOADING
                .with(Traits::ON_SENTINEL_PORT)
                .with(Traits::REPORTS),
            ..ADMINISTRATION
        },
        run: super::sentinel::role,
    },
    SessionCommand {
        spec: Spec {
            name: "replicaof",
            arity: 3,
            since: "5.0.0",
            summary: "Accepts only NO ONE: nodes replicate through Raft.",
            syntax: "<host port | NO ONE>",
            ..ADMINISTRATION
        },
        run: replica_of,
    },
    SessionCommand {
        spec: Spec {
            name: "slaveof",
            arity: 3,
            summary: "The old name of REPLICAOF.",
            syntax: "<host port | NO ONE>",
            deprecated: Some(("5.0.0", "`REPLICAOF`")),
            ..ADMINISTRATION
        },
        run: replica_of,
    },
    SessionCommand {
        spec: Spec {
            name: "failover",
            arity: -1,
            since: "6.2.0",
            summary: "Not supported: failover is automatic.",
            syntax: "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]",
            ..ADMINISTRATION
        },
        run: |_, args| match args {
            [_, option] if is(option, "abort") => refusal("ERR No failover in progress."),
            _ => refusal(
                "ERR FAILOVER is not supported: failover is automatic. PICCOLO NODE DRAIN transfers all \
                 leaderships of a node, and PICCOLO SHARD LEAD transfers that of one shard",
            ),
        },
    },
    SessionCommand {
        spec: Spec {
            name: "module",
            since: "4.0.0",
            summary: "Lists the built-in modules; no others can be loaded.",
            subcommands: &specs::<{ MODULE.len() }>(MODULE),
            ..CONTAINER
        },
        run: |session, args| run_subcommand(MODULE, session, args),
    },
];

const MODULE: &[SessionCommand] = &[
    help_of("module|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "module|list",
            arity: 2,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT),
            since: "4.0.0",
            summary: "Lists the Redis modules whose types are built in.",
            tips: &["nondeterministic_output_order"],
            traits: Traits::REPORTS,
            ..ADMINISTRATION
        },
        run: |_, _| modules::list(),
    },
    SessionCommand {
        spec: Spec {
            name: "module|load",
            arity: -3,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT),
            since: "4.0.0",
            summary: "Not supported: nodes do not load modules.",
            syntax: "path [arg [arg ...]]",
            ..ADMINISTRATION
        },
        run: |_, _| NO_MODULES,
    },
    SessionCommand {
        spec: Spec {
            name: "module|loadex",
            arity: -3,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT),
            since: "7.0.0",
            summary: "Not supported: nodes do not load modules.",
            syntax: "path [CONFIG name value [CONFIG name value ...]] [ARGS args [args ...]]",
            ..ADMINISTRATION
        },
        run: |_, _| NO_MODULES,
    },
    SessionCommand {
        spec: Spec {
            name: "module|unload",
            arity: 3,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT),
            since: "4.0.0",
            summary: "Not supported: nodes do not load modules.",
            syntax: "name",
            ..ADMINISTRATION
        },
        run: |_, _| NO_MODULES,
    },
];

const NO_MODULES: Reply<'static> =
    refusal("ERR Piccolo does not support Redis modules beyond the built-in ones");

fn replica_of(_: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    if is(args[1], "no") && is(args[2], "one") {
        return Reply::Ok;
    }
    refusal(
        "ERR REPLICAOF is not supported: a node replicates only within its cluster. To copy data from Redis, use \
         `piccolo import`",
    )
}

/// `LOLWUT`: a picture, followed by the version that clients look for.
pub(super) fn lolwut(args: &[&[u8]], version: &str) -> Reply<'static> {
    let width = args
        .last()
        .filter(|_| args.len() > 1)
        .and_then(|arg| super::argument::parse_integer(arg))
        .map_or(60, |width| width.clamp(20, 200) as usize);
    let holes = "o ".repeat((width - 16) / 2);
    let body = "=".repeat(width - 4);
    let text =
        format!("  .{body}.\n (  O   {holes}        )\n  '{body}'\n\nRedis ver. {version}\n");
    verbatim(text)
}
