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
        self.each_distance(target, candidates, work, |id, distance, _| {
            found.extend((distance <= radius).then_some(id));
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
        self.each_distance(target, matches, work, |id, distance, work| {
            if distance <= farthest {
                best.offer(self.rank_by_distance(id, distance), id, work)?;
                farthest = best.last_number().unwrap_or(farthest);
            }
            Ok(())
        })?;
        Ok(best)
    }

    /// Visits each of the documents that has vectors, with the least of their distances.
    fn each_distance(
        &self,
        target: &Target<'_>,
        ids: &RoaringBitmap,
        work: &mut Work,
        mut visit: impl FnMut(DocumentId, f64, &mut Work) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut ids, mut batch) = (ids.iter(), Vec::new());
        loop {
            batch.clear();
            let next = ids.by_ref().take(BATCH);
            batch.extend(next.map(|id| (id, self.documents[id].vectors(target.field))));
            if batch.is_empty() {
                return Ok(());
            }
            let count: usize = batch.iter().map(|(_, own)| own.len()).sum();
            work.spend(batch.len() as u64 + count as u64 * target.steps)?;
            let vectors = batch.iter().flat_map(|it| it.1).map(|id| VectorId(*id));
            let mut distances = target.vectors.distances(&target.probe, vectors);
            for &(id, own) in &batch {
                let own = distances.by_ref().take(own.len());
                if let Some(distance) = own.min_by(f64::total_cmp) {
                    visit(id, distance, work)?;
                }
            }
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
            &mut |id, distance| found.push((id, f64::from(distance))),
        );
        work.spend(spent.map_or(limit, |spent| spent as u64) * steps)?;
        if spent.is_none() {
            return Ok(None);
        }
        work.spend(2 * found.len() as u64)?;
        found.sort_unstable_by_key(|(id, _)| *id);
        found.dedup_by_key(|(id, _)| *id);
        let mut best = Best::new(knn.count);
        for (id, distance) in found {
            // The walk may have missed the nearest of a document's vectors, and rounds the distances of doubles.
            let distance = match self.documents[id].vectors(target.field) {
                [_] if !target.vectors.has_doubles() => distance,
                several => target.least(several, work)?.unwrap_or(distance),
            };
            best.offer(self.rank_by_distance(id, distance), id, work)?;
        }
        Ok(Some(best))
    }
}
