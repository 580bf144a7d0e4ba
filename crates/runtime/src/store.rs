//! The state that all threads of a node share: its shards, once it has some, and the queues that lead to them.
//!
//! A *core* is a thread that serves clients and runs turns. A *turn* is one batch of a shard's work: step Raft, propose, apply, reply. A
//! *job* is a slow read or write, which runs on the shard's worker thread. A job that applies a log entry is a *long apply*, during which
//! the keyspace cannot be read.

pub(crate) mod cells;
pub(crate) mod directory;
pub(crate) mod settings;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use base::{Clock, NodeId, ShardId};
use cluster_map::{ReplicaStatus, SHARDS_MAX};
use coordinator::calls::Endpoint;
use coordinator::key_counts::{KeyCount, KeyCounts};
use node::transfer::Settings;
use node::{Order, Outputs, ReadView, TurnConfig};

use crate::Fsync;
use crate::cell::readers::Readers;
use crate::cell::shared_keyspace::{KeyspaceGuard, KeyspaceMetrics};
use crate::cell::worker;
use crate::cell::{Cell, ShardStatus, Taken};
use crate::clock::SystemClock;
use crate::core::mailbox::{Mailbox, Message};
use crate::host::calls::{Answerer, StoreLink};
use crate::host::capture::OpenFiles;
use crate::log::{LogWriter, Woken};
use crate::notices::Notices;
use crate::snapshots::SnapshotThreads;
use crate::snapshots::saves::Saves;
use crate::startup::crashes::Crashes;
use crate::store::cells::Cells;
use crate::traffic::Traffic;

/// The configuration of a [`Store`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The threads that serve clients, each with a [`Core`](crate::Core); at least 1.
    pub cores: usize,
    /// When the log is synced.
    pub fsync: Fsync,
    /// The size of a log segment.
    pub segment_size_bytes: u64,
    /// A snapshot is taken when the log has grown by this much. With `None`, the threshold depends on the size of the data.
    pub snapshot_every_bytes: Option<u64>,
    /// The id of this node.
    pub node: NodeId,
    /// The interval between a leader's heartbeats. [`Store::tick`] is called twice as often.
    pub heartbeat: Duration,
    /// The election timeout: the minimum time without a leader before an election.
    pub election: Duration,
    /// How long a request waits for a leader, while it is certain that no leader has accepted it.
    pub patience: Duration,
    /// Whether leaders may read under a lease; otherwise a majority confirms each read.
    pub lease: bool,
    /// The limit on the size of the requests that wait for a leader on another node or for its response, over all shards. The same limit
    /// applies separately to the requests that other nodes have forwarded here.
    pub forward_limit_bytes: usize,
    /// How much of their logs the leaders may keep for replicas that catch up by snapshot, over all shards. Each shard gets at least 1
    /// MiB.
    pub catch_up_bytes: usize,
    /// The settings for sending and receiving snapshots.
    pub transfer: Settings,
    /// Whether and how values go to disk. The store sets the seed and the memory limit itself.
    pub tiering: node::tiering::Settings,
    /// The seed of all RNGs on this node. The caller draws it at random.
    pub random_seed: u64,
}

/// A node's shards and the cores that serve them.
pub struct Store {
    config: Config,
    clock: SystemClock,
    /// One for each core, and the last for the [side core](crate::Core::side).
    mailboxes: Vec<Mailbox>,
    readers: Arc<Readers>,
    /// The number of cores, counted from the first, that serve clients. They are awake anyway, so they also run the turns.
    active_cores: AtomicUsize,
    is_stopping: AtomicBool,
    running: OnceLock<Arc<Running>>,
    pub(crate) traffic: Traffic,
    /// The calls to and from other nodes.
    pub calls: Arc<Endpoint>,
    /// The memory that the process has left below its limit.
    pub spare: base::spare::Spare,
    pub(crate) system_memory: std::sync::Mutex<crate::SystemMemory>,
    /// Background defragmentation.
    pub defrag: crate::Defragmenter,
    pub(crate) purged_threads:
        std::sync::Mutex<Vec<std::sync::mpsc::Sender<crate::memory::purge::Purge>>>,
    /// Returns the number of keyspace hits of reads that ran on their connection's own thread. The server's front end sets it.
    pub local_hits: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    pub(crate) answerer: OnceLock<Answerer>,
    pub(crate) files: OpenFiles,
    /// The data directory, once it has been opened.
    pub(crate) directory: OnceLock<std::path::PathBuf>,
    pub(crate) archive: OnceLock<crate::host::archive::Archive>,
    pub(crate) notices: Notices,
    pub(crate) contenders: coordinator::Contenders,
    pub(crate) known: Arc<node::KnownSettings>,
    /// The reason why there are no shards yet, for error replies.
    forming: RwLock<String>,
}

/// The parts of a store that exist once the node holds data.
pub(crate) struct Running {
    /// One for each shard of the cluster, whether there is a replica of it here or not.
    pub(crate) cells: Cells,
    pub(crate) crashes: Arc<Crashes>,
    pub(crate) hash_seed: u64,
    pub(crate) log: Arc<LogWriter>,
    pub(crate) memory: Arc<node::NodeMemory>,
    pub(crate) tiering: Arc<node::tiering::Tiering<wal::RealDisk>>,
    pub(crate) saves: Saves,
    pub(crate) monitor: node::ProcessMonitor,
    pub(crate) jobs: crate::memory::job_gate::SharedJobGate,
}

/// A read lock on a shard's keyspace. Writes wait while it is held, so hold it only briefly, and never across an `.await`.
pub type ReadGuard<'s> = ReadView<'s, KeyspaceGuard<'s>, SystemClock>;

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Creates a store without shards, for a node that has not joined a cluster yet.
    ///
    /// # Panics
    /// If `config.cores` is 0.
    pub fn new(config: Config) -> Arc<Store> {
        assert!(config.cores > 0, "a store needs a core");
        Arc::new_cyclic(|store| Store {
            calls: Endpoint::new(config.node, SystemClock.now(), StoreLink(store.clone())),
            readers: Store::readers(store.clone()),
            active_cores: AtomicUsize::new(1),
            is_stopping: AtomicBool::new(false),
            mailboxes: (0..=config.cores).map(|_| Mailbox::default()).collect(),
            system_memory: crate::SystemMemory::detect(config.cores).into(),
            config,
            clock: SystemClock,
            running: OnceLock::new(),
            traffic: Traffic::default(),
            spare: base::spare::Spare::probing(|| crate::memory::resident_bytes() as usize),
            defrag: crate::Defragmenter::default(),
            purged_threads: std::sync::Mutex::default(),
            local_hits: OnceLock::new(),
            answerer: OnceLock::new(),
            contenders: coordinator::Contenders::default(),
            files: OpenFiles::default(),
            directory: OnceLock::new(),
            archive: OnceLock::new(),
            notices: Notices::default(),
            known: Arc::default(),
            forming: RwLock::new("the node is starting".into()),
        })
    }

    fn readers(store: Weak<Store>) -> Arc<Readers> {
        Readers::new(move |shard| {
            if let Some(store) = store.upgrade() {
                store.cell(shard).note_work();
                store.post_turn(shard);
            }
        })
    }

    /// The number of cores.
    pub fn cores(&self) -> usize {
        self.config.cores
    }

    /// Sets the number of cores, counted from the first, that serve clients and run turns.
    ///
    /// # Panics
    /// If `active` is 0 or exceeds the number of cores.
    pub fn set_active_cores(&self, active: usize) {
        assert!(
            (1..=self.cores()).contains(&active),
            "of {} cores, {active} cannot serve",
            self.cores()
        );
        self.active_cores.store(active, Ordering::Relaxed);
    }

    /// When the log is synced.
    pub fn fsync(&self) -> Fsync {
        self.config.fsync
    }

    /// The configuration that the store was created with.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The number of shards that requests can go to. It is 0 until the node holds data and the cluster has a
    /// [format that this version serves](base::Format::OLDEST_SERVED). Front ends refuse their clients meanwhile, with [`Store::why_not`].
    #[inline]
    pub fn shards(&self) -> usize {
        match self.known.is_format_served() {
            true => self.running_shards(),
            false => 0,
        }
    }

    /// The number of shards of the cluster, in any format; 0 until the node holds data.
    #[inline]
    pub(crate) fn running_shards(&self) -> usize {
        self.running().map_or(0, |_| self.known.shards() as usize)
    }

    /// The status of each shard.
    pub fn statuses(&self) -> Vec<ShardStatus> {
        self.cells().map(Cell::status).collect()
    }

    /// Whether writes are refused because the disk has no space for the log.
    pub fn is_disk_full(&self) -> bool {
        self.running().is_some_and(|running| running.log.is_full())
    }

    /// Sets the reason why there are no shards yet, for error replies.
    pub fn set_forming(&self, reason: String) {
        *self.forming.write().unwrap_or_else(PoisonError::into_inner) = reason;
    }

    /// The reason why data commands cannot be served, for an error reply.
    pub fn why_not(&self) -> String {
        match self.shards() {
            0 => self
                .forming
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .clone(),
            _ => "the shard has no reachable leader; try again".into(),
        }
    }

    /// Waits until every shard has a leader that serves requests, on any node. Returns at once while there are no shards.
    pub async fn serving(&self) {
        for cell in self.cells() {
            cell.serving().await;
        }
    }

    /// Locks a shard's keyspace for reading, if reads of it are linearizable now. Their results may be used only if
    /// [`ReadView::still_valid`] is true afterwards.
    ///
    /// Returns `None` if this node does not lead the shard or holds no lease, and during a long apply. The read must then go through
    /// [`Core::submit`](crate::Core::submit).
    pub fn read(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        cell.lease.read(cell.keyspace.read()?, self.clock)
    }

    /// Whether this node leads the shard. A majority must have responded recently, so that the answer is correct even after a pause of
    /// the process.
    pub fn leads(&self, shard: usize) -> bool {
        let cell = self.running().and_then(|running| running.cells.get(shard));
        cell.is_some_and(|cell| cell.promise.holds(&self.clock))
    }

    /// Locks the keyspace of this node's replica, for clients that accept stale data. Returns `None` without a usable replica, and during
    /// a long apply.
    pub fn read_stale(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        let status = cell.status();
        let has_data = status.applied > 0 && !status.quarantined;
        self.read_for_status(shard).filter(|_| has_data)
    }

    /// Locks a shard's keyspace, whether or not it is current. This is for estimates, not for clients' reads. Returns `None` during a
    /// long apply, and while a received snapshot loads.
    pub fn read_for_status(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        let keyspace = cell.keyspace.read().filter(|it| !it.is_absent)?;
        Some(cell.lease.read_stale(keyspace, self.clock))
    }

    /// Whether the leaders of all shards answer requests with `BUSY` because a job has run too long, as far as this node knows.
    pub fn is_busy(&self) -> bool {
        self.shards() > 0 && self.cells().all(Cell::refuses_as_busy)
    }

    /// Whether some shard that this node leads answers requests with `BUSY`.
    pub fn leads_busy_shard(&self) -> bool {
        self.cells()
            .any(|cell| cell.refuses_as_busy() && cell.status().led)
    }

    /// The metrics of each shard's keyspace. During a long apply they are those at its start.
    pub fn keyspace_metrics(&self) -> impl Iterator<Item = KeyspaceMetrics> {
        self.cells().map(|cell| cell.keyspace.metrics())
    }

    /// The key counts of this node's replicas of the wanted shards.
    pub fn key_counts(&self, is_wanted: impl Fn(ShardId) -> bool) -> KeyCounts {
        let mut counts = KeyCounts::new();
        for (shard, cell) in (0..).map(ShardId).zip(self.cells()) {
            let status = cell.status();
            if !is_wanted(shard) || status.applied == 0 || status.quarantined {
                continue;
            }
            let metrics = cell.keyspace.metrics();
            if metrics.is_absent {
                continue;
            }
            let of_shard = counts.entry(shard).or_default();
            for db in metrics.keys.dbs().filter(|db| metrics.keys[*db] > 0) {
                let count = KeyCount {
                    keys: metrics.keys[db] as u64,
                    expiring: metrics.expiring[db] as u64,
                    average_ttl_millis: cell.keyspace.average_ttl_millis(db, self.clock.now()),
                    hashes_with_expiry: metrics.hashes_with_expiry[db] as u64,
                };
                of_shard.insert(db, count);
            }
        }
        counts
    }

    /// Advances the timers of all shards. A timer calls this twice per heartbeat interval.
    pub fn tick(&self) {
        self.mailbox(0).probe.answer();
        self.for_each_cell(Cell::tick);
    }

    /// Queues an [`Order`] for a shard. It is dropped if the node has no shards yet.
    pub fn order(&self, shard: ShardId, order: Order) {
        if let Some(cell) = self.cell_of(shard) {
            if let Order::Shards(shards) = order {
                cell.order(Order::CatchUpBytes(self.catch_up_bytes(shards)));
            }
            cell.order(order);
            self.post_turn(shard.0 as usize);
        }
    }

    /// The status of this node's replicas at the last tick.
    pub fn replica_statuses(&self) -> Vec<ReplicaStatus> {
        self.all_cells().filter_map(Cell::replica_status).collect()
    }

    /// Begins a shutdown: ends long scripts, transfers all of this node's leaderships, and waits for the transfers. It waits forever if a
    /// shard has other voters and none can take over.
    pub async fn hand_over(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.for_each_cell(|cell| cell.order(Order::HandOver));
        for cell in self.all_cells() {
            cell.handed_over().await;
        }
    }

    /// Syncs all acknowledged and pending records, and ends the threads of the log and of snapshots.
    pub fn stop(&self) {
        if self.all_cells().any(|cell| cell.keyspace.is_lent()) {
            // A job holds a keyspace, and no turn will run to take it back. The snapshot thread may wait for that keyspace forever, so it
            // cannot be joined. Close the keyspaces instead, which keeps that thread from appending to the log.
            self.all_cells().for_each(|cell| cell.keyspace.close());
        } else if let Some(threads) = self.traffic.snapshots() {
            threads.stop();
        }
        if let Some(running) = self.running.get() {
            running.log.stop();
            running.crashes.clear();
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn active_cores(&self) -> usize {
        self.active_cores.load(Ordering::Relaxed)
    }

    pub(crate) fn mailbox(&self, core: usize) -> &Mailbox {
        &self.mailboxes[core]
    }

    #[inline]
    pub(crate) fn cell(&self, shard: usize) -> &Cell {
        let cell = self.cell_of(ShardId(shard as u32));
        cell.expect("requests are queued at shards that may exist")
    }

    /// The shards of the cluster.
    pub(crate) fn cells(&self) -> impl Iterator<Item = &Cell> {
        (0..self.running_shards()).map(|shard| self.cell(shard))
    }

    /// The shards of the cluster, plus those that a resize has removed or is about to add.
    pub(crate) fn all_cells(&self) -> impl Iterator<Item = &Cell> {
        self.running().into_iter().flat_map(|it| it.cells.iter())
    }

    pub(crate) fn running(&self) -> Option<&Running> {
        self.running.get().map(|running| &**running)
    }

    /// Blocks until the shards have started.
    pub(crate) fn wait_running(&self) -> &Running {
        self.running.wait()
    }

    pub(crate) fn set_running(&self, running: Arc<Running>, threads: SnapshotThreads) {
        self.traffic.set_snapshots(threads);
        assert!(
            self.running.set(running).is_ok(),
            "a node is bootstrapped or recovered once"
        );
        self.order_notices();
        self.known.order_shards(&mut self.driver());
    }

    /// Schedules turns of the shards that `woken` selects. Each core is woken once, after all its messages are queued.
    pub(crate) fn wake(&self, woken: Woken) {
        let Some(running) = self.running() else {
            return;
        };
        // Pairs with the fence of a thread that has just run a turn. Either this thread sees which sync the shard awaits, or that thread
        // sees the new `durable`, so no wake-up is lost.
        fence(Ordering::SeqCst);
        let durable = running.log.durable();
        let active = self.active_cores();
        for (core, mailbox) in self.mailboxes[..active].iter().enumerate() {
            let cells = running.cells.iter().enumerate().skip(core).step_by(active);
            let due = cells.filter(|(_, cell)| woken == Woken::All || cell.awaits_log(durable));
            mailbox.post_all(due.map(|(shard, cell)| {
                cell.note_work();
                Message::Turn(shard)
            }));
        }
    }

    /// Wakes the log's threads to persist the records that turns have appended.
    pub(crate) fn flush_log(&self) {
        if let Some(running) = self.running() {
            running.log.flush();
        }
    }

    /// Calls `work` on each shard, and schedules a turn of it.
    pub(crate) fn for_each_cell(&self, work: impl Fn(&Cell)) {
        for (index, cell) in self.all_cells().enumerate() {
            work(cell);
            self.post_turn(index);
        }
    }

    /// Schedules a turn of the shard on its assigned core.
    pub(crate) fn post_turn(&self, shard: usize) {
        self.mailbox_of(shard).post(Message::Turn(shard));
    }

    /// The mailbox of the core that is assigned to a shard.
    pub(crate) fn mailbox_of(&self, shard: usize) -> &Mailbox {
        &self.mailboxes[shard % self.active_cores()]
    }

    /// The *cell* of a shard, which holds its queues and its state on this node. It is created on demand; `None` until this node has
    /// shards. The shard need not exist in the cluster, or in this node's map yet.
    #[inline]
    pub(crate) fn cell_of(&self, shard: ShardId) -> Option<&Cell> {
        let running = self.running()?;
        let cell = running.cells.get(shard.0 as usize);
        cell.or_else(|| self.add_cell(running, shard))
    }

    #[cold]
    fn add_cell<'r>(&self, running: &'r Running, shard: ShardId) -> Option<&'r Cell> {
        if shard.0 >= SHARDS_MAX {
            return None;
        }
        let count = self.known.shards().max(shard.0 + 1);
        let config = |shard| self.turn_config(shard, running.hash_seed, count);
        running.cells.grow(count, &running.memory, config);
        self.order_notices();
        self.known.order_shards(&mut self.driver());
        running.cells.get(shard.0 as usize)
    }

    /// Runs a turn of the shard, and carries out its outputs, except for the responses.
    pub(crate) fn turn(&self, shard: usize, out: &mut Outputs) -> Taken {
        let running = self
            .running
            .get()
            .expect("turns are taken with shards that exist");
        let cell = &running.cells[shard];
        cell.turn(
            &self.clock,
            &running.log,
            &self.notices,
            out,
            |out, dispatched| {
                if let Some(job) = out.job.take() {
                    worker::start(running, shard, job);
                }
                if let Some(task) = out.link_task.take() {
                    worker::link(running, shard, task);
                }
                if !out.fetches.is_empty() || !out.read_fetches.is_empty() {
                    self.readers.submit(shard, out);
                }
                running.tiering.note_memory(running.memory.used_bytes());
                self.hand_out_notices(cell.shard(), out);
                // Queue the deleted data for freeing before the responses are sent: after its response, a `FLUSHALL SYNC` waits for
                // everything that is queued by then.
                running.log.drop_elsewhere(&mut out.discarded);
                // Free the replicas' old states. If one was dropped to make space for a received snapshot, loading that snapshot waits for
                // this.
                running.log.drop_states_elsewhere(&mut out.replaced);
                node::dispatch::outputs(&mut self.driver(), cell.shard(), out, dispatched);
            },
        )
    }

    /// The configuration for the turns of one shard on this node.
    pub(crate) fn turn_config(&self, shard: ShardId, hash_seed: u64, shards: u32) -> TurnConfig {
        let config = &self.config;
        TurnConfig {
            shard,
            node: config.node,
            request_timeout: config.patience,
            heartbeat: config.heartbeat,
            election: config.election,
            lease: config.lease,
            hash_seed,
            format: self.format(),
            short_read_bytes: engine::SHORT_BYTES,
            apply_allowance: engine::SHORT_BYTES,
            slice_steps: engine::watch::SLICE_STEPS,
            task_backlog: keyspace::indexes::TASK_BACKLOG,
            forward_limit_bytes: config.forward_limit_bytes,
            catch_up_bytes: self.catch_up_bytes(shards),
        }
    }

    /// One shard's part of [`Config::catch_up_bytes`].
    fn catch_up_bytes(&self, shards: u32) -> usize {
        (self.config.catch_up_bytes / shards as usize).max(1 << 20)
    }
}
