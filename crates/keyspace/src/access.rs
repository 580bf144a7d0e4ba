//! The 32 bits of LRU or LFU data in each entry. They are not part of the replicated state.
//!
//! An entry uses the form that the current eviction policy needs. The LRU form is the last access time in seconds. The LFU form has the
//! highest bit set, and holds a time in minutes and Redis's logarithmic counter: the higher the counter, the less often an access
//! increments it, and it decays by one per idle minute. If the policy changes, existing entries still have the old form: the value that
//! the new policy needs is then estimated from it, and an entry is converted when it is next overwritten or sampled for eviction.

use std::cell::Cell;

use base::Timestamp;

thread_local! {
    static NO_TOUCH: Cell<bool> = const { Cell::new(false) };
}

/// While this guard exists, `Entry::touch` does nothing on the current thread, so reads do not update the LRU or LFU data of keys.
pub struct NoTouch(());

impl NoTouch {
    /// Creates the guard. Hold it for the duration of one read.
    pub fn begin() -> NoTouch {
        NO_TOUCH.set(true);
        NoTouch(())
    }

    #[inline]
    pub(crate) fn is_on() -> bool {
        NO_TOUCH.get()
    }
}

impl Drop for NoTouch {
    fn drop(&mut self) {
        NO_TOUCH.set(false);
    }
}

/// The LRU or LFU data of an entry. Seconds wrap after 68 years, and minutes after 16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access(pub(crate) u32);

/// Flag of the LFU form: 23 bits of minutes and an 8-bit counter.
const COUNTED: u32 = 1 << 31;
const MINUTES: u32 = (1 << 23) - 1;
/// The initial LFU counter. It is above zero so that a new entry is not the first to be evicted.
const NEW: u32 = 5;
/// Redis's `lfu-log-factor`: a higher factor increments the counter less often.
const LOG_FACTOR: u64 = 10;

impl Access {
    /// The access data of a new entry: in the LFU form if `counted`, and otherwise in the LRU form.
    pub(crate) fn new(now: Timestamp, counted: bool) -> Access {
        Access(match counted {
            true => counter(now, NEW),
            false => seconds(now),
        })
    }

    /// LFU data with the given counter.
    pub(crate) fn with_frequency(now: Timestamp, frequency: u8) -> Access {
        Access(counter(now, frequency.into()))
    }

    /// Returns the data after an access at `now`.
    #[inline]
    #[must_use]
    pub(crate) fn used(self, now: Timestamp) -> Access {
        Access(match self.0 & COUNTED {
            0 => seconds(now),
            _ => counter(now, raised(self.frequency(now), now)),
        })
    }

    /// The seconds since the last use.
    pub(crate) fn idle_seconds(self, now: Timestamp) -> u64 {
        let idle = match self.0 & COUNTED {
            0 => seconds(now).wrapping_sub(self.0) & !COUNTED,
            _ => self.idle_minutes(now) * 60,
        };
        // The access may have been recorded by a clock that was ahead.
        u64::from(if idle > COUNTED / 2 { 0 } else { idle })
    }

    /// The LFU counter after its decay until `now`.
    pub(crate) fn frequency(self, now: Timestamp) -> u32 {
        let (count, minutes) = match self.0 & COUNTED {
            0 => (NEW, (self.idle_seconds(now) / 60) as u32),
            _ => (self.0 & 0xff, self.idle_minutes(now)),
        };
        count.saturating_sub(minutes)
    }

    /// Converts to the LFU form if `counted`, and otherwise to the LRU form.
    #[must_use]
    pub(crate) fn kept(self, counted: bool, now: Timestamp) -> Access {
        match (self.0 & COUNTED != 0, counted) {
            (false, true) => Access(counter(now, self.frequency(now))),
            (true, false) => {
                let idle = self.idle_seconds(now) as u32;
                Access(seconds(now).wrapping_sub(idle) & !COUNTED)
            }
            _ => self,
        }
    }

    fn idle_minutes(self, now: Timestamp) -> u32 {
        let idle = minutes(now).wrapping_sub(self.0 >> 8 & MINUTES) & MINUTES;
        // The access may have been recorded by a clock that was ahead.
        if idle > MINUTES / 2 { 0 } else { idle }
    }
}

fn seconds(now: Timestamp) -> u32 {
    now.seconds() as u32 & !COUNTED
}

fn minutes(now: Timestamp) -> u32 {
    (now.seconds() / 60) as u32 & MINUTES
}

fn counter(now: Timestamp, count: u32) -> u32 {
    COUNTED | minutes(now) << 8 | count
}

/// Increments the LFU counter with the probability that Redis uses. There is no RNG here, so the random number is a hash of the time
/// and the counter. Accesses within one millisecond that see the same counter therefore draw the same number.
fn raised(count: u32, now: Timestamp) -> u32 {
    if count == 0xff {
        return count;
    }
    let above = u64::from(count.saturating_sub(NEW));
    let drawn = (now.millis() << 8 | u64::from(count)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    count + u32::from(drawn * (above * LOG_FACTOR + 1) < 1 << 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    #[test]
    fn idle_time_has_a_resolution_of_one_second() {
        let access = Access::new(at(1_800_000_000), false);
        assert_eq!(access.idle_seconds(at(1_800_000_007)), 7);
        let access = access.used(at(1_800_000_005));
        assert_eq!(access.idle_seconds(at(1_800_000_007)), 2);
        assert_eq!(
            access.idle_seconds(at(1_800_000_000)),
            0,
            "a clock that is behind"
        );
    }

    #[test]
    fn the_counter_grows_with_uses_and_falls_with_time() {
        let start = 1_800_000_000;
        let mut access = Access::new(at(start), true);
        assert_eq!(access.frequency(at(start)), 5);
        let mut after = |uses: u64| {
            for millis in 0..uses {
                access = access.used(Timestamp::from_millis(start * 1000 + millis % 60_000));
            }
            access.frequency(at(start))
        };
        // Redis documents about 10 after 100 accesses and 18 after 1000, at this factor.
        let (few, more, many) = (after(100), after(900), after(99_000));
        assert!((7..=14).contains(&few), "{few}");
        assert!((14..=24).contains(&more), "{more}");
        assert!((120..=170).contains(&many), "{many}");
        assert_eq!(access.frequency(at(start + 60 * 10)), many - 10);
        assert_eq!(access.frequency(at(start + 60 * 1000)), 0);
    }

    #[test]
    fn lru_and_lfu_data_approximate_each_other() {
        let start = 1_800_000_000;
        let access = Access::new(at(start), false);
        assert_eq!(access.frequency(at(start + 120)), 3);
        let access = access.kept(true, at(start + 120));
        assert_eq!(access.frequency(at(start + 120)), 3);
        assert_eq!(access.idle_seconds(at(start + 240)), 120);
        let access = access.kept(false, at(start + 240));
        assert_eq!(access.idle_seconds(at(start + 241)), 121);
    }
}
