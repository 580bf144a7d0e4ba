//! Ends a transaction that only reads, and has queued for all its locks. It needs format 3, in which a shard judges expiry by
//! its own time too.
//!
//! It held them all at one moment, so each shard that still has its locks shows that moment. The shards need not agree on an
//! outcome: each reads and unlocks in one entry, and none keeps its locks for a slower one.

use commands::cross::protocol::DECIDE;
use keyspace::TransactionId;

use super::{Transaction, failure_of_vote, keep_worse};
use crate::Host;
use crate::cross::plan::{Failure, Plan};
use crate::cross::{Context, ask_all};

impl Transaction<'_> {
    /// Whether the locks of this attempt cover all keys of the plan.
    pub(super) fn holds_all(&self, plan: &Plan) -> bool {
        plan.work.iter().all(|(shard, work)| {
            self.claims.get(shard).is_some_and(|held| {
                (work.claim().locks()).all(|(key, mode)| held.covers(key, mode))
            })
        })
    }

    pub(super) async fn read_and_release<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        plan.time.get_or_insert(plan.until);
        let mut requests = Vec::new();
        for shard in plan.work.keys() {
            let mut request = self.proposal(context, (&DECIDE, id), plan, (*shard, &[]))?;
            request.set_caller(&context.client().caller);
            requests.push((*shard, request));
        }
        let mut result = Ok(());
        for (shard, outcome) in ask_all(context.host, &DECIDE, requests).await {
            let vote = outcome.map_err(|refusal| failure_of_vote(context, refusal));
            match vote.and_then(|vote| self.accept(context, vote)) {
                Ok((_, replies)) => {
                    self.holding.retain(|held| *held != shard);
                    plan.replies.insert(shard, replies);
                }
                Err(failure) => keep_worse(&mut result, failure),
            }
        }
        result
    }
}
