//! The bytes of one *part*, which is a node of a list or stream. They are either in memory (*hot*) or on disk (*cold*). A cold part
//! leaves a *stub* in memory, and a read caches its bytes as a *loaded copy*. Lengths, counts and ids always stay in memory.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use base::defrag::{Defrag, Walk};
use xxhash_rust::xxh3::xxh3_64;

use super::cold::{Cold, Resident};
use super::copies::Copies;
use super::segment::{Extent, Segments, WARM_BYTES};
use crate::allocation::size_class;
use crate::codec::encode_length;
use crate::stream_id::StreamId;

/// The bytes of a part. Clones share them.
#[derive(Clone)]
pub(crate) enum Run<H> {
    Hot(H),
    Cold(Arc<ColdRun>),
}

/// The stub of a part.
pub(crate) struct ColdRun {
    pub(crate) extent: Extent,
    /// For a stream's node: the ids of its first and last remaining entry. `None` unless the node's original first or last entry was
    /// deleted.
    pub(crate) live_ids: Option<Box<[StreamId; 2]>>,
}

impl ColdRun {
    pub(crate) fn memory_bytes(&self) -> usize {
        size_class(16 + size_of::<ColdRun>()) + self.live_ids.as_deref().map_or(0, size_of_val)
    }
}

impl<H> Run<H> {
    pub(crate) fn cold(extent: Extent, live_ids: Option<Box<[StreamId; 2]>>) -> Run<H> {
        Run::Cold(Arc::new(ColdRun { extent, live_ids }))
    }

    /// # Panics
    /// If the part is cold.
    #[inline]
    pub(crate) fn hot(&self) -> &H {
        match self {
            Run::Hot(bytes) => bytes,
            Run::Cold(_) => unreachable!("a part is thawed before it changes"),
        }
    }

    /// The bytes of a hot part, for modification. Panics like [`Run::hot`].
    #[inline]
    pub(crate) fn hot_mut(&mut self) -> &mut H {
        match self {
            Run::Hot(bytes) => bytes,
            Run::Cold(_) => unreachable!("a part is thawed before it changes"),
        }
    }
}

/// A part of a list, or a node of a stream.
pub(crate) trait Spillable: Send + Sync {
    /// The part's bytes if it is hot, or else its stub.
    fn stored(&self) -> Result<&[u8], &Arc<ColdRun>>;

    /// Whether bytes read from disk are well formed and match the part's in-memory metadata.
    fn matches(&self, bytes: &[u8]) -> bool;

    /// The memory that the part would use if it were hot.
    fn hot_memory_bytes(&self) -> usize;

    /// Returns a clone that shares the part's bytes. While the clone exists, a change must copy those bytes first, so comparing
    /// addresses later shows whether the part has changed.
    fn pin(&self) -> Box<dyn Spillable>;

    #[inline]
    fn stub(&self) -> Option<&Arc<ColdRun>> {
        self.stored().err()
    }

    #[inline]
    fn size_bytes(&self) -> usize {
        (self.stored()).map_or_else(|it| it.extent.size_bytes(), <[u8]>::len)
    }
}

/// The totals and loaded copies of the cold parts of a list or stream. Allocates nothing until a part is cold. A clone has no loaded
/// copies.
#[derive(Default)]
pub(crate) struct ColdRuns(Option<Box<State>>);

#[derive(Default)]
struct State {
    sums: Sums,
    copies: Copies,
    loaded_bytes: AtomicUsize,
    /// Where read-ahead should continue: the index of the part that a client has reached, plus one. `usize::MAX` if the client pops
    /// from the tail, and 0 if no client has read since the last read-ahead.
    consumer: AtomicUsize,
}

/// Sums over the cold parts of a value.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sums {
    pub(crate) count: usize,
    pub(crate) disk_bytes: usize,
    /// The additional memory that the parts would use if they were hot.
    pub(crate) saved_bytes: isize,
}

impl Clone for ColdRuns {
    fn clone(&self) -> ColdRuns {
        let sums = self.sums();
        ColdRuns((sums.count > 0).then(|| {
            Box::new(State {
                sums,
                ..State::default()
            })
        }))
    }
}

fn checked<T: for<'b> From<&'b [u8]>>(
    part: &dyn Spillable,
    bytes: &[u8],
) -> Result<T, &'static str> {
    (part.matches(bytes).then(|| bytes.into())).ok_or("a cold part is malformed")
}

impl ColdRuns {
    #[inline]
    pub(crate) fn sums(&self) -> Sums {
        self.0.as_ref().map_or_else(Sums::default, |it| it.sums)
    }

    /// Whether some part is cold.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.0.is_some()
    }

    /// The memory used, excluding loaded copies.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        usize::from(self.any()) * size_class(size_of::<State>())
    }

    pub(crate) fn loaded_bytes(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |it| it.loaded_bytes.load(Relaxed))
    }

    /// Accounts for a part that is added to the value.
    #[inline]
    pub(crate) fn add(&mut self, part: &impl Spillable) {
        if let Some(stub) = part.stub() {
            let sums = &mut self.0.get_or_insert_default().sums;
            sums.count += 1;
            sums.disk_bytes += part.size_bytes();
            sums.saved_bytes += part.hot_memory_bytes() as isize - stub.memory_bytes() as isize;
        }
    }

    /// Accounts for a part that is removed from the value, and drops its loaded copy.
    #[inline]
    pub(crate) fn remove(&mut self, part: &impl Spillable) {
        if let (Some(stub), Some(state)) = (part.stub(), &mut self.0) {
            *state.loaded_bytes.get_mut() -= state.copies.remove(stub).unwrap_or(0);
            let sums = &mut state.sums;
            sums.count -= 1;
            sums.disk_bytes -= part.size_bytes();
            sums.saved_bytes -= part.hot_memory_bytes() as isize - stub.memory_bytes() as isize;
            self.0.take_if(|it| it.sums.count == 0);
        }
    }

    /// The bytes of a part, if they are in memory.
    #[inline]
    pub(crate) fn resident<'k>(&'k self, part: &'k (impl Spillable + ?Sized)) -> Option<&'k [u8]> {
        match part.stored() {
            Ok(bytes) => Some(bytes),
            Err(stub) => self.0.as_ref()?.copies.get(stub),
        }
    }

    /// The bytes of a part. A cold part is loaded, and its copy stays in memory until a spill drops it. `None` if the bytes are damaged
    /// on disk, or if the read may not block and they are not fetched yet.
    #[inline]
    pub(crate) fn load<'k>(&'k self, part: &'k impl Spillable) -> Option<&'k [u8]> {
        self.resident(part).or_else(|| self.load_cold(part))
    }

    #[cold]
    fn load_cold(&self, part: &dyn Spillable) -> Option<&[u8]> {
        let (stub, state) = part
            .stub()
            .zip(self.0.as_ref())
            .expect("cold parts are counted");
        let copy = Cold::<Box<[u8]>>::new(stub.extent.clone(), None);
        let bytes = copy
            .load(None, |bytes| checked(part, bytes))?
            .memory_bytes();
        if state.copies.insert(stub, copy) {
            state.loaded_bytes.fetch_add(bytes, Relaxed);
        }
        state.copies.get(stub)
    }

    /// Like [`ColdRuns::load`], but does not cache the bytes.
    #[inline]
    pub(crate) fn scan<'k>(&'k self, part: &'k impl Spillable) -> Option<Cow<'k, [u8]>> {
        match self.resident(part) {
            Some(bytes) => Some(Cow::Borrowed(bytes)),
            None => (part.stub()?.extent).load(None, |bytes| checked(part, bytes).map(Cow::Owned)),
        }
    }

    /// Loads these parts. Returns false, and loads nothing, if that would exceed `WARM_BYTES`, the most that a command may read from disk
    /// without moving to a thread that may block. If the read may not block, still requests every missing part, so that all of them are
    /// fetched in one batch.
    pub(crate) fn warm<'k, P: Spillable + 'k>(
        &self,
        parts: impl IntoIterator<Item = &'k P>,
    ) -> bool {
        if !self.any() {
            return true;
        }
        let (mut missing, mut bytes) = (Vec::new(), 0);
        for part in parts {
            let is_missing = self.resident(part).is_none();
            // A part that is in memory already counts with a sixteenth of its size, so that this loop also ends early on a long hot
            // list.
            bytes += part.size_bytes() / if is_missing { 1 } else { 16 };
            if bytes > WARM_BYTES {
                return false;
            }
            missing.extend(is_missing.then_some(part));
        }
        for part in missing {
            self.load(part);
        }
        true
    }

    /// Removes and returns all loaded copies.
    pub(crate) fn unload(&mut self) -> Option<Copies> {
        let state = self.0.as_mut()?;
        *state.loaded_bytes.get_mut() = 0;
        Some(std::mem::take(&mut state.copies))
    }

    /// Records, for read-ahead, that a client is consuming the value forward from the part at index `rank`. `None` means that it
    /// consumes the value backward from the tail.
    #[inline]
    pub(crate) fn note_consumer(&self, rank: Option<usize>) {
        if let Some(state) = &self.0 {
            state
                .consumer
                .store(rank.map_or(usize::MAX, |it| it + 1), Relaxed);
        }
    }

    /// Returns and clears the rank recorded by [`ColdRuns::note_consumer`]. If the client consumes from the tail, the result is greater
    /// than any real rank.
    pub(crate) fn take_consumer(&self) -> Option<usize> {
        self.0.as_ref()?.consumer.swap(0, Relaxed).checked_sub(1)
    }
}

/// Writes the parts of a list or stream into one *piece*: a snapshot encodes a large value as a series of pieces of bounded size.
#[derive(Default)]
pub(crate) struct RunWriter<'s> {
    named: Option<&'s mut Segments>,
    is_hashing: bool,
    /// The bytes of parts for which only a hash or a stub was written. Callers add them to the length of the output when they decide
    /// where a piece ends.
    pub(crate) omitted_bytes: usize,
}

impl<'s> RunWriter<'s> {
    /// A stub counts towards the size of a piece with its part's size divided by this. So the cold parts of one piece total at most
    /// about this many times the size limit of a piece.
    const STUB_RATIO: usize = 32;

    /// Writes the bytes of each part. A part that cannot be loaded is written as zeros, which no reader accepts.
    pub(crate) fn plain() -> RunWriter<'s> {
        RunWriter::default()
    }

    /// Writes a cold part as its stub, and adds the stub's segment to `named`. Hot parts are written as their bytes.
    pub(crate) fn stubs(named: &'s mut Segments) -> RunWriter<'s> {
        RunWriter {
            named: Some(named),
            ..RunWriter::default()
        }
    }

    /// Writes the hash of each part, which is the same for hot and cold parts.
    pub(crate) fn hashes() -> RunWriter<'s> {
        RunWriter {
            is_hashing: true,
            ..RunWriter::default()
        }
    }

    /// Appends the part's length (LEB128), then its bytes or their hash. A stub is written as a length of 0 and an [`Extent`]. Returns
    /// true if it wrote a stub; the caller must then append the metadata that the part keeps in memory, such as its element count.
    pub(crate) fn write(
        &mut self,
        part: &impl Spillable,
        runs: &ColdRuns,
        out: &mut Vec<u8>,
    ) -> bool {
        let size = part.size_bytes();
        if let (Some(stub), Some(named)) = (part.stub(), &mut self.named) {
            out.push(0);
            stub.extent.encode(named, out);
            self.omitted_bytes += size / RunWriter::STUB_RATIO;
            return true;
        }
        encode_length(size, out);
        if self.is_hashing {
            let hash = part.stored().map_or_else(|it| it.extent.hash(), xxh3_64);
            out.extend_from_slice(&hash.to_le_bytes());
            self.omitted_bytes += size;
        } else if let Some(bytes) = runs.scan(part) {
            out.extend_from_slice(&bytes);
        } else {
            out.resize(out.len() + size.min(WARM_BYTES), 0);
            self.omitted_bytes += size.saturating_sub(WARM_BYTES);
        }
        false
    }
}

impl<H: Defrag> Defrag for Run<H> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        match self {
            Run::Hot(bytes) => bytes.defrag(walk),
            Run::Cold(stub) => {
                let rebuild = |it: &mut ColdRun| {
                    Arc::new(ColdRun {
                        extent: it.extent.clone(),
                        live_ids: it.live_ids.take(),
                    })
                };
                if let Some(stub) = walk.unique(stub, rebuild) {
                    stub.live_ids.defrag(walk);
                }
            }
        }
    }
}

base::defrag_fields!(ColdRuns: 0);
base::defrag_fields!(State: copies);
