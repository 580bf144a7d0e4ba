//! Commands that Redis has for replication: READONLY, READWRITE, WAIT, WAITAOF.

use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use coordinator::refusals;
use coordinator::replication::Replication;
use engine::{Categories, Flags, Reply, Spec, Traits};
use runtime::{Copies, Core, Fsync};

use super::SessionCommand;
use super::argument::{NOT_AN_INTEGER, parse_integer, refusal};
use crate::clients::Client;
use crate::session::{Deferred, Session};

const MODE: Spec = Spec {
    arity: 1,
    flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
    categories: Categories::CONNECTION,
    group: "cluster",
    since: "3.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "readonly",
            summary: "Lets reads of this connection be served by any replica; they may miss the latest \
                      writes.",
            traits: Traits::RUNS_WHILE_LOADING,
            ..MODE
        },
        run: |session, _| {
            session.set_read_only(true);
            Reply::Ok
        },
    },
    SessionCommand {
        spec: Spec {
            name: "readwrite",
            summary: "Makes this connection's reads linearizable again after READONLY.",
            traits: Traits::RUNS_WHILE_LOADING,
            ..MODE
        },
        run: |session, _| {
            session.set_read_only(false);
            Reply::Ok
        },
    },
    SessionCommand {
        spec: Spec {
            name: "wait",
            arity: 3,
            flags: Flags::BLOCKING,
            categories: Categories::CONNECTION,
            group: "generic",
            since: "3.0.0",
            summary: "Waits until the given number of followers have this connection's writes, and returns how many do.",
            complexity: "O(1)",
            syntax: "numreplicas timeout",
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            ..Spec::EMPTY
        },
        run: wait,
    },
    SessionCommand {
        spec: Spec {
            name: "waitaof",
            arity: 4,
            flags: Flags::BLOCKING,
            categories: Categories::CONNECTION,
            group: "generic",
            since: "7.2.0",
            summary: "Waits until this connection's writes are synced to disk on the leader and the given number of followers.",
            complexity: "O(1)",
            syntax: "numlocal numreplicas timeout",
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            ..Spec::EMPTY
        },
        run: wait_aof,
    },
];

fn wait(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let Some(followers) = parse_integer(args[1]) else {
        return NOT_AN_INTEGER;
    };
    let wanted = Copies {
        leader: false,
        followers: usize::try_from(followers).unwrap_or(0),
    };
    begin(session, wanted, false, args[2])
}

fn wait_aof(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (Some(here), Some(others)) = (parse_integer(args[1]), parse_integer(args[2])) else {
        return NOT_AN_INTEGER;
    };
    if !(0..=1).contains(&here) {
        return refusal("ERR value is out of range, must be between 0 and 1");
    }
    let Ok(followers) = usize::try_from(others) else {
        return refusal("ERR value is out of range, must be positive");
    };
    begin(
        session,
        Copies {
            leader: here == 1,
            followers,
        },
        true,
        args[3],
    )
}

/// Defers the wait. The returned reply is used only in a transaction, which cannot wait. That reply counts only the copies that every
/// acknowledged write is known to have, such as the followers of a majority.
fn begin(session: &mut Session, wanted: Copies, on_disk: bool, millis: &[u8]) -> Reply<'static> {
    let store = session.shared.store();
    let timeout = match parse_integer(millis).map(u64::try_from) {
        // A timeout of 0 means none. But a client that asks for no copies waits only for a leader, and that wait is limited to
        // `cluster.patience_ms`.
        Some(Ok(0)) => (wanted == Copies::default()).then_some(store.config().patience),
        Some(Ok(millis)) => Some(Duration::from_millis(millis)),
        Some(Err(_)) => return refusal("ERR timeout is negative"),
        None => return refusal("ERR timeout is not an integer or out of range"),
    };
    if store.shards() == 0 {
        return refusals::no_shards(&store.why_not());
    }
    let mut shards = session.state.written.clone();
    // Skip the shards that a resize has removed since the client wrote to them. Their keys have moved to other shards, where a majority has
    // already synced them.
    let owners = store.slot_map().shards();
    shards.retain(|shard| shard.0 < owners);
    if shards.is_empty() {
        shards.insert(ShardId(0));
    }
    let voters = session.shared.cluster().voters;
    let is_sole_voter = || store.statuses().iter().all(|it| it.led && it.voters == 1);
    let proven = Copies {
        leader: on_disk && store.fsync() == Fsync::Always && is_sole_voter(),
        followers: if on_disk { 0 } else { voters / 2 },
    };
    session.defer_reply(Deferred::Replicas(ReplicaWait {
        goal: Replication {
            shards,
            wanted,
            on_disk,
        },
        client: session.client(),
        timeout,
    }));
    reply(proven, on_disk)
}

fn reply(copies: Copies, on_disk: bool) -> Reply<'static> {
    match on_disk {
        true => Reply::Array(vec![
            usize::from(copies.leader).into(),
            copies.followers.into(),
        ]),
        false => copies.followers.into(),
    }
}

/// A WAIT or WAITAOF that has been accepted.
pub(crate) struct ReplicaWait {
    goal: Replication,
    client: Arc<Client>,
    timeout: Option<Duration>,
}

impl ReplicaWait {
    /// Waits for the copies, the timeout or `CLIENT UNBLOCK`.
    pub(crate) async fn execute(self, core: &Core) -> Reply<'static> {
        let mut ended_by = None;
        let over = async { ended_by = Some(self.client.wait_over(self.timeout).await) };
        let copies = self.goal.wait(core, over).await;
        match ended_by {
            Some(error @ Reply::Error(_)) => error,
            _ => reply(copies, self.goal.on_disk),
        }
    }
}
