//! Decides how much of the log to keep, above all for replicas that catch up by snapshot under sustained load.
//!
//! After its snapshot, such a replica needs the entries that follow it. A log with a fixed size limit would lose those entries if writes
//! arrive faster than the snapshot is sent, and the next snapshot would fail in the same way. So:
//!
//! 1. Once the transfer has begun ([`Retention::note_sent`]), the disk keeps all entries after the snapshot until the replica has caught
//!    up. Memory holds only the entries for followers that lag slightly. The rest is [read back](crate::flow_control).
//! 2. The retained log may grow to the configured limit, or to the snapshot's size if that is larger. So a replica that receives faster
//!    than clients write always catches up. Of the space that is left under that limit when the transfer begins, new entries may use a
//!    quarter at once, and the rest in proportion to the transfer's progress. Beyond that, writes wait ([`Retention::holds_writes`]), which
//!    slows them to the pace of the transfer.
//! 3. Once the replica has installed the snapshot, its allowed lag shrinks to zero over the time that the transfer took. So it catches up
//!    under any load, as long as it makes progress.
//! 4. Writes do not wait for a replica that makes no progress, or whose node is marked as sick (so slow that clients should avoid it). Its
//!    catch-up is abandoned after a timeout, or when the limit is reached. All catch-ups are abandoned when the disk is full. Such a
//!    replica is offered a newer snapshot when it responds again.
//! 5. Slow replicas may delay writes for at most a minute, and for a tenth of the time in the long run. When that budget is spent, all
//!    catch-ups are abandoned until half of it has recovered. So a replica that is too slow for the load is offered one snapshot after
//!    another, and catches up when the load drops.

mod purge_delay;

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;
use wal::Body;

use self::purge_delay::PurgeDelay;
use crate::effects::{Effects, Mark};
use crate::flow_control::FlowControl;
use crate::log_store;
use crate::peers::Peers;
use crate::raft_node::RaftNode;

/// A catch-up is abandoned after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Writes wait for a replica only if it has made progress within this time, or is loading its complete snapshot.
const PROGRESS_WINDOW: Duration = Duration::from_secs(1);
/// The minimum time over which the allowed lag shrinks to zero, after the snapshot is installed.
const MIN_CATCH_UP_TIME: Duration = Duration::from_secs(30);

/// The budget of time for which writes may be held.
const HOLD_BUDGET: Duration = Duration::from_secs(60);
/// The budget recovers by one second in this many seconds without held writes.
const BUDGET_RECOVERY: u32 = 10;
/// A late tick charges at most this much to the budget.
const MAX_TICK_CHARGE: Duration = Duration::from_secs(1);

/// The most bytes of the log that a leader keeps in memory for lagging followers.
const KEPT_BYTES: usize = 16 << 20;
/// A purge that stops short of the snapshot must free at least this much, to be worth a log record.
const PURGE_BYTES: u64 = 16 << 20;

/// Decides when entries are compacted from memory and purged from the disk.
pub(crate) struct Retention {
    catch_ups: CatchUps,
    purge_delay: PurgeDelay,
    /// How much of the log may be kept on the disk for replicas that catch up.
    catch_up_bytes: usize,
    /// The continuous backup needs the entries after this index.
    archived: Option<u64>,
}

#[derive(Default)]
struct CatchUps {
    by_replica: BTreeMap<u64, CatchUp>,
    /// The used part of the budget [`HOLD_BUDGET`], as of the last tick.
    held: Duration,
    /// Whether the budget has run out, and half of it has not recovered yet.
    is_spent: bool,
    last_tick: Duration,
}

#[derive(Clone, Copy)]
struct CatchUp {
    /// The last index of the snapshot that is being sent.
    index: u64,
    /// The bytes of the snapshot that were sent, and its total size.
    sent: (u64, u64),
    /// The replica's matched index.
    matched: u64,
    began: Duration,
    /// The size of the log after the snapshot when the transfer began.
    initial_lag: u64,
    /// When `sent` or `matched` last changed.
    progressed_at: Duration,
    /// When the replica installed the snapshot, and its lag in bytes at that time.
    installed: Option<(Duration, u64)>,
}

impl CatchUp {
    /// The last index that the replica does not need from the log.
    fn covered_index(&self) -> u64 {
        self.index.max(self.matched)
    }

    /// The most bytes to retain for this replica, given the configured limit.
    fn limit(&self, limit: usize) -> u64 {
        self.sent.1.max(limit as u64)
    }

    /// The size of the entries that the replica needs after its snapshot.
    fn lag(&self, raft: &RaftNode) -> u64 {
        raft.store().outline().bytes_after(self.covered_index())
    }

    /// The lag in bytes beyond which writes wait.
    fn allowed_lag(&self, now: Duration, limit: usize) -> u64 {
        match self.installed {
            None => {
                let (used, limit) = (self.initial_lag, self.limit(limit));
                // Writes must not stop if the log had reached the limit before the transfer.
                let quarter = limit.saturating_sub(used).max(limit / 4) / 4;
                let (sent, length) = (self.sent.0 as f64, self.sent.1.max(1) as f64);
                used + quarter + (3.0 * quarter as f64 * (sent / length).min(1.0)) as u64
            }
            Some((since, lag)) => {
                let most = MIN_CATCH_UP_TIME.max(since.saturating_sub(self.began));
                let left = most.saturating_sub(now.saturating_sub(since));
                (lag as f64 * left.as_secs_f64() / most.as_secs_f64()) as u64
            }
        }
    }

    /// Whether the replica makes progress, so that writes may wait for it.
    fn makes_progress(&self, now: Duration) -> bool {
        let loads = self.installed.is_none() && self.sent.0 >= self.sent.1;
        loads || now.saturating_sub(self.progressed_at) < PROGRESS_WINDOW
    }

    /// The time without progress after which the catch-up is abandoned. Loading a complete snapshot may take as long as sending it did.
    fn timeout(&self) -> Duration {
        match self.sent.0 >= self.sent.1 {
            true => STALL_TIMEOUT.max(self.progressed_at.saturating_sub(self.began)),
            false => STALL_TIMEOUT,
        }
    }
}

impl CatchUps {
    /// The last index that no catching-up replica needs; `None` without such replicas.
    fn unneeded(&self) -> Option<u64> {
        let all = self.by_replica.values();
        all.map(CatchUp::covered_index).min()
    }

    fn clear(&mut self) {
        self.by_replica.clear();
    }

    /// Updates the budget for the time since the last tick. Abandons all catch-ups if it is spent.
    fn update_budget(&mut self, now: Duration, holds: bool) {
        let since = now.saturating_sub(self.last_tick);
        self.last_tick = now;
        if holds {
            self.held += since.min(MAX_TICK_CHARGE);
        } else {
            self.held = self.held.saturating_sub(since / BUDGET_RECOVERY);
        }
        if self.held >= HOLD_BUDGET {
            self.is_spent = true;
            self.clear();
        } else if self.held <= HOLD_BUDGET / 2 {
            self.is_spent = false;
        }
    }
}

impl Retention {
    pub(crate) fn new(catch_up_bytes: usize) -> Retention {
        Retention {
            catch_ups: CatchUps::default(),
            purge_delay: PurgeDelay::default(),
            catch_up_bytes,
            archived: None,
        }
    }

    pub(crate) fn set_catch_up_bytes(&mut self, raft: &mut RaftNode, bytes: usize) {
        self.catch_up_bytes = bytes;
        let span_bytes = self.kept_bytes() as u64 / 16;
        raft.mut_store().set_span_bytes(span_bytes);
    }

    /// The bytes of entries to keep in memory for followers that lag slightly.
    fn kept_bytes(&self) -> usize {
        KEPT_BYTES.min(self.catch_up_bytes / 4)
    }

    /// Keeps the entries after the index `after` on the disk for the continuous backup. `None` means that disk space is short: nothing is
    /// kept for the backup, and for a while purges are not delayed either.
    pub(crate) fn keep_log(&mut self, now: Duration, after: Option<u64>) {
        self.archived = after;
        if after.is_none() {
            self.purge_delay.suspend(now);
        }
    }

    pub(crate) fn purge_delay_mut(&mut self) -> &mut PurgeDelay {
        &mut self.purge_delay
    }

    /// Stops keeping entries for replicas that catch up by snapshot.
    pub(crate) fn abandon_catch_ups(&mut self) {
        self.catch_ups.clear();
    }

    /// Drops applied entries from memory, except for some that slightly lagging followers will need.
    pub(crate) fn compact(&self, raft: &mut RaftNode) {
        let log = raft.store();
        let is_alone = raft.is_sole_voter() && log.membership().members().len() == 1;
        // Every replica keeps the newest entries, because a new leader is likely to send them.
        let newest = if is_alone { 0 } else { self.kept_bytes() / 16 };
        let mut bytes = log.bytes();
        if bytes <= newest {
            return;
        }
        let replicas = log.membership().members().iter();
        let matched = replicas.map(|member| raft.matched(member.replica.0));
        let unwanted = match raft.is_leader() && !is_alone {
            true => matched.min().unwrap_or(0),
            false => u64::MAX,
        };
        let mut upto = log.stored();
        while upto < raft.applied_and_persisted()
            && (bytes > self.kept_bytes() || bytes > newest && upto < unwanted)
            && let Some(entry) = log.get(upto + 1)
        {
            bytes -= log_store::size_of(entry);
            upto += 1;
        }
        raft.mut_store().compact(upto);
    }

    /// Purges the entries that the newest snapshot covers from the disk, unless a replica or the backup still needs them.
    pub(crate) fn purge(
        &mut self,
        raft: &mut RaftNode,
        peers: &Peers,
        flow: &FlowControl,
        is_disk_full: bool,
        mark: Mark,
        effects: &mut Effects,
    ) {
        let log = raft.store();
        let snapshot = log.snapshot_offer().map_or(0, |snapshot| snapshot.index);
        let snapshot = snapshot.min(raft.applied_and_persisted());
        if snapshot <= log.purged() {
            return;
        }
        let snapshot =
            self.purge_delay
                .purgeable(raft, snapshot, is_disk_full, self.catch_up_bytes);
        let (archived, read_back) = match is_disk_full {
            true => (None, None),
            false => (
                self.archived,
                flow.least_read_back(raft, peers, self.catch_up_bytes),
            ),
        };
        let needed = [self.catch_ups.unneeded(), read_back, archived];
        let index = needed.into_iter().flatten().fold(snapshot, u64::min);
        let outline = log.outline();
        let freed = || outline.bytes_after(log.purged()) - outline.bytes_after(index);
        if index <= log.purged() || (index < snapshot && freed() < PURGE_BYTES) {
            return;
        }
        raft.record(Body::Purge { index }, effects);
        effects.mark = Some(mark);
        effects.purged = Some((raft.replica(), index));
        raft.mut_store().purge(index);
    }

    /// Notes the progress of sending the snapshot at `index` to a node. `sent` has the bytes that were sent, and the total.
    pub(crate) fn note_sent(&mut self, raft: &RaftNode, to: NodeId, index: u64, sent: (u64, u64)) {
        let now = raft.now();
        let member = raft.membership().of_node(to).copied();
        let Some(replica) = member.map(|member| member.replica) else {
            return;
        };
        // The replica can continue from the snapshot only if the log still has the entries after it.
        let can_continue = replica != raft.replica() && index >= raft.store().base();
        if !raft.is_leader() || self.catch_ups.is_spent || !can_continue {
            return;
        }
        let matched = raft.matched(replica.0);
        if matched >= index {
            return;
        }
        let fresh = CatchUp {
            index,
            sent: (0, sent.1),
            matched,
            began: now,
            initial_lag: raft.store().outline().bytes_after(index),
            progressed_at: now,
            installed: None,
        };
        let catch_up = self.catch_ups.by_replica.entry(replica.0);
        let catch_up = catch_up
            // The replica may have been offered a newer snapshot.
            .and_modify(|catch_up| {
                if catch_up.index != index {
                    *catch_up = fresh;
                }
            })
            .or_insert(fresh);
        if catch_up.sent != sent {
            catch_up.sent = sent;
            catch_up.progressed_at = now;
        }
    }

    /// Whether writes should wait, because a catching-up replica lags by more than it is allowed to.
    pub(crate) fn holds_writes(&self, raft: &RaftNode, peers: &Peers) -> bool {
        if self.catch_ups.by_replica.is_empty() || !raft.is_leader() {
            return false;
        }
        let least = self.kept_bytes() as u64;
        let mut all = self.catch_ups.by_replica.iter();
        all.any(|(&replica, catch_up)| {
            let allowed_lag = catch_up
                .allowed_lag(raft.now(), self.catch_up_bytes)
                .max(least);
            catch_up.makes_progress(raft.now())
                && catch_up.lag(raft) > allowed_lag
                && !peers.is_sick(raft, replica)
        })
    }

    /// Updates the progress of the catch-ups, and ends those that are complete or stalled.
    pub(crate) fn tick(&mut self, raft: &RaftNode, peers: &Peers) {
        let (now, holds) = (raft.now(), self.holds_writes(raft, peers));
        self.catch_ups.update_budget(now, holds);
        let kept_bytes = self.kept_bytes() as u64;
        self.catch_ups.by_replica.retain(|&replica, catch_up| {
            let Some(progress) = raft.raft.prs().get(replica) else {
                return false;
            };
            if catch_up.matched != progress.matched {
                catch_up.matched = progress.matched;
                catch_up.progressed_at = now;
            }
            let lag = catch_up.lag(raft);
            if catch_up.matched >= catch_up.index {
                catch_up.installed.get_or_insert((now, lag));
            }
            let has_caught_up = catch_up.installed.is_some() && lag <= kept_bytes / 2;
            let is_within_limit = catch_up.makes_progress(now) && !peers.is_sick(raft, replica)
                || lag <= catch_up.limit(self.catch_up_bytes);
            let is_in_time = now.saturating_sub(catch_up.progressed_at) < catch_up.timeout();
            !has_caught_up && is_within_limit && is_in_time
        });
    }
}
