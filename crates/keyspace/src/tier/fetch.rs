//! Reading cold values without blocking: try, fetch what was missing on another thread, and try again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, io};

use base::lock;

use super::Extent;

/// An attempt records no more misses. A later one finds the others.
const MISSES_MAX: usize = 1 << 17;

thread_local! {
    /// Set within [`attempt`].
    pub(super) static MISSES: RefCell<Option<Vec<Fetch>>> = const { RefCell::new(None) };
    pub(super) static DAMAGE: RefCell<Option<Damage>> = const { RefCell::new(None) };
}

/// Runs `read` without touching the disk. It must change no state, because it sees wrong values in place of missing ones.
///
/// # Errors
/// The values that it has missed. Run these fetches, and keep them until an attempt succeeds.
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

/// An [`attempt`] that is not repeated: `None` after a miss or damage. It does not change what [`take_damage`] returns.
pub fn peek<R>(read: impl FnOnce() -> R) -> Option<R> {
    let (outer, result) = (DAMAGE.take(), attempt(read));
    DAMAGE.replace(outer).is_none().then_some(result.ok()?)
}

/// A value could not be read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Its key; `None` for a part of a list or stream.
    pub key: Option<Vec<u8>>,
    /// The segment, the offset and the error.
    pub cause: String,
}

/// The first damage that this thread has met since the last call. What it has computed since must not be served.
pub fn take_damage() -> Option<Damage> {
    DAMAGE.take()
}

/// Whether [`take_damage`] would return any.
pub fn has_damage() -> bool {
    DAMAGE.with_borrow(Option::is_some)
}

/// One disk read. Once it has run, and while a clone of it exists, its value loads without blocking. It needs no keyspace.
#[derive(Clone)]
pub struct Fetch(Arc<Pending>);

pub(super) struct Pending {
    extent: Extent,
    bytes: OnceLock<io::Result<Vec<u8>>>,
}

impl Fetch {
    /// Reads the value, unless that is done. It blocks.
    pub fn run(&self) {
        self.0.bytes.get_or_init(|| self.0.extent.read());
    }

    /// Takes bytes that were read for it, if they are intact.
    pub(super) fn offer(&self, bytes: &[u8]) {
        if xxhash_rust::xxh3::xxh3_64(bytes) == self.0.extent.hash() {
            self.0.bytes.get_or_init(|| Ok(bytes.to_vec()));
        }
    }

    pub(super) fn segment(&self) -> &super::Segment {
        &self.0.extent.segment
    }

    /// Whether it has run, with or without success.
    pub fn is_done(&self) -> bool {
        self.0.bytes.get().is_some()
    }

    /// The segment and the offset that it reads.
    pub fn location(&self) -> (super::SegmentId, u32) {
        (self.0.extent.segment.id(), self.0.extent.offset)
    }

    /// Whether another clone exists. Otherwise its result would be dropped unused.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// The memory that it holds once it has run.
    pub fn size_bytes(&self) -> usize {
        self.0.extent.size_bytes()
    }
}

/// A set of fetches, in the order of their locations.
#[derive(Default)]
pub struct Fetches {
    all: BTreeMap<(super::SegmentId, u32, usize), Fetch>,
    size_bytes: usize,
}

impl Fetches {
    /// The memory of a fetch beside its value.
    const FETCH_BYTES: usize = 256;

    /// Adds one; false if it is there already.
    pub fn insert(&mut self, fetch: &Fetch) -> bool {
        let ((segment, offset), bytes) = (fetch.location(), fetch.size_bytes());
        let is_new = (self.all.insert((segment, offset, bytes), fetch.clone())).is_none();
        self.size_bytes += usize::from(is_new) * (bytes + Self::FETCH_BYTES);
        is_new
    }

    /// Adds fetches until the set has reached that size.
    pub fn extend_within(&mut self, fetches: &[Fetch], limit_bytes: usize) {
        for fetch in fetches {
            if self.size_bytes < limit_bytes {
                self.insert(fetch);
            }
        }
    }

    /// The memory that they hold once they have run.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// All of them.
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
    /// The fetch of these bytes. All who need them at the same time share one.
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

    /// Decodes its bytes. `None` records a miss of the running [`attempt`], or else [`Damage`].
    pub(crate) fn load<T>(
        &self,
        key: Option<&[u8]>,
        decode: impl FnOnce(&[u8]) -> Result<T, &'static str>,
    ) -> Option<T> {
        super::reading::enforce_limit(self.segment.counters.loaded_bytes() + self.size_bytes());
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
