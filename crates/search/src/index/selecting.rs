//! The live documents that match a plan.
//!
//! Each clause is evaluated within a set of candidates. It reads its postings only if that is cheaper than checking each candidate,
//! and an intersection starts with its most selective clause. So a broad clause beside a selective one costs little.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use roaring::{MultiOps, RoaringBitmap};

use super::document::Document;
use super::phrase::Phrase;
use super::plan::Plan;
use super::postings::Postings;
use super::preload::Wanted;
use super::proximity::Places;
use super::store::{SEEK_STEPS, Store};
use super::terms::{CHECK_STEPS, Terms};
use super::{DocumentId, geo};
use crate::query::Query;
use crate::schema::FieldId;
use crate::{Error, Work};

/// Live documents.
pub(super) type Ids<'a> = Cow<'a, RoaringBitmap>;

/// The steps to take one document from a tree or a short list into a bitmap.
const ENTRY_STEPS: u64 = 2;
/// How far an intersection first counts the matches of its clauses.
const FIRST_CAP: u64 = 64;
/// The estimate for a clause that has no postings to count.
const BROAD: u64 = u64::MAX / 2;

impl Store {
    /// The documents that match the plan of a query, and have not expired.
    pub(super) fn matches<'a>(
        &'a self,
        plan: &Plan<'a>,
        query: &Query,
        expired: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Ids<'a>, Error> {
        let universe = self.universe(query.keys.as_deref(), work)?;
        let mut matches = self.select(plan, universe, work)?;
        if !matches.is_disjoint(expired) {
            *matches.to_mut() -= expired;
        }
        Ok(matches)
    }

    /// The documents of these keys, or all.
    fn universe(&self, keys: Option<&[Vec<u8>]>, work: &mut Work) -> Result<Ids<'_>, Error> {
        let Some(keys) = keys else {
            return Ok(Cow::Borrowed(&self.live));
        };
        work.spend(keys.len() as u64 * SEEK_STEPS)?;
        let ids = keys.iter().filter_map(|key| self.keys.get(&key[..]));
        Ok(Cow::Owned(self.bitmap(ids.copied().collect())))
    }

    /// Those of the candidates that match.
    fn select<'a>(
        &'a self,
        plan: &Plan<'a>,
        within: Ids<'a>,
        work: &mut Work,
    ) -> Result<Ids<'a>, Error> {
        work.spend(4)?;
        let candidates = within.len();
        if candidates == 0 {
            return Ok(within);
        }
        let entries_max = candidates * CHECK_STEPS / ENTRY_STEPS;
        let check = |document: &Document, work: &mut Work| plan.matches(document, work);
        let found = match plan {
            Plan::All | Plan::Optional(_) => return Ok(within),
            Plan::Nothing => return Ok(Ids::default()),
            Plan::Weighted(_, plan) => return self.select(plan, within, work),
            Plan::And(plans, proximity) => {
                let mut within = within;
                for plan in self.cheapest_first(plans, candidates, work)? {
                    within = self.select(plan, within, work)?;
                }
                let Some(proximity) = proximity.filter(|_| !within.is_empty()) else {
                    return Ok(within);
                };
                if let Some(phrase) = Phrase::new(self, plans, work)? {
                    let kept = phrase.filter(self, &within, proximity, work)?;
                    return Ok(Cow::Owned(self.bitmap(kept)));
                }
                work.expect(within.len() * Places::least_steps(plans))?;
                let mut places = Places::default();
                return self.filter(&within, plan.fields(), work, |document, work| {
                    places.are_close(proximity, plans, document, work)
                });
            }
            Plan::Or(plans) => {
                let mut all = RoaringBitmap::new();
                for plan in plans {
                    let part = self.select(plan, self.copy(&within, work)?, work)?;
                    work.spend(self.steps(&all) + self.steps(&part))?;
                    all |= &*part;
                }
                return Ok(Cow::Owned(all));
            }
            Plan::Not(plan) => {
                let excluded = self.select(plan, self.copy(&within, work)?, work)?;
                work.spend(self.steps(&within) + self.steps(&excluded))?;
                return Ok(Cow::Owned(&*within - &*excluded));
            }
            Plan::Words(terms) | Plan::Tags(terms) => self.union(
                terms,
                self.check_steps(terms).saturating_mul(candidates),
                work,
            )?,
            Plan::Range(field, range) => {
                self.ranges(*field, std::slice::from_ref(range), entries_max, work)?
            }
            Plan::Near(field, center, meters) => {
                work.spend(4 * SEEK_STEPS)?;
                let near = self.ranges(*field, &geo::cover(*center, *meters), entries_max, work)?;
                let within = match near {
                    Some(near) => self.intersect(near, &within, work)?,
                    None => within,
                };
                return self.filter(&within, plan.fields(), work, check);
            }
            Plan::Missing(field) => Some(&self.column(*field).missing)
                .filter(|missing| self.steps(missing) <= candidates * CHECK_STEPS)
                .map(Cow::Borrowed),
            Plan::VectorRange(target, radius) => {
                let found = self.within_radius(target, *radius, &within, work)?;
                return Ok(Cow::Owned(found));
            }
        };
        match found {
            Some(found) => self.intersect(found, &within, work),
            None => self.filter(&within, plan.fields(), work, check),
        }
    }

    /// About the steps to check one document for terms that are not expanded.
    pub(super) fn check_steps(&self, terms: &Terms<'_>) -> u64 {
        let steps = |field: &FieldId| {
            let tokens = 1 + self.column(*field).tokens / self.keys.len().max(1) as u64;
            CHECK_STEPS + 4 * tokens * terms.patterns() as u64
        };
        terms.fields.iter().map(steps).sum()
    }

    /// The steps of a set operation for one of its operands.
    fn steps(&self, ids: &RoaringBitmap) -> u64 {
        4 + (ids.len() / 4).min(u64::from(self.documents.end()) / 64)
    }

    fn copy<'a>(&self, ids: &Ids<'a>, work: &mut Work) -> Result<Ids<'a>, Error> {
        if let Cow::Owned(ids) = ids {
            work.spend(self.steps(ids))?;
        }
        Ok(ids.clone())
    }

    fn intersect<'a>(
        &self,
        found: Ids<'a>,
        within: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Ids<'a>, Error> {
        // Postings may have documents that are not live.
        if within.len() == self.keys.len() as u64 && self.lexicon.stale_records == 0 {
            return Ok(found);
        }
        work.spend(self.steps(&found) + self.steps(within))?;
        Ok(Cow::Owned(&*found & within))
    }

    /// The candidates that pass a check, which reads these fields.
    fn filter(
        &self,
        within: &RoaringBitmap,
        fields: &[FieldId],
        work: &mut Work,
        mut check: impl FnMut(&Document, &mut Work) -> Result<bool, Error>,
    ) -> Result<Ids<'static>, Error> {
        let mut kept = Vec::new();
        for (id, document) in self.read_ahead(within, Wanted::fields(fields)) {
            kept.extend(check(document, work)?.then_some(id));
        }
        Ok(Cow::Owned(self.bitmap(kept)))
    }

    /// The ids may be in any order, and may repeat.
    pub(super) fn bitmap(&self, mut ids: Vec<DocumentId>) -> RoaringBitmap {
        let end = self.documents.end() as usize;
        if ids.len() <= end / 128 {
            ids.sort_unstable();
            return ids.into_iter().collect();
        }
        let mut bits = vec![0_u8; end.div_ceil(8)];
        for id in ids {
            bits[id as usize / 8] |= 1 << (id % 8);
        }
        RoaringBitmap::from_lsb0_bytes(0, &bits)
    }

    /// The documents with any of the terms, unless that takes more than about `budget` steps.
    fn union<'a>(
        &self,
        terms: &Terms<'a>,
        budget: u64,
        work: &mut Work,
    ) -> Result<Option<Ids<'a>>, Error> {
        let Some(lists) = terms.postings(budget, work)? else {
            return Ok(None);
        };
        let steps = lists.iter().map(|list| match list {
            Postings::Many(list) => self.steps(&list.ids),
            short => short.len() * ENTRY_STEPS,
        });
        let steps: u64 = steps.sum();
        if steps > budget {
            return Ok(None);
        }
        if let [Postings::Many(list)] = lists[..] {
            return Ok(Some(Cow::Borrowed(&list.ids)));
        }
        work.spend(steps)?;
        let (mut short, mut long) = (Vec::new(), Vec::new());
        for list in lists {
            match list {
                Postings::One(id) => short.push(*id),
                Postings::Few(ids) => short.extend(ids),
                Postings::Many(list) => long.push(&list.ids),
            }
        }
        Ok(Some(Cow::Owned(long.union() | self.bitmap(short))))
    }

    /// The document of each entry in these ranges, up to a limit.
    fn entries(
        &self,
        field: FieldId,
        ranges: &[RangeInclusive<u64>],
        limit: u64,
        work: &mut Work,
    ) -> Result<Vec<DocumentId>, Error> {
        let mut ids = Vec::new();
        for range in ranges {
            work.spend(SEEK_STEPS)?;
            let range = (*range.start(), 0)..=(*range.end(), DocumentId::MAX);
            let entries = self.column(field).ordered.range(range);
            for (_, id) in entries.take(limit as usize - ids.len()) {
                work.spend(1)?;
                ids.push(*id);
            }
        }
        Ok(ids)
    }

    /// The documents in these ranges, unless those have more than `limit` entries.
    fn ranges(
        &self,
        field: FieldId,
        ranges: &[RangeInclusive<u64>],
        limit: u64,
        work: &mut Work,
    ) -> Result<Option<Ids<'static>>, Error> {
        let ids = self.entries(field, ranges, limit + 1, work)?;
        if ids.len() as u64 > limit {
            return Ok(None);
        }
        work.spend(ids.len() as u64 * (ENTRY_STEPS - 1))?;
        Ok(Some(Cow::Owned(self.bitmap(ids))))
    }

    /// Counts the matches of all clauses up to a cap that grows until one stays below it. So the cost follows the most selective one.
    fn cheapest_first<'p, 'a>(
        &self,
        plans: &'p [Plan<'a>],
        candidates: u64,
        work: &mut Work,
    ) -> Result<Vec<&'p Plan<'a>>, Error> {
        let mut estimates: Vec<_> = plans.iter().map(|plan| (BROAD, plan)).collect();
        let mut cap = FIRST_CAP.min(candidates);
        while plans.len() > 1 {
            let mut has_changed = false;
            for (estimate, plan) in &mut estimates {
                let before = std::mem::replace(estimate, self.estimate(plan, cap, work)?);
                has_changed |= *estimate != before;
            }
            estimates.sort_by_key(|(estimate, _)| *estimate);
            if estimates[0].0 < cap || estimates[1].0 >= BROAD || cap == candidates || !has_changed
            {
                break;
            }
            cap = (4 * cap).min(candidates);
        }
        Ok(estimates.into_iter().map(|(_, plan)| plan).collect())
    }

    /// About the number of matches, or at least `cap` if there may be that many. It takes a few times `cap` steps for each clause.
    fn estimate(&self, plan: &Plan<'_>, cap: u64, work: &mut Work) -> Result<u64, Error> {
        work.spend(2)?;
        let mut each = (plan.children().iter()).map(|plan| self.estimate(plan, cap, work));
        Ok(match plan {
            Plan::Nothing => 0,
            Plan::All | Plan::Optional(_) | Plan::Not(_) => BROAD,
            Plan::VectorRange(..) => u64::MAX,
            Plan::Missing(field) => self.column(*field).missing.len(),
            Plan::And(..) | Plan::Weighted(..) => {
                each.try_fold(u64::MAX, |least, next| Ok(least.min(next?)))?
            }
            Plan::Or(_) => each.try_fold(0, |sum: u64, next| Ok(sum.saturating_add(next?)))?,
            Plan::Words(terms) | Plan::Tags(terms) => (terms.postings(cap * CHECK_STEPS, work)?)
                .map_or(cap, |lists| lists.into_iter().map(Postings::len).sum()),
            Plan::Range(field, range) => {
                (self.entries(*field, std::slice::from_ref(range), cap, work)?).len() as u64
            }
            Plan::Near(field, center, meters) => {
                work.spend(4 * SEEK_STEPS)?;
                (self.entries(*field, &geo::cover(*center, *meters), cap, work)?).len() as u64
            }
        })
    }
}
