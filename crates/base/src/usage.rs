//! Samples of the requests and the data, by the [stems](Prefix::stem_of) of their keys. A resize chooses key families from them.
//!
//! Nothing here is replicated, and no reply depends on it. All tables are bounded.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::layout::List;
use crate::{Prefix, Rng, ShardId, Slot, SlotMap, layout, lock};

/// The most shapes of a [`Usage`], and the most stems of [`StemSizes`].
pub const ROWS_MAX: usize = 1024;
/// The most shapes that a node reports, and the status shows, as spanning shards.
pub const SPANNING_MAX: usize = 64;
/// A request counts with its first stems.
const STEMS_MAX: usize = 16;

/// A kind of request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// The stems of its keys, ascending.
    pub stems: Vec<Prefix>,
    /// It uses keys of several slots in a way that is slow unless they are on one shard.
    pub is_entangled: bool,
}

/// Estimated numbers of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// All of them.
    pub requests: u64,
    /// Those whose keys were on several shards.
    pub spanning: u64,
}

/// The requests of some time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    shapes: BTreeMap<Shape, Count>,
}

/// The estimated memory of the keys of each stem.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StemSizes {
    bytes: BTreeMap<Prefix, u64>,
}

layout!(Shape { is_entangled, stems: List }, where "stems": |it| it.stems.len() <= STEMS_MAX);
layout!(Count { requests, spanning });
layout!(Usage { shapes: List }, where "shapes": |it| it.shapes.len() <= ROWS_MAX);
layout!(StemSizes { bytes: List }, where "stems": |it| it.bytes.len() <= ROWS_MAX);

/// Takes the lighter half out of a table.
fn take_lighter_half<K: Ord, V>(table: &mut BTreeMap<K, V>, weight: fn(&V) -> u64) -> Vec<(K, V)> {
    let mut rows: Vec<_> = std::mem::take(table).into_iter().collect();
    rows.sort_by_key(|(_, value)| weight(value));
    table.extend(rows.split_off(rows.len() / 2));
    rows
}

impl Usage {
    /// Each shape with its requests.
    pub fn shapes(&self) -> impl Iterator<Item = (&Shape, Count)> {
        self.shapes.iter().map(|(shape, count)| (shape, *count))
    }

    /// The requests of one shape.
    pub fn count_of(&self, shape: &Shape) -> Count {
        self.shapes.get(shape).copied().unwrap_or_default()
    }

    /// Counts requests. A full table forgets its rarer shapes.
    pub fn add(&mut self, shape: Shape, count: Count) {
        let sum = self.shapes.entry(shape).or_default();
        sum.requests = sum.requests.saturating_add(count.requests);
        sum.spanning = sum.spanning.saturating_add(count.spanning);
        if self.shapes.len() > ROWS_MAX {
            take_lighter_half(&mut self.shapes, |count| count.requests);
        }
    }

    /// Adds all of another one.
    pub fn merge(&mut self, other: &Usage) {
        (other.shapes()).for_each(|(shape, count)| self.add(shape.clone(), count));
    }

    /// Halves all counts, so that later requests weigh more.
    pub fn decay(&mut self) {
        self.shapes.retain(|_, count| {
            (count.requests, count.spanning) = (count.requests / 2, count.spanning / 2);
            count.requests > 0
        });
    }
}

impl StemSizes {
    /// Each stem with its bytes.
    pub fn stems(&self) -> impl Iterator<Item = (Prefix, u64)> {
        self.bytes.iter().map(|(stem, bytes)| (*stem, *bytes))
    }

    /// Counts data. A full table shortens its smaller stems, so no byte is lost.
    pub fn add(&mut self, stem: Prefix, bytes: u64) {
        let (mut first, mut rows) = (Some((stem, bytes)), Vec::new());
        while let Some((stem, bytes)) = first.take().or_else(|| rows.pop()) {
            let sum = self.bytes.entry(stem).or_default();
            *sum = sum.saturating_add(bytes);
            if self.bytes.len() > ROWS_MAX {
                let shorter = |stem: Prefix| {
                    let parent = stem.ancestors().last();
                    parent.unwrap_or_else(|| stem.truncated(stem.len() / 2))
                };
                let small = take_lighter_half(&mut self.bytes, |bytes| *bytes);
                rows.extend(
                    small
                        .into_iter()
                        .map(|(stem, bytes)| (shorter(stem), bytes)),
                );
            }
        }
    }
}

/// The keys of one request.
#[derive(Debug, Default)]
pub struct Sample {
    shape: Shape,
    first: Option<(Slot, ShardId)>,
    spans: bool,
}

impl Sample {
    /// Adds a key, which the request needs together with the earlier ones.
    pub fn add(&mut self, key: &[u8], slots: &SlotMap) {
        let place = (Slot::of_key(key), slots.owner_of_key(key));
        let first = *self.first.get_or_insert(place);
        self.shape.is_entangled |= first != place;
        self.spans |= first.1 != place.1;
        let (stem, stems) = (Prefix::stem_of(key), &mut self.shape.stems);
        if let Err(at) = stems.binary_search(&stem)
            && stems.len() < STEMS_MAX
        {
            stems.insert(at, stem);
        }
    }
}

/// Picks requests at random: all of a few, and one in `INTERVAL_MAX` of many. The interval doubles after each `STEP` samples.
#[derive(Debug, Default)]
pub struct Sampler<const STEP: u32, const INTERVAL_MAX: u32> {
    /// The requests before the next sample. Threads that share it may lose a count.
    countdown: AtomicU32,
    taken: Mutex<Taken>,
}

/// For requests with one key, which only show the load.
pub type LoadSampler = Sampler<8, 2048>;
/// For requests that may have several keys.
pub type ShapeSampler = Sampler<64, 64>;

#[derive(Debug, Default)]
struct Taken {
    usage: Usage,
    /// It decides the interval.
    recent: u32,
    /// The interval that the countdown was drawn for, as a power of two.
    level: u32,
    seed: u64,
}

impl<const STEP: u32, const INTERVAL_MAX: u32> Sampler<STEP, INTERVAL_MAX> {
    /// Counts a request. Returns whether it is to be [recorded](Sampler::record).
    #[inline]
    pub fn is_due(&self) -> bool {
        let left = self.countdown.load(Ordering::Relaxed).checked_sub(1);
        left.map(|left| self.countdown.store(left, Ordering::Relaxed))
            .is_none()
    }

    /// Records a request that was due. It stands for those that were passed over.
    pub fn record(&self, sample: Sample) {
        let mut taken = lock(&self.taken);
        if sample.first.is_some() {
            let requests = 1 << taken.level;
            let spanning = if sample.spans { requests } else { 0 };
            taken.usage.add(sample.shape, Count { requests, spanning });
        }
        taken.recent = (taken.recent + 1).min(STEP * (INTERVAL_MAX.ilog2() + 2));
        taken.level = (taken.recent / STEP).min(INTERVAL_MAX.ilog2());
        taken.seed += 1;
        // A fixed interval could keep step with a client's cycle of requests.
        let gap = Rng::new(taken.seed).below((2 << taken.level) - 1);
        (self.countdown).store(gap.try_into().unwrap_or(0), Ordering::Relaxed);
    }

    /// Moves the samples to `all`, and shortens the interval by two steps. It is meant to be called once a second.
    pub fn drain_into(&self, all: &mut Usage) {
        let mut taken = lock(&self.taken);
        taken.recent = taken.recent.saturating_sub(2 * STEP);
        let usage = std::mem::take(&mut taken.usage);
        drop(taken);
        all.merge(&usage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_estimate_a_cycle_of_requests() {
        let (sampler, slots, mut samples) = (ShapeSampler::default(), SlotMap::even(2), 0);
        // `a` and `b` are on different shards.
        let cycle = [["x:{a}", "y:{a}"], ["a", "b"]];
        for keys in cycle
            .iter()
            .cycle()
            .take(200_000)
            .filter(|_| sampler.is_due())
        {
            let mut sample = Sample::default();
            keys.iter()
                .for_each(|key| sample.add(key.as_bytes(), &slots));
            sampler.record(sample);
            samples += 1;
        }
        let mut usage = Usage::default();
        sampler.drain_into(&mut usage);
        assert!(
            samples < 4000 && usage.shapes().count() == 2,
            "{samples}: {usage:?}"
        );
        for (shape, count) in usage.shapes() {
            assert!(count.requests.abs_diff(100_000) < 10_000, "{count:?}");
            assert_eq!(shape.is_entangled, shape.stems.len() == 2);
            assert_eq!(
                count.spanning,
                if shape.is_entangled {
                    count.requests
                } else {
                    0
                }
            );
        }
    }

    #[test]
    fn many_stems_keep_their_bytes_under_a_shorter_one() {
        let mut sizes = StemSizes::default();
        for number in 0..10_000 {
            sizes.add(
                Prefix::new(format!("user:n{number}:").as_bytes()).unwrap(),
                3,
            );
        }
        let of_users = sizes.stems().filter(|(stem, _)| stem.starts_with(b"user:"));
        assert_eq!(of_users.map(|(_, bytes)| bytes).sum::<u64>(), 30_000);
        assert!(sizes.stems().count() <= ROWS_MAX);
    }
}
