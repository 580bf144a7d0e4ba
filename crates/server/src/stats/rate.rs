//! Per-second rates of counters, computed without a timer.

use std::time::Duration;

use base::Timestamp;

/// The rate of a counter. It covers the last one or two seconds if it is sampled often, and otherwise the time since the previous sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    older: Sample,
    newer: Sample,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Timestamp,
    count: u64,
}

const LEAST: Duration = Duration::from_secs(1);

impl Rate {
    /// The rate of a counter that was 0 at `start`.
    pub(crate) fn new(start: Timestamp) -> Rate {
        let sample = Sample {
            at: start,
            count: 0,
        };
        Rate {
            older: sample,
            newer: sample,
        }
    }

    /// Records the counter's current value, and returns the rate per second.
    pub(crate) fn sample(&mut self, now: Timestamp, count: u64) -> u64 {
        if now.since(self.newer.at) >= LEAST {
            self.older = self.newer;
            self.newer = Sample { at: now, count };
        }
        let counted = u128::from(count.saturating_sub(self.older.count));
        let millis = now.since(self.older.at).max(LEAST).as_millis();
        (counted * 1000 / millis) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_the_time_since_the_last_sample() {
        let at = Timestamp::from_millis;
        let mut rate = Rate::new(at(0));
        assert_eq!(rate.sample(at(500), 100), 100, "of a whole second at least");
        assert_eq!(rate.sample(at(10_000), 1000), 100);
        assert_eq!(rate.sample(at(12_000), 1000 + 500), 250);
        assert_eq!(rate.sample(at(12_500), 1500), 200);
        assert_eq!(
            rate.sample(at(11_000), 1500),
            500,
            "after the clock went back"
        );
    }
}
