//! Reads that a front end serves directly from a replica's keyspace, without a turn.
//!
//! Such a read is linearizable if the leader's lease holds both before and after it. The second check is needed because
//! the process may be paused in between, while another leader is elected.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, Timestamp};
use keyspace::ShardState;

/// The end of a shard's lease as of its last turn, in nanoseconds of the monotonic clock. Shared between threads.
#[derive(Debug, Default)]
pub struct Lease(AtomicU64);

const UNLIMITED: u64 = u64::MAX;

impl Lease {
    /// Publishes [`shard::Shard::lease_until`]; zero means no lease.
    pub fn set(&self, until: Duration) {
        let until = u64::try_from(until.as_nanos()).unwrap_or(UNLIMITED);
        self.0.store(until, Ordering::Release);
    }

    /// Whether the lease never ends, because no other replica could lead.
    pub fn is_unlimited(&self) -> bool {
        self.0.load(Ordering::Acquire) == UNLIMITED
    }

    /// A view for linearizable reads, if the lease holds now. Check [`ReadView::still_valid`] after them.
    pub fn read<K, C>(&self, keyspace: K, clock: C) -> Option<ReadView<'_, K, C>>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        self.holds(&clock).then(|| self.read_stale(keyspace, clock))
    }

    /// A view that may be out of date.
    pub fn read_stale<K, C>(&self, keyspace: K, clock: C) -> ReadView<'_, K, C>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        ReadView {
            now: clock.now().max(keyspace.stamp()),
            keyspace,
            lease: self,
            clock,
        }
    }

    /// Whether the lease holds now. Reads the clock only if the lease has an end.
    pub fn holds(&self, clock: &impl Clock) -> bool {
        match self.0.load(Ordering::Acquire) {
            0 => false,
            UNLIMITED => true,
            until => clock.monotonic().as_nanos() < u128::from(until),
        }
    }
}

/// A shard's keyspace, borrowed through `K` for reads.
pub struct ReadView<'l, K, C> {
    keyspace: K,
    now: Timestamp,
    lease: &'l Lease,
    clock: C,
}

impl<K, C: Clock> ReadView<'_, K, C> {
    /// The time at which reads judge expiry: the clock's, or the last entry's stamp if that is later.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Whether the reads so far are linearizable. Call it after them and before their replies are sent.
    pub fn still_valid(&self) -> bool {
        self.lease.holds(&self.clock)
    }
}

impl<K: Deref<Target = ShardState>, C> Deref for ReadView<'_, K, C> {
    type Target = ShardState;

    fn deref(&self) -> &ShardState {
        &self.keyspace
    }
}
