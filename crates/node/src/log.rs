//! The node's log as its shards share it: admission, backpressure, the sync policy and segment upkeep.
//!
//! It starts no thread, reads no clock and reaches files only through [`Disk`]. A driver runs two loops on it:
//! - the writer: [`NodeLog::step`], then [`NodeLog::finish`] for each sync that it returns;
//! - upkeep: [`NodeLog::keep_up`] when [`NodeLog::needs_upkeep`], after a purge, and periodically while the disk is full;
//!   [`NodeLog::trim`] periodically.
//!
//! With [`Fsync::Always`], records queue for the writer, which commits them as a group. Otherwise the caller writes them
//! itself, so that the operating system has them before the reply is sent, and the writer only syncs. A very large append
//! would stall its caller, so it queues in every mode, and so do those behind it.

mod marker;
mod timing;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base::{ReplicaId, ShardId, lock};
use shard::Priority;
use wal::{Body, Disk, Records, RoomOnDisk, SyncJob, Wal, WalError};

pub use marker::UnsyncedMarker;
pub(crate) use marker::remove_and_sync;
pub use timing::DiskDelay;
use timing::Timing;

/// The sequence number of an append to the node's log. All appends up to a number are durable once
/// [`Environment::durable`](crate::Environment::durable) has reached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogNumber(pub u64);

/// Record buffers keep at most this capacity.
const KEPT_BYTES: usize = 8 << 20;
/// While the disk is full, queued records are retried this often.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// After this long without a write, the log writes a mark that all earlier records are synced.
const IDLE: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
/// On a full disk, the entries that keep the oldest segment from being removed are relocated. This is the pause after an attempt at that,
/// as a multiple of the attempt's duration. An attempt may read the whole log, and purges wait meanwhile.
const CARRY_SPACING: u32 = 10;
/// Each unsynced segment is an open file, so with this many the log is synced whatever the setting.
const UNSYNCED_SEGMENTS: usize = 32;
/// A log that grows more slowly than this gains little from reusing old segment files, so `NodeLog::trim` deletes most of them.
const FAST_BYTES_PER_SECOND: u64 = 1 << 20;

/// The extra time that a healthy disk [may take](DiskDelay::allowance) for each MiB by which one append exceeds
/// [`LogLimits::part_bytes`]. Comparing with the followers' disks would not excuse that delay, because they receive such an append only
/// later.
const ALLOWANCE_PER_MIB: Duration = Duration::from_millis(40);
/// The allowance for a background sync, which no client waits for and which covers the writes of a second or more.
const BACKGROUND_ALLOWANCE: Duration = Duration::from_secs(4);

/// When client writes are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Before each acknowledgement.
    Always,
    /// Once a second.
    EverySec,
    /// When the operating system chooses.
    Never,
}

impl fmt::Display for Fsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fsync::Always => "always",
            Fsync::EverySec => "everysec",
            Fsync::Never => "never",
        })
    }
}

/// The thresholds of admission and backpressure.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Kept free on a full disk for votes and snapshot markers.
    pub reserved_bytes: u64,
    /// Kept free beyond that for entries of [`Priority::Recovery`].
    pub recovery_bytes: u64,
    /// Kept free beyond both other reserves for entries of [`Priority::Freeing`].
    pub freeing_bytes: u64,
    /// The queue is written in parts of this size, since a full disk may have space for one part only. A larger append is admitted only
    /// if the disk has space for it, because it would otherwise block all later appends.
    pub part_bytes: usize,
    /// With more bytes queued, requests wait at their shard. This keeps an append well below [`wal::MAX_APPEND_BYTES`].
    pub congested_bytes: u64,
}

impl Default for LogLimits {
    fn default() -> LogLimits {
        LogLimits {
            reserved_bytes: 64 << 10,
            recovery_bytes: 128 << 10,
            freeing_bytes: 256 << 10,
            part_bytes: 4 << 20,
            congested_bytes: 64 << 20,
        }
    }
}

impl LogLimits {
    /// The bytes that must remain free in a full log after an entry of that priority.
    fn kept_from(&self, priority: Priority) -> u64 {
        self.reserved_bytes
            + match priority {
                Priority::Data => self.recovery_bytes + self.freeing_bytes,
                Priority::Freeing => self.recovery_bytes,
                Priority::Recovery => 0,
            }
    }
}

/// The shards that must run a turn after a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    /// The shards whose records became durable.
    Waiting,
    /// All shards, because any of them may have been waiting for the queue to shrink.
    All,
}

/// The writer's next action.
pub enum LogStep<D: Disk> {
    /// The writer must call [`NodeLog::finish`].
    Sync(LogSync<D>),
    /// The writer sleeps until [`NodeLog::has_work`] is true, or until this time.
    Idle(Option<Duration>),
    /// The disk is full. The writer tries again at this time.
    Blocked(Duration),
}

/// A sync that has yet to run.
pub struct LogSync<D: Disk> {
    job: Option<SyncJob<D>>,
    number: u64,
    woken: Woken,
}

impl<D: Disk> LogSync<D> {
    /// Whether everything is synced already.
    pub fn is_empty(&self) -> bool {
        self.job.is_none()
    }
}

#[derive(Default)]
struct Queue {
    records: Records,
    /// The end offset of each unwritten append.
    ends: VecDeque<usize>,
}

/// The state of the writer loop.
#[derive(Default)]
pub struct LogCursor {
    group: Queue,
    written_bytes: usize,
    /// The earliest retry on a full disk, or the next periodic sync.
    due: Duration,
    is_unmarked: bool,
    idle_since: Option<Duration>,
}

/// The log that all shards of a node share. After any error but [`WalError::NoSpace`], no write may be acknowledged and the process must
/// end.
pub struct NodeLog<D: Disk> {
    fsync: Fsync,
    limits: LogLimits,
    wal: Mutex<Wal<D>>,
    marker: UnsyncedMarker<D>,
    room_on_disk: RoomOnDisk<D>,
    queue: Mutex<Queue>,
    queued_bytes: AtomicU64,
    /// The last [`LogNumber`] issued, and the last one synced.
    issued: AtomicU64,
    durable: AtomicU64,
    /// The bytes that the log can still take without a new file, as of the last write: see [`Wal::room`].
    room: AtomicU64,
    /// The next segment could not be created.
    full: AtomicBool,
    /// The first queued append does not fit, even if there is a spare segment.
    blocked: AtomicBool,
    needs_upkeep: AtomicBool,
    next_carry: Mutex<Duration>,
    trim_at: Mutex<Option<Duration>>,
    timing: Mutex<Timing>,
    wants_probe: AtomicBool,
}

impl<D: Disk> NodeLog<D> {
    /// Takes over an opened log.
    pub fn new(wal: Wal<D>, marker: UnsyncedMarker<D>, fsync: Fsync, limits: LogLimits) -> Self {
        NodeLog {
            fsync,
            limits,
            marker,
            // Detect a full disk now. Otherwise writes before the first upkeep could use the space that is reserved for deletions.
            full: AtomicBool::new(!wal.has_spare() && !wal.room_on_disk().fits(0)),
            blocked: AtomicBool::new(false),
            room: AtomicU64::new(wal.room()),
            room_on_disk: wal.room_on_disk(),
            wal: Mutex::new(wal),
            queue: Mutex::default(),
            queued_bytes: AtomicU64::new(0),
            issued: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            needs_upkeep: AtomicBool::new(true),
            next_carry: Mutex::default(),
            trim_at: Mutex::default(),
            timing: Mutex::default(),
            wants_probe: AtomicBool::new(false),
        }
    }

    /// Writes or queues the records in order, and empties the buffer. Returns their log number, and whether they are already as durable as
    /// the `fsync` setting requires.
    ///
    /// # Errors
    /// With [`WalError::NoSpace`] nothing was appended, and the call may be repeated.
    pub fn append(&self, records: &mut Records) -> Result<(LogNumber, bool), WalError> {
        let is_large = records.len() as u64 > self.limits.congested_bytes / 2;
        if self.fsync != Fsync::Always && !is_large && !self.has_queued() {
            self.write(records, 0..records.len())?;
            records.clear(KEPT_BYTES);
            return Ok((LogNumber(0), true));
        }
        let queue = &mut *lock(&self.queue);
        self.queued_bytes
            .fetch_add(records.len() as u64, Ordering::Relaxed);
        queue.records.append(records);
        queue.ends.push_back(queue.records.len());
        Ok((self.issue(), false))
    }

    /// Requests a sync of all records so far, whatever the `fsync` setting. Returns the log number that will be durable after that sync.
    pub fn request_sync(&self) -> LogNumber {
        match self.fsync {
            Fsync::Always => LogNumber(self.issued.load(Ordering::Acquire)),
            Fsync::EverySec | Fsync::Never => self.issue(),
        }
    }

    fn has_queued(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > 0
    }

    fn issue(&self) -> LogNumber {
        LogNumber(self.issued.fetch_add(1, Ordering::AcqRel) + 1)
    }

    /// The number up to which all records are synced.
    pub fn durable(&self) -> LogNumber {
        LogNumber(self.durable.load(Ordering::Acquire))
    }

    /// Whether a shard waits for the writer.
    pub fn has_work(&self) -> bool {
        self.issued.load(Ordering::Acquire) > self.durable().0
    }

    /// The current latency of the writer. This call never waits for the disk.
    pub fn delay(&self, now: Duration) -> DiskDelay {
        lock(&self.timing).delay(now)
    }

    /// Records the duration of an [`NodeLog::append`] that wrote its `bytes` directly.
    pub fn note_direct_write(&self, bytes: usize, time: Duration) {
        let allowance = ALLOWANCE_PER_MIB * (bytes >> 20) as u32;
        lock(&self.timing).direct = DiskDelay {
            time,
            allowance,
            is_unfinished: false,
        };
    }

    /// Makes the writer's next step sync even if the log is idle, which refreshes [`NodeLog::delay`].
    pub fn request_probe(&self) {
        lock(&self.timing).direct = DiskDelay::default();
        self.wants_probe.store(true, Ordering::Relaxed);
    }

    /// Whether the disk is known to be full.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed) || self.blocked.load(Ordering::Relaxed)
    }

    /// Whether the queue is so long that requests should wait at their shard.
    pub fn is_congested(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > self.limits.congested_bytes
    }

    /// Whether the log has space for `bytes` of commands of that priority.
    pub fn has_space(&self, bytes: usize, priority: Priority) -> bool {
        let pending = || self.queued_bytes.load(Ordering::Relaxed) + bytes as u64;
        let fits = |reserve| self.room.load(Ordering::Relaxed) >= pending() + reserve;
        match self.is_full() {
            true => fits(self.limits.kept_from(priority)),
            // Small segments can fill up, reserves included, before upkeep notices that the disk is full. So check the reserves already.
            false if self.room_on_disk.has_small_segments() => {
                fits(self.limits.kept_from(priority)) || self.room_on_disk.fits(pending())
            }
            false => {
                bytes <= self.limits.part_bytes || fits(0) || self.room_on_disk.fits(bytes as u64)
            }
        }
    }

    /// Runs `work` on the log itself; appends wait meanwhile.
    pub fn with_wal<R>(&self, work: impl FnOnce(&mut Wal<D>) -> R) -> R {
        let mut wal = lock(&self.wal);
        let outcome = work(&mut wal);
        self.room.store(wal.room(), Ordering::Relaxed);
        if wal.has_spare() {
            self.full.store(false, Ordering::Relaxed);
        } else if !self.is_full() {
            self.needs_upkeep.store(true, Ordering::Relaxed);
        }
        outcome
    }

    fn write(&self, records: &Records, range: Range<usize>) -> Result<(), WalError> {
        let outcome = self.with_wal(|wal| wal.append_range(records, range));
        if let Err(WalError::NoSpace { .. }) = outcome {
            self.full.store(true, Ordering::Relaxed);
        }
        outcome.map(drop)
    }

    /// Writes the next part of the queue, if any, and decides whether to sync.
    ///
    /// # Errors
    /// The log has failed.
    pub fn step(&self, cursor: &mut LogCursor, now: Duration) -> Result<LogStep<D>, WalError> {
        lock(&self.timing).begin(now);
        let step = self.next_step(cursor, now)?;
        match &step {
            LogStep::Sync(sync) if sync.is_empty() => lock(&self.timing).cancel(),
            LogStep::Sync(_) if self.fsync == Fsync::Always => {}
            LogStep::Sync(_) => lock(&self.timing).allowance += BACKGROUND_ALLOWANCE,
            LogStep::Idle(_) | LogStep::Blocked(_) => lock(&self.timing).cancel(),
        }
        Ok(step)
    }

    fn next_step(&self, cursor: &mut LogCursor, now: Duration) -> Result<LogStep<D>, WalError> {
        let probes = self.wants_probe.swap(false, Ordering::Relaxed);
        let mut number = self.issued.load(Ordering::Acquire);
        let has_work = number > self.durable().0;
        let mut woken = Woken::Waiting;
        while self.fsync != Fsync::Always && has_work && self.has_queued() {
            match self.write_part(cursor) {
                Ok(_) => woken = Woken::All,
                Err(WalError::NoSpace { .. }) => {
                    self.room.store(0, Ordering::Relaxed);
                    return Ok(LogStep::Blocked(now + RETRY_EVERY));
                }
                Err(failure) => return Err(failure),
            }
        }
        if self.fsync == Fsync::Always && has_work {
            if now < cursor.due {
                return Ok(LogStep::Blocked(cursor.due));
            }
            match self.write_part(cursor) {
                Ok(written) => (number, woken) = written,
                Err(WalError::NoSpace { .. }) => {
                    self.room.store(0, Ordering::Relaxed);
                    cursor.due = now + RETRY_EVERY;
                    return Ok(LogStep::Blocked(cursor.due));
                }
                Err(failure) => return Err(failure),
            }
        } else if self.fsync == Fsync::EverySec && now >= cursor.due {
            cursor.due = now + SECOND;
        } else if !has_work && !probes {
            let mark_at = *cursor.idle_since.get_or_insert(now) + IDLE;
            if now >= mark_at && std::mem::take(&mut cursor.is_unmarked) {
                lock(&self.wal).mark_synced()?;
            }
            let mark_at = cursor.is_unmarked.then_some(mark_at);
            let sync_at = (self.fsync == Fsync::EverySec).then_some(cursor.due);
            return Ok(LogStep::Idle(mark_at.into_iter().chain(sync_at).min()));
        }
        (cursor.is_unmarked, cursor.idle_since) = (true, None);
        let job = match probes {
            true => Some(lock(&self.wal).probe_job()?),
            false => lock(&self.wal).sync_job()?,
        };
        Ok(LogStep::Sync(LogSync { job, number, woken }))
    }

    /// Writes whole appends up to the size of a part, at least one. Returns the number of the last.
    fn write_part(&self, cursor: &mut LogCursor) -> Result<(u64, Woken), WalError> {
        let (group, start) = (&mut cursor.group, cursor.written_bytes);
        if group.ends.is_empty() {
            std::mem::swap(group, &mut lock(&self.queue));
        }
        let limit = start + self.limits.part_bytes;
        let count = group.ends.partition_point(|end| *end <= limit).max(1);
        let end = group.ends[count - 1];
        if end > limit {
            lock(&self.timing).allowance += ALLOWANCE_PER_MIB * ((end - limit) >> 20) as u32;
        }
        let outcome = self.write(&group.records, start..end);
        let is_blocked = matches!(outcome, Err(WalError::NoSpace { .. }));
        self.blocked.store(is_blocked, Ordering::Relaxed);
        if is_blocked && self.forget_ahead(cursor)? {
            return self.write_part(cursor);
        }
        outcome?;
        let group = &mut cursor.group;
        group.ends.drain(..count);
        cursor.written_bytes = end;
        if group.ends.is_empty() {
            group.records.clear(KEPT_BYTES);
            cursor.written_bytes = 0;
        }
        let queued = self
            .queued_bytes
            .fetch_sub((end - start) as u64, Ordering::Relaxed);
        let woken = match queued > self.limits.congested_bytes {
            true => Woken::All,
            false => Woken::Waiting,
        };
        Ok((self.durable().0 + count as u64, woken))
    }

    /// Called when an append does not fit. Writes the queued [`Body::Forget`] records out of order, because they remove replicas whose
    /// entries may keep old segments from being freed. Drops the other queued records of those replicas. Returns whether there was a
    /// `Forget` record.
    #[cold]
    fn forget_ahead(&self, cursor: &mut LogCursor) -> Result<bool, WalError> {
        let (group, mut later) = (&mut cursor.group, std::mem::take(&mut *lock(&self.queue)));
        let offset = group.records.len();
        group.ends.extend(later.ends.iter().map(|end| offset + end));
        group.records.append(&mut later.records);
        let unwritten = cursor.written_bytes..group.records.len();
        let (mut forgets, mut gone) = (Records::default(), BTreeSet::new());
        for record in group.records.decode(unwritten.clone()) {
            if record.body == Body::Forget {
                forgets.push(&record);
                gone.insert((record.shard, record.replica));
            }
        }
        if gone.is_empty() {
            return Ok(false);
        }
        self.write(&forgets, 0..forgets.len())?;
        self.sync()?;
        let (mut kept, mut start) = (Records::default(), unwritten.start);
        for end in &mut group.ends {
            (group.records.decode(start..*end))
                .filter(|record| !gone.contains(&(record.shard, record.replica)))
                .for_each(|record| kept.push(&record));
            start = std::mem::replace(end, kept.len());
        }
        self.queued_bytes
            .fetch_sub((unwritten.len() - kept.len()) as u64, Ordering::Relaxed);
        (group.records, cursor.written_bytes) = (kept, 0);
        self.needs_upkeep.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// Runs the sync of the last step. Appends go on meanwhile.
    ///
    /// # Errors
    /// The log has failed.
    pub fn finish(&self, sync: LogSync<D>) -> Result<Woken, WalError> {
        self.run(sync.job)?;
        self.durable.store(sync.number, Ordering::Release);
        Ok(sync.woken)
    }

    /// Syncs all written records, whatever the setting.
    ///
    /// # Errors
    /// The log has failed.
    pub fn sync(&self) -> Result<(), WalError> {
        let job = lock(&self.wal).sync_job()?;
        self.run(job)
    }

    fn run(&self, job: Option<SyncJob<D>>) -> Result<(), WalError> {
        if let Some(job) = job {
            let position = job.run()?;
            lock(&self.wal).synced(position);
        }
        Ok(())
    }

    /// Syncs, and records a clean stop. No shard may run a turn afterwards.
    ///
    /// # Errors
    /// The stop does not count as clean.
    pub fn close(&self) -> Result<(), WalError> {
        self.sync()?;
        lock(&self.wal).mark_synced()?;
        self.marker.remove()
    }

    /// Releases a replica's entries up to `index`, which a snapshot covers. This bypasses the write queue, which may be blocked until
    /// this very space is freed.
    ///
    /// # Errors
    /// The log has failed.
    pub fn purge(&self, shard: ShardId, replica: ReplicaId, index: u64) -> Result<(), WalError> {
        // A segment may be removed only if the records after it are durable.
        self.sync()?;
        lock(&self.wal).purge(shard, replica, index);
        Ok(())
    }

    /// Whether `keep_up` is due, because the spare segment is missing: the file that is prepared in advance as the log's next segment.
    pub fn needs_upkeep(&self) -> bool {
        self.needs_upkeep.load(Ordering::Relaxed)
    }

    /// Prepares the next segment and removes those that are no longer needed. On a full disk it relocates the entries
    /// that pin the oldest one, and passes a failure of that to `warn`.
    ///
    /// # Errors
    /// [`WalError::NoSpace`] while the disk is full.
    pub fn keep_up(
        &self,
        clock: impl Fn() -> Duration,
        warn: impl FnOnce(WalError),
    ) -> Result<(), WalError> {
        self.needs_upkeep.store(false, Ordering::Relaxed);
        if lock(&self.wal).unsynced_segments() >= UNSYNCED_SEGMENTS {
            self.sync()?;
        }
        let has_grown = !self.room_on_disk.has_spare();
        let mut outcome = self.run_upkeep();
        let (began, mut next_carry) = (clock(), lock(&self.next_carry));
        let seconds = self.room_on_disk.segment_bytes() / FAST_BYTES_PER_SECOND;
        let earlier = lock(&self.trim_at).filter(|_| !has_grown);
        *lock(&self.trim_at) = earlier.or(Some(began + Duration::from_secs(seconds)));
        if matches!(outcome, Err(WalError::NoSpace { .. })) && began >= *next_carry {
            // Sync first, because segments can be freed only after a sync, which may be rare under the `fsync` setting.
            self.sync()?;
            // If the log itself has failed, the next append reports that.
            self.carry_over().unwrap_or_else(warn);
            *next_carry = began + (clock() - began) * CARRY_SPACING;
            outcome = self.run_upkeep();
        }
        self.room.store(lock(&self.wal).room(), Ordering::Relaxed);
        let is_full = matches!(outcome, Err(WalError::NoSpace { .. }));
        self.full.store(is_full, Ordering::Relaxed);
        outcome
    }

    /// If the log has begun no new segment for a while, frees most of the old segment files that were kept for reuse.
    ///
    /// # Errors
    /// The log has failed.
    pub fn trim(&self, now: Duration) -> Result<(), WalError> {
        let is_due = lock(&self.trim_at).take_if(|at| now >= *at).is_some();
        match is_due {
            true => self.room_on_disk.trim(),
            false => Ok(()),
        }
    }

    fn run_upkeep(&self) -> Result<(), WalError> {
        let upkeep = lock(&self.wal).upkeep();
        upkeep.map_or(Ok(()), |upkeep| upkeep.run())
    }

    fn carry_over(&self) -> Result<(), WalError> {
        let Some(mut carry) = lock(&self.wal).carry() else {
            return Ok(());
        };
        carry.read()?;
        lock(&self.wal).carry_over(carry)?;
        self.sync()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use wal::Record;
    use wal::testing::MemDisk;

    use super::*;
    use crate::startup::Dirs;

    fn open(fsync: Fsync) -> (NodeLog<MemDisk>, LogCursor) {
        open_on(Arc::new(MemDisk::new()), fsync)
    }

    fn open_on(disk: Arc<MemDisk>, fsync: Fsync) -> (NodeLog<MemDisk>, LogCursor) {
        let dirs = Dirs::of(Path::new("node"));
        let marker = UnsyncedMarker::place(&disk, &dirs, &mut [], fsync, None).unwrap();
        let options = wal::Options {
            segment_size_bytes: 16 << 10,
        };
        let (wal, _) = Wal::open(disk, &dirs.log, options, &mut |_| Ok(()), &mut |_| {}).unwrap();
        let limits = LogLimits {
            reserved_bytes: 0,
            part_bytes: 100,
            congested_bytes: 200,
            ..LogLimits::default()
        };
        (
            NodeLog::new(wal, marker, fsync, limits),
            LogCursor::default(),
        )
    }

    fn append(log: &NodeLog<MemDisk>, size: usize) -> bool {
        let body = Body::Other {
            kind: Record::OPTIONAL_KINDS,
            bytes: &vec![0; size],
        };
        let (shard, replica, mut records) = (ShardId(0), ReplicaId(1), Vec::new());
        Record {
            shard,
            replica,
            body,
        }
        .encode(&mut records);
        log.append(&mut records.into()).unwrap().1
    }

    fn sync(log: &NodeLog<MemDisk>, cursor: &mut LogCursor, now: Duration) -> Option<Woken> {
        match log.step(cursor, now).unwrap() {
            LogStep::Sync(sync) => Some(log.finish(sync).unwrap()),
            _ => None,
        }
    }

    #[test]
    fn the_delay_follows_syncs_probes_and_direct_writes() {
        let (log, mut cursor) = open(Fsync::Always);
        let delay = |seconds| log.delay(SECOND * seconds).time.as_secs();
        append(&log, 10);
        assert!(sync(&log, &mut cursor, SECOND).is_some());
        assert!(log.delay(SECOND * 3).is_unfinished);
        assert_eq!(sync(&log, &mut cursor, SECOND * 4), None);
        assert_eq!(delay(9), 3);
        log.note_direct_write(10, SECOND * 5);
        assert_eq!(delay(9), 5);
        log.request_probe();
        assert!(sync(&log, &mut cursor, SECOND * 10).is_some());
        assert_eq!(sync(&log, &mut cursor, SECOND * 11), None);
        assert_eq!(delay(20), 1);
    }

    #[test]
    fn a_congested_queue_drains_in_parts_of_whole_appends() {
        let (log, mut cursor) = open(Fsync::Always);
        assert_eq!([40, 40, 300, 40].map(|size| append(&log, size)), [false; 4]);
        for (woken, durable) in [(Woken::All, 2), (Woken::All, 3), (Woken::Waiting, 4)] {
            assert_eq!(log.is_congested(), woken == Woken::All);
            assert_eq!(sync(&log, &mut cursor, SECOND), Some(woken));
            assert_eq!(log.durable(), LogNumber(durable));
        }
        assert_eq!(sync(&log, &mut cursor, SECOND), None);
    }

    #[test]
    fn a_large_append_queues_in_every_mode_and_is_not_overtaken() {
        let (log, mut cursor) = open(Fsync::Never);
        assert_eq!(
            [1, 300, 1].map(|size| append(&log, size)),
            [true, false, false]
        );
        assert_eq!(sync(&log, &mut cursor, SECOND), Some(Woken::All));
        assert!(!log.has_work() && append(&log, 1));
    }

    #[test]
    fn small_segments_keep_their_reserves_when_the_disk_fills_unnoticed() {
        let (disk, dirs) = (Arc::new(MemDisk::new()), Dirs::of(Path::new("node")));
        let marker = UnsyncedMarker::place(&disk, &dirs, &mut [], Fsync::Always, None).unwrap();
        let (shared, options) = (Arc::clone(&disk), wal::Options::default());
        let (wal, _) = Wal::open(shared, &dirs.log, options, &mut |_| Ok(()), &mut |_| {}).unwrap();
        let (room, limits) = (wal.room(), LogLimits::default());
        let log = NodeLog::new(wal, marker, Fsync::Always, limits);
        append(&log, (room - limits.kept_from(Priority::Data)) as usize);
        assert!(log.has_space(1, Priority::Data));
        disk.set_free_bytes(Some(0));
        assert!(!log.has_space(1, Priority::Data));
        assert!(log.has_space(1, Priority::Freeing));
    }

    #[test]
    fn upkeep_of_a_full_log_relocates_the_entry_that_pins_its_oldest_segment() {
        let disk = Arc::new(MemDisk::new());
        let (log, mut cursor) = open_on(Arc::clone(&disk), Fsync::Always);
        let (term, replica) = (1, ReplicaId(1));
        let mut push = |shard, body| {
            let (shard, mut records) = (ShardId(shard), Records::default());
            records.push(&Record {
                shard,
                replica,
                body,
            });
            log.append(&mut records).unwrap();
            assert!(sync(&log, &mut cursor, SECOND).is_some());
        };
        let entry = |index, payload| Body::Entry {
            term,
            index,
            payload,
        };
        // No snapshot has the entry of shard 1, which may be uncommitted.
        push(1, entry(1, &[0; 10][..]));
        let (vote, commit) = (1, 0);
        push(0, Body::HardState { term, vote, commit });
        (1..=12).for_each(|index| push(0, entry(index, &[0; 700])));
        log.with_wal(|wal| wal.purge(ShardId(0), replica, 12));
        disk.set_free_bytes(Some(0));
        log.keep_up(Duration::default, |error| panic!("{error}"))
            .unwrap();
        assert!(!log.is_full());
        assert_eq!(log.with_wal(|wal| wal.pinned()), None);
    }

    #[test]
    fn a_removed_replica_releases_its_segments_to_an_append_that_waits() {
        for fsync in [Fsync::Always, Fsync::Never] {
            let disk = Arc::new(MemDisk::new());
            let (log, mut cursor) = open_on(Arc::clone(&disk), fsync);
            let push = |body| {
                let (shard, replica, mut records) = (ShardId(1), ReplicaId(2), Records::default());
                records.push(&Record {
                    shard,
                    replica,
                    body,
                });
                log.append(&mut records).unwrap();
            };
            let (term, payload) = (1, &[0; 8 << 10][..]);
            for index in 1..=24 {
                push(Body::Entry {
                    term,
                    index,
                    payload,
                });
                assert!(sync(&log, &mut cursor, SECOND).is_some());
            }
            log.keep_up(Duration::default, drop).unwrap();
            disk.set_free_bytes(Some(0));
            append(&log, 30 << 10);
            assert_eq!(sync(&log, &mut cursor, SECOND), None);
            assert!(log.with_wal(|wal| wal.has_spare()) && log.is_full());

            push(Body::Entry {
                term,
                index: 25,
                payload,
            });
            push(Body::Forget);
            append(&log, 10);
            for second in 2..6 {
                sync(&log, &mut cursor, SECOND * second);
                log.keep_up(Duration::default, drop).unwrap();
            }
            assert!(!log.has_work() && !log.has_queued() && !log.is_full());
            assert_eq!(log.with_wal(|wal| wal.pinned()), None);
        }
    }

    #[test]
    fn other_modes_sync_on_request_or_by_the_clock() {
        for fsync in [Fsync::EverySec, Fsync::Never] {
            let (log, mut cursor) = open(fsync);
            let mut is_synced_at = |now| {
                sync(&log, &mut cursor, now);
                log.with_wal(|wal| wal.synced_upto() == wal.end())
            };
            assert!(append(&log, 1));
            assert!(log.request_sync() > log.durable());
            assert!(is_synced_at(Duration::ZERO) && !log.has_work());
            assert!(append(&log, 1));
            assert!(!is_synced_at(SECOND / 2));
            assert_eq!(is_synced_at(SECOND), fsync == Fsync::EverySec);
        }
    }
}
