//! Collects votes, and has the participants decide (format 3). `commands::cross::commit` has their part. See ADR 39.

use std::time::Duration;

use base::ShardId;
use commands::cross::commit::{RUN, Run, SEAL, Standing};
use commands::cross::protocol;
use commands::{Command, Reply};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{request, send};
use crate::Host;
use crate::host::{InFlight, META, within};

/// How often a step that can be repeated is sent before its answer counts as lost.
const SENDS_MAX: u32 = 3;
/// The pause before such a step is sent again to a shard without a leader.
const RETRY: Duration = Duration::from_millis(100);
/// How long the other participants wait for shard 0 to run a transaction that publishes.
const HEAD_START: Duration = Duration::from_millis(500);

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Committed,
    /// It has not run and never will; the caller releases it. Without a refusal, it has outlived its timeout.
    Aborted(Option<Refusal>),
    /// Only recovery can tell, and release it.
    Unknown,
}

/// The answers that arrive in time. The other requests stay in flight.
pub(super) async fn collect<F: Future>(
    host: &impl Host,
    requests: &mut InFlight<F>,
    timeout: Duration,
) -> Vec<F::Output> {
    let mut answers = Vec::new();
    let all = async {
        while !requests.is_empty() {
            answers.extend(requests.next().await);
        }
    };
    within(host, timeout, all).await;
    answers
}

/// What a participant has shown.
enum Report {
    /// It has run the transaction; the replies, unless they are lost.
    Ran(Option<Vec<Reply<'static>>>),
    /// The coordinator's [`RUN`] has had no effect there, and will have none.
    NotRun(Option<Refusal>),
    /// It has run the transaction, and may have kept the replies.
    Decided,
    Unknown,
}

/// Has the `voters` run a transaction; each comes with the generation of its ballot. `complete` finishes each request, and learns
/// whether the transaction is decided by then. If it commits, `deliver` gets the replies of each voter as they arrive.
///
/// If it `publishes`, shard 0 goes first: its messages then precede those of any transaction that waits for its locks.
/// If it `outlasts_outage`, it waits for shards without a majority as a [pop](Commands::outlast_outage) does.
pub(super) async fn decide<H: Host>(
    host: &H,
    (run, publishes, outlasts_outage): (&Run, bool, bool),
    voters: &[(ShardId, u64)],
    complete: impl Fn(&mut Commands, bool),
    mut deliver: impl FnMut(ShardId, Option<Vec<Reply<'static>>>),
) -> Fate {
    let until = host.monotonic() + Commands::OUTAGE * u32::from(outlasts_outage);
    let step = async |(shard, generation): (ShardId, u64), is_decided| {
        let commands = || {
            let done = host.batcher().take_done(shard);
            let mut commands = request(&RUN, &run.encode(is_decided, &done));
            complete(&mut commands, is_decided);
            commands
        };
        let report = match is_decided {
            true => finish(host, shard, commands, until).await,
            false => propose(host, run.id, (shard, generation), commands(), until).await,
        };
        ((shard, generation), is_decided, report)
    };
    let (first, others): (Vec<_>, Vec<_>) = voters.iter().partition(|it| publishes && it.0 == META);
    let mut steps: InFlight<_> = first.into_iter().map(|voter| step(voter, false)).collect();
    let mut early = match publishes {
        true => collect(host, &mut steps, HEAD_START).await,
        false => Vec::new(),
    };
    (others.into_iter()).for_each(|voter| steps.push(step(voter, false)));
    let (mut fate, mut behind, mut finished) = (Fate::Aborted(None), Vec::new(), 0);
    while !steps.is_empty() || !early.is_empty() {
        for (voter, was_decided, report) in early.drain(..).chain(steps.next().await) {
            fate = match (&report, fate) {
                (Report::Ran(_) | Report::Decided, _) | (_, Fate::Committed) => Fate::Committed,
                (Report::NotRun(new), Fate::Aborted(old)) => Fate::Aborted(old.or(*new)),
                _ => Fate::Unknown,
            };
            match report {
                Report::Ran(replies) => {
                    finished += 1;
                    deliver(voter.0, replies);
                }
                // It commits through recovery. Its keys stay locked until then.
                _ if was_decided => deliver(voter.0, None),
                _ => behind.push(voter),
            }
        }
        if fate == Fate::Committed {
            (behind.drain(..)).for_each(|voter| steps.push(step(voter, true)));
        }
    }
    if finished == voters.len() {
        let shards = voters.iter().map(|(shard, _)| *shard);
        host.batcher().note_done(run.id, shards, host.monotonic());
    }
    fate
}

/// Sends the coordinator's only [`RUN`] to a participant.
async fn propose(
    host: &impl Host,
    id: TransactionId,
    (shard, generation): (ShardId, u64),
    run: Commands,
    until: Duration,
) -> Report {
    match send(host, shard, run).await.map(Standing::of) {
        Ok(Some(Standing::Applied(replies))) => Report::Ran(Some(replies)),
        Ok(Some(Standing::Decided(_))) => Report::Ran(None),
        // Had another participant made it run here, that one would show it too.
        Ok(Some(Standing::Sealed | Standing::Absent(_))) => Report::NotRun(None),
        Err(refusal) if refusal != Refusal::Uncertain => Report::NotRun(Some(refusal)),
        Ok(None) | Err(_) => match repeat(host, shard, || with_ids(&SEAL, [id]), until).await {
            Some(Standing::Decided(_)) => Report::Decided,
            Some(Standing::Sealed) => Report::NotRun(Some(Refusal::Uncertain)),
            Some(Standing::Absent(now)) if now == Some(generation) => {
                Report::NotRun(Some(Refusal::Uncertain))
            }
            _ => Report::Unknown,
        },
    }
}

/// Has a participant run a transaction that another one has run.
async fn finish(
    host: &impl Host,
    shard: ShardId,
    run: impl Fn() -> Commands,
    until: Duration,
) -> Report {
    match repeat(host, shard, run, until).await {
        Some(Standing::Applied(replies)) => Report::Ran(Some(replies)),
        Some(Standing::Decided(_) | Standing::Absent(_)) => Report::Ran(None),
        Some(Standing::Sealed) | None => Report::Unknown,
    }
}

/// `None` without an answer.
pub(super) async fn seal(host: &impl Host, shard: ShardId, id: TransactionId) -> Option<Standing> {
    repeat(host, shard, || with_ids(&SEAL, [id]), Duration::ZERO).await
}

/// A request whose argument is these transactions.
pub(super) fn with_ids(step: &Command, ids: impl IntoIterator<Item = TransactionId>) -> Commands {
    request(step, &protocol::ids_argument(ids))
}

/// Sends a step that can be repeated, and waits for a leader `until` then; `None` without an answer.
pub(super) async fn repeat(
    host: &impl Host,
    shard: ShardId,
    step: impl Fn() -> Commands,
    until: Duration,
) -> Option<Standing> {
    let mut lost = 0;
    while lost < SENDS_MAX {
        match send(host, shard, step()).await {
            Err(Refusal::Uncertain) => lost += 1,
            Err(Refusal::Unreachable)
                if host.monotonic() < until && shard.0 < host.routing().shards() =>
            {
                host.sleep(RETRY).await;
            }
            outcome => return outcome.ok().and_then(Standing::of),
        }
    }
    None
}
