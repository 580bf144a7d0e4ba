//! The parts of a large list on disk: in segments, and in snapshots.
//!
//! A piece is whole parts as a [`RunWriter`] writes them. A stub is followed by its number of elements (LEB128).

use std::ops::Range;

use super::Elements;
use crate::snapshot::encoding::{decode_length, encode_length, take};
use crate::tier::{ColdRuns, Extent, Open, Parted, RunWriter, Spillable};
use crate::types::list::End;
use crate::types::object::Progress;
use crate::types::packed::{COUNT_BYTES, Encoded, Packed};
use crate::types::part::{Part, PartLimit};

/// A search keeps the parts of a list of this size in memory, or else this much at one end.
const SEARCHED_BYTES: usize = 128 << 10;
const MALFORMED: &str = "malformed list node";

impl Parted for Elements {
    fn parts_len(&self) -> usize {
        self.parts.len()
    }

    fn part(&self, rank: usize) -> &dyn Spillable {
        &self.parts[rank]
    }

    fn parts(&self, ranks: Range<usize>) -> Box<dyn Iterator<Item = &dyn Spillable> + '_> {
        Box::new(self.parts.range(ranks).map(|it| it as _))
    }

    fn cold(&self) -> &ColdRuns {
        &self.cold
    }

    fn cold_mut(&mut self) -> &mut ColdRuns {
        &mut self.cold
    }

    fn freeze(&mut self, rank: usize, extent: Extent) {
        self.replace(rank, Part::cold(extent, self.parts[rank].len()));
    }
}

impl Elements {
    fn replace(&mut self, at: usize, new: Part) {
        self.cold.add(&new);
        self.cold.remove(&self.parts[at]);
        self.change(at, |part| *part = new);
    }

    /// Makes a part hot. False if it cannot be loaded.
    #[inline]
    pub(super) fn thaw(&mut self, at: usize) -> bool {
        !self.cold.any() || self.thaw_cold(at).is_some()
    }

    #[cold]
    fn thaw_cold(&mut self, at: usize) -> Option<()> {
        if self.parts[at].stub().is_some() {
            self.replace(at, Part::of_run(self.cold.load(&self.parts[at])?));
        }
        Some(())
    }

    /// The ranks of the parts that hold a range.
    fn ranks(&self, range: Range<usize>) -> Range<usize> {
        match range.is_empty() {
            true => 0..0,
            false => self.locate(range.start).0..self.locate(range.end - 1).0 + 1,
        }
    }

    /// The size of the parts between those of the first and the last element of a range.
    pub(crate) fn inner_bytes(&self, range: Range<usize>) -> usize {
        let mut parts = self.parts.range(self.ranks(range));
        parts.next_back();
        parts.skip(1).map(Part::size_bytes).sum()
    }

    /// Loads the parts of a range, and that many more on each side.
    pub(crate) fn warm(&self, range: Range<usize>, neighbours: usize) -> bool {
        let Range { start, end } = self.ranks(range);
        let ranks = start.saturating_sub(neighbours)..self.parts.len().min(end + neighbours);
        self.cold.warm(self.parts.range(ranks))
    }

    /// Loads a short list.
    pub(crate) fn warm_all(&self) -> bool {
        !self.cold.any() || self.run_bytes <= SEARCHED_BYTES && self.cold.warm(&self.parts)
    }

    fn parts_from(&self, end: End) -> impl Iterator<Item = &Part> {
        (0..self.parts.len()).map(move |step| match end {
            End::Head => &self.parts[step],
            End::Tail => &self.parts[self.parts.len() - 1 - step],
        })
    }

    /// Loads the part at an end, unless it is full.
    pub(crate) fn warm_push(&self, end: End, limit: PartLimit) -> bool {
        let part = self.parts_from(end).next();
        self.cold
            .warm(part.filter(|it| limit.of_many().takes(it, 1, 1)))
    }

    /// Loads the parts of that many elements at an end, and the only part that remains, which may be packed.
    pub(crate) fn warm_pop(&self, end: End, count: usize) -> bool {
        let mut passed = 0;
        let parts = self.parts_from(end).take_while(|part| {
            let before = passed;
            passed += part.len();
            before < count || before == count && passed == self.len
        });
        self.cold.warm(parts)
    }

    /// How many parts from an end hold `count` such elements, if that is near. Cold parts count if it `loads` them, or else if
    /// they are in memory.
    pub(crate) fn parts_to(
        &self,
        sought: &Encoded<'_>,
        from: End,
        count: usize,
        loads: bool,
    ) -> Option<usize> {
        let (mut found, mut bytes) = (0, 0);
        for (passed, part) in (1..).zip(self.parts_from(from)) {
            bytes = Some(bytes + part.size_bytes()).filter(|it| *it <= SEARCHED_BYTES)?;
            found += match loads {
                // A failed load ends the search as it ends the command.
                true => self
                    .cold
                    .load(part)
                    .map_or(count, |it| Packed::new(it).equal(sought).count()),
                false => Packed::new(self.cold.resident(part)?).equal(sought).count(),
            };
            if found >= count {
                return Some(passed);
            }
        }
        None
    }

    /// Loads the parts up to `count` such elements near an end, and those that a change at each may join.
    pub(crate) fn warm_search(&self, sought: &Encoded<'_>, from: End, count: usize) -> bool {
        let parts = self.parts_to(sought, from, count, true);
        parts.is_some_and(|parts| self.cold.warm(self.parts_from(from).take(parts + count)))
    }

    /// See [`Object::write_piece`](crate::types::object::Object::write_piece).
    pub(crate) fn write_piece(
        &self,
        runs: &mut RunWriter<'_>,
        (from, _): Progress,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        for at in from..self.parts.len() {
            if at > from && out.len() + runs.omitted_bytes >= until {
                return Some((at, 0));
            }
            if runs.write(&self.parts[at], &self.cold, out) {
                encode_length(self.parts[at].len(), out);
            }
        }
        None
    }

    /// See [`Object::read_piece`](crate::types::object::Object::read_piece).
    pub(crate) fn read_piece(
        &mut self,
        mut piece: &[u8],
        open: &mut Open<'_>,
    ) -> Result<(), &'static str> {
        while !piece.is_empty() {
            let part = match decode_length(&mut piece)? {
                0 => take_stub(&mut piece, open).map(|(extent, len)| Part::cold(extent, len))?,
                len => {
                    let run = take(&mut piece, len)?;
                    Packed::checked(run)
                        .filter(|it| it.len() > 0)
                        .ok_or(MALFORMED)?;
                    Part::of_run(run)
                }
            };
            self.put(self.parts.len(), part);
        }
        Ok(())
    }

    /// Moves the next part of a piece to `out`, or returns its extent if it is a stub.
    pub(crate) fn take_record(
        piece: &mut &[u8],
        open: &mut Open<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Extent>, &'static str> {
        match decode_length(piece)? {
            0 => return Ok(Some(take_stub(piece, open)?.0)),
            len => base::varint::put_bytes(out, take(piece, len)?),
        }
        Ok(None)
    }
}

fn take_stub(piece: &mut &[u8], open: &mut Open<'_>) -> Result<(Extent, usize), &'static str> {
    let (extent, len) = (Extent::decode(piece, open)?, decode_length(piece)?);
    let is_valid =
        (1..=usize::from(u16::MAX)).contains(&len) && extent.size_bytes() >= COUNT_BYTES + len;
    is_valid.then_some((extent, len)).ok_or(MALFORMED)
}
