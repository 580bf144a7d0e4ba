//! The regular cuts of the continuous backup. They need only the marks, and must pause writes briefly.
//!
//! A shard that runs slow scripts cannot answer within such a pause. So an overdue cut locks and marks the *slow* shards first,
//! however long that takes, and pauses the others only between the two marks of those.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use base::ShardId;
use commands::cross::mark::Mark;
use commands::cross::protocol::{self, RENEW};
use shard::Refusal;

use super::super::{WAIT, WAITS_MAX, request, send};
use super::{Cut, TIMEOUT, shards_of_store};
use crate::host::{join, join_all, until, within};
use crate::{Event, Host};

/// How often the locks of slow shards are awaited or renewed. They expire before a write that waits for them is refused.
const HOLDS_MAX: u32 = WAITS_MAX - 5;

/// What one cut passes on to the next.
#[derive(Debug, Default)]
pub(crate) struct CutSeries {
    /// Those of the last cut. A lock is a log entry, so a shard that still has its version gets none.
    versions: BTreeMap<ShardId, (u64, u64)>,
    /// The shards that have held up an attempt since the last cut.
    slow: BTreeSet<ShardId>,
}

impl CutSeries {
    /// The longest pause of the shards that are not slow. A cut that may take it is overdue.
    pub(crate) const PAUSE_MAX: Duration = TIMEOUT;

    /// Has the next attempt lock the idle shards too.
    pub(crate) fn forget_versions(&mut self) {
        self.versions.clear();
    }

    /// Changes when a failure has shown how the next attempt can do better.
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
        // Another round would wait for the next script, and most likely find a change.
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
            // A transaction that needs a full shard can keep its locks for any time.
            self.slow.clear();
        } else if slow.waits_left == 0 || first.len() > 1 && host.monotonic() >= renewed_until {
            // Writes have queued behind the cut for this long.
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

/// Never ends. A lock does not age while its shard runs a script, so this bounds only the wait of one slow shard for another.
async fn renew(host: &impl Host, cut: &Cut, shards: &[ShardId]) {
    let id = &protocol::ids_argument([cut.id]);
    let each = shards.iter().map(async |shard| {
        for _ in 0..HOLDS_MAX {
            host.sleep(WAIT).await;
            // The marks show whether it was lost.
            send(host, *shard, request(&RENEW, id)).await.ok();
        }
    });
    join_all(each).await;
    std::future::pending::<()>().await;
}
