//! The commit in which all participants vote: each locks its keys and answers `PREPARE`, and `commit::decide` then runs the transaction.

use std::collections::BTreeSet;
use std::time::Duration;

use base::ShardId;
use engine::Reply;
use engine::cross::Outcome;
use engine::cross::commit::{Ballot, DONE, Run};
use engine::cross::protocol::{PREPARE, RELEASE};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{Transaction, failure_of_lost_reply, failure_of_vote, keep_worse};
use crate::cross::commit::{self, CommitOutcome};
use crate::cross::split::{Failure, SplitRequest};
use crate::cross::{Context, TransactionHost};
use crate::futures::{InFlight, join, join_all};

/// The vote timeout grows by a millisecond for this many bytes of commands.
const BYTES_PER_MS: usize = 20_000;
/// How often an extended wait for votes checks whether it should keep holding its locks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

type Answer = (ShardId, Result<Reply<'static>, Refusal>);

/// Waits until the unresponsive ones among these shards accept writes again.
pub(super) async fn await_silent<H: TransactionHost>(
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
    pub(super) async fn commit_by_votes<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        split: &mut SplitRequest,
    ) -> Result<(), Failure> {
        let voters = self.prepare_all(context, id, split).await?;
        // A key that the transaction has read may have expired since its dry run. Other clients may have seen it expire, and then read the
        // keys that this transaction is about to write, which no serial order would explain.
        if split.expires_at.is_some_and(|at| at <= split.until) {
            return Err(self.failure(context, Outcome::Expiring));
        }
        self.confirm(context)?;
        let run = Run {
            id,
            time: split.time.unwrap_or(split.until),
            skipped: Vec::new(),
        };
        let client = context.client();
        let complete = |commands: &mut Commands, is_decided: bool| {
            commands.set_caller(&client.caller);
            if !is_decided {
                commands.set_hang_up(context.timed_out.as_ref().unwrap_or(&client.hang_up));
            }
        };
        let publishes = split
            .work
            .get(&ShardId(0))
            .is_some_and(engine::cross::Work::publishes);
        let deliver = |shard, replies: Option<Vec<Reply<'static>>>| {
            let whole = replies.filter(|replies| !replies.iter().any(Reply::is_halted));
            split.replies.extend(whole.map(|replies| (shard, replies)));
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
            CommitOutcome::Committed => {
                self.holding.clear();
                context.written.extend(split.written());
                Ok(())
            }
            CommitOutcome::Unknown => {
                self.holding.clear();
                Err(failure_of_lost_reply(split))
            }
            CommitOutcome::Aborted(Some(refusal)) => Err(failure_of_vote(context, refusal)),
            CommitOutcome::Aborted(None) => Err(self.failure(context, Outcome::Expired)),
        }
    }

    /// Sends requests that take locks, and whose size is `bytes` in total. If a shard does not answer in time, the attempt fails, and
    /// releases its locks on all other shards while it waits for that one. The answers are in shard order, and omit the replies of released
    /// shards.
    pub(super) async fn ask_or_release<H: TransactionHost>(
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
        // Keep waiting for shards that are merely slow, and still have a leader.
        while !late.is_empty()
            && host.monotonic() < start + self.vote_timeout
            && votes.iter().all(|(_, vote)| vote.is_ok())
            && shards.iter().all(|shard| host.is_led(*shard))
        {
            votes.extend(commit::collect(host, &mut late, CHECK_INTERVAL).await);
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
            join(
                context.ask_each(&RELEASE, id, &Vec::from_iter(released)),
                rest,
            )
            .await;
            self.vote_timeout = 2 * host.monotonic().saturating_sub(start);
            result = Err(Failure::Again);
        }
        votes.sort_by_key(|(shard, _)| *shard);
        (votes, result)
    }

    /// Sends `PREPARE` to all participants. If all vote to commit, returns them, each with the *generation* in its vote: the number of
    /// commit records that it has dropped without their coordinator's acknowledgement. If the answer to a `RUN` is lost, `commit::decide`
    /// uses it to tell whether a missing record proves that the transaction has not run there.
    async fn prepare_all<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        split: &mut SplitRequest,
    ) -> Result<Vec<(ShardId, u64)>, Failure> {
        let shards = Vec::from_iter(split.work.keys().copied());
        await_silent(context, shards.iter().copied()).await?;
        let (mut requests, mut bytes) = (Vec::new(), 0);
        for shard in &shards {
            let request = self.proposal(context, (&PREPARE, id), split, (*shard, &shards))?;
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
                    split.until = split.until.max(ballot.time);
                    split.expires_at = split.expires_at.into_iter().chain(ballot.expires_at).min();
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
