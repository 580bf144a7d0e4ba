//! The result of a call over all shards.
//!
//! An aggregation may read every document of an index. Its hits stay encoded if none has to be dropped, and are merged as its steps take
//! them.

use base::Timestamp;
use base::layout::Decoded;
use engine::searching::Call;
use search::index::{Cutoff, Found, Hit, Packed, PackedRow, Piece};
use shard::Refusal;

/// The total and the hits of a call.
pub(super) struct Merged {
    /// It has the hits unless they are in `encoded`.
    pub(super) found: Found,
    /// The parts of an aggregation.
    encoded: Vec<Packed>,
}

fn unpack(part: Packed) -> Result<Found, Refusal> {
    part.unpack().map_err(|_| Refusal::Busy)
}

impl Merged {
    fn decoded(found: Found) -> Merged {
        Merged {
            found,
            encoded: Vec::new(),
        }
    }

    fn encoded(parts: Vec<Packed>) -> Merged {
        let total = (parts.iter().map(|it| it.total)).fold(0, u64::saturating_add);
        Merged {
            found: Found {
                total,
                hits: Vec::new(),
            },
            encoded: parts,
        }
    }

    /// The result of the only shard.
    pub(super) fn whole(call: &Call, whole: Packed) -> Result<Merged, Refusal> {
        match call {
            Call::Aggregate(_) => Ok(Merged::encoded(vec![whole])),
            _ => unpack(whole).map(Merged::decoded),
        }
    }

    /// Merges the parts of all shards.
    pub(super) fn new(call: &Call, parts: Vec<Packed>) -> Result<(Merged, Cutoff), Refusal> {
        let selection = call.selection(Timestamp::ZERO);
        // If more hits are wanted than a shard may return, each part is complete, and together they may exceed that count.
        if let (Call::Aggregate(aggregation), Some(it)) = (call, selection)
            && (it.keeps_all(&parts)
                || it.query.knn.is_none() && aggregation.hits_wanted() > it.count)
        {
            return Ok((Merged::encoded(parts), Cutoff::default()));
        }
        let parts: Vec<Found> = parts.into_iter().map(unpack).collect::<Result<_, _>>()?;
        if let Some(selection) = selection {
            let (found, cutoff) = selection.merge(parts);
            return Ok((Merged::decoded(found), cutoff));
        }
        let mut hits = Vec::from_iter(parts.into_iter().flat_map(|it| it.hits));
        hits.sort_by(|one, other| one.key.cmp(&other.key));
        hits.dedup();
        Ok((Merged::decoded(Found { total: 0, hits }), Cutoff::default()))
    }

    /// The number of hits, with the matches that shards have reduced.
    pub(super) fn count(&self) -> u64 {
        let each = self.encoded.iter().map(Packed::covered);
        each.fold(self.found.hits.len() as u64, u64::saturating_add)
    }

    /// The pieces that stand for reduced matches, and the hits in their order: either all as rows, or none. It can be called only once.
    pub(super) fn take_hits(
        &mut self,
        call: &Call,
    ) -> (
        impl Iterator<Item = Decoded<Piece<'_>>>,
        impl Iterator<Item = Decoded<PackedRow<'_>>>,
        impl Iterator<Item = Decoded<Hit>>,
    ) {
        let (rows, hits) = match self.encoded.iter().all(Packed::has_rows) {
            true => (&self.encoded[..], &[][..]),
            false => (&[][..], &self.encoded[..]),
        };
        let encoded = (call.selection(Timestamp::ZERO)).map(|it| it.interleave(hits));
        let decoded = std::mem::take(&mut self.found.hits).into_iter();
        (
            self.encoded.iter().flat_map(Packed::pieces),
            Packed::interleave_rows(rows),
            decoded.map(Ok).chain(encoded.into_iter().flatten()),
        )
    }
}

#[cfg(test)]
mod tests {
    use search::index::Cells;
    use search::schema::Schema;

    use super::*;

    #[test]
    fn an_aggregation_keeps_more_hits_than_one_shard_may_return() {
        let words = |line: &'static str| Vec::from_iter(line.split(' ').map(str::as_bytes));
        let schema = Schema::parse(&words("SCHEMA n NUMERIC")).unwrap();
        let call = Call::parse(&words("FT.AGGREGATE i * GROUPBY 0"), &schema).unwrap();
        let half = call.selection(Timestamp::ZERO).unwrap().count / 2 + 1;
        let mut part = Packed::of_rows(Vec::new());
        (0..half).for_each(|_| part.push_row(b"", &Cells::new()));
        part.total = half as u64;
        let (mut merged, cutoff) = Merged::new(&call, vec![part; 2]).unwrap();
        assert_eq!(cutoff, Cutoff::default());
        assert_eq!([merged.found.total, merged.count()], [2 * half as u64; 2]);
        assert_eq!(merged.take_hits(&call).1.flatten().count(), 2 * half);
    }
}
