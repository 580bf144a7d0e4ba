//! A shard's keyspace behind the lock that the threads of a node share.
//!
//! Invariant: the lock is held only briefly, so no core waits for a *job*, which is a slow read or write on the shard's worker thread. The
//! worker holds the keyspace's `Arc` instead of the lock. For a slow read it has a second reference, which excludes writers. For a *long
//! apply*, the slow application of a log entry, the keyspace is *withdrawn*: the worker has the only reference, which excludes readers too.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LockResult, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use base::{Db, PerDb, Timestamp, lock};
use keyspace::{Classes, Keyspace, Lookups, ShardState};

pub(crate) struct SharedKeyspace {
    slot: RwLock<Slot>,
    /// Whether a thread has had to wait for the lock.
    was_contended: AtomicBool,
    /// The classes of keyspace notifications that writes must record, as the bits of `Classes`.
    notices: AtomicU32,
    /// The last results of [`SharedKeyspace::average_ttl_millis`].
    average_ttls: Mutex<PerDb<u64>>,
}

enum Slot {
    Present(Arc<ShardState>),
    /// An entry is partly applied, so the keyspace must not be read.
    Withdrawn {
        /// `None` while the worker has the keyspace.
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
    /// Whether the state is only a placeholder, because the real one was dropped to make space for a received snapshot.
    pub is_absent: bool,
    /// The number of keys, by database.
    pub keys: PerDb<usize>,
    /// The number of keys with an expiry, by database.
    pub expiring: PerDb<usize>,
    /// The number of hashes that have a field with an expiry, by database.
    pub hashes_with_expiry: PerDb<usize>,
    /// The memory to which `maxmemory` applies. It excludes `retained_bytes`.
    pub memory_used: usize,
    /// The memory of deleted or overwritten data that is kept for a snapshot, or is not freed yet.
    pub retained_bytes: usize,
    /// The memory of the search indexes.
    pub index_bytes: usize,
    /// How often reads have found or missed a key.
    pub lookups: Lookups,
    /// The number of expired keys removed since the keyspace was created or loaded.
    pub expired_keys: u64,
    /// The number of expired hash fields removed since the keyspace was created or loaded.
    pub expired_fields: u64,
    /// The number of keys evicted since the keyspace was created or loaded.
    pub evicted_keys: u64,
    /// The number of cached scripts.
    pub scripts: usize,
    /// The number of function libraries.
    pub libraries: usize,
    /// The memory of the cached scripts, and that of the function libraries.
    pub script_bytes: (usize, usize),
    /// The statistics of the commands that scripts have called, for the scripts that this replica has run for its clients.
    pub script_calls: Arc<Mutex<keyspace::ScriptCalls>>,
    /// Samples of the keys that those scripts have used.
    pub script_keys: Arc<base::usage::ShapeSampler>,
    /// Whether a snapshot is being written.
    pub snapshot_running: bool,
    /// The number of transactions that hold or await locks.
    pub lock_holders: usize,
    /// The number of committed cross-shard transactions whose decision this shard still keeps, because another shard may not know it yet.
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

    /// Makes later writes collect notifications of these classes. A read that begins after this call sees all earlier writes.
    pub(crate) fn want_notices(&self, classes: Classes) {
        self.notices.store(classes.bits(), Ordering::Release);
    }

    /// Locks the keyspace for reading, whether or not it is current. Returns `None` during a long apply.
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

    /// Hands the keyspace to a job, until [`SharedKeyspace::restore`].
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

    /// Withdraws the keyspace permanently. No turn may follow.
    pub(crate) fn close(&self) {
        self.write(|_| (), |()| true);
    }

    /// Takes the keyspace back from a job.
    pub(crate) fn restore(&self, keyspace: Arc<ShardState>) {
        *self.write_slot() = Slot::Present(keyspace);
    }

    /// Takes the keyspace back from a job, but keeps it withdrawn, so that only the next job can use it.
    pub(crate) fn park(&self, returned: Arc<ShardState>) {
        let Slot::Withdrawn { keyspace, .. } = &mut *self.write_slot() else {
            unreachable!("it was withdrawn for the job");
        };
        *keyspace = Some(returned);
    }

    /// The keyspace's metrics. During a long apply they are as of its start.
    pub(crate) fn metrics(&self) -> KeyspaceMetrics {
        match &*self.read_slot() {
            Slot::Present(keyspace) => KeyspaceMetrics::of(keyspace),
            Slot::Withdrawn { metrics, .. } => (**metrics).clone(),
        }
    }

    /// The average TTL in a database. It samples many keys, so it is not part of the metrics. During a long apply, returns the last
    /// result.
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
