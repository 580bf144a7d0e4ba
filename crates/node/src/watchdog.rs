//! Decides when a node reports to its peers that it is stalled by work, and has not failed. See ADR 24.
//!
//! A core that waits for a disk is not excused, and no core is for long.

use std::time::Duration;

/// A core that is stalled for longer counts as failed.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A blocked core may wait for the lock of a working one, but not if it was stalled so much earlier.
const BLOCKED_MAX: Duration = Duration::from_secs(1);

/// What a core has done since the last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoreState {
    /// It has taken new work.
    Responsive,
    /// It is still computing, or waiting for a processor.
    Working,
    /// It waits for I/O or a lock.
    Blocked,
}

/// When each core was last responsive.
#[derive(Default)]
pub struct Watchdog(Vec<Duration>);

impl Watchdog {
    /// Call it once per heartbeat. Returns whether to send [`FromPeer::Stalled`](crate::FromPeer::Stalled).
    pub fn must_report(&mut self, now: Duration, cores: &[CoreState]) -> bool {
        self.0.resize(cores.len(), now);
        for (at, core) in self.0.iter_mut().zip(cores) {
            if *core == CoreState::Responsive {
                *at = now;
            }
        }
        let since = |state| {
            self.0
                .iter()
                .zip(cores)
                .filter(|it| *it.1 == state)
                .map(|it| *it.0)
                .min()
        };
        let is_explained =
            |working| since(CoreState::Blocked).is_none_or(|at| working <= at + BLOCKED_MAX);
        since(CoreState::Working).is_some_and(is_explained)
            && self.0.iter().all(|at| now < *at + STALL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::CoreState::{Blocked, Responsive, Working};
    use super::*;

    #[test]
    fn only_work_is_excused_and_not_for_ever() {
        let mut watchdog = Watchdog::default();
        for (second, cores, reports) in [
            (0, [Responsive, Responsive], false),
            (1, [Blocked, Responsive], false),
            (9, [Blocked, Working], true),
            (10, [Working, Responsive], false),
            (11, [Responsive, Working], true),
            (13, [Blocked, Responsive], false),
            (14, [Blocked, Working], false),
        ] {
            assert_eq!(
                watchdog.must_report(Duration::from_secs(second), &cores),
                reports
            );
        }
    }
}
