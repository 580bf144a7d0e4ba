//! One selection on one index: its hits, and the standing of a changed document against a merged result.

use std::borrow::Cow;

use roaring::RoaringBitmap;

use super::document::{self, Document};
use super::plan::{Plan, Target};
use super::rank::{Best, Rank, SortKey};
use super::scoring::Scoring;
use super::store::{Change, SEEK_STEPS, Store};
use super::terms::CHECK_STEPS;
use super::{Cutoff, DocumentId, Found, Hit, Order, ReadText, Selection, Statistics};
use crate::schema::{FieldId, FieldKind};
use crate::{Error, Value, Work};

/// The steps of a [`ReadText`].
const READ_STEPS: u64 = 100;
/// The steps of one entry in a walk of keys or numbers.
const ENTRY_STEPS: u64 = 2;

/// What a document is to a merged result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Outside,
    /// It counts in the total, and ranks behind the wanted hits.
    Counted,
    /// It may be among the wanted hits.
    Wanted,
}

pub(super) struct Run<'a> {
    store: &'a Store,
    selection: Selection<'a>,
    /// It is [resolved](Selection::resolved_order).
    order: Order,
    plan: Plan<'a>,
    scoring: Scoring<'a>,
    knn: Option<Target<'a>>,
}

/// A vector that yields a distance, with the greatest one that it yields.
type Yielding<'r> = (&'r Target<'r>, f64);

impl<'a> Run<'a> {
    pub(super) fn new(
        store: &'a Store,
        selection: Selection<'a>,
        statistics: &'a Statistics,
        work: &mut Work,
    ) -> Result<Run<'a>, Error> {
        let query = selection.query;
        work.spend(store.columns.len() as u64)?;
        let knn = query.knn.as_ref();
        let knn = knn.map(|knn| Target::new(store, &knn.probe, work));
        Ok(Run {
            store,
            selection,
            order: selection.resolved_order(),
            knn: knn.transpose()?.flatten(),
            plan: Plan::new(store, &query.root, work)?,
            scoring: Scoring::new(store, query, statistics),
        })
    }

    pub(super) fn search(
        &self,
        expired: &RoaringBitmap,
        read_text: &mut ReadText<'_>,
        work: &mut Work,
    ) -> Result<Found, Error> {
        let (store, query) = (self.store, self.selection.query);
        let universe = store.universe(query.keys.as_deref(), work)?;
        let mut matches = store.select(&self.plan, universe, work)?;
        if !matches.is_disjoint(expired) {
            *matches.to_mut() -= expired;
        }
        let yielding = self.yielding();
        let mut rank =
            |id, work: &mut Work| self.rank(&store.documents[id], &yielding, read_text, work);
        let mut ranked = Vec::new();
        let total = if let Some(knn) = &query.knn {
            if let Some(target) = &self.knn {
                for id in store.nearest(knn, target, &matches, work)? {
                    ranked.push((rank(id, work)?, id));
                }
            }
            ranked.len() as u64
        } else {
            if self.selection.count == 0 {
                // Only the total is wanted.
            } else if let Some(ids) = self.first_by_key(&matches, work)? {
                for id in ids {
                    ranked.push((rank(id, work)?, id));
                }
            } else {
                if self.order == Order::Relevance {
                    self.scoring.prepare(&self.plan, &matches, work)?;
                }
                let first = self.first_by_number(&matches, work)?;
                let mut best = Best::new(self.selection.count);
                for id in first.as_ref().unwrap_or(&matches) {
                    best.offer(rank(id, work)?, id, work)?;
                }
                ranked = best.into_sorted();
            }
            matches.len()
        };
        let hits = (ranked.into_iter()).map(|(rank, id)| self.hit(rank, id, &yielding, work));
        let hits = hits.collect::<Result<_, _>>()?;
        Ok(Found { total, hits })
    }

    fn yielding(&self) -> Vec<Yielding<'_>> {
        let ranges = self
            .plan
            .leaves()
            .into_iter()
            .filter_map(|leaf| match leaf {
                Plan::VectorRange(target, radius) => Some((target, *radius)),
                _ => None,
            });
        let all = (self.knn.iter().map(|knn| (knn, f64::INFINITY))).chain(ranges);
        all.filter(|(target, _)| target.yields.is_some()).collect()
    }

    /// The most entries of an ordered structure that are worth reading to find the wanted matches, if they are expected within those.
    fn walk_limit(&self, matches: &RoaringBitmap) -> Option<usize> {
        let (count, all) = (matches.len(), self.store.keys.len() as u64);
        let expected = (count.min(self.selection.count as u64) * all).checked_div(count)?;
        (expected <= 2 * count).then_some(4 * count as usize)
    }

    /// The wanted matches in their order, if that is the order of keys and they are soon found among all keys.
    fn first_by_key(
        &self,
        matches: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Option<Vec<DocumentId>>, Error> {
        let is_by_key = self.order == Order::Any
            || self.order == Order::Relevance && self.scoring.is_constant();
        let Some(limit) = self.walk_limit(matches).filter(|_| is_by_key) else {
            return Ok(None);
        };
        let wanted = self.selection.count.min(matches.len() as usize);
        let mut first = Vec::new();
        for id in self.store.keys.values().take(limit) {
            work.spend(ENTRY_STEPS)?;
            first.extend(matches.contains(*id).then_some(id));
            if first.len() == wanted {
                return Ok(Some(first));
            }
        }
        Ok(None)
    }

    /// The wanted matches and those that tie with the last, if they are sorted by a number and soon found among all numbers.
    fn first_by_number(
        &self,
        matches: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Option<RoaringBitmap>, Error> {
        let (Order::Field(field, is_descending), Some(limit)) =
            (self.order, self.walk_limit(matches))
        else {
            return Ok(None);
        };
        let is_numeric = (self.store.field(field)).is_some_and(|it| it.kind == FieldKind::Numeric);
        if !is_numeric || self.selection.count as u64 >= matches.len() {
            return Ok(None);
        }
        let mut entries = self.store.column(field).ordered.iter();
        let (mut first, mut last) = (Vec::new(), None);
        for _ in 0..limit {
            work.spend(ENTRY_STEPS)?;
            let entry = match is_descending {
                true => entries.next_back(),
                false => entries.next(),
            };
            if first.len() >= self.selection.count && entry.map(|(number, _)| *number) != last {
                first.sort_unstable();
                return Ok(Some(first.into_iter().collect()));
            }
            let Some(&(number, id)) = entry else {
                break;
            };
            if matches.contains(id) {
                work.spend(CHECK_STEPS)?;
                if self.store.documents[id].numbers(field).next() == Some(number) {
                    first.push(id);
                    last = Some(number);
                }
            }
        }
        Ok(None)
    }

    fn rank(
        &self,
        document: &'a Document,
        yielding: &[Yielding<'_>],
        read_text: &mut ReadText<'_>,
        work: &mut Work,
    ) -> Result<Rank<'a>, Error> {
        work.spend(2)?;
        let by = match self.order {
            Order::Any => SortKey::Missing,
            Order::Relevance => {
                SortKey::number(Some(self.scoring.score(&self.plan, document, work)?))
            }
            Order::Distance(at, _) => SortKey::number(distance(at, document, yielding, work)?),
            Order::Field(field, _) => self.sort_key(document, field, read_text, work)?,
        };
        Ok(Rank::new(by, self.order, &document.key))
    }

    /// Whether the order needs texts that the index lacks.
    fn reads_texts(&self) -> bool {
        matches!(self.order, Order::Field(field, _) if self.store.field(field).is_some_and(|field| {
            matches!(field.kind, FieldKind::Text { .. }) && !field.is_sortable
        }))
    }

    /// A field with several values sorts by the first.
    fn sort_key(
        &self,
        document: &'a Document,
        id: FieldId,
        read_text: &mut ReadText<'_>,
        work: &mut Work,
    ) -> Result<SortKey<'a>, Error> {
        work.spend(CHECK_STEPS)?;
        let Some(field) = self.store.field(id).filter(|_| !document.lacks(id)) else {
            return Ok(SortKey::Missing);
        };
        let text = match field.kind {
            FieldKind::Numeric => {
                return Ok((document.numbers(id).next()).map_or(SortKey::Missing, SortKey::Number));
            }
            FieldKind::Text { .. } if !field.is_sortable => {
                work.spend(READ_STEPS)?;
                let text = read_text(&document.key, id, work)?;
                work.spend(text.as_ref().map_or(0, Vec::len) as u64 / 4)?;
                text.map(|text| document::sort_text(field, &text).into())
            }
            FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                document.sort_text(id, &self.store.lexicon).map(Cow::from)
            }
            FieldKind::Geo => {
                work.spend(SEEK_STEPS)?;
                let first = document.points(id).next();
                first.map(|(east, north)| format!("{east},{north}").into_bytes().into())
            }
            FieldKind::Vector(_) => None,
        };
        Ok(text.map_or(SortKey::Missing, SortKey::Text))
    }

    fn hit(
        &self,
        rank: Rank<'_>,
        id: DocumentId,
        yielding: &[Yielding<'_>],
        work: &mut Work,
    ) -> Result<Hit, Error> {
        let document = &self.store.documents[id];
        let names = self.selection.query.distance_names.len();
        let distances = (0..names).map(|at| distance(at, document, yielding, work));
        let mut hit = Hit {
            distances: distances.collect::<Result<_, _>>()?,
            key: document.key.to_vec(),
            ..Hit::default()
        };
        match (self.order, rank.by.into_value()) {
            (Order::Relevance, Value::Number(score)) => hit.score = score,
            (Order::Field(..), value) => hit.sort_key = value,
            _ => {}
        }
        if self.selection.with_scores && self.order != Order::Relevance {
            hit.score = self.scoring.score(&self.plan, document, work)?;
        }
        if self.selection.query.yields_payloads {
            // A copy of each could be far more than the limit on an answer allows.
            work.spend(document.payload().len() as u64)?;
            hit.payload = document.payload().to_vec();
        }
        work.spend(10 + (hit.key.len() + hit.sort_key.memory_bytes()) as u64 / 16)?;
        Ok(hit)
    }

    /// False if each change leaves its document outside the result, or counted and behind the wanted hits.
    ///
    /// The set of the documents that count, and the wanted ones among them, are then the same after each of these changes.
    pub(super) fn is_affected(
        &self,
        changes: impl Iterator<Item = Change>,
        cutoff: &Cutoff,
        work: &mut Work,
    ) -> Result<bool, Error> {
        let keys = self.selection.query.keys.as_ref();
        work.spend(keys.map_or(0, Vec::len) as u64 * SEEK_STEPS)?;
        let mut keys: Option<Vec<&[u8]>> = keys.map(|keys| keys.iter().map(|it| &it[..]).collect());
        keys.iter_mut().for_each(|keys| keys.sort_unstable());
        let yielding = self.yielding();
        let mut standing = |id: Option<DocumentId>| {
            work.spend(CHECK_STEPS)?;
            let is_named = |document: &&Document| {
                (keys.as_ref()).is_none_or(|keys| keys.binary_search(&&*document.key).is_ok())
            };
            match id.map(|id| &self.store.documents[id]).filter(is_named) {
                Some(document) => self.standing(document, cutoff, &yielding, work),
                None => Ok(Standing::Outside),
            }
        };
        for change in changes {
            let before = standing(change.old)?;
            if before == Standing::Wanted
                || change.new != change.old && standing(change.new)? != before
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn standing(
        &self,
        document: &'a Document,
        cutoff: &Cutoff,
        yielding: &[Yielding<'_>],
        work: &mut Work,
    ) -> Result<Standing, Error> {
        if !self.plan.matches(document, work)? {
            return Ok(Standing::Outside);
        }
        let is_behind = |rank: Rank<'_>, last: &Option<Hit>, order| {
            (last.as_ref()).is_some_and(|last| rank > Rank::of(last, order))
        };
        if let (Some(knn), Some(order)) =
            (&self.selection.query.knn, self.selection.nearest_order())
        {
            let distance = match self.knn.as_ref().filter(|_| knn.count > 0) {
                Some(target) => target.least(document.vectors(target.field), work)?,
                None => None,
            };
            let rank = Rank::new(SortKey::number(distance), order, &document.key);
            if distance.is_none() || is_behind(rank, &cutoff.farthest, order) {
                return Ok(Standing::Outside);
            }
        }
        let is_counted = self.selection.count == 0
            || !self.reads_texts() && {
                let rank = self.rank(document, yielding, &mut |_, _, _| Ok(None), work)?;
                is_behind(rank, &cutoff.last, self.order)
            };
        Ok(match is_counted {
            true => Standing::Counted,
            false => Standing::Wanted,
        })
    }
}

/// The first distance that a document yields under the name with that position.
fn distance(
    name: usize,
    document: &Document,
    yielding: &[Yielding<'_>],
    work: &mut Work,
) -> Result<Option<f32>, Error> {
    work.spend(1 + yielding.len() as u64 / 4)?;
    for (target, radius) in (yielding.iter()).filter(|(target, _)| target.yields == Some(name)) {
        if let Some(distance) = target.within(*radius, document, work)? {
            return Ok(Some(distance));
        }
    }
    Ok(None)
}
