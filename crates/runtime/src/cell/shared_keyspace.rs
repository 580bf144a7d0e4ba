//! A shard's keyspace as the threads of a node share it.
//!
//! Invariant: the lock is held only briefly. A worker holds the keyspace itself instead: a second reference for long
//! reads, which keeps writers out, or the only one for a long apply, which keeps readers out too. So no core waits for a job.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LockResult, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use base::{Db, PerDb, Timestamp, lock};
use keyspace::{Classes, Keyspace, Lookups, ShardState};

pub(crate) struct SharedKeyspace {
    slot: RwLock<Slot>,
    /// A thread has waited for the lock.
    was_contended: AtomicBool,
    /// The classes of notifications that writes collect.
    notices: AtomicU32,
    /// The last results of [`SharedKeyspace::average_ttl_millis`].
    average_ttls: Mutex<PerDb<u64>>,
}

enum Slot {
    Present(Arc<ShardState>),
    /// An entry is partly applied.
    Withdrawn {
        /// Until it is lent to the worker.
        keyspace: Option<Arc<ShardState>>,
        metrics: Box<KeyspaceMetrics>,
    },
}

/// A read lock on a keyspace.
pub struct KeyspaceGuard<'k>(RwLockReadGuard<'k, Slot>);

impl Deref for KeyspaceGuard<'_> {
    type Target = ShardState;

    #[inline]
    fn deref(&self) -> &ShardState {
        match &*self.0 {
            Slot::Present(keyspace) => keyspace,
            Slot::Withdrawn { .. } => unreachable!("a withdrawn keyspace has no guard"),
        }
    }
}

/// The counters of one replica's keyspace.
#[derive(Clone, Debug)]
pub struct KeyspaceMetrics {
    /// See [`ShardState::is_absent`].
    pub is_absent: bool,
    /// The number of keys, by database.
    pub keys: PerDb<usize>,
    /// The number of keys with an expiry, by database.
    pub expiring: PerDb<usize>,
    /// See [`keyspace::Keyspace::hashes_with_expiry`], by database.
    pub hashes_with_expiry: PerDb<usize>,
    /// See [`ShardState::live_bytes`].
    pub memory_used: usize,
    /// See [`keyspace::Keyspace::retained_bytes`].
    pub retained_bytes: usize,
    /// See [`keyspace::indexes::Indexes::memory_bytes`].
    pub index_bytes: usize,
    /// See [`keyspace::Metrics::lookups`].
    pub lookups: Lookups,
    /// See [`keyspace::Events::expired_keys`].
    pub expired_keys: u64,
    /// See [`keyspace::Events::expired_fields`].
    pub expired_fields: u64,
    /// See [`keyspace::Metrics::evicted_keys`].
    pub evicted_keys: u64,
    /// The number of cached scripts.
    pub scripts: usize,
    /// The number of function libraries.
    pub libraries: usize,
    /// See [`keyspace::Scripts::sizes`].
    pub script_bytes: (usize, usize),
    /// See [`keyspace::Metrics::script_calls`].
    pub script_calls: Arc<Mutex<keyspace::ScriptCalls>>,
    /// See [`keyspace::Metrics::script_keys`].
    pub script_keys: Arc<base::usage::ShapeSampler>,
    /// Whether a snapshot is being written.
    pub snapshot_running: bool,
    /// The number of transactions that hold or await locks.
    pub lock_holders: usize,
    /// The number of commits that another participant may not know yet.
    pub decision_records: usize,
}

impl KeyspaceMetrics {
    fn of(keyspace: &ShardState) -> KeyspaceMetrics {
        let by_db = |count: fn(&Keyspace, Db) -> usize| {
            keyspace.dbs().map(|db| (db, count(keyspace, db))).collect()
        };
        KeyspaceMetrics {
            is_absent: keyspace.is_absent,
            keys: by_db(Keyspace::len),
            expiring: by_db(Keyspace::expiring_len),
            hashes_with_expiry: by_db(Keyspace::hashes_with_expiry),
            memory_used: keyspace.live_bytes(),
            retained_bytes: keyspace.retained_bytes(),
            index_bytes: keyspace.indexes.memory_bytes(),
            lookups: keyspace.metrics.lookups(),
            expired_keys: keyspace.events.expired_keys,
            expired_fields: keyspace.events.expired_fields,
            evicted_keys: keyspace.metrics.evicted_keys,
            scripts: keyspace.scripts.count(),
            libraries: keyspace.scripts.libraries().len(),
            script_bytes: keyspace.scripts.sizes(),
            script_calls: Arc::clone(&keyspace.metrics.script_calls),
            script_keys: Arc::clone(&keyspace.metrics.script_keys),
            snapshot_running: keyspace.snapshot_running(),
            lock_holders: keyspace.locks.holders().len(),
            decision_records: keyspace.locks.decisions.len(),
        }
    }
}

impl SharedKeyspace {
    pub(crate) fn new(keyspace: ShardState) -> SharedKeyspace {
        SharedKeyspace {
            slot: RwLock::new(Slot::Present(Arc::new(keyspace))),
            was_contended: AtomicBool::default(),
            notices: AtomicU32::default(),
            average_ttls: Mutex::default(),
        }
    }

    /// Later writes collect notifications of these classes. A read that begins after this sees all earlier writes.
    pub(crate) fn want_notices(&self, classes: Classes) {
        self.notices.store(classes.bits(), Ordering::Release);
    }

    /// The keyspace, up to date or not; `None` during a long apply.
    #[inline]
    pub(crate) fn read(&self) -> Option<KeyspaceGuard<'_>> {
        let slot = self.read_slot();
        matches!(*slot, Slot::Present(_)).then(|| KeyspaceGuard(slot))
    }

    /// Runs short `work` with exclusive access; `None` while a job has the keyspace. If `withdraws` holds for the
    /// result, no reader sees the keyspace until [`SharedKeyspace::restore`].
    pub(crate) fn write<R>(
        &self,
        work: impl FnOnce(&mut ShardState) -> R,
        withdraws: impl FnOnce(&R) -> bool,
    ) -> Option<R> {
        let mut slot = self.write_slot();
        let Slot::Present(shared) = &mut *slot else {
            return None;
        };
        let keyspace = Arc::get_mut(shared)?;
        keyspace
            .events
            .want(Classes::of_bits(self.notices.load(Ordering::Acquire)));
        let result = work(keyspace);
        if withdraws(&result) {
            *slot = Slot::Withdrawn {
                metrics: Box::new(KeyspaceMetrics::of(keyspace)),
                keyspace: Some(Arc::clone(shared)),
            };
        }
        Some(result)
    }

    /// The keyspace for a job, until [`SharedKeyspace::restore`].
    pub(crate) fn lend(&self) -> Arc<ShardState> {
        match &mut *self.write_slot() {
            Slot::Present(keyspace) => Arc::clone(keyspace),
            Slot::Withdrawn { keyspace, .. } => keyspace.take().expect("one job runs at a time"),
        }
    }

    /// Whether a job has the keyspace.
    pub(crate) fn is_lent(&self) -> bool {
        self.write(|_| (), |()| false).is_none()
    }

    /// Withdraws the keyspace for good. No turn may follow.
    pub(crate) fn close(&self) {
        self.write(|_| (), |()| true);
    }

    /// Takes the keyspace back from a job.
    pub(crate) fn restore(&self, keyspace: Arc<ShardState>) {
        *self.write_slot() = Slot::Present(keyspace);
    }

    /// Takes the keyspace back from a job, for the next job alone.
    pub(crate) fn park(&self, returned: Arc<ShardState>) {
        let Slot::Withdrawn { keyspace, .. } = &mut *self.write_slot() else {
            unreachable!("it was withdrawn for the job");
        };
        *keyspace = Some(returned);
    }

    /// During a long apply, the values at its start.
    pub(crate) fn metrics(&self) -> KeyspaceMetrics {
        match &*self.read_slot() {
            Slot::Present(keyspace) => KeyspaceMetrics::of(keyspace),
            Slot::Withdrawn { metrics, .. } => (**metrics).clone(),
        }
    }

    /// Samples many keys, so it is not among the metrics. During a long apply, the last result.
    pub(crate) fn average_ttl_millis(&self, db: Db, now: Timestamp) -> u64 {
        if let Some(keyspace) = self.read() {
            let average = keyspace.average_ttl_millis(db, now.max(keyspace.stamp()));
            lock(&self.average_ttls)[db] = average;
        }
        lock(&self.average_ttls)[db]
    }

    /// Whether a thread has waited for the lock since the last call.
    pub(crate) fn take_contention(&self) -> bool {
        self.was_contended.swap(false, Ordering::Relaxed)
    }

    #[inline]
    fn read_slot(&self) -> RwLockReadGuard<'_, Slot> {
        self.slot
            .try_read()
            .unwrap_or_else(|_| self.wait_for(|| self.slot.read()))
    }

    fn write_slot(&self) -> RwLockWriteGuard<'_, Slot> {
        self.slot
            .try_write()
            .unwrap_or_else(|_| self.wait_for(|| self.slot.write()))
    }

    #[cold]
    fn wait_for<G>(&self, lock: impl FnOnce() -> LockResult<G>) -> G {
        self.was_contended.store(true, Ordering::Relaxed);
        lock().expect("no holder of this lock panics")
    }
}
