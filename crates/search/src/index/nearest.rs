//! KNN and `VECTOR_RANGE`: the nearest of the documents that match a filter.

use roaring::RoaringBitmap;
use vectors::VectorId;

use super::plan::Target;
use super::rank::{Best, Rank, SortKey};
use super::store::Store;
use super::{DocumentId, Order};
use crate::query::Knn;
use crate::schema::FieldKind;
use crate::{Error, Work};

/// A walk keeps at least this many candidates. With Redis's default of 10, it misses a quarter of the ten nearest.
const EF_MIN: usize = 64;

/// The documents whose vector ids a scan reads at once, so that their cache misses overlap.
const BATCH: usize = 256;
/// The steps that a distance in a graph takes beyond one in a scan, for its cache misses and queues.
pub(super) const WALK_STEPS: u64 = 10;

/// A document with vectors, and bounds on the least of their distances.
struct Candidate<'a> {
    id: DocumentId,
    vectors: &'a [u32],
    least: f64,
    most: f64,
}

impl Candidate<'_> {
    fn distance(&self, target: &Target<'_>, work: &mut Work) -> Result<f64, Error> {
        if self.least == self.most {
            return Ok(self.least);
        }
        Ok(target.least(self.vectors, work)?.unwrap_or(self.most))
    }
}

impl Store {
    /// In the order of their distances and keys.
    pub(super) fn nearest(
        &self,
        knn: &Knn,
        target: &Target<'_>,
        matches: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Vec<DocumentId>, Error> {
        if knn.count == 0 {
            return Ok(Vec::new());
        }
        let best = match self.walk(knn, target, matches, work)? {
            Some(best) if best.len() == knn.count => best,
            _ => self.scan(knn, target, matches, work)?,
        };
        Ok(best.into_sorted().into_iter().map(|(_, id)| id).collect())
    }

    fn rank_by_distance(&self, id: DocumentId, distance: f64) -> Rank<'_> {
        let key = &self.documents[id].key;
        Rank::new(SortKey::number(Some(distance)), Order::Any, key)
    }

    /// Those of the documents that have a vector within the radius.
    pub(super) fn within_radius(
        &self,
        target: &Target<'_>,
        radius: f64,
        candidates: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<RoaringBitmap, Error> {
        let (radius, mut found) = (target.rounded(radius), Vec::new());
        self.each_batch(target, candidates, work, |batch, work| {
            for it in batch.iter().filter(|it| it.least <= radius) {
                if it.most <= radius || it.distance(target, work)? <= radius {
                    found.push(it.id);
                }
            }
            Ok(())
        })?;
        Ok(self.bitmap(found))
    }

    fn scan(
        &self,
        knn: &Knn,
        target: &Target<'_>,
        matches: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Best<'_>, Error> {
        let (mut best, mut farthest) = (Best::new(knn.count), f64::INFINITY);
        self.each_batch(target, matches, work, |batch, work| {
            batch.retain(|it| it.least <= farthest);
            // The likely winners go first, so that few others need their exact distances.
            if batch.len() > knn.count {
                batch.select_nth_unstable_by(knn.count, |a, b| a.least.total_cmp(&b.least));
            }
            for it in batch {
                if it.least <= farthest {
                    let distance = it.distance(target, work)?;
                    best.offer(self.rank_by_distance(it.id, distance), it.id, work)?;
                    farthest = best.last_number().unwrap_or(farthest);
                }
            }
            Ok(())
        })?;
        Ok(best)
    }

    /// Visits those of the documents that have vectors.
    fn each_batch(
        &self,
        target: &Target<'_>,
        ids: &RoaringBitmap,
        work: &mut Work,
        mut visit: impl FnMut(&mut Vec<Candidate<'_>>, &mut Work) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut ids, mut batch) = (ids.iter(), Vec::new());
        loop {
            batch.clear();
            batch.extend(ids.by_ref().take(BATCH).map(|id| Candidate {
                id,
                vectors: self.documents[id].vectors(target.field),
                least: f64::INFINITY,
                most: f64::INFINITY,
            }));
            if batch.is_empty() {
                return Ok(());
            }
            let count: usize = batch.iter().map(|it| it.vectors.len()).sum();
            work.spend(batch.len() as u64 + count as u64 * target.steps)?;
            batch.retain(|it| !it.vectors.is_empty());
            let mut vectors = Vec::with_capacity(count);
            for it in &batch {
                vectors.extend(it.vectors.iter().map(|id| VectorId(*id)));
            }
            let mut bounds = target.vectors.bounds(&target.probe, &vectors).into_iter();
            for it in &mut batch {
                for [least, most] in bounds.by_ref().take(it.vectors.len()) {
                    (it.least, it.most) = (it.least.min(least), it.most.min(most));
                }
            }
            visit(&mut batch, work)?;
        }
    }

    /// Searches the graph, if that is allowed and cheaper than a scan.
    fn walk(
        &self,
        knn: &Knn,
        target: &Target<'_>,
        matches: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<Option<Best<'_>>, Error> {
        let graph = match self.field(target.field).map(|field| &field.kind) {
            Some(FieldKind::Vector(field)) if !knn.is_exact => field.graph,
            _ => None,
        };
        let graph = graph.filter(|_| target.vectors.adopted().is_none());
        let (Some(graph), count @ 1..) = (graph, matches.len()) else {
            return Ok(None);
        };
        // A walk computes about `links` distances for each candidate, and passes the documents that the filter refuses.
        let ef = knn.ef.max(knn.count).max(EF_MIN);
        let distances =
            (ef.saturating_mul(graph.links) as u64).saturating_mul(self.keys.len() as u64) / count;
        if distances.saturating_mul(2) >= count {
            return Ok(None);
        }
        let steps = target.steps + WALK_STEPS;
        let limit = (2 * count).min(work.left() / steps);
        let mut found = Vec::new();
        let spent = target.vectors.candidates(
            &target.probe,
            ef,
            limit as usize,
            &|id| matches.contains(id),
            &mut |id| found.push(id),
        );
        work.spend(spent.map_or(limit, |spent| spent as u64) * steps)?;
        if spent.is_none() {
            return Ok(None);
        }
        // The walk may have missed the nearest of a document's vectors, and its distances are approximate.
        self.scan(knn, target, &self.bitmap(found), work).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::Rng;

    use super::*;
    use crate::index::Index;
    use crate::query::VectorProbe;
    use crate::schema::Schema;
    use crate::source::{Extracted, Values};
    use crate::text::Language;

    #[test]
    fn bounds_change_no_result_of_a_scan() {
        for metric in ["L2", "IP", "COSINE"] {
            let text =
                format!("SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 100 DISTANCE_METRIC {metric}");
            let args = Vec::from_iter(text.split(' ').map(str::as_bytes));
            let mut index = Index::new(Arc::new(Schema::parse(&args).unwrap()), 1);
            // Some vectors are equal, and many distances are closer than their bounds.
            let point = |rng: &mut Rng| {
                let mut own = Rng::new(rng.below(500));
                Vec::from_iter((0..100).map(|_| own.below(1000) as f64 / 999.0))
            };
            let rng = &mut Rng::new(1);
            for number in 0..700 {
                let vectors = (0..number % 3).map(|_| point(rng)).collect();
                let document = Extracted {
                    fields: vec![Values::Vectors(vectors)],
                    language: Language::default(),
                    score: 1.0,
                    payload: Vec::new(),
                };
                index.put(format!("{number}").as_bytes(), Some(document));
            }
            let (store, work) = (&index.store, &mut Work::within(u64::MAX));
            let ids = RoaringBitmap::from_iter(0..700_u32);
            for count in [1, 2, 10, 100, 300, 466] {
                let probe = VectorProbe {
                    field: 0,
                    vector: point(rng),
                    yields: None,
                };
                let target = Target::new(store, &probe, work).unwrap().unwrap();
                let mut all = Vec::from_iter(ids.iter().filter_map(|id| {
                    let document = &store.documents[id];
                    let distance = target.least(document.vectors(0), work).unwrap()?;
                    Some((distance, &document.key, id))
                }));
                all.sort_by(|a, b| a.partial_cmp(b).unwrap());
                let knn = Knn {
                    probe,
                    count,
                    ef: 10,
                    is_exact: true,
                };
                let nearest = store.nearest(&knn, &target, &ids, work).unwrap();
                assert_eq!(nearest, Vec::from_iter(all[..count].iter().map(|it| it.2)));
                let radius = all[count - 1].0;
                let within = all.iter().filter(|it| it.0 <= radius).map(|it| it.2);
                let found = store.within_radius(&target, radius, &ids, work).unwrap();
                assert_eq!(found, RoaringBitmap::from_iter(within));
            }
        }
    }
}
