//! MEMORY: reports the node's memory use. `MEMORY USAGE` runs on the shard that owns the key.

use engine::{Flags, KeyFlags, KeySpec, Reply, Spec};

use super::argument::{is, map, number, verbatim, word};
use super::{CONTAINER, SessionCommand, help_of, run_subcommand, specs};
use crate::session::{Deferred, Session};

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    group: "server",
    since: "4.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "memory",
        since: "4.0.0",
        summary: "Reports memory usage.",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        on_data: |args| is(args.get(1)?, "usage").then_some(&engine::memory::USAGE),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "memory|doctor",
            summary: "Summarizes this node's memory usage in plain text.",
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..SUBCOMMAND
        },
        run: doctor,
    },
    help_of("memory|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "memory|malloc-stats",
            summary: "Reports that allocator statistics are not available in this build.",
            ..SUBCOMMAND
        },
        run: |_, _| word("Stats not supported for the current allocator"),
    },
    SessionCommand {
        spec: Spec {
            name: "memory|purge",
            summary: "Returns this node's free memory to the operating system.",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            ..SUBCOMMAND
        },
        run: |session, _| session.defer_reply(Deferred::Purge),
    },
    SessionCommand {
        spec: Spec {
            name: "memory|stats",
            summary: "Returns this node's memory metrics.",
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..SUBCOMMAND
        },
        run: stats,
    },
    SessionCommand {
        spec: Spec {
            name: "memory|usage",
            arity: -3,
            flags: Flags::READONLY,
            keys: &[KeySpec::one(2, KeyFlags::RO)],
            summary: "Returns the bytes used by a key and its value.",
            syntax: "key [SAMPLES count]",
            ..SUBCOMMAND
        },
        // Never called: `on_data` routes the command to the shard.
        run: |_, _| Reply::Null,
    },
];

fn stats(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let shared = &session.shared;
    let (used, peak) = shared.metrics.memory_used();
    let startup = shared.metrics.memory_at_start();
    let data = used.saturating_sub(startup);
    let keys: usize = shared
        .store()
        .keyspace_metrics()
        .map(|keyspace| keyspace.keys.values().sum::<usize>())
        .sum();
    let resident = platform::Process::current()
        .resident_bytes()
        .unwrap_or(used);
    let percent = |part: u64, whole: u64| Reply::Double(part as f64 / whole.max(1) as f64 * 100.0);
    map(vec![
        ("peak.allocated", number(peak)),
        ("total.allocated", number(used)),
        ("startup.allocated", number(startup)),
        ("replication.backlog", number(0)),
        ("clients.slaves", number(0)),
        ("cluster.links", number(0)),
        ("overhead.total", number(startup)),
        ("keys.count", keys.into()),
        ("keys.bytes-per-key", number(data / (keys as u64).max(1))),
        ("dataset.bytes", number(data)),
        ("dataset.percentage", percent(data, used)),
        ("peak.percentage", percent(used, peak)),
        (
            "fragmentation",
            Reply::Double(resident as f64 / used.max(1) as f64),
        ),
        (
            "fragmentation.bytes",
            Reply::Integer(resident as i64 - used as i64),
        ),
    ])
}

/// `MEMORY DOCTOR` reports only overheads above this size.
const REPORTED_BYTES_MIN: u64 = 256 << 20;

fn doctor(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let (used, peak) = session.shared.metrics.memory_used();
    let resident = platform::Process::current()
        .resident_bytes()
        .unwrap_or(used);
    let mut text = String::new();
    if peak > used + used / 2 && peak - used > REPORTED_BYTES_MIN {
        text.push_str(&format!(
            "The data peaked at {peak} bytes and uses {used} now; the process may still hold the difference.\n"
        ));
    }
    if resident > 2 * used && resident - used > REPORTED_BYTES_MIN {
        text.push_str(&format!(
            "The process holds {resident} bytes for {used} bytes of data. The rest is log entries in flight to \
             disk and other nodes, client buffers, and memory that the allocator has not released.\n"
        ));
    }
    if text.is_empty() {
        text.push_str("No memory problems detected on this node.\n");
    }
    verbatim(text)
}
