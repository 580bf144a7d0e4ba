//! Runs a [transaction step](crate::cross::pipeline::plan::Step::Transaction).

use engine::Reply;
use engine::transaction::EXEC;
use shard::{HangUp, Refusal};

use super::{End, Run, unknown_scripts, written};
use crate::cross::batcher::{arbiter, queued};
use crate::cross::pipeline::plan::Content;
use crate::cross::split::Failure;
use crate::cross::transaction::{self, SHARED_WAITS, SLOW};
use crate::cross::{Call, TransactionHost, WAIT, WAITS_MAX};

type Outcome = Result<Vec<Reply<'static>>, Failure>;

impl<H: TransactionHost> Run<'_, '_, H> {
    pub(super) async fn transaction(
        &mut self,
        calls: &[Call<'_>],
        content: Content,
        queues: bool,
    ) -> Result<(), End> {
        let outcome = match content {
            Content::Command => return self.one_command(&calls[0], queues).await,
            Content::Shared => return self.shared_queue(&calls[0]).await,
            Content::Speculated => self.speculate(calls, queues).await,
            Content::Plain => {
                if queues {
                    self.history.contention.on_queue_of_many(self.replies.len());
                }
                transaction::run_stretch(self.context, calls, queues.into()).await
            }
        };
        match outcome {
            Ok(replies) => self.answer(replies),
            Err(Failure::RepliesLost(replies)) => return self.answer_incomplete(replies),
            // The commands are retried one by one, since a full disk may still accept some of them.
            Err(Failure::Refused(Refusal::DiskFull)) => {}
            // End the pipeline if the outcome is unknown, or if the client has disconnected: it may have resent its writes by now.
            Err(Failure::Refused(refusal))
                if refusal == Refusal::Uncertain || self.context.client().hang_up.is_set() =>
            {
                return Err(End::Refused(refusal, written(calls)));
            }
            Err(Failure::Refused(Refusal::Unreachable)) if !self.context.has_lost_shards() => {
                self.context.timed_out.insert(HangUp::default()).set();
            }
            // The attempt had no effect. `history` now keeps the planner from choosing the same step, so the commands are tried in another
            // way.
            Err(_) => {}
        }
        Ok(())
    }

    async fn one_command(&mut self, call: &Call<'_>, queues: bool) -> Result<(), End> {
        let host = self.context.host;
        let yields = !arbiter::is_faster(host);
        let outcome = transaction::run(self.context, call, (queues, yields)).await;
        // This node has become slow meanwhile, so the command should go to the arbiter, which coordinates for slow nodes.
        if yields && matches!(outcome, Err(Refusal::Busy)) && arbiter::is_faster(host) {
            self.history.contention.return_to_arbiter();
            self.history.backoff.allow_batches(self.replies.len());
            return Ok(());
        }
        self.answer_one(outcome)
    }

    async fn shared_queue(&mut self, call: &Call<'_>) -> Result<(), End> {
        let (context, contention) = (&mut *self.context, &mut self.history.contention);
        if let Some((reply, written)) = queued::join(context, call).await {
            context.written.extend(written);
            return match reply {
                Some(reply) => self.answer_one(Ok(reply)),
                None => self.answer_incomplete(vec![None]),
            };
        }
        let waited = contention.escalated_for(context.host.monotonic());
        if context.client().hang_up.is_set() && waited >= SLOW {
            return Err(End::Refused(Refusal::Unreachable, 1));
        }
        // The shared transaction has not run the command, perhaps only because another connection's keys were locked. So try the arbiter's
        // batches again, unless the command has used half of its waits for locks.
        context.waits += SHARED_WAITS.max(waited.div_duration_f32(WAIT) as u32);
        match context.waits < WAITS_MAX / 2 {
            true => contention.return_to_arbiter(),
            false => contention.leave_arbiter(),
        }
        Ok(())
    }

    /// Tries once to commit these commands together (a *stretch*), after a dry run on copies of their keys. If `queues` is set, it first
    /// waits for the locks on the keys that the commands name.
    async fn speculate(&mut self, calls: &[Call<'_>], queues: bool) -> Outcome {
        let (position, count) = (self.position(), calls.len());
        let (contention, backoff) = (&mut self.history.contention, &mut self.history.backoff);
        let all: Vec<Call<'_>> = calls.iter().flat_map(Call::flattened).collect();
        let waits = u32::from(queues) * contention.script_waits();
        let mut outcome = transaction::run_stretch(self.context, &all, waits).await;
        if matches!(outcome, Err(Failure::Again)) {
            let again = Box::pin(unknown_scripts::run_without(self.context, &all, waits));
            outcome = again.await.unwrap_or(outcome);
        }
        if matches!(outcome, Err(Failure::Conflict)) {
            contention.on_stretch_lost(self.context.host.monotonic());
        }
        match &outcome {
            _ if queues => contention.on_queue_of_scripts(position, outcome.is_ok()),
            Ok(_) => backoff.on_stretch_done(count),
            Err(Failure::Refused(_)) => backoff.on_stretch_refused(position, count),
            Err(_) => backoff.on_stretch_failed(position, count),
        }
        match outcome {
            Ok(replies) => Ok(Vec::from_iter(
                nested(calls, replies.into_iter().map(Some)).flatten(),
            )),
            Err(Failure::RepliesLost(replies)) => Err(Failure::RepliesLost(
                nested(calls, replies.into_iter()).collect(),
            )),
            failure => failure,
        }
    }
}

/// Turns the replies to the [flattened](Call::flattened) commands into one reply per call, by collecting those of each EXEC into an array.
fn nested(
    calls: &[Call<'_>],
    mut replies: impl Iterator<Item = Option<Reply<'static>>>,
) -> impl Iterator<Item = Option<Reply<'static>>> {
    calls.iter().map(move |call| {
        if call.command.id != EXEC.id {
            return replies.next().flatten();
        }
        let own: Vec<_> = replies.by_ref().take(call.flattened().count()).collect();
        own.into_iter().collect::<Option<_>>().map(Reply::Array)
    })
}
