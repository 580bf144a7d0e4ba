//! The threads around [`NodeLog`]. The `log` thread writes and syncs records. The `chores` thread frees deleted data, and does the log's
//! *upkeep*: it prepares the next segment and removes those that are no longer needed.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use base::{Clock, ReplicaId, ShardId};
use keyspace::{Discarded, ShardState};
pub(crate) use node::Woken;
use node::{LogCursor, LogStep, NodeLog};
use tokio::sync::{Notify, oneshot};
use tracing::{error, info, warn};
use wal::{RealDisk, WalError};

use crate::clock::SystemClock;

/// How often upkeep runs while the disk is full.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// The node's log with its threads.
pub(crate) struct LogWriter {
    log: NodeLog<RealDisk>,
    writer: OnceLock<Thread>,
    stopping: AtomicBool,
    has_failed: AtomicBool,
    upkeep_requested: AtomicBool,
    /// Notified when a sync has ended, or the log has failed.
    progressed: Notify,
    chores: Sender<Chore>,
    /// The number of values that wait to be dropped. `drops` counts those that were dropped.
    pub(crate) pending_drops: AtomicUsize,
    pub(crate) drops: AtomicUsize,
    threads: Mutex<Vec<JoinHandle<()>>>,
    wake: Box<dyn Fn(Woken) + Send + Sync>,
    on_failure: Box<dyn Fn(&str) + Send + Sync>,
}

/// Work that must not keep a core waiting.
enum Chore {
    /// Drops deleted data. The number is the count of values in it.
    Drop(Vec<Discarded>, usize),
    /// Wakes a task that waits for the earlier chores.
    Wake(oneshot::Sender<()>),
    DropState(Box<ShardState>),
    PurgeMemory(crate::memory::purge::Purge),
    Upkeep,
    Purge(ShardId, ReplicaId, u64),
    Stop,
}

impl Deref for LogWriter {
    type Target = NodeLog<RealDisk>;

    fn deref(&self) -> &Self::Target {
        &self.log
    }
}

impl LogWriter {
    /// Starts the threads. `wake` is called after each sync. `on_failure` is called by any thread when the log can no
    /// longer be written: the process must end.
    pub(crate) fn start(
        log: NodeLog<RealDisk>,
        wake: impl Fn(Woken) + Send + Sync + 'static,
        on_failure: impl Fn(&str) + Send + Sync + 'static,
    ) -> std::io::Result<Arc<LogWriter>> {
        let (chores, incoming) = channel();
        let log = Arc::new(LogWriter {
            log,
            writer: OnceLock::new(),
            stopping: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            upkeep_requested: AtomicBool::new(false),
            progressed: Notify::new(),
            chores,
            pending_drops: AtomicUsize::new(0),
            drops: AtomicUsize::new(0),
            threads: Mutex::default(),
            wake: Box::new(wake),
            on_failure: Box::new(on_failure),
        });
        let writer = log.spawn("log", LogWriter::write)?;
        log.writer.get_or_init(|| writer);
        log.spawn("chores", move |log| log.do_chores(&incoming))?;
        log.request_upkeep();
        Ok(log)
    }

    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&LogWriter) -> Result<(), WalError> + Send + 'static,
    ) -> std::io::Result<Thread> {
        let log = Arc::clone(self);
        let run = move || work(&log).unwrap_or_else(|failure| log.fail(&failure));
        let handle = thread::Builder::new().name(name.into()).spawn(run)?;
        let thread = handle.thread().clone();
        self.threads.lock().expect("no holder panics").push(handle);
        Ok(thread)
    }

    /// Wakes the threads that have work. This is separate from appending, so that consecutive turns share a sync.
    pub(crate) fn flush(&self) {
        if self.has_work() {
            self.writer.wait().unpark();
        }
        self.request_upkeep();
    }

    /// Makes the `log` thread sync even if the log is idle, to measure how long the disk takes.
    pub(crate) fn probe(&self) {
        self.request_probe();
        self.writer.wait().unpark();
    }

    /// Reports that the log can no longer be written. No write may be acknowledged from now on, and the process exits.
    pub(crate) fn fail(&self, failure: &WalError) {
        (self.on_failure)(&match failure {
            WalError::Apply { .. } => failure.to_string(),
            _ => format!("cannot write the log, so no more writes can be acknowledged: {failure}"),
        });
        self.has_failed.store(true, Ordering::Release);
        self.progressed.notify_waiters();
    }

    /// Schedules a turn of every shard.
    pub(crate) fn wake_shards(&self) {
        (self.wake)(Woken::All);
    }

    /// Waits until all records so far are synced, whatever `storage.fsync` says. Returns false if the log has failed.
    pub(crate) async fn synced(&self) -> bool {
        let number = self.request_sync();
        self.flush();
        loop {
            let progressed = self.progressed.notified();
            let is_durable = self.durable() >= number;
            if is_durable || self.has_failed.load(Ordering::Acquire) {
                return is_durable;
            }
            progressed.await;
        }
    }

    fn request_upkeep(&self) {
        if self.needs_upkeep() && !self.upkeep_requested.swap(true, Ordering::Relaxed) {
            self.ask(Chore::Upkeep);
        }
    }

    /// Has the chores thread release a replica's log entries up to `index`, which a snapshot covers.
    pub(crate) fn purge(&self, shard: ShardId, replica: ReplicaId, index: u64) {
        self.ask(Chore::Purge(shard, replica, index));
    }

    /// Drops deleted data on the chores thread, because that can take long.
    pub(crate) fn drop_elsewhere(&self, discarded: &mut Vec<Discarded>) {
        if !discarded.is_empty() {
            let objects = discarded.iter().map(Discarded::objects).sum();
            self.pending_drops.fetch_add(objects, Ordering::Relaxed);
            self.ask(Chore::Drop(std::mem::take(discarded), objects));
        }
    }

    /// Waits until all data that was passed to the chores thread is dropped, or the log has stopped.
    pub(crate) async fn dropped(&self) {
        let (wake, woken) = oneshot::channel();
        self.ask(Chore::Wake(wake));
        woken.await.unwrap_or_default();
    }

    /// Drops whole shard states on the chores thread.
    pub(crate) fn drop_states_elsewhere(&self, states: &mut Vec<ShardState>) {
        for state in states.drain(..) {
            self.ask(Chore::DropState(Box::new(state)));
        }
    }

    /// Runs a memory purge on the chores thread, after the drops that are already queued.
    pub(crate) fn purge_after_drops(&self, purge: crate::memory::purge::Purge) {
        self.ask(Chore::PurgeMemory(purge));
    }

    /// Writes and syncs the queued records, and ends the threads.
    pub(crate) fn stop(&self) {
        if self.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        self.writer.wait().unpark();
        self.ask(Chore::Stop);
        for thread in self.threads.lock().expect("no holder panics").drain(..) {
            if thread.join().is_err() {
                error!("a WAL thread panicked");
            }
        }
        if let Err(failure) = self.close() {
            error!(%failure, "cannot sync the log at shutdown");
        }
    }

    fn ask(&self, chore: Chore) {
        // The receiver is gone only when the process is about to end.
        drop(self.chores.send(chore));
    }

    fn write(&self) -> Result<(), WalError> {
        let mut cursor = LogCursor::default();
        loop {
            let stopping = self.stopping.load(Ordering::Acquire);
            let now = SystemClock.monotonic();
            let step = self.step(&mut cursor, now)?;
            self.request_upkeep();
            match step {
                LogStep::Sync(sync) => {
                    let woken = match sync.is_empty() {
                        true => self.finish(sync),
                        false => crate::METRICS.fsync.time(|| self.finish(sync)),
                    };
                    (self.wake)(woken?);
                    self.progressed.notify_waiters();
                }
                _ if stopping => return Ok(()),
                LogStep::Idle(None) => thread::park(),
                LogStep::Idle(Some(at)) | LogStep::Blocked(at) => {
                    thread::park_timeout(at.saturating_sub(now));
                }
            }
        }
    }

    fn do_chores(&self, incoming: &Receiver<Chore>) -> Result<(), WalError> {
        let mut was_full = false;
        loop {
            self.trim(SystemClock.monotonic())?;
            match incoming.recv_timeout(FULL_RETRY) {
                Ok(Chore::Drop(discarded, objects)) => {
                    drop(discarded);
                    self.drops.fetch_add(objects, Ordering::Relaxed);
                    self.pending_drops.fetch_sub(objects, Ordering::Release);
                }
                Ok(Chore::Wake(wake)) => drop(wake),
                Ok(Chore::DropState(keyspace)) => drop(keyspace),
                Ok(Chore::PurgeMemory(purge)) => purge.run(),
                Ok(Chore::Purge(shard, replica, index)) => {
                    self.log.purge(shard, replica, index)?;
                    self.upkeep(&mut was_full)?;
                }
                Err(RecvTimeoutError::Timeout) if !was_full && !self.is_full() => {}
                Ok(Chore::Upkeep) | Err(RecvTimeoutError::Timeout) => self.upkeep(&mut was_full)?,
                Ok(Chore::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    fn upkeep(&self, was_full: &mut bool) -> Result<(), WalError> {
        self.upkeep_requested.store(false, Ordering::Relaxed);
        let outcome = self.keep_up(
            || SystemClock.monotonic(),
            |failure| warn!(%failure, "cannot relocate entries to free a segment of the full log"),
        );
        match (std::mem::replace(was_full, outcome.is_err()), outcome) {
            (true, Ok(())) => info!("the log has free space again: accepting writes"),
            (false, Err(failure @ WalError::NoSpace { .. })) => warn!(
                %failure,
                "no space for the next log segment: writes will be refused once the current one is full"
            ),
            (_, Ok(()) | Err(WalError::NoSpace { .. })) => {}
            (_, Err(failure)) => return Err(failure),
        }
        Ok(())
    }
}
