//! The threads around the node's log: who writes it, who syncs it, who makes room.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::{ReplicaId, ShardId};
use keyspace::{Discarded, Keyspace};
use node::LogNumber;
use tracing::{error, info, warn};
use wal::{RealDisk, RoomOnDisk, Wal, WalError};

use crate::Fsync;

/// The node's log, as the cores use it.
///
/// With [`Fsync::Always`] a core leaves its records with the log's own thread, which writes and
/// syncs all that gathered while the last sync ran, and then tells the cores. Otherwise a core
/// writes its records itself, so that they are with the operating system before the reply is
/// sent, and the thread syncs every second or never.
pub(crate) struct LogWriter {
    fsync: Fsync,
    wal: Mutex<Wal<RealDisk>>,
    room_on_disk: RoomOnDisk<RealDisk>,
    pending: Mutex<Pending>,
    /// Something is pending, or the log is to stop.
    pending_changed: Condvar,
    durable: AtomicU64,
    /// What the log had room for when it was last written to.
    room: AtomicU64,
    /// What is pending and will take up some of that room.
    pending_bytes: AtomicU64,
    /// The next segment could not be made.
    full: AtomicBool,
    upkeep_requested: AtomicBool,
    /// Counts the calls of [`LogWriter::synced`], and those that a finished sync covers.
    syncs_requested: AtomicU64,
    syncs_done: Arc<tokio::sync::Mutex<u64>>,
    chores: Mutex<Option<Sender<Chore>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    wake: Box<dyn Fn(Woken) + Send + Sync>,
    on_failure: Box<dyn Fn(&str) + Send + Sync>,
}

/// Which shards are to take a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Woken {
    /// Those that wait for the log, of which more is durable.
    Waiting,
    All,
}

#[derive(Default)]
struct Pending {
    records: Vec<u8>,
    /// Where in them the records of each append end.
    ends: Vec<usize>,
    number: u64,
    /// The log's thread sleeps until it is told of them.
    is_awaited: bool,
    stopping: bool,
}

/// What must not keep a core waiting.
enum Chore {
    Drop(Vec<Discarded>),
    DropState(Box<Keyspace>),
    PurgeMemory(crate::purge::Purge),
    Upkeep,
    /// The log need not keep what the replica has up to that entry.
    Purge(ShardId, ReplicaId, u64),
}

/// So much stays free for the log's own records: elections, snapshot markers.
const RESERVED_BYTES: u64 = 64 << 10;
/// With more than this pending, it is written and synced part by part: a disk that was full may have room for a part, and the
/// shards need it on disk to have the log cut.
const PART_BYTES: usize = 4 << 20;
/// Whether there is room for more than this is looked up before it is taken: what the log has taken it writes before all that comes
/// later, and waits for the room.
const LARGE_BYTES: usize = 4 << 20;
/// The records of one commit group are gathered in memory that is kept up to this size.
const KEPT_BYTES: usize = 8 << 20;
/// With more pending than this, requests wait at their shard. It keeps what one append takes well below
/// [`wal::MAX_APPEND_BYTES`].
const CONGESTED_BYTES: u64 = 64 << 20;
/// While the disk is full, pending records are tried again this often.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// With nothing to write for this long, the log notes down that all it holds is synced.
const IDLE: Duration = Duration::from_millis(20);
/// To find what keeps a full log may take reading all of it, and purges wait meanwhile: attempts are so many times as far apart as
/// they take.
const CARRY_SPACING: u32 = 10;
/// Each unsynced segment is an open file, so with this many the log is synced whatever the setting.
const UNSYNCED_SEGMENTS: usize = 32;
const EVERY_SECOND: Duration = Duration::from_secs(1);

impl std::fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogWriter")
            .field("fsync", &self.fsync)
            .finish_non_exhaustive()
    }
}

impl LogWriter {
    /// Takes the opened log over and starts its threads. `wake` is called by the log's thread
    /// when more has become durable, `on_failure` by any thread when the log can no longer be
    /// written: nothing may be acknowledged from then on, and the process must end.
    pub(crate) fn start(
        wal: Wal<RealDisk>,
        fsync: Fsync,
        wake: impl Fn(Woken) + Send + Sync + 'static,
        on_failure: impl Fn(&str) + Send + Sync + 'static,
    ) -> std::io::Result<Arc<LogWriter>> {
        let (chores, incoming) = channel();
        // Known before the first write: until the first upkeep tells, writes would use up what is kept for those that free.
        let is_full = !wal.has_spare() && !wal.room_on_disk().fits(0);
        let log = Arc::new(LogWriter {
            fsync,
            room: AtomicU64::new(wal.room()),
            room_on_disk: wal.room_on_disk(),
            wal: Mutex::new(wal),
            pending: Mutex::default(),
            pending_changed: Condvar::new(),
            durable: AtomicU64::new(0),
            pending_bytes: AtomicU64::new(0),
            full: AtomicBool::new(is_full),
            upkeep_requested: AtomicBool::new(false),
            syncs_requested: AtomicU64::new(0),
            syncs_done: Arc::default(),
            chores: Mutex::new(Some(chores)),
            threads: Mutex::default(),
            wake: Box::new(wake),
            on_failure: Box::new(on_failure),
        });
        let writer = Arc::clone(&log);
        let writer = std::thread::Builder::new()
            .name("log".into())
            .spawn(move || {
                let outcome = match writer.fsync {
                    Fsync::Always => writer.write_and_sync(),
                    Fsync::EverySec => writer.sync_every_second(),
                    Fsync::Never => writer.wait_for_stop(),
                };
                if let Err(failure) = outcome {
                    writer.fail(&failure);
                }
            })?;
        let keeper = Arc::clone(&log);
        let keeper = std::thread::Builder::new()
            .name("chores".into())
            .spawn(move || keeper.do_chores(&incoming))?;
        lock(&log.threads).extend([writer, keeper]);
        log.request_upkeep();
        Ok(log)
    }

    /// Takes the records, in order, and leaves the buffer empty. Tells their number and whether they
    /// are durable already, as far as the setting asks. If not, they may wait until [`LogWriter::flush`].
    ///
    /// # Errors
    /// With [`WalError::NoRoom`] nothing was taken and the same may be tried again. After any other
    /// error, [`LogWriter::fail`] is to be told.
    pub(crate) fn append(&self, records: &mut Vec<u8>) -> Result<(LogNumber, bool), WalError> {
        if self.fsync == Fsync::Always {
            self.pending_bytes
                .fetch_add(records.len() as u64, Ordering::Relaxed);
            let mut pending = lock(&self.pending);
            pending.number += 1;
            if pending.records.is_empty() {
                std::mem::swap(&mut pending.records, records);
            } else {
                pending.records.extend_from_slice(records);
            }
            records.clear();
            let end = pending.records.len();
            pending.ends.push(end);
            return Ok((LogNumber(pending.number), false));
        }
        let mut wal = lock(&self.wal);
        let outcome = wal.append([records.as_slice()]);
        self.note_room(&wal);
        drop(wal);
        if let Err(WalError::NoRoom { .. }) = outcome {
            self.full.store(true, Ordering::Relaxed);
        }
        outcome?;
        records.clear();
        records.shrink_to(KEPT_BYTES);
        Ok((LogNumber(0), true))
    }

    /// Has what was appended made durable, and does not wait for it. Apart from appending, so that the records of shards that take
    /// their turns one after the other share a sync.
    pub(crate) fn flush(&self) {
        let mut pending = lock(&self.pending);
        if !pending.records.is_empty() && std::mem::take(&mut pending.is_awaited) {
            drop(pending);
            self.pending_changed.notify_one();
        }
    }

    /// The log can no longer be written: nothing may be acknowledged from now on, and the process ends.
    pub(crate) fn fail(&self, failure: &WalError) {
        (self.on_failure)(&failure.to_string());
    }

    /// Whether the disk is known to be full.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Has all shards take a turn.
    pub(crate) fn wake_shards(&self) {
        (self.wake)(Woken::All);
    }

    /// Whether so much waits for the log that more should wait elsewhere.
    pub(crate) fn is_congested(&self) -> bool {
        self.pending_bytes.load(Ordering::Relaxed) > CONGESTED_BYTES
    }

    /// All records up to here are durable.
    pub(crate) fn durable(&self) -> LogNumber {
        LogNumber(self.durable.load(Ordering::Acquire))
    }

    /// Whether so many bytes of commands may be appended: as long as the disk is not known to be full, all but what is so large that
    /// it may be just that which has no room; then, what fits into what the log has set aside.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        if !self.is_full() {
            let room = self.room.load(Ordering::Relaxed);
            return bytes <= LARGE_BYTES
                || room >= self.pending_bytes.load(Ordering::Relaxed) + bytes as u64
                || self.room_on_disk.fits(bytes as u64);
        }
        let taken = self.pending_bytes.load(Ordering::Relaxed) + bytes as u64 + RESERVED_BYTES;
        self.room.load(Ordering::Relaxed) >= taken
    }

    /// Runs `work` on the log itself; a core that appends meanwhile waits.
    pub(crate) fn with_wal<R>(&self, work: impl FnOnce(&mut Wal<RealDisk>) -> R) -> R {
        let mut wal = lock(&self.wal);
        let outcome = work(&mut wal);
        self.note_room(&wal);
        outcome
    }

    /// Makes durable what was written so far, whatever the setting. Cores go on appending while the
    /// disk works.
    pub(crate) fn sync(&self) -> Result<(), WalError> {
        let job = lock(&self.wal).sync_job()?;
        if let Some(job) = job {
            let position = job.run()?;
            lock(&self.wal).synced(position);
        }
        Ok(())
    }

    /// Waits until all that shards count as persisted is synced, whatever the setting. Concurrent callers share a sync.
    /// False if the log has failed.
    pub(crate) async fn synced(self: &Arc<Self>) -> bool {
        if self.fsync == Fsync::Always {
            return true;
        }
        let ticket = self.syncs_requested.fetch_add(1, Ordering::SeqCst);
        let mut done = Arc::clone(&self.syncs_done).lock_owned().await;
        if *done > ticket {
            return true;
        }
        let log = Arc::clone(self);
        let sync = tokio::task::spawn_blocking(move || {
            let covered = log.syncs_requested.load(Ordering::SeqCst);
            match log.sync() {
                Ok(()) => *done = covered,
                Err(failure) => log.fail(&failure),
            }
            *done > ticket
        });
        sync.await.unwrap_or(false)
    }

    /// Has the next segment prepared, and those disposed of that nobody needs, if that is not about
    /// to happen anyway.
    pub(crate) fn request_upkeep(&self) {
        if !self.upkeep_requested.swap(true, Ordering::Relaxed) {
            self.ask(Chore::Upkeep);
        }
    }

    /// A snapshot on this disk has all that the replica has up to that entry, and nobody needs it from the log. It is let go
    /// at once, whatever else waits to be written: that may be waiting for the room.
    pub(crate) fn purge(&self, shard: ShardId, replica: ReplicaId, index: u64) {
        self.ask(Chore::Purge(shard, replica, index));
    }

    /// Drops what takes long to drop on another thread.
    pub(crate) fn drop_elsewhere(&self, discarded: &mut Vec<Discarded>) {
        if !discarded.is_empty() {
            self.ask(Chore::Drop(std::mem::take(discarded)));
        }
    }

    /// Does the same with whole states.
    pub(crate) fn drop_states_elsewhere(&self, states: &mut Vec<Keyspace>) {
        for state in states.drain(..) {
            self.ask(Chore::DropState(Box::new(state)));
        }
    }

    /// Runs a memory purge once everything handed over so far is dropped.
    pub(crate) fn purge_after_drops(&self, purge: crate::purge::Purge) {
        self.ask(Chore::PurgeMemory(purge));
    }

    /// Writes and syncs what is pending, and ends the threads.
    pub(crate) fn stop(&self) {
        lock(&self.pending).stopping = true;
        self.pending_changed.notify_all();
        lock(&self.chores).take();
        for thread in lock(&self.threads).drain(..) {
            if thread.join().is_err() {
                error!("a WAL thread panicked");
            }
        }
        let synced = self.with_wal(|wal| wal.sync().and_then(|_| wal.mark_synced()));
        if let Err(failure) = synced {
            error!(%failure, "cannot sync the log at shutdown");
        }
    }

    fn ask(&self, chore: Chore) {
        if let Some(chores) = &*lock(&self.chores) {
            // The other end goes only after this one was taken away.
            drop(chores.send(chore));
        }
    }

    fn note_room(&self, wal: &Wal<RealDisk>) {
        let room = wal.room();
        self.room.store(room, Ordering::Relaxed);
        if wal.has_spare() {
            self.full.store(false, Ordering::Relaxed);
        } else if !self.full.load(Ordering::Relaxed) {
            self.request_upkeep();
        }
    }

    fn write_and_sync(&self) -> Result<(), WalError> {
        let (mut records, mut ends) = (Vec::new(), Vec::new());
        let mut marked = true;
        loop {
            let mut pending = lock(&self.pending);
            while pending.records.is_empty() {
                if pending.stopping {
                    return Ok(());
                }
                pending.is_awaited = true;
                if marked {
                    pending = self.wait(pending);
                } else {
                    let (guard, timeout) = self
                        .pending_changed
                        .wait_timeout(pending, IDLE)
                        .unwrap_or_else(PoisonError::into_inner);
                    pending = guard;
                    if timeout.timed_out() && pending.records.is_empty() {
                        drop(pending);
                        lock(&self.wal).mark_synced()?;
                        marked = true;
                        pending = lock(&self.pending);
                    }
                }
            }
            pending.is_awaited = false;
            std::mem::swap(&mut pending.records, &mut records);
            std::mem::swap(&mut pending.ends, &mut ends);
            let mut number = pending.number - ends.len() as u64;
            drop(pending);
            let mut start = 0;
            for part in parts(&ends) {
                let end = part[part.len() - 1];
                self.append_patiently(&records[start..end])?;
                let mut wal = lock(&self.wal);
                // Shards that have nothing in it wait for such a log too.
                let woken = match self.is_congested() {
                    true => Woken::All,
                    false => Woken::Waiting,
                };
                self.pending_bytes
                    .fetch_sub((end - start) as u64, Ordering::Relaxed);
                wal.sync()?;
                drop(wal);
                start = end;
                number += part.len() as u64;
                self.durable.store(number, Ordering::Release);
                (self.wake)(woken);
            }
            marked = false;
            records.clear();
            records.shrink_to(KEPT_BYTES);
            ends.clear();
        }
    }

    /// Appends, and waits for room where the disk is full: the records are part of the shards' logs
    /// already.
    fn append_patiently(&self, records: &[u8]) -> Result<(), WalError> {
        loop {
            let mut wal = lock(&self.wal);
            let outcome = wal.append([records]);
            self.note_room(&wal);
            drop(wal);
            match outcome {
                Ok(_) => return Ok(()),
                Err(WalError::NoRoom { .. }) if !lock(&self.pending).stopping => {
                    self.full.store(true, Ordering::Relaxed);
                    self.room.store(0, Ordering::Relaxed);
                    std::thread::sleep(RETRY_EVERY);
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    fn sync_every_second(&self) -> Result<(), WalError> {
        loop {
            let pending = lock(&self.pending);
            let (pending, _) = self
                .pending_changed
                .wait_timeout_while(pending, EVERY_SECOND, |pending| !pending.stopping)
                .unwrap_or_else(PoisonError::into_inner);
            let stopping = pending.stopping;
            drop(pending);
            self.sync()?;
            lock(&self.wal).mark_synced()?;
            if stopping {
                return Ok(());
            }
        }
    }

    fn wait_for_stop(&self) -> Result<(), WalError> {
        let mut pending = lock(&self.pending);
        while !pending.stopping {
            pending = self.wait(pending);
        }
        Ok(())
    }

    fn wait<'g>(&self, pending: MutexGuard<'g, Pending>) -> MutexGuard<'g, Pending> {
        self.pending_changed
            .wait(pending)
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn do_chores(&self, incoming: &Receiver<Chore>) {
        let mut full = false;
        let mut next_carry = Instant::now();
        loop {
            // While the disk is full, look again now and then.
            let chore = if full {
                match incoming.recv_timeout(EVERY_SECOND) {
                    Ok(chore) => chore,
                    Err(RecvTimeoutError::Timeout) => Chore::Upkeep,
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            } else {
                match incoming.recv() {
                    Ok(chore) => chore,
                    Err(_) => return,
                }
            };
            match chore {
                Chore::Drop(discarded) => drop(discarded),
                Chore::DropState(keyspace) => drop(keyspace),
                Chore::PurgeMemory(purge) => purge.run(),
                chore @ (Chore::Upkeep | Chore::Purge(..)) => {
                    let purged = match chore {
                        // Segments go only if what follows them is durable.
                        Chore::Purge(shard, replica, index) => self
                            .sync()
                            .map(|()| lock(&self.wal).purge(shard, replica, index)),
                        _ => Ok(()),
                    };
                    let outcome = purged.and_then(|()| self.keep_up(&mut next_carry));
                    if let Err(failure) = &outcome
                        && !matches!(failure, WalError::NoRoom { .. })
                    {
                        self.fail(failure);
                        return;
                    }
                    let was_full = full;
                    full = outcome.is_err();
                    self.full.store(full, Ordering::Relaxed);
                    match outcome {
                        Err(failure) if !was_full => warn!(
                            %failure,
                            "no space for the next log segment: writes will be refused once the current one is full"
                        ),
                        Ok(()) if was_full => {
                            info!("the log has free space again: accepting writes")
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn keep_up(&self, next_carry: &mut Instant) -> Result<(), WalError> {
        self.upkeep_requested.store(false, Ordering::Relaxed);
        if lock(&self.wal).unsynced_segments() >= UNSYNCED_SEGMENTS {
            self.sync()?;
        }
        let mut outcome = self.run_upkeep();
        let began = Instant::now();
        if matches!(outcome, Err(WalError::NoRoom { .. })) && began >= *next_carry {
            let carried = self.carry_over();
            *next_carry = began + began.elapsed() * CARRY_SPACING;
            match carried {
                Ok(true) => outcome = self.run_upkeep(),
                Ok(false) => {}
                // If it is the log that failed, the next append finds out.
                Err(failure) => {
                    warn!(%failure, "cannot relocate entries to free a segment of the full log");
                }
            }
        }
        self.room.store(lock(&self.wal).room(), Ordering::Relaxed);
        outcome
    }

    fn run_upkeep(&self) -> Result<(), WalError> {
        let upkeep = lock(&self.wal).upkeep();
        upkeep.map_or(Ok(()), |upkeep| upkeep.run())
    }

    /// What keeps the oldest segment is written again, if it is little; whether it was.
    fn carry_over(&self) -> Result<bool, WalError> {
        let Some(mut carry) = lock(&self.wal).carry() else {
            return Ok(false);
        };
        carry.read()?;
        let carried = lock(&self.wal).carry_over(carry)?;
        self.sync()?;
        Ok(carried)
    }
}

/// Puts appends that end there together to parts of [`PART_BYTES`] at most; what one append has stays in one.
fn parts(mut ends: &[usize]) -> impl Iterator<Item = &[usize]> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let first = *ends.first()?;
        let limit = first.max(start + PART_BYTES);
        let (part, rest) = ends.split_at(ends.partition_point(|end| *end <= limit));
        (start, ends) = (part[part.len() - 1], rest);
        Some(part)
    })
}

/// The locks here guard plain data that is whole between any two statements.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_whole_appends_and_a_limit() {
        assert_eq!(parts(&[]).count(), 0);
        let large = 3 * PART_BYTES;
        let ends = [
            1,
            2,
            PART_BYTES,
            large,
            large + PART_BYTES,
            large + PART_BYTES + 1,
        ];
        let found: Vec<&[usize]> = parts(&ends).collect();
        assert_eq!(found, [&ends[..3], &ends[3..4], &ends[4..5], &ends[5..]]);
    }
}
