//! How much of the data can spill, and how much has. The rest is *pinned*: keys, stubs, small values and large tables.
//!
//! The sums are kept with tiering off too, because any replica may have to apply an entry with a [`TierBudget`](crate::TierBudget).

use std::ops::{Add, Sub};

use crate::memory::size_class;
use crate::tables::entry::{Entry, Item};

/// Budgets take smaller values to be pinned, whatever a store does. Part of format 4, like the next one.
pub const SPILL_MIN_BYTES: usize = 256;
/// What stays in memory of a value that spills whole.
const STUB_BYTES: usize = 48;

/// Sums over the values that can spill. Only the first is equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierSizes {
    /// Their part of [`Keyspace::data_bytes`](crate::Keyspace::data_bytes).
    pub spillable: usize,
    /// The memory that spilling would still free, apart from loaded copies.
    pub hot: usize,
    /// The memory that it has freed.
    pub saved: usize,
    /// The size of those values on disk.
    pub cold: usize,
}

/// The bytes that count as [hot](TierSizes::hot), but that a whole pass of spills has left, such as the ends of busy lists.
/// They are pinned until they do spill, so that nothing waits for them.
#[derive(Default)]
pub(crate) struct Stuck {
    pub(super) bytes: usize,
    /// The least hot bytes since the pass began, while it has found nothing.
    least: Option<usize>,
}

impl Stuck {
    /// Takes the result of a plan.
    pub(crate) fn note(&mut self, hot: usize, has_found: bool, ends_pass: bool) {
        self.bytes = self.bytes.min(hot);
        self.least = self.least.filter(|_| !has_found).map(|it| it.min(hot));
        if ends_pass {
            self.bytes = self.least.replace(hot).unwrap_or(self.bytes);
        }
    }
}

/// The size of the data to which a limit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Its memory if nothing spills.
    Whole,
    /// Its memory if everything spills that can.
    Pinned,
    /// Its memory and its cold values, as they are.
    Stored,
}

impl Measure {
    /// The size of data that takes `memory_bytes` now.
    pub fn of(self, memory_bytes: usize, sizes: TierSizes) -> usize {
        match self {
            Measure::Whole => memory_bytes + sizes.saved,
            Measure::Pinned => memory_bytes.saturating_sub(sizes.hot),
            Measure::Stored => memory_bytes + sizes.cold,
        }
    }

    pub(crate) fn of_entry(self, entry: Entry<'_>) -> usize {
        let sizes = TierSizes::of(entry, entry.data_bytes()).unwrap_or_default();
        self.of(entry.memory_bytes().saturating_sub(sizes.saved), sizes)
    }
}

impl TierSizes {
    /// Those of an entry with that [`Entry::data_bytes`]; `None` if all of it is pinned.
    #[inline(always)]
    pub(crate) fn of(entry: Entry<'_>, data_bytes: usize) -> Option<TierSizes> {
        match data_bytes < SPILL_MIN_BYTES {
            true => None,
            false => TierSizes::of_large(entry, data_bytes),
        }
    }

    #[inline(never)]
    fn of_large(entry: Entry<'_>, data_bytes: usize) -> Option<TierSizes> {
        let saved =
            || (entry.memory_bytes()).saturating_sub(entry.allocated_bytes() + size_of::<Item>());
        if let Some(object) = entry.object()
            && let spillable @ 1.. = object.spillable_parts_bytes()
        {
            let cold = object.cold_parts_bytes();
            return Some(TierSizes {
                spillable,
                hot: spillable.saturating_sub(cold),
                saved: if cold > 0 { saved() } else { 0 },
                cold,
            });
        }
        entry
            .spillable_bytes()
            .filter(|it| *it >= SPILL_MIN_BYTES)?;
        let (head, index) = entry.head_and_index_bytes();
        let stub = (head + STUB_BYTES).next_multiple_of(16);
        let mut sizes = TierSizes {
            spillable: data_bytes - index - stub,
            ..TierSizes::default()
        };
        match entry.extent() {
            Some(extent) => (sizes.saved, sizes.cold) = (saved(), extent.size_bytes()),
            None => sizes.hot = entry.allocated_bytes().saturating_sub(size_class(stub)),
        }
        Some(sizes)
    }

    #[inline]
    fn combine(self, other: TierSizes, with: impl Fn(usize, usize) -> usize) -> TierSizes {
        TierSizes {
            spillable: with(self.spillable, other.spillable),
            hot: with(self.hot, other.hot),
            saved: with(self.saved, other.saved),
            cold: with(self.cold, other.cold),
        }
    }
}

impl Add for TierSizes {
    type Output = TierSizes;

    #[inline]
    fn add(self, other: TierSizes) -> TierSizes {
        self.combine(other, usize::add)
    }
}

impl Sub for TierSizes {
    type Output = TierSizes;

    #[inline]
    fn sub(self, other: TierSizes) -> TierSizes {
        self.combine(other, usize::sub)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_outlasts_a_fruitless_pass_is_stuck() {
        let mut stuck = Stuck::default();
        let plans = [
            (50, false, true),
            (50, true, false),
            (30, false, true),
            (90, false, true),
            (10, true, false),
        ];
        let bytes = plans.map(|(hot, has_found, ends_pass)| {
            stuck.note(hot, has_found, ends_pass);
            stuck.bytes
        });
        assert_eq!(bytes, [0, 0, 0, 30, 10]);
    }
}
