//! The timestamps of log entries, which decide when keys expire.

use std::time::Duration;

use base::{Moment, Timestamp};
use keyspace::{Holder, ShardState};

/// After the time was set back, new entries keep their `corrects_time` flag for this long, because other shards and transactions in flight
/// may still carry the wrong time.
const GUARD: Duration = Duration::from_mins(1);
/// The most by which a correct clock can be behind the majority's clock.
const SKEW: Duration = Duration::from_secs(2);

/// The log's time follows the leader's wall clock. It goes back only if it is far ahead of most nodes' clocks (ADR 49).
///
/// The wall clock can be behind the log, because it was set back or the previous leader's clock was ahead. The log's time then advances
/// at half speed until the wall clock has caught up. So a key never expires early, and lives at most twice as long as its TTL. If the
/// time stopped instead, a clock that had been a day ahead would keep a new lock alive for a day.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    /// The latest timestamp of a proposal or an entry.
    stamp: Timestamp,
    /// The first reading of the monotonic clock after `stamp` was set. An earlier reading would let the time run ahead, and that error
    /// would accumulate when shards adopt each other's time.
    since: Option<Duration>,
    /// The *majority clock*, as its time in ms when the monotonic clock reads zero. The later of that clock and this node's wall clock is
    /// an upper bound on the clocks of some majority of the nodes.
    majority: i64,
    /// The last known [`ShardState::set_back_ms`]: the total by which the shard's time was set back. A change shows a new correction.
    set_back_ms: u64,
    /// The end of the [`GUARD`] period. `has_sealed` extends the period while this shard holds a cross-shard transaction whose outcome is
    /// being recovered, because that transaction may still commit with the wrong time.
    guarded_until: Duration,
    has_sealed: bool,
}

impl LogTime {
    pub(crate) fn new(stamp: Timestamp, now: Duration) -> LogTime {
        let since = Some(now);
        LogTime {
            stamp,
            since,
            majority: i64::MAX,
            set_back_ms: 0,
            guarded_until: Duration::ZERO,
            has_sealed: false,
        }
    }

    pub(crate) fn set_majority_clock(&mut self, base_ms: i64) {
        self.majority = base_ms;
    }

    /// The latest timestamp of a proposal or an entry.
    pub(crate) fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// The timestamp for an entry that is proposed now, and whether that entry [corrects the time](ShardState::correct_time): sets the
    /// shard's time back to this timestamp if it is far ahead of it.
    pub(crate) fn next(&self, now: Moment) -> (Timestamp, bool) {
        let majority = self
            .majority
            .saturating_add(now.monotonic.as_millis() as i64);
        let majority = now
            .wall
            .max(Timestamp::from_millis(majority.try_into().unwrap_or(0)));
        match self.at(now) {
            stamp if stamp > majority.with_lead() => (majority, true),
            stamp => (
                stamp,
                self.is_guarded(now.monotonic) && majority.since(stamp) <= SKEW,
            ),
        }
    }

    /// Notes that an entry with the [next](LogTime::next) timestamp was proposed.
    pub(crate) fn advance(&mut self, now: Moment) {
        let (stamp, _) = self.next(now);
        if stamp < self.stamp {
            self.guarded_until = now.monotonic + GUARD;
        }
        if stamp != self.stamp {
            (self.stamp, self.since) = (stamp, None);
        }
        self.tick(now.monotonic);
    }

    /// Adopts the time of the state, after entries were applied or a snapshot was installed.
    pub(crate) fn follow(&mut self, state: &ShardState, now: Duration) {
        if std::mem::replace(&mut self.set_back_ms, state.set_back_ms) != state.set_back_ms {
            (self.stamp, self.guarded_until) = (Timestamp::ZERO, now + GUARD);
        }
        self.has_sealed = self.is_guarded(now) && state.locks.holders().any(Holder::is_sealed);
        self.note(state.stamp());
    }

    fn is_guarded(&self, now: Duration) -> bool {
        now < self.guarded_until || self.has_sealed
    }

    /// Whether the next entry would set the time back, or remove the keys that have expired under the wrong time, which must happen first.
    pub(crate) fn can_correct(&self, state: &ShardState, now: Moment) -> bool {
        let (stamp, corrects) = self.next(now);
        corrects && state.stamp() > stamp.with_lead() && state.correction_blocker().is_none()
    }

    fn at(&self, now: Moment) -> Timestamp {
        let since = self.since.unwrap_or(now.monotonic);
        let passed = now.monotonic.saturating_sub(since) / 2;
        let least = self
            .stamp
            .millis()
            .saturating_add(passed.as_millis() as u64);
        now.wall.max(Timestamp::from_millis(least))
    }

    /// Notes that the log or the keyspace has reached that timestamp.
    pub(crate) fn note(&mut self, stamp: Timestamp) {
        if stamp > self.stamp {
            (self.stamp, self.since) = (stamp, None);
        }
    }

    /// Notes a fresh reading of the monotonic clock.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.since.get_or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_goes_on_at_half_speed_until_the_clock_has_caught_up() {
        let moment = |wall: u64, seconds: u64| Moment {
            wall: Timestamp::from_millis(wall),
            monotonic: Duration::from_secs(seconds),
        };
        let mut time = LogTime::new(Timestamp::from_millis(10_000), Duration::from_secs(50));
        assert_eq!(time.at(moment(12_000, 51)).millis(), 12_000);
        assert_eq!(time.at(moment(7_000, 50)).millis(), 10_000);
        assert_eq!(time.at(moment(9_000, 52)).millis(), 11_000);
        time.note(Timestamp::from_millis(11_000));
        assert_eq!(time.at(moment(9_000, 52)).millis(), 11_000);
        time.tick(Duration::from_secs(52));
        time.note(Timestamp::from_millis(3));
        time.tick(Duration::from_secs(53));
        assert_eq!(time.at(moment(10_000, 53)).millis(), 11_500);
        assert_eq!(time.at(moment(13_000, 56)).millis(), 13_000);
        assert_eq!(time.at(moment(13_001, 56)).millis(), 13_001);
    }
}
