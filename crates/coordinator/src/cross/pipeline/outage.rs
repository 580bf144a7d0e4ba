//! Bounds the wait of writes across shards while a shard has no leader.
//!
//! Such writes take several steps, each with its own timeout, and may share a commit with other clients' pops, which wait through an
//! outage. The total wait would exceed a client's timeout, and that client would send its writes again. So the pipeline is abandoned as if
//! its coordinator had died: its outcome is unknown, and recovery releases its locks.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use base::{ShardId, SlotMap};
use bytes::Bytes;
use engine::pops::{may_pop, stored_pops};
use engine::transaction::{self, EXEC};
use keyspace::ShardState;

use crate::cross::{Call, TransactionHost};
use crate::host::META;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Added to the leader timeout, so that a request that was never sent fails first, with a definite error instead of `UNCERTAIN`.
const GRACE: Duration = Duration::from_millis(500);

/// Resolves once a shard of these commands has had no leader for longer than a request waits for one. `calls` has the commands in their log
/// encoding, or is `None` if they only read. It never resolves for reads, or if a command may pop, since the popped data would be lost.
pub(super) async fn lasts(host: &impl TransactionHost, slots: &SlotMap, calls: Option<&Bytes>) {
    if let Some((calls, timeout)) = calls.zip(host.leader_timeout())
        && slots.shards() > 1
    {
        host.sleep(CHECK_INTERVAL).await;
        let mut shards = BTreeSet::new();
        add_shards(calls, slots, &mut shards);
        let mut led_at = host.monotonic();
        while host.monotonic() < led_at + timeout + GRACE {
            host.sleep(CHECK_INTERVAL).await;
            let exists = |shard: &&ShardId| shard.0 < host.routing().shards();
            if shards
                .iter()
                .filter(exists)
                .all(|shard| host.is_led(*shard))
            {
                led_at = host.monotonic();
            }
        }
        if !any_pops(host, calls).await {
            return;
        }
    }
    pending::<()>().await;
}

/// Adds the owners of the commands' keys to `shards`. A command without keys adds shard 0.
fn add_shards(calls: &[u8], slots: &SlotMap, shards: &mut BTreeSet<ShardId>) {
    for call in Call::all(calls) {
        if call.command.id == EXEC.id {
            shards.extend(transaction::watched(call.args[1]).map(|it| slots.owner_of_key(it.2)));
            add_shards(call.args[2], slots, shards);
            continue;
        }
        let mut keys = call.command.spec.key_positions(&call.args).peekable();
        shards.extend(keys.peek().is_none().then_some(META));
        shards.extend(keys.map(|at| slots.owner_of_key(call.args[at])));
    }
}

/// Whether one of the commands may pop. For a stored script that depends on its text, which any local replica may have, so all are asked.
async fn any_pops(host: &impl TransactionHost, calls: &Bytes) -> bool {
    let pops = |calls: &[u8], state: Option<&ShardState>| {
        let stored = |name: &[u8]| state.and_then(|it| stored_pops(it, name)) == Some(true);
        Call::all(calls).any(|call| may_pop(call.command, &call.args, stored))
    };
    let mut may = pops(calls, None);
    for shard in (0..host.routing().shards()).map(ShardId) {
        let calls = calls.clone();
        let in_replica = move |state: &ShardState, _| Some(pops(&calls, Some(state)));
        may = may || host.with_replica(shard, in_replica).await == Some(true);
    }
    may
}
