//! The policy for commands that *lose*: they conflict with the locks or writes of other clients. It has no I/O: steps report their
//! conflicts, and the planner takes its [`Advice`].
//!
//! A command climbs these rungs until it has its reply:
//!
//! 1. It is retried as it was: a request after the lock is released, a batch at once. After a few failures, it is *contended*.
//! 2. It joins the batches of the [arbiter](crate::cross::batcher::arbiter), whose members never conflict with each other.
//! 3. It queues for its locks in one transaction with the contended commands of the thread's [other connections](crate::cross::batcher::queued).
//! 4. It queues for its locks by itself, or with the commands behind it if those are many. Locks are granted in order, so this ends.
//!
//! A command skips the rungs that cannot take it. Scripts join no batch, so each would wait for its own turn in the lock queue. To avoid
//! that, consecutive scripts (a *stretch*) queue together if their pipeline still runs `SCRIPTS_QUEUE_AFTER` after such a stretch first
//! lost. This is a late resort, because other clients must wait while all those scripts make their dry run under the locks.

use std::time::Duration;

use engine::cross::batch::Verdict;

/// A command is contended once its requests have waited for this many locks.
const LOCK_WAITS_MAX: u32 = 3;
/// It is also contended once this many batches have refused it because a key was locked or had changed.
const CONFLICTS_MAX: u32 = 3;
/// The same limit, if the lock belonged to another batch that had just arrived. It is higher because the arbiter is likely to end such
/// conflicts, while a transaction that queues for a hot key forces other clients to queue too.
const CONCURRENT_MAX: u32 = 12;
/// A command leaves rung 2 after this many tries, or after `ARBITER_TIME`. That is long enough for a lock queue with one transaction of
/// each thread to drain.
const ARBITER_TRIES: u32 = 32;
const ARBITER_TIME: Duration = Duration::from_secs(1);
/// The least number of commands that queue together on rung 4.
pub(super) const QUEUED_MIN: usize = 32;
/// The time from the first conflict of a stretch of scripts until the pipeline's scripts queue together.
const SCRIPTS_QUEUE_AFTER: Duration = Duration::from_secs(1);
/// Scripts that queue together give up after some waits for locks. That number doubles with each failure, up to this limit. With a fixed
/// number, they would never get through a queue that takes longer.
const SCRIPT_WAITS_MAX: usize = 4;

/// The state of the connection's thread and node.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) now: Duration,
    /// The thread's recent batches have lost most of their commands to other batches.
    pub(super) is_heavy: bool,
    /// This node is slow, and the arbiter is not.
    pub(super) is_slow_node: bool,
    pub(super) has_hung_up: bool,
}

/// Rungs 2 and 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Escalation {
    Arbiter,
    SharedQueue,
}

/// The policy's decision for the next command.
#[derive(Clone, Copy, Default)]
pub(super) struct Advice {
    /// The command's request has waited for a lock, so a step that groups it with scripts or blocking commands would fail.
    pub(super) has_waited: bool,
    pub(super) escalation: Option<Escalation>,
    /// It must run as a transaction even on one shard, because only transactions queue for locks.
    pub(super) needs_locks: bool,
    /// That transaction may include the commands behind it.
    pub(super) may_queue_many: bool,
    /// Its transaction queues for its locks at once, instead of first trying to commit without waiting.
    pub(super) is_contended: bool,
    /// The scripts from here on queue together.
    pub(super) queues_scripts: bool,
}

#[derive(Clone, Copy, Default)]
enum AtArbiter {
    #[default]
    Untried,
    Tried {
        tries: u32,
        since: Duration,
    },
    /// Rungs 2 and 3 have not helped.
    Failed,
}

/// The failed attempts of the next command.
#[derive(Default)]
struct Attempts {
    lock_waits: u32,
    conflicts: u32,
    is_contended: bool,
    at_arbiter: AtArbiter,
}

/// The conflicts of one pipeline.
#[derive(Default)]
pub(super) struct Contention {
    next: Attempts,
    /// Commands before this position do not queue together again.
    queues_from: usize,
    /// When a stretch of scripts first lost.
    scripts_lost_at: Option<Duration>,
    /// Scripts before this position do not queue together again.
    scripts_queue_from: usize,
    /// How often scripts have queued together in vain since they last succeeded.
    script_failures: u32,
}

impl Contention {
    /// Decides how to try the command at `position`. `load` is called only if there has been a conflict.
    #[inline]
    pub(super) fn advice(&self, position: usize, load: impl FnOnce() -> Load) -> Advice {
        let next = &self.next;
        if next.lock_waits == 0 && !next.is_contended && self.scripts_lost_at.is_none() {
            return Advice::default();
        }
        let (load, needs_locks) = (load(), next.lock_waits >= LOCK_WAITS_MAX);
        let scripts_starve = |lost_at| load.now >= lost_at + SCRIPTS_QUEUE_AFTER;
        Advice {
            has_waited: next.lock_waits > 0,
            escalation: self.escalation(load),
            needs_locks,
            may_queue_many: needs_locks && position >= self.queues_from,
            is_contended: next.is_contended,
            queues_scripts: position >= self.scripts_queue_from
                && self.scripts_lost_at.is_some_and(scripts_starve),
        }
    }

    fn escalation(&self, load: Load) -> Option<Escalation> {
        let has_lost = self.next.is_contended || self.next.lock_waits > 0 && load.is_heavy;
        match self.next.at_arbiter {
            _ if !has_lost || load.has_hung_up => None,
            AtArbiter::Tried { tries, since }
                if tries >= ARBITER_TRIES
                    || load.now >= since + ARBITER_TIME && !load.is_slow_node =>
            {
                Some(Escalation::SharedQueue)
            }
            AtArbiter::Untried | AtArbiter::Tried { .. } => Some(Escalation::Arbiter),
            AtArbiter::Failed => None,
        }
    }

    #[inline]
    pub(super) fn on_progress(&mut self) {
        self.next = Attempts::default();
    }

    pub(super) fn drop_first(&mut self, count: usize) {
        (self.next, self.queues_from) = (Attempts::default(), 0);
        self.scripts_queue_from = self.scripts_queue_from.saturating_sub(count);
    }

    /// The command's request has waited for a lock.
    pub(super) fn on_lock_wait(&mut self) {
        self.next.lock_waits += 1;
        self.next.is_contended |= self.next.lock_waits >= LOCK_WAITS_MAX;
    }

    /// A batch has refused the command. Returns whether the next batch should try it again. A read whose batch was slow is not retried: its
    /// keys are likely to change again during the next try, and each try delays its shards.
    pub(super) fn on_verdict(&mut self, verdict: Verdict, is_slow_read: bool) -> bool {
        if !is_conflict(verdict) && self.is_at_arbiter() {
            self.leave_arbiter();
        }
        let next = &mut self.next;
        let tries = match verdict {
            Verdict::Changed | Verdict::Conflict if !is_slow_read => CONFLICTS_MAX,
            Verdict::Contended => CONCURRENT_MAX,
            _ => 1,
        };
        next.conflicts = (next.conflicts + 1) * u32::from(next.conflicts + 1 < tries);
        next.is_contended |=
            next.conflicts == 0 && (is_conflict(verdict) || verdict == Verdict::Changed);
        next.conflicts > 0
    }

    /// The command goes to the arbiter.
    pub(super) fn on_arbiter_try(&mut self, now: Duration) {
        let (tries, since) = match self.next.at_arbiter {
            AtArbiter::Tried { tries, since } => (tries + 1, since),
            _ => (1, now),
        };
        self.next.at_arbiter = AtArbiter::Tried { tries, since };
    }

    /// Whether the command is on rung 2 or 3.
    pub(super) fn is_at_arbiter(&self) -> bool {
        matches!(self.next.at_arbiter, AtArbiter::Tried { .. })
    }

    /// The time since the command first went to the arbiter.
    pub(super) fn escalated_for(&self, now: Duration) -> Duration {
        match self.next.at_arbiter {
            AtArbiter::Tried { since, .. } => now.saturating_sub(since),
            _ => Duration::ZERO,
        }
    }

    /// Sends the command back to rung 2.
    pub(super) fn return_to_arbiter(&mut self) {
        (self.next.at_arbiter, self.next.conflicts) = (AtArbiter::Untried, 0);
    }

    /// Sends the command on to rung 4.
    pub(super) fn leave_arbiter(&mut self) {
        self.next.at_arbiter = AtArbiter::Failed;
    }

    /// Sends the command straight to rung 4, where the commands behind it can queue with it. This is for a long pipeline that has met a
    /// transaction's lock. Its batches have shrunk by now, and would never grow again if each of them woke blocked clients that lock its
    /// keys.
    pub(super) fn skip_to_queue(&mut self) {
        (self.next.lock_waits, self.next.at_arbiter) = (LOCK_WAITS_MAX, AtArbiter::Failed);
    }

    /// The commands from `position` on queue together.
    pub(super) fn on_queue_of_many(&mut self, position: usize) {
        self.queues_from = position + QUEUED_MIN;
    }

    pub(super) fn on_stretch_lost(&mut self, now: Duration) {
        self.scripts_lost_at.get_or_insert(now);
    }

    /// The number of waits for locks that a stretch of scripts may spend in the queue.
    pub(super) fn script_waits(&self) -> u32 {
        self.script_pause().min(SCRIPT_WAITS_MAX) as u32
    }

    /// The scripts from `position` on have queued together, and `has_run` is whether they committed. If not, the next scripts run by
    /// themselves: one after the first failure, and twice as many after each further one.
    pub(super) fn on_queue_of_scripts(&mut self, position: usize, has_run: bool) {
        if has_run {
            self.script_failures = 0;
        } else {
            self.scripts_queue_from = position + self.script_pause();
            self.script_failures += 1;
        }
    }

    fn script_pause(&self) -> usize {
        1 << self.script_failures
    }
}

/// Whether the batch met another transaction's lock.
pub(super) fn is_conflict(verdict: Verdict) -> bool {
    matches!(
        verdict,
        Verdict::Conflict | Verdict::Contended | Verdict::Locked
    )
}
