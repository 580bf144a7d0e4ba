//! One selection on one index: its hits, and the standing of a changed document against a merged result.

use std::borrow::Cow;
use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::batch::Batch;
use super::document::{self, Document, Patch};
use super::plan::{Plan, Target};
use super::preload::Wanted;
use super::rank::{Best, Rank, SortKey};
use super::scoring::Scoring;
use super::store::{Change, SEEK_STEPS, Store};
use super::terms::CHECK_STEPS;
use super::{Cutoff, DocumentId, Hit, Order, RETIRED_BYTES_MAX, ReadText, Selection, Statistics};
use crate::content::{Fields, Projection};
use crate::schema::{FieldId, FieldKind};
use crate::value::rounding_error;
use crate::{Error, Value, Work};

/// The steps of a [`ReadText`].
const READ_STEPS: u64 = 100;
/// The steps to make a hit.
const HIT_STEPS: u64 = 10;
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

/// A remembered change, as a search at some time sees it.
pub(super) struct Past<'c> {
    pub(super) change: Change,
    /// The document that it has changed in place, with the patches that undo that.
    pub(super) amended: Option<(DocumentId, &'c [Patch])>,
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
        plan: Plan<'a>,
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
            plan,
            scoring: Scoring::new(store, query, statistics),
        })
    }

    /// See [`Index::visit_hits`](super::Index::visit_hits).
    pub(super) fn visit_hits<E: From<Error>>(
        &self,
        expired: &RoaringBitmap,
        projection: Option<&Projection>,
        read_text: &mut ReadText<'_>,
        work: &mut Work,
        mut visit: impl FnMut(Hit, &mut Work) -> Result<(), E>,
    ) -> Result<u64, E> {
        let (yielding, documents) = (self.yielding(), &self.store.documents);
        let (total, ranked) = self.ranked(expired, &yielding, read_text, work)?;
        work.spend(HIT_STEPS * ranked.len() as u64)?;
        let sortable = projection.and_then(|it| Some((&it.named, it.sortable.as_deref()?)));
        let wanted = Wanted {
            fields: sortable.map_or(&[], |it| it.1),
            has_key: true,
        };
        for (rank, id) in wanted.ahead(ranked.into_iter(), |it| &documents[it.1]) {
            let mut hit = self.hit(rank, id, &yielding, work)?;
            if let Some((names, fields)) = sortable {
                hit.fields = self.sortable_fields(&documents[id], names, fields, work)?;
            }
            visit(hit, work)?;
        }
        Ok(total)
    }

    /// The number of matches, and the wanted ones in the order of their keys.
    pub(super) fn wanted_ids(
        &self,
        expired: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<(u64, Vec<DocumentId>), Error> {
        let (total, ranked) = self.ranked(expired, &[], &mut |_, _, _| Ok(None), work)?;
        work.spend(HIT_STEPS * ranked.len() as u64)?;
        Ok((total, ranked.iter().map(|it| it.1).collect()))
    }

    /// The number of matches, and the wanted ones.
    fn ranked(
        &self,
        expired: &RoaringBitmap,
        yielding: &[Yielding<'_>],
        read_text: &mut ReadText<'_>,
        work: &mut Work,
    ) -> Result<(u64, Vec<(Rank<'a>, DocumentId)>), Error> {
        let (store, query) = (self.store, self.selection.query);
        let matches = store.matches(&self.plan, query, expired, work)?;
        let mut rank =
            |id, work: &mut Work| self.rank(&store.documents[id], yielding, read_text, work);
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
                ranked.reserve_exact(ids.len());
                for id in ids {
                    ranked.push((rank(id, work)?, id));
                }
            } else if self.order == Order::Relevance {
                ranked = self.best_by_score(&matches, work)?.into_sorted();
            } else {
                let first = self.first_by_number(&matches, work)?;
                let mut best = Best::new(self.selection.count);
                let wanted = match &self.order {
                    Order::Field(field, _) if store.field(*field).is_some() => {
                        Wanted::fields(std::slice::from_ref(field))
                    }
                    order => Wanted {
                        fields: &[],
                        has_key: *order == Order::Any,
                    },
                };
                for (id, _) in store.read_ahead(first.as_ref().unwrap_or(&matches), wanted) {
                    best.offer(rank(id, work)?, id, work)?;
                }
                ranked = best.into_sorted();
            }
            matches.len()
        };
        Ok((total, ranked))
    }

    fn best_by_score(&self, matches: &RoaringBitmap, work: &mut Work) -> Result<Best<'a>, Error> {
        self.scoring.prepare(&self.plan, matches, work)?;
        let (mut best, mut candidates) = (Best::new(self.selection.count), Vec::new());
        for batch in Batch::all(self.store, matches) {
            work.spend(SEEK_STEPS + batch.len() as u64)?;
            let scores = self.scoring.scores(&self.plan, &batch, work)?;
            let least = best.least_score(&scores);
            candidates.clear();
            candidates.extend((0..scores.len()).filter(|at| scores[*at] >= least));
            // Keys break ties, which are common.
            (candidates.iter()).for_each(|at| base::prefetch(batch.documents[*at].key.as_ptr()));
            for &at in &candidates {
                let (score, key) = (SortKey::number(Some(scores[at])), &batch.documents[at].key);
                best.offer(Rank::new(score, self.order, key), batch.ids[at], work)?;
            }
        }
        Ok(best)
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
                let error = rounding_error(document.numeral(id));
                let error = error.clamp(i32::MIN.into(), i32::MAX.into()) as i32;
                let key = |bits| SortKey::Number(bits, error);
                return Ok(document.numbers(id).next().map_or(SortKey::Missing, key));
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
        if let SortKey::Number(_, error) = rank.by {
            hit.sort_error = error;
        }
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
        if self.selection.query.yields_terms {
            (self.plan).add_terms(self.store, document, &mut hit.terms, work)?;
        }
        work.spend((hit.key.len() + hit.sort_key.memory_bytes()) as u64 / 16)?;
        Ok(hit)
    }

    /// The sort keys that a document has for these `SORTABLE` fields, under the second of each pair of names.
    fn sortable_fields(
        &self,
        document: &Document,
        names: &[(Vec<u8>, Vec<u8>)],
        fields: &[FieldId],
        work: &mut Work,
    ) -> Result<Fields, Error> {
        let mut found = Vec::with_capacity(fields.len());
        for ((_, name), id) in names.iter().zip(fields) {
            work.spend(name.len() as u64 / 16)?;
            let value = self.sortable_value(document, *id, work)?;
            found.extend(value.map(|it| (name.clone(), it)));
        }
        Ok(found)
    }

    fn sortable_value(
        &self,
        document: &Document,
        id: FieldId,
        work: &mut Work,
    ) -> Result<Option<Value>, Error> {
        let mut value = None;
        self.store.read_sortable(document, id, true, &mut value);
        work.spend(CHECK_STEPS + value.as_ref().map_or(0, Value::memory_bytes) as u64 / 16)?;
        Ok(value)
    }

    /// False if each change leaves its document outside the result, or counted and behind the wanted hits.
    ///
    /// The set of the documents that count, and the wanted ones among them, are then the same after each of these changes.
    /// The latest change comes first.
    pub(super) fn is_affected<'c>(
        &self,
        changes: impl Iterator<Item = Past<'c>>,
        cutoff: &Cutoff,
        work: &mut Work,
    ) -> Result<bool, Error> {
        let keys = self.selection.query.keys.as_ref();
        work.spend(keys.map_or(0, Vec::len) as u64 * SEEK_STEPS)?;
        let mut keys: Option<Vec<&[u8]>> = keys.map(|keys| keys.iter().map(|it| &it[..]).collect());
        keys.iter_mut().for_each(|keys| keys.sort_unstable());
        let yielding = self.yielding();
        // Copies of the amended documents, as they were at the current change.
        let (mut earlier, mut copied_bytes) = (BTreeMap::new(), 0);
        let standing =
            |id: Option<DocumentId>, earlier: &BTreeMap<_, Document>, work: &mut Work| {
                work.spend(CHECK_STEPS)?;
                let is_named = |document: &&Document| {
                    (keys.as_ref()).is_none_or(|keys| keys.binary_search(&&*document.key).is_ok())
                };
                let document = id.map(|id| earlier.get(&id).unwrap_or(&self.store.documents[id]));
                match document.filter(is_named) {
                    Some(document) => self.standing(document, cutoff, &yielding, work),
                    None => Ok(Standing::Outside),
                }
            };
        for Past { change, amended } in changes {
            let differs = change.new != change.old || amended.is_some();
            let after = differs
                .then(|| standing(change.new, &earlier, work))
                .transpose()?;
            if let Some((id, undo)) = amended {
                let document = &self.store.documents[id];
                if !earlier.contains_key(&id) {
                    copied_bytes += document.memory_bytes();
                    if copied_bytes > RETIRED_BYTES_MAX {
                        return Ok(true);
                    }
                    work.spend(document.memory_bytes() as u64 / 64)?;
                }
                let copy = earlier.entry(id).or_insert_with(|| document.clone());
                work.spend(undo.len() as u64 * (1 + copy.memory_bytes() as u64 / 1024))?;
                for patch in undo {
                    copy.apply(*patch);
                }
            }
            let before = standing(change.old, &earlier, work)?;
            if before == Standing::Wanted || after.is_some_and(|it| it != before) {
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
) -> Result<Option<f64>, Error> {
    work.spend(1 + yielding.len() as u64 / 4)?;
    for (target, radius) in (yielding.iter()).filter(|(target, _)| target.yields == Some(name)) {
        if let Some(distance) = target.within(*radius, document, work)? {
            return Ok(Some(distance));
        }
    }
    Ok(None)
}
