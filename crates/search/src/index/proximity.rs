//! Phrases and slop: where the words of clauses stand in one document.

use std::collections::{BTreeMap, BTreeSet};

use super::document::{Document, Occurrences};
use super::plan::Plan;
use super::terms::CHECK_STEPS;
use crate::query::Proximity;
use crate::{Error, Work};

/// See [`Occurrences::add_places`].
type Place = u32;

/// The memory of a place, with spare capacity.
const PLACE_BYTES: usize = 2 * size_of::<Place>();

/// The places of the words of several clauses in one document. Its memory is reused for the next document.
#[derive(Default)]
pub(super) struct Places {
    /// The places of each clause, in ascending order. Optional and negated words have no place.
    all: Vec<Place>,
    /// Where those of each clause end, if it has any.
    ends: Vec<usize>,
    /// For each of these clauses but the first, its first place that a search in order has not passed.
    next: Vec<usize>,
}

impl Places {
    /// The fewest steps of [`Places::are_close`].
    pub(super) fn least_steps(plans: &[Plan<'_>]) -> u64 {
        let each = plans.iter().map(|plan| match plan {
            Plan::Words(terms) => 2 + CHECK_STEPS * terms.fields.len() as u64,
            _ => 2,
        });
        each.sum()
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.ends.clear();
    }

    /// Adds the next clause, given the occurrences of its terms.
    #[inline]
    pub(super) fn add_clause<'o>(
        &mut self,
        found: impl ExactSizeIterator<Item = &'o Occurrences<'o>>,
        work: &mut Work,
    ) -> Result<(), Error> {
        let (start, is_sorted) = (self.all.len(), found.len() == 1);
        for occurrences in found {
            let steps = occurrences.terms.len() as u64 / 2;
            work.holding(self.all.len() * PLACE_BYTES, |it| it.spend(steps))?;
            occurrences.add_all_places(&mut self.all);
        }
        if !is_sorted {
            work.spend((self.all.len() - start) as u64)?;
            self.sort_from(start);
        }
        self.end_clause(start);
        Ok(())
    }

    fn sort_from(&mut self, start: usize) {
        if !self.all[start..].is_sorted_by(|one, other| one < other) {
            let mut own = self.all.split_off(start);
            own.sort_unstable();
            own.dedup();
            self.all.extend(own);
        }
    }

    #[inline]
    fn end_clause(&mut self, start: usize) {
        if self.all.len() > start {
            self.ends.push(self.all.len());
        }
    }

    /// The clauses must match.
    fn read(
        &mut self,
        plans: &[Plan<'_>],
        document: &Document,
        work: &mut Work,
    ) -> Result<(), Error> {
        self.clear();
        for plan in plans {
            let start = self.all.len();
            self.collect(plan, document, work)?;
            self.sort_from(start);
            self.end_clause(start);
        }
        Ok(())
    }

    fn collect(
        &mut self,
        plan: &Plan<'_>,
        document: &Document,
        work: &mut Work,
    ) -> Result<(), Error> {
        work.spend(2)?;
        match plan {
            Plan::Words(terms) => {
                for field in &terms.fields {
                    let (field, before) = (document.terms(*field), self.all.len());
                    terms.visit(field, work, |_, run| field.add_places(run, &mut self.all))?;
                    let added = (self.all.len() - before) as u64;
                    work.holding(before * PLACE_BYTES, |it| it.spend(2 * added))?;
                }
            }
            Plan::Optional(_) => {}
            _ => {
                for child in plan.children() {
                    let needs_check =
                        matches!(plan, Plan::Or(_)) && !matches!(child, Plan::Words(_));
                    let held_bytes = self.all.len() * PLACE_BYTES;
                    if !needs_check || work.holding(held_bytes, |it| child.matches(document, it))? {
                        self.collect(child, document, work)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The places of each clause that has any.
    fn lists(&self) -> impl Iterator<Item = &[Place]> {
        let mut start = 0;
        (self.ends.iter()).map(move |end| &self.all[std::mem::replace(&mut start, *end)..*end])
    }

    /// Whether each clause has a place after that of the one before it, all within that width. It passes each place once.
    fn follow_within(&mut self, width: u64, work: &mut Work) -> Result<bool, Error> {
        if let [middle, end] = self.ends[..] {
            work.spend(end as u64 / 2)?;
            let (ones, others) = self.all.split_at(middle);
            return Ok(pair_follows_within(ones, others, width));
        }
        self.next.clone_from(&self.ends);
        for &start in &self.all[..self.ends[0]] {
            work.spend(self.ends.len() as u64 / 2)?;
            let mut last = start;
            for (next, &end) in self.next.iter_mut().zip(&self.ends[1..]) {
                while *next < end && self.all[*next] <= last {
                    *next += 1;
                }
                if *next == end {
                    return Ok(false);
                }
                last = self.all[*next];
            }
            if u64::from(last - start) < width {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether clauses that all match have their words close enough.
    pub(super) fn are_close(
        &mut self,
        proximity: Proximity,
        plans: &[Plan<'_>],
        document: &Document,
        work: &mut Work,
    ) -> Result<bool, Error> {
        self.read(plans, document, work)?;
        self.are_within(proximity, work)
    }

    /// Whether the clauses that it has are close enough.
    pub(super) fn are_within(
        &mut self,
        proximity: Proximity,
        work: &mut Work,
    ) -> Result<bool, Error> {
        let count = self.ends.len();
        if count < 2 {
            return Ok(true);
        }
        let width = count as u64 + u64::from(proximity.slop.unwrap_or(u32::MAX));
        let is_near = |start: &Place, later: &Place| u64::from(later - start) < width;
        if proximity.is_in_order {
            return self.follow_within(width, work);
        }
        let mut windows = Vec::with_capacity(count);
        for start in &self.all {
            work.spend(2 * count as u64)?;
            let each = self.lists().map(|list| {
                let rest = &list[list.partition_point(|place| place < start)..];
                &rest[..rest.partition_point(|place| is_near(start, place))]
            });
            windows.clear();
            windows.extend(each.take_while(|it| !it.is_empty()));
            if windows.len() == count && have_own_places(&windows, work)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// [`Places::follow_within`] for two clauses, with no branch on their order.
fn pair_follows_within(ones: &[Place], others: &[Place], width: u64) -> bool {
    let (mut at, mut other_at) = (0, 0);
    while let (Some(&one), Some(&other)) = (ones.get(at), others.get(other_at)) {
        // This wraps unless the other is later.
        if u64::from(other).wrapping_sub(u64::from(one) + 1) < width - 1 {
            return true;
        }
        at += usize::from(one < other);
        other_at += usize::from(one >= other);
    }
    false
}

/// Whether each clause can have a place of its own. This is a bipartite matching, which grows along shortest augmenting paths.
fn have_own_places(lists: &[&[Place]], work: &mut Work) -> Result<bool, Error> {
    let mut owners: BTreeMap<Place, usize> = BTreeMap::new();
    'clauses: for clause in 0..lists.len() {
        // Each clause that could move, with the place that it would leave and the entry of the clause that would take it.
        let mut movers = vec![(clause, None)];
        let mut seen = BTreeSet::new();
        let mut next = 0;
        while let Some(&(mover, _)) = movers.get(next) {
            for &place in lists[mover] {
                work.spend(4)?;
                if let Some(&owner) = owners.get(&place) {
                    movers.extend(seen.insert(place).then_some((owner, Some((place, next)))));
                    continue;
                }
                let mut step = Some((place, next));
                while let Some((place, entry)) = step {
                    owners.insert(place, movers[entry].0);
                    step = movers[entry].1;
                }
                continue 'clauses;
            }
            next += 1;
        }
        return Ok(false);
    }
    Ok(true)
}

/// For a plan that matches: the sum of the squared least distances between consecutive words of its intersections.
pub(super) fn squared_gaps(
    plan: &Plan<'_>,
    document: &Document,
    work: &mut Work,
) -> Result<f64, Error> {
    let (Plan::And(..) | Plan::Weighted(..)) = plan else {
        return Ok(0.0);
    };
    let mut sum = 0.0;
    for child in plan.children() {
        sum += squared_gaps(child, document, work)?;
    }
    let mut places = Places::default();
    places.read(plan.children(), document, work)?;
    for (ones, others) in places.lists().zip(places.lists().skip(1)) {
        work.spend(2 * ones.len() as u64)?;
        let gaps = ones.iter().flat_map(|one| {
            let at = others.partition_point(|other| other < one);
            (others[at.saturating_sub(1)..].iter().take(2)).map(move |other| other.abs_diff(*one))
        });
        sum += gaps.min().map_or(0.0, |gap| u64::from(gap).pow(2) as f64);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clauses_that_overlap_need_distinct_places() {
        let have = |lists: &[&[Place]]| have_own_places(lists, &mut Work::within(999)).unwrap();
        assert!(have(&[&[1, 2], &[2, 3], &[1]]));
        assert!(!have(&[&[1, 2], &[1], &[2], &[3, 4]]));
    }
}
