//! Lets the queues for a transaction's locks drain before it joins them.
//!
//! An ordinary command needs a key for which nobody is queued. Workers that pop in a loop on several nodes would never leave such a moment
//! to the commands that push.

use std::time::Duration;

use base::ShardId;
use commands::cross::Outcome;
use commands::cross::protocol::{self, AWAIT, HOLDING};
use keyspace::{Claim, Mode};

use super::Transaction;
use crate::Host;
use crate::cross::{WAITS_MAX, ask};
use crate::host::{join_all, within};

/// Before an attempt, it waits for so many transactions in a row.
const TURNS_MAX: usize = 2;
/// It queues in any case after so many attempts, or so long.
const ATTEMPTS_MAX: u32 = 8;
const TIME_MAX: Duration = Duration::from_secs(6);

impl<'t> Transaction<'t> {
    /// One for blocked clients. When its turn comes, it may pop from a key that it has only read so far.
    pub(in crate::cross) fn for_pops() -> Transaction<'t> {
        Transaction {
            read_mode: Mode::Exclusive,
            ..Transaction::shared()
        }
    }

    /// Precedes each attempt of a transaction that began at `start`. Failures are left for the attempt to find.
    pub(in crate::cross) async fn let_queues_drain(
        &mut self,
        host: &impl Host,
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
                // Others have waited too, and only the first of them is to get the locks.
                self.gives_way = true;
            }
        };
        if let Some(left) = (start + TIME_MAX).checked_sub(host.monotonic()) {
            within(host, left, turns).await;
        }
    }
}

/// Waits for the last transaction in the queue of a claimed key. Returns whether there was one, and it has ended.
async fn await_last(host: &impl Host, shard: ShardId, claim: &Claim) -> bool {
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
