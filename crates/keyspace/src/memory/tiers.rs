//! The sizes of the data that can spill to disk and that has spilled. The rest is *pinned* in memory: keys, stubs, small values and large
//! tables.
//!
//! The sums are kept with tiering off too, because any replica may have to apply an entry with a [`TierBudget`](crate::TierBudget).

use std::ops::{Add, Sub};

use crate::allocation::size_class;
use crate::entry::{Entry, Item};

/// Budgets treat smaller values as pinned, even if a replica is configured to spill them. Like `STUB_BYTES`, this is part of format 4:
/// all replicas must use the same number.
pub const SPILL_MIN_BYTES: usize = 256;
/// The memory that remains of a value that spills as a whole.
const STUB_BYTES: usize = 48;

/// Totals over the values that can spill. Only `spillable` is equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierSizes {
    /// The values' contribution to [`Keyspace::data_bytes`](crate::Keyspace::data_bytes).
    pub spillable: usize,
    /// The memory that spilling the values which are still in memory would free. Excludes the cached copies of values that are on disk.
    pub hot: usize,
    /// The memory that spilling has freed.
    pub saved: usize,
    /// The size of the spilled values on disk.
    pub cold: usize,
}

/// How the data is measured against a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// The memory used if nothing spills.
    Whole,
    /// The memory used if every spillable value spills.
    Pinned,
    /// The current memory plus the values on disk.
    Stored,
}

impl Measure {
    /// Measures data that currently uses `memory_bytes`.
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
    /// The sizes of an entry with the given [`Entry::data_bytes`]; `None` if the entry is fully pinned.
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
