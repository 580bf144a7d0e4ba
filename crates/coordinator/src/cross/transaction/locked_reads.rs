//! Ends a read-only transaction that has queued for all its locks and got them. The reads use the transaction's timestamp, but each shard
//! also checks their keys for expiry by its own clock.
//!
//! The transaction held all locks at one moment, so each shard that still has its locks shows the state of that moment. The shards need not
//! agree on an outcome: each reads and unlocks in one entry, and none keeps its locks for a slower one.

use engine::cross::protocol::DECIDE;
use keyspace::TransactionId;

use super::{Transaction, failure_of_vote, keep_worse};
use crate::cross::split::{Failure, SplitRequest};
use crate::cross::{Context, TransactionHost, ask_all};

impl Transaction<'_> {
    /// Whether the locks of this attempt cover all keys of the split.
    pub(super) fn holds_all(&self, split: &SplitRequest) -> bool {
        split.work.iter().all(|(shard, work)| {
            self.claims.get(shard).is_some_and(|held| {
                (work.claim().locks()).all(|(key, mode)| held.covers(key, mode))
            })
        })
    }

    pub(super) async fn read_and_release<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        split: &mut SplitRequest,
    ) -> Result<(), Failure> {
        split.time.get_or_insert(split.until);
        let mut requests = Vec::new();
        for shard in split.work.keys() {
            let mut request = self.proposal(context, (&DECIDE, id), split, (*shard, &[]))?;
            request.set_caller(&context.client().caller);
            requests.push((*shard, request));
        }
        let mut result = Ok(());
        for (shard, outcome) in ask_all(context.host, &DECIDE, requests).await {
            let vote = outcome.map_err(|refusal| failure_of_vote(context, refusal));
            match vote.and_then(|vote| self.accept(context, vote)) {
                Ok((_, replies)) => {
                    self.holding.retain(|held| *held != shard);
                    split.replies.insert(shard, replies);
                }
                Err(failure) => keep_worse(&mut result, failure),
            }
        }
        result
    }
}
