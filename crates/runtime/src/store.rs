//! What all threads of a node share: its shards, once it has some, and the way to them.

pub(crate) mod cells;
pub(crate) mod directory;
pub(crate) mod settings;

use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use base::{Clock, NodeId, ShardId};
use coordinator::calls::Endpoint;
use coordinator::key_counts::{KeyCount, KeyCounts};
use meta::{ReplicaStatus, SHARDS_MAX};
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

/// What a store is told when it is made.
#[derive(Clone, Debug)]
pub struct Config {
    /// The threads that serve clients, each with a [`Core`](crate::Core); at least 1.
    pub cores: usize,
    /// When the log is synced.
    pub fsync: Fsync,
    /// The size of a log segment.
    pub segment_size_bytes: u64,
    /// A snapshot is made when the log has grown by so much; `None` lets the size of the data decide.
    pub snapshot_every_bytes: Option<u64>,
    /// The node that this is.
    pub node: NodeId,
    /// How often a leader is heard from. [`Store::tick`] is called twice as often.
    pub heartbeat: Duration,
    /// The least time without a leader after which another is elected.
    pub election: Duration,
    /// So long a request waits for a leader, as long as it is certain that it was not taken.
    pub patience: Duration,
    /// Whether leaders may read under a lease; otherwise a majority confirms each read.
    pub lease: bool,
    /// Requests that wait for a leader on another node, or for its answer, may take so many bytes, all shards together,
    /// and those that other nodes have here as many again.
    pub forward_limit_bytes: usize,
    /// What leaders may keep of their logs in memory for replicas that are being filled by snapshots, all shards
    /// together; at least 1 MiB for each.
    pub catch_up_bytes: usize,
    /// How snapshots travel.
    pub transfer: Settings,
    /// Whether and how values go to disk. The store sets the seed and the memory limit itself.
    pub tiering: node::tiering::Settings,
    /// Drawn at random; all chance on this node comes from it.
    pub random_seed: u64,
}

/// A node's shards and the cores that serve them.
pub struct Store {
    config: Config,
    clock: SystemClock,
    mailboxes: Vec<Mailbox>,
    readers: Arc<Readers>,
    /// The first so many cores are awake anyway and take the turns.
    active_cores: AtomicUsize,
    running: OnceLock<Arc<Running>>,
    pub(crate) traffic: Traffic,
    /// The calls to and from other nodes.
    pub calls: Arc<Endpoint>,
    /// The memory that the process has left.
    pub spare: base::spare::Spare,
    /// Background defragmentation.
    pub defrag: crate::Defragmenter,
    pub(crate) purged_threads:
        std::sync::Mutex<Vec<std::sync::mpsc::Sender<crate::memory::purge::Purge>>>,
    /// Counts the keys that reads have found on the threads of their connections. The front end sets it.
    pub local_hits: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    pub(crate) answerer: OnceLock<Answerer>,
    pub(crate) files: OpenFiles,
    /// The data directory, once it has been opened.
    pub(crate) directory: OnceLock<std::path::PathBuf>,
    pub(crate) archive: OnceLock<crate::host::archive::Archive>,
    pub(crate) notices: Notices,
    pub(crate) contenders: coordinator::Contenders,
    pub(crate) known: Arc<node::KnownSettings>,
    /// Why there are no shards yet, for clients.
    forming: RwLock<String>,
}

/// What exists from the moment on that the node holds data.
pub(crate) struct Running {
    /// One for each shard of the cluster, whether there is a replica of it here or not.
    pub(crate) cells: Cells,
    pub(crate) crashes: Arc<Crashes>,
    pub(crate) hash_seed: u64,
    pub(crate) log: Arc<LogWriter>,
    pub(crate) memory: Arc<node::NodeMemory>,
    pub(crate) tiering: Arc<node::tiering::Tiering<wal::RealDisk>>,
    pub(crate) saves: Saves,
    pub(crate) monitor: crate::memory::Monitor,
    pub(crate) jobs: crate::memory::job_gate::JobGate,
}

/// A shard's keyspace as it is right now, for reads. Writes wait while it is held, so it must be
/// short and never across an `.await`.
pub type ReadGuard<'s> = ReadView<'s, KeyspaceGuard<'s>, SystemClock>;

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// A store without shards: the node has not joined a cluster.
    ///
    /// # Panics
    /// If `config.cores` is 0.
    pub fn new(config: Config) -> Arc<Store> {
        assert!(config.cores > 0, "a store needs a core");
        Arc::new_cyclic(|store| Store {
            calls: Endpoint::new(config.node, SystemClock.now(), StoreLink(store.clone())),
            readers: Store::readers(store.clone()),
            active_cores: AtomicUsize::new(1),
            mailboxes: (0..config.cores).map(|_| Mailbox::default()).collect(),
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
        self.mailboxes.len()
    }

    /// The first so many cores serve clients now, and look after the shards.
    ///
    /// # Panics
    /// If there are not so many, or if it is 0.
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

    /// The settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The number of shards of the cluster; 0 until the node holds data.
    #[inline]
    pub fn shards(&self) -> usize {
        self.running().map_or(0, |_| self.known.shards() as usize)
    }

    /// How each shard stands.
    pub fn statuses(&self) -> Vec<ShardStatus> {
        self.cells().map(Cell::status).collect()
    }

    /// Whether writes are refused because the log has no room.
    pub fn is_disk_full(&self) -> bool {
        self.running().is_some_and(|running| running.log.is_full())
    }

    /// Says why there are no shards yet, for clients to read.
    pub fn set_forming(&self, reason: String) {
        *self.forming.write().unwrap_or_else(PoisonError::into_inner) = reason;
    }

    /// Why commands on data cannot be served.
    pub fn why_not(&self) -> String {
        match self.running() {
            None => self
                .forming
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .clone(),
            Some(_) => "the shard has no reachable leader; try again".into(),
        }
    }

    /// Waits until every shard has a leader that serves, here or elsewhere. Returns at once while there
    /// are no shards.
    pub async fn serving(&self) {
        for cell in self.cells() {
            cell.serving().await;
        }
    }

    /// The keyspace of a shard for reading, if its reads are linearizable now. What they give may be shown
    /// if [`ReadView::still_valid`] says so after them. `None` where this node does not lead the shard
    /// or may not read without asking, and during a long apply: [`Core::submit`](crate::Core::submit) takes reads too.
    pub fn read(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        cell.lease.read(cell.keyspace.read()?, self.clock)
    }

    /// Whether this node leads the shard. A majority must have answered it recently, so that a pause of the process cannot mislead it.
    pub fn leads(&self, shard: usize) -> bool {
        let cell = self.running().and_then(|running| running.cells.get(shard));
        cell.is_some_and(|cell| cell.promise.holds(&self.clock))
    }

    /// The keyspace of a shard as the replica here has it, for clients that take what may be old. `None`
    /// without a replica that has something, and during a long apply.
    pub fn read_stale(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        let status = cell.status();
        let has_data = status.applied > 0 && !status.quarantined;
        self.read_for_status(shard).filter(|_| has_data)
    }

    /// The keyspace of a shard, whether it is up to date or not: for estimates, not for clients' reads. `None` during a
    /// long apply, and while a received snapshot loads.
    pub fn read_for_status(&self, shard: usize) -> Option<ReadGuard<'_>> {
        let cell = self.running()?.cells.get(shard)?;
        let keyspace = cell.keyspace.read().filter(|it| !it.is_absent)?;
        Some(cell.lease.read_stale(keyspace, self.clock))
    }

    /// Whether the leaders of all shards answer requests with `BUSY`, as far as this node knows.
    pub fn is_busy(&self) -> bool {
        self.shards() > 0 && self.cells().all(Cell::refuses_as_busy)
    }

    /// Whether a shard that is led here does.
    pub fn leads_busy_shard(&self) -> bool {
        self.cells()
            .any(|cell| cell.refuses_as_busy() && cell.status().led)
    }

    /// The metrics of each shard's keyspace. During a long apply they are those at its start.
    pub fn keyspace_metrics(&self) -> impl Iterator<Item = KeyspaceMetrics> {
        self.cells().map(|cell| cell.keyspace.metrics())
    }

    /// The keys in this node's replicas of the wanted shards.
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

    /// Half a heartbeat has passed. Called by a timer.
    pub fn tick(&self) {
        self.mailbox(0).probe.answer();
        self.for_each_cell(Cell::tick);
    }

    /// Something is wanted of a shard. It is lost on a node that has no shards yet.
    pub fn order(&self, shard: ShardId, order: Order) {
        if let Some(cell) = self.cell_of(shard) {
            if let Order::Shards(shards) = order {
                cell.order(Order::CatchUpBytes(self.catch_up_bytes(shards)));
            }
            cell.order(order);
            self.post_turn(shard.0 as usize);
        }
    }

    /// How the replicas here stood at the last tick.
    pub fn replica_statuses(&self) -> Vec<ReplicaStatus> {
        self.all_cells().filter_map(Cell::replica_status).collect()
    }

    /// Has others take over what this node leads, and waits until they have. Where nobody can, that is for
    /// ever.
    pub async fn hand_over(&self) {
        self.for_each_cell(|cell| cell.order(Order::HandOver));
        for cell in self.all_cells() {
            cell.handed_over().await;
        }
    }

    /// Ends the log's threads, after all that was acknowledged, and what is pending, is synced.
    pub fn stop(&self) {
        if self.all_cells().any(|cell| cell.keyspace.is_lent()) {
            // No turn will end that job, so the snapshot thread may wait for ever and cannot be joined. Without
            // keyspaces it appends nothing more to the log.
            self.all_cells().for_each(|cell| cell.keyspace.close());
        } else if let Some(threads) = self.traffic.snapshots() {
            threads.stop();
        }
        if let Some(running) = self.running.get() {
            running.log.stop();
            running.crashes.clear();
        }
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
        (0..self.shards()).map(|shard| self.cell(shard))
    }

    /// The same, with those that a resize has removed or is about to add.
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

    /// Has shards take a turn. Each core is woken once, when all that it is to do is there.
    pub(crate) fn wake(&self, woken: Woken) {
        let Some(running) = self.running() else {
            return;
        };
        // See `Cell::awaits_log`.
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

    /// What turns have handed to the log is made durable.
    pub(crate) fn flush_log(&self) {
        if let Some(running) = self.running() {
            running.log.flush();
        }
    }

    /// Does something to each shard, and has it take a turn.
    pub(crate) fn for_each_cell(&self, work: impl Fn(&Cell)) {
        for (index, cell) in self.all_cells().enumerate() {
            work(cell);
            self.post_turn(index);
        }
    }

    /// The core that looks after the shard takes a turn of it.
    pub(crate) fn post_turn(&self, shard: usize) {
        self.mailbox_of(shard).post(Message::Turn(shard));
    }

    /// That of the core that looks after a shard.
    pub(crate) fn mailbox_of(&self, shard: usize) -> &Mailbox {
        &self.mailboxes[shard % self.active_cores()]
    }

    /// The shard, once this node has its shards. The cluster may lack it, or this node the map that adds it.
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

    /// Takes a turn of the shard and does what it wants done, but for the responses.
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
            |out, told| {
                if let Some(job) = out.job.take() {
                    worker::start(running, shard, job);
                }
                if !out.fetches.is_empty() || !out.read_fetches.is_empty() {
                    self.readers.submit(shard, out);
                }
                running.tiering.note_memory(running.memory.used_bytes());
                self.hand_out_notices(cell.shard(), out);
                // Before the responses: a client that has flushed waits for this.
                running.log.drop_elsewhere(&mut out.discarded);
                // The load of a snapshot waits for this.
                running.log.drop_states_elsewhere(&mut out.replaced);
                node::dispatch::outputs(&mut self.driver(), cell.shard(), out, told);
            },
        )
    }

    /// What the turn of a shard of this node is told.
    pub(crate) fn turn_config(&self, shard: ShardId, hash_seed: u64, shards: u32) -> TurnConfig {
        let config = &self.config;
        TurnConfig {
            shard,
            node: config.node,
            patience: config.patience,
            heartbeat: config.heartbeat,
            election: config.election,
            lease: config.lease,
            hash_seed,
            format: self.format(),
            short_read_bytes: commands::SHORT_BYTES,
            apply_allowance: commands::SHORT_BYTES,
            slice_steps: commands::watch::SLICE_STEPS,
            forward_limit_bytes: config.forward_limit_bytes,
            catch_up_bytes: self.catch_up_bytes(shards),
        }
    }

    /// The share of one of so many shards.
    fn catch_up_bytes(&self, shards: u32) -> usize {
        (self.config.catch_up_bytes / shards as usize).max(1 << 20)
    }
}
