//! How much of the log is kept, and for whom: replicas that are being filled by a snapshot, under lasting load.
//!
//! Who is filled goes on from the snapshot with the entries that came after it; they must still be there then. A
//! log that is only ever cut to a size would lose them to a load that writes faster than the snapshot travels, and
//! the next snapshot would meet the same fate. So:
//!
//! 1. From the first piece that was sent on ([`Shard::note_sent`]), nothing after the snapshot goes from the disk, until
//!    the replica has caught up. In memory there is only what serves those that lag a bit; the rest is read back
//!    ([`super::stored`]).
//! 2. What is kept may grow to the limit, or to the size of the snapshot if that is more: so whoever receives faster than
//!    is written gets there. A quarter of what is left of it may be used at once, the rest as the snapshot travels. Beyond that writes
//!    wait ([`Shard::holds_writes`]), so they go on at the pace of the transfer rather than stop.
//! 3. Once the replica goes on from the snapshot, the distance must shrink, to nothing in the time that
//!    the snapshot took: whatever the load, it catches up, as long as it gets on at all.
//! 4. Nobody waits for one that gets nowhere, or whose node is sick. It is let go after a while, or once the limit is reached, and all are when the
//!    disk is full. It is offered a newer snapshot when it is back.
//! 5. One that does get on, but slowly, may not hold up the others for as long as it likes: a minute of waiting,
//!    and in the long run a tenth of the time. When that is spent all are let go, until half of it has come
//!    back; so replicas that are too slow for the load are offered one
//!    snapshot after the other, and catch up when the load lets them.

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;
use wal::Body;

use super::{Shard, is_sole_voter};
use crate::effects::Effects;
use crate::log_store;

/// So long nothing may move before a replica is let go.
const STALLED: Duration = Duration::from_secs(15);
/// So long writes wait for one that does not move; unless it has the whole snapshot, and loads it.
const MOVES: Duration = Duration::from_secs(1);
/// After so long at least a replica that goes on from its snapshot has the pace of all writes.
const CATCHES_UP: Duration = Duration::from_secs(30);

/// So long writes may wait, less what was forgiven.
const HELD_MOST: Duration = Duration::from_secs(60);
/// In so many seconds during which writes do not wait, one is forgiven.
const FORGIVING: u32 = 10;
/// A look that comes later than this says nothing about the time before it.
const LOOK_MOST: Duration = Duration::from_secs(1);

/// A leader keeps at most so much of the log in memory for followers that lag behind.
const KEPT_BYTES: usize = 16 << 20;
/// The disk is told to let go of entries when that is worth a record.
const PURGE_BYTES: u64 = 16 << 20;

/// See the module.
#[derive(Default)]
pub(super) struct Filling {
    by_replica: BTreeMap<u64, Filled>,
    /// How long writes were made to wait, less what was forgiven, as of the last look.
    held: Duration,
    /// That was too long, and not enough of it is forgiven.
    is_spent: bool,
    looked: Duration,
}

#[derive(Clone, Copy)]
struct Filled {
    /// The last entry of the snapshot that it is sent.
    index: u64,
    /// So many bytes of the snapshot were sent, of so many.
    sent: (u64, u64),
    /// The last entry that it has.
    matched: u64,
    began: Duration,
    /// The size of the log after the snapshot at that time.
    behind_at_first: u64,
    /// When one of these last changed.
    moved: Duration,
    /// Since when it goes on from the snapshot, and how far behind it was then.
    goes_on: Option<(Duration, u64)>,
}

impl Filled {
    /// The last entry that it does not need any more.
    fn has(&self) -> u64 {
        self.index.max(self.matched)
    }

    /// How much may be kept for it at the most, where that is the limit for all.
    fn limit(&self, limit: usize) -> u64 {
        self.sent.1.max(limit as u64)
    }

    /// How far behind it may be.
    fn room(&self, now: Duration, limit: usize) -> u64 {
        match self.goes_on {
            None => {
                let (used, limit) = (self.behind_at_first, self.limit(limit));
                // Writes must not stop if the log had reached the limit before the transfer.
                let quarter = limit.saturating_sub(used).max(limit / 4) / 4;
                let (sent, length) = (self.sent.0 as f64, self.sent.1.max(1) as f64);
                used + quarter + (3.0 * quarter as f64 * (sent / length).min(1.0)) as u64
            }
            Some((since, behind)) => {
                let most = CATCHES_UP.max(since.saturating_sub(self.began));
                let left = most.saturating_sub(now.saturating_sub(since));
                (behind as f64 * left.as_secs_f64() / most.as_secs_f64()) as u64
            }
        }
    }

    /// Whether writes may wait for it.
    fn moves(&self, now: Duration) -> bool {
        let loads = self.goes_on.is_none() && self.sent.0 >= self.sent.1;
        loads || now.saturating_sub(self.moved) < MOVES
    }

    /// A snapshot that is complete over there may take as long to be loaded as it took on its way.
    fn patience(&self) -> Duration {
        match self.sent.0 >= self.sent.1 {
            true => STALLED.max(self.moved.saturating_sub(self.began)),
            false => STALLED,
        }
    }
}

impl Filling {
    /// The last entry that no replica needs any more, if any of them needs some.
    pub(super) fn unneeded(&self) -> Option<u64> {
        let all = self.by_replica.values();
        all.map(Filled::has).min()
    }

    pub(super) fn clear(&mut self) {
        self.by_replica.clear();
    }

    /// Counts the time since the last look. Whoever holds up the others for too long is let go.
    fn look(&mut self, now: Duration, holds: bool) {
        let since = now.saturating_sub(self.looked);
        self.looked = now;
        if holds {
            self.held += since.min(LOOK_MOST);
        } else {
            self.held = self.held.saturating_sub(since / FORGIVING);
        }
        if self.held >= HELD_MOST {
            self.is_spent = true;
            self.clear();
        } else if self.held <= HELD_MOST / 2 {
            self.is_spent = false;
        }
    }
}

impl Shard {
    /// So much of the log may be kept on the disk while a follower is sent a snapshot, unless told otherwise: it goes on
    /// with the entries that come after it.
    pub const CATCH_UP_BYTES: usize = 1 << 30;

    /// Sets how much of the log may be kept for replicas that are being filled: [`Shard::CATCH_UP_BYTES`] unless
    /// told otherwise.
    pub fn set_catch_up_bytes(&mut self, bytes: usize) {
        self.catch_up_bytes = bytes;
        let span_bytes = self.kept_bytes() as u64 / 16;
        self.raft.mut_store().set_span_bytes(span_bytes);
    }

    /// What is kept in memory for followers that lag behind a bit.
    fn kept_bytes(&self) -> usize {
        KEPT_BYTES.min(self.catch_up_bytes / 4)
    }

    /// Leaves entries to the disk, but for some that followers who lag behind a bit will ask for.
    pub(super) fn compact(&mut self) {
        let log = self.raft.store();
        let is_alone = is_sole_voter(log.membership(), self.config.replica)
            && log.membership().members().len() == 1;
        // The newest entries stay everywhere, as a new leader is likely to send them.
        let newest = if is_alone { 0 } else { self.kept_bytes() / 16 };
        let mut bytes = log.bytes();
        if bytes <= newest {
            return;
        }
        let replicas = log.membership().members().iter();
        let matched = replicas.map(|member| self.matched(member.replica.0));
        let unwanted = match self.is_leader() && !is_alone {
            true => matched.min().unwrap_or(0),
            false => u64::MAX,
        };
        let mut upto = log.stored();
        while upto < self.applied_and_persisted()
            && (bytes > self.kept_bytes() || bytes > newest && upto < unwanted)
            && let Some(entry) = log.get(upto + 1)
        {
            bytes -= log_store::size_of(entry);
            upto += 1;
        }
        self.raft.mut_store().compact(upto);
    }

    /// Has the disk let go of what the newest snapshot holds and nobody needs.
    pub(super) fn purge(&mut self, effects: &mut Effects) {
        let log = self.raft.store();
        let snapshot = log.snapshot_offer().map_or(0, |snapshot| snapshot.index);
        let snapshot = snapshot.min(self.applied_and_persisted());
        if snapshot <= log.purged() || self.is_installing() {
            return;
        }
        let (snapshot, log) = (self.purgeable(snapshot), self.raft.store());
        let archived = self.archived.filter(|_| !self.disks.is_full);
        let needed = [self.filling.unneeded(), self.least_read_back(), archived];
        let index = needed.into_iter().flatten().fold(snapshot, u64::min);
        let outline = log.outline();
        let freed = || outline.bytes_after(log.purged()) - outline.bytes_after(index);
        if index <= log.purged() || (index < snapshot && freed() < PURGE_BYTES) {
            return;
        }
        self.record(Body::Purge { index }, effects);
        effects.mark = Some(self.handed_out);
        effects.purged = Some((self.config.replica, index));
        self.raft.mut_store().purge(index);
    }

    /// So many bytes of a snapshot of this replica were sent to a node, of so many.
    pub fn note_sent(&mut self, now: Duration, to: NodeId, index: u64, sent: (u64, u64)) {
        self.now = now;
        let member = self.membership().of_node(to).copied();
        let Some(replica) = member.map(|member| member.replica) else {
            return;
        };
        // From a snapshot that the log does not follow it cannot go on.
        let can_go_on = replica != self.config.replica && index >= self.raft.store().base();
        if !self.is_leader() || self.filling.is_spent || self.disks.is_full || !can_go_on {
            return;
        }
        let matched = self.matched(replica.0);
        if matched >= index {
            return;
        }
        let fresh = Filled {
            index,
            sent: (0, sent.1),
            matched,
            began: now,
            behind_at_first: self.raft.store().outline().bytes_after(index),
            moved: now,
            goes_on: None,
        };
        let filled = self.filling.by_replica.entry(replica.0);
        let filled = filled
            // It may have been offered a newer one.
            .and_modify(|filled| {
                if filled.index != index {
                    *filled = fresh;
                }
            })
            .or_insert(fresh);
        if filled.sent != sent {
            filled.sent = sent;
            filled.moved = now;
        }
    }

    /// Whether writes should wait, as the log would outgrow what is kept for those that are being filled.
    pub fn holds_writes(&self) -> bool {
        if self.filling.by_replica.is_empty() || !self.is_leader() {
            return false;
        }
        let least = self.kept_bytes() as u64;
        let mut all = self.filling.by_replica.iter();
        all.any(|(&replica, filled)| {
            let room = filled.room(self.now, self.catch_up_bytes).max(least);
            filled.moves(self.now) && self.behind(filled) > room && !self.is_sick(replica)
        })
    }

    /// What a replica is yet to be sent when it has its snapshot, in bytes.
    fn behind(&self, filled: &Filled) -> u64 {
        self.raft.store().outline().bytes_after(filled.has())
    }

    /// What the entries in memory take.
    pub fn log_bytes(&self) -> usize {
        self.raft.store().bytes()
    }

    pub(super) fn matched(&self, replica: u64) -> u64 {
        let progress = self.raft.raft.prs().get(replica);
        progress.map_or(0, |progress| progress.matched)
    }

    /// Looks how those get on that are being filled.
    pub(super) fn watch_filling(&mut self) {
        let (now, holds) = (self.now, self.holds_writes());
        self.filling.look(now, holds);
        let mut filling = std::mem::take(&mut self.filling);
        filling.by_replica.retain(|&replica, filled| {
            let Some(progress) = self.raft.raft.prs().get(replica) else {
                return false;
            };
            if filled.matched != progress.matched {
                filled.matched = progress.matched;
                filled.moved = now;
            }
            let behind = self.behind(filled);
            if filled.matched >= filled.index {
                filled.goes_on.get_or_insert((now, behind));
            }
            let has_caught_up = filled.goes_on.is_some() && behind <= self.kept_bytes() as u64 / 2;
            let has_room = filled.moves(now) && !self.is_sick(replica)
                || behind <= filled.limit(self.catch_up_bytes);
            let is_patient = now.saturating_sub(filled.moved) < filled.patience();
            !has_caught_up && has_room && is_patient
        });
        self.filling = filling;
    }
}
