//! Creates spare segments ahead of use, and removes or recycles retired ones, usually on a background thread.
//!
//! Invariants: the segment files in the directory have consecutive numbers at every moment, and after a crash at any moment: they are created
//! at the upper end and removed at the lower end, one by one, each step made durable before the next. A retired segment is first renamed
//! to a temporary name, so that no file has a name that its header contradicts.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use base::lock;

use crate::segment::{
    HEADER_BYTES, Segment, SegmentHeader, Space, file_name, parked_name, refused,
};
use crate::wal::LogPosition;
use crate::{Disk, WalError};

/// The number of retired segment files that may wait for reuse (are *parked*) on any disk.
const PARKED_MIN: usize = 2;
/// With ample free space, a slowly growing log keeps no more than this in parked files.
const SLOW_PARKED_BYTES: u64 = 2 << 20;
/// More files may be parked while the free space is this many times their size.
const FREE_PER_PARKED: u64 = 8;
/// With more than this in an average sync, writing zeros in advance costs more than it saves.
const BULK_SYNC_BYTES: u64 = 128 << 10;
/// The size of the first two segments of a log. Each later one doubles the log, up to the configured size.
const FIRST_BYTES: u64 = 6 << 20;
/// With free space for fewer segments than this, the log reserves its space early and keeps it.
const AMPLE_SEGMENTS: u64 = 16;
/// Segment sizes are multiples of this.
const SIZE_UNIT: u64 = 4096;
/// The smallest segment, with space for a few blocks.
const SIZE_MIN: u64 = HEADER_BYTES + SIZE_UNIT;

/// The supply of segments, which the log and its [`Upkeep`] share.
pub(crate) struct Stock<D: Disk> {
    pub(crate) disk: Arc<D>,
    pub(crate) dir: PathBuf,
    pub(crate) segment_size: u64,
    poisoned: AtomicBool,
    /// Held during each sync of the log: the kernel reports a write error to one sync only, so a concurrent one would falsely succeed.
    sync: Mutex<()>,
    /// The syncs since a segment was last taken. For the segment that was in use at opening, many are assumed.
    syncs: AtomicU64,
    shelf: Mutex<Shelf<D>>,
    retired: Mutex<VecDeque<SegmentHeader>>,
    /// The capacity of the spare; 0 without one. Changed only under the lock of the shelf.
    spare_bytes: AtomicU64,
    /// Whether one of the two newest segments may be smaller than `segment_size`.
    is_small: AtomicBool,
    /// The disk space that must stay free when the log grows, in addition to the log's own size.
    left_free: AtomicU64,
    /// The start of the oldest segment that is needed.
    oldest_start: AtomicU64,
    /// The segments before this one may hold erased data, so their files are not reused.
    first_clean: AtomicU64,
}

struct Shelf<D: Disk> {
    spare: Option<Segment<D>>,
    /// The capacity of the segment that was taken last.
    current_bytes: u64,
    /// Whether the segment before that one had few syncs; see [`BULK_SYNC_BYTES`].
    is_bulk: bool,
    next_sequence: u64,
    next_start: LogPosition,
    parked: Vec<PathBuf>,
}

/// The result of [`Stock::take`].
pub(crate) struct Taken<D: Disk> {
    /// The spare, if it was too small: it comes before `segment` in the log.
    pub(crate) skipped: Option<Segment<D>>,
    pub(crate) segment: Segment<D>,
}

impl<D: Disk> Stock<D> {
    /// Creates a stock whose next segment follows `last`, the newest existing one.
    pub(crate) fn new(
        disk: Arc<D>,
        dir: PathBuf,
        segment_size: u64,
        last: Option<SegmentHeader>,
        spare: Option<Segment<D>>,
    ) -> Stock<D> {
        let newest = spare.as_ref().map(|spare| spare.header).or(last);
        let spare_bytes = spare.as_ref().map_or(0, |spare| spare.header.capacity);
        let segment_size = segment_size.max(SIZE_MIN).next_multiple_of(SIZE_UNIT);
        let mut known = [last, newest].into_iter().flatten();
        // Without a spare, the one before the last may have been small.
        let is_small = known.any(|it| it.capacity < segment_size)
            || last.is_some() && spare.is_none() && segment_size > FIRST_BYTES;
        Stock {
            disk,
            dir,
            segment_size,
            poisoned: AtomicBool::new(false),
            sync: Mutex::new(()),
            syncs: AtomicU64::new(u32::MAX.into()),
            shelf: Mutex::new(Shelf {
                spare,
                current_bytes: last.map_or(0, |last| last.capacity),
                is_bulk: false,
                next_sequence: newest.map_or(1, |newest| newest.sequence + 1),
                next_start: newest.map_or(LogPosition(0), |newest| newest.end()),
                parked: Vec::new(),
            }),
            retired: Mutex::new(VecDeque::new()),
            spare_bytes: AtomicU64::new(spare_bytes),
            is_small: AtomicBool::new(is_small),
            left_free: AtomicU64::new(0),
            oldest_start: AtomicU64::new(0),
            first_clean: AtomicU64::new(0),
        }
    }

    /// Sets the start of the oldest needed segment.
    pub(crate) fn begin_at(&self, oldest: LogPosition) {
        self.oldest_start.store(oldest.0, Ordering::Relaxed);
    }

    pub(crate) fn leave_free(&self, bytes: u64) {
        self.left_free.store(bytes, Ordering::Relaxed);
    }

    /// Whether the disk seems to have space for a segment of that size and the next ordinary one. It does not wait for a thread that is
    /// creating a segment; the log's own size is then left out of the reserve.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        let to_cut = match self.shelf.try_lock() {
            Ok(shelf) => self.to_cut(&shelf),
            Err(_) => 0,
        };
        let left_free = self.left_free.load(Ordering::Relaxed) + to_cut;
        self.free_bytes() >= (bytes + self.least_size()).saturating_add(left_free)
    }

    /// The smallest next segment. A log of small ones may never find the space for a full one, however much it frees.
    fn least_size(&self) -> u64 {
        match self.is_small() {
            true => FIRST_BYTES.min(self.segment_size),
            false => self.segment_size,
        }
    }

    /// The size of the log beyond the current and the next segment, which is the part that a snapshot can release.
    fn to_cut(&self, shelf: &Shelf<D>) -> u64 {
        let log_bytes = shelf.next_start.0 - self.oldest_start.load(Ordering::Relaxed);
        log_bytes.saturating_sub(shelf.current_bytes + self.least_size())
    }

    /// The free disk space; unlimited if the system does not report it, in which case creating a file will fail instead.
    fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    /// Checks that the log is usable.
    ///
    /// # Errors
    /// [`WalError::Poisoned`] after a failed write or sync.
    pub(crate) fn check(&self) -> Result<(), WalError> {
        if self.poisoned.load(Ordering::Acquire) {
            Err(WalError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Poisons the log if `result` is an error other than a full disk.
    pub(crate) fn guard<T>(&self, result: Result<T, WalError>) -> Result<T, WalError> {
        if matches!(&result, Err(error) if !matches!(error, WalError::NoSpace { .. })) {
            self.poisoned.store(true, Ordering::Release);
        }
        result
    }

    /// Takes the lock that serializes syncs.
    pub(crate) fn lock_sync(&self) -> Result<MutexGuard<'_, ()>, WalError> {
        let guard = lock(&self.sync);
        self.check()?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(guard)
    }

    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Ordering::Acquire)
    }

    pub(crate) fn is_small(&self) -> bool {
        self.is_small.load(Ordering::Relaxed)
    }

    fn has_ample_space(&self, shelf: &Shelf<D>) -> bool {
        self.unreserved_bytes(shelf) / self.segment_size >= AMPLE_SEGMENTS
    }

    /// The free space that the next snapshot does not need; 0 if unknown.
    fn unreserved_bytes(&self, shelf: &Shelf<D>) -> u64 {
        let left_free = self.left_free.load(Ordering::Relaxed) + self.to_cut(shelf);
        let free = self.disk.free_bytes(&self.dir).unwrap_or(0);
        free.saturating_sub(left_free)
    }

    /// Returns the next segment, with at least that capacity. Waits for an upkeep that is creating one.
    ///
    /// # Errors
    /// [`WalError::NoSpace`], which changes nothing; any other error poisons the log.
    pub(crate) fn take(&self, capacity: u64) -> Result<Taken<D>, WalError> {
        let mut shelf = lock(&self.shelf);
        self.check()?;
        let suits = |spare: &Segment<D>| spare.header.capacity >= capacity;
        let taken = if shelf.spare.as_ref().is_some_and(suits) {
            let segment = shelf.spare.take().expect("it was looked at just now");
            Taken {
                skipped: None,
                segment,
            }
        } else {
            let segment = self.guard(self.make(&mut shelf, capacity))?;
            Taken {
                skipped: shelf.spare.take(),
                segment,
            }
        };
        let syncs = self.syncs.swap(0, Ordering::Relaxed);
        shelf.is_bulk = syncs < shelf.current_bytes / BULK_SYNC_BYTES;
        shelf.current_bytes = taken.segment.header.capacity;
        self.spare_bytes.store(0, Ordering::Release);
        Ok(taken)
    }

    fn make(&self, shelf: &mut Shelf<D>, capacity: u64) -> Result<Segment<D>, WalError> {
        let size = match shelf.next_start.0.max(FIRST_BYTES) {
            small if small < self.segment_size && self.has_ample_space(shelf) => small,
            _ => self.segment_size,
        };
        let least = self.least_size();
        match self.make_of(size, shelf, capacity) {
            Err(WalError::NoSpace { .. }) if least < size => self.make_of(least, shelf, capacity),
            made => made,
        }
    }

    fn make_of(
        &self,
        size: u64,
        shelf: &mut Shelf<D>,
        capacity: u64,
    ) -> Result<Segment<D>, WalError> {
        let mut header = SegmentHeader {
            recycled: false,
            sequence: shelf.next_sequence,
            capacity: capacity.next_multiple_of(SIZE_UNIT).max(size),
            start: shelf.next_start,
        };
        let parked = if header.capacity == self.segment_size {
            shelf.parked.pop()
        } else {
            None
        };
        let segment = match parked {
            Some(parked) => {
                header.recycled = true;
                Segment::recycle(&*self.disk, &self.dir, &parked, header)?
            }
            // A nonzero `capacity` means that an append is waiting, so the faster method is used.
            None if shelf.is_bulk || capacity > 0 => {
                self.create(shelf, header, Space::Allocated)?
            }
            None => self.create(shelf, header, Space::Written)?,
        };
        let small = 1..self.segment_size;
        let is_small = small.contains(&header.capacity) || small.contains(&shelf.current_bytes);
        self.is_small.store(is_small, Ordering::Relaxed);
        shelf.next_sequence += 1;
        shelf.next_start = header.end();
        Ok(segment)
    }

    fn create(
        &self,
        shelf: &mut Shelf<D>,
        header: SegmentHeader,
        space: Space,
    ) -> Result<Segment<D>, WalError> {
        loop {
            let created = self
                .check_room(shelf, header)
                .and_then(|()| Segment::create(&*self.disk, &self.dir, header, space));
            match (created, shelf.parked.pop()) {
                // Parked files take space that is needed now.
                (Err(WalError::NoSpace { .. }), Some(parked)) => self.remove(&parked, header)?,
                (created, parked) => {
                    shelf.parked.extend(parked);
                    return created;
                }
            }
        }
    }

    /// Checks that a new segment leaves space for the next snapshot, without which the log could never be compacted. The snapshot may have
    /// grown by the size of the log. The current and the next segment do not count, because no compaction would free them.
    fn check_room(&self, shelf: &Shelf<D>, header: SegmentHeader) -> Result<(), WalError> {
        let left_free = self.left_free.load(Ordering::Relaxed) + self.to_cut(shelf);
        let free = self.free_bytes();
        if free >= header.capacity.saturating_add(left_free) {
            return Ok(());
        }
        let what = format!("{free} bytes are free, of which the next snapshot needs {left_free}");
        let path = self.dir.join(file_name(header.sequence));
        let error = io::Error::new(io::ErrorKind::StorageFull, what);
        Err(refused("create", &path, header.capacity, error))
    }

    /// Removes all parked files, because their space is needed now.
    ///
    /// # Errors
    /// Those of [`Upkeep::run`].
    pub(crate) fn give_room(&self) -> Result<(), WalError> {
        let mut shelf = lock(&self.shelf);
        self.check()?;
        self.unpark(&mut shelf, 0)
    }

    /// As [`Stock::give_room`], for a slowly growing log. Keeps a few files if they are small or their space may not be available again.
    pub(crate) fn trim(&self) -> Result<(), WalError> {
        let mut shelf = lock(&self.shelf);
        self.check()?;
        let are_large = PARKED_MIN as u64 * self.segment_size > SLOW_PARKED_BYTES;
        match are_large && self.has_ample_space(&shelf) {
            true => self.unpark(&mut shelf, 0),
            false => self.unpark(&mut shelf, PARKED_MIN),
        }
    }

    /// See [`RoomOnDisk::condemn_all`](crate::RoomOnDisk::condemn_all).
    pub(crate) fn condemn_all(&self) -> Result<(), WalError> {
        let mut shelf = lock(&self.shelf);
        self.check()?;
        self.unpark(&mut shelf, 0)?;
        let spare = shelf.spare.as_ref();
        if let Some(spare) = spare.filter(|it| it.header.recycled) {
            let zeroed = spare.zero(HEADER_BYTES, spare.header.capacity);
            self.guard(zeroed.and_then(|()| spare.sync()))?;
        }
        self.condemn_before(spare.map_or(shelf.next_sequence, |it| it.header.sequence));
        Ok(())
    }

    pub(crate) fn condemn_before(&self, sequence: u64) {
        self.first_clean.fetch_max(sequence, Ordering::AcqRel);
    }

    pub(crate) fn is_condemned(&self, segment: &SegmentHeader) -> bool {
        segment.sequence < self.first_clean.load(Ordering::Acquire)
    }

    /// The most files that may be parked. A snapshot retires many segments at once, and reusing them saves filling new ones with zeros,
    /// which writes each byte of the log twice.
    fn parked_limit(&self, shelf: &Shelf<D>) -> usize {
        let bytes = self.unreserved_bytes(shelf) / FREE_PER_PARKED;
        let limit = usize::try_from(bytes / self.segment_size).unwrap_or(usize::MAX);
        limit.max(PARKED_MIN)
    }

    /// Removes all but `kept` parked files.
    fn unpark(&self, shelf: &mut Shelf<D>, kept: usize) -> Result<(), WalError> {
        while shelf.parked.len() > kept
            && let Some(parked) = shelf.parked.pop()
        {
            let removed = self.disk.remove(&parked);
            self.guard(removed.map_err(|error| WalError::io("remove", &parked, error)))?;
        }
        Ok(())
    }

    /// Queues the oldest segment, which is no longer needed, for removal or reuse.
    pub(crate) fn retire(&self, segment: SegmentHeader) {
        self.begin_at(segment.end());
        lock(&self.retired).push_back(segment);
    }

    pub(crate) fn has_work(&self) -> bool {
        self.spare_bytes() == 0 || !lock(&self.retired).is_empty()
    }

    fn work(&self) -> Result<(), WalError> {
        let mut shelf = lock(&self.shelf);
        self.check()?;
        let limit = self.parked_limit(&shelf);
        // Files that were not needed between two compactions are left over from a burst.
        let has_compacted = !lock(&self.retired).is_empty();
        self.unpark(&mut shelf, if has_compacted { PARKED_MIN } else { limit })?;
        // The `retired` lock is not held during I/O, because the log takes it while it appends.
        loop {
            let Some(oldest) = lock(&self.retired).front().copied() else {
                break;
            };
            self.guard(self.dispose(&mut shelf, oldest, limit))?;
            lock(&self.retired).pop_front();
        }
        if shelf.spare.is_none() {
            let spare = self.guard(self.make(&mut shelf, 0))?;
            self.spare_bytes
                .store(spare.header.capacity, Ordering::Release);
            shelf.spare = Some(spare);
        }
        Ok(())
    }

    fn dispose(
        &self,
        shelf: &mut Shelf<D>,
        segment: SegmentHeader,
        parked_limit: usize,
    ) -> Result<(), WalError> {
        let path = self.dir.join(file_name(segment.sequence));
        let park = segment.capacity == self.segment_size
            && shelf.parked.len() < parked_limit
            && !self.is_condemned(&segment);
        if park {
            let parked = self.dir.join(parked_name(segment.sequence));
            self.disk
                .rename(&path, &parked)
                .map_err(|error| refused("rename", &path, segment.capacity, error))?;
            shelf.parked.push(parked);
        } else {
            self.remove(&path, segment)?;
        }
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| WalError::io("sync", &self.dir, error))
    }

    fn remove(&self, path: &Path, segment: SegmentHeader) -> Result<(), WalError> {
        let removed = self.disk.remove(path);
        removed.map_err(|error| refused("remove", path, segment.capacity, error))
    }
}

/// Work on segments that runs without locking the [`crate::Wal`]; see [`crate::Wal::upkeep`].
pub struct Upkeep<D: Disk> {
    pub(crate) stock: Arc<Stock<D>>,
}

impl<D: Disk> Upkeep<D> {
    /// Removes or parks the retired segments, then creates the spare if there is none. May take as long as writing a whole segment does.
    /// An append that finds its segment full meanwhile waits for it.
    ///
    /// # Errors
    /// [`WalError::NoSpace`]: try again later, and see [`crate::Wal::room`]. Any other poisons the log.
    pub fn run(self) -> Result<(), WalError> {
        self.stock.work()
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::RealDisk;

    const SIZE: u64 = 2 * BULK_SYNC_BYTES;

    fn stock(dir: &Path) -> Stock<RealDisk> {
        Stock::new(Arc::new(RealDisk), dir.to_owned(), SIZE, None, None)
    }

    #[test]
    fn zeros_are_written_unless_the_last_full_segment_had_few_syncs() {
        let dir = tempfile::tempdir().unwrap();
        let stock = stock(dir.path());
        let is_allocated = [1, 2, 0, 0].map(|syncs| {
            let segment = stock.take(0).unwrap().segment;
            (0..syncs).for_each(|_| drop(stock.lock_sync()));
            segment.space == Space::Allocated
        });
        assert_eq!(is_allocated, [false, false, true, false]);
    }

    #[test]
    fn an_allocated_segment_has_all_its_space_and_zeros_where_it_was_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let segment = stock(dir.path()).take(SIZE + 1).unwrap().segment;
        let capacity = segment.header.capacity;
        assert_eq!(segment.space, Space::Allocated);
        assert!(segment.file.metadata().unwrap().blocks() * 512 >= capacity);
        let mut bytes: Vec<u8> = (1..=u8::MAX).cycle().take(200_000).collect();
        segment.write(&bytes, HEADER_BYTES).unwrap();
        bytes.resize((capacity - HEADER_BYTES) as usize, 0);
        assert!(std::fs::read(&segment.path).unwrap()[HEADER_BYTES as usize..] == bytes);
    }

    #[test]
    fn pieces_are_written_back_to_back_in_either_kind_of_segment() {
        let bytes: Vec<u8> = (1..=u8::MAX).cycle().take(200_000).collect();
        // The smallest size gives more pieces than one system call takes.
        for (capacity, size) in [(0, 7), (0, 70_000), (SIZE, 7), (SIZE, 4096), (SIZE, 70_000)] {
            let dir = tempfile::tempdir().unwrap();
            let segment = stock(dir.path()).take(capacity).unwrap().segment;
            assert_eq!(segment.space == Space::Allocated, capacity > 0);
            let pieces = Vec::from_iter(bytes.chunks(size).flat_map(|it| [it, &[]]));
            segment.write_pieces(&pieces, HEADER_BYTES).unwrap();
            let file = std::fs::read(&segment.path).unwrap();
            let (written, rest) = file[HEADER_BYTES as usize..].split_at(bytes.len());
            assert!(written == bytes && rest.iter().all(|it| *it == 0));
        }
    }
}
