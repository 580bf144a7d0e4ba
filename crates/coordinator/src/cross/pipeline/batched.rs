//! Which commands of a pipeline join a batch, and what follows when it refuses one.

use std::time::Duration;

use base::Feature;
use commands::Reply;
use commands::cross::batch::Verdict;
use commands::transaction::{EXEC, WATCH};
use shard::Refusal;

use super::{End, QUEUED, Run, Scope, joint};
use crate::cross::batcher::member::{self, Progress};
use crate::cross::batcher::{arbiter, queued};
use crate::cross::transaction::{SHARED_WAITS, SLOW};
use crate::cross::{Context, WAIT, WAITS_MAX};
use crate::{Event, Host};

/// The bounds of [`Batching::window`].
const WINDOW_MIN: usize = 16;
const WINDOW_MAX: usize = 4096;
/// A command that so many batches have refused for a conflict is [hot](Run::run_hot).
const CONFLICTS_MAX: u32 = 3;
/// The same for contention, which the arbiter is likely to end. Those who queue for a hot key make others queue too.
const CONTENDED_MAX: u32 = 12;
/// The limits for the batches at the arbiter that follow. They outlast a queue in which each thread has one transaction.
const ARBITER_TRIES: u32 = 32;
const ARBITER_TIME: Duration = Duration::from_secs(1);

/// How the batches so far have gone for a pipeline.
pub(super) struct Batching {
    /// The most commands for the next one. Those behind a refused one are sent in vain, so it follows their progress.
    window: usize,
    /// How often the next command has been refused.
    conflicts: u32,
    /// The commands before this one join none.
    from: usize,
    hot: Option<Hot>,
}

/// The last command that has gone to the arbiter after losing against other clients.
struct Hot {
    position: usize,
    /// `None` once it has to queue by itself.
    tries: Option<u32>,
    since: Duration,
}

impl Default for Batching {
    fn default() -> Batching {
        Batching {
            window: WINDOW_MAX,
            conflicts: 0,
            from: 0,
            hot: None,
        }
    }
}

impl Run<'_> {
    fn may_batch<H>(&self, context: &Context<'_, H>) -> bool {
        let client = context.client();
        // A batch has one request per shard, which cannot tell its clients apart.
        let is_ordinary = !client.stale && !client.no_touch && client.caller.marks_writes.is_none();
        let has_batches = client.format.is_some_and(|it| it.has(Feature::BatchCommit));
        is_ordinary && has_batches && self.replies.len() >= self.batching.from
    }

    /// Takes a step for a command that keeps losing against other clients: batches at the arbiter, even for a read or a command of one
    /// shard, and then the thread's place in the queue. `None` if it is not such a command, or has to queue by itself.
    pub(super) async fn run_hot<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
    ) -> Option<Result<(), End>> {
        let (host, position, now) = (context.host, self.replies.len(), context.host.monotonic());
        let has_lost = self.contended == Some(position) || host.batcher().contention.is_heavy(now);
        let is_gone = context.client().hang_up.is_set();
        (has_lost && !is_gone && !*self.is_disk_full && self.may_batch(context)).then_some(())?;
        let calls = self.calls.iter().zip(&*self.scopes).skip(position);
        let (count, writes) = (calls.take(self.batching.window))
            .take_while(|(call, _)| call.command.id != WATCH.id)
            .map_while(|(call, scope)| member::admit(call, *scope, &context.slots))
            .fold((0, false), |(count, any), writes| (count + 1, any | writes));
        self.batching.hot.take_if(|it| it.position != position);
        let (tries, since) = (Some(0), now);
        let hot = self.batching.hot.get_or_insert(Hot {
            position,
            tries,
            since,
        });
        let tries = hot.tries.take().filter(|_| count > 0)?;
        if tries < ARBITER_TRIES && (now < hot.since + ARBITER_TIME || arbiter::is_faster(host)) {
            hot.tries = Some(tries + 1);
            return Some(self.run_batched(context, count, writes).await);
        }
        let (call, since) = (&self.calls[position], hot.since);
        // A long pipeline queues with many of its own commands.
        let is_long = joint(&self.scopes[position..]) >= *QUEUED.start();
        (call.command.id != EXEC.id && !is_long).then_some(())?;
        let Some((reply, written)) = queued::join(context, call).await else {
            if context.client().hang_up.is_set() && host.monotonic() >= since + SLOW {
                return Some(Err(End::Refused(Refusal::Unreachable, 1)));
            }
            // The keys of another command may have kept it from running. A batch tells.
            let waited = host
                .monotonic()
                .saturating_sub(since)
                .div_duration_f32(WAIT);
            context.waits += SHARED_WAITS.max(waited as u32);
            (context.waits < WAITS_MAX / 2).then_some(())?;
            self.batching.hot = None;
            return Some(Ok(()));
        };
        context.written.extend(written);
        (self.halts, context.waits) = (0, 0);
        Some(match reply {
            Some(reply) => {
                self.replies.push(reply);
                Ok(())
            }
            None => self.take_incomplete(vec![None]),
        })
    }

    /// How many of the next commands, at most `limit`, should join a batch; and whether one of them writes.
    pub(super) fn batchable<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        limit: usize,
    ) -> Option<(usize, bool)> {
        let next = self.replies.len();
        if !self.may_batch(context) {
            return None;
        }
        let (calls, scopes) = (&self.calls[next..], &self.scopes[next..][..limit]);
        let (mut count, mut writes, mut rounds, mut last) = (0, false, 0, None);
        let mut is_cut = false;
        for (call, scope) in calls.iter().zip(scopes).take(self.batching.window) {
            // By itself it is cheaper than a commit. Before format 4, it is the only command.
            if call.command.id == WATCH.id && !writes {
                break;
            }
            let Some(is_write) = member::admit(call, *scope, &context.slots) else {
                // A transaction of the whole stretch does better than many short batches.
                if count < WINDOW_MIN && matches!(scope, Scope::Shard(_) | Scope::Split) {
                    return None;
                }
                break;
            };
            let batcher = context.host.batcher();
            let lane = if writes || is_write {
                &batcher.writes
            } else {
                &batcher.reads
            };
            // The batch would end there, and the commands before may not be worth their locks.
            if scope.shard().is_some_and(|it| lane.silence.is_silent(it)) {
                is_cut = true;
                break;
            }
            rounds += match scope.shard() {
                Some(shard) => usize::from(last != Some(shard)),
                None => super::REQUESTS_MAX,
            };
            (count, writes, last) = (count + 1, writes | is_write, scope.shard());
        }
        // A batch of reads takes one round, and one of writes two.
        if rounds > 1 + usize::from(writes) {
            return Some((count, writes));
        }
        *self.apart_until = next + count + usize::from(is_cut);
        None
    }

    pub(super) async fn run_batched<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        count: usize,
        writes: bool,
    ) -> Result<(), End> {
        let (host, next) = (context.host, self.replies.len());
        let (calls, start) = (&self.calls[next..next + count], host.monotonic());
        let terms = (context.rng.draw(), host.traced_client());
        let has_lost = (self.batching.hot.as_ref())
            .is_some_and(|it| it.position == next && it.tries.is_some());
        let is_hot = has_lost
            || writes && (host.batcher().contention.is_heavy(start) || arbiter::is_faster(host));
        let forwarded = match is_hot {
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
                let shards = self.scopes[next..next + count].iter().map(|it| it.shard());
                member::run(
                    host,
                    &context.slots,
                    calls.iter().zip(shards),
                    writes,
                    terms,
                    None,
                )
                .await
            }
        };
        if matches!(
            verdict,
            Some(Verdict::Conflict | Verdict::Contended | Verdict::Locked)
        ) {
            host.note(Event::Conflict);
        }
        if replies.iter().any(Option::is_some) {
            host.note(Event::Completed {
                commands,
                shards: shards.len(),
            });
        }
        context
            .written
            .extend(shards.into_iter().filter(|_| writes));
        let done = replies.len();
        if replies.iter().any(Option::is_none) {
            self.batching.from = next + count;
            return self.take_incomplete(replies);
        }
        (self.replies).extend(replies.into_iter().map(|it| it.expect("none is lost")));
        let batching = &mut self.batching;
        if done > 0 {
            (self.halts, context.waits, batching.conflicts) = (0, 0, 0);
        }
        let Some(verdict) = verdict else {
            batching.window = WINDOW_MAX.min(2 * batching.window);
            return Ok(());
        };
        context.refresh_slots();
        // The first batch of reads after a while takes all keys for changed.
        if verdict != Verdict::Changed || batching.window < WINDOW_MAX || next > 0 {
            batching.window = (2 * done).clamp(WINDOW_MIN, WINDOW_MAX);
        }
        let is_slow = host.monotonic() >= start + SLOW;
        let is_locked = matches!(
            verdict,
            Verdict::Conflict | Verdict::Contended | Verdict::Locked
        );
        if let Some(hot) = batching.hot.as_mut().filter(|_| !is_locked) {
            hot.tries = None;
        }
        match verdict {
            Verdict::Watched => {
                (self.halts, batching.conflicts) = (0, 0);
                self.replies.push(Reply::NullArray);
            }
            // Its client may have timed out, and sent its writes again.
            _ if context.client().hang_up.is_set() && (verdict == Verdict::Silent || is_slow) => {
                return Err(End::Refused(Refusal::Unreachable, 1));
            }
            // Slow reads are likely to meet a change again, and each try holds up their shards.
            Verdict::Changed | Verdict::Conflict
                if batching.conflicts + 1 < CONFLICTS_MAX && (writes || !is_slow) =>
            {
                batching.conflicts += 1;
            }
            Verdict::Contended if batching.conflicts + 1 < CONTENDED_MAX => batching.conflicts += 1,
            Verdict::Changed | Verdict::Conflict | Verdict::Contended | Verdict::Locked => {
                (*self.apart_until, batching.conflicts) = (next + done + 1, 0);
                self.contended = Some(next + done);
            }
            Verdict::Alone | Verdict::Silent => {
                (*self.apart_until, batching.conflicts) = (next + done + 1, 0);
            }
            Verdict::Unbatched => batching.from = self.calls.len().min(next + WINDOW_MAX),
        }
        Ok(())
    }
}
