//! A shard's part of an aggregation that [takes rows](Aggregation::takes_rows): what a combiner makes of the matches, or a row for each.

use keyspace::Keyspace;
use search::aggregate::{Aggregation, Combiner};
use search::content::{Fields, Loader};
use search::index::{Cells, Hit, Match, Packed, Scan, Selection};
use search::{Error, Value, Work};

use super::{Part, Stop};

impl Part<'_> {
    pub(super) fn aggregate(
        &self,
        aggregation: &Aggregation,
        selection: Selection<'_>,
        work: &mut Work,
    ) -> Result<Packed, Stop> {
        let loader = self.loader(&aggregation.projection, selection)?;
        let combine = |it| self.combine(it, (selection, loader.as_ref()), work);
        match aggregation.combiner().map(combine) {
            Some(result @ (Ok(_) | Err(Stop::Query(Error::OutOfWork)))) => result,
            // Rows may fit where groups do not.
            Some(Err(_)) | None => self.find_rows(aggregation, (selection, loader.as_ref()), work),
        }
    }

    fn combine(
        &self,
        mut combiner: Combiner<'_>,
        (selection, loader): (Selection<'_>, Option<&Loader<'_>>),
        work: &mut Work,
    ) -> Result<Packed, Stop> {
        let (scan, mut cells) = (combiner.scan(), Cells::new());
        let total = self.scan((selection, loader), &scan, work, |found, work| {
            if combiner.wants(found) {
                if let Some(loader) = loader {
                    self.load_cells(loader, found.key(), &mut cells, work)?;
                }
                combiner.add(found, &cells, work)?;
            }
            Ok(combiner.memory_bytes())
        })?;
        Ok(combiner.finish(total))
    }

    fn find_rows(
        &self,
        aggregation: &Aggregation,
        (selection, loader): (Selection<'_>, Option<&Loader<'_>>),
        work: &mut Work,
    ) -> Result<Packed, Stop> {
        let (named, scan) = (&aggregation.projection.named, aggregation.row_scan());
        let mut rows = Packed::of_rows(named.iter().map(|it| it.1.clone()).collect());
        let (mut cells, mut bytes) = (Cells::new(), 0);
        let total = self.scan((selection, loader), &scan, work, |found, work| {
            let key = found.key();
            work.spend(key.len() as u64 / 16)?;
            match loader {
                Some(loader) => self.load_cells(loader, key, &mut cells, work)?,
                None => found.add_cells(&scan, &mut cells, work)?,
            }
            rows.push_row(key, &cells);
            let each = cells.drain(..).map(|(at, value)| {
                let name = &named[usize::from(at)].1;
                size_of::<(Vec<u8>, Value)>() + name.len() + value.memory_bytes()
            });
            bytes += size_of::<Hit>() + size_of::<Fields>() + key.len() + each.sum::<usize>();
            Ok(bytes)
        })?;
        (rows.total, rows.unpacked_bytes) = (total, bytes as u64);
        Ok(rows)
    }

    /// Passes each match to `add`, which returns the size of the answer so far. Returns the total.
    fn scan(
        &self,
        (selection, loader): (Selection<'_>, Option<&Loader<'_>>),
        scan: &Scan,
        work: &mut Work,
        mut add: impl FnMut(Match<'_>, &mut Work) -> Result<usize, Error>,
    ) -> Result<u64, Stop> {
        let mut checked_bytes = 0;
        (self.index.index).visit_matches(selection, scan, work, |batch, following, work| {
            let before = work.left();
            for group in batch.chunks(Keyspace::PREFETCHED) {
                if let Some(loader) = loader {
                    self.prefetch(loader, group, |it| it.key());
                }
                for found in group {
                    let bytes = add(*found, work)?;
                    if bytes > checked_bytes {
                        self.check_size(bytes)?;
                        checked_bytes = bytes;
                    }
                }
            }
            // A short request that will not end in time is repeated as a long one, so it stops at once.
            if !self.is_long {
                work.expect((before - work.left()) * following / batch.len() as u64)?;
            }
            Ok(())
        })
    }

    /// Replaces `cells` by the fields of a document.
    fn load_cells(
        &self,
        loader: &Loader<'_>,
        key: &[u8],
        cells: &mut Cells,
        work: &mut Work,
    ) -> Result<(), Error> {
        cells.clear();
        let at = (key, self.state.stamp());
        (self.access(at, work, |it, work| {
            loader.add_cells((key, it), cells, work)
        }))
        .map(drop)
    }
}
