//! How much of an import is in flight. Its requests grow until their data outweighs their latency, so that a long link stays busy.

use std::time::Duration;

/// A request must stay far below the cluster's timeouts.
const TIME_MAX: Duration = Duration::from_secs(1);
/// With less latency, the smallest requests fill a link, and larger ones would only take memory.
const LATENCY_MIN: Duration = Duration::from_millis(20);
/// Fewer requests may all have met a pause.
const SAMPLES_MIN: usize = 5;

/// The size of a request, as a multiple of the smallest.
pub(super) struct Scale {
    pub(super) factor: usize,
    most: usize,
    /// The shortest time of a request so far.
    fastest: Duration,
    samples: usize,
}

impl Scale {
    /// The first request to be noted should have next to no data.
    pub(super) fn up_to(most: usize) -> Scale {
        Scale {
            factor: 1,
            most,
            fastest: Duration::MAX,
            samples: 0,
        }
    }

    /// The target has committed a request, which `was_full` if a larger one would have held more.
    pub(super) fn note_commit(&mut self, took: Duration, was_full: bool) {
        (self.fastest, self.samples) = (self.fastest.min(took), self.samples + 1);
        let is_distant = self.samples >= SAMPLES_MIN && self.fastest >= LATENCY_MIN;
        if !is_distant || took > TIME_MAX.min(10 * self.fastest) {
            self.factor = self.factor.div_ceil(2);
        } else if was_full && took < (TIME_MAX / 2).min(4 * self.fastest) {
            self.factor = self.most.min(2 * self.factor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_grow_until_their_data_outweighs_the_latency() {
        let settle = |scale: &mut Scale, latency, each| {
            scale.note_commit(Duration::from_millis(latency), false);
            for _ in 0..20 {
                let millis = latency + each * scale.factor as u64;
                scale.note_commit(Duration::from_millis(millis), true);
            }
            scale.factor
        };
        for (latency, each, factor) in [(9, 1, 1), (30, 10, 16), (30, 100, 1), (300, 100, 2)] {
            assert_eq!(settle(&mut Scale::up_to(16), latency, each), factor);
        }
        let scale = &mut Scale::up_to(4);
        assert_eq!([settle(scale, 30, 10), settle(scale, 30, 200)], [4, 1]);
    }
}
