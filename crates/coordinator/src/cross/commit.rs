//! Collects the votes of a transaction's participants, and drives the commit. `engine::cross::commit` has the shards' side. See ADR 39.
//!
//! A participant that votes to commit holds its locks. The coordinator then sends `RUN` to all of them, and the first `RUN` that is applied
//! anywhere *decides* the transaction. `SEAL` makes a participant refuse a `RUN` unless that is marked as already decided.

use std::time::Duration;

use base::ShardId;
use engine::cross::commit::{RUN, Run, SEAL, Standing};
use engine::cross::protocol;
use engine::{Command, Reply};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::{request, send};
use crate::cross::TransactionHost;
use crate::futures::{InFlight, within};
use crate::host::{Host, META};

/// How often an idempotent request is sent before its answer counts as lost.
const SENDS_MAX: u32 = 3;
/// The pause before such a request is sent again to a shard without a leader.
const RETRY: Duration = Duration::from_millis(100);
/// How long the other participants wait for shard 0 to run a transaction that publishes.
const HEAD_START: Duration = Duration::from_millis(500);

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitOutcome {
    Committed,
    /// The transaction has not run and never will; the caller releases its locks. `None` means that no shard refused a request, but
    /// recovery ended the transaction after its timeout.
    Aborted(Option<Refusal>),
    /// Only recovery can determine the outcome, and release the locks.
    Unknown,
}

/// Collects the answers that arrive within the timeout. The other requests stay in flight.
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

/// The state of a transaction at one participant.
enum Report {
    /// The participant has run the transaction. The replies are included, unless they are lost.
    Ran(Option<Vec<Reply<'static>>>),
    /// The coordinator's [`RUN`] has had no effect there, and will have none.
    NotRun(Option<Refusal>),
    /// The participant has run the transaction, and a repeated [`RUN`] may return the replies.
    Decided,
    Unknown,
}

/// Commits a transaction at the `voters`. Each comes with the generation from its vote: while a shard's generation is unchanged, it has
/// dropped no record of this transaction. `complete` adds the client's state to each request, and is passed whether the transaction is
/// decided by then. On commit, `deliver` gets each voter's replies as they arrive.
///
/// If `publishes` is set, shard 0 goes first, so that the Pub/Sub messages precede those of any transaction that waits for these locks. If
/// `outlasts_outage` is set, the commit waits for shards without a majority, as a [pop](Commands::outlast_outage) does.
pub(super) async fn decide<H: TransactionHost>(
    host: &H,
    (run, publishes, outlasts_outage): (&Run, bool, bool),
    voters: &[(ShardId, u64)],
    complete: impl Fn(&mut Commands, bool),
    mut deliver: impl FnMut(ShardId, Option<Vec<Reply<'static>>>),
) -> CommitOutcome {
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
    let (mut result, mut unfinished, mut finished) = (CommitOutcome::Aborted(None), Vec::new(), 0);
    while !steps.is_empty() || !early.is_empty() {
        for (voter, was_decided, report) in early.drain(..).chain(steps.next().await) {
            result = match (&report, result) {
                (Report::Ran(_) | Report::Decided, _) | (_, CommitOutcome::Committed) => {
                    CommitOutcome::Committed
                }
                (Report::NotRun(new), CommitOutcome::Aborted(old)) => {
                    CommitOutcome::Aborted(old.or(*new))
                }
                _ => CommitOutcome::Unknown,
            };
            match report {
                Report::Ran(replies) => {
                    finished += 1;
                    deliver(voter.0, replies);
                }
                // This participant commits through recovery. Its keys stay locked until then.
                _ if was_decided => deliver(voter.0, None),
                _ => unfinished.push(voter),
            }
        }
        if result == CommitOutcome::Committed {
            (unfinished.drain(..)).for_each(|voter| steps.push(step(voter, true)));
        }
    }
    if finished == voters.len() {
        let shards = voters.iter().map(|(shard, _)| *shard);
        host.batcher().note_done(run.id, shards, host.monotonic());
    }
    result
}

/// Sends [`RUN`] to a participant while the transaction is undecided. It is never resent: if its answer is lost, `SEAL` finds out whether
/// it ran.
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
        // `Absent` could also mean that recovery has run the transaction here. But then another participant has decided it, and reports
        // that.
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

/// Sends [`RUN`] to a participant after the transaction has committed at another one.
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

/// Seals a transaction at a shard, so that the coordinator's late [`RUN`] is refused there. Returns `None` without an answer.
pub(super) async fn seal(host: &impl Host, shard: ShardId, id: TransactionId) -> Option<Standing> {
    repeat(host, shard, || with_ids(&SEAL, [id]), Duration::ZERO).await
}

/// A request whose argument is these transactions.
pub(super) fn with_ids(step: &Command, ids: impl IntoIterator<Item = TransactionId>) -> Commands {
    request(step, &protocol::ids_argument(ids))
}

/// Sends an idempotent request with retries, and waits for a leader up to the time `until`. Returns `None` without an answer.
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
