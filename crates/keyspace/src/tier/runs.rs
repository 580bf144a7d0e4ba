//! The bytes of a list's part or a stream's node, in memory or on disk. Lengths, counts and ids always stay in memory.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base::defrag::{Defrag, Walk};
use xxhash_rust::xxh3::xxh3_64;

use super::copies::Copies;
use super::{Cold, Extent, Resident, Segments, WARM_BYTES};
use crate::StreamId;
use crate::memory::size_class;
use crate::snapshot::encoding::encode_length;

/// The bytes of a part. Clones share them.
#[derive(Clone)]
pub(crate) enum Run<H> {
    Hot(H),
    Cold(Arc<ColdRun>),
}

/// The stub of a part.
pub(crate) struct ColdRun {
    pub(crate) extent: Extent,
    /// The first and the last id in a stream's node, if deletions have changed them.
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
    /// If it is cold.
    #[inline]
    pub(crate) fn hot(&self) -> &H {
        match self {
            Run::Hot(bytes) => bytes,
            Run::Cold(_) => unreachable!("a part is thawed before it changes"),
        }
    }

    /// As [`Run::hot`].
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
    /// Its bytes, or else its stub.
    fn stored(&self) -> Result<&[u8], &Arc<ColdRun>>;

    /// Whether bytes from the disk are well formed, and match what it keeps in memory.
    fn matches(&self, bytes: &[u8]) -> bool;

    /// The memory of a hot part of its size.
    fn hot_memory_bytes(&self) -> usize;

    /// A clone. While that exists, a change gives the part another address.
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

/// What a list or stream knows about its cold parts. Nothing is allocated before the first one. A clone has no loaded copies.
#[derive(Default)]
pub(crate) struct ColdRuns(Option<Box<State>>);

#[derive(Default)]
struct State {
    sums: Sums,
    copies: Copies,
    loaded_bytes: AtomicUsize,
    /// One more than the rank that a consumer has reached since the last read-ahead; `usize::MAX` at the tail, 0 for none.
    consumer: AtomicUsize,
}

/// Sums over the cold parts of a value.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sums {
    pub(crate) count: usize,
    pub(crate) disk_bytes: usize,
    /// How much more memory they would take if they were hot.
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

    /// Its own memory, without the loaded copies.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        usize::from(self.any()) * size_class(size_of::<State>())
    }

    pub(crate) fn loaded_bytes(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |it| it.loaded_bytes.load(Relaxed))
    }

    /// Counts a part that joins the value.
    #[inline]
    pub(crate) fn add(&mut self, part: &impl Spillable) {
        if let Some(stub) = part.stub() {
            let sums = &mut self.0.get_or_insert_default().sums;
            sums.count += 1;
            sums.disk_bytes += part.size_bytes();
            sums.saved_bytes += part.hot_memory_bytes() as isize - stub.memory_bytes() as isize;
        }
    }

    /// Forgets a part that leaves the value, and its copy.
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

    /// The bytes of a part, which stay in memory until a spill. `None` after a miss or damage.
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

    /// As [`ColdRuns::load`], but it keeps nothing.
    #[inline]
    pub(crate) fn scan<'k>(&'k self, part: &'k impl Spillable) -> Option<Cow<'k, [u8]>> {
        match self.resident(part) {
            Some(bytes) => Some(Cow::Borrowed(bytes)),
            None => (part.stub()?.extent).load(None, |bytes| checked(part, bytes).map(Cow::Owned)),
        }
    }

    /// Loads parts, unless they exceed [`WARM_BYTES`]. A miss does not end it, so that their fetches can run together.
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
            // The others bound the time of this loop.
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

    /// Takes all loaded copies out.
    pub(super) fn unload(&mut self) -> Option<Copies> {
        let state = self.0.as_mut()?;
        *state.loaded_bytes.get_mut() = 0;
        Some(std::mem::take(&mut state.copies))
    }

    /// A consumer goes forward from that rank, or else backward from the tail.
    #[inline]
    pub(crate) fn note_consumer(&self, rank: Option<usize>) {
        if let Some(state) = &self.0 {
            state
                .consumer
                .store(rank.map_or(usize::MAX, |it| it + 1), Relaxed);
        }
    }

    /// The last rank of [`ColdRuns::note_consumer`], once. It is beyond all parts for the tail.
    pub(super) fn take_consumer(&self) -> Option<usize> {
        self.0.as_ref()?.consumer.swap(0, Relaxed).checked_sub(1)
    }
}

/// Writes the parts of one piece.
#[derive(Default)]
pub(crate) struct RunWriter<'s> {
    named: Option<&'s mut Segments>,
    is_hashing: bool,
    /// What counts towards the size of the piece without being written.
    pub(crate) omitted_bytes: usize,
}

impl<'s> RunWriter<'s> {
    /// A piece of stubs stands for at most this many times its nominal size.
    const STUB_RATIO: usize = 32;

    /// Writes their bytes. A part that cannot be loaded becomes zeros, which no reader accepts.
    pub(crate) fn plain() -> RunWriter<'s> {
        RunWriter::default()
    }

    /// Writes the stubs of cold parts, and adds their segments to `named`.
    pub(crate) fn stubs(named: &'s mut Segments) -> RunWriter<'s> {
        RunWriter {
            named: Some(named),
            ..RunWriter::default()
        }
    }

    /// Writes their hashes, which do not depend on where they are.
    pub(crate) fn hashes() -> RunWriter<'s> {
        RunWriter {
            is_hashing: true,
            ..RunWriter::default()
        }
    }

    /// Appends the part's length (LEB128), then its bytes or their hash. A stub has the length 0 and an [`Extent`]. Returns
    /// whether it wrote a stub, to which the caller adds what the part keeps in memory.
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
