//! Reads of segments, with a bounded number of open files and a bounded share of the page cache.
//!
//! The operating system's read-ahead is off. Instead, this module detects *runs*, which are series of reads at ascending nearby offsets,
//! and reads ahead for those. A walk over the keys reads each segment in a few such runs.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use base::lock;
use keyspace::tier::SegmentId;
use wal::{Disk, DiskFile};

/// The most segments that are open for reading. In addition, each replica has up to two segments open for writing.
pub const OPEN_FILES: usize = 256;
/// The cached pages are dropped whenever reads have added this much.
const CACHE_BYTES: u64 = 64 << 20;
const PAGE_BYTES: u64 = 4 << 10;
/// The number of sequential runs that are tracked per segment.
const RUNS: usize = 8;
/// A read continues a run if it skips no more than this.
const GAP_BYTES: u64 = 16 << 10;
const AHEAD_BYTES: u64 = 128 << 10;

/// The kind of an access to a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// A read of values.
    Read,
    /// An append of values.
    Write,
}

type Wrapper = dyn Fn(Access, &mut dyn FnMut()) + Send + Sync;

/// Lets a driver time, delay or check disk accesses. The hook gets each access as a closure; if it does not call the closure, the access
/// fails.
#[derive(Clone)]
pub struct Hook(Arc<Wrapper>);

impl Hook {
    /// Creates a hook that is called for each access, on the thread that makes it.
    pub fn new(wrap: impl Fn(Access, &mut dyn FnMut()) + Send + Sync + 'static) -> Hook {
        Hook(Arc::new(wrap))
    }

    /// Runs `work` through this hook.
    pub fn wrap(&self, access: Access, work: &mut dyn FnMut()) {
        self.0(access, work);
    }

    pub(super) fn run(&self, access: Access, mut work: impl FnMut() -> Result<()>) -> Result<()> {
        let mut result = Err(ErrorKind::Other.into());
        self.0(access, &mut || result = work());
        result
    }
}

impl fmt::Debug for Hook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Hook")
    }
}

/// The state that all segment files of a node share.
pub(super) struct Io<D: Disk> {
    pub(super) disk: Arc<D>,
    pub(super) dir: PathBuf,
    pub(super) hook: Hook,
    pub(super) disk_bytes: AtomicU64,
    pub(super) reads: AtomicU64,
    pub(super) read_bytes: AtomicU64,
    /// The first failed sync of a segment whose values are no longer in memory.
    pub(super) failure: OnceLock<(PathBuf, String)>,
    open: Mutex<BTreeMap<SegmentId, Arc<Reader<D>>>>,
    cached_bytes: AtomicU64,
}

struct Reader<D: Disk> {
    file: D::File,
    /// Where each run ends, and how far it was read ahead. The most recent run is first.
    runs: Mutex<[(u64, u64); RUNS]>,
}

impl<D: Disk> Reader<D> {
    /// Notes a read, and returns about how much it adds to the page cache.
    fn follow(&self, start: u64, end: u64) -> u64 {
        let mut runs = lock(&self.runs);
        let run = runs
            .iter()
            .position(|it| start.wrapping_sub(it.0) <= GAP_BYTES);
        runs[..=run.unwrap_or(RUNS - 1)].rotate_right(1);
        if run.is_none() {
            runs[0] = (end, end);
            return end - start + PAGE_BYTES;
        }
        runs[0].0 = end;
        if runs[0].1 >= end + AHEAD_BYTES / 2 {
            return 0;
        }
        let from = std::mem::replace(&mut runs[0].1, end + AHEAD_BYTES).max(start);
        drop(runs);
        self.file.read_ahead(from, end + AHEAD_BYTES - from);
        end + AHEAD_BYTES - from
    }
}

impl<D: Disk> Io<D> {
    pub(super) fn new(disk: Arc<D>, dir: &Path, hook: Hook) -> Io<D> {
        Io {
            disk,
            dir: dir.to_owned(),
            hook,
            disk_bytes: 0.into(),
            reads: 0.into(),
            read_bytes: 0.into(),
            failure: OnceLock::new(),
            open: Mutex::default(),
            cached_bytes: 0.into(),
        }
    }

    pub(super) fn read(
        &self,
        id: SegmentId,
        path: &Mutex<PathBuf>,
        buffer: &mut [u8],
        offset: u64,
    ) -> Result<()> {
        self.reads.fetch_add(1, Relaxed);
        self.read_bytes.fetch_add(buffer.len() as u64, Relaxed);
        self.hook.run(Access::Read, || {
            let reader = self.reader(id, path)?;
            if self.cached_bytes.load(Relaxed) > CACHE_BYTES {
                self.drop_cache();
            }
            let cached = reader.follow(offset, offset + buffer.len() as u64);
            self.cached_bytes.fetch_add(cached, Relaxed);
            match reader.file.read_at(buffer, offset)? == buffer.len() {
                true => Ok(()),
                false => Err(Error::new(
                    ErrorKind::UnexpectedEof,
                    "the file is truncated",
                )),
            }
        })
    }

    pub(super) fn close(&self, id: SegmentId) {
        // Closing a deleted file frees its blocks, which must not happen under the lock.
        let reader = lock(&self.open).remove(&id);
        drop(reader);
    }

    fn reader(&self, id: SegmentId, path: &Mutex<PathBuf>) -> Result<Arc<Reader<D>>> {
        if let Some(reader) = lock(&self.open).get(&id) {
            return Ok(Arc::clone(reader));
        }
        let reader = Arc::new(Reader {
            file: self.disk.open_to_read(&lock(path))?,
            runs: Mutex::default(),
        });
        let mut open = lock(&self.open);
        let victim = open
            .keys()
            .nth(self.reads.load(Relaxed) as usize % OPEN_FILES);
        let victim = victim.copied().filter(|_| open.len() >= OPEN_FILES);
        let evicted = victim.and_then(|id| open.remove(&id));
        open.insert(id, Arc::clone(&reader));
        drop(open);
        evicted.inspect(|it| it.file.drop_cache());
        Ok(reader)
    }

    fn drop_cache(&self) {
        self.cached_bytes.store(0, Relaxed);
        let readers: Vec<_> = lock(&self.open).values().cloned().collect();
        for reader in readers {
            reader.file.drop_cache();
            lock(&reader.runs).iter_mut().for_each(|run| run.1 = run.0);
        }
    }
}
