//! Lets the queues for a transaction's locks drain before it joins them.
//!
//! A command outside a transaction can only use a key whose lock queue is empty. Clients that pop in a loop on several nodes would keep the
//! queue occupied, and starve the commands that push.

use std::time::Duration;

use base::ShardId;
use engine::cross::Outcome;
use engine::cross::protocol::{self, AWAIT, HOLDING};
use keyspace::{Claim, Mode};

use super::Transaction;
use crate::cross::{TransactionHost, WAITS_MAX, ask};
use crate::futures::{join_all, within};

/// The most consecutive transactions to wait for before an attempt.
const TURNS_MAX: usize = 2;
/// After this many attempts, or after `TIME_MAX`, the transaction queues regardless.
const ATTEMPTS_MAX: u32 = 8;
const TIME_MAX: Duration = Duration::from_secs(6);

impl<'t> Transaction<'t> {
    /// Creates a transaction for blocked clients. It locks exclusively, since it may later pop from a key that it has only read so far.
    pub(in crate::cross) fn for_pops() -> Transaction<'t> {
        Transaction {
            read_mode: Mode::Exclusive,
            ..Transaction::shared()
        }
    }

    /// Call this before each attempt of a transaction that began at `start`. It waits for the transactions that are queued for its keys,
    /// and ignores failures, which the attempt will meet itself.
    pub(in crate::cross) async fn let_queues_drain(
        &mut self,
        host: &impl TransactionHost,
        attempt: u32,
        start: Duration,
    ) {
        self.gives_way = false;
        let is_led = self.claims.keys().all(|shard| host.is_led(*shard));
        if !self.has_claims() || !is_led || attempt > ATTEMPTS_MAX {
            return;
        }
        let turns = async {
            for _ in 0..TURNS_MAX {
                let waits =
                    (self.claims.iter()).map(|(shard, claim)| await_last(host, *shard, claim));
                if !join_all(waits).await.contains(&true) {
                    break;
                }
                // Other transactions may have waited in the same way. Only the first should get the locks, so this one backs off if they
                // are taken again.
                self.gives_way = true;
            }
        };
        if let Some(left) = (start + TIME_MAX).checked_sub(host.monotonic()) {
            within(host, left, turns).await;
        }
    }
}

/// Waits for the last transaction that holds or awaits the lock of one of the keys in `claim`. Returns whether there was one, and it has
/// ended.
async fn await_last(host: &impl TransactionHost, shard: ShardId, claim: &Claim) -> bool {
    let keys = Vec::from_iter(claim.locks().filter_map(|(key, _)| key));
    let holders = ask(host, shard, &HOLDING, &protocol::blockers_argument(&keys)).await;
    if let Ok(Outcome::Holders(ids)) = holders
        && let Some(id) = ids.first()
    {
        for _ in 0..WAITS_MAX {
            match ask(host, shard, &AWAIT, &protocol::await_argument(*id, false)).await {
                Ok(Outcome::Pending) => {}
                outcome => return outcome.is_ok(),
            }
        }
    }
    false
}
