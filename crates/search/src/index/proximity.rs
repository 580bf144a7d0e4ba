//! Phrases and slop: where the words of clauses stand in one document.

use std::collections::{BTreeMap, BTreeSet};

use super::document::Document;
use super::plan::Plan;
use crate::query::Proximity;
use crate::{Error, Work};

/// See [`Occurrences::place`](super::document::Occurrences::place).
type Place = u64;

/// Where the words of a clause that matches stand, in ascending order. Optional and negated words have no place.
fn places(plan: &Plan<'_>, document: &Document, work: &mut Work) -> Result<Vec<Place>, Error> {
    let mut found = Vec::new();
    collect(plan, document, &mut found, work)?;
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

fn collect(
    plan: &Plan<'_>,
    document: &Document,
    found: &mut Vec<Place>,
    work: &mut Work,
) -> Result<(), Error> {
    work.spend(2)?;
    match plan {
        Plan::Words(terms) => {
            for field in &terms.fields {
                let (field, mut runs) = (document.terms(*field), Vec::new());
                terms.visit(field, work, |_, run| runs.push(run))?;
                for run in runs {
                    work.holding(size_of_val(&found[..]), |it| {
                        it.spend(4 + 2 * run.len() as u64)
                    })?;
                    found.extend(run.iter().map(|at| Place::from(field.place(*at))));
                }
            }
        }
        Plan::Optional(_) => {}
        _ => {
            for child in plan.children() {
                let needs_check = matches!(plan, Plan::Or(_)) && !matches!(child, Plan::Words(_));
                let held_bytes = size_of_val(&found[..]);
                if !needs_check || work.holding(held_bytes, |it| child.matches(document, it))? {
                    collect(child, document, found, work)?;
                }
            }
        }
    }
    Ok(())
}

/// The places of each of these matching clauses that has any.
fn lists(
    plans: &[Plan<'_>],
    document: &Document,
    work: &mut Work,
) -> Result<Vec<Vec<Place>>, Error> {
    let (mut lists, mut bytes) = (Vec::new(), 0);
    for plan in plans {
        let list = work.holding(bytes, |it| places(plan, document, it))?;
        bytes += list.capacity() * size_of::<Place>();
        lists.extend(Some(list).filter(|it| !it.is_empty()));
    }
    Ok(lists)
}

/// Whether clauses that all match have their words close enough.
pub(super) fn holds(
    proximity: Proximity,
    plans: &[Plan<'_>],
    document: &Document,
    work: &mut Work,
) -> Result<bool, Error> {
    let lists = lists(plans, document, work)?;
    let count = lists.len();
    if count < 2 {
        return Ok(true);
    }
    let width = count as u64 + u64::from(proximity.slop.unwrap_or(u32::MAX));
    if proximity.is_in_order {
        for start in &lists[0] {
            work.spend(2 * count as u64)?;
            let last = lists[1..].iter().try_fold(start, |before, list| {
                list.get(list.partition_point(|place| place <= before))
            });
            if last.is_some_and(|last| *last < start + width) {
                return Ok(true);
            }
        }
        return Ok(false);
    }
    for start in lists.iter().flatten() {
        work.spend(2 * count as u64)?;
        let end = start + width;
        let windows = lists.iter().map(|list| {
            let rest = &list[list.partition_point(|place| place < start)..];
            Some(&rest[..rest.partition_point(|place| *place < end)]).filter(|it| !it.is_empty())
        });
        if let Some(windows) = windows.collect::<Option<Vec<_>>>()
            && have_own_places(&windows, work)?
        {
            return Ok(true);
        }
    }
    Ok(false)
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
    for pair in lists(plan.children(), document, work)?.windows(2) {
        work.spend(2 * pair[0].len() as u64)?;
        let gaps = pair[0].iter().flat_map(|one| {
            let at = pair[1].partition_point(|other| other < one);
            (pair[1][at.saturating_sub(1)..].iter().take(2)).map(move |other| other.abs_diff(*one))
        });
        sum += gaps.min().map_or(0.0, |gap| (gap * gap) as f64);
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
