//! A node's values on disk (ADR 56): its segment files, and the two background tasks that fill and compact them.
//!
//! The *memory target* is the size down to which the data in memory is spilled. Each shard state reaches its segments through its own
//! *store*, which also reports the state's memory.
//!
//! Invariants:
//! - A segment is sealed (closed for appends) and durable, with its directory entry, before any snapshot that refers to it is visible. A
//!   segment that no snapshot refers to is worthless after a restart, which rebuilds its values from the log.
//! - A segment is deleted only when it has no handle, and no snapshot file or open reader names it.
//! - After a failed sync no segment is sealed, and the node stops.
//! - No value spills before the cluster's format has [`Feature::Tiering`].

mod adoption;
mod catch_up;
mod compactor;
mod file;
mod io;
mod keyspaces;
mod scrubber;
mod spiller;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use base::{Feature, Format, Rng, ShardId, lock};
use keyspace::tier::{Segment, SegmentId, Segments, Store};
use tracing::warn;
use wal::{Disk, DiskFile, SegmentRef, Snapshots, segment_path};

pub use adoption::Adoption;
pub use compactor::Compactor;
use file::File;
use io::Io;
pub use io::{Access, Hook, OPEN_FILES};
pub use keyspaces::Keyspaces;
pub use spiller::Spiller;
use store::ReplicaStore;

/// The size of a segment is the available space divided by this, clamped to `SEGMENT_BYTES`.
const SEGMENTS: u64 = 64;
const SEGMENT_BYTES: [u64; 2] = [1 << 10, 64 << 20];
/// Segments are sized as if there were at least this much data.
const SMALL_DATA_BYTES: u64 = 128 << 20;
/// The available space divided by this is reserved for the copies that compaction makes. Spills do not use it.
const COMPACTION_DIVISOR: u64 = 8;
/// A quarter of the disk is reserved for the log, but at most this much.
const LOG_RESERVE_BYTES: u64 = 1 << 30;

/// The configuration of tiering. By default it is off.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The most disk space that segments may take; `None` turns tiering off.
    pub disk_limit_bytes: Option<u64>,
    /// Whether a logged write that needs a damaged value just fails in the replay at startup, instead of keeping the node from starting.
    pub skips_damaged_writes: bool,
    /// The smallest value that may spill to disk.
    pub min_bytes: usize,
    /// Whether everything spills as soon as possible, for tests.
    pub is_cold: bool,
    /// An upper bound on the memory target.
    pub memory_bytes: usize,
    /// The memory limit of the process; 0 for none.
    pub process_bytes: usize,
    /// The seed for segment ids, which must differ at each start.
    pub seed: u64,
    /// Wraps each read and write of a segment.
    pub hook: Hook,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            disk_limit_bytes: None,
            skips_damaged_writes: false,
            min_bytes: 256,
            is_cold: false,
            memory_bytes: usize::MAX,
            process_bytes: 0,
            seed: 0,
            hook: Hook::new(|_, access| access()),
        }
    }
}

/// The sums over a node's replicas. Counters run from the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// `None` if tiering is off.
    pub disk_limit_bytes: Option<u64>,
    /// The size of all segments.
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that holds current values.
    pub live_bytes: u64,
    /// The number of segments.
    pub segments: usize,
    /// The keys whose whole value is on disk.
    pub cold_keys: usize,
    /// The memory of the loaded copies of cold values.
    pub loaded_bytes: usize,
    /// How often a value or part was brought into memory.
    pub loads: u64,
    /// All disk reads, including those of compaction, scrubbing and transfers.
    pub reads: u64,
    /// The total size of those reads.
    pub read_bytes: u64,
    /// The bytes that were moved from memory to disk.
    pub spilled_bytes: u64,
    /// The bytes that were moved between segments.
    pub compacted_bytes: u64,
    /// The reads that failed, or found a wrong checksum.
    pub damaged: u64,
    /// Whether values need to spill but the disk has no space for them.
    pub is_full: bool,
}

/// The segments that a new snapshot of a shard would free.
#[derive(Clone, Copy, Debug, Default)]
pub struct Garbage {
    pub(crate) bytes: u64,
    /// Whether space is short, tiering is off, or one of the segments is damaged.
    pub(crate) is_urgent: bool,
}

/// The segment files of a node, and the memory and disk budgets that all its replicas share.
pub struct Tiering<D: Disk> {
    io: Arc<Io<D>>,
    settings: Settings,
    /// Never locked during I/O.
    files: Mutex<BTreeMap<SegmentId, Arc<File<D>>>>,
    /// Serializes the deletion of segments with the adoption of received ones, which may have the same id.
    naming: Mutex<()>,
    /// The background tasks hold a read lock from taking values out of a keyspace until they have written them to a segment.
    /// `condemn_all` takes the write lock to wait for those writes.
    moving: RwLock<()>,
    stores: Mutex<Vec<Weak<ReplicaStore<D>>>>,
    random: Mutex<Rng>,
    /// The counters that are not kept in a live `ReplicaStore`, including those of dropped stores.
    totals: Mutex<Stats>,
    has_format: AtomicBool,
    /// Whether the next snapshots will free segments.
    has_garbage: AtomicBool,
    is_snapshotting: AtomicBool,
    /// Whether deleting a segment has failed.
    has_undeleted: AtomicBool,
    /// The memory that the stores have last reported.
    used_bytes: AtomicUsize,
    target_bytes: AtomicUsize,
    /// Loading fails beyond this much memory.
    ceiling_bytes: AtomicUsize,
    /// The disk limit, or less on a small disk.
    capacity_bytes: AtomicU64,
    /// The bytes that compaction has written, minus those of the segments that were deleted since.
    copied_bytes: AtomicU64,
    /// The size of the segments that are expected to be deleted, and so do not count against the disk limit: those of replicas that a
    /// received snapshot is replacing, or at startup those that no snapshot refers to.
    replaced_bytes: AtomicU64,
    /// The part of `used_bytes` that belongs to shard states without a store, which do not report their memory themselves.
    untiered_bytes: AtomicUsize,
    /// The `maxmemory` setting as of the last snapshot load.
    maxmemory: AtomicUsize,
    /// The memory use above which the idle [`Spiller`] must be woken.
    wake_bytes: AtomicUsize,
    waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl<D: Disk> Tiering<D> {
    /// Creates an instance without segments. The directory is created with the first segment.
    pub fn new(disk: Arc<D>, dir: &Path, settings: Settings) -> Arc<Tiering<D>> {
        let tiering = Tiering {
            io: Arc::new(Io::new(disk, dir, settings.hook.clone())),
            files: Mutex::default(),
            naming: Mutex::default(),
            moving: RwLock::default(),
            stores: Mutex::default(),
            random: Mutex::new(Rng::new(settings.seed)),
            totals: Mutex::default(),
            has_format: false.into(),
            has_garbage: false.into(),
            is_snapshotting: false.into(),
            has_undeleted: false.into(),
            used_bytes: 0.into(),
            target_bytes: 0.into(),
            ceiling_bytes: 0.into(),
            capacity_bytes: settings.disk_limit_bytes.unwrap_or(0).into(),
            copied_bytes: 0.into(),
            replaced_bytes: 0.into(),
            untiered_bytes: 0.into(),
            maxmemory: 0.into(),
            wake_bytes: usize::MAX.into(),
            waker: OnceLock::new(),
            settings,
        };
        tiering.set_maxmemory(0);
        Arc::new(tiering)
    }

    /// Whether the configuration turns tiering on.
    pub fn is_on(&self) -> bool {
        self.settings.disk_limit_bytes.is_some()
    }

    /// The most disk space that segments may take; `None` if tiering is off.
    pub fn disk_limit_bytes(&self) -> Option<u64> {
        self.settings.disk_limit_bytes
    }

    /// Records that the cluster has at least this format.
    pub fn note_format(&self, format: Format) {
        self.has_format
            .fetch_or(format.has(Feature::Tiering), Relaxed);
    }

    /// Records whether a snapshot is being written. Spills wait for the space that it may free.
    pub fn note_snapshotting(&self, is_snapshotting: bool) {
        self.is_snapshotting.store(is_snapshotting, Relaxed);
    }

    pub(crate) fn spills(&self) -> bool {
        self.is_on() && self.has_format.load(Relaxed)
    }

    /// A new store, for one state of that shard. All stores share the memory target.
    pub fn store(self: &Arc<Self>, shard: ShardId) -> Arc<dyn Store> {
        let store = Arc::new(ReplicaStore::new(Arc::clone(self), shard));
        let mut stores = lock(&self.stores);
        stores.retain(|it| it.strong_count() > 0);
        stores.push(Arc::downgrade(&store));
        store
    }

    /// The store with which to load a snapshot that names these segments, if it needs one.
    ///
    /// # Errors
    /// A segment is missing, or has the wrong length.
    pub fn store_for(
        self: &Arc<Self>,
        shard: ShardId,
        named: &[SegmentRef],
    ) -> Result<Option<Arc<dyn Store>>> {
        for segment in named {
            self.segment(*segment)?;
            self.has_format.store(true, Relaxed);
        }
        Ok((self.spills() || !named.is_empty()).then(|| self.store(shard)))
    }

    /// A handle that keeps a sealed segment from being deleted.
    ///
    /// # Errors
    /// The file is missing, or has the wrong length.
    pub fn segment(&self, named: SegmentRef) -> Result<Arc<Segment>> {
        let file = self.file(named.id)?;
        file.confirm(named)?;
        Ok(Segment::new(named.id, file, &Arc::default()))
    }

    /// Segment handles for a reader of the shard's snapshot. Damage that the reader finds counts for the replica, which is then repaired.
    pub(crate) fn segments_of(&self, shard: ShardId, named: &[SegmentRef]) -> Result<Segments> {
        let store = self.stores().into_iter().rfind(|it| it.shard == shard);
        let counters = store.map_or_else(Arc::default, |it| Arc::clone(it.counters()));
        let open = |it: &SegmentRef| Ok((it.id, Segment::new(it.id, self.file(it.id)?, &counters)));
        named.iter().map(open).collect()
    }

    /// Marks a segment as damaged, so that compaction moves its intact values elsewhere and a new snapshot releases it.
    pub fn retire(&self, id: SegmentId) {
        if let Some(file) = lock(&self.files).get(&id) {
            file.is_damaged.store(true, Relaxed);
        }
    }

    /// *Condemns* all segments, so that deleted data can be erased: they get no more values, and compaction moves their live values to
    /// new segments. A value that has been deleted by now therefore never reaches a new segment.
    pub(crate) fn condemn_all(&self) {
        let _moving = self.moving.write();
        for file in lock(&self.files).values() {
            file.is_condemned.store(true, Relaxed);
        }
    }

    /// Deletes the unreferenced condemned segments. Returns the shards whose snapshot files name the remaining ones.
    ///
    /// # Errors
    /// A condemned segment is still held by something other than a snapshot file. The error is the size of the live values in condemned
    /// segments.
    pub(crate) fn collect_condemned(
        &self,
        snapshots: &Snapshots<D>,
    ) -> std::result::Result<BTreeSet<ShardId>, u64> {
        self.collect(snapshots);
        // Wait for another thread that may be deleting segments.
        let _naming = lock(&self.naming);
        let (files, pinned) = (lock(&self.files), snapshots.pinned_segments());
        let condemned = files.iter().filter(|it| it.1.is_condemned.load(Relaxed));
        let holder = |(id, file)| (*pinned.get(id)?).filter(|_| Arc::strong_count(file) == 1);
        let holders = BTreeMap::from_iter(condemned.map(|it| (*it.0, holder(it))));
        drop(files);
        let shards: Option<BTreeSet<_>> = holders.values().copied().collect();
        shards
            .filter(|_| !self.has_undeleted.load(Relaxed))
            .ok_or_else(|| {
                let segments = self.stores().into_iter().flat_map(|it| it.segments());
                let condemned = segments.filter(|it| holders.contains_key(&it.id()));
                condemned.map(|it| it.live_bytes()).sum()
            })
    }

    /// The current statistics, computed without I/O.
    pub fn stats(&self) -> Stats {
        let stores = self.stores();
        let mut stats = *lock(&self.totals);
        stats.disk_limit_bytes = self.disk_limit_bytes();
        stats.disk_bytes = self.disk_bytes();
        stats.segments = lock(&self.files).len();
        stats.reads = self.io.reads.load(Relaxed);
        stats.read_bytes = self.io.read_bytes.load(Relaxed);
        for store in stores {
            let counters = store.counters();
            stats.live_bytes += store
                .segments()
                .iter()
                .map(|it| it.live_bytes())
                .sum::<u64>();
            stats.cold_keys += counters.cold_keys();
            stats.loaded_bytes += counters.loaded_bytes();
            stats.loads += counters.loads();
            stats.damaged += counters.damaged();
        }
        stats
    }

    /// Sets how the driver of the [`Spiller`] is woken. Only the first call counts.
    pub fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.waker.get_or_init(|| Box::new(wake));
    }

    /// Wakes the [`Spiller`] if it has work when the data takes that much memory, and returns whether it did.
    #[inline]
    pub fn note_memory(&self, used_bytes: usize) -> bool {
        let is_due = used_bytes > self.wake_bytes.load(Relaxed);
        if is_due {
            self.wake_bytes.store(usize::MAX, Relaxed);
            self.waker.get().inspect(|wake| wake());
        }
        is_due
    }

    /// Sets `maxmemory` while data is being loaded. It determines the memory target for spilling, and the ceiling at which loading
    /// fails.
    pub fn set_maxmemory(&self, maxmemory: usize) {
        self.maxmemory.store(maxmemory, Relaxed);
        let process_bytes = self.settings.process_bytes;
        self.set_target(crate::memory::tiers::spill_target_bytes(
            maxmemory,
            process_bytes,
        ));
        let limits = [0, maxmemory].map(|it| crate::memory::data_limit_bytes(it, process_bytes));
        let ceiling = limits[0].and(limits[0].max(limits[1]));
        // The ceiling is above what scripts may allocate, and below the limit at which the process is killed.
        let ceiling = ceiling.map_or(usize::MAX, |it| it.midpoint(process_bytes));
        self.ceiling_bytes.store(ceiling, Relaxed);
    }

    fn set_target(&self, bytes: usize) {
        (self.target_bytes).store(bytes.min(self.settings.memory_bytes), Relaxed);
    }

    /// The memory above the target, or 0 while that is within the [`Spiller`]'s usual lag.
    pub(crate) fn excess_bytes(&self) -> usize {
        let target = self.target_bytes.load(Relaxed);
        let excess = self.used_bytes.load(Relaxed).saturating_sub(target);
        if excess > (target / 16).min(64 << 20) {
            excess
        } else {
            0
        }
    }

    /// Fails before loading more would get the process killed.
    pub(crate) fn check_ceiling(&self) -> Result<()> {
        let ceiling = self.ceiling_bytes.load(Relaxed);
        match self.used_bytes.load(Relaxed) > ceiling {
            true => Err(self.too_large(ceiling)),
            false => Ok(()),
        }
    }

    /// Checks that the recovered data fits the limits, so that a change of the node's configuration does not make it evict keys.
    pub(crate) fn check_fit(&self, maxmemory: usize) -> Result<()> {
        let (limit, excess) = self.beyond_limit(maxmemory);
        let unspilled = if self.spill_room_bytes() == 0 {
            excess
        } else {
            0
        };
        match self.stats().live_bytes.min(self.disk_bytes()) + unspilled
            > self.disk_limit_bytes().unwrap_or(0)
        {
            true => Err(self.too_large(limit)),
            false => Ok(()),
        }
    }

    /// The limit on data in memory, and by how much the data exceeds that limit plus a margin.
    fn beyond_limit(&self, maxmemory: usize) -> (usize, u64) {
        let limit = crate::memory::data_limit_bytes(maxmemory, self.settings.process_bytes)
            .unwrap_or(usize::MAX);
        // Allow a margin, since a node at its limit is sometimes slightly above it.
        let allowed = limit.saturating_add(limit / 8 + (1 << 20));
        let excess = self.used_bytes.load(Relaxed).saturating_sub(allowed) as u64;
        (limit, excess)
    }

    fn free_bytes(&self) -> u64 {
        let Io { disk, dir, .. } = &*self.io;
        let free = disk
            .free_bytes(dir)
            .or_else(|_| disk.free_bytes(dir.parent().unwrap_or(dir)));
        free.unwrap_or(u64::MAX)
    }

    fn too_large(&self, memory_limit: usize) -> Error {
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let (disk, used) = (
            mib(self.disk_bytes()),
            mib(self.used_bytes.load(Relaxed) as u64),
        );
        let (memory_limit, enough) = (mib(memory_limit as u64), 2 * (disk + used));
        let text = match self.disk_limit_bytes() {
            None => format!(
                "tiering is off, and the data needs more than the {memory_limit} MiB of memory that it may take; set \
                 tiering.disk_limit ({enough}MiB is ample). Before you turn tiering off, delete data, or raise maxmemory and the node's memory"
            ),
            Some(_) if self.spill_room_bytes() > 0 => format!(
                "the keys and the values that cannot go to disk need more than {memory_limit} MiB; give the node more memory"
            ),
            Some(limit) => format!(
                "it has {disk} MiB of values on disk and {used} MiB in memory, but tiering.disk_limit is {} MiB, of which \
                 the disk has space for {} MiB; provide more ({enough} MiB is ample)",
                mib(limit),
                mib(self.capacity_bytes.load(Relaxed)),
            ),
        };
        Error::new(ErrorKind::OutOfMemory, text)
    }

    fn stores(&self) -> Vec<Arc<ReplicaStore<D>>> {
        lock(&self.stores)
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    fn disk_bytes(&self) -> u64 {
        self.io.disk_bytes.load(Relaxed)
    }

    /// Publishes the state of the disk, from which the leaders compute their budgets.
    pub(crate) fn report(&self, memory: &crate::memory::NodeMemory, is_full: bool) {
        lock(&self.totals).is_full = is_full;
        if let Some(limit_bytes) = self.disk_limit_bytes() {
            memory.note_disk(cluster_map::TierDisk {
                limit_bytes,
                used_bytes: self.disk_bytes(),
                is_full,
            });
        }
    }

    fn segment_bytes(&self) -> u64 {
        // Compaction copies whole segments, so a segment must be small relative to the data too, not only to the capacity.
        let space = (2 * self.disk_bytes()).max(SMALL_DATA_BYTES);
        (space.min(self.capacity_bytes.load(Relaxed)) / SEGMENTS)
            .clamp(SEGMENT_BYTES[0], SEGMENT_BYTES[1])
    }

    fn spill_limit_bytes(&self) -> u64 {
        let capacity = self.capacity_bytes.load(Relaxed);
        capacity - capacity / COMPACTION_DIVISOR
    }

    /// The most that a pass of compaction copies, unless one segment is larger.
    fn pass_bytes(&self) -> u64 {
        self.capacity_bytes.load(Relaxed) / COMPACTION_DIVISOR / 2
    }

    /// The disk space left for spills. The copies of one compaction pass do not count, or writes would wait until the pass ends.
    fn spill_room_bytes(&self) -> u64 {
        let copied = self.copied_bytes.load(Relaxed).min(self.pass_bytes());
        (self.spill_limit_bytes() + copied).saturating_sub(self.disk_bytes())
    }

    fn is_short_of_space(&self) -> bool {
        self.spill_room_bytes() <= self.capacity_bytes.load(Relaxed) / 16
    }

    /// Recomputes the capacity, leaving space for the log and the next snapshots. Returns how much compaction may write.
    pub(crate) fn measure_disk(&self) -> u64 {
        let (free, used) = (self.free_bytes(), self.disk_bytes());
        let total = free.saturating_add(used);
        let snapshots = self
            .used_bytes
            .load(Relaxed)
            .min(self.target_bytes.load(Relaxed)) as u64;
        let reserve = snapshots + snapshots / 4 + (total / 4).min(LOG_RESERVE_BYTES);
        let replaced = self.replaced_bytes.load(Relaxed);
        let limit = self
            .disk_limit_bytes()
            .map_or(0, |it| it.saturating_add(replaced));
        (self.capacity_bytes).store(limit.min(total.saturating_sub(reserve)), Relaxed);
        // If the limit was lowered below the usage, compaction must still be able to write, since only it reduces the usage.
        limit
            .checked_sub(used)
            .unwrap_or(SEGMENT_BYTES[1])
            .min(free / 2)
    }

    fn file(&self, id: SegmentId) -> Result<Arc<File<D>>> {
        if let Some(file) = lock(&self.files).get(&id) {
            return Ok(Arc::clone(file));
        }
        let path = segment_path(&self.io.dir, id);
        Err(Error::new(
            ErrorKind::NotFound,
            format!("{} is missing", path.display()),
        ))
    }

    fn create_file(&self) -> Result<Arc<File<D>>> {
        let id = std::iter::repeat_with(|| lock(&self.random).id())
            .find(|id| !lock(&self.files).contains_key(id))
            .expect("the sequence has no end");
        let file = File::create(&self.io, id, file::provisional_path(&self.io.dir, id))?;
        lock(&self.files).insert(id, Arc::clone(&file));
        Ok(file)
    }

    /// Finds the segments of an earlier process, and returns whether there were any.
    pub fn scan(&self) -> Result<bool> {
        let Io { disk, dir, .. } = &*self.io;
        let names = match disk.list(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        for name in &names {
            let path = dir.join(name);
            let Some(Ok(id)) = name.get(..16).map(|it| u64::from_str_radix(it, 16)) else {
                continue;
            };
            let is_provisional = path == file::provisional_path(dir, id);
            // Provisional files belong to no snapshot, and are normally deleted here. With tiering off, keep them until the start
            // succeeds, because they show that the data has needed the disk and may not fit into memory.
            if path == segment_path(dir, id) || is_provisional && !self.is_on() {
                let bytes = disk.open_to_read(&path)?.length()?;
                self.io.disk_bytes.fetch_add(bytes, Relaxed);
                lock(&self.files).insert(id, File::sealed(&self.io, id, path, bytes));
            } else if is_provisional || path == adoption::temporary_path(dir, id) {
                disk.remove(&path)?;
            }
        }
        if !names.is_empty() {
            // Sync the directory: a killed process may have created or renamed files without doing so, and a power failure could still
            // undo that.
            disk.sync_dir(dir)?;
        }
        let has_segments = names.iter().any(|name| name.ends_with(".val"));
        self.has_format.fetch_or(has_segments, Relaxed);
        Ok(has_segments)
    }

    /// Deletes the segments that nothing references. Returns, per shard, the segments that only its snapshot file still references.
    pub fn collect(&self, snapshots: &Snapshots<D>) -> BTreeMap<ShardId, Garbage> {
        let _naming = lock(&self.naming);
        let (mut garbage, mut unused) = (BTreeMap::<_, Garbage>::new(), Vec::new());
        let mut files = lock(&self.files);
        // Check the handles before the pins: the writer of a snapshot drops its handles only after its file has pinned the segments.
        let idle = files
            .iter_mut()
            .filter_map(|(id, file)| Arc::get_mut(file).map(|_| *id));
        let idle: Vec<_> = idle.collect();
        if idle.is_empty() {
            self.has_garbage.store(false, Relaxed);
            return garbage;
        }
        let pinned = snapshots.pinned_segments();
        for id in idle {
            match pinned.get(&id) {
                Some(Some(shard)) => {
                    let garbage = garbage.entry(*shard).or_default();
                    garbage.bytes += files[&id].bytes();
                    garbage.is_urgent |= files[&id].is_damaged.load(Relaxed)
                        || self.is_short_of_space() && garbage.bytes >= self.spill_room_bytes();
                }
                Some(None) => {}
                None => unused.extend(files.remove(&id)),
            }
        }
        drop(files);
        self.has_garbage.store(!garbage.is_empty(), Relaxed);
        for file in unused {
            let freed = file.bytes().min(self.copied_bytes.load(Relaxed));
            if let Err(error) = file.remove() {
                warn!(%error, "cannot delete a value segment; the next start does it");
                self.has_undeleted.store(true, Relaxed);
            }
            // This cannot underflow: no other code subtracts, and `naming` is locked.
            self.copied_bytes.fetch_sub(freed, Relaxed);
        }
        garbage
    }
}
