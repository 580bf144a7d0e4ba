//! Turns a node's measurements into delays, and decides whether they are much longer than those of its peers.
//!
//! Time is counted in sampling *periods* of a fifth of the election timeout, and at least 100 ms. A *slow* node gives up its leaderships.
//! A *sick* node is slower still, and also fails its readiness probes.

use std::collections::VecDeque;
use std::time::Duration;

use cluster_map::{Resource, Slowness};

use super::Health;
use crate::log::DiskDelay;

const PERIOD_MIN: Duration = Duration::from_millis(100);
/// The length of the sliding window. A node is judged by the delay that at least two thirds of the window's periods have reached.
const WINDOW_PERIODS: usize = 30;
/// The most periods that one measurement can fill, so that a single pause cannot make a node slow.
const GAP_PERIODS: u32 = 5;
/// A node is slow if its delay exceeds `FACTOR` times its peers' delay plus a quarter of a period. It is sick if the delay exceeds
/// `FACTOR` times theirs plus a whole period.
const FACTOR: u32 = 4;
/// A disk operation that has run for this many periods counts as a lasting delay at once, without filling the window first.
const HUNG_PERIODS: u32 = 10;
/// After a disk operation has run for this many periods, the node is sick regardless of its peers.
const DEAD_PERIODS: u32 = 100;
/// The *probation*: the number of healthy periods after which a node stops counting as slow or sick.
const PROBATION_PERIODS: u32 = 20;
/// Each relapse within this time doubles the probation of a slow node, at most [`DOUBLINGS_MAX`] times.
const RELAPSE: Duration = Duration::from_mins(5);
const DOUBLINGS_MAX: u32 = 7;
/// The throughput that every healthy link is assumed to carry.
const LINK_BYTES_PER_SECOND: f64 = 4e6;
/// The bytes that are assumed to be queued in the socket buffers when a link is saturated. Pings wait behind them.
const BUFFERED_BYTES: f64 = 16e6;

/// The driver's measurements of this node, taken at each tick.
#[derive(Clone, Debug, Default)]
pub struct Vitals {
    /// The current latency of writing and syncing the log.
    pub disk: DiskDelay,
    /// The longest that an otherwise idle thread has overslept since the last tick. The node's own load hardly affects it.
    pub scheduling_delay: Duration,
    /// How late this tick is, for any reason.
    pub tick_delay: Duration,
    /// The recent CPU use of the process, in thousandths of a core.
    pub cpu_used: u32,
    /// The CPU that the process may use, in thousandths of a core.
    pub cpu_limit: u32,
    /// The last round trip to each connected peer.
    pub round_trips: Vec<Duration>,
    /// The bytes sent to peers and received from them since the last tick.
    pub peer_bytes: u64,
    /// Whether any shard that this node leads refuses writes that add data, for lack of memory.
    pub refuses_for_memory: bool,
}

/// The other voters of one shard, each with its health record if that is recent.
pub(super) type OtherVoters<'h> = Vec<Option<&'h Health>>;

/// The recent delays of one resource (CPU, disk or network), and until when they make this node slow or sick.
#[derive(Debug, Default)]
struct Gauge {
    /// For each period, the delay and the part of it that load does not explain.
    samples: VecDeque<(Duration, Duration)>,
    /// The unexplained delay that two thirds of the window have reached.
    lasting: Duration,
    slow_until: Duration,
    sick_until: Duration,
    relapses: u32,
}

impl Gauge {
    fn record(&mut self, periods: u32, delay: Duration, allowance: Duration) {
        let sample = (delay, delay.saturating_sub(allowance));
        self.samples
            .extend(std::iter::repeat_n(sample, periods as usize));
        self.samples
            .drain(..self.samples.len().saturating_sub(WINDOW_PERIODS));
        self.lasting = self.nth_longest(WINDOW_PERIODS * 2 / 3, |it| it.1);
    }

    fn nth_longest(&self, n: usize, part: fn(&(Duration, Duration)) -> Duration) -> Duration {
        let mut delays = Vec::from_iter(self.samples.iter().map(part));
        delays
            .len()
            .checked_sub(n)
            .map_or(Duration::ZERO, |at| *delays.select_nth_unstable(at).1)
    }

    fn latest(&self) -> (Duration, Duration) {
        self.samples.back().copied().unwrap_or_default()
    }

    /// The delay that peers compare theirs with. It is a high estimate, and `lasting` is a low one, so a node does not wrongly judge
    /// itself slower than its peers.
    fn reported(&self) -> Duration {
        self.nth_longest(WINDOW_PERIODS / 3, |it| it.0)
            .max(self.latest().0)
    }
}

#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) period: Duration,
    sampled_at: Duration,
    /// Indexed by [`Resource`].
    gauges: [Gauge; 3],
    /// The moving average of the traffic with peers.
    bytes_per_second: f64,
    /// The highest throughput at which round trips were still short. Above it, long round trips are blamed on full socket buffers, not
    /// on a slow network.
    proven_bytes_per_second: f64,
    /// The longest recent tick delay, decaying with each period.
    tick_delay: Duration,
    /// The shortest round trip to a majority since the start. A node that was always far away is not sick.
    nearest: Duration,
    is_disk_dead: bool,
    vitals: Vitals,
}

impl Monitor {
    pub(super) fn new(election: Duration, now: Duration) -> Monitor {
        Monitor {
            period: PERIOD_MIN.max(election / 5),
            sampled_at: now,
            gauges: Default::default(),
            bytes_per_second: 0.0,
            proven_bytes_per_second: LINK_BYTES_PER_SECOND,
            tick_delay: Duration::ZERO,
            nearest: Duration::MAX,
            is_disk_dead: false,
            vitals: Vitals::default(),
        }
    }

    /// Records the measurements of this node, in a cluster of `members` nodes. Returns whether a new period has begun.
    pub(super) fn record(&mut self, now: Duration, mut vitals: Vitals, members: usize) -> bool {
        vitals.peer_bytes += self.vitals.peer_bytes;
        vitals.scheduling_delay = vitals.scheduling_delay.max(self.vitals.scheduling_delay);
        self.tick_delay = self.tick_delay.max(vitals.tick_delay);
        self.vitals = vitals;
        let elapsed = now
            .saturating_sub(self.sampled_at)
            .div_duration_f64(self.period)
            .round() as u32;
        if elapsed == 0 {
            return false;
        }
        self.sampled_at += self.period * elapsed;
        let (periods, vitals) = (elapsed.min(GAP_PERIODS), &mut self.vitals);
        let [cpu, disk, network] = &mut self.gauges;

        cpu.record(
            periods,
            std::mem::take(&mut vitals.scheduling_delay),
            Duration::ZERO,
        );

        // Require two measurements in a row: after the whole process was paused, a healthy operation looks hung in the first one.
        let before = disk.latest().1;
        disk.record(periods, vitals.disk.time, vitals.disk.allowance);
        let hung = before.min(disk.latest().1) * u32::from(vitals.disk.is_unfinished);
        if hung >= self.period * HUNG_PERIODS {
            disk.lasting = disk.lasting.max(hung);
        }
        self.is_disk_dead = hung >= self.period * DEAD_PERIODS && vitals.disk.allowance.is_zero();

        let rate =
            std::mem::take(&mut vitals.peer_bytes) as f64 / (self.period * elapsed).as_secs_f64();
        // The average rises fast and falls slowly, so that a burst of traffic is known, and excuses its long round trips, before they
        // make the node count as slow.
        let inertia = if rate > self.bytes_per_second {
            3.0
        } else {
            10.0
        };
        self.bytes_per_second += (rate - self.bytes_per_second) / inertia;
        if network.nth_longest(3, |it| it.0) / FACTOR
            <= self.nearest.saturating_add(self.period / 16)
        {
            self.proven_bytes_per_second = self.proven_bytes_per_second.max(self.bytes_per_second);
        }
        let mut allowance = 4 * self.tick_delay;
        self.tick_delay = self.tick_delay * 9 / 10;
        if self.bytes_per_second > self.proven_bytes_per_second && now >= network.slow_until {
            allowance += Duration::from_secs_f64(BUFFERED_BYTES / self.bytes_per_second);
        }
        vitals.round_trips.sort_unstable();
        let round_trip = (members / 2)
            .checked_sub(1)
            .and_then(|at| vitals.round_trips.get(at).copied());
        self.nearest = self.nearest.min(round_trip.unwrap_or(Duration::MAX));
        network.record(periods, round_trip.unwrap_or_default(), allowance);
        true
    }

    /// Whether the node needs the records of its peers to know if it is slow.
    pub(super) fn is_in_doubt(&self) -> bool {
        let is_long = |it: &Gauge| it.nth_longest(WINDOW_PERIODS / 4, |it| it.1) > self.period / 4;
        self.gauges.iter().any(is_long)
    }

    /// Whether one delay is much longer than another.
    pub(super) fn exceeds(&self, delay: Duration, other: Duration) -> bool {
        delay > other * FACTOR + self.period / 4
    }

    /// Decides whether this node is slow or sick, by comparing it with the other voters of its shards, which process the same writes.
    pub(super) fn judge(&mut self, now: Duration, shards: &[OtherVoters<'_>]) {
        for (resource, gauge) in Resource::ALL.into_iter().zip(&mut self.gauges) {
            let (delay, cpu_used) = (gauge.lasting, self.vitals.cpu_used);
            let is_worse = |margin: Duration, was_worse: bool| {
                let delay = delay * (1 + u32::from(was_worse));
                let is_better = |other: &&&Health| {
                    // A peer counts as better only if its CPU limit is over twice this node's use. Otherwise it would be throttled just
                    // as much after taking over the leaderships.
                    let has_capacity = resource != Resource::Cpu || other.cpu_limit / 2 > cpu_used;
                    has_capacity && delay > other.delay(resource) * FACTOR + margin
                };
                let better = |all: &OtherVoters<'_>| all.iter().flatten().filter(is_better).count();
                let has_majority = |all: &OtherVoters<'_>| 2 * better(all) > all.len() + 1;
                let is_loaded =
                    |all: &OtherVoters<'_>| all.iter().all(Option::is_some) && better(all) == 0;
                match was_worse {
                    true => shards.iter().any(|all| better(all) > 0),
                    false => shards.iter().any(has_majority) && !shards.iter().any(is_loaded),
                }
            };
            let is_dead = resource == Resource::Disk && self.is_disk_dead;
            let (was_slow, probation) = (now < gauge.slow_until, self.period * PROBATION_PERIODS);
            if !is_dead && !is_worse(self.period / 4, was_slow) {
                continue;
            }
            if !was_slow {
                let relapses = !gauge.slow_until.is_zero() && now < gauge.slow_until + RELAPSE;
                gauge.relapses = if relapses {
                    DOUBLINGS_MAX.min(gauge.relapses + 1)
                } else {
                    0
                };
            }
            gauge.slow_until = now + probation * (1 << gauge.relapses);
            let is_distant = resource == Resource::Network && delay / FACTOR < self.nearest;
            if is_dead || !is_distant && is_worse(self.period, now < gauge.sick_until) {
                gauge.sick_until = now + probation;
            }
        }
    }

    /// This node's health record, as sent to its peers.
    pub(super) fn health(&self, now: Duration) -> Health {
        let gauges = Resource::ALL.into_iter().zip(&self.gauges);
        let slow = gauges
            .filter(|(_, it)| now < it.slow_until)
            .map(|(resource, it)| Slowness {
                resource,
                is_sick: now < it.sick_until,
            });
        let slowness = slow.min_by_key(|it| !it.is_sick);
        Health {
            delays_us: self
                .gauges
                .each_ref()
                .map(|it| it.reported().as_micros() as u64),
            cpu_limit: self.vitals.cpu_limit,
            asks: slowness.is_some() || self.is_in_doubt(),
            refuses_for_memory: self.vitals.refuses_for_memory,
            slowness,
        }
    }
}
