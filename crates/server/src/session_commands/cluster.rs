//! CLUSTER as a Redis answers that stands alone, which is what a node is to its clients.

use commands::{Flags, Reply, Spec};

use super::argument::refusal;
use super::{HELP, SessionCommand, help, run_subcommand, specs};

const DISABLED: Reply<'static> = refusal("ERR This instance has cluster support disabled");

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::STALE.with(Flags::LOADING),
    group: "cluster",
    since: "3.0.0",
    summary: "Not supported: any node serves any key, so clients need no slot map.",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "asking",
            arity: 1,
            flags: Flags::FAST,
            group: "cluster",
            ..SUBCOMMAND
        },
        run: |_, _, _| DISABLED,
    },
    disabled(
        "clusterscan",
        -2,
        "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
    ),
    disabled(
        "trimslots",
        -5,
        "RANGES numranges startslot endslot [startslot endslot ...]",
    ),
    SessionCommand {
        spec: Spec {
            name: "cluster",
            arity: -2,
            group: "cluster",
            since: "3.0.0",
            summary: "Not supported, as on a standalone Redis; use PICCOLO STATUS.",
            complexity: "O(1)",
            subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
            ..Spec::EMPTY
        },
        run: |session, args, server| run_subcommand(SUBCOMMANDS, session, args, server),
    },
];

const fn disabled(name: &'static str, arity: i16, syntax: &'static str) -> SessionCommand {
    SessionCommand {
        spec: Spec {
            name,
            arity,
            syntax,
            ..SUBCOMMAND
        },
        run: |_, _, _| DISABLED,
    }
}

/// Those that clients and tools use to learn about a cluster.
const SUBCOMMANDS: &[SessionCommand] = &[
    disabled("cluster|countkeysinslot", 3, "slot"),
    disabled("cluster|getkeysinslot", 4, "slot count"),
    SessionCommand {
        spec: Spec {
            name: "cluster|help",
            group: "cluster",
            ..HELP
        },
        run: help,
    },
    disabled("cluster|info", 2, ""),
    disabled("cluster|keyslot", 3, "key"),
    disabled("cluster|links", 2, ""),
    disabled("cluster|myid", 2, ""),
    disabled("cluster|nodes", 2, ""),
    disabled("cluster|replicas", 3, "node-id"),
    disabled("cluster|shards", 2, ""),
    disabled("cluster|slots", 2, ""),
];
