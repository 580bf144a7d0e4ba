//! The log: append, sync, and which segments are still needed.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::{ReplicaId, ShardId};

pub use self::carry::Carry;
use crate::block::{self, BlockHeader};
use crate::entries::EntryReader;
use crate::ledger::Ledger;
use crate::records::{Records, Run};
use crate::segment::{self, Segment, SegmentHeader};
use crate::stock::Stock;
use crate::{Disk, DiskFile, Progress, Record, Recovery, ReplayError, Upkeep, WalError, recovery};

mod carry;

/// The size limit of one [`Wal::append`].
pub const MAX_APPEND_BYTES: u64 = 1 << 30;

/// Up to this size, the records of an append are copied after the block's header, so that one write suffices.
const COPIED_BYTES: usize = 64 << 10;

/// A position in the log, counted in bytes over all segments since the log was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition(pub u64);

/// Settings of a [`Wal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of a segment, rounded up to a multiple of 4 KiB, 16 KiB at least. One that must hold a larger block is made large enough
    /// for it. May differ from one opening to the next. With ample free space, a new log begins with segments of at most 6 MiB.
    pub segment_size_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_size_bytes: 64 << 20,
        }
    }
}

/// A replica whose entries keep the oldest segment from being removed. A snapshot of it at `index` or later, and a purge up to there,
/// release the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The shard of the replica.
    pub shard: ShardId,
    /// The replica that needs the entries.
    pub replica: ReplicaId,
    /// The highest of its indexes in the oldest segment.
    pub index: u64,
    /// Whether there is such a snapshot already: then the entries are kept for another reason.
    pub has_snapshot: bool,
    /// The bytes of all segments in use.
    pub log_bytes: u64,
}

/// The log of a node.
pub struct Wal<D: Disk> {
    stock: Arc<Stock<D>>,
    ledger: Ledger,
    /// The segments before `current` that are still needed, oldest first.
    older: VecDeque<SegmentHeader>,
    /// Files before that of `current` that are not synced to their end, oldest first.
    unsynced: Vec<Unsynced<D>>,
    /// The full segments that get their last watermark once a block behind them is durable.
    unsealed: VecDeque<Segment<D>>,
    current: Segment<D>,
    /// Where in `current` the next block goes.
    offset: u64,
    /// The end of the last block.
    end: LogPosition,
    /// The log below this position is durable.
    synced: LogPosition,
    /// The highest watermark on disk.
    watermark: LogPosition,
    /// The block that is being built; its capacity is used again.
    buffer: Vec<u8>,
}

struct Unsynced<D: Disk> {
    path: PathBuf,
    file: Arc<D::File>,
    /// The end of its last block.
    end: LogPosition,
}

impl<D: Disk> Clone for Unsynced<D> {
    fn clone(&self) -> Self {
        Unsynced {
            path: self.path.clone(),
            file: Arc::clone(&self.file),
            end: self.end,
        }
    }
}

impl<D: Disk> Wal<D> {
    /// Whether there is a log in the directory `dir`.
    ///
    /// # Errors
    /// [`WalError::Io`].
    pub fn exists(disk: &D, dir: &Path) -> Result<bool, WalError> {
        match disk.list(dir) {
            Ok(names) => Ok(names
                .iter()
                .any(|name| segment::parse_file_name(name).is_some())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(WalError::io("list", dir, error)),
        }
    }

    /// Opens the log in `dir`, creating it if necessary, and passes every record to `replay` in order; records that a new segment repeats
    /// come again. The recovered log is made durable before this returns. `progress` is called periodically.
    ///
    /// The log ends at the first block that is not intact. Recovery then scans every byte after that position. If an intact block there,
    /// or any watermark, shows that the log was durable beyond it, synced data was lost: that is corruption, and the node must not start.
    /// Otherwise the tail was never reported as durable, and is truncated: see [`Recovery::torn`]. A missing or shortened segment and a
    /// damaged segment header are corruption as well.
    ///
    /// Recovery cannot detect the loss of the oldest segment files, nor damage to the last synced block if neither another block nor a
    /// watermark ([`Wal::mark_synced`]) was written after it.
    ///
    /// # Errors
    /// [`WalError`]: the node must not serve then, and the replayed records are void.
    pub fn open(
        disk: Arc<D>,
        dir: &Path,
        options: Options,
        replay: &mut dyn FnMut(Record<'_>) -> Result<(), ReplayError>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Wal<D>, Recovery), WalError> {
        let size = options.segment_size_bytes;
        let mut ledger = Ledger::default();
        let found = recovery::recover(&*disk, dir, &mut ledger, replay, progress)?;
        let Some(found) = found else {
            let stock = Stock::new(disk, dir.to_owned(), size, None, None);
            let current = stock.take(0)?.segment;
            ledger.turn();
            let start = current.position(segment::HEADER_BYTES);
            let wal = Wal::at(stock, ledger, VecDeque::new(), current, start);
            return Ok((wal, Recovery::default()));
        };
        let last = Some(found.current.header);
        let stock = Stock::new(disk, dir.to_owned(), size, last, found.spare);
        ledger.synced(found.end);
        let mut wal = Wal::at(stock, ledger, found.older, found.current, found.end);
        wal.watermark = found.watermark;
        wal.mark_synced()?;
        Ok((wal, found.recovery))
    }

    fn at(
        stock: Stock<D>,
        ledger: Ledger,
        older: VecDeque<SegmentHeader>,
        current: Segment<D>,
        end: LogPosition,
    ) -> Wal<D> {
        stock.begin_at(older.front().unwrap_or(&current.header).start);
        Wal {
            stock: Arc::new(stock),
            ledger,
            older,
            unsynced: Vec::new(),
            unsealed: VecDeque::new(),
            offset: end.0 - current.header.start.0,
            current,
            end,
            synced: end,
            watermark: LogPosition(0),
            buffer: Vec::new(),
        }
    }

    /// Appends batches of encoded records as one block with one write, atomically. Returns the position of its end. The records are
    /// durable once [`Wal::synced_upto`] has reached that position.
    ///
    /// # Errors
    /// [`WalError::NoSpace`] and [`WalError::TooLarge`] leave the log as it was; any other poisons it.
    ///
    /// # Panics
    /// When a batch is not a sequence of whole records.
    pub fn append<'a>(
        &mut self,
        batches: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<LogPosition, WalError> {
        let payload = &[];
        self.append_runs(batches.into_iter().map(|front| Run { front, payload }))
    }

    /// As [`Wal::append`], for the bytes of `records` in `range`, which begins and ends between records.
    ///
    /// # Errors
    /// Those of [`Wal::append`].
    pub fn append_range(
        &mut self,
        records: &Records,
        range: Range<usize>,
    ) -> Result<LogPosition, WalError> {
        self.append_runs(records.runs(range))
    }

    fn append_runs<'a>(
        &mut self,
        runs: impl Iterator<Item = Run<'a>>,
    ) -> Result<LogPosition, WalError> {
        self.stock.check()?;
        let runs: Vec<Run<'a>> = runs.collect();
        let sizes = runs.iter().map(|run| run.front.len() + run.payload.len());
        let bytes = sizes.sum::<usize>() as u64;
        if bytes == 0 {
            return Ok(self.end);
        }
        if bytes > MAX_APPEND_BYTES {
            return Err(WalError::TooLarge {
                bytes,
                limit: MAX_APPEND_BYTES,
            });
        }
        let mut block = std::mem::take(&mut self.buffer);
        let result = self.append_block(&mut block, &runs, bytes);
        block.clear();
        self.buffer = block;
        result.map(|()| self.end)
    }

    /// Appends the runs, whose total size is `bytes`. `block` is an empty buffer.
    fn append_block(
        &mut self,
        block: &mut Vec<u8>,
        runs: &[Run<'_>],
        bytes: u64,
    ) -> Result<(), WalError> {
        block.resize(block::HEADER_BYTES, 0);
        let mut length = block.len() as u64 + bytes;
        let mut previous = None;
        if self.offset + length > self.current.header.capacity {
            self.ledger.head(block);
            length = block.len() as u64 + bytes;
            previous = Some(self.begin_segment(block, bytes)?);
        }
        let start = self.current.position(self.offset);
        let end = LogPosition(start.0 + length);
        for mut run in runs.iter().copied() {
            while !run.front.is_empty() {
                let record = Record::decode_run(&mut run).expect("batches hold whole records");
                self.ledger.note(&record, start..end);
            }
        }
        let previous = previous.unwrap_or(self.end);
        let mut others = Vec::new();
        for piece in runs.iter().flat_map(|run| [run.front, run.payload]) {
            if others.is_empty() && block.len() + piece.len() <= COPIED_BYTES {
                block.extend_from_slice(piece);
            } else if !piece.is_empty() {
                others.push(piece);
            }
        }
        self.write(block, &others, previous)
    }

    /// Begins a new segment if the one in use is [condemned](RoomOnDisk::condemn_all).
    ///
    /// # Errors
    /// Those of [`Wal::append`].
    pub fn leave_condemned(&mut self) -> Result<(), WalError> {
        self.stock.check()?;
        if !self.stock.is_condemned(&self.current.header) {
            return Ok(());
        }
        let mut block = vec![0; block::HEADER_BYTES];
        self.ledger.head(&mut block);
        let previous = self.begin_segment(&block, 0)?;
        self.write(&mut block, &[], previous)
    }

    /// Whether the log still has a condemned segment. The [`Upkeep`] removes the files of the others.
    pub fn holds_condemned(&self) -> bool {
        (self.stock).is_condemned(self.older.front().unwrap_or(&self.current.header))
    }

    /// Switches to a segment with space for the block `head` and `bytes` more. Returns the previous end of the log.
    fn begin_segment(&mut self, head: &[u8], bytes: u64) -> Result<LogPosition, WalError> {
        let taken = (self.stock).take(segment::HEADER_BYTES + head.len() as u64 + bytes)?;
        if let Some(skipped) = taken.skipped {
            let previous = self.turn(skipped);
            self.write(&mut head.to_vec(), &[], previous)?;
        }
        Ok(self.turn(taken.segment))
    }

    /// Switches to the segment `next`. Returns the previous end of the log.
    fn turn(&mut self, next: Segment<D>) -> LogPosition {
        let last = std::mem::replace(&mut self.current, next);
        self.older.push_back(last.header);
        if self.synced < self.end {
            self.unsynced.push(Unsynced {
                path: last.path.clone(),
                file: Arc::clone(&last.file),
                end: self.end,
            });
        }
        self.unsealed.push_back(last);
        self.ledger.turn();
        self.offset = segment::HEADER_BYTES;
        let before = self.end;
        self.end = self.current.position(self.offset);
        before
    }

    /// Writes a block. `front` holds space for the header and the start of the body, and `others` the rest.
    fn write(
        &mut self,
        front: &mut Vec<u8>,
        others: &[&[u8]],
        previous: LogPosition,
    ) -> Result<(), WalError> {
        let others_length: usize = others.iter().map(|other| other.len()).sum();
        let header = BlockHeader {
            position: self.end,
            previous,
            synced_upto: self.synced,
            body_length: u32::try_from(front.len() + others_length - block::HEADER_BYTES)
                .expect("an append and what a segment repeats are far below 4 GiB"),
        };
        header.seal(self.current.seed, front, others);
        let end = self.offset + header.block_length();
        let pages_end = end.next_multiple_of(segment::PAGE_BYTES);
        if others.is_empty() && pages_end - self.offset >= segment::PAGE_BYTES {
            // A page is written whole the first time. For a partial write to an uncached page, the kernel reads the rest from the disk,
            // and the writer would wait for that.
            front.resize((pages_end - self.offset) as usize, 0);
        }
        let mut written = self.current.write(front, self.offset);
        if written.is_ok() && !others.is_empty() {
            written = (self.current).write_pieces(others, self.offset + front.len() as u64);
        }
        self.stock
            .guard(written.map_err(|e| WalError::io("write", &self.current.path, e)))?;
        self.offset = end;
        self.end = self.current.position(self.offset);
        self.ledger.note_block(self.end);
        Ok(())
    }

    /// Makes all appended records durable, and returns the durable position.
    ///
    /// # Errors
    /// Any error poisons the log.
    pub fn sync(&mut self) -> Result<LogPosition, WalError> {
        self.stock.check()?;
        if self.synced < self.end {
            let guard = self.stock.lock_sync()?;
            for older in &self.unsynced {
                self.stock.guard(sync_file::<D>(&older.file, &older.path))?;
            }
            self.stock
                .guard(sync_file::<D>(&self.current.file, &self.current.path))?;
            drop(guard);
            self.synced(self.end);
        }
        Ok(self.synced)
    }

    /// A sync that runs on another thread without locking the log; `None` if the whole log is durable.
    ///
    /// # Errors
    /// [`WalError::Poisoned`].
    pub fn sync_job(&self) -> Result<Option<SyncJob<D>>, WalError> {
        self.stock.check()?;
        Ok((self.synced < self.end).then(|| self.job()))
    }

    /// A sync that reaches the disk even if the whole log is durable: it then rewrites the watermark.
    ///
    /// # Errors
    /// Any error poisons the log.
    pub fn probe_job(&mut self) -> Result<SyncJob<D>, WalError> {
        self.watermark = LogPosition(0);
        self.mark_synced()?;
        Ok(self.job())
    }

    fn job(&self) -> SyncJob<D> {
        let mut files = self.unsynced.clone();
        files.push(Unsynced {
            path: self.current.path.clone(),
            file: Arc::clone(&self.current.file),
            end: self.end,
        });
        SyncJob {
            stock: Arc::clone(&self.stock),
            files,
            upto: self.end,
        }
    }

    /// Records the position that [`SyncJob::run`] has returned.
    ///
    /// # Panics
    /// For a position that was not reached yet.
    pub fn synced(&mut self, upto: LogPosition) {
        assert!(
            upto <= self.end,
            "{upto:?} was synced before it was written"
        );
        self.synced = self.synced.max(upto);
        self.unsynced.retain(|file| file.end > upto);
        self.ledger.synced(upto);
        while let Some(full) = self.unsealed.pop_front_if(|it| it.header.end() < upto) {
            // A failure poisons the log, which the next call reports.
            drop(self.stock.guard(full.seal(upto)));
        }
    }

    /// Writes a watermark if the whole log is durable and the last watermark is older. From then on, recovery can distinguish the loss of
    /// any record from a torn tail. Call it when the log has been idle for some milliseconds: the watermark needs no sync, but makes the
    /// next sync write a second page.
    ///
    /// # Errors
    /// Any error poisons the log.
    pub fn mark_synced(&mut self) -> Result<(), WalError> {
        self.stock.check()?;
        if self.synced == self.end && self.watermark < self.synced {
            self.stock.guard(self.current.set_watermark(self.synced))?;
            self.watermark = self.synced;
        }
        Ok(())
    }

    /// The number of full segments that stay open until the next sync.
    pub fn unsynced_segments(&self) -> usize {
        self.unsynced.len()
    }

    /// The end of the last appended block.
    pub fn end(&self) -> LogPosition {
        self.end
    }

    /// The position below which the log is durable.
    pub fn synced_upto(&self) -> LogPosition {
        self.synced
    }

    /// The bytes of records that can certainly be appended, even if the disk fills up; each append takes 36 bytes more. Refuse writes
    /// while this is low; [`Upkeep`] tries to raise it.
    pub fn room(&self) -> u64 {
        let head = segment::HEADER_BYTES + self.ledger.head_bytes() + block::HEADER_BYTES as u64;
        self.left()
            .max(self.stock.spare_bytes().saturating_sub(head))
    }

    /// The bytes of records that fit into the current segment.
    fn left(&self) -> u64 {
        let left = self.current.header.capacity - self.offset;
        left.saturating_sub(block::HEADER_BYTES as u64)
    }

    /// A handle for checking the free disk space without locking the log.
    pub fn room_on_disk(&self) -> RoomOnDisk<D> {
        RoomOnDisk(Arc::clone(&self.stock))
    }

    /// Whether the next segment is ready. If not, [`Upkeep`] must create it, or else the next append that does not fit creates it and
    /// waits for that.
    pub fn has_spare(&self) -> bool {
        self.stock.spare_bytes() > 0
    }

    /// The bytes of all segments in use.
    pub fn log_bytes(&self) -> u64 {
        let older: u64 = self.older.iter().map(|segment| segment.capacity).sum();
        older + self.current.header.capacity
    }

    /// Returns work for another thread, if there is any: creating the spare segment, and removing segments whose entries are all covered
    /// by durable [`crate::Body::Purge`] records. So a caller that never syncs otherwise must sync before this. While one upkeep runs,
    /// another may be returned, which then finds nothing to do.
    pub fn upkeep(&mut self) -> Option<Upkeep<D>> {
        if self.stock.check().is_err() {
            return None;
        }
        while self.ledger.release_oldest(self.synced) {
            let oldest = self
                .older
                .pop_front()
                .expect("the ledger keeps the current one");
            self.stock.retire(oldest);
        }
        self.stock.has_work().then(|| Upkeep {
            stock: Arc::clone(&self.stock),
        })
    }

    /// Makes the log leave `bytes` of the disk free when it grows, plus its own size. The next snapshot is no larger than the last one
    /// plus the log written since, and without that snapshot the log could never be compacted.
    pub fn leave_free(&self, bytes: u64) {
        self.stock.leave_free(bytes);
    }

    /// Removes files that the log keeps for reuse, because a snapshot has run out of space.
    ///
    /// # Errors
    /// [`WalError::Io`] poisons the log.
    pub fn give_room(&self) -> Result<(), WalError> {
        self.stock.give_room()
    }

    /// Has the effect of a [`crate::Body::Purge`] record at once, for durable entries that a snapshot covers. So a log that is too full
    /// for that record can still be compacted. A restart from that snapshot does not need the entries.
    pub fn purge(&mut self, shard: ShardId, replica: ReplicaId, index: u64) {
        self.ledger.purge((shard, replica), index);
    }

    /// The replica that keeps the oldest segment from being removed; `None` if there is none, or the log has only one segment.
    pub fn pinned(&self) -> Option<Pin> {
        let (shard, replica, index) = self.ledger.pinned()?;
        Some(Pin {
            shard,
            replica,
            index,
            has_snapshot: self.ledger.has_snapshot((shard, replica), index),
            log_bytes: self.log_bytes(),
        })
    }

    /// A reader for a replica's entries from index `first` on; `None` if the log cannot hold that entry.
    pub fn entries(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        first: u64,
    ) -> Option<EntryReader<D>> {
        let (segment, from) = self.ledger.find((shard, replica), first)?;
        let segments = self.older.iter().skip(segment).copied();
        let segments = segments.chain([self.current.header]).collect();
        let stock = Arc::clone(&self.stock);
        Some(EntryReader::new(
            stock,
            segments,
            from..self.end,
            (shard, replica),
            first,
        ))
    }
}

fn sync_file<D: Disk>(file: &D::File, path: &Path) -> Result<(), WalError> {
    file.sync()
        .map_err(|error| WalError::io("sync", path, error))
}

/// A sync that runs without locking the [`Wal`].
pub struct SyncJob<D: Disk> {
    stock: Arc<Stock<D>>,
    files: Vec<Unsynced<D>>,
    upto: LogPosition,
}

impl<D: Disk> SyncJob<D> {
    /// Syncs, and returns the position to pass to [`Wal::synced`].
    ///
    /// # Errors
    /// Any error poisons the log.
    pub fn run(self) -> Result<LogPosition, WalError> {
        let guard = self.stock.lock_sync()?;
        for file in &self.files {
            self.stock.guard(sync_file::<D>(&file.file, &file.path))?;
        }
        drop(guard);
        Ok(self.upto)
    }
}

/// See [`Wal::room_on_disk`].
pub struct RoomOnDisk<D: Disk>(Arc<Stock<D>>);

impl<D: Disk> RoomOnDisk<D> {
    /// Whether the disk has space for one append of `bytes` in a segment of its own. This makes a system call, so use it for large appends
    /// only.
    pub fn fits(&self, bytes: u64) -> bool {
        self.0.fits(bytes)
    }

    /// The size of an ordinary segment.
    pub fn segment_bytes(&self) -> u64 {
        self.0.segment_size
    }

    /// Whether one of the newest segments may be smaller than the configured size.
    pub fn has_small_segments(&self) -> bool {
        self.0.is_small()
    }

    /// Whether the next segment is prepared. It is not once the log has begun a new one.
    pub fn has_spare(&self) -> bool {
        self.0.spare_bytes() > 0
    }

    /// *Condemns* the segments that have records: their files are never reused. It also removes or zeroes the files that wait for
    /// reuse, which may take as long as writing a segment.
    ///
    /// # Errors
    /// [`WalError::Io`] poisons the log.
    pub fn condemn_all(&self) -> Result<(), WalError> {
        self.0.condemn_all()
    }

    /// Removes the files of retired segments that only a fast-growing log would reuse.
    ///
    /// # Errors
    /// [`WalError::Io`] poisons the log.
    pub fn trim(&self) -> Result<(), WalError> {
        self.0.trim()
    }
}
