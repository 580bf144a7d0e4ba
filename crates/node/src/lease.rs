//! Reads that a front end serves directly from a replica's keyspace, without a turn.
//!
//! Such a read is linearizable if the leader's lease holds both before and after it. The second check is needed because
//! the process may be paused in between, while another leader is elected. Without a lease, the reader takes the replica's
//! [`TermReport`], and first has a majority of the voters confirm that its term is still current.

use std::ops::Deref;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, Timestamp, lock};
use keyspace::ShardState;
use shard::{Shard, TermReport};

/// The lease and term report that a replica has published for readers after its last turn. Shared between threads.
#[derive(Debug, Default)]
pub struct Lease {
    /// The end of the lease, in nanoseconds of the monotonic clock.
    until: AtomicU64,
    report: Mutex<TermReport>,
}

const UNLIMITED: u64 = u64::MAX;

impl Lease {
    /// Publishes the replica's report, and a lease [until](Shard::lease_until) that time. Call it before the messages of the turn leave.
    #[inline]
    pub fn publish(&self, shard: Option<&Shard>, until: Duration) {
        match shard {
            // A sole voter has an unlimited lease, so readers never need its report, and nothing has to be updated.
            Some(_) if until == Duration::MAX && self.is_unlimited() => return,
            Some(shard) => shard.report_term(&mut lock(&self.report)),
            None => self.set_report(TermReport::default()),
        }
        self.set(until);
    }

    /// Publishes only a report.
    pub fn set_report(&self, report: TermReport) {
        *lock(&self.report) = report;
    }

    /// Publishes only the end of the lease; zero means no lease.
    pub fn set(&self, until: Duration) {
        let until = u64::try_from(until.as_nanos()).unwrap_or(UNLIMITED);
        self.until.store(until, Ordering::Release);
    }

    /// Whether the lease never ends, because no other replica could lead.
    pub fn is_unlimited(&self) -> bool {
        self.until.load(Ordering::Acquire) == UNLIMITED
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
        match self.until.load(Ordering::Acquire) {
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
    /// The time against which reads check expiry: the clock's, or the last entry's timestamp if that is later.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The replica's latest report of its term and voters. The report says that the replica [leads](TermReport::leads) only if it has also
    /// applied every entry that any client has seen up to that term.
    pub fn report(&self) -> TermReport {
        lock(&self.lease.report).clone()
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
