//! The time that entries are stamped with.

use std::time::Duration;

use base::{Moment, Timestamp};
use keyspace::{Holder, ShardState};

/// Entries go on correcting the time for so long, because other shards and transactions in flight may still have the wrong one.
const GUARD: Duration = Duration::from_mins(1);
/// The most by which a right clock is behind that of the majority.
const SKEW: Duration = Duration::from_secs(2);

/// The time of the log: that of the leader's wall clock. It goes back only if it is far ahead of most clocks (ADR 49).
///
/// A wall clock may be set back, or the leader before had one that was ahead. Then the log's time goes on at half the speed until
/// the wall clock has caught up. So what has a lifetime never expires early, and late by no more than as long again: with a time
/// that stood still, a lock that was taken meanwhile would stay for a day if the clock had been a day ahead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    /// The last stamp of a proposal or an entry.
    stamp: Timestamp,
    /// The first reading of the clock since then. An earlier one would let the time run ahead, and shards that take over each
    /// other's time would add that up.
    since: Option<Duration>,
    /// See [`Shard::set_majority_clock`](crate::Shard::set_majority_clock).
    pub(crate) majority: i64,
    /// The last known [`ShardState::set_back_ms`].
    set_back_ms: u64,
    /// It also lasts while a transaction is in doubt, whose time may be wrong.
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

    /// The last stamp.
    pub(crate) fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// The stamp of an entry that is made now, and whether it [corrects the time](ShardState::correct_time).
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

    /// An entry with the [next](LogTime::next) stamp was made.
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

    /// Entries or a snapshot have led to that state.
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

    /// Whether the next entry would set the time back, or sweep keys to that end.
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

    /// The log or the keyspace has reached that stamp.
    pub(crate) fn note(&mut self, stamp: Timestamp) {
        if stamp > self.stamp {
            (self.stamp, self.since) = (stamp, None);
        }
    }

    /// The clock was read just now.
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
