//! Commands about the node as a whole: TIME, MONITOR, LOLWUT.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::{Flags, Reply, Spec, Traits};

use super::argument::bulk;
use super::{ADMINISTRATION, SessionCommand};
use crate::messaging::monitors::Monitoring;
use crate::session::Session;

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "monitor",
            arity: 1,
            flags: ADMINISTRATION.flags.with(Flags::NO_MULTI),
            summary: "Streams every command that clients send to any node.",
            complexity: "O(1) for each call",
            traits: Traits::RUNS_WHILE_LOADING,
            ..ADMINISTRATION
        },
        run: monitor,
    },
    SessionCommand {
        spec: Spec {
            name: "lolwut",
            arity: -1,
            flags: Flags::READONLY.with(Flags::FAST),
            group: "server",
            since: "5.0.0",
            summary: "Draws a piccolo and prints the version.",
            complexity: "O(1)",
            syntax: "[VERSION version] [width]",
            ..Spec::EMPTY
        },
        run: |_, args| super::operation::lolwut(args, super::REDIS_VERSION),
    },
    SessionCommand {
        spec: Spec {
            name: "time",
            arity: 1,
            flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
            group: "server",
            since: "2.6.0",
            summary: "Returns this node's Unix time as seconds and microseconds.",
            complexity: "O(1)",
            tips: &["nondeterministic_output"],
            traits: Traits::RUNS_WHILE_LOADING,
            ..Spec::EMPTY
        },
        run: time,
    },
];

/// The `MONITOR` command itself is not reported to monitors.
fn monitor(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    if session.monitoring.is_none() {
        session.monitoring = Some(Monitoring::begin(
            &session.shared.monitors,
            session.client(),
        ));
    }
    session.pending.awaits_events = true;
    session.broadcast(&coordinator::message::Message::Monitor)
}

fn time(_: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO);
    let since = runtime::SystemClock.correct(since);
    let parts = [
        since.as_secs().to_string(),
        since.subsec_micros().to_string(),
    ];
    Reply::Array(parts.map(bulk).into())
}
