//! The time that entries are stamped with.

use std::time::Duration;

use base::{Moment, Timestamp};

/// The time of the log: that of the leader's wall clock, and it never goes back.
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
}

impl LogTime {
    pub(crate) fn new(stamp: Timestamp, now: Duration) -> LogTime {
        let since = Some(now);
        LogTime { stamp, since }
    }

    /// The last stamp.
    pub(crate) fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// The stamp of an entry that is made now.
    pub(crate) fn at(&self, now: Moment) -> Timestamp {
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
            *self = LogTime { stamp, since: None };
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
