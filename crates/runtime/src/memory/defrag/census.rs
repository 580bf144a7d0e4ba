//! Estimates how full the allocator's pages are, from the addresses of the data.
//!
//! mimalloc's own statistics do not help: it reports a page's usage only to the thread that owns the page, and it would also count
//! allocations that defragmentation cannot move. So this module assumes mimalloc's page layout. If that assumption is wrong, the only cost
//! is a wasted move.

use std::collections::{HashMap, HashSet};

/// Blocks of up to this size share aligned pages of [`PAGE_BYTES`].
const SMALL_BYTES: usize = 8 << 10;
const PAGE_BYTES: usize = 64 << 10;
/// Larger blocks share pages of this size. Those pages are not aligned, so their usage is estimated per aligned region.
const REGION_BYTES: usize = 512 << 10;
const PAGES: usize = REGION_BYTES / PAGE_BYTES;
/// A page is sparse if less than this percentage is used. A full page can use as little as 87 %.
const SPARSE_PERCENT: usize = 80;

/// A region's number, and either the index of one of its small pages, or [`PAGES`] for the rest of the region.
type Page = (usize, usize);

fn page_of(address: usize, bytes: usize) -> Page {
    let index = match bytes <= SMALL_BYTES {
        true => address % REGION_BYTES / PAGE_BYTES,
        false => PAGES,
    };
    (address / REGION_BYTES, index)
}

/// The live bytes of each page.
#[derive(Default)]
pub(super) struct Census(HashMap<usize, [usize; PAGES + 1]>);

/// The pages to empty.
#[derive(Default)]
pub(super) struct Plan {
    pages: HashSet<Page>,
    budget_bytes: usize,
    /// The free space in the chosen pages.
    pub(super) gain_bytes: usize,
    /// The free space in all sparse pages.
    pub(super) waste_bytes: usize,
}

impl Census {
    pub(super) fn count(&mut self, address: usize, bytes: usize) {
        let (region, index) = page_of(address, bytes);
        self.0.entry(region).or_default()[index] += bytes;
    }

    /// Chooses the sparsest pages whose data fits the budget.
    pub(super) fn plan(self, budget_bytes: usize) -> Plan {
        let mut sparse = Vec::new();
        for (region, live) in self.0 {
            let rest = live[..PAGES].iter().filter(|it| **it == 0).count();
            for (index, live) in live.into_iter().enumerate() {
                let size = PAGE_BYTES * if index < PAGES { 1 } else { rest };
                if live > 0 && live * 100 < size * SPARSE_PERCENT {
                    sparse.push((live * 100 / size, (region, index), live, size - live));
                }
            }
        }
        sparse.sort_unstable();
        let (mut plan, mut moved) = (
            Plan {
                budget_bytes,
                ..Plan::default()
            },
            0,
        );
        for (_, page, live, free) in sparse {
            plan.waste_bytes += free;
            moved += live;
            // Plan to use only three quarters of the budget. The rest is for blocks that are allocated in the chosen pages after the
            // census, which must move too.
            if moved <= budget_bytes - budget_bytes / 4 {
                plan.pages.insert(page);
                plan.gain_bytes += free;
            }
        }
        plan
    }
}

impl Plan {
    /// Whether a block moves. If so, it is charged to the budget.
    pub(super) fn takes(&mut self, address: usize, bytes: usize) -> bool {
        let moves = bytes <= self.budget_bytes && self.pages.contains(&page_of(address, bytes));
        self.budget_bytes -= usize::from(moves) * bytes;
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sparsest_pages_move_within_the_budget() {
        let mut census = Census::default();
        for (page, blocks) in [56, 32, 4, 8].into_iter().enumerate() {
            (0..blocks).for_each(|it| census.count(page * PAGE_BYTES + it * 1024, 1024));
        }
        let mut plan = census.plan(20 << 10);
        assert_eq!((plan.gain_bytes, plan.waste_bytes), (116 << 10, 148 << 10));
        assert_eq!(
            [0, 1, 2, 3].map(|it| plan.takes(it * PAGE_BYTES, 1024)),
            [false, false, true, true]
        );
        assert_eq!(
            (0..64).filter(|_| plan.takes(2 * PAGE_BYTES, 1024)).count(),
            18
        );
    }

    #[test]
    fn larger_blocks_are_judged_by_the_space_between_small_pages() {
        let mut census = Census::default();
        (8..64).for_each(|it| census.count(it * SMALL_BYTES, SMALL_BYTES));
        census.count(0, PAGE_BYTES);
        census.count(REGION_BYTES, PAGE_BYTES);
        let mut plan = census.plan(usize::MAX);
        assert!(!plan.takes(0, PAGE_BYTES) && plan.takes(REGION_BYTES, PAGE_BYTES));
    }
}
