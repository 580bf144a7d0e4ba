//! Adds a [batch step](crate::cross::pipeline::plan::Step::Batch) to the commit that the thread's connections share.

use std::time::Duration;

use engine::Reply;
use engine::cross::batch::Verdict;
use shard::Refusal;

use super::{End, Run};
use crate::cross::batcher::arbiter;
use crate::cross::batcher::member::{self, Progress};
use crate::cross::pipeline::contention::is_conflict;
use crate::cross::transaction::SLOW;
use crate::cross::{Call, TransactionHost};
use crate::host::Event;

/// If this many commands remain after a conflict, queueing once for all their locks costs less than running them in short batches.
const LONG_PIPELINE: usize = 256;

impl<H: TransactionHost> Run<'_, '_, H> {
    pub(super) async fn batch(
        &mut self,
        calls: &[Call<'_>],
        writes: bool,
        at_arbiter: bool,
    ) -> Result<(), End> {
        let (host, position) = (self.context.host, self.position());
        let start = host.monotonic();
        if at_arbiter {
            self.history.contention.on_arbiter_try(start);
        }
        // The commands go to the arbiter (the node that coordinates hot keys) if the first one has been sent there before. Writes also go
        // there if this thread's batches keep conflicting, or if this node is slow.
        let is_forwarded = self.history.contention.is_at_arbiter()
            || writes && (host.batcher().contention.is_heavy(start) || arbiter::is_faster(host));
        let (context, terms) = (&mut *self.context, host.traced_client());
        let terms = (context.rng.draw(), terms);
        let forwarded = match is_forwarded {
            true => Box::pin(arbiter::forward(context, calls, writes, terms)).await,
            false => None,
        };
        let Progress {
            replies,
            verdict,
            commands,
            shards,
        } = match forwarded {
            Some(progress) => progress,
            None => {
                let shards = self.scopes[position..].iter().map(|it| it.shard());
                let calls = calls.iter().zip(shards);
                member::run(host, &context.slots, calls, writes, terms, None).await
            }
        };
        if verdict.is_some_and(is_conflict) {
            host.note(Event::Conflict);
        }
        if replies.iter().any(Option::is_some) {
            let shards = shards.len();
            host.note(Event::Completed { commands, shards });
        }
        (context.written).extend(shards.into_iter().filter(|_| writes));
        if replies.iter().any(Option::is_none) {
            self.history.backoff.batches_from = position + calls.len();
            return self.answer_incomplete(replies);
        }
        self.answer(replies.into_iter().map(|it| it.expect("none is lost")));
        match verdict {
            Some(verdict) => self.take_verdict(verdict, position, start, writes),
            None => {
                self.history.backoff.on_batch_done();
                Ok(())
            }
        }
    }

    /// Records why a batch has refused the next command. The batch began at the command with the position `from`, and at the time `start`.
    fn take_verdict(
        &mut self,
        verdict: Verdict,
        from: usize,
        start: Duration,
        writes: bool,
    ) -> Result<(), End> {
        self.context.refresh_slots();
        let (position, backoff) = (self.position(), &mut self.history.backoff);
        // A shard reports keys as `Changed` relative to the thread's previous batch of reads, so after an idle time it reports them all.
        // Such a verdict on the pipeline's first batch is no reason to shorten the next one.
        if verdict != Verdict::Changed || !backoff.has_full_batch_window() || from > 0 {
            backoff.on_batch_stopped(position - from);
        }
        if verdict == Verdict::Watched {
            return self.answer_one(Ok(Reply::NullArray));
        }
        let is_slow = self.context.host.monotonic() >= start + SLOW;
        // A client that has disconnected during a long wait may have timed out and resent its writes, so do not retry them.
        if self.context.client().hang_up.is_set() && (verdict == Verdict::Silent || is_slow) {
            return Err(End::Refused(Refusal::Unreachable, 1));
        }
        let is_retried = (self.history.contention).on_verdict(verdict, is_slow && !writes);
        if verdict == Verdict::Unbatched {
            backoff.on_unbatched(from);
        } else if !is_retried {
            backoff.groups_from = position + 1;
            let next = self.scopes.get(position..position + LONG_PIPELINE);
            if writes
                && matches!(verdict, Verdict::Conflict | Verdict::Locked)
                && next.is_some_and(|scopes| scopes.iter().all(|it| it.is_plain()))
                && !arbiter::is_faster(self.context.host)
            {
                self.history.contention.skip_to_queue();
            }
        }
        Ok(())
    }
}
