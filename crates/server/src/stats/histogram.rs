//! Latency histograms with logarithmic buckets, eight per doubling.

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of buckets per doubling of the time.
const PER_OCTAVE: u64 = 8;
/// The last bucket holds all times from 2^40 ns (18 minutes) on.
const OCTAVES: u64 = 40;
const BUCKETS: usize = ((OCTAVES - 2) * PER_OCTAVE) as usize;

/// One core's histogram, which has a single writer.
#[derive(Debug)]
pub(super) struct Histogram([AtomicU64; BUCKETS]);

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram([const { AtomicU64::new(0) }; BUCKETS])
    }
}

/// The bucket of a time in nanoseconds.
fn bucket(nanos: u64) -> usize {
    if nanos < PER_OCTAVE {
        return nanos as usize;
    }
    let octave = u64::from(nanos.ilog2()) - 3;
    let within = (nanos >> octave) & (PER_OCTAVE - 1);
    (((octave + 1) * PER_OCTAVE + within) as usize).min(BUCKETS - 1)
}

/// The longest time in a bucket.
fn longest(bucket: usize) -> u64 {
    let (octave, within) = (bucket as u64 / PER_OCTAVE, bucket as u64 % PER_OCTAVE);
    match octave {
        0 => within,
        octave => ((PER_OCTAVE + within + 1) << (octave - 1)) - 1,
    }
}

impl Histogram {
    /// Counts `calls` that took `nanos` each.
    #[inline]
    pub(super) fn note(&self, nanos: u64, calls: u64) {
        super::add(&self.0[bucket(nanos)], calls);
    }
}

/// The sum of the histograms of several cores.
#[derive(Clone, Debug, PartialEq)]
pub struct Latencies(Vec<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(vec![0; BUCKETS])
    }
}

impl Latencies {
    pub(super) fn add(&mut self, histogram: &Histogram) {
        for (sum, count) in self.0.iter_mut().zip(&histogram.0) {
            *sum += count.load(Ordering::Relaxed);
        }
    }

    pub(crate) fn merge(&mut self, other: &Latencies) {
        for (count, other) in self.0.iter_mut().zip(&other.0) {
            *count += other;
        }
    }

    /// The calls since `earlier`; too few if the statistics were reset meanwhile.
    pub fn since(&self, earlier: &Latencies) -> Latencies {
        let pairs = self.0.iter().zip(&earlier.0);
        Latencies(
            pairs
                .map(|(now, earlier)| now.saturating_sub(*earlier))
                .collect(),
        )
    }

    /// The calls that took less than `nanos`; exact for a power of two.
    pub fn calls_below(&self, nanos: u64) -> u64 {
        self.0[..bucket(nanos)].iter().sum()
    }

    /// The number of calls.
    pub fn calls(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The latency in nanoseconds at this percentile, from 0 to 100.
    pub fn percentile(&self, percent: f64) -> u64 {
        let calls = self.calls();
        let rank = (percent / 100.0 * calls as f64).ceil().max(1.0) as u64;
        let mut seen = 0;
        let reaches = |count: &u64| {
            seen += count;
            seen >= rank.min(calls)
        };
        self.0.iter().position(reaches).map_or(0, longest)
    }

    /// Cumulative counts for the limits 1, 2, 4... microseconds, as in `LATENCY HISTOGRAM`. Limits that add no calls are omitted.
    pub(crate) fn by_doubling(&self) -> Vec<(u64, u64)> {
        let (mut found, mut seen, mut reported) = (Vec::new(), 0, 0);
        let mut limit = 1;
        for (bucket, count) in self.0.iter().enumerate() {
            while longest(bucket) >= limit * 1024 {
                if seen > reported {
                    found.push((limit, seen));
                    reported = seen;
                }
                limit *= 2;
            }
            seen += count;
        }
        if seen > reported {
            found.push((limit, seen));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_is_in_the_bucket_that_ends_after_it() {
        for nanos in (0..100_000).chain([1 << 30, (1 << 39) + 12345]) {
            let bucket = bucket(nanos);
            assert!(longest(bucket) >= nanos, "{nanos}");
            assert!(bucket == 0 || longest(bucket - 1) < nanos, "{nanos}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    fn of(times: &[(u64, u64)]) -> Latencies {
        let histogram = Histogram::default();
        for (nanos, calls) in times {
            histogram.note(*nanos, *calls);
        }
        let mut latencies = Latencies::default();
        latencies.add(&histogram);
        latencies
    }

    #[test]
    fn percentiles_are_within_an_eighth() {
        let latencies = of(&[(1000, 98), (1_000_000, 1), (50_000_000, 1)]);
        for (percent, nanos) in [
            (0.0, 1000_u64),
            (50.0, 1000),
            (98.0, 1000),
            (99.0, 1_000_000),
            (99.9, 50_000_000),
            (100.0, 50_000_000),
        ] {
            let found = latencies.percentile(percent);
            assert!(
                (nanos..nanos * 9 / 8).contains(&found),
                "{percent}: {found}"
            );
        }
        assert_eq!(Latencies::default().percentile(50.0), 0);
    }

    #[test]
    fn counts_by_doubling_leave_out_what_adds_nothing() {
        let latencies = of(&[(900, 2), (3000, 1), (100_000, 4)]);
        assert_eq!(latencies.by_doubling(), [(1, 2), (4, 3), (128, 7)]);
        assert_eq!(Latencies::default().by_doubling(), []);
    }
}
