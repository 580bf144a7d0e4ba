//! Reads all shards at one moment of the serial order (a *consistent cut*), for `KEYS`, exports and the continuous backup. See ADR 21.
//!
//! An attempt takes a [`Mark`] (version and lock state) of each shard, lets the caller read, and takes the marks again. It *holds* if the
//! shards own all slots, and each shard either was locked throughout, or has not changed and has no prepared transaction. Every shard then
//! had the state that was read at any moment between the two rounds of marks.
//!
//! The first attempt takes no lock, so it writes to no log. Later ones take a shared lock on each whole shard, as a transaction that never
//! commits. Locks only make success likely: the marks decide, so a lock may be refused or lost at any time.
//!
//! A transaction is *prepared* on a shard from its vote until it runs there. It may already be visible on other shards.

mod series;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{Prefix, Rng, ShardId, Slot, Timestamp};
use engine::cross::Outcome;
use engine::cross::mark::{MARK, Mark};
use engine::cross::protocol::{self, AWAIT, LOCK, RELEASE};
use engine::cross::step::{Mode as StepMode, OWN_SLOTS, Progress, STEP, Step};
use engine::split::Gather;
use engine::{Command, Reply};
use keyspace::{Claim, Mode, TransactionId};
use shard::Refusal;

use super::{Call, Context, request, send, send_all};
use crate::futures::{join_all, within};
use crate::host::{Event, Host, META};
use crate::refusals;
pub(crate) use series::CutSeries;

/// The most attempts, including the first one without locks.
const ATTEMPTS_MAX: u32 = 7;
/// How long the locks last if the reader's node dies. The time doubles whenever they have expired under a reader that was still working.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// `KEYS` reads under its locks, so it may need as long as any transaction.
const KEYS_TIMEOUT_MAX: Duration = Duration::from_secs(48);
/// How many lock waits of 500 ms may time out before an attempt stops asking for more locks.
const WAITS_MAX: u32 = 3;
/// The number of shards that are asked for their locks concurrently.
const WINDOW: usize = 32;
/// How long to wait for a shard's lock while holding that of a shard with a higher id. Locks are normally taken in ascending order, so such
/// a wait may be a deadlock.
const UNORDERED_WAIT: Duration = Duration::from_millis(100);
/// A shard counts as slow if one request takes this long. Its three requests (a lock and two marks) would then hardly fit into the longest
/// time for which a cut may pause writes.
const SLOW_REQUEST: Duration = Duration::from_millis(400);
/// The retry delay after `BUSY`. It is shorter than a script's first time slice, so that a request gets in between two scripts.
const BUSY_RETRY: Duration = Duration::from_millis(5);

/// The attempts to read all shards at one moment. Call [`Cut::begin`], read each of [`Cut::shards`] linearizably, and call
/// [`Cut::end`]; repeat that until the attempt holds.
#[derive(Clone, Debug)]
pub struct Cut {
    shards: Vec<ShardId>,
    rng: Rng,
    attempts: u32,
    timeout: Duration,
    timeout_max: Duration,
    id: TransactionId,
    /// The shards on which the attempt may hold or await a lock.
    holding: Vec<ShardId>,
    /// The shards that the attempt does not lock, because they have not changed since the previous cut of a `CutSeries`.
    idle: BTreeSet<ShardId>,
    /// The marks before the read.
    before: Vec<Mark>,
    /// The error once no attempt is left.
    refusal: Refusal,
    /// How many more lock waits of this attempt may time out.
    waits_left: u32,
    /// A `CutSeries` locks its slow shards first, with a separate `Cut`. This is the highest shard that the other `Cut` has locked.
    highest_held: Option<ShardId>,
    /// Whether requests that get `BUSY` are retried.
    outwaits_scripts: bool,
    /// The shards that have answered slowly. `queued` has the shards at which the cut had to wait in the queue for its lock.
    slow: RefCell<BTreeSet<ShardId>>,
    queued: BTreeSet<ShardId>,
}

impl Cut {
    /// Creates a cut that holds no lock for longer than `timeout_max`.
    pub fn new(host: &impl Host, seed: u64, timeout_max: Duration) -> Cut {
        Cut {
            shards: shards_of_store(host),
            rng: Rng::new(seed),
            attempts: 0,
            timeout: TIMEOUT.min(timeout_max),
            timeout_max,
            id: TransactionId {
                nonce: 0,
                home: META,
                epoch: 0,
            },
            holding: Vec::new(),
            idle: BTreeSet::new(),
            before: Vec::new(),
            refusal: Refusal::Busy,
            waits_left: WAITS_MAX,
            highest_held: None,
            outwaits_scripts: false,
            slow: RefCell::default(),
            queued: BTreeSet::new(),
        }
    }

    /// Like [`Cut::new`], but skips the attempt without locks.
    pub(crate) fn locking(host: &impl Host, seed: u64, timeout_max: Duration) -> Cut {
        Cut {
            attempts: 1,
            ..Cut::new(host, seed, timeout_max)
        }
    }

    /// The shards to read, in ascending order from shard 0. [`Cut::begin`] updates them, because slots move.
    pub fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// Starts the next attempt, and returns the time by which the read must judge expiry. Writes may wait from now until
    /// [`Cut::end`], which must follow even if the read fails.
    ///
    /// # Errors
    /// A shard has no leader, or no attempt is left. No lock is held then.
    pub async fn begin(&mut self, host: &impl Host) -> Result<Timestamp, Refusal> {
        while self.attempts < ATTEMPTS_MAX {
            self.attempts += 1;
            (self.id.nonce, self.shards) = (self.rng.draw(), shards_of_store(host));
            let marks = match self.attempts {
                1 => self.marks(host).await,
                _ => self.lock_and_mark(host).await,
            };
            match marks {
                Ok(marks) if self.holds(&marks, &marks) => {
                    let time = marks.iter().map(|mark| mark.now).max();
                    self.before = marks;
                    return Ok(time.unwrap_or_default());
                }
                marks => self.finish(host, marks).await?,
            };
        }
        Err(self.refusal)
    }

    /// Releases the locks. Returns whether the attempt holds; otherwise what was read must be discarded.
    ///
    /// # Errors
    /// A shard has no leader.
    pub async fn end(&mut self, host: &impl Host) -> Result<bool, Refusal> {
        let marks = self.marks(host).await;
        let after = self.finish(host, marks).await?;
        let mut pairs = self.before.iter().zip(&after);
        if pairs.any(|(before, after)| before.is_locked && !after.is_locked) {
            self.timeout = self.timeout_max.min(2 * self.timeout);
        }
        Ok(self.holds(&self.before, &after))
    }

    /// Releases an attempt's locks, and learns from its last marks: the epoch that shard 0 requires of transaction ids, and the shards'
    /// slot maps if the marks leave a slot without an owner.
    async fn finish(
        &mut self,
        host: &impl Host,
        marks: Result<Vec<Mark>, Refusal>,
    ) -> Result<Vec<Mark>, Refusal> {
        let held = std::mem::take(&mut self.holding);
        self.release(host, &held).await;
        let marks = match marks {
            // The shard may have been removed.
            Err(_) if shards_of_store(host) != self.shards => return Ok(Vec::new()),
            marks => marks?,
        };
        self.id.epoch = marks[0].epoch;
        if !owns_all_slots(&self.shards, marks.iter()) {
            marks.iter().for_each(|mark| host.adopt_slots(&mark.slots));
        }
        Ok(marks)
    }

    /// Whether the two rounds of marks prove a consistent cut, by the rule in the module documentation.
    fn holds(&self, before: &[Mark], after: &[Mark]) -> bool {
        let is_unchanged = |(before, after): (&Mark, &Mark)| {
            // The read of a single shard sees one moment anyway.
            let kept_keys = self.shards.len() == 1
                || before.is_locked && after.is_locked
                || before.version == after.version && !after.has_prepared;
            kept_keys && before.slots == after.slots
        };
        owns_all_slots(&self.shards, after.iter()) && before.iter().zip(after).all(is_unchanged)
    }

    async fn marks(&self, host: &impl Host) -> Result<Vec<Mark>, Refusal> {
        let id = protocol::ids_argument([self.id]);
        let outcomes = self.send_each(host, &self.shards, &MARK, &id).await;
        outcomes
            .into_values()
            .map(|outcome| {
                Mark::of(&outcome.map_err(refusals::without_effect)?).ok_or(Refusal::Busy)
            })
            .collect()
    }

    async fn lock_and_mark(&mut self, host: &impl Host) -> Result<Vec<Mark>, Refusal> {
        host.note(Event::WritesPaused);
        self.waits_left = WAITS_MAX;
        self.lock(host).await?;
        self.marks(host).await
    }

    /// Takes as many of the locks as possible. Several shards are asked at once, but as in a transaction, the cut never waits at one shard
    /// while it is queued at a higher one, so there is no deadlock.
    async fn lock(&mut self, host: &impl Host) -> Result<(), Refusal> {
        let mut claim = Claim::default();
        claim.add(None, Mode::Shared);
        let timeout_ms = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        let argument = protocol::lock_argument(self.id, timeout_ms, &claim);
        let mut next = 0;
        let mut shards = self.shards.clone();
        shards.retain(|it| !self.idle.contains(it));
        while next < shards.len() && self.waits_left > 0 {
            let end = shards.len().min(next + WINDOW);
            self.holding = shards[..end].to_vec();
            let outcomes = self
                .send_each(host, &shards[next..end], &LOCK, &argument)
                .await;
            let mut queued = None;
            for (at, (shard, outcome)) in (next..).zip(outcomes) {
                match outcome.map(|it| Outcome::of(&LOCK, it)) {
                    Ok(Outcome::Conflict) => {
                        self.queued.insert(shard);
                        queued = queued.or(Some(at));
                    }
                    // A shard whose disk is full takes no writes either, so its two marks can agree without a lock.
                    Err(Refusal::DiskFull) => self.refusal = Refusal::DiskFull,
                    Err(Refusal::Unreachable) => return Err(Refusal::Unreachable),
                    // The `LOCK` may still take effect, so do not send it again: a second one could retake a lock that was lost, and hide
                    // that loss.
                    Err(Refusal::Uncertain) => return Ok(()),
                    _ => {}
                }
            }
            next = queued.map_or(end, |at| at + 1);
            if let Some(at) = queued {
                let higher = self.holding.split_off(next);
                self.release(host, &higher).await;
                let may_deadlock = self.highest_held > Some(shards[at]);
                let granted = self.await_lock(host, shards[at]);
                match may_deadlock {
                    true => (within(host, UNORDERED_WAIT, granted).await).ok_or(Refusal::Busy)?,
                    false => granted.await,
                }
            }
        }
        Ok(())
    }

    async fn await_lock(&mut self, host: &impl Host, shard: ShardId) {
        let granted = protocol::await_argument(self.id, true);
        while self.waits_left > 0
            && let Ok(reply) = self.send(host, shard, &AWAIT, &granted).await
            && Outcome::of(&AWAIT, reply) == Outcome::Pending
        {
            self.waits_left -= 1;
        }
    }

    /// Releases the locks on these shards. If a shard does not answer, recovery releases its lock later.
    async fn release(&self, host: &impl Host, shards: &[ShardId]) {
        let id = protocol::ids_argument([self.id]);
        self.send_each(host, shards, &RELEASE, &id).await;
    }

    async fn send_each(
        &self,
        host: &impl Host,
        shards: &[ShardId],
        step: &Command,
        argument: &[u8],
    ) -> BTreeMap<ShardId, Result<Reply<'static>, Refusal>> {
        let each =
            (shards.iter()).map(async |it| (*it, self.send(host, *it, step, argument).await));
        join_all(each).await.into_iter().collect()
    }

    async fn send(
        &self,
        host: &impl Host,
        shard: ShardId,
        step: &Command,
        argument: &[u8],
    ) -> Result<Reply<'static>, Refusal> {
        let _timer = RequestTimer {
            cut: self,
            host,
            shard,
            start: host.monotonic(),
        };
        loop {
            match send(host, shard, request(step, argument)).await {
                Err(Refusal::ScriptBusy) if self.outwaits_scripts => host.sleep(BUSY_RETRY).await,
                outcome => return outcome,
            }
        }
    }
}

/// Records a slow shard, also if its request is abandoned.
struct RequestTimer<'c, H: Host> {
    cut: &'c Cut,
    host: &'c H,
    shard: ShardId,
    start: Duration,
}

impl<H: Host> Drop for RequestTimer<'_, H> {
    fn drop(&mut self) {
        if self.host.monotonic() >= self.start + SLOW_REQUEST {
            self.cut.slow.borrow_mut().insert(self.shard);
        }
    }
}

/// Whether the shards, which have these marks, own all slots in every key family (a key prefix whose slots have owners of their own).
pub(crate) fn owns_all_slots<'m>(
    shards: &[ShardId],
    marks: impl Iterator<Item = &'m Mark>,
) -> bool {
    let marks = Vec::from_iter(marks);
    let families = marks.iter().flat_map(|mark| mark.slots.families());
    let families: BTreeSet<Prefix> = families.chain([Prefix::EMPTY]).collect();
    families.iter().all(|family| {
        let owned = shards.iter().zip(&marks).flat_map(|(shard, mark)| {
            (mark.slots.ranges_in(family)).filter(move |(_, owner)| owner == shard)
        });
        owned.map(|(range, _)| range.count()).sum::<usize>() == Slot::COUNT
    })
}

/// The shards that own slots as far as this node knows, and shard 0, which has the settings and libraries.
pub(crate) fn shards_of_store(host: &impl Host) -> Vec<ShardId> {
    let mut shards = host.routing().owners();
    shards.insert(META);
    shards.into_iter().collect()
}

/// Runs a read on every shard at one moment, outside a transaction.
pub(super) async fn read<H: Host>(
    context: &mut Context<'_, H>,
    call: &Call<'_>,
    gather: Gather,
) -> Result<Reply<'static>, Refusal> {
    let host = context.host;
    let mut cut = Cut::new(host, context.rng.draw(), KEYS_TIMEOUT_MAX);
    loop {
        let time = cut.begin(host).await?;
        let step = Step {
            time: Some(time),
            not_before: time,
            seed: 0,
            position: 0,
            ops: call.bytes,
            call: &[],
            record: &[],
            script: &[],
            shows_calls: false,
            copies_claim_order: false,
            copies_parts: false,
            has_extensions: false,
            slots: OWN_SLOTS,
            mode: StepMode::Alone,
        };
        let (step, shards) = (step.encode(), cut.shards().iter());
        let requests = shards.map(|shard| (*shard, context.request(&STEP, &step)));
        let outcomes = send_all(host, requests.collect()).await;
        if !cut.end(host).await? {
            continue;
        }
        let mut parts = Vec::new();
        for (_, outcome) in outcomes {
            let progress = Progress::of(outcome.map_err(refusals::without_effect)?);
            match progress.map(|progress| progress.outcome) {
                Ok(Ok(Reply::Array(replies))) => {
                    parts.extend(replies.into_iter().map(|reply| (Vec::new(), reply)));
                }
                Ok(_) => return Err(Refusal::Busy),
                Err(error) => return Ok(error),
            }
        }
        host.note(Event::Completed {
            commands: 1,
            shards: parts.len(),
        });
        return Ok(gather.gather(parts, 0));
    }
}

#[cfg(test)]
mod tests;
