//! Hits as they are sent between nodes. They are written and read one at a time, so that a large result is never held as many
//! small allocations.

use std::cmp::Ordering;
use std::mem;

use base::field::{DecodeError, Fields, put_record};
use base::layout::{Appended, Decoded, Layout, List, Optional, Plain, Record};

use super::rank::Rank;
use super::{Found, Hit, Selection};
use crate::{OwnedBytes, Value};

/// Values of a document, each with the position of its name in a [projection](crate::content::Projection::named).
pub type Cells = Vec<(u16, Value)>;

/// An encoded [`Found`]: the total u64, the count u32 of the hits, a record for each, [`Packed::unpacked_bytes`], and for
/// [rows](Packed::of_rows) a list of their names, then any [pieces](Packed::pieces).
/// The record of a row has its key, and then the position and the value of each cell.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Packed {
    /// See [`Found::total`].
    pub total: u64,
    /// About the memory of the decoded hits, or 0 from release 0.4.0.
    pub unpacked_bytes: u64,
    count: u32,
    records: Vec<u8>,
    /// For rows, the names of their cells.
    names: Option<Vec<Vec<u8>>>,
    /// For rows, if they come from a [`Combiner`](crate::aggregate::Combiner).
    pub(crate) combined: Option<Combined>,
}

/// What stands for the matches that have no row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Combined {
    /// See [`Piece::Outranked`].
    pub(crate) outranked: u64,
    /// A record for each [`Piece::Group`].
    pub(crate) groups: Vec<u8>,
}

base::layout!(Combined {
    outranked,
    groups: OwnedBytes
});

/// Stands for matches that a shard has reduced.
#[derive(Clone, Copy, Debug)]
pub enum Piece<'p> {
    /// A partial group of the first `GROUPBY`.
    Group(&'p [u8]),
    /// So many rows have reached the first `SORTBY`, and cannot be among those that it wants.
    Outranked(u64),
}

/// A hit of which only the key and the named fields are needed.
#[derive(Clone, Copy, Debug, Default)]
pub struct PackedRow<'p> {
    /// Its key.
    pub key: &'p [u8],
    cells: &'p [u8],
}

impl PackedRow<'_> {
    /// Decodes its [`Cells`]. It must not be continued after an error.
    pub fn cells(self) -> impl Iterator<Item = Decoded<(u16, Value)>> {
        let mut fields = Fields(self.cells);
        std::iter::from_fn(move || {
            (!fields.rest().is_empty()).then(|| Ok((fields.read("cell")?, fields.read("cell")?)))
        })
    }

    fn read<'p>(records: &mut Fields<'p>) -> Decoded<PackedRow<'p>> {
        let mut record = records.record("rows")?;
        Ok(PackedRow {
            key: record.read("key")?,
            cells: record.rest(),
        })
    }

    fn into_hit(self, names: &[Vec<u8>]) -> Decoded<Hit> {
        let fields = self.cells().map(|cell| {
            let (at, value) = cell?;
            let name = names
                .get(usize::from(at))
                .ok_or(DecodeError::Value("cell"))?;
            Ok((name.clone(), value))
        });
        Ok(Hit {
            key: self.key.to_vec(),
            fields: fields.collect::<Decoded<_>>()?,
            ..Hit::default()
        })
    }
}

impl Packed {
    /// An empty one for rows in the order of their keys, whose cells have these names. Release 0.4.0 cannot read it.
    pub fn of_rows(names: Vec<Vec<u8>>) -> Packed {
        Packed {
            names: Some(names),
            ..Packed::default()
        }
    }

    /// Whether it is one [of rows](Packed::of_rows).
    pub fn has_rows(&self) -> bool {
        self.names.is_some()
    }

    /// Appends a row, if it [has rows](Packed::has_rows).
    pub fn push_row(&mut self, key: &[u8], cells: &Cells) {
        put_record(&mut self.records, |out| {
            Plain::put(&key, out);
            cells.iter().for_each(|it| <(Plain, Plain)>::put(it, out));
        });
        self.count += 1;
    }

    /// The rows of parts that all [have rows](Packed::has_rows), in the order of their keys.
    pub fn interleave_rows(parts: &[Packed]) -> impl Iterator<Item = Decoded<PackedRow<'_>>> {
        let readers = parts.iter().map(|part| {
            let mut records = Fields(&part.records);
            (0..part.count).map(move |_| PackedRow::read(&mut records))
        });
        let compare = |one: &PackedRow<'_>, other: &PackedRow<'_>| one.key.cmp(other.key);
        interleave(Vec::from_iter(readers), compare)
    }

    /// Appends a hit, unless it [has rows](Packed::has_rows).
    pub fn push(&mut self, hit: &Hit) {
        Record::<Plain>::put(hit, &mut self.records);
        self.count += 1;
    }

    /// The number of hits.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// The number of the matches that its hits and pieces stand for.
    pub fn covered(&self) -> u64 {
        match self.combined {
            Some(_) => self.total,
            None => self.count.into(),
        }
    }

    /// What stands for the matches that have no row. It must not be continued after an error.
    pub fn pieces(&self) -> impl Iterator<Item = Decoded<Piece<'_>>> {
        self.combined
            .iter()
            .flat_map(|Combined { outranked, groups }| {
                let mut records = Fields(groups);
                let groups = std::iter::from_fn(move || {
                    (!records.rest().is_empty()).then(|| records.read("group").map(Piece::Group))
                });
                groups.chain((*outranked > 0).then_some(Ok(Piece::Outranked(*outranked))))
            })
    }

    /// Decodes the hits in their order.
    pub fn hits(&self) -> impl Iterator<Item = Decoded<Hit>> {
        let mut records = Fields(&self.records);
        (0..self.count).map(move |_| match &self.names {
            Some(names) => PackedRow::read(&mut records)?.into_hit(names),
            None => Record::<Plain>::read(&mut records, "hits"),
        })
    }

    /// Decodes all hits.
    ///
    /// # Errors
    /// One is invalid.
    pub fn unpack(self) -> Decoded<Found> {
        Ok(Found {
            total: self.total,
            hits: self.hits().collect::<Decoded<_>>()?,
        })
    }
}

impl Layout<'_, Packed> for Plain {
    fn put(packed: &Packed, out: &mut Vec<u8>) {
        let names = packed
            .names
            .iter()
            .flatten()
            .map(|it| size_of_val(it) + it.len());
        out.reserve(size_of::<Packed>() + packed.records.len() + names.sum::<usize>());
        Plain::put(&packed.total, out);
        Plain::put(&packed.count, out);
        out.extend_from_slice(&packed.records);
        Plain::put(&packed.unpacked_bytes, out);
        Optional::<List<OwnedBytes>>::put(&packed.names, out);
        Optional::<Plain>::put(&packed.combined, out);
    }

    fn read(fields: &mut Fields<'_>, _: &'static str) -> Decoded<Packed> {
        let (total, count) = (fields.read("total")?, fields.read("hits")?);
        let records = fields.rest();
        (0..count).try_for_each(|_: u32| fields.record("hits").map(drop))?;
        Ok(Packed {
            total,
            count,
            records: records[..records.len() - fields.rest().len()].to_vec(),
            unpacked_bytes: Appended::<Plain>::read(fields, "unpacked_bytes")?,
            names: Optional::<List<OwnedBytes>>::read(fields, "names")?,
            combined: Optional::<Plain>::read(fields, "combined")?,
        })
    }
}

impl Selection<'_> {
    /// Whether a [merge](Selection::merge) of these parts keeps every hit, and has no cutoff.
    pub fn keeps_all(&self, parts: &[Packed]) -> bool {
        self.query.knn.is_none() && parts.iter().map(Packed::count).sum::<usize>() < self.count
    }

    /// The hits of all parts in the order of a [merge](Selection::merge). Only one of each part is decoded at a time.
    pub fn interleave<'p>(
        &self,
        parts: &'p [Packed],
    ) -> impl Iterator<Item = Decoded<Hit>> + use<'p> {
        let order = self.resolved_order();
        let compare =
            move |one: &Hit, other: &Hit| Rank::of(one, order).cmp(&Rank::of(other, order));
        interleave(parts.iter().map(Packed::hits).collect(), compare)
    }
}

/// Merges sorted sequences.
fn interleave<T: Default>(
    mut readers: Vec<impl Iterator<Item = Decoded<T>>>,
    compare: impl Fn(&T, &T) -> Ordering,
) -> impl Iterator<Item = Decoded<T>> {
    let mut heads = Vec::from_iter(readers.iter().map(|_| T::default()));
    // The readers that have a head, from the last to the first, and those that need one.
    let (mut sorted, mut emptied) = (Vec::<usize>::new(), 0..readers.len());
    std::iter::from_fn(move || {
        if let [only] = &mut readers[..] {
            return only.next();
        }
        for reader in &mut emptied {
            heads[reader] = match readers[reader].next() {
                Some(Ok(item)) => item,
                Some(error) => return Some(error),
                None => continue,
            };
            let at = sorted.partition_point(|it| compare(&heads[*it], &heads[reader]).is_gt());
            sorted.insert(at, reader);
        }
        let first = sorted.pop()?;
        emptied = first..first + 1;
        Some(Ok(mem::take(&mut heads[first])))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hit(key: &str, fields: crate::content::Fields) -> Hit {
        Hit {
            key: key.into(),
            fields,
            ..Hit::default()
        }
    }

    #[test]
    fn the_layout_of_format_4_is_read_and_only_extended() {
        let hits = vec![
            hit("a", Vec::new()),
            hit("b", vec![("n".into(), Value::Null)]),
        ];
        let old = [Plain::encode(&7_u64), <List>::encode(&hits)].concat();
        let packed: Packed = Plain::decode(&old, "found").unwrap();
        assert!(Plain::encode(&packed).starts_with(&old));
        assert_eq!(packed.unpack(), Ok(Found { total: 7, hits }));
    }

    #[test]
    fn rows_are_merged_by_key_and_can_be_read_as_hits() {
        let cells = vec![(1, Value::Number(2.0))];
        let parts: [Packed; 3] = [&["a", "d"][..], &[], &["b", "c", "e"]].map(|keys| {
            let mut packed = Packed::of_rows(vec!["m".into(), "n".into()]);
            keys.iter()
                .for_each(|key| packed.push_row(key.as_bytes(), &cells));
            Plain::decode(&Plain::encode(&packed), "found").unwrap()
        });
        let rows = Vec::from_iter(Packed::interleave_rows(&parts).map(Result::unwrap));
        assert_eq!(Vec::from_iter(rows.iter().map(|it| it.key[0])), b"abcde");
        assert_eq!(rows[4].cells().collect::<Decoded<Cells>>(), Ok(cells));
        let expected = hit("a", vec![("n".into(), Value::Number(2.0))]);
        assert_eq!(parts[0].hits().next(), Some(Ok(expected)));
    }
}
