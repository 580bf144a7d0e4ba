//! Values that spill by parts: lists and streams. A part's *rank* is its position in the value.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::segment::Open;
use super::spill::PLAN_BYTES;
use super::{ColdRuns, Extent, Fetch, Spillable, Store};
use crate::snapshot::encoding::SLICE_BYTES;
use crate::types::elements::Elements;
use crate::types::object::Object;
use crate::{Encoding, Entry, StreamLog};

/// One selection looks at no more parts.
pub(super) const VISITS: usize = 16 << 10;
/// The memory of a part's stub, as budgets count it. A part of that size stays in memory.
pub(crate) const STUB_BYTES: usize = 48;
/// A planned part is sought within these distances of its former rank, in turn.
const RADII: [usize; 4] = [4, 128, 4 << 10, 64 << 10];
/// Read-ahead covers about this much, in no more than that many parts.
const AHEAD_BYTES: usize = 512 << 10;
const AHEAD_PARTS: usize = 128;

/// A large list, or a stream.
pub(crate) trait Parted {
    fn parts_len(&self) -> usize;

    fn part(&self, rank: usize) -> &dyn Spillable;

    fn parts(&self, ranks: Range<usize>) -> Box<dyn Iterator<Item = &dyn Spillable> + '_>;

    fn cold(&self) -> &ColdRuns;

    fn cold_mut(&mut self) -> &mut ColdRuns;

    /// Replaces the bytes or the stub of a part with an extent of the same content.
    fn freeze(&mut self, rank: usize, extent: Extent);
}

/// Parts of one value on their way to a segment, in the order of their ranks.
#[derive(Default)]
pub(super) struct PartMoves {
    moves: Vec<PartMove>,
    pub(super) bytes: usize,
}

struct PartMove {
    rank: usize,
    source: Box<dyn Spillable>,
    /// Its place among the bytes that are written, and then in the segment.
    range: Range<usize>,
    target: Option<Extent>,
}

fn address(part: &dyn Spillable) -> *const u8 {
    (part.stored()).map_or_else(|it| Arc::as_ptr(it).cast(), <[u8]>::as_ptr)
}

impl PartMove {
    /// The part's rank now, if it is unchanged and has moved by about `shift`.
    fn find(&self, value: &dyn Parted, shift: isize, radius: usize) -> Option<usize> {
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
    /// Takes the `wanted` parts from the front of `ranks`, up to the size of a plan.
    pub(super) fn select(
        value: &dyn Parted,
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

    pub(super) fn push(&mut self, rank: usize, part: &dyn Spillable) {
        self.bytes += part.size_bytes();
        self.moves.push(PartMove {
            rank,
            source: part.pin(),
            range: 0..0,
            target: None,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    /// Appends their bytes. It blocks for cold parts, and drops damaged ones.
    pub(super) fn encode(&mut self, out: &mut Vec<u8>) {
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

    /// The encoded bytes were written at that offset.
    pub(super) fn note_written(
        &mut self,
        segment: &Arc<super::Segment>,
        offset: u32,
        bytes: &[u8],
    ) {
        for it in &mut self.moves {
            let offset = offset + it.range.start as u32;
            it.target = Some(Extent::of(segment, offset, &bytes[it.range.clone()]));
        }
    }

    /// Gives the written parts their stubs, wherever pushes and pops have moved them. Hot ones only if it `may_freeze` them.
    pub(super) fn finish(&mut self, value: &mut dyn Parted, may_freeze: bool) -> Option<()> {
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
pub(super) fn is_worth_spilling(part: &dyn Spillable) -> bool {
    part.stored().is_ok_and(|it| it.len() > STUB_BYTES)
}

/// Spills the parts of those ranks. It blocks.
pub(crate) fn spill_parts(
    value: &mut dyn Parted,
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

/// Bounds the memory of one value that is read piece by piece, and is not in a keyspace yet.
#[derive(Default)]
pub(crate) struct Filling {
    /// Its number of parts and its memory after the last spill.
    parts: usize,
    memory_bytes: usize,
}

impl Filling {
    /// Spills its new parts if the store asks for that, given `other_bytes` of further memory. It blocks.
    pub(crate) fn relieve(
        &mut self,
        object: &mut Object,
        store: &dyn Store,
        other_bytes: usize,
    ) -> io::Result<()> {
        let bytes = object.memory_bytes();
        if bytes >= self.memory_bytes + PLAN_BYTES
            && let Some(value) = object.parted_mut()
            && store.excess_bytes(other_bytes.saturating_add(bytes)) > 0
        {
            let end = value.parts_len();
            spill_parts(value, self.parts..end, store)?;
            (self.parts, self.memory_bytes) = (end, object.memory_bytes());
        }
        Ok(())
    }
}

/// Emits a piece of a local snapshot as pieces without stubs, each with whether it is the last. It loads the cold parts.
///
/// # Errors
/// If the piece is malformed, or after a miss or damage. Such parts are emitted as zeros, so one attempt meets all its misses.
pub(crate) fn plain_pieces(
    encoding: Encoding,
    mut piece: &[u8],
    open: &mut Open<'_>,
    emit: &mut dyn FnMut(&[u8], bool),
) -> Result<(), &'static str> {
    let take_record = match encoding {
        Encoding::Quicklist => Elements::take_record,
        Encoding::Stream => StreamLog::take_record,
        _ => {
            emit(piece, true);
            return Ok(());
        }
    };
    let (mut out, mut is_complete) = (Vec::new(), true);
    while !piece.is_empty() {
        if out.len() >= SLICE_BYTES {
            emit(&out, false);
            out.clear();
        }
        if let Some(extent) = take_record(&mut piece, open, &mut out)? {
            let bytes = extent.load(None, |it| Ok(it.to_vec()));
            is_complete &= bytes.is_some();
            base::varint::put_bytes(
                &mut out,
                &bytes.unwrap_or_else(|| vec![0; extent.size_bytes().min(SLICE_BYTES)]),
            );
        }
    }
    emit(&out, true);
    is_complete
        .then_some(())
        .ok_or("a cold part cannot be read")
}

impl<'k> Entry<'k> {
    /// Its value, if that is a list or stream with parts on disk.
    #[inline]
    pub(crate) fn cold_parts(&self) -> Option<&'k dyn Parted> {
        self.object()?.parted().filter(|it| it.cold().any())
    }

    /// Whether it is a list or stream with parts on disk.
    #[inline]
    pub fn has_cold_parts(&self) -> bool {
        self.cold_parts().is_some()
    }

    /// The parts ahead of the last pop, trim or read of new entries, nearest first, as far as nobody holds their fetches yet.
    pub fn read_ahead(self) -> Vec<Fetch> {
        let consumed = self
            .cold_parts()
            .and_then(|it| Some((it, it.cold().take_consumer()?)));
        let Some((value, rank)) = consumed else {
            return Vec::new();
        };
        let (len, sums) = (value.parts_len(), value.cold().sums());
        let count = (AHEAD_BYTES * sums.count / sums.disk_bytes.max(1))
            .clamp(1, AHEAD_PARTS)
            .min(len);
        // From the far end, where the last call has stopped.
        let ranks = (0..count).rev().map(|step| {
            if rank > len {
                len - 1 - step
            } else {
                rank + step
            }
        });
        let parts = ranks
            .filter(|rank| *rank < len)
            .map(|rank| value.part(rank));
        let parts = parts.filter(|it| {
            it.size_bytes() <= super::WARM_BYTES && value.cold().resident(*it).is_none()
        });
        let fetches = parts.filter_map(|it| Some(it.stub()?.extent.fetch()));
        let mut fetches: Vec<_> = fetches.take_while(|it| !it.is_shared()).collect();
        fetches.reverse();
        fetches
    }

    /// Visits all that it has on disk.
    pub fn for_each_extent(&self, visit: &mut dyn FnMut(&Extent)) {
        let parts = self
            .cold_parts()
            .into_iter()
            .flat_map(|it| it.parts(0..it.parts_len()));
        let extents = parts.filter_map(|it| Some(&it.stub()?.extent));
        extents.chain(self.extent()).for_each(visit);
    }
}
