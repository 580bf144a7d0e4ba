//! Lets the steps of a speculation (the reads of a transaction's dry run) skip the leader's quorum check, because the commit confirms the
//! leadership. See ADR 59.
//!
//! A leader that answers a step without that check reports its Raft term. The attempt's next request to that shard is accepted only in the
//! same term, which *confirms* the step.

use base::ShardId;
use engine::Reply;
use engine::transient::is_lost;
use shard::{Commands, Confirmation, Refusal};

use super::{Failure, SplitRequest};
use crate::cross::Context;
use crate::futures::join_all;
use crate::host::Host;

type Answer = Result<Reply<'static>, Refusal>;

impl SplitRequest {
    /// Sends steps concurrently. The answers are in the order of the shards.
    pub(super) async fn take_steps(
        &mut self,
        host: &impl Host,
        steps: Vec<(ShardId, Commands)>,
    ) -> Vec<(ShardId, Answer)> {
        let confirmation = self.confirmation_of_steps;
        let each = steps.into_iter().map(async |(shard, mut step)| {
            step.confirmation = confirmation;
            (shard, host.submit(shard, step).await.outcome)
        });
        let mut outcomes = join_all(each).await;
        outcomes.sort_by_key(|(shard, _)| *shard);
        let answer = |(shard, outcome): (ShardId, Result<Vec<_>, _>)| {
            if let Some(term) = outcome.as_deref().ok().and_then(Confirmation::owed_for) {
                // Keep the earliest term: if the steps were answered in different terms, the confirmation must fail.
                let owed = self.unconfirmed.entry(shard).or_insert(term);
                *owed = term.min(*owed);
            }
            (shard, outcome.map(|mut it| it.pop().unwrap_or(Reply::Null)))
        };
        outcomes.into_iter().map(answer).collect()
    }

    /// Sends a single step; see [`SplitRequest::take_steps`].
    pub(super) async fn take_step(
        &mut self,
        host: &impl Host,
        shard: ShardId,
        step: Commands,
    ) -> Answer {
        let mut answers = self.take_steps(host, vec![(shard, step)]).await;
        answers.swap_remove(0).1
    }

    /// Makes `request` confirm the earlier steps at `shard`, by requiring the term in which they were answered.
    pub(in crate::cross) fn confirm_by(&self, shard: ShardId, request: &mut Commands) {
        if let Some(term) = self.unconfirmed.get(&shard) {
            request.confirmation = Confirmation::Of(*term);
        }
    }

    /// Confirms the steps with an empty read at each shard for which `gets_proposal` is false. At the others, the commit's request confirms
    /// them.
    pub(in crate::cross) async fn confirm_unless<H: Host>(
        &self,
        context: &Context<'_, H>,
        gets_proposal: impl Fn(&ShardId) -> bool,
    ) -> Result<(), Failure> {
        let shards = self.unconfirmed.keys().filter(|it| !gets_proposal(it));
        let each = shards.map(|shard| {
            let mut request = context.tie(Commands::default());
            self.confirm_by(*shard, &mut request);
            context.host.submit(*shard, request)
        });
        for response in join_all(each).await {
            match response.outcome {
                // The request is bound to the old term, so no other leader can accept it.
                Err(Refusal::NotLeader { .. }) => return Err(Failure::Again),
                outcome => outcome?,
            };
        }
        Ok(())
    }

    /// Returns `outcome`. If that is an error about the size of the data, first confirms all steps, because a deposed leader may have
    /// judged outdated data.
    pub(in crate::cross) async fn confirm_failure<H: Host>(
        &self,
        context: &Context<'_, H>,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if matches!(&outcome, Err(Failure::Error(error)) if is_lost(error)) {
            self.confirm_unless(context, |_| false).await?;
        }
        outcome
    }
}
