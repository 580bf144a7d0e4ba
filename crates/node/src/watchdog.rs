//! Decides when a node tells its peers that it is only stalled by heavy work, so that they do not take it for failed. See ADR 24.
//!
//! A *core* is a worker thread. A stall is not reported if the core waits for a disk or the stall lasts very long, because a failover is
//! better then.

use std::time::Duration;

/// A core that is stalled for longer counts as failed.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A blocked core is assumed to wait for a lock that a working core holds. But if it stalled more than this much earlier than any
/// working core, it is assumed to wait for the disk.
const BLOCKED_MAX: Duration = Duration::from_secs(1);

/// The activity of a core since the last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoreState {
    /// The core has started new work.
    Responsive,
    /// The core is still computing, or waiting for a processor.
    Working,
    /// The core waits for I/O or a lock.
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
