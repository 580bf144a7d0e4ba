//! Times the steps of the log's writer, so that a slow or hung disk is noticed.

use std::time::Duration;

/// The latency of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskDelay {
    /// The duration of the last write and sync, or the age of the unfinished one if that is longer.
    pub time: Duration,
    /// The part of `time` that a healthy disk may need for that amount of data.
    pub allowance: Duration,
    /// Whether the operation has not finished.
    pub is_unfinished: bool,
}

#[derive(Default)]
pub(super) struct Timing {
    began: Option<Duration>,
    /// The allowance of the step in progress.
    pub(super) allowance: Duration,
    last: DiskDelay,
    /// The delay of the last append that a shard wrote directly, bypassing the writer. `NodeLog::request_probe` resets it.
    pub(super) direct: DiskDelay,
}

impl Timing {
    /// Starts timing a step, which also ends the timing of the previous step's sync.
    pub(super) fn begin(&mut self, now: Duration) {
        if let Some(ended) = self.current(now) {
            self.last = DiskDelay {
                is_unfinished: false,
                ..ended
            };
        }
        (self.began, self.allowance) = (Some(now), Duration::ZERO);
    }

    /// Discards the timing of a step that has nothing to sync.
    pub(super) fn cancel(&mut self) {
        self.began = None;
    }

    fn current(&self, now: Duration) -> Option<DiskDelay> {
        Some(DiskDelay {
            time: now.saturating_sub(self.began?),
            allowance: self.allowance,
            is_unfinished: true,
        })
    }

    pub(super) fn delay(&self, now: Duration) -> DiskDelay {
        let current = self.current(now).filter(|it| it.time > self.last.time);
        let unexplained = |it: &DiskDelay| (it.time.saturating_sub(it.allowance), it.time);
        let sync = current.unwrap_or(self.last);
        let worse = std::cmp::max_by_key(self.direct, sync, unexplained);
        // Report at least the time of the sync, even if the direct write was worse relative to its allowance, because peers compare
        // their own delays with `time`. The allowance grows by the same amount, so the excess stays the same.
        let hidden = sync.time.saturating_sub(worse.time);
        DiskDelay {
            time: worse.time + hidden,
            allowance: worse.allowance + hidden,
            ..worse
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_direct_write_does_not_hide_a_slow_sync() {
        let (mut timing, ms) = (Timing::default(), Duration::from_millis);
        timing.begin(ms(0));
        (timing.allowance, timing.direct.time) = (ms(4000), ms(1));
        let delay = timing.delay(ms(3800));
        assert_eq!((delay.time, delay.allowance), (ms(3800), ms(3799)));
    }
}
