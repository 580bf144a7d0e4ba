//! Commits a batch that writes, in two rounds: each shard locks its keys and votes (`STAGE`), and then runs the commands (`RUN`).

use base::{Rng, ShardId, Timestamp};
use engine::Reply;
use engine::cross::batch::{STAGE, Verdict};
use engine::cross::commit::{Ballot, Run};
use engine::cross::protocol::RELEASE;
use engine::cross::{Halt, Outcome};
use keyspace::TransactionId;
use shard::{Commands, Refusal};

use super::draft::Draft;
use super::fail_fast;
use super::member::unless_lost;
use crate::cross::commit::{self, CommitOutcome, with_ids};
use crate::cross::transaction::TIMEOUT_MS;
use crate::cross::{Call, TransactionHost, request, send, send_all};
use crate::futures::{InFlight, join};

/// The shards' votes to commit a batch.
#[derive(Default)]
struct Tally {
    /// The shards that have voted to commit, each with the *generation* in its vote: the number of commit records that it has dropped
    /// without their coordinator's acknowledgement. If the answer to a `RUN` is lost, `commit::decide` uses it to tell whether a missing
    /// record proves that the batch has not run there.
    voters: Vec<(ShardId, u64)>,
    time: Timestamp,
    expires_at: Option<Timestamp>,
    /// The shards whose vote was lost. They may hold locks for the batch, and so must get a `RELEASE`.
    doubtful: Vec<ShardId>,
}

pub(super) async fn run(host: &impl TransactionHost, mut draft: Draft) {
    let (batcher, lane) = (host.batcher(), &host.batcher().writes);
    // A shard may have become unresponsive since the members joined.
    let (mut silent, shards): (Vec<ShardId>, Vec<ShardId>) =
        (draft.parts.keys()).partition(|shard| lane.silence.is_silent(**shard));
    let id = TransactionId {
        nonce: Rng::new(draft.members[0].seed).draw(),
        home: shards.last().copied().unwrap_or(ShardId(0)),
        epoch: batcher.epoch.get(),
    };
    let stage = |shard: &ShardId| {
        let terms = (TIMEOUT_MS, batcher.time.get());
        let mut argument = draft.parts[shard].units.stage_argument(id, terms, &shards);
        draft.put_receipts(*shard, &mut argument);
        let mut commands = request(&STAGE, &argument);
        fail_fast(&mut commands);
        lane.silence.ask(host, *shard, commands)
    };
    let start = host.monotonic();
    let mut late: InFlight<_> = shards.iter().map(stage).collect();
    let votes = commit::collect(host, &mut late, lane.silence.timeout(&shards)).await;
    // The batch's clients need a second round to commit, and about half a round to send their next commands. The next batch may wait for
    // them.
    let round = host.monotonic().saturating_sub(start);
    let time = lane.wait_after(&shards, round, round * 3 / 2);
    let next = lane.end_round(host, draft.members.len(), time);
    let missing = (shards.iter()).filter(|it| votes.iter().all(|vote| vote.0 != **it));
    silent.extend(missing.inspect(|it| lane.silence.set(**it, true)));
    for shard in silent {
        draft.refuse_part(shard, Verdict::Silent);
    }
    let mut tally = Tally::default();
    for (shard, vote) in votes {
        tally.count(host, &mut draft, shard, vote);
    }
    let (skipped, units) = draft.contention();
    batcher.contention.note(skipped, units, host.monotonic());
    let doubtful = std::mem::take(&mut tally.doubtful);
    let release_others = async {
        let mut releases = InFlight::from_iter([]);
        let release = |shard| send(host, shard, with_ids(&RELEASE, [id]));
        doubtful
            .into_iter()
            .for_each(|it| releases.push(release(it)));
        while !late.is_empty() || !releases.is_empty() {
            let (votes, _) = join(late.next(), releases.next()).await;
            let held = votes.iter().filter(|it| may_hold(&it.1));
            held.for_each(|(shard, _)| releases.push(release(*shard)));
        }
    };
    join(
        join(tally.decide(host, id, &mut draft), release_others),
        next,
    )
    .await;
}

fn may_hold(vote: &Result<Reply<'_>, Refusal>) -> bool {
    matches!(vote, Ok(_) | Err(Refusal::Uncertain))
}

impl Tally {
    fn count(
        &mut self,
        host: &impl TransactionHost,
        draft: &mut Draft,
        shard: ShardId,
        vote: Result<Reply<'static>, Refusal>,
    ) {
        let verdict = match vote.map(|reply| Ballot::of(Outcome::of(&STAGE, reply))) {
            Ok(Ok(ballot)) => {
                self.voters.push((shard, ballot.generation));
                host.batcher()
                    .generations
                    .note(shard, ballot.generation, host.monotonic());
                self.time = self.time.max(ballot.time);
                self.expires_at = self.expires_at.into_iter().chain(ballot.expires_at).min();
                return (ballot.refused.into_iter())
                    .for_each(|(unit, why)| draft.refuse(unit, why));
            }
            Ok(Err(Outcome::Stale(epoch))) => {
                let known = &host.batcher().epoch;
                known.set(known.get().max(epoch));
                Verdict::Conflict
            }
            Ok(Err(Outcome::Halted(Halt::Moved(slots)))) => {
                host.adopt_slots(&slots);
                Verdict::Conflict
            }
            Ok(Err(_)) => Verdict::Unbatched,
            Err(refusal) => {
                self.doubtful
                    .extend((refusal == Refusal::Uncertain).then_some(shard));
                Verdict::Silent
            }
        };
        draft.refuse_part(shard, verdict);
    }

    async fn decide(self, host: &impl TransactionHost, id: TransactionId, draft: &mut Draft) {
        host.batcher().time.set(self.time);
        if self.expires_at.is_some_and(|at| at <= self.time) {
            draft.end(Some(Verdict::Unbatched));
        }
        let run = Run {
            id,
            time: self.time,
            skipped: draft.skip_refused(),
        };
        if !draft.is_answered() {
            trace(host, id, draft);
            let complete = |commands: &mut Commands, is_decided: bool| {
                if !is_decided {
                    fail_fast(commands);
                }
            };
            let decision = (&run, draft.publishes, draft.pops);
            let deliver = |shard, replies: Option<Vec<Reply<'static>>>| {
                let replies = replies.into_iter().flatten();
                draft.deliver(shard, replies.map(unless_lost));
            };
            match commit::decide(host, decision, &self.voters, complete, deliver).await {
                CommitOutcome::Committed | CommitOutcome::Unknown => return draft.end(None),
                CommitOutcome::Aborted(_) => draft.end(Some(Verdict::Silent)),
            }
        }
        let releases = self
            .voters
            .iter()
            .map(|it| (it.0, with_ids(&RELEASE, [id])));
        send_all(host, releases.collect()).await;
    }
}

/// For each connection whose transactions the simulator traces, reports to the host its commands in this batch, up to its last command or
/// MULTI that writes.
fn trace(host: &impl TransactionHost, id: TransactionId, draft: &Draft) {
    for member in &draft.members {
        if let Some((client, units)) = &member.trace
            && let Some(last) = units[..member.accepted().len()].iter().rposition(|it| it.1)
        {
            let calls = units[..=last].iter().flat_map(|it| Call::all(&it.0));
            host.trace_transaction(id, *client, calls.map(|call| call.bytes));
        }
    }
}
