//! The commit in which all participants vote (format 3).

use std::collections::BTreeSet;
use std::time::Duration;

use base::ShardId;
use commands::Reply;
use commands::cross::Outcome;
use commands::cross::commit::{Ballot, DONE, Run};
use commands::cross::protocol::{PREPARE, RELEASE};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{Transaction, failure_of_lost_reply, failure_of_vote, keep_worse};
use crate::Host;
use crate::cross::Context;
use crate::cross::commit::{self, Fate};
use crate::cross::plan::{Failure, Plan};
use crate::host::{InFlight, join, join_all};

/// A shard gets a further millisecond for its vote for so many bytes of commands.
const BYTES_PER_MS: usize = 20_000;
/// How often a longer wait for votes looks whether it is still worth its locks.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

type Answer = (ShardId, Result<Reply<'static>, Refusal>);

/// Waits until those of these shards that were silent take writes again.
pub(super) async fn await_silent<H: Host>(
    context: &Context<'_, H>,
    shards: impl Iterator<Item = ShardId>,
) -> Result<(), Failure> {
    let silence = &context.host.batcher().writes.silence;
    let silent = shards.filter(|shard| silence.is_silent(*shard));
    let probes = silent.map(|shard| silence.ask(context.host, shard, context.request(&DONE, &[])));
    for (_, outcome) in join_all(probes).await {
        match outcome {
            Err(Refusal::Uncertain) if !context.client().hang_up.is_set() => {
                return Err(Failure::Again);
            }
            outcome => outcome.map_err(|refusal| failure_of_vote(context, refusal))?,
        };
    }
    Ok(())
}

impl Transaction<'_> {
    pub(super) async fn commit_by_votes<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        let voters = self.prepare_all(context, id, plan).await?;
        // Other readers may have seen a key expire since speculation, and then read what this is about to write.
        if plan.expires_at.is_some_and(|at| at <= plan.until) {
            return Err(self.failure(context, Outcome::Expiring));
        }
        self.confirm(context)?;
        let run = Run {
            id,
            time: plan.time.unwrap_or(plan.until),
            skipped: Vec::new(),
        };
        let client = context.client();
        let complete = |commands: &mut Commands, is_decided: bool| {
            commands.set_caller(&client.caller);
            if !is_decided {
                commands.set_hang_up(context.timed_out.as_ref().unwrap_or(&client.hang_up));
            }
        };
        let publishes = plan
            .work
            .get(&ShardId(0))
            .is_some_and(commands::cross::Work::publishes);
        let deliver = |shard, replies: Option<Vec<Reply<'static>>>| {
            let whole = replies.filter(|replies| !replies.iter().any(Reply::is_halted));
            plan.replies.extend(whole.map(|replies| (shard, replies)));
        };
        let is_awaited = !client.hang_up.is_set() && !client.caller.rediscovers;
        match commit::decide(
            context.host,
            (&run, publishes, is_awaited),
            &voters,
            complete,
            deliver,
        )
        .await
        {
            Fate::Committed => {
                self.holding.clear();
                context.written.extend(plan.written());
                Ok(())
            }
            Fate::Unknown => {
                self.holding.clear();
                Err(failure_of_lost_reply(plan))
            }
            Fate::Aborted(Some(refusal)) => Err(failure_of_vote(context, refusal)),
            Fate::Aborted(None) => Err(self.failure(context, Outcome::Expired)),
        }
    }

    /// Sends requests of that size, which take locks. If a shard is silent, the attempt fails, and releases all others while it waits for
    /// that one. The answers are in the order of the shards, and lack the replies of released ones.
    pub(super) async fn ask_or_release<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        id: TransactionId,
        requests: Vec<(ShardId, Commands)>,
        bytes: usize,
    ) -> (Vec<Answer>, Result<(), Failure>) {
        let (host, mut shards) = (context.host, Vec::from_iter(requests.iter().map(|it| it.0)));
        let silence = &host.batcher().writes.silence;
        let ask = |(shard, commands)| silence.ask(host, shard, commands);
        let mut late: InFlight<_> = requests.into_iter().map(ask).collect();
        let usual = silence.timeout(&shards) + Duration::from_millis((bytes / BYTES_PER_MS) as u64);
        let start = host.monotonic();
        let mut votes = commit::collect(host, &mut late, usual).await;
        // A shard that is only slow has a leader.
        while !late.is_empty()
            && host.monotonic() < start + self.vote_timeout
            && votes.iter().all(|(_, vote)| vote.is_ok())
            && shards.iter().all(|shard| host.is_led(*shard))
        {
            votes.extend(commit::collect(host, &mut late, LOOK_INTERVAL).await);
        }
        let mut result = Ok(());
        if !late.is_empty() {
            let mut released = BTreeSet::from_iter(votes.iter().map(|(shard, _)| *shard));
            shards.retain(|shard| !released.contains(shard));
            shards.iter().for_each(|shard| silence.set(*shard, true));
            released.extend(self.holding.extract_if(.., |it| !shards.contains(it)));
            votes.retain(|(_, vote)| vote.is_err());
            let rest = async {
                while !late.is_empty() {
                    votes.extend(late.next().await);
                }
            };
            join(context.tell(&RELEASE, id, &Vec::from_iter(released)), rest).await;
            self.vote_timeout = 2 * host.monotonic().saturating_sub(start);
            result = Err(Failure::Again);
        }
        votes.sort_by_key(|(shard, _)| *shard);
        (votes, result)
    }

    /// Returns the participants, each with the generation of its ballot.
    async fn prepare_all<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        plan: &mut Plan,
    ) -> Result<Vec<(ShardId, u64)>, Failure> {
        let shards = Vec::from_iter(plan.work.keys().copied());
        await_silent(context, shards.iter().copied()).await?;
        let (mut requests, mut bytes) = (Vec::new(), 0);
        for shard in &shards {
            let request = self.proposal(context, (&PREPARE, id), plan, (*shard, &shards))?;
            bytes += request.size_bytes();
            requests.push((*shard, request));
        }
        let (votes, mut result) = self.ask_or_release(context, id, requests, bytes).await;
        let mut held = std::mem::take(&mut self.holding);
        let mut voters = Vec::new();
        for (shard, vote) in votes {
            let ballot = vote.map(|reply| Ballot::of(Outcome::of(&PREPARE, reply)));
            if matches!(ballot, Ok(Ok(_)) | Err(Refusal::Uncertain)) && !held.contains(&shard) {
                held.push(shard);
            }
            let failure = match ballot {
                Ok(Ok(ballot)) => {
                    plan.until = plan.until.max(ballot.time);
                    plan.expires_at = plan.expires_at.into_iter().chain(ballot.expires_at).min();
                    voters.push((shard, ballot.generation));
                    continue;
                }
                Ok(Err(other)) => self.failure(context, other),
                Err(refusal) => failure_of_vote(context, refusal),
            };
            keep_worse(&mut result, failure);
        }
        self.holding = held;
        result.map(|()| voters)
    }
}
