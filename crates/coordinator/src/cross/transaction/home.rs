//! The commit in which one participant, the home, decides: in format 2, and for a transaction of a single shard.

use base::{ShardId, Timestamp};
use commands::cross::Outcome;
use commands::cross::protocol::{self, COMMIT, DECIDE, HOLDING, PREPARE, RESOLVE};
use keyspace::TransactionId;
use shard::Refusal;

use super::{Transaction, failure_of_lost_reply, failure_of_vote};
use crate::Host;
use crate::cross::plan::{Failure, Plan};
use crate::cross::{Context, ask, ask_all, request, send};

impl Transaction<'_> {
    pub(super) async fn commit_at_home<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        self.vote(context, &PREPARE, id, plan).await?;
        self.confirm(context)?;
        let others: Vec<ShardId> = plan
            .work
            .keys()
            .copied()
            .filter(|shard| *shard != id.home)
            .collect();
        let mut decide = self.proposal(context, (&DECIDE, id), plan, (id.home, &others))?;
        decide.set_caller(&context.client().caller);
        let time = match send(context.host, id.home, decide).await {
            Err(Refusal::Uncertain) => self.inquire(context, id, &others, plan).await?,
            outcome => {
                let vote = Outcome::of(&DECIDE, outcome?);
                self.holding.retain(|shard| *shard != id.home);
                let (time, replies) = self.accept(context, vote)?;
                plan.replies.insert(id.home, replies);
                time
            }
        };
        self.holding.clear();
        context.written.extend(plan.written());
        let commit = |shard: &ShardId| {
            let mut commit = request(&COMMIT, &protocol::commit_argument(id, time));
            commit.set_caller(&context.client().caller);
            (*shard, commit)
        };
        // A participant that does not answer commits through recovery. Its keys stay locked until then.
        let commits = others.iter().map(commit).collect();
        let mut outcomes = Vec::from_iter(ask_all(context.host, &COMMIT, commits).await);
        // A commit can be repeated, and returns the replies if the first one was lost with its leader.
        let lost = outcomes
            .iter()
            .filter(|(_, outcome)| matches!(outcome, Err(Refusal::Uncertain)));
        let again = lost.map(|(shard, _)| commit(shard)).collect();
        outcomes.extend(ask_all(context.host, &COMMIT, again).await);
        for (shard, outcome) in outcomes {
            if let Ok(Outcome::Applied(replies)) = outcome {
                plan.replies.insert(shard, replies);
            }
        }
        Ok(())
    }

    /// Finds out what became of a decision whose reply was lost, and returns the time of the commit.
    async fn inquire<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        id: TransactionId,
        others: &[ShardId],
        plan: &Plan,
    ) -> Result<Timestamp, Failure> {
        let host = context.host;
        match ask(host, id.home, &RESOLVE, &protocol::ids_argument([id])).await {
            Ok(Outcome::Committed(time)) => return Ok(time),
            // The home also answers so for a commit that it has dropped, but it drops none that a participant still holds.
            Ok(Outcome::Absent) => {
                if let Some(other) = others.first()
                    && let Ok(Outcome::Holders(held)) = ask(host, *other, &HOLDING, &[]).await
                    && held.contains(&id)
                {
                    return Err(failure_of_vote(context, Refusal::Uncertain));
                }
            }
            // Only the home knows whether the others may be released.
            _ => self.holding.clear(),
        }
        Err(failure_of_lost_reply(plan))
    }
}
