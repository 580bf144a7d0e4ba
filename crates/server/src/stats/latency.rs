//! The latency spikes that `LATENCY` reports.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};

/// The number of samples kept for each event.
const SAMPLES: usize = 160;

/// The latency spikes by event. Each event keeps at most one sample per second, the longest.
#[derive(Debug, Default)]
pub(crate) struct Latency(Mutex<BTreeMap<&'static str, Event>>);

/// Samples of one event, oldest first, and the longest ever.
#[derive(Clone, Debug, Default)]
pub(crate) struct Event {
    samples: VecDeque<(u64, u64)>,
    pub(crate) longest: u64,
}

impl Event {
    /// Each sample as its Unix time in seconds and its duration in milliseconds.
    pub(crate) fn samples(&self) -> impl Iterator<Item = (u64, u64)> {
        self.samples.iter().copied()
    }

    pub(crate) fn last(&self) -> (u64, u64) {
        self.samples.back().copied().unwrap_or_default()
    }
}

impl Latency {
    pub(crate) fn note(&self, event: &'static str, at: Timestamp, took: Duration) {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let second = at.millis() / 1000;
        let mut events = lock(&self.0);
        let event = events.entry(event).or_default();
        event.longest = event.longest.max(millis);
        match event.samples.back_mut() {
            Some((last, longest)) if *last == second => *longest = millis.max(*longest),
            _ => event.samples.push_back((second, millis)),
        }
        if event.samples.len() > SAMPLES {
            event.samples.pop_front();
        }
    }

    /// All events, by name.
    pub(crate) fn events(&self) -> BTreeMap<&'static str, Event> {
        lock(&self.0).clone()
    }

    /// Removes the named events, or all if none is named. Returns the number removed.
    pub(crate) fn reset(&self, names: &[&[u8]]) -> usize {
        let mut events = lock(&self.0);
        let before = events.len();
        let is_meant = |event: &str| names.contains(&event.as_bytes());
        events.retain(|event, _| !names.is_empty() && !is_meant(event));
        before - events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_one_sample_the_longest() {
        let latency = Latency::default();
        for (at, millis) in [(1000, 5), (1500, 9), (1900, 7), (2000, 3)] {
            latency.note(
                "command",
                Timestamp::from_millis(at),
                Duration::from_millis(millis),
            );
        }
        let event = &latency.events()["command"];
        assert_eq!(event.samples().collect::<Vec<_>>(), [(1, 9), (2, 3)]);
        assert_eq!((event.last(), event.longest), ((2, 3), 9));
        for second in 10..1000 {
            latency.note(
                "command",
                Timestamp::from_millis(second * 1000),
                Duration::ZERO,
            );
        }
        assert_eq!(latency.events()["command"].samples().count(), SAMPLES);
        assert_eq!(latency.reset(&[b"foo"]), 0);
        assert_eq!(latency.reset(&[]), 1);
        assert!(latency.events().is_empty());
    }
}
