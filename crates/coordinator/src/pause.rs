//! The state of `CLIENT PAUSE`, of which every node has a copy.
//!
//! The node that receives `CLIENT PAUSE` or `CLIENT UNPAUSE` announces its copy, and the others merge it into theirs. Each command gets a
//! version above all that its node knows, and an `UNPAUSE` ends the pauses of lower versions. So announcements may be repeated and
//! reordered: nodes repeat them while a pause lasts, which reaches nodes that were down. Announcements carry the remaining time, so the
//! length of a pause does not depend on synchronized clocks.

use base::Timestamp;
use base::layout::Pair;

/// Announcements carry the remaining time, so a repeated one appears to end the pause later, by its transit time. A difference of up to
/// this many milliseconds does not extend the pause.
const TRANSIT_MS: u64 = 1000;

/// The commands that a pause holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Commands that may write.
    Writes,
    /// All commands.
    All,
}

/// One node's copy of the pause state.
#[derive(Clone, Debug, Default)]
pub struct Pauses {
    /// The version of the last `UNPAUSE`.
    ended: u64,
    /// By mode: the highest version of a `PAUSE`, and the end in Unix milliseconds.
    periods: [(u64, u64); 2],
    /// Another node has missed the last `UNPAUSE`.
    must_repeat: bool,
}

/// The pause state as sent to other nodes. Its periods hold the remaining milliseconds instead of the end time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseAnnouncement {
    ended: u64,
    periods: [(u64, u64); 2],
}

base::layout!(PauseAnnouncement {
    ended,
    periods: [Pair; 2]
});

impl Pauses {
    /// `CLIENT PAUSE`. A pause that lasts longer is not shortened.
    pub fn begin(&mut self, mode: Mode, millis: u64, now: Timestamp) {
        let version = self.next_version(now);
        let until = now.millis().saturating_add(millis);
        let period = &mut self.periods[mode as usize];
        *period = (version, period.1.max(until));
    }

    /// `CLIENT UNPAUSE`.
    pub fn end(&mut self, now: Timestamp) {
        self.ended = self.next_version(now);
        self.periods = Default::default();
    }

    /// The end of the pause in Unix milliseconds; 0 if there is none at `now`.
    pub fn until(&self, mode: Mode, now: Timestamp) -> u64 {
        let (_, until) = self.periods[mode as usize];
        if until > now.millis() { until } else { 0 }
    }

    /// The announcement of the current state.
    pub fn announce(&self, now: Timestamp) -> PauseAnnouncement {
        let left = |(version, until): (u64, u64)| (version, until.saturating_sub(now.millis()));
        PauseAnnouncement {
            ended: self.ended,
            periods: self.periods.map(left),
        }
    }

    /// To be called periodically: the announcement to repeat, if another node may need it.
    pub fn repeat(&mut self, now: Timestamp) -> Option<PauseAnnouncement> {
        let is_paused = self.periods.iter().any(|(_, until)| *until > now.millis());
        (std::mem::take(&mut self.must_repeat) || is_paused).then(|| self.announce(now))
    }

    /// Merges another node's copy.
    pub fn receive(&mut self, other: PauseAnnouncement, now: Timestamp) {
        self.must_repeat |= other.ended < self.ended;
        self.ended = self.ended.max(other.ended);
        for (own, (version, left)) in self.periods.iter_mut().zip(other.periods) {
            if own.0 <= self.ended {
                *own = (0, 0);
            }
            let until = now.millis().saturating_add(left);
            let is_new = version > own.0 || until > own.1.saturating_add(TRANSIT_MS);
            if version > self.ended && is_new {
                *own = (own.0.max(version), own.1.max(until));
            }
        }
    }

    /// A version above all that this node knows. It is at least the current time, which keeps the versions of a restarted node above its
    /// earlier ones.
    fn next_version(&self, now: Timestamp) -> u64 {
        let [(writes, _), (all, _)] = self.periods;
        let highest = self.ended.max(writes).max(all);
        highest.saturating_add(1).max(now.millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    #[test]
    fn a_pause_lasts_as_long_on_a_node_with_another_clock() {
        let (mut first, mut second) = (Pauses::default(), Pauses::default());
        first.begin(Mode::Writes, 500, at(1000));
        first.begin(Mode::Writes, 10, at(1000));
        let sent = Message::Pause(first.announce(at(1000))).encode();
        let Some(Message::Pause(received)) = Message::decode(&sent) else {
            panic!("{sent:?}");
        };
        second.receive(received, at(90_000));
        assert_eq!(second.until(Mode::Writes, at(90_499)), 90_500);
        assert_eq!(second.until(Mode::Writes, at(90_500)), 0);
        assert_eq!(second.until(Mode::All, at(90_000)), 0);
        second.receive(received, at(90_020));
        assert_eq!(second.until(Mode::Writes, at(90_020)), 90_500);
    }

    #[test]
    fn of_two_concurrent_pauses_the_longer_holds() {
        let (mut long, mut short) = (Pauses::default(), Pauses::default());
        long.begin(Mode::All, 60_000, at(1000));
        short.begin(Mode::All, 10, at(1001));
        let (of_long, of_short) = (long.announce(at(1002)), short.announce(at(1002)));
        long.receive(of_short, at(1002));
        short.receive(of_long, at(1002));
        for node in [long, short] {
            assert_eq!(node.until(Mode::All, at(2000)), 61_000);
        }
    }

    #[test]
    fn a_node_that_missed_the_unpause_is_corrected_and_pauses_nobody() {
        let (mut first, mut absent) = (Pauses::default(), Pauses::default());
        absent.begin(Mode::Writes, 60_000, at(9000));
        first.receive(absent.announce(at(9000)), at(1000));
        first.end(at(1001));
        assert_eq!(first.repeat(at(1002)), None);
        first.receive(absent.repeat(at(10_000)).unwrap(), at(2000));
        assert_eq!(first.until(Mode::Writes, at(2000)), 0);
        absent.receive(first.repeat(at(2000)).unwrap(), at(10_000));
        assert_eq!(absent.repeat(at(10_000)), None);
    }
}
