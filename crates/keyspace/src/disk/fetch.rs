//! Non-blocking reads of cold values: attempt the read, fetch the missing values on another thread, and retry.
//!
//! A *miss* is an access, during an attempt, to a value that is only on disk. *Damage* is a disk read that fails or returns invalid
//! bytes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, io};

use base::lock;

use super::segment::Extent;

/// The most misses that one attempt records. A retry finds the rest.
const MISSES_MAX: usize = 1 << 17;

thread_local! {
    /// The misses of the running [`attempt`]; `None` outside one, where loads block instead.
    pub(crate) static MISSES: RefCell<Option<Vec<Fetch>>> = const { RefCell::new(None) };
    pub(super) static DAMAGE: RefCell<Option<Damage>> = const { RefCell::new(None) };
}

/// Runs `read` without touching the disk. `read` must not change any state, because it sees placeholders for missing values.
///
/// # Errors
/// Returns the fetches of the missing values. Run them, and keep them until an attempt succeeds.
#[inline]
pub fn attempt<R>(read: impl FnOnce() -> R) -> Result<R, Vec<Fetch>> {
    let outer = MISSES.replace(Some(Vec::new()));
    let result = read();
    let misses = MISSES.replace(outer).unwrap_or_default();
    match misses.is_empty() {
        true => Ok(result),
        false => Err(misses),
    }
}

/// Runs `read` as an [`attempt`], for a caller that will not retry. Returns `None` after a miss or damage. Such damage is not reported
/// by [`take_damage`].
pub fn peek<R>(read: impl FnOnce() -> R) -> Option<R> {
    let (outer, result) = (DAMAGE.take(), attempt(read));
    DAMAGE.replace(outer).is_none().then_some(result.ok()?)
}

/// A value could not be read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The value's key; `None` for a part of a list or stream.
    pub key: Option<Vec<u8>>,
    /// The segment, the offset and the error.
    pub cause: String,
}

/// Returns the first damage that this thread has found since the last call. Results computed since then must not be served.
pub fn take_damage() -> Option<Damage> {
    DAMAGE.take()
}

/// Whether [`take_damage`] would return damage.
pub fn has_damage() -> bool {
    DAMAGE.with_borrow(Option::is_some)
}

/// One disk read, which needs no keyspace. After it has run, the value loads without blocking as long as a clone of the fetch exists.
#[derive(Clone)]
pub struct Fetch(Arc<Pending>);

pub(super) struct Pending {
    extent: Extent,
    bytes: OnceLock<io::Result<Vec<u8>>>,
}

impl Fetch {
    /// Reads the value unless it was already read. Blocks.
    pub fn run(&self) {
        self.0.bytes.get_or_init(|| self.0.extent.read());
    }

    /// Completes the fetch with bytes from a batched read, if their checksum matches.
    pub(super) fn offer(&self, bytes: &[u8]) {
        if xxhash_rust::xxh3::xxh3_64(bytes) == self.0.extent.hash() {
            self.0.bytes.get_or_init(|| Ok(bytes.to_vec()));
        }
    }

    pub(super) fn segment(&self) -> &crate::disk::segment::Segment {
        &self.0.extent.segment
    }

    /// Whether the fetch has run, successfully or not.
    pub fn is_done(&self) -> bool {
        self.0.bytes.get().is_some()
    }

    /// The segment and offset to read.
    pub fn location(&self) -> (crate::disk::segment::SegmentId, u32) {
        (self.0.extent.segment.id(), self.0.extent.offset)
    }

    /// Whether someone else holds a clone of this fetch. If not, nobody waits for its bytes, and they are freed with this handle.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// The memory that the fetch holds after it has run.
    pub fn size_bytes(&self) -> usize {
        self.0.extent.size_bytes()
    }
}

/// A set of fetches, in the order of their locations.
#[derive(Default)]
pub struct Fetches {
    all: BTreeMap<(crate::disk::segment::SegmentId, u32, usize), Fetch>,
    size_bytes: usize,
}

impl Fetches {
    /// The memory overhead of a fetch.
    const FETCH_BYTES: usize = 256;

    /// Adds a fetch. Returns false if the set already contains it.
    pub fn insert(&mut self, fetch: &Fetch) -> bool {
        let ((segment, offset), bytes) = (fetch.location(), fetch.size_bytes());
        let is_new = (self.all.insert((segment, offset, bytes), fetch.clone())).is_none();
        self.size_bytes += usize::from(is_new) * (bytes + Self::FETCH_BYTES);
        is_new
    }

    /// Adds fetches until the set reaches `limit_bytes`.
    pub fn extend_within(&mut self, fetches: &[Fetch], limit_bytes: usize) {
        for fetch in fetches {
            if self.size_bytes < limit_bytes {
                self.insert(fetch);
            }
        }
    }

    /// The memory that the fetches hold after they have run.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Iterates over the fetches in disk order.
    pub fn iter(&self) -> impl Iterator<Item = &Fetch> {
        self.all.values()
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let extent = &self.0.extent;
        write!(out, "{:016x}+{}", extent.segment.id(), extent.offset)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let place = (self.extent.offset, self.extent.len);
        let mut fetches = lock(&self.extent.segment.fetches);
        if fetches.get(&place).is_some_and(|it| it.strong_count() == 0) {
            fetches.remove(&place);
        }
    }
}

impl Extent {
    /// The fetch for this extent. Concurrent readers share one fetch.
    pub fn fetch(&self) -> Fetch {
        let mut fetches = lock(&self.segment.fetches);
        let known = fetches.entry((self.offset, self.len)).or_default();
        Fetch(Weak::upgrade(known).unwrap_or_else(|| {
            let (extent, bytes) = (self.clone(), OnceLock::new());
            let pending = Arc::new(Pending { extent, bytes });
            *known = Arc::downgrade(&pending);
            pending
        }))
    }

    /// Reads and decodes the extent. Returns `None` in two cases: an [`attempt`] is running and the bytes are not fetched yet, which is
    /// recorded as a miss; or the bytes cannot be read or decoded, which is recorded as [`Damage`].
    pub(crate) fn load<T>(
        &self,
        key: Option<&[u8]>,
        decode: impl FnOnce(&[u8]) -> Result<T, &'static str>,
    ) -> Option<T> {
        enforce_limit(self.segment.counters.loaded_bytes() + self.size_bytes());
        let fetch = self.fetch();
        let miss = |misses: &mut Vec<Fetch>| {
            if misses.len() < MISSES_MAX
                && (misses.last()).is_none_or(|last| !Arc::ptr_eq(&last.0, &fetch.0))
            {
                misses.push(fetch.clone());
            }
        };
        if !fetch.is_done() && MISSES.with_borrow_mut(|it| it.as_mut().map(miss).is_some()) {
            return None;
        }
        fetch.run();
        let cause = match fetch.0.bytes.get()?.as_deref().map(decode) {
            Ok(Ok(value)) => return Some(value),
            Ok(Err(what)) => self.note_damage(what),
            Err(error) => error.to_string(),
        };
        let key = key.map(<[u8]>::to_vec);
        DAMAGE.with_borrow_mut(|first| {
            first.get_or_insert(Damage { key, cause });
        });
        None
    }
}

thread_local! {
    /// Two thresholds on `Counters::loaded_bytes`, the memory of the values loaded from disk. `read_within`, which runs a blocking read
    /// under a memory limit, sets them for the duration of that read. Above the first, the read should no longer keep the values that it
    /// loads. Above the second, it may load nothing more.
    pub(crate) static LIMITS: Cell<(usize, usize)> = const { Cell::new((usize::MAX, usize::MAX)) };
}

/// If `loaded_bytes` exceeds the second of the `LIMITS`, turns the rest of the running [`read_within`] into an [`attempt`]: further
/// loads are recorded as misses instead of reading the disk.
fn enforce_limit(loaded_bytes: usize) {
    if loaded_bytes > LIMITS.get().1 {
        MISSES.with_borrow_mut(|misses| {
            misses.get_or_insert_default();
        });
    }
}
