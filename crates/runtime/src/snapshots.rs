//! The threads that take, send and receive snapshots.
//!
//! One thread drives the [`Snapshotter`], and another the [`Transfers`]. So neither waits for the other, and no core waits for either.

pub(crate) mod saves;
mod tiering;
pub(crate) mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::{Clock, ShardId, lock};
use node::{SnapshotFailure, SnapshotPolicy, SnapshotStep, Snapshotter};
use tokio::sync::oneshot;
use tracing::error;
use wal::{RealDisk, SnapshotId, SnapshotReader, Snapshots};

use crate::clock::SystemClock;
use crate::driver::StoreDriver;
use crate::snapshots::transfers::{Job, TransferQueue};
use crate::store::Store;

/// The longest pause between two steps.
const PAUSE_MAX: Duration = Duration::from_millis(2);
/// Once another thread has had to wait for a keyspace's lock, the snapshot thread pauses between its steps for this long. An idle node thus
/// takes its snapshots at full speed.
const PAUSES_AFTER_CONTENTION: Duration = Duration::from_millis(5);
/// After [`SnapshotThreads::begin`], no snapshot is written for this long, or until [`SnapshotThreads::resume`].
///
/// A *capture* begins snapshots of all shards at one moment, for a backup, and clients' writes are paused until all have begun. If the
/// thread already wrote the first snapshots, the other shards would wait for the disk before they could begin. Also, a capture that fails
/// needs no files.
const CAPTURE_HOLD: Duration = Duration::from_millis(500);

/// A snapshot that is complete and synced.
pub(crate) struct DurableSnapshot {
    pub(crate) id: SnapshotId,
    /// The open file. It stays readable after a newer snapshot has replaced it.
    pub(crate) reader: SnapshotReader<RealDisk>,
}

/// A caller of [`SnapshotThreads::request`].
type Waiter = oneshot::Sender<Result<DurableSnapshot, SnapshotFailure>>;

/// Resolves when a snapshot that has begun is durable. While the `Pin` exists, the snapshot is *pinned*: `begin` does not replace it with a
/// newer one.
pub(crate) type Pin = oneshot::Receiver<Result<DurableSnapshot, SnapshotFailure>>;

/// The log index and the `Pin` of a snapshot that has begun; `None` if none can begin, because an older snapshot of the shard is in
/// progress and pinned.
type Begun = Result<Option<(u64, Pin)>, SnapshotFailure>;

/// A caller of [`SnapshotThreads::begin`].
struct Beginning {
    shard: ShardId,
    index: u64,
    begun: oneshot::Sender<Begun>,
}

/// The snapshot thread, the transfer thread, and the threads of [`tiering`].
pub(crate) struct SnapshotThreads {
    demands: Arc<Demands>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    pub(crate) transfers: TransferQueue,
    pub(crate) files: Arc<Snapshots<RealDisk>>,
}

/// The requests to the snapshot thread.
#[derive(Default)]
struct Demands {
    state: Mutex<DemandState>,
    changed: Condvar,
}

#[derive(Default)]
struct DemandState {
    /// The shards that need a snapshot at once.
    shards: BTreeSet<ShardId>,
    /// The callers that wait for a snapshot of each shard; at most one for each client.
    waiters: BTreeMap<ShardId, Vec<Waiter>>,
    beginnings: Vec<Beginning>,
    /// The senders for the [`Pin`]s.
    pins: BTreeMap<ShardId, Vec<Waiter>>,
    /// See [`CAPTURE_HOLD`].
    held_until: Option<Instant>,
    stopping: bool,
}

impl Demands {
    fn stop(&self) {
        let mut state = lock(&self.state);
        state.stopping = true;
        state.waiters.clear();
        state.beginnings.clear();
        state.pins.clear();
        self.changed.notify_one();
    }

    fn is_stopping(&self) -> bool {
        lock(&self.state).stopping
    }

    fn is_pinned(&self, shard: ShardId) -> bool {
        let state = lock(&self.state);
        let mut pins = state.pins.get(&shard).into_iter().flatten();
        pins.any(|pin| !pin.is_closed())
    }

    /// Answers the callers of [`SnapshotThreads::begin`].
    fn begin_snapshots(
        &self,
        snapshotter: &mut Snapshotter<RealDisk>,
        driver: &mut StoreDriver<'_>,
    ) {
        let beginnings = std::mem::take(&mut lock(&self.state).beginnings);
        for Beginning {
            shard,
            index,
            begun,
        } in beginnings
        {
            let at = match snapshotter.begun_at(shard) {
                Some(at) if at >= index => Ok(Some(at)),
                Some(_) if self.is_pinned(shard) => Ok(None),
                _ => snapshotter
                    .begin(shard, SystemClock.monotonic(), driver)
                    .map(Some),
            };
            let pinned = |at| {
                let (waiter, pin) = oneshot::channel();
                let mut state = lock(&self.state);
                state.held_until = Some(Instant::now() + CAPTURE_HOLD);
                let pins = state.pins.entry(shard).or_default();
                pins.retain(|pin| !pin.is_closed());
                pins.push(waiter);
                (at, pin)
            };
            // The caller may have gone.
            drop(begun.send(at.map(|at| at.map(pinned))));
        }
    }

    /// Whether writing is [held back](CAPTURE_HOLD) for a capture. If so, first waits for the next request or the end of the hold.
    fn waits_for_capture(&self) -> bool {
        let state = lock(&self.state);
        let until = state.held_until;
        let Some(left) = until.and_then(|until| until.checked_duration_since(Instant::now()))
        else {
            return false;
        };
        if state.beginnings.is_empty() && !state.stopping {
            drop(self.changed.wait_timeout(state, left));
        }
        true
    }

    /// Waits for a request or the timeout, and returns the shards that need a snapshot. Returns `None` once the node is stopping.
    fn wait(&self, timeout: Duration) -> Option<BTreeSet<ShardId>> {
        let state = lock(&self.state);
        let idle = |state: &mut DemandState| {
            state.shards.is_empty()
                && state.waiters.is_empty()
                && state.beginnings.is_empty()
                && !state.stopping
        };
        let waited = self.changed.wait_timeout_while(state, timeout, idle);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        (!state.stopping).then(|| std::mem::take(&mut state.shards))
    }
}

impl SnapshotThreads {
    /// Starts the threads, which wait until the store's shards have started.
    pub(crate) fn start(
        store: Arc<Store>,
        snapshots: Arc<Snapshots<RealDisk>>,
        policy: SnapshotPolicy,
    ) -> std::io::Result<SnapshotThreads> {
        let (transfers, sender) = TransferQueue::start(Arc::clone(&store), Arc::clone(&snapshots))?;
        let demands: Arc<Demands> = Arc::default();
        let mut threads = tiering::start(&store, &snapshots, &demands)?;
        let (shared, files) = (Arc::clone(&demands), Arc::clone(&snapshots));
        let maker = std::thread::Builder::new()
            .name("snapshots".into())
            .spawn(move || run(&store, &snapshots, policy, &shared))?;
        threads.extend([sender, maker]);
        Ok(SnapshotThreads {
            demands,
            threads: Mutex::new(threads),
            transfers,
            files,
        })
    }

    /// Requests a snapshot of the shard. The channel is closed if the node stops first.
    pub(crate) fn request(
        &self,
        shard: ShardId,
    ) -> oneshot::Receiver<Result<DurableSnapshot, SnapshotFailure>> {
        let (waiter, done) = oneshot::channel();
        let mut state = lock(&self.demands.state);
        if !state.stopping {
            let waiters = state.waiters.entry(shard).or_default();
            waiters.retain(|waiter| !waiter.is_closed());
            waiters.push(waiter);
            self.demands.changed.notify_one();
        }
        done
    }

    /// Begins a snapshot of the replica's present state at once, unless one is in progress that covers `index`.
    pub(crate) async fn begin(&self, shard: ShardId, index: u64) -> Begun {
        let (begun, outcome) = oneshot::channel();
        let beginning = Beginning {
            shard,
            index,
            begun,
        };
        match &mut *lock(&self.demands.state) {
            state if state.stopping => return Err(SnapshotFailure::Stopping),
            state => state.beginnings.push(beginning),
        }
        self.demands.changed.notify_one();
        outcome.await.unwrap_or(Err(SnapshotFailure::Stopping))
    }

    /// Lets the snapshots that have begun be written, because the capture has begun all of them or has failed.
    pub(crate) fn resume(&self) {
        lock(&self.demands.state).held_until = None;
        self.demands.changed.notify_one();
    }

    /// Whether a snapshot of the shard is in progress that [`SnapshotThreads::begin`] may not replace.
    pub(crate) fn is_pinned(&self, shard: ShardId) -> bool {
        self.demands.is_pinned(shard)
    }

    /// Requests a snapshot of the shard, without waiting for it.
    pub(crate) fn want(&self, shard: ShardId) {
        lock(&self.demands.state).shards.insert(shard);
        self.demands.changed.notify_one();
    }

    /// Ends the threads, and abandons the snapshots and transfers in progress.
    pub(crate) fn stop(&self) {
        self.demands.stop();
        self.transfers.post(Job::Stop);
        for thread in lock(&self.threads).drain(..) {
            thread.thread().unpark();
            if thread.join().is_err() {
                error!("a snapshot thread panicked");
            }
        }
    }
}

fn run(
    store: &Store,
    snapshots: &Arc<Snapshots<RealDisk>>,
    policy: SnapshotPolicy,
    demands: &Demands,
) {
    let (running, driver) = (store.wait_running(), &mut store.driver());
    let mut snapshotter =
        Snapshotter::new(Arc::clone(snapshots), Arc::clone(&running.tiering), policy);
    let mut waiters = BTreeMap::new();
    let open = |id| match snapshots.read(id) {
        Ok(reader) => Ok(DurableSnapshot { id, reader }),
        Err(error) => Err(SnapshotFailure::Disk(error.to_string())),
    };
    let (mut writing_since, mut pauses_until) = (None, Duration::ZERO);
    while !demands.is_stopping() {
        demands.begin_snapshots(&mut snapshotter, driver);
        if demands.waits_for_capture() {
            continue;
        }
        let began = SystemClock.monotonic();
        match snapshotter.step(began, driver) {
            SnapshotStep::Idle(wait) => {
                if let Some(wanted) = demands.wait(wait) {
                    waiters = std::mem::take(&mut lock(&demands.state).waiters);
                    snapshotter.plan(wanted, waiters.keys().copied(), driver);
                }
            }
            // The keyspace's lock is not fair, so pause to let the cores take it. The pause is usually as long as the step was, which
            // leaves the lock to the cores for half of the time.
            SnapshotStep::Working => {
                writing_since.get_or_insert(began);
                let now = SystemClock.monotonic();
                if store
                    .all_cells()
                    .any(|cell| cell.keyspace.take_contention())
                {
                    pauses_until = now + PAUSES_AFTER_CONTENTION;
                }
                if now < pauses_until {
                    let divisor = if snapshotter.is_pressing() { 8 } else { 1 };
                    std::thread::sleep(PAUSE_MAX.min((now - began) / divisor));
                }
            }
            SnapshotStep::Done(_, Err(SnapshotFailure::Stopping)) => demands.stop(),
            SnapshotStep::Done(shard, outcome) => {
                let took = writing_since
                    .take()
                    .map(|since| SystemClock.monotonic() - since);
                crate::METRICS.note_snapshot(outcome.as_ref().err(), took);
                running.note_snapshot(shard, &outcome);
                let pins = lock(&demands.state).pins.remove(&shard);
                for waiter in waiters.remove(&shard).into_iter().chain(pins).flatten() {
                    // The caller may have gone.
                    drop(waiter.send(outcome.clone().and_then(open)));
                }
            }
        }
    }
    snapshotter.stop(driver);
}
