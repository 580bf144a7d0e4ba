//! The periodic consistent cuts of the continuous backup. They read no keys, only a *mark* of each shard: its version, log position and
//! lock state. They may pause writes only briefly.
//!
//! A shard that runs slow scripts cannot answer within such a pause. So once a cut is *overdue*, it first locks the *slow* shards and takes
//! their marks, however long that takes. It then locks the other shards, marks them twice and releases them, and marks the slow shards
//! again.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use base::ShardId;
use engine::cross::mark::Mark;
use engine::cross::protocol::{self, RENEW};
use shard::Refusal;

use super::super::{WAIT, WAITS_MAX, request, send};
use super::{Cut, TIMEOUT, shards_of_store};
use crate::futures::{join, join_all, until, within};
use crate::host::{Event, Host};

/// How many `WAIT` periods a cut may wait for the locks of slow shards, and how often it may renew them. This is less than `WAITS_MAX`, so
/// the locks expire before a write that waits for them is refused.
const HOLDS_MAX: u32 = WAITS_MAX - 5;

/// The state that carries over from one cut to the next.
#[derive(Debug, Default)]
pub(crate) struct CutSeries {
    /// Each shard's version in the last cut. A lock costs a log entry, so an unchanged shard is not locked.
    versions: BTreeMap<ShardId, (u64, u64)>,
    /// The shards that have held up an attempt since the last cut.
    slow: BTreeSet<ShardId>,
}

impl CutSeries {
    /// The longest time for which a cut pauses the writes of the shards that are not slow. The caller raises its `limit` as a cut gets
    /// later, and the cut is *overdue* once the limit reaches this value.
    pub(crate) const PAUSE_MAX: Duration = TIMEOUT;

    /// Makes the next attempt lock all shards, including those that have not changed since the last cut.
    pub(crate) fn forget_versions(&mut self) {
        self.versions.clear();
    }

    /// A summary of which shards the next attempt skips or locks first. The caller compares it to see whether a failure has changed that
    /// plan.
    pub(crate) fn strategy(&self) -> (usize, usize) {
        (self.versions.len(), self.slow.len())
    }

    /// Makes one attempt without locks, and one that pauses writes for at most `limit`. `taken` gets the marks of all shards at
    /// one moment and the length of the pause, without waiting for the release of the locks.
    ///
    /// # Errors
    /// A shard has no leader, or both attempts have failed.
    pub(crate) async fn take(
        &mut self,
        host: &impl Host,
        seed: u64,
        limit: impl Fn() -> Duration,
        taken: impl FnOnce(Vec<(ShardId, Mark)>, Duration) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut cut = Cut::new(host, seed, TIMEOUT);
        cut.outwaits_scripts = true;
        let marks = cut.marks(host).await;
        cut.before = cut.finish(host, marks).await?;
        // If the cut is overdue and a shard is slow, go straight to locking. A second round of marks would wait for that shard's next
        // script, and most likely find a change.
        let is_held_up = limit() >= CutSeries::PAUSE_MAX && !cut.slow.borrow().is_empty();
        if cut.holds(&cut.before, &cut.before)
            && (cut.shards.len() == 1 || !is_held_up && cut.end(host).await?)
        {
            return taken(self.complete(&cut, cut.before.clone()), Duration::ZERO);
        }
        let limit = limit();
        let is_overdue = limit >= CutSeries::PAUSE_MAX;
        for (shard, mark) in cut.shards.iter().zip(&cut.before) {
            if !is_overdue && self.versions.get(shard) == Some(&mark.version) && !mark.has_prepared
            {
                cut.idle.insert(*shard);
            }
        }
        self.slow.extend(cut.slow.take());
        (cut.id.nonce, cut.shards) = (cut.rng.draw(), shards_of_store(host));
        self.take_under_locks(host, &cut, limit, taken).await
    }

    async fn take_under_locks(
        &mut self,
        host: &impl Host,
        cut: &Cut,
        limit: Duration,
        taken: impl FnOnce(Vec<(ShardId, Mark)>, Duration) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let is_overdue = limit >= CutSeries::PAUSE_MAX;
        let (mut slow, mut rest) = (cut.clone(), cut.clone());
        (slow.shards, rest.shards) =
            (cut.shards.iter()).partition(|it| is_overdue && self.slow.contains(it));
        (slow.waits_left, rest.highest_held) = (HOLDS_MAX, slow.shards.last().copied());
        host.note(Event::WritesPaused);
        let (first, mut paused) = (slow.shards.clone(), Duration::ZERO);
        let renewed_until = host.monotonic() + HOLDS_MAX * WAIT;
        let mut renewals = pin!(renew(host, cut, &first));
        let attempt = async {
            slow.lock(host).await?;
            let before = slow.marks(host).await?;
            let (start, pause) = (host.monotonic(), async {
                rest.lock(host).await?;
                Ok((before, rest.marks(host).await?, rest.marks(host).await?))
            });
            let marks = within(host, limit, pause).await;
            paused = host.monotonic().saturating_sub(start);
            if marks.is_some() {
                self.versions.clear();
            }
            marks.unwrap_or(Err(rest.refusal))
        };
        let marks = until(&mut renewals, attempt).await;
        let merged = |of_slow: Vec<Mark>, of_rest: Vec<Mark>| {
            let all = first
                .iter()
                .zip(of_slow)
                .chain(rest.shards.iter().zip(of_rest));
            Vec::from_iter(BTreeMap::from_iter(all).into_values())
        };
        let is_full = [slow.refusal, rest.refusal].contains(&Refusal::DiskFull);
        let judge = async {
            let (slow_before, before, after) = marks.unwrap_or(Err(Refusal::Busy))?;
            let slow_after = until(&mut renewals, slow.marks(host)).await;
            let after = merged(slow_after.unwrap_or(Err(Refusal::Busy))?, after);
            let before = merged(slow_before, before);
            match cut.holds(&before, &before) && cut.holds(&before, &after) {
                true => taken(self.complete(cut, before), paused),
                false if is_full => Err(Refusal::DiskFull),
                false => Err(Refusal::Busy),
            }
        };
        let end = async { (judge.await, slow.release(host, &slow.holding).await).0 };
        let ((), outcome) = join(rest.release(host, &rest.holding), end).await;
        if outcome.is_ok() || is_full {
            // After a success, no shard counts as slow. Nor does one after a full disk: a transaction that needs the full shard can keep
            // its locks on other shards indefinitely.
            self.slow.clear();
        } else if slow.waits_left == 0 || first.len() > 1 && host.monotonic() >= renewed_until {
            // The slow shards' writes have queued behind the cut for about `HOLDS_MAX * WAIT`. Give them as much time before the next
            // attempt.
            self.slow.clear();
            host.sleep(HOLDS_MAX * WAIT).await;
        } else {
            self.slow.extend(rest.slow.take());
            self.slow.extend(rest.queued.iter().filter(|_| is_overdue));
        }
        outcome
    }

    fn complete(&mut self, cut: &Cut, marks: Vec<Mark>) -> Vec<(ShardId, Mark)> {
        let marks = Vec::from_iter(cut.shards.iter().copied().zip(marks));
        self.versions = marks.iter().map(|it| (it.0, it.1.version)).collect();
        self.slow.clear();
        marks
    }
}

/// Renews the cut's locks on these shards up to `HOLDS_MAX` times, and never resolves. A lock's timeout does not run while its shard runs a
/// script. So that limit only bounds how long one slow shard stays locked while the cut waits for another.
async fn renew(host: &impl Host, cut: &Cut, shards: &[ShardId]) {
    let id = &protocol::ids_argument([cut.id]);
    let each = shards.iter().map(async |shard| {
        for _ in 0..HOLDS_MAX {
            host.sleep(WAIT).await;
            // A failure can be ignored: the marks show whether the lock was lost.
            send(host, *shard, request(&RENEW, id)).await.ok();
        }
    });
    join_all(each).await;
    std::future::pending::<()>().await;
}
