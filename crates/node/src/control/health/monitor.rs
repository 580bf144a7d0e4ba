//! Turns a node's measurements into delays, and decides whether they are much longer than those of its peers.
//!
//! Time counts in *slots* of a fifth of the election timeout, and at least 100 ms.

use std::collections::VecDeque;
use std::time::Duration;

use meta::{Resource, Slowness};

use super::Health;
use crate::DiskDelay;

const SLOT_MIN: Duration = Duration::from_millis(100);
/// A delay counts once two thirds of so many slots have had it.
const WINDOW_SLOTS: usize = 30;
/// One measurement fills at most so many, so that a single pause decides nothing.
const GAP_SLOTS: u32 = 5;
/// A slow node's delay is this many times that of its peers, plus a quarter of a slot. A sick one's is a whole slot more.
const FACTOR: u32 = 4;
/// A disk operation that has run for so many slots counts at once.
const HUNG_SLOTS: u32 = 10;
/// After so many, the node is sick whatever its peers report.
const DEAD_SLOTS: u32 = 100;
/// A node must be well for so many slots before it returns.
const PROBATION_SLOTS: u32 = 20;
/// Each relapse within this time doubles the wait for leadership, at most [`DOUBLINGS_MAX`] times.
const RELAPSE: Duration = Duration::from_mins(5);
const DOUBLINGS_MAX: u32 = 7;
/// Every healthy link carries this much.
const LINK_BYTES_PER_SECOND: f64 = 4e6;
/// What the sockets of a saturated node hold.
const BUFFERED_BYTES: f64 = 16e6;

/// The measurements of a driver, taken at each tick.
#[derive(Clone, Debug, Default)]
pub struct Vitals {
    /// See [`NodeLog::delay`](crate::NodeLog::delay).
    pub disk: DiskDelay,
    /// The longest that an otherwise idle thread has overslept since the last tick. The node's own load hardly affects it.
    pub scheduling_delay: Duration,
    /// How late this tick is, for any reason.
    pub tick_delay: Duration,
    /// The processors that the process has lately used, in thousandths.
    pub cpu_used: u32,
    /// Those that it may use.
    pub cpu_limit: u32,
    /// The last round trip to each connected peer.
    pub round_trips: Vec<Duration>,
    /// The bytes sent to peers and received from them since the last tick.
    pub peer_bytes: u64,
    /// Whether [`Turn::refuses_for_memory`](crate::Turn::refuses_for_memory) holds for any shard.
    pub refuses_for_memory: bool,
}

/// The other voters of one shard, each with its record if that is recent.
pub(super) type Fellows<'h> = Vec<Option<&'h Health>>;

/// The state of one resource.
#[derive(Debug, Default)]
struct Gauge {
    /// For each slot, the delay and the part of it that load does not explain.
    samples: VecDeque<(Duration, Duration)>,
    /// The unexplained delay that has lasted.
    lasting: Duration,
    slow_until: Duration,
    sick_until: Duration,
    relapses: u32,
}

impl Gauge {
    fn record(&mut self, slots: u32, delay: Duration, allowance: Duration) {
        let sample = (delay, delay.saturating_sub(allowance));
        self.samples
            .extend(std::iter::repeat_n(sample, slots as usize));
        self.samples
            .drain(..self.samples.len().saturating_sub(WINDOW_SLOTS));
        self.lasting = self.nth_longest(WINDOW_SLOTS * 2 / 3, |it| it.1);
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

    /// The delay that peers compare theirs with. It errs on the long side, as `lasting` does on the short one.
    fn reported(&self) -> Duration {
        self.nth_longest(WINDOW_SLOTS / 3, |it| it.0)
            .max(self.latest().0)
    }
}

#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) slot: Duration,
    sampled_at: Duration,
    /// By [`Resource`].
    gauges: [Gauge; 3],
    /// The moving average of the traffic with peers.
    bytes_per_second: f64,
    /// The highest that has had short round trips. More may fill the socket buffers, behind which pings then wait.
    proven_bytes_per_second: f64,
    /// The longest recent one.
    tick_delay: Duration,
    /// The shortest round trip to a majority since the start. A node that was always far away is not sick.
    nearest: Duration,
    is_disk_dead: bool,
    vitals: Vitals,
}

impl Monitor {
    pub(super) fn new(election: Duration, now: Duration) -> Monitor {
        Monitor {
            slot: SLOT_MIN.max(election / 5),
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

    /// Takes the measurements of one of so many members. Returns whether a new slot has begun.
    pub(super) fn record(&mut self, now: Duration, mut vitals: Vitals, members: usize) -> bool {
        vitals.peer_bytes += self.vitals.peer_bytes;
        vitals.scheduling_delay = vitals.scheduling_delay.max(self.vitals.scheduling_delay);
        self.tick_delay = self.tick_delay.max(vitals.tick_delay);
        self.vitals = vitals;
        let elapsed = now
            .saturating_sub(self.sampled_at)
            .div_duration_f64(self.slot)
            .round() as u32;
        if elapsed == 0 {
            return false;
        }
        self.sampled_at += self.slot * elapsed;
        let (slots, vitals) = (elapsed.min(GAP_SLOTS), &mut self.vitals);
        let [cpu, disk, network] = &mut self.gauges;

        cpu.record(
            slots,
            std::mem::take(&mut vitals.scheduling_delay),
            Duration::ZERO,
        );

        // After a pause of the process, an operation looks old for one measurement.
        let before = disk.latest().1;
        disk.record(slots, vitals.disk.time, vitals.disk.allowance);
        let hung = before.min(disk.latest().1) * u32::from(vitals.disk.is_unfinished);
        if hung >= self.slot * HUNG_SLOTS {
            disk.lasting = disk.lasting.max(hung);
        }
        self.is_disk_dead = hung >= self.slot * DEAD_SLOTS && vitals.disk.allowance.is_zero();

        let rate =
            std::mem::take(&mut vitals.peer_bytes) as f64 / (self.slot * elapsed).as_secs_f64();
        // A burst that saturates a link must show before its round trips count.
        let inertia = if rate > self.bytes_per_second {
            3.0
        } else {
            10.0
        };
        self.bytes_per_second += (rate - self.bytes_per_second) / inertia;
        if network.nth_longest(3, |it| it.0) / FACTOR <= self.nearest.saturating_add(self.slot / 16)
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
        network.record(slots, round_trip.unwrap_or_default(), allowance);
        true
    }

    /// Whether the node needs the records of its peers to know if it is slow.
    pub(super) fn is_in_doubt(&self) -> bool {
        let is_long = |it: &Gauge| it.nth_longest(WINDOW_SLOTS / 4, |it| it.1) > self.slot / 4;
        self.gauges.iter().any(is_long)
    }

    /// Whether one delay is much longer than another.
    pub(super) fn exceeds(&self, delay: Duration, other: Duration) -> bool {
        delay > other * FACTOR + self.slot / 4
    }

    /// Compares this node with the voters of its shards, which have the same writes.
    pub(super) fn judge(&mut self, now: Duration, shards: &[Fellows<'_>]) {
        for (resource, gauge) in Resource::ALL.into_iter().zip(&mut self.gauges) {
            let (delay, cpu_used) = (gauge.lasting, self.vitals.cpu_used);
            let is_worse = |margin: Duration, was_worse: bool| {
                let delay = delay * (1 + u32::from(was_worse));
                let is_better = |other: &&&Health| {
                    // Under the same quota, another leader would be throttled as much.
                    let has_capacity = resource != Resource::Cpu || other.cpu_limit / 2 > cpu_used;
                    has_capacity && delay > other.delay(resource) * FACTOR + margin
                };
                let better = |all: &Fellows<'_>| all.iter().flatten().filter(is_better).count();
                let has_majority = |all: &Fellows<'_>| 2 * better(all) > all.len() + 1;
                let is_loaded =
                    |all: &Fellows<'_>| all.iter().all(Option::is_some) && better(all) == 0;
                match was_worse {
                    true => shards.iter().any(|all| better(all) > 0),
                    false => shards.iter().any(has_majority) && !shards.iter().any(is_loaded),
                }
            };
            let is_dead = resource == Resource::Disk && self.is_disk_dead;
            let (was_slow, probation) = (now < gauge.slow_until, self.slot * PROBATION_SLOTS);
            if !is_dead && !is_worse(self.slot / 4, was_slow) {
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
            if is_dead || !is_distant && is_worse(self.slot, now < gauge.sick_until) {
                gauge.sick_until = now + probation;
            }
        }
    }

    /// This node's record.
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
