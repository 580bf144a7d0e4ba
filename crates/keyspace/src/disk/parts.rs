//! Lists and streams spill to disk one part at a time: a part is a node of the list or stream, and its *rank* is its index among the
//! value's parts. A spilled part leaves a *stub* in memory, which holds its location on disk.
//!
//! Parts are first selected (the *plan*), then written, and then replaced by stubs. Commands may change the value between these phases.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::runs::{ColdRuns, Spillable};
use super::segment::{Extent, Store};

/// The most parts that one call of `PartMoves::select` visits.
pub(crate) const VISITS: usize = 16 << 10;
/// The memory that a part's stub counts for in the shard's memory limits. A part that is no larger than this is not worth spilling, and
/// stays in memory.
pub(crate) const STUB_BYTES: usize = 48;
/// Pushes and pops may change a part's rank while it is being written. To find it again, `PartMoves::finish` searches around its old
/// rank, within each of these distances in turn.
const RADII: [usize; 4] = [4, 128, 4 << 10, 64 << 10];

/// A value whose parts spill to disk one by one: a large list, or a stream.
pub(crate) trait PartedValue {
    fn parts_len(&self) -> usize;

    fn part(&self, rank: usize) -> &dyn Spillable;

    fn parts(&self, ranks: Range<usize>) -> Box<dyn Iterator<Item = &dyn Spillable> + '_>;

    fn cold(&self) -> &ColdRuns;

    fn cold_mut(&mut self) -> &mut ColdRuns;

    /// Replaces a part with a stub for `extent`, which holds the same content.
    fn freeze(&mut self, rank: usize, extent: Extent);
}

/// The parts of one value that are being written to a segment, in rank order.
#[derive(Default)]
pub(crate) struct PartMoves {
    moves: Vec<PartMove>,
    pub(crate) bytes: usize,
}

struct PartMove {
    rank: usize,
    source: Box<dyn Spillable>,
    /// The part's range within the written bytes.
    range: Range<usize>,
    target: Option<Extent>,
}

fn address(part: &dyn Spillable) -> *const u8 {
    (part.stored()).map_or_else(|it| Arc::as_ptr(it).cast(), <[u8]>::as_ptr)
}

impl PartMove {
    /// Searches for the part within `radius` of its old rank plus `shift`, and returns its current rank. Parts are compared by address,
    /// so a part that was modified since it was selected is not found.
    fn find(&self, value: &dyn PartedValue, shift: isize, radius: usize) -> Option<usize> {
        let expected = self.rank.saturating_add_signed(shift);
        let end = value.parts_len().min(expected + radius + 1);
        let (start, sought) = (
            expected.saturating_sub(radius).min(end),
            address(&*self.source),
        );
        Some(
            start
                + value
                    .parts(start..end)
                    .position(|it| address(it) == sought)?,
        )
    }
}

impl PartMoves {
    /// Selects the parts for which `wanted` is true, from the front of `ranks`, until they total `PLAN_BYTES` or `VISITS` parts were
    /// visited. Advances `ranks` past the visited parts.
    pub(crate) fn select(
        value: &dyn PartedValue,
        ranks: &mut Range<usize>,
        wanted: impl Fn(&dyn Spillable) -> bool,
    ) -> PartMoves {
        let mut moves = PartMoves::default();
        for (part, rank) in value.parts(ranks.clone()).take(VISITS).zip(ranks) {
            if wanted(part) {
                moves.push(rank, part);
            }
            if moves.bytes >= PLAN_BYTES {
                break;
            }
        }
        moves
    }

    pub(crate) fn push(&mut self, rank: usize, part: &dyn Spillable) {
        self.bytes += part.size_bytes();
        self.moves.push(PartMove {
            rank,
            source: part.pin(),
            range: 0..0,
            target: None,
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    /// Appends the bytes of the parts. Blocks to read cold parts, and skips damaged ones.
    pub(crate) fn encode(&mut self, out: &mut Vec<u8>) {
        self.moves.retain_mut(|it| {
            let start = out.len();
            match it.source.stored() {
                Ok(bytes) => out.extend_from_slice(bytes),
                Err(stub) => out.extend(stub.extent.read().unwrap_or_default()),
            }
            it.range = start..out.len();
            !it.range.is_empty()
        });
    }

    /// Records that the encoded bytes were written at `offset`.
    pub(crate) fn note_written(
        &mut self,
        segment: &Arc<crate::disk::segment::Segment>,
        offset: u32,
        bytes: &[u8],
    ) {
        for it in &mut self.moves {
            let offset = offset + it.range.start as u32;
            it.target = Some(Extent::of(segment, offset, &bytes[it.range.clone()]));
        }
    }

    /// Replaces the written parts with stubs that point to their new location, even if pushes and pops have changed their ranks. Unless
    /// `may_freeze` is set, parts that are in memory stay there, and only existing stubs are updated.
    pub(crate) fn finish(&mut self, value: &mut dyn PartedValue, may_freeze: bool) -> Option<()> {
        let anchors = [
            self.moves.first()?,
            &self.moves[self.moves.len() / 2],
            self.moves.last()?,
        ];
        let shift = RADII
            .iter()
            .flat_map(|radius| anchors.map(|it| (it, *radius)))
            .find_map(|(it, radius)| Some(it.find(value, 0, radius)? as isize - it.rank as isize));
        let mut shift = shift.unwrap_or(0);
        for it in &mut self.moves {
            if (may_freeze || it.source.stub().is_some())
                && let Some(rank) = it.find(value, shift, RADII[0])
            {
                shift = rank as isize - it.rank as isize;
                value.freeze(rank, it.target.take()?);
            }
        }
        Some(())
    }
}

/// Whether a part is hot and larger than its stub.
pub(crate) fn is_worth_spilling(part: &dyn Spillable) -> bool {
    part.stored().is_ok_and(|it| it.len() > STUB_BYTES)
}

/// Spills the parts in `ranks`. Blocks.
pub(crate) fn spill_parts(
    value: &mut dyn PartedValue,
    mut ranks: Range<usize>,
    store: &dyn Store,
) -> io::Result<()> {
    while !ranks.is_empty() && store.min_bytes().is_some() {
        let (mut moves, mut bytes) = (
            PartMoves::select(value, &mut ranks, is_worth_spilling),
            Vec::new(),
        );
        if !moves.is_empty() {
            moves.encode(&mut bytes);
            let (segment, offset) = store.append(&bytes)?;
            moves.note_written(&segment, offset, &bytes);
            moves.finish(value, true);
        }
    }
    Ok(())
}

/// Once the values selected for one spill total this size, no more are added.
pub(crate) const PLAN_BYTES: usize = 512 << 10;
