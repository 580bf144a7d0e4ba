//! The threads that make, send and receive snapshots.
//!
//! One makes them: when [`SnapshotPolicy`] says so, on request, and for a replica that needs one. The
//! other ([`Transfers`]) sends and receives. So neither waits for the other, and no core for
//! either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::ShardId;
use node::transfer::{Letter, Making, Settings, Step};
use node::{Order, SnapshotPolicy};
use shard::{Shard, SnapshotMeta, WantedEntries};
use tokio::sync::oneshot;
use tracing::{error, info, warn};
use wal::{Body, RealDisk, Record, SnapshotError, SnapshotId, Snapshots, WalError};

use crate::cell::Cell;
use crate::log::LogWriter;
use crate::news::News;
use crate::saves::{DurableSnapshot, SnapshotFailure};
use crate::store::Running;
use crate::transfers::{Event, Transfers};

/// How often the policy is consulted.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// After a failure, so long nothing is tried.
const PAUSE: Duration = Duration::from_secs(10);
/// After a snapshot that was due for the sake of the log.
const NEXT_LOOK: Duration = Duration::from_millis(10);
/// The longest pause between two steps.
const PAUSE_MOST: Duration = Duration::from_millis(2);
/// A snapshot that waited for the keyspace takes one more step for each such time that it waited. With a single step between two
/// long scripts it would never finish.
const WAIT_PER_STEP: Duration = Duration::from_millis(4);
/// The most additional steps in a row: 8 MiB.
const EXTRA_STEPS: u128 = 128;

/// A caller of [`Store::snapshot`](crate::Store::snapshot).
type Waiter = oneshot::Sender<Result<DurableSnapshot, SnapshotFailure>>;

/// The two threads.
pub(crate) struct SnapshotThreads {
    demands: Arc<Demands>,
    maker: Mutex<Option<JoinHandle<()>>>,
    pub(crate) transfers: Transfers,
}

/// What the thread that makes snapshots is told.
#[derive(Default)]
struct Demands {
    state: Mutex<DemandState>,
    changed: Condvar,
}

#[derive(Default)]
struct DemandState {
    /// Of these one is wanted at once.
    shards: BTreeSet<ShardId>,
    /// At most one for each client.
    waiters: BTreeMap<ShardId, Vec<Waiter>>,
    stopping: bool,
}

impl Demands {
    fn add(&self, shard: ShardId) {
        lock(&self.state).shards.insert(shard);
        self.changed.notify_one();
    }

    fn stop(&self) {
        let mut state = lock(&self.state);
        state.stopping = true;
        state.waiters.clear();
        self.changed.notify_one();
    }

    fn is_stopping(&self) -> bool {
        lock(&self.state).stopping
    }

    /// Waits for a demand, or until that has passed; none once all is to stop.
    fn wait(&self, timeout: Duration) -> Option<BTreeSet<ShardId>> {
        let state = lock(&self.state);
        let idle = |state: &mut DemandState| {
            state.shards.is_empty() && state.waiters.is_empty() && !state.stopping
        };
        let waited = self.changed.wait_timeout_while(state, timeout, idle);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        (!state.stopping).then(|| std::mem::take(&mut state.shards))
    }
}

impl SnapshotThreads {
    /// Starts the threads. `send` sends a message to another node; it must not wait.
    pub(crate) fn start(
        running: Arc<Running>,
        snapshots: &Arc<Snapshots<RealDisk>>,
        policy: SnapshotPolicy,
        settings: Settings,
        send: impl Fn(Letter) + Send + 'static,
    ) -> std::io::Result<SnapshotThreads> {
        let demands: Arc<Demands> = Arc::default();
        let worker = Worker {
            running: Arc::clone(&running),
            snapshots: Arc::clone(snapshots),
            policy,
            demands: Arc::clone(&demands),
        };
        let maker = std::thread::Builder::new()
            .name("snapshots".into())
            .spawn(move || worker.run())?;
        let on_damage = Arc::clone(&demands);
        let for_sync = Arc::clone(&running);
        let sync_log = move || {
            let log = &for_sync.log;
            let outcome = log.sync();
            if let Err(failure) = &outcome {
                log.fail(failure);
            }
            outcome.is_ok()
        };
        let transfers = Transfers::start(snapshots, settings, sync_log, move |event| {
            let (shard, order) = match event {
                Event::Send(letter) => return send(letter),
                Event::Damaged(shard) => return on_damage.add(shard),
                Event::Read(shard, wanted) => (shard, read_entries(&running.log, shard, &wanted)),
                Event::Order(shard, order) => (shard, order),
            };
            running.cells[shard.0 as usize].order(order);
            running.log.wake_shards();
        })?;
        Ok(SnapshotThreads {
            demands,
            maker: Mutex::new(Some(maker)),
            transfers,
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

    /// Takes what is about snapshots; what others should hear as well, or alone, is given back.
    pub(crate) fn hear(&self, news: News) -> Option<News> {
        match news {
            News::SnapshotWanted(shard) => self.demands.add(shard),
            News::SnapshotNeeded { shard, wanted } => self.transfers.want(shard, wanted),
            News::EntriesWanted { shard, wanted } => self.transfers.read(shard, wanted),
            News::Fetch { from, bytes } => self.transfers.fetch(from, bytes),
            News::Chunk { from, bytes } => self.transfers.chunk(from, bytes),
            News::Destroyed { shard, replica } => self.transfers.destroyed(shard, replica),
            News::Lost(node) => {
                self.transfers.lost(node);
                return Some(news);
            }
            News::Greeted(ref peer) => {
                self.transfers.greeted(peer.node_id);
                return Some(news);
            }
            other => return Some(other),
        }
        None
    }

    /// Ends the threads; what is under way is given up.
    pub(crate) fn stop(&self) {
        self.demands.stop();
        self.transfers.stop();
        let thread = lock(&self.maker).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            error!("the snapshot thread panicked");
        }
    }
}

struct Worker {
    running: Arc<Running>,
    snapshots: Arc<Snapshots<RealDisk>>,
    policy: SnapshotPolicy,
    demands: Arc<Demands>,
}

enum Failure {
    Snapshot(SnapshotError),
    Log(WalError),
    /// The replica is gone, or its state was replaced.
    Void,
    Stopped,
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        Failure::Snapshot(error)
    }
}

impl Worker {
    fn run(mut self) {
        self.reserve();
        let mut wait = LOOK_EVERY;
        // What failed and is wanted still.
        let mut again = BTreeSet::new();
        // Made a moment ago for the sake of the log.
        let mut made = None;
        while let Some(mut wanted) = self.demands.wait(wait) {
            wait = LOOK_EVERY;
            let before = made.take();
            if wanted.is_empty()
                && let Some(shard) = self.due()
                // That the log may be cut it is yet to write.
                && before != Some(shard)
            {
                wanted.insert(shard);
                // Then what another shard needs may stand at its beginning.
                (wait, made) = (NEXT_LOOK, Some(shard));
            }
            wanted.append(&mut again);
            let mut waiters = std::mem::take(&mut lock(&self.demands.state).waiters);
            for &shard in &wanted {
                waiters.entry(shard).or_default();
            }
            for (shard, waiters) in waiters {
                let reusable = (!wanted.contains(&shard)).then(|| self.current(shard));
                let outcome = reusable.flatten().map_or_else(|| self.make(shard), Ok);
                let outcome = outcome.map_err(|failure| self.handle(shard, failure));
                self.running.note_snapshot(shard, &outcome);
                match outcome {
                    Ok(_) | Err(SnapshotFailure::NoReplica) => {}
                    Err(SnapshotFailure::Stopping) => return self.demands.stop(),
                    Err(SnapshotFailure::Disk(_)) => {
                        again.insert(shard);
                        wait = PAUSE;
                    }
                }
                for waiter in waiters {
                    // The caller may have gone.
                    drop(waiter.send(outcome.clone().and_then(|id| self.open(id))));
                }
            }
        }
    }

    /// Deals with a failure, and returns what callers are told of it.
    fn handle(&self, shard: ShardId, failure: Failure) -> SnapshotFailure {
        let log = &self.running.log;
        match failure {
            Failure::Void => SnapshotFailure::NoReplica,
            Failure::Stopped => SnapshotFailure::Stopping,
            Failure::Log(failure) => {
                log.fail(&failure);
                SnapshotFailure::Stopping
            }
            Failure::Snapshot(error) => {
                if matches!(error, SnapshotError::NoRoom { .. })
                    && let Err(failure) = log.with_wal(|wal| wal.give_room())
                {
                    return self.handle(shard, Failure::Log(failure));
                }
                warn!(shard = shard.0, %error, "the snapshot failed; trying again later");
                SnapshotFailure::Disk(error.to_string())
            }
        }
    }

    fn open(&self, id: SnapshotId) -> Result<DurableSnapshot, SnapshotFailure> {
        match self.snapshots.read(id) {
            Ok(reader) => Ok(DurableSnapshot { id, reader }),
            Err(error) => Err(SnapshotFailure::Disk(error.to_string())),
        }
    }

    /// The snapshot of the replica's present state, if its file is there and intact.
    fn current(&self, shard: ShardId) -> Option<SnapshotId> {
        let id = self.running.cells[shard.0 as usize].between_turns(|replica, _| {
            let SnapshotMeta { term, index, .. } = replica?.snapshot_meta()?;
            let replica = replica?.replica();
            Some(SnapshotId {
                shard,
                replica,
                term,
                index,
            })
        });
        self.running.log.wake_shards();
        let mut reader = self.snapshots.read(id?).ok()?;
        while reader.next_chunk().ok()?.is_some() {}
        id
    }

    /// The shard of which the policy wants a snapshot.
    fn due(&self) -> Option<ShardId> {
        let Running { log, cells, .. } = &*self.running;
        let has_outgrown = |shard: &ShardId| {
            let cell = &cells[shard.0 as usize];
            let has_outgrown = cell.between_turns(|shard, _| {
                let has_outgrown = shard.is_some_and(Shard::has_outgrown_snapshot);
                if !has_outgrown {
                    // The replica was removed, or has caught up by snapshot.
                    cell.reset_replay_cost();
                }
                has_outgrown
            });
            log.wake_shards();
            has_outgrown
        };
        let pin = log.with_wal(|wal| wal.pinned());
        let by_size = self.policy.due_by_size(pin, log.is_full());
        by_size.filter(has_outgrown).or_else(|| {
            SnapshotPolicy::due_by_replay(cells.iter().map(Cell::replay_cost)).filter(has_outgrown)
        })
    }

    /// The log is to leave room for the next snapshot of any shard.
    fn reserve(&self) {
        let bytes = self.policy.reserve_bytes();
        self.running.log.with_wal(|wal| wal.leave_free(bytes));
    }

    fn make(&mut self, shard: ShardId) -> Result<SnapshotId, Failure> {
        let started = Instant::now();
        let running = Arc::clone(&self.running);
        let cell = &running.cells[shard.0 as usize];
        let begun = cell.between_turns(|shard, keyspace| {
            // A snapshot that fails is retried whatever the cost.
            cell.reset_replay_cost();
            // One that was never filled has nothing to tell.
            let shard = shard.filter(|shard| shard.applied() > 0)?;
            Making::begin(shard, keyspace)
        });
        running.log.wake_shards();
        let making = begun.ok_or(Failure::Void)?;
        let id = making.id();
        let (meta, bytes) = self.write(cell, making)?;
        self.mark(cell, id, meta, bytes)?;
        self.snapshots.remove_older(id)?;
        self.policy.note_snapshot(shard, bytes);
        self.reserve();
        info!(
            shard = shard.0,
            index = id.index,
            bytes,
            millis = started.elapsed().as_millis() as u64,
            "made a snapshot"
        );
        Ok(id)
    }

    /// Takes and writes all of it.
    fn write(
        &self,
        cell: &Cell,
        mut making: Making<RealDisk>,
    ) -> Result<(SnapshotMeta, u64), Failure> {
        let failure = loop {
            if self.demands.is_stopping() {
                break Failure::Stopped;
            }
            let began = Instant::now();
            let step = cell.with_keyspace(&self.running.log, |keyspace| {
                let extra = began.elapsed().as_micros() / WAIT_PER_STEP.as_micros();
                let mut steps = (0..=extra.min(EXTRA_STEPS)).map(|_| making.step(keyspace));
                steps.find(|step| *step != Step::More).unwrap_or(Step::More)
            });
            if step == Step::Void {
                break Failure::Void;
            }
            if let Err(error) = making.write(&self.snapshots) {
                break error.into();
            }
            if step == Step::Complete {
                return Ok(making.finish()?);
            }
            // The lock is not handed over to who waits for it; a pause lets the cores go first, and
            // leaves them half of the time at least.
            std::thread::sleep(began.elapsed().min(PAUSE_MOST));
        };
        let abandoned =
            cell.with_keyspace(&self.running.log, |keyspace| making.abandon(Some(keyspace)));
        if let Err(error) = abandoned {
            warn!(%error, "cannot remove an unfinished snapshot");
        }
        Err(failure)
    }

    /// Lets the log and the replica know of it, if that is still there: a word about a replica after the
    /// log was told to forget it would never be forgotten.
    fn mark(
        &self,
        cell: &Cell,
        id: SnapshotId,
        meta: SnapshotMeta,
        bytes: u64,
    ) -> Result<(), Failure> {
        let SnapshotId {
            shard,
            replica,
            term,
            index,
        } = id;
        let log = &self.running.log;
        let mut records = Vec::new();
        let marker = Record {
            shard,
            replica,
            body: Body::Snapshot { term, index },
        };
        marker.encode(&mut records);
        let appended = cell.between_turns(|shard, _| {
            let shard = shard.filter(|shard| shard.replica() == replica)?;
            // Nor is it of use if a newer one has come, and is on its way into the keyspace.
            shard.snapshot_meta()?;
            Some(log.append(&mut records))
        });
        log.flush();
        log.wake_shards();
        let Some(appended) = appended else {
            self.snapshots.remove(id)?;
            return Err(Failure::Void);
        };
        match appended {
            // What the replica is told now lets the log be cut, so that there is room again.
            Ok(_) | Err(WalError::NoRoom { .. }) => {}
            Err(failure) => return Err(Failure::Log(failure)),
        }
        cell.order(Order::SnapshotMade {
            replica,
            meta,
            bytes,
        });
        log.wake_shards();
        Ok(())
    }
}

/// Reads entries back for followers that need them.
fn read_entries(log: &LogWriter, shard: ShardId, wanted: &WantedEntries) -> Order {
    let replica = wanted.replica;
    let read = || match log.with_wal(|wal| wal.entries(shard, replica, wanted.first)) {
        Some(reader) => reader.read(wanted.bytes, |index| wanted.term(index)),
        None => Ok(Vec::new()),
    };
    let entries = match read() {
        Ok(entries) if !entries.is_empty() => Ok(entries),
        // A full log may have moved them meanwhile.
        _ => read(),
    };
    let entries = entries.unwrap_or_else(|error| {
        warn!(shard = shard.0, %error, "cannot read log entries for a follower; sending a snapshot instead");
        Vec::new()
    });
    Order::EntriesRead { replica, entries }
}

/// The lock guards plain data that is whole between any two statements.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
