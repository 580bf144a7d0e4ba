//! The process's metrics of consensus, storage and cross-shard transactions. No decision depends on them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::NodeId;
use coordinator::Event;
use node::Turn;
use platform::Stopwatch;

use crate::Store;
use crate::cell::Cell;

/// The metrics since the process started.
pub static METRICS: Metrics = Metrics {
    fsync: Histogram::new(),
    tier_read: Histogram::new(),
    commit: Histogram::new(),
    snapshot: Histogram::new(),
    snapshot_failures: AtomicU64::new(0),
    elections: AtomicU64::new(0),
    leader_changes: AtomicU64::new(0),
    log_lines_dropped: AtomicU64::new(0),
    lock_wait: Histogram::new(),
    cross_shard: [const { AtomicU64::new(0) }; _],
};

/// The counters and histograms of the process. The only instance is [`METRICS`].
#[derive(Debug)]
pub struct Metrics {
    /// The durations of log syncs.
    pub fsync: Histogram,
    /// The durations of disk reads of tiered values.
    pub tier_read: Histogram,
    commit: Histogram,
    snapshot: Histogram,
    snapshot_failures: AtomicU64,
    elections: AtomicU64,
    leader_changes: AtomicU64,
    /// Lines that did not reach standard error or the log file.
    pub log_lines_dropped: AtomicU64,
    lock_wait: Histogram,
    /// Indexed by [`Counter`].
    cross_shard: [AtomicU64; Counter::WritePauses as usize + 1],
}

/// The counters of [`CrossShardStats`].
#[derive(Clone, Copy)]
enum Counter {
    Transactions,
    Commands,
    Conflicts,
    LockWaits,
    LockWaitMicros,
    Recoveries,
    WritePauses,
}

impl Counter {
    fn add(self, count: u64) {
        METRICS.cross_shard[self as usize].fetch_add(count, Ordering::Relaxed);
    }

    fn read(self) -> u64 {
        METRICS.cross_shard[self as usize].load(Ordering::Relaxed)
    }
}

/// This node's part in transactions across shards. Each value can be summed over the nodes.
#[derive(Clone, Copy, Debug)]
pub struct CrossShardStats {
    /// The transactions on several shards that this node has completed, including read-only ones.
    pub transactions: u64,
    /// The commands in those transactions.
    pub commands: u64,
    /// The attempts that ended in a conflict.
    pub conflicts: u64,
    /// How often this node's clients have waited for locks.
    pub lock_waits: u64,
    /// The total duration of those waits.
    pub lock_wait_micros: u64,
    /// How often this node, as a shard's leader, has taken over a timed-out transaction to commit or abort it.
    pub recoveries: u64,
    /// How often an export or `KEYS` locked all shards.
    pub write_pauses: u64,
    /// The transactions that hold or await locks now, summed over the shards that this node leads.
    pub lock_holders: usize,
    /// The commit decisions that those shards still keep, because another shard of the transaction may not know them yet.
    pub decision_records: usize,
}

/// The time spent since startup on serial work, which more cores would not speed up.
#[derive(Clone, Copy, Debug)]
pub struct SerialTimes {
    /// The time in turns and jobs, summed over the shards. A shard runs one turn and one job at a time.
    pub turns: Duration,
    /// The time spent applying entries, in turns or on workers, summed over the shards. The shard's reads wait meanwhile.
    pub apply: Duration,
    /// The time spent on the connections to other nodes, which the first core serves.
    pub peers: Duration,
}

impl Store {
    /// The time that this node has spent on work that cannot be parallelized.
    pub fn serial_times(&self) -> SerialTimes {
        let sum = |of: fn(&Cell) -> &AtomicU64| {
            let nanos = self
                .all_cells()
                .map(|cell| of(cell).load(Ordering::Relaxed));
            Duration::from_nanos(nanos.sum())
        };
        let peers = self.traffic.peers.get();
        SerialTimes {
            turns: sum(|cell| &cell.turn_nanos),
            apply: sum(|cell| &cell.apply_nanos),
            peers: peers.map_or(Duration::ZERO, peer::Peers::busy_time),
        }
    }

    /// The metrics of cross-shard transactions, since startup or [`Store::reset_cross_shard_stats`].
    pub fn cross_shard_stats(&self) -> CrossShardStats {
        let (mut lock_holders, mut decision_records) = (0, 0);
        for (keyspace, status) in self.keyspace_metrics().zip(self.statuses()) {
            if status.led {
                lock_holders += keyspace.lock_holders;
                decision_records += keyspace.decision_records;
            }
        }
        CrossShardStats {
            transactions: Counter::Transactions.read(),
            commands: Counter::Commands.read(),
            conflicts: Counter::Conflicts.read(),
            lock_waits: Counter::LockWaits.read(),
            lock_wait_micros: Counter::LockWaitMicros.read(),
            recoveries: Counter::Recoveries.read(),
            write_pauses: Counter::WritePauses.read(),
            lock_holders,
            decision_records,
        }
    }

    /// Resets the counters of cross-shard transactions, for `CONFIG RESETSTAT`.
    pub fn reset_cross_shard_stats(&self) {
        for counter in &METRICS.cross_shard {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

pub(crate) fn note_event(event: Event) {
    match event {
        Event::Completed { shards: ..2, .. } => {}
        Event::Completed { commands, .. } => {
            Counter::Transactions.add(1);
            Counter::Commands.add(commands as u64);
        }
        Event::Conflict => Counter::Conflicts.add(1),
        Event::Recovered => Counter::Recoveries.add(1),
        Event::WritesPaused => Counter::WritePauses.add(1),
    }
}

/// A wait for locks that began at that instant. Its duration is recorded on drop.
pub(crate) struct LockWait(pub(crate) Instant);

impl Drop for LockWait {
    fn drop(&mut self) {
        let waited = self.0.elapsed();
        METRICS.lock_wait.observe(waited);
        Counter::LockWaits.add(1);
        Counter::LockWaitMicros.add(waited.as_micros() as u64);
    }
}

impl Metrics {
    /// All counters, each with its Prometheus name and description.
    pub fn counters(&self) -> [(&'static str, &'static str, &AtomicU64); 4] {
        [
            (
                "piccolo_elections_total",
                "New Raft terms that this node's replicas entered.",
                &self.elections,
            ),
            (
                "piccolo_leader_changes_total",
                "Changes of a shard's leader that this node saw.",
                &self.leader_changes,
            ),
            (
                "piccolo_snapshot_failures_total",
                "Snapshots that could not be written.",
                &self.snapshot_failures,
            ),
            (
                "piccolo_log_lines_dropped_total",
                "Log lines lost to a blocked or failing output.",
                &self.log_lines_dropped,
            ),
        ]
    }

    /// All histograms, each with its Prometheus name and description.
    pub fn histograms(&self) -> [(&'static str, &'static str, &Histogram); 5] {
        [
            (
                "piccolo_tiering_read_duration_seconds",
                "Time to read from a value segment.",
                &self.tier_read,
            ),
            (
                "piccolo_wal_fsync_duration_seconds",
                "Time to sync the write-ahead log.",
                &self.fsync,
            ),
            (
                "piccolo_commit_duration_seconds",
                "Time from proposal to commit at the leader, sampled.",
                &self.commit,
            ),
            (
                "piccolo_snapshot_duration_seconds",
                "Time to write a snapshot.",
                &self.snapshot,
            ),
            (
                "piccolo_lock_wait_duration_seconds",
                "Time that a command of this node's clients waited for a lock.",
                &self.lock_wait,
            ),
        ]
    }

    /// `took` is `None` if no snapshot had to be written.
    pub(crate) fn note_snapshot(
        &self,
        failure: Option<&crate::SnapshotFailure>,
        took: Option<Duration>,
    ) {
        match (failure, took) {
            (None, Some(took)) => self.snapshot.observe(took),
            (Some(crate::SnapshotFailure::Disk(_)), _) => increment(&self.snapshot_failures),
            _ => {}
        }
    }
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The upper bounds of the histogram buckets, in seconds.
const BOUNDS: [f64; 19] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0, 60.0, 300.0,
];

/// A histogram of durations, which any thread may update.
#[derive(Debug)]
pub struct Histogram {
    /// The last bucket counts the durations above all bounds.
    counts: [AtomicU64; BOUNDS.len() + 1],
    sum_nanos: AtomicU64,
}

impl Histogram {
    const fn new() -> Histogram {
        Histogram {
            counts: [const { AtomicU64::new(0) }; _],
            sum_nanos: AtomicU64::new(0),
        }
    }

    pub(crate) fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let outcome = work();
        self.observe(started.elapsed());
        outcome
    }

    fn observe(&self, time: Duration) {
        increment(&self.counts[BOUNDS.partition_point(|bound| *bound < time.as_secs_f64())]);
        self.sum_nanos
            .fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The upper bounds with their cumulative counts, the total count, and the sum. Times are in seconds.
    pub fn read(&self) -> (Vec<(f64, u64)>, u64, f64) {
        let mut total = 0;
        let cumulative = self.counts.each_ref().map(|count| {
            total += count.load(Ordering::Relaxed);
            total
        });
        let sum = self.sum_nanos.load(Ordering::Relaxed) as f64 / 1e9;
        (BOUNDS.into_iter().zip(cumulative).collect(), total, sum)
    }
}

/// Derives one shard's metrics from its state after each turn.
#[derive(Default)]
pub(crate) struct ShardObserver {
    term: u64,
    leader: Option<NodeId>,
    last_index: u64,
    /// One entry at a time is timed: its index, and the start of the turn that proposed it.
    timed: Option<(u64, Stopwatch)>,
}

impl ShardObserver {
    pub(crate) fn after_turn(&mut self, turn: &Turn, started: Stopwatch) {
        if let Some(leader) = turn.leader()
            && self
                .leader
                .replace(leader)
                .is_some_and(|before| before != leader)
        {
            increment(&METRICS.leader_changes);
        }
        let Some(shard) = turn.shard() else { return };
        if (1..shard.term()).contains(&std::mem::replace(&mut self.term, shard.term())) {
            increment(&METRICS.elections);
        }
        let has_appended =
            std::mem::replace(&mut self.last_index, shard.last_index()) < shard.last_index();
        self.timed = self
            .timed
            .or(has_appended.then_some((self.last_index, started)))
            .filter(|_| turn.leads());
        if let Some((_, proposed)) = self.timed.take_if(|(index, _)| *index <= shard.committed()) {
            METRICS.commit.observe(proposed.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_counts_cumulative() {
        let histogram = Histogram::new();
        for millis in [500, 501, 400_000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let (buckets, count, sum) = histogram.read();
        assert_eq!(buckets[10..13], [(0.25, 0), (0.5, 1), (1.0, 2)]);
        assert_eq!(
            (buckets.last(), count, sum),
            (Some(&(300.0, 2)), 3, 401.001)
        );
    }
}
