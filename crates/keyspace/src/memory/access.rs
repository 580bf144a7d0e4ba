//! When an entry was last used, or how often lately: 32 bits of it, and no part of the state.
//!
//! Entries have the one or the other, as the policy wants it at the time: the time in seconds, or, with the highest bit set, minutes
//! and Redis's logarithmic counter, which uses raise more rarely the higher it is, and which loses one for each minute without any. An entry
//! that still has the other form is taken as well as that goes, and changed when somebody asks for it.

use std::cell::Cell;

use base::Timestamp;

thread_local! {
    static NO_TOUCH: Cell<bool> = const { Cell::new(false) };
}

/// While this exists, [`Entry::touch`](crate::Entry::touch) does nothing on its thread.
pub struct NoTouch(());

impl NoTouch {
    /// To be held around one read.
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

/// See the module. Times go round after 68 years, and minutes after 16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access(pub(crate) u32);

/// Flag: 23 bits of minutes and 8 of the counter.
const COUNTED: u32 = 1 << 31;
const MINUTES: u32 = (1 << 23) - 1;
/// The counter of a new entry, so that it is not the first to go.
const NEW: u32 = 5;
/// The higher, the rarer a use raises the counter.
const LOG_FACTOR: u64 = 10;

impl Access {
    /// Of an entry that is used for the first time.
    pub(crate) fn new(now: Timestamp, counted: bool) -> Access {
        Access(match counted {
            true => counter(now, NEW),
            false => seconds(now),
        })
    }

    /// Of an entry whose counter is given.
    pub(crate) fn with_frequency(now: Timestamp, frequency: u8) -> Access {
        Access(counter(now, frequency.into()))
    }

    /// After another use.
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
        // A use may have been noted by a clock that was ahead.
        u64::from(if idle > COUNTED / 2 { 0 } else { idle })
    }

    /// The counter as of now.
    pub(crate) fn frequency(self, now: Timestamp) -> u32 {
        let (count, minutes) = match self.0 & COUNTED {
            0 => (NEW, (self.idle_seconds(now) / 60) as u32),
            _ => (self.0 & 0xff, self.idle_minutes(now)),
        };
        count.saturating_sub(minutes)
    }

    /// In that form, if it has the other one.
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
        // As above.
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

/// Chance comes from the time and the counter, as nothing else is at hand: all uses within a millisecond share it until the
/// counter rises.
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
    fn idle_time_is_told_to_the_second() {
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
        // Redis tells of about 10 after 100 uses and 18 after 1000, at this factor.
        let (few, more, many) = (after(100), after(900), after(99_000));
        assert!((7..=14).contains(&few), "{few}");
        assert!((14..=24).contains(&more), "{more}");
        assert!((120..=170).contains(&many), "{many}");
        assert_eq!(access.frequency(at(start + 60 * 10)), many - 10);
        assert_eq!(access.frequency(at(start + 60 * 1000)), 0);
    }

    #[test]
    fn either_form_is_understood_in_the_place_of_the_other() {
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
