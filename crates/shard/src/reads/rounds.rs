//! The rounds of heartbeats that confirm a leader, and the lease that follows from them.
//!
//! A *round* asks the followers whether this replica still leads, by Raft's ReadIndex heartbeats. Each heartbeat also asks for a
//! *promise*: a time during which the follower refuses its vote to other candidates ([`crate::election`]). Once a majority has answered:
//! - No other leader can be elected until the promise ends. That gives the lease, which starts when the round was sent, and is shorter
//!   than the promise to allow for clock drift.
//! - The reads that waited for the round can run, once the leader has applied all entries that any client had seen before they arrived.
//!   This does not depend on clocks.
//!
//! A short promise allows a quick failover. While rounds are too slow to renew the short lease in time, the promise is the whole election
//! timeout.
//!
//! A leader that has begun a leadership transfer has no lease for the rest of its term. The target's election ignores the promises, and
//! the request may reach the target much later.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::Config;

/// The lease as a fraction of the promise. This allows a follower's clock to run 1.5 times as fast as the leader's.
const LEASE_PARTS: (u32, u32) = (3, 5);

/// After a slow round, the leader asks for long promises for this time.
const LONG_PROMISES: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The number of the last round that began. Numbers keep increasing across terms.
    round: u64,
    /// The unanswered rounds, oldest first. Each has its number, its start time, and the shortest promise that any heartbeat has requested
    /// since that time.
    asked: VecDeque<(u64, Duration, Duration)>,
    /// The promise that heartbeats ask for. It changes only when a round begins.
    promise: Duration,
    /// When the last answered round began.
    renewed_at: Option<Duration>,
    long_promises_until: Duration,
    lease_until: Duration,
    /// Whether the next round should begin at once, even without new reads.
    is_round_requested: bool,
    /// The answered rounds, each with the index that must be applied before the round counts as confirmed.
    answered: VecDeque<(u64, u64)>,
    confirmed_round: u64,
}

fn lease_of(promise: Duration) -> Duration {
    promise * LEASE_PARTS.0 / LEASE_PARTS.1
}

impl Rounds {
    /// Begins a round, and returns its number.
    pub(crate) fn begin(&mut self, now: Duration, config: &Config) -> u64 {
        self.round += 1;
        let promise = match now < self.long_promises_until {
            true => config.election,
            false => config.short_promise(),
        };
        // The response to a later heartbeat also confirms earlier rounds, so those can rely only on the shorter promise.
        if promise < std::mem::replace(&mut self.promise, promise) {
            self.asked.iter_mut().for_each(|it| it.2 = promise);
        }
        self.asked.push_back((self.round, now, promise));
        self.is_round_requested = false;
        self.round
    }

    /// Requests a new round, and returns the number that it will have.
    pub(crate) fn request_round(&mut self) -> u64 {
        self.is_round_requested = true;
        self.round + 1
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_round_requested
    }

    pub(crate) fn promise(&self) -> Duration {
        self.promise
    }

    /// Switches to long promises if a short lease would have ended by now. Call it before [`Rounds::answered`].
    pub(crate) fn note_renewal(&mut self, now: Duration, config: &Config) {
        if self
            .renewed_at
            .is_some_and(|at| now >= at + lease_of(config.short_promise()))
        {
            self.long_promises_until = now + LONG_PROMISES;
        }
    }

    /// Notes that a majority has answered a round, and extends the lease. No client had seen an entry after `index` when the round began.
    pub(crate) fn answered(&mut self, round: u64, index: u64, election: Duration) {
        while let Some(&(asked, began, promise)) = self.asked.front()
            && asked <= round
        {
            self.asked.pop_front();
            if asked == round {
                self.renewed_at = Some(began);
                let lease = began + lease_of(promise.min(election));
                self.lease_until = self.lease_until.max(lease);
            }
        }
        self.answered.push_back((round, index));
    }

    /// The last answered round whose entry is applied.
    pub(crate) fn confirmed_round(&mut self, applied: u64) -> u64 {
        while let Some((round, _)) = self.answered.pop_front_if(|(_, index)| *index <= applied) {
            self.confirmed_round = round;
        }
        self.confirmed_round
    }

    pub(crate) fn lease_until(&self) -> Duration {
        self.lease_until
    }

    /// Forgets the rounds and the lease of an earlier term or role.
    pub(crate) fn reset(&mut self) {
        self.asked.clear();
        self.answered.clear();
        self.is_round_requested = false;
        (self.lease_until, self.renewed_at) = (Duration::ZERO, None);
    }
}
