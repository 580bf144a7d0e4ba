//! MULTI, EXEC, DISCARD, WATCH and UNWATCH. The coordinator keeps their state.

use engine::{Categories, Flags, KeyFlags, KeySpec, Reply, Role, Spec, Traits};

use super::SessionCommand;
use super::argument::refusal;
use crate::session::Session;

const TRANSACTION: Spec = Spec {
    arity: 1,
    flags: Flags::NOSCRIPT
        .with(Flags::LOADING)
        .with(Flags::STALE)
        .with(Flags::FAST)
        .with(Flags::ALLOW_BUSY),
    categories: Categories::TRANSACTION,
    group: "transactions",
    since: "2.2.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "multi",
            since: "1.2.0",
            summary: "Begins a transaction: commands are queued until EXEC.",
            role: Role::Multi,
            traits: Traits::RUNS_WHILE_LOADING
                .with(Traits::NOT_QUEUED)
                .with(Traits::KEEPS_CACHING),
            ..TRANSACTION
        },
        run: coordinated,
    },
    SessionCommand {
        spec: Spec {
            name: "exec",
            flags: Flags::NOSCRIPT
                .with(Flags::LOADING)
                .with(Flags::STALE)
                .with(Flags::SKIP_SLOWLOG),
            since: "1.2.0",
            summary: "Runs the queued commands atomically.",
            complexity: "Depends on the queued commands",
            role: Role::Exec,
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::NOT_QUEUED),
            ..TRANSACTION
        },
        run: coordinated,
    },
    SessionCommand {
        spec: Spec {
            name: "discard",
            since: "2.0.0",
            summary: "Aborts a transaction and drops its queued commands.",
            complexity: "O(N), N being the number of queued commands",
            role: Role::Discard,
            traits: Traits::RUNS_WHILE_LOADING
                .with(Traits::NOT_QUEUED)
                .with(Traits::INDEPENDENT),
            ..TRANSACTION
        },
        run: |session, _| {
            if session.in_transaction() {
                session.discard();
                Reply::Ok
            } else {
                refusal("ERR DISCARD without MULTI")
            }
        },
    },
    SessionCommand {
        spec: Spec {
            name: "watch",
            arity: -2,
            keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
            summary: "Makes the next EXEC abort if any of the keys changes first.",
            complexity: "O(1) for each key",
            syntax: "key [key ...]",
            role: Role::Watch,
            traits: Traits::AWAITS_LOAD.with(Traits::NOT_QUEUED),
            ..TRANSACTION
        },
        run: coordinated,
    },
    SessionCommand {
        spec: Spec {
            name: "unwatch",
            summary: "Stops watching all keys.",
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::INDEPENDENT),
            ..TRANSACTION
        },
        run: |session, _| {
            session.state.unwatch();
            Reply::Ok
        },
    },
];

fn coordinated(_: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    unreachable!("the session passes it to the coordinator")
}
