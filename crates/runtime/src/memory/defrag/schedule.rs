//! Decides when a defragmentation pass starts, and how much it may move.
//!
//! A pass is considered when the *surplus*, the resident memory beyond the data, is large. But the surplus also includes buffers and the
//! log, which no pass shrinks. So after a *futile* pass, one that did not help, the next one waits until the surplus grows, or for a delay
//! that doubles each time. Once the delay is at its maximum, a retry also requires that the size of the data has changed.

use std::time::Duration;

/// The first delay is this multiple of the futile pass's CPU time, and at least [`DELAY_MIN`].
const DELAY_FACTOR: u32 = 50;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 5;
/// A pass may move an eighth of the data, or this much if that is more.
const BUDGET_BYTES: usize = 12 << 20;

/// The memory of the process at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) data_bytes: usize,
    /// The resident memory beyond the data.
    pub(super) surplus_bytes: usize,
    /// The free memory below the process limit.
    pub(super) free_bytes: usize,
    /// The least waste that is worth a pass.
    pub(super) threshold_bytes: usize,
}

impl Sample {
    /// Whether writes fragment memory faster than the pass compacts it. That is so if the surplus has grown since `start` by more than two
    /// harmless causes explain: deleted data whose pages are still resident, and the `moved_bytes` that the pass has copied.
    pub(super) fn has_outrun(self, start: Sample, moved_bytes: usize) -> bool {
        let deleted = start.data_bytes.saturating_sub(self.data_bytes);
        self.surplus_bytes > start.surplus_bytes + deleted + moved_bytes + self.threshold_bytes / 8
    }

    /// The most bytes that a pass may move. A page is freed only once its last block has moved, so all moved data is resident twice for a
    /// while.
    pub(super) fn budget_bytes(self) -> usize {
        (self.data_bytes / 8)
            .max(BUDGET_BYTES)
            .min(self.free_bytes / 8)
    }
}

/// The backoff after futile passes. A pass that helps resets it to the default.
#[derive(Default)]
pub(super) struct Schedule {
    /// The sample after the last futile pass.
    last: Sample,
    futile_passes: u32,
    retry_at: Duration,
}

impl Schedule {
    pub(super) fn is_due(&self, sample: Sample, now: Duration) -> bool {
        let may_retry =
            self.futile_passes <= DOUBLINGS_MAX || sample.data_bytes != self.last.data_bytes;
        sample.surplus_bytes > sample.threshold_bytes
            && (self.has_grown(sample) || may_retry && now >= self.retry_at)
    }

    fn has_grown(&self, sample: Sample) -> bool {
        sample.surplus_bytes > self.last.surplus_bytes + sample.threshold_bytes / 2
    }

    pub(super) fn note_futile(&mut self, after: Sample, cpu: Duration, now: Duration) {
        let doublings = match self.has_grown(after) {
            true => 0,
            false => self.futile_passes.min(DOUBLINGS_MAX),
        };
        *self = Schedule {
            last: after,
            futile_passes: doublings + 1,
            retry_at: now + DELAY_MIN.max(cpu * DELAY_FACTOR) * (1 << doublings),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: Sample = Sample {
        data_bytes: 8 << 30,
        surplus_bytes: 100,
        free_bytes: usize::MAX,
        threshold_bytes: 20,
    };

    #[test]
    fn futile_passes_end_until_something_changes() {
        let (mut schedule, mut passes) = (Schedule::default(), Vec::new());
        let with = |surplus_bytes| Sample {
            surplus_bytes,
            ..SAMPLE
        };
        assert!(!schedule.is_due(with(20), Duration::ZERO));
        for now in (0..10_000).map(Duration::from_secs) {
            if schedule.is_due(SAMPLE, now) {
                passes.push(now.as_secs());
                schedule.note_futile(SAMPLE, Duration::from_millis(40), now);
            }
        }
        assert_eq!(passes, [0, 2, 6, 14, 30, 62]);
        let is_due = |sample, seconds| schedule.is_due(sample, Duration::from_secs(seconds));
        assert!(!is_due(with(110), 63) && is_due(with(111), 63));
        let changed = Sample {
            data_bytes: 1,
            ..SAMPLE
        };
        assert!(!is_due(changed, 125) && is_due(changed, 126));
    }

    #[test]
    fn only_a_growing_process_outruns_a_pass() {
        for (deleted, moved, expected) in [(0, 0, true), (50, 0, false), (0, 50, false)] {
            let now = Sample {
                data_bytes: SAMPLE.data_bytes - deleted,
                surplus_bytes: 150,
                ..SAMPLE
            };
            assert_eq!(now.has_outrun(SAMPLE, moved), expected);
        }
    }

    #[test]
    fn the_budget_shrinks_near_the_process_limit() {
        let budgets = [usize::MAX, 16 << 20, 0].map(|free_bytes| {
            Sample {
                free_bytes,
                ..SAMPLE
            }
            .budget_bytes()
        });
        assert_eq!(budgets, [1 << 30, 2 << 20, 0]);
    }
}
