//! Decides when a node takes a snapshot on its own, and of which shard.
//!
//! There are four reasons:
//! - The log takes too much disk space.
//! - A restart would take too long to replay the log. The log holds commands, so its size says little about that: a script or a
//!   SUNIONSTORE of a few bytes can run for seconds. Replay repeats the work of apply, so the cost is the time that apply took, which the
//!   driver measures.
//! - With tiering, the last snapshot keeps value segments that the state no longer needs.
//! - With vector indexes, a restart would have to insert (*link*) into the search graphs all vectors that the last snapshot's graphs
//!   lack.
//!
//! Snapshots are local to a replica and change no state, so replicas need not agree on any of this.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use base::ShardId;
use wal::Pin;

use crate::tiering::Garbage;

/// A replay of all shards together that is shorter than this is not worth a snapshot.
const REPLAY_BUDGET: Duration = Duration::from_secs(1);
/// A snapshot must save this many times its own cost, which bounds the work that snapshots add to apply.
const PAYOFF: u32 = 4;
/// The estimated cost of an empty snapshot: creating and syncing the file.
const SNAPSHOT_BASE_COST: Duration = Duration::from_millis(10);
/// The estimated cost for each byte of the keyspace: 200 MB/s.
const SNAPSHOT_NANOS_PER_BYTE: u64 = 5;
/// The next snapshot is assumed to exceed the last one by at most its size divided by this.
const GROWTH: u64 = 4;
/// The number of segments that the log may reach however small the data is.
const LOG_SEGMENTS: u64 = 4;
/// The additional segments that the log may reach while the continuous backup lags.
const ARCHIVE_SEGMENTS: u64 = 16;
/// A log that has begun no segment for this long counts as slow. It can be kept short without frequent snapshots.
const SLOW_AFTER: Duration = Duration::from_secs(60);
/// A log that has begun no segment for this long counts as quiet. On a node with cold values, a quiet log is kept shorter, to speed up a
/// restart.
const QUIET_AFTER: Duration = Duration::from_secs(3);
/// Snapshots stay urgent for this long after the log last grew by more than one segment per [`QUIET_AFTER`].
const FAST_FOR: Duration = Duration::from_secs(10);
/// The goal for a node with cold values: its snapshots and log together, which a restart must read, stay below the size of the cold
/// values divided by this.
const RESTART_DIVISOR: u64 = 8;

/// The sizes and growth rates from which the node decides that a snapshot is due.
#[derive(Debug)]
pub struct SnapshotPolicy {
    every_bytes: Option<u64>,
    segment_size_bytes: u64,
    /// The size of each shard's newest snapshot.
    sizes: BTreeMap<ShardId, u64>,
    /// The size of the log when it was last noted, and when it last grew.
    log_bytes: u64,
    grown_at: Duration,
    /// The log's size after it last shrank, which is about how much it grew during a snapshot.
    left_bytes: u64,
    fast_until: Duration,
    is_fast: bool,
    is_slow: bool,
    is_quiet: bool,
    /// The size of the node's values on disk.
    cold_bytes: u64,
    /// The last time at which there was no *garbage*, or a snapshot was started to free it. Garbage is the value segments that only a
    /// snapshot file still refers to.
    collected_at: Duration,
}

/// The replay time that a snapshot of one replica would save, and the size that determines its cost.
#[derive(Clone, Copy, Debug)]
pub struct ReplayCost {
    /// The replica's shard.
    pub shard: ShardId,
    /// The time spent applying the entries after the replica's newest snapshot.
    pub replay: Duration,
    /// The size of the replica's keyspace.
    pub memory_bytes: u64,
}

impl ReplayCost {
    fn pays_for_snapshot(&self) -> bool {
        self.replay >= PAYOFF * snapshot_cost(self.memory_bytes)
    }
}

fn snapshot_cost(memory_bytes: u64) -> Duration {
    SNAPSHOT_BASE_COST + Duration::from_nanos(memory_bytes.saturating_mul(SNAPSHOT_NANOS_PER_BYTE))
}

/// Whether a snapshot is worth taking to save the graphs of vector indexes. `unsaved` is the time spent linking vectors since the last
/// snapshot, which a restart would have to spend again. The threshold is lower once no vector has been linked for a while (`paused`).
pub(crate) fn is_due_by_graphs(unsaved: Duration, paused: Duration, memory_bytes: u64) -> bool {
    let cost = snapshot_cost(memory_bytes).max(REPLAY_BUDGET / PAYOFF);
    unsaved
        >= if paused >= QUIET_AFTER {
            cost
        } else {
            PAYOFF * cost
        }
}

impl SnapshotPolicy {
    /// The log may grow to `every_bytes`. Without that it may grow to four segments or to the size of the newest snapshots
    /// of all shards, whichever is more, so that at most half of the bytes written are snapshots. A slow log gets one
    /// segment instead of four.
    pub fn new(every_bytes: Option<u64>, segment_size_bytes: u64) -> SnapshotPolicy {
        SnapshotPolicy {
            every_bytes,
            segment_size_bytes,
            sizes: BTreeMap::new(),
            log_bytes: 0,
            grown_at: Duration::ZERO,
            left_bytes: 0,
            fast_until: Duration::ZERO,
            is_fast: false,
            is_slow: false,
            is_quiet: false,
            cold_bytes: 0,
            collected_at: Duration::ZERO,
        }
    }

    /// Records the size of a shard's newest snapshot.
    pub fn note_snapshot(&mut self, shard: ShardId, bytes: u64) {
        self.sizes.insert(shard, bytes);
    }

    /// Records the size of the segments in use.
    pub(crate) fn note_log(&mut self, bytes: u64, now: Duration) {
        let before = std::mem::replace(&mut self.log_bytes, bytes);
        let is_fast = match bytes.cmp(&before) {
            Ordering::Greater => {
                let segments = (bytes - before).div_ceil(self.segment_size_bytes) as u32;
                now < std::mem::replace(&mut self.grown_at, now) + QUIET_AFTER * segments
            }
            // The log can shrink and still be growing fast, if a snapshot has freed more segments than were added meanwhile.
            Ordering::Less => {
                self.left_bytes = bytes;
                self.is_fast && bytes > self.segment_size_bytes
            }
            Ordering::Equal => false,
        };
        if is_fast {
            self.fast_until = now + FAST_FOR;
        }
        self.is_fast = now < self.fast_until;
        self.is_slow = now >= self.grown_at + SLOW_AFTER;
        self.is_quiet = now >= self.grown_at + QUIET_AFTER;
    }

    /// Records the size of the values on disk.
    pub(crate) fn note_cold(&mut self, bytes: u64) {
        self.cold_bytes = bytes;
    }

    /// The shard whose snapshot frees the most bytes of value segments, if that is worth the snapshot's size. The threshold is lower once
    /// garbage has existed for a long time.
    pub(crate) fn due_by_garbage(
        &mut self,
        mut shards: Vec<(Garbage, ReplayCost)>,
        now: Duration,
    ) -> Option<ShardId> {
        let total: u64 = shards.iter().map(|(garbage, _)| garbage.bytes).sum();
        let is_old = now >= self.collected_at + SLOW_AFTER;
        shards.retain(|(garbage, cost)| {
            garbage.is_urgent
                || total >= self.cold_bytes / 8 && garbage.bytes >= cost.memory_bytes / 2
                || is_old && garbage.bytes >= cost.memory_bytes / 16
        });
        let due = shards.iter().max_by_key(|(garbage, _)| garbage.bytes);
        if total == 0 || due.is_some() {
            self.collected_at = now;
        }
        due.map(|(_, cost)| cost.shard)
    }

    /// Forgets the sizes of the shards that have no snapshot any more, and returns whether there were any.
    pub(crate) fn retain(&mut self, has_snapshot: impl Fn(ShardId) -> bool) -> bool {
        let gone = self.sizes.extract_if(.., |shard, _| !has_snapshot(*shard));
        gone.count() > 0
    }

    /// The disk space that the log must leave free for the next snapshot of any shard.
    pub fn reserve_bytes(&self) -> u64 {
        let largest = self.sizes.values().copied().max().unwrap_or(0);
        largest + largest / GROWTH
    }

    /// The shard that pins the oldest segment, if the log should be compacted.
    pub fn due_by_size(&self, pin: Option<Pin>, is_disk_full: bool) -> Option<ShardId> {
        // If a snapshot already covers the pinning entries, they are kept for a replica that is catching up, and another snapshot would
        // not help.
        let pin = pin.filter(|pin| !pin.has_snapshot)?;
        let segments = if self.is_slow { 1 } else { LOG_SEGMENTS };
        let most = self
            .log_bytes_max(segments)
            .min(self.log_bytes_for_restart());
        (pin.log_bytes > most || is_disk_full).then_some(pin.shard)
    }

    /// Whether the log is too long to keep entries that only the continuous backup needs.
    pub fn is_too_long_for_archive(&self, pin: &Pin) -> bool {
        let usual = self.log_bytes_max(LOG_SEGMENTS);
        pin.log_bytes > usual.saturating_add(ARCHIVE_SEGMENTS * self.segment_size_bytes)
    }

    /// Whether snapshots are urgent: the log grows fast, and must stay short to meet the goal in `RESTART_DIVISOR`.
    pub(crate) fn is_pressing(&self) -> bool {
        // `allowance` is the log size that meets the goal. If the snapshots alone exceed the goal, hurrying does not help.
        let allowance = (self.cold_bytes / RESTART_DIVISOR).checked_sub(self.sizes.values().sum());
        self.is_fast
            && self.every_bytes.is_none()
            && allowance.is_some_and(|it| it > 0 && it < 2 * self.log_bytes_max(LOG_SEGMENTS))
    }

    /// The log size that keeps a restart short. Where most data is cold, snapshots are cheap and the log is most of what a restart reads.
    fn log_bytes_for_restart(&self) -> u64 {
        let snapshots: u64 = self.sizes.values().sum();
        if self.every_bytes.is_some() || self.cold_bytes <= snapshots {
            return u64::MAX;
        }
        let least = if self.is_quiet || self.is_pressing() {
            snapshots / u64::from(PAYOFF)
        } else {
            snapshots
        };
        (self.cold_bytes / RESTART_DIVISOR)
            .saturating_sub(snapshots + self.left_bytes)
            .max(least + self.segment_size_bytes)
    }

    fn log_bytes_max(&self, segments: u64) -> u64 {
        let by_data = || (segments * self.segment_size_bytes).max(self.sizes.values().sum());
        // Allow one more segment: the one being written cannot be removed anyway.
        (self.every_bytes.unwrap_or_else(by_data)).saturating_add(self.segment_size_bytes)
    }

    /// The shard whose snapshot shortens a restart most, if one is worth it. Shards are replayed one after the other, so their replay
    /// times are added up and compared with `REPLAY_BUDGET`. A shard whose snapshot would cost too much is left out of that sum.
    pub fn due_by_replay(costs: impl Iterator<Item = ReplayCost>) -> Option<ShardId> {
        let mut avoidable = Duration::ZERO;
        let worst = costs
            .filter(ReplayCost::pays_for_snapshot)
            .inspect(|cost| avoidable += cost.replay)
            .max_by_key(|cost| cost.replay)?;
        (avoidable >= REPLAY_BUDGET).then_some(worst.shard)
    }
}

#[cfg(test)]
mod tests {
    use base::ReplicaId;

    use super::*;

    fn is_due(policy: &SnapshotPolicy, log_bytes: u64) -> bool {
        let pin = Pin {
            shard: ShardId(0),
            replica: ReplicaId(1),
            index: 1,
            has_snapshot: false,
            log_bytes,
        };
        policy.due_by_size(Some(pin), false).is_some()
    }

    /// Each shard is its replay in milliseconds and its memory in MB.
    fn due(shards: &[(u64, u64)]) -> Option<u32> {
        let costs = (0..).zip(shards).map(|(shard, (millis, mb))| ReplayCost {
            shard: ShardId(shard),
            replay: Duration::from_millis(*millis),
            memory_bytes: mb * 1_000_000,
        });
        SnapshotPolicy::due_by_replay(costs).map(|shard| shard.0)
    }

    #[test]
    fn the_data_decides_where_no_size_is_set() {
        let mut policy = SnapshotPolicy::new(None, 64);
        assert!(!is_due(&policy, 320));
        assert!(is_due(&policy, 321));
        policy.note_snapshot(ShardId(0), 1000);
        assert!(!is_due(&policy, 1064));
        assert!(is_due(&policy, 1065));
    }

    #[test]
    fn a_slow_log_is_compacted_earlier_unless_the_data_is_larger() {
        let mut policy = SnapshotPolicy::new(None, 64);
        for (bytes, seconds, expected) in [
            (128, 0, false),
            (128, 60, false),
            (256, 100, false),
            (256, 159, false),
            (256, 160, true),
            (192, 161, true),
        ] {
            policy.note_log(bytes, Duration::from_secs(seconds));
            assert_eq!(is_due(&policy, bytes), expected, "at {seconds} s");
        }
        policy.note_snapshot(ShardId(0), 128);
        assert!(!is_due(&policy, 192));
    }

    #[test]
    fn a_snapshot_is_due_earlier_by_what_the_log_grew_during_the_last() {
        let mut policy = SnapshotPolicy::new(None, 64);
        policy.note_snapshot(ShardId(0), 10);
        policy.note_cold(2400);
        for (left, most) in [(0, 290), (64, 226), (128, 162)] {
            for bytes in [1000, left] {
                policy.note_log(bytes, Duration::ZERO);
            }
            assert!(!is_due(&policy, most) && is_due(&policy, most + 1));
        }
    }

    #[test]
    fn snapshots_hurry_for_as_long_as_the_log_grows_fast() {
        let mut policy = SnapshotPolicy::new(None, 64);
        policy.note_snapshot(ShardId(0), 100);
        policy.note_cold(2400);
        let looks = [
            (10, 64),
            (14, 128),
            (15, 192),
            (24, 128),
            (33, 64),
            (34, 64),
        ];
        let pressing = looks.map(|(seconds, bytes)| {
            policy.note_log(bytes, Duration::from_secs(seconds));
            policy.is_pressing()
        });
        assert_eq!(pressing, [false, false, true, true, true, false]);
    }

    #[test]
    fn cold_values_shorten_the_log_without_thrashing() {
        let mut policy = SnapshotPolicy::new(None, 64);
        policy.note_snapshot(ShardId(0), 100);
        for (cold, seconds, most) in [(100, 0, 320), (2400, 0, 200), (600, 0, 164), (600, 3, 89)] {
            policy.note_cold(cold);
            policy.note_log(0, Duration::from_secs(seconds));
            assert!(
                !is_due(&policy, most) && is_due(&policy, most + 1),
                "{cold} at {seconds} s"
            );
        }
    }

    #[test]
    fn garbage_must_be_worth_a_snapshot() {
        let mut policy = SnapshotPolicy::new(None, 64);
        let cost = ReplayCost {
            shard: ShardId(0),
            replay: Duration::ZERO,
            memory_bytes: 1600,
        };
        for (bytes, is_urgent, seconds, expected) in [
            (799, false, 0, false),
            (800, false, 0, true),
            (1, true, 0, true),
            (99, false, 60, false),
            (100, false, 60, true),
            (100, false, 119, false),
        ] {
            let shards = vec![(Garbage { bytes, is_urgent }, cost)];
            let due = policy.due_by_garbage(shards, Duration::from_secs(seconds));
            assert_eq!(due.is_some(), expected, "{bytes} at {seconds} s");
        }
    }

    #[test]
    fn a_set_size_decides_alone() {
        let mut policy = SnapshotPolicy::new(Some(100), 64);
        policy.note_snapshot(ShardId(0), 1_000_000);
        assert!(!is_due(&policy, 164));
        assert!(is_due(&policy, 165));
    }

    #[test]
    fn shards_share_the_replay_budget() {
        assert_eq!(due(&[(800, 1)]), None);
        assert_eq!(due(&[(1200, 1)]), Some(0));
        assert_eq!(due(&[(300, 1), (500, 1), (300, 1)]), Some(1));
    }

    #[test]
    fn a_snapshot_must_save_more_than_it_costs() {
        assert_eq!(due(&[(12_000, 1000)]), None);
        assert_eq!(due(&[(21_000, 1000)]), Some(0));
        assert_eq!(due(&[(12_000, 1000), (100, 1)]), None);
        assert_eq!(due(&[(12_000, 1000), (1200, 1)]), Some(1));
    }
}
