//! Lets the steps of a speculation do without a majority's confirmation, because the commit gives one. See ADR 59.
//!
//! A leader that answers a step unconfirmed names its term. The attempt's next request to that shard is taken only in that term.

use base::ShardId;
use commands::Reply;
use commands::transient::is_lost;
use shard::{Commands, Confirmation, Refusal};

use super::{Failure, Plan};
use crate::Host;
use crate::cross::Context;
use crate::host::join_all;

type Answer = Result<Reply<'static>, Refusal>;

impl Plan {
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
                // Once there is a later term, no request confirms the earlier one.
                let owed = self.unconfirmed.entry(shard).or_insert(term);
                *owed = term.min(*owed);
            }
            (shard, outcome.map(|mut it| it.pop().unwrap_or(Reply::Null)))
        };
        outcomes.into_iter().map(answer).collect()
    }

    /// As [`Plan::take_steps`] for one.
    pub(super) async fn take_step(
        &mut self,
        host: &impl Host,
        shard: ShardId,
        step: Commands,
    ) -> Answer {
        let mut answers = self.take_steps(host, vec![(shard, step)]).await;
        answers.swap_remove(0).1
    }

    /// Has a request confirm the steps at its shard.
    pub(in crate::cross) fn confirm_by(&self, shard: ShardId, request: &mut Commands) {
        if let Some(term) = self.unconfirmed.get(&shard) {
            request.confirmation = Confirmation::Of(*term);
        }
    }

    /// Confirms the steps at those shards that get no proposal, with an empty read.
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
                // No other leader could take it.
                Err(Refusal::NotLeader { .. }) => return Err(Failure::Again),
                outcome => outcome?,
            };
        }
        Ok(())
    }

    /// Confirms all steps if they have failed for the size of the data, which a later leader may have changed.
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
