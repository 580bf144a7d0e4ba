//! The parts of a large list on disk: in the segment files of tiering, and in snapshots.
//!
//! A snapshot stores the list as a series of *pieces* of bounded size. Each holds one or more whole parts, as a [`RunWriter`] writes
//! them. A part on disk is written as a *stub*, which holds its location. The stub is followed by its number of elements (LEB128).

use std::ops::Range;

use super::{Elements, End};
use crate::codec::{decode_length, encode_length, take};
use crate::disk::{ColdRuns, Extent, Open, PartedValue, RunWriter, Spillable};
use crate::values::object::Progress;
use crate::values::packed::{COUNT_BYTES, Encoded, Packed};
use crate::values::part::{Part, PartLimit};

/// A search loads a list of up to this size completely, and keeps it in memory. Of a longer list, it keeps at most this much, from the
/// end at which it starts.
const SEARCHED_BYTES: usize = 128 << 10;
const MALFORMED: &str = "malformed list node";

impl PartedValue for Elements {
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

    /// If a part is on disk, replaces its stub with its bytes, so that it can be changed. False if it cannot be loaded.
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

    /// The indices of the parts that hold a range of elements.
    fn ranks(&self, range: Range<usize>) -> Range<usize> {
        match range.is_empty() {
            true => 0..0,
            false => self.locate(range.start).0..self.locate(range.end - 1).0 + 1,
        }
    }

    /// The total size of the parts that hold a range of elements, without the first and the last of those parts.
    pub(crate) fn inner_bytes(&self, range: Range<usize>) -> usize {
        let mut parts = self.parts.range(self.ranks(range));
        parts.next_back();
        parts.skip(1).map(Part::size_bytes).sum()
    }

    /// Loads the parts of a range of elements from disk, and `neighbours` more on each side. Like the other `warm` methods, returns false
    /// if that would load too much; the command must then run on a thread that may block.
    pub(crate) fn warm(&self, range: Range<usize>, neighbours: usize) -> bool {
        let Range { start, end } = self.ranks(range);
        let ranks = start.saturating_sub(neighbours)..self.parts.len().min(end + neighbours);
        self.cold.warm(self.parts.range(ranks))
    }

    /// Loads all parts if the list has at most `SEARCHED_BYTES`. Returns false for a longer list that has parts on disk.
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

    /// Loads the parts that hold `count` elements at one end. If exactly one other part would remain, loads that too, because the list
    /// may then be converted back to the packed form.
    pub(crate) fn warm_pop(&self, end: End, count: usize) -> bool {
        let mut passed = 0;
        let parts = self.parts_from(end).take_while(|part| {
            let before = passed;
            passed += part.len();
            before < count || before == count && passed == self.len
        });
        self.cold.warm(parts)
    }

    /// Searches from one end, and returns the number of parts up to and including the one with the `count`th match. `None` if there are
    /// fewer matches within `SEARCHED_BYTES`. A part on disk is loaded if `loads` is set; otherwise it ends the search with `None`.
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
                // If the load fails, stop as if all matches were found. The command cannot run now anyway.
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

    /// Loads the parts up to the `count`th match from one end, and `count` further parts, with which an insertion or removal may merge
    /// them. Returns false if the matches are not near that end.
    pub(crate) fn warm_search(&self, sought: &Encoded<'_>, from: End, count: usize) -> bool {
        let parts = self.parts_to(sought, from, count, true);
        parts.is_some_and(|parts| self.cold.warm(self.parts_from(from).take(parts + count)))
    }

    /// Appends one piece: whole parts from index `from` on, at least one, until `out` and the bytes that `runs` has omitted reach `until`
    /// bytes. Returns the start of the next piece, or `None` at the end.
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

    /// Appends the parts in a piece from `write_piece` to the list. `open` opens the segment files that stubs refer to. The error says
    /// how the piece is malformed.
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
