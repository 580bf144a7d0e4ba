//! The two-phase commit in which one participant, the *home*, decides. It is used for a transaction of a single shard, and if a shard has
//! refused to vote because it still uses format 2.

use base::{ShardId, Timestamp};
use engine::cross::Outcome;
use engine::cross::protocol::{self, COMMIT, DECIDE, HOLDING, PREPARE, RESOLVE};
use keyspace::TransactionId;
use shard::Refusal;

use super::{Transaction, failure_of_lost_reply, failure_of_vote};
use crate::cross::split::{Failure, SplitRequest};
use crate::cross::{Context, TransactionHost, ask, ask_all, request, send};

impl Transaction<'_> {
    pub(super) async fn commit_at_home<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        split: &mut SplitRequest,
    ) -> Result<(), Failure> {
        self.vote(context, &PREPARE, id, split).await?;
        self.confirm(context)?;
        let others: Vec<ShardId> = split
            .work
            .keys()
            .copied()
            .filter(|shard| *shard != id.home)
            .collect();
        let mut decide = self.proposal(context, (&DECIDE, id), split, (id.home, &others))?;
        decide.set_caller(&context.client().caller);
        let time = match send(context.host, id.home, decide).await {
            Err(Refusal::Uncertain) => self.inquire(context, id, &others, split).await?,
            outcome => {
                let vote = Outcome::of(&DECIDE, outcome?);
                self.holding.retain(|shard| *shard != id.home);
                let (time, replies) = self.accept(context, vote)?;
                split.replies.insert(id.home, replies);
                time
            }
        };
        self.holding.clear();
        context.written.extend(split.written());
        let commit = |shard: &ShardId| {
            let mut commit = request(&COMMIT, &protocol::commit_argument(id, time));
            commit.set_caller(&context.client().caller);
            (*shard, commit)
        };
        // A participant that does not answer commits through recovery. Its keys stay locked until then.
        let commits = others.iter().map(commit).collect();
        let mut outcomes = Vec::from_iter(ask_all(context.host, &COMMIT, commits).await);
        // Resend each `COMMIT` whose answer was lost with its leader. That is safe, and the second one returns the replies.
        let lost = outcomes
            .iter()
            .filter(|(_, outcome)| matches!(outcome, Err(Refusal::Uncertain)));
        let again = lost.map(|(shard, _)| commit(shard)).collect();
        outcomes.extend(ask_all(context.host, &COMMIT, again).await);
        for (shard, outcome) in outcomes {
            if let Ok(Outcome::Applied(replies)) = outcome {
                split.replies.insert(shard, replies);
            }
        }
        Ok(())
    }

    /// Determines the outcome of a decision whose reply was lost, and returns the time of the commit.
    async fn inquire<H: TransactionHost>(
        &mut self,
        context: &Context<'_, H>,
        id: TransactionId,
        others: &[ShardId],
        split: &SplitRequest,
    ) -> Result<Timestamp, Failure> {
        let host = context.host;
        match ask(host, id.home, &RESOLVE, &protocol::ids_argument([id])).await {
            Ok(Outcome::Committed(time)) => return Ok(time),
            // `Absent` means either an abort, or a commit that the home has since forgotten. The home forgets no commit while a participant
            // still holds the transaction, so such a participant proves the abort.
            Ok(Outcome::Absent) => {
                if let Some(other) = others.first()
                    && let Ok(Outcome::Holders(held)) = ask(host, *other, &HOLDING, &[]).await
                    && held.contains(&id)
                {
                    return Err(failure_of_vote(context, Refusal::Uncertain));
                }
            }
            // The outcome is unknown, so do not release the other participants. Recovery will ask the home.
            _ => self.holding.clear(),
        }
        Err(failure_of_lost_reply(split))
    }
}
