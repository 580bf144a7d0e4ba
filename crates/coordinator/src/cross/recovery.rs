//! Finishes or aborts transactions that have outlived their timeout, and drops decisions that are no longer needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{Format, ShardId, Timestamp};
use commands::Reply;
use commands::cross::protocol::{self, AWAIT, COMMIT, FORGET, HOLDING, RELEASE, RESOLVE};
use keyspace::TransactionId;

use super::{ask, request, send_all};
use crate::host::join_all;
use crate::{Event, Freshness, Host, Replicas};

/// Watches the shards that this node leads.
#[derive(Default)]
pub struct Recovery {
    /// When each transaction was first seen on a shard.
    seen: BTreeMap<(ShardId, TransactionId), Duration>,
}

/// The work that one look at the shards has found.
#[derive(Default)]
pub struct Sweep {
    overdue: BTreeMap<TransactionId, Vec<ShardId>>,
    /// The decisions of each home, with their other participants.
    decided: Vec<(ShardId, Vec<Decided>)>,
}

type Decided = (TransactionId, Vec<ShardId>);

impl Recovery {
    /// The pause between two looks.
    pub const INTERVAL: Duration = Duration::from_millis(250);

    /// Returns what is to be done, if anything. `now` is monotonic. Sweeps may overlap.
    pub fn look(&mut self, replicas: &impl Replicas, now: Duration) -> Option<Sweep> {
        if replicas.shards() < 2 || replicas.format() == Format::V1 {
            return None;
        }
        let (mut sweep, before) = (Sweep::default(), std::mem::take(&mut self.seen));
        for shard in (0..replicas.shards())
            .map(ShardId)
            .filter(|shard| replicas.leads(*shard))
        {
            let Some(view) = replicas.read(shard, Freshness::Estimate) else {
                // A worker has the keyspace.
                self.seen
                    .extend(before.iter().filter(|((of, _), _)| *of == shard));
                continue;
            };
            for holder in view.locks().holders() {
                let since = before.get(&(shard, holder.id)).copied().unwrap_or(now);
                self.seen.insert((shard, holder.id), since);
                if now >= since + Duration::from_millis(holder.timeout_ms)
                    && replicas.has_leader(holder.id.home)
                {
                    sweep.overdue.entry(holder.id).or_default().push(shard);
                }
            }
            let decisions = view.locks().decisions.iter();
            let decisions = decisions.filter(|(_, decision)| {
                decision
                    .shards
                    .iter()
                    .all(|shard| replicas.has_leader(*shard))
            });
            let decisions: Vec<_> = decisions
                .map(|(id, decision)| (*id, decision.shards.clone()))
                .collect();
            if !decisions.is_empty() {
                sweep.decided.push((shard, decisions));
            }
        }
        (!sweep.overdue.is_empty() || !sweep.decided.is_empty()).then_some(sweep)
    }
}

impl Sweep {
    /// After a failure, a later sweep tries again.
    pub async fn run(self, host: &impl Host) {
        join_all(
            self.overdue
                .iter()
                .map(|(id, shards)| resolve(host, *id, shards)),
        )
        .await;
        // A participant was prepared before the decision, so if it does not hold the transaction now, it has committed.
        let participants = self
            .decided
            .iter()
            .flat_map(|(_, decisions)| decisions)
            .flat_map(|(_, shards)| shards);
        let participants: BTreeSet<ShardId> = participants.copied().collect();
        let requests = participants
            .into_iter()
            .map(|shard| (shard, request(&HOLDING, &[])));
        let held = send_all(host, requests.collect())
            .await
            .into_iter()
            .filter_map(|(shard, outcome)| match outcome {
                Ok(Reply::Bulk(ids)) => Some((shard, protocol::ids(&ids).collect())),
                _ => None,
            });
        let held: BTreeMap<ShardId, BTreeSet<TransactionId>> = held.collect();
        let forgets = self.decided.iter().filter_map(|(home, decisions)| {
            let done = decisions.iter().filter(|(id, shards)| {
                shards
                    .iter()
                    .all(|shard| held.get(shard).is_some_and(|ids| !ids.contains(id)))
            });
            let ids = protocol::ids_argument(done.map(|(id, _)| *id));
            (!ids.is_empty()).then(|| (*home, request(&FORGET, &ids)))
        });
        send_all(host, forgets.collect()).await;
    }
}

/// Asks the home for the outcome, which aborts an undecided transaction, and passes it on to these participants.
///
/// A commit first waits briefly for the coordinator's own. The coordinator may only be slow, and it cannot answer
/// its client without the replies to that commit.
async fn resolve(host: &impl Host, id: TransactionId, shards: &[ShardId]) {
    let (command, argument) =
        match ask(host, id.home, &RESOLVE, &protocol::ids_argument([id])).await {
            Ok(Reply::Integer(time)) => (
                &COMMIT,
                protocol::commit_argument(id, Timestamp::from_millis(time.cast_unsigned())),
            ),
            Ok(Reply::Null) => (&RELEASE, protocol::ids_argument([id])),
            _ => return,
        };
    host.note(Event::Recovered);
    let others = shards.iter().filter(|shard| **shard != id.home);
    let to_others = |command, argument: &[u8]| {
        let requests = others
            .clone()
            .map(|shard| (*shard, request(command, argument)));
        send_all(host, requests.collect())
    };
    if command.id == COMMIT.id {
        to_others(&AWAIT, &protocol::await_argument(id, false)).await;
    }
    to_others(command, &argument).await;
}
