//! Times the steps of the log's writer, so that a slow or hung disk is noticed.

use std::time::Duration;

/// How long the disk takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskDelay {
    /// The duration of the last write and sync, or the age of the unfinished one if that is longer.
    pub time: Duration,
    /// The part of that which a healthy disk may need for so much data.
    pub allowance: Duration,
    /// Whether the operation has not finished.
    pub is_unfinished: bool,
}

#[derive(Default)]
pub(super) struct Timing {
    began: Option<Duration>,
    /// Of the step in progress.
    pub(super) allowance: Duration,
    last: DiskDelay,
    /// The last write that a shard has made itself, unless there was a probe since.
    pub(super) direct: DiskDelay,
}

impl Timing {
    /// A step begins, and so the sync of the previous one has ended.
    pub(super) fn begin(&mut self, now: Duration) {
        if let Some(ended) = self.current(now) {
            self.last = DiskDelay {
                is_unfinished: false,
                ..ended
            };
        }
        (self.began, self.allowance) = (Some(now), Duration::ZERO);
    }

    /// The step has nothing to sync.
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
        // Peers compare their delays with the whole time, which a quick direct write must not hide.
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
