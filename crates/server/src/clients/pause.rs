//! `CLIENT PAUSE`: suspends all commands, or only writes, for a time. [`coordinator::pause`] synchronizes the nodes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Timestamp, lock};
use coordinator::pause::{Mode, Pauses};
use tokio::sync::Notify;

/// The pause state of a node.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    pauses: Mutex<Pauses>,
    /// Lock-free copies for sessions: the end of the write pause and of the full pause, in Unix milliseconds.
    writes: AtomicU64,
    all: AtomicU64,
    changed: Notify,
}

/// The commands that are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paused {
    Nothing,
    Writes,
    All,
}

impl Pause {
    /// Changes the state, and wakes the paused clients to check it again.
    pub(crate) fn change<R>(&self, now: Timestamp, change: impl FnOnce(&mut Pauses) -> R) -> R {
        let mut pauses = lock(&self.pauses);
        let (before, result) = (self.until(), change(&mut pauses));
        self.writes
            .store(pauses.until(Mode::Writes, now), Ordering::Relaxed);
        self.all
            .store(pauses.until(Mode::All, now), Ordering::Relaxed);
        if self.until() != before {
            self.changed.notify_waiters();
        }
        result
    }

    /// The commands that are paused now. Calls `now` only if a pause is set.
    #[inline]
    pub(crate) fn state(&self, now: impl FnOnce() -> Timestamp) -> Paused {
        let (writes, all) = self.until();
        if writes.max(all) == 0 {
            return Paused::Nothing;
        }
        let now = now().millis();
        match () {
            () if all > now => Paused::All,
            () if writes > now => Paused::Writes,
            () => Paused::Nothing,
        }
    }

    fn until(&self) -> (u64, u64) {
        (
            self.writes.load(Ordering::Relaxed),
            self.all.load(Ordering::Relaxed),
        )
    }

    /// Waits until the pause may be over. The caller must check again.
    pub(crate) async fn over(&self, now: Timestamp) {
        let ended = self.changed.notified();
        let (writes, all) = self.until();
        // The write pause and the full pause may end at different times. Wake at the earlier one; a client that the other pause still
        // affects then waits again.
        let ends = [writes, all].into_iter().filter(|end| *end > now.millis());
        let wait = ends.min().map_or(0, |end| end - now.millis());
        drop(tokio::time::timeout(Duration::from_millis(wait), ended).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_never_made_shorter_but_can_be_ended() {
        let pause = Pause::default();
        let at = Timestamp::from_millis;
        assert_eq!(
            pause.state(|| unreachable!("nobody paused")),
            Paused::Nothing
        );
        let begin = |millis, mode| pause.change(at(0), |pauses| pauses.begin(mode, millis, at(0)));
        begin(100, Mode::Writes);
        begin(50, Mode::Writes);
        assert_eq!(pause.state(|| at(99)), Paused::Writes);
        begin(60, Mode::All);
        assert_eq!(pause.state(|| at(59)), Paused::All);
        assert_eq!(pause.state(|| at(60)), Paused::Writes);
        assert_eq!(pause.state(|| at(100)), Paused::Nothing);
        begin(200, Mode::All);
        pause.change(at(0), |pauses| pauses.end(at(0)));
        assert_eq!(pause.state(|| at(0)), Paused::Nothing);
    }
}
