//! Implements the traits through which the `coordinator` crate uses its node, for a [`Core`].

pub(crate) mod archive;
pub(crate) mod calls;
pub(crate) mod capture;
pub(crate) mod resize;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{Clock, ClusterId, Format, Moment, NodeId, ShardId, SlotMap};
use coordinator::calls::Endpoint;
use coordinator::libraries::Repair;
use coordinator::read_index::{ReadHost, ReadIndexes};
use coordinator::{
    Batch, Batcher, Event, Freshness, Host, NodeHost, Recovery, Replicas, Timers, TransactionHost,
};
use keyspace::{Settings, ShardState};
use node::{EraseError, EraseStep, Eraser, Fsync, Order, Position, SnapshotFailure};
use shard::{Commands, Response, TermReport};

use crate::cell::shared_keyspace::KeyspaceGuard;
use crate::metrics::{self, LockWait};
use crate::{Core, ReadGuard, Store, SystemClock};

impl Store {
    /// Locks this node's replica of the shard for reading. Returns `None` if it cannot give the `freshness` guarantee right now.
    #[inline]
    fn view(&self, shard: ShardId, freshness: Freshness) -> Option<ReadGuard<'_>> {
        let shard = shard.0 as usize;
        match freshness {
            Freshness::Linearizable => self.read(shard),
            Freshness::Stale => self.read_stale(shard),
            Freshness::Estimate => self.read_for_status(shard),
        }
    }
}

impl Replicas for Core {
    type Guard<'r> = KeyspaceGuard<'r>;
    type Clock = SystemClock;

    #[inline]
    fn shards(&self) -> u32 {
        self.store().shards() as u32
    }

    #[inline(always)]
    fn slot_map(&self) -> Rc<SlotMap> {
        let (known, mut copy) = (&self.store().known.slots, self.slots.borrow_mut());
        let version = known.version();
        if copy.0 != version {
            *copy = (version, Rc::new(known.get()));
        }
        Rc::clone(&copy.1)
    }

    fn unavailable(&self) -> String {
        self.store().why_not()
    }

    fn format(&self) -> Format {
        self.store().format()
    }

    fn leads(&self, shard: ShardId) -> bool {
        self.store().cell(shard.0 as usize).status().led
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.store().cell(shard.0 as usize).status().leader
    }

    fn is_busy(&self, shard: ShardId) -> bool {
        self.store().cell(shard.0 as usize).refuses_as_busy()
    }

    fn has_job(&self, shard: ShardId) -> bool {
        let cell = self.store().cell(shard.0 as usize);
        cell.has_job.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn has_peers(&self) -> bool {
        self.store().calls.has_peers()
    }

    #[inline]
    fn read(&self, shard: ShardId, freshness: Freshness) -> Option<ReadGuard<'_>> {
        self.store().view(shard, freshness)
    }

    #[inline]
    fn random(&self) -> u64 {
        self.rng.borrow_mut().draw()
    }
}

impl Timers for Core {
    fn monotonic(&self) -> Duration {
        SystemClock.monotonic()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

impl Host for Core {
    fn is_stopping(&self) -> bool {
        self.store().is_stopping()
    }

    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response> {
        Core::submit(self, shard.0 as usize, commands)
    }

    fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        timeout: impl Future<Output = ()>,
    ) -> impl Future<Output = Response> {
        Core::wait(self, shard.0 as usize, commands, timeout)
    }

    fn broadcast(&self, message: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> {
        self.store().broadcast(message)
    }

    fn db_count(&self) -> usize {
        keyspace::Limits::of(&self.store().settings()).databases
    }

    fn has_feature(&self, feature: base::Feature) -> bool {
        coordinator::Replicas::format(self).has(feature)
    }

    fn adopt_settings(&self, settings: Settings) {
        self.store().hear_settings(settings);
    }

    fn routing(&self) -> Rc<SlotMap> {
        self.slot_map()
    }

    fn adopt_slots(&self, slots: &SlotMap) {
        self.store().known.slots.adopt(slots);
    }

    fn leader_link(&self, shard: ShardId) -> Option<(&Arc<Endpoint>, NodeId)> {
        let (calls, leader) = (&self.store().calls, self.leader(shard)?);
        calls.reaches(leader).then_some((calls, leader))
    }

    fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        self.store().known.voters(shard)
    }

    fn is_led(&self, shard: ShardId) -> bool {
        self.has_leader(shard)
    }

    fn leader_timeout(&self) -> Option<Duration> {
        Some(self.store().config().patience)
    }

    async fn with_replica<T: 'static>(
        &self,
        shard: ShardId,
        work: impl Fn(&ShardState, u64) -> Option<T> + 'static,
    ) -> Option<T> {
        work(&*self.read(shard, Freshness::Stale)?, self.random())
    }

    fn spare(&self) -> Option<&base::spare::Spare> {
        Some(&self.store().spare)
    }

    fn note(&self, event: Event) {
        metrics::note_event(event);
    }

    fn time_lock_wait(&self) -> impl Sized {
        LockWait(Instant::now())
    }
}

impl TransactionHost for Core {
    #[inline]
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    fn contenders(&self) -> Option<&coordinator::Contenders> {
        Some(&self.store().contenders)
    }
}

impl Core {
    /// Prepares this core's cross-shard batches for shutdown: refuses the requests that other nodes forward here to be coordinated, and
    /// waits until the accepted ones are answered and hold no locks.
    pub async fn finish_batches(&self) {
        Batcher::close(self).await;
    }

    /// Runs a batch that does not block: on this node's replicas if it can, and otherwise at the leaders.
    pub async fn run_batch(&self, batch: &mut Batch) {
        while batch.read_locally(self, &self.read_indexes) {
            // Boxed, so that it does not enlarge every connection's future.
            Box::pin(batch.await_read_indexes(self, &self.read_indexes)).await;
        }
        batch.submit(self).await;
    }
}

impl ReadHost for Core {
    fn yield_now(&self) -> impl Future<Output = ()> {
        tokio::task::yield_now()
    }

    fn node(&self) -> NodeId {
        self.store().config().node
    }

    fn heartbeat(&self) -> Duration {
        self.store().config().heartbeat
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>> {
        let call = self.store().calls.call(node, &question, Duration::MAX);
        async { call.await.ok() }
    }

    async fn applied(&self, shard: ShardId, index: u64) {
        let cell = self.store().cell(shard.0 as usize);
        if cell.status().applied < index {
            self.store().order(shard, Order::ReadsWait);
            cell.applied(index).await;
        }
    }
}

impl NodeHost for Core {
    fn calls(&self) -> &Arc<Endpoint> {
        &self.store().calls
    }

    fn timeout(&self) -> Duration {
        self.store().config().patience
    }

    fn cluster(&self) -> Option<(ClusterId, Format)> {
        let id = self.store().traffic.helm.get()?.view().borrow().id?;
        (self.shards() > 0).then(|| (id, self.format()))
    }

    fn fsync(&self) -> Fsync {
        self.store().fsync()
    }

    fn shard_count(&self) -> u32 {
        self.store().running_shards() as u32
    }

    fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.store().cell_of(shard)?.status().leader
    }

    fn read_indexes(&self) -> &ReadIndexes {
        &self.read_indexes
    }

    async fn term_report(&self, shard: ShardId) -> Option<TermReport> {
        Some(self.read(shard, Freshness::Stale)?.report())
    }

    fn applied_index(&self, shard: ShardId) -> u64 {
        self.store().cell(shard.0 as usize).status().applied
    }

    async fn position(&self, shard: ShardId) -> Option<Position> {
        let probe = self.store().cell_of(shard)?.position();
        self.store().order(shard, Order::CopiesWanted);
        probe.await.ok()
    }

    async fn sync_log(&self) -> bool {
        match self.store().running() {
            Some(running) => running.log.synced().await,
            None => true,
        }
    }

    async fn snapshot(&self, shard: ShardId) -> Result<u64, SnapshotFailure> {
        let threads = self.store().traffic.snapshots();
        let done = threads.ok_or(SnapshotFailure::NoReplica)?.request(shard);
        Ok(done.await.or(Err(SnapshotFailure::Stopping))??.id.index)
    }

    async fn erase_step(&self, mut eraser: Eraser) -> Result<(Eraser, EraseStep), EraseError> {
        let store = Arc::clone(self.store());
        let step = tokio::task::spawn_blocking(move || {
            let parts = store.running().zip(store.traffic.snapshots());
            let (running, threads) = parts.ok_or(SnapshotFailure::NoReplica)?;
            let now = Moment {
                wall: SystemClock.now(),
                monotonic: SystemClock.monotonic(),
            };
            let step = eraser.step(now, (&running.tiering, &threads.files), &mut store.driver())?;
            Ok((eraser, step))
        });
        step.await.or(Err(SnapshotFailure::Stopping))?
    }

    async fn record_save<T, E>(&self, save: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        match self.store().running() {
            Some(running) => running.saves.record(save).await,
            None => save.await,
        }
    }
}

/// Runs the [`Repair`] of function libraries forever, which completes changes that have not reached all shards. One core of the node runs
/// this task.
pub async fn repair_libraries(core: Rc<Core>) {
    loop {
        tokio::time::sleep(Repair::INTERVAL).await;
        if let Some(repair) = Repair::prepare(&*core) {
            repair.run(&*core).await;
        }
    }
}

/// Runs the [`Recovery`] of cross-shard transactions forever. One core of the node runs this task.
pub async fn recover_transactions(core: Rc<Core>) {
    let (mut recovery, start) = (Recovery::default(), tokio::time::Instant::now());
    loop {
        tokio::time::sleep(Recovery::INTERVAL).await;
        if let Some(sweep) = recovery.inspect(&*core, start.elapsed()) {
            let core = Rc::clone(&core);
            tokio::task::spawn_local(async move { sweep.run(&*core).await });
        }
    }
}
