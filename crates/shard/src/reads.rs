//! The reads that wait at a leader, and the rounds of heartbeats that confirm them.
//!
//! A *round* asks the followers whether this replica still leads; Raft's ReadIndex carries it with the
//! heartbeats. Once a majority has answered, two things are known:
//! - no other leader could have been elected for the time of the round's *promise* after it began, since
//!   those who answered refuse their votes for so long ([`crate::election`]). That is the lease. It begins
//!   when the round was sent, and is shorter than the promise by what clocks may differ.
//! - reads that waited for the round see all that any client had seen before they came, once that is applied. This trusts no clock.
//!
//! A short promise allows a quick failover. It is the whole election timeout while rounds are too slow to renew the short lease in time.
//!
//! A leader that has asked another to take over has no lease for the rest of its term: the other is
//! elected without regard to it, maybe much later, when the message arrives at last.

mod attempt;
mod cold;

use std::collections::VecDeque;
use std::time::Duration;

use base::Timestamp;
use commands::Reply;

pub(crate) use self::attempt::{Attempted, Runner, attempt};
pub(crate) use self::cold::Cold;
use crate::config::Config;
use crate::request::Request;

/// The lease is this part of the promise: a follower's clock may run half as fast again as the
/// leader's.
const LEASE_PARTS: (u32, u32) = (3, 5);

/// After a slow round, promises are long for this time.
const LONG_PROMISES: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Of the last round that began; they are counted over all terms.
    round: u64,
    /// Rounds that have no answer yet, when they began and the least promise since; oldest first.
    asked: VecDeque<(u64, Duration, Duration)>,
    /// What heartbeats ask for. It changes only when a round begins.
    pub(crate) promise: Duration,
    /// When the last answered round began.
    renewed_at: Option<Duration>,
    long_promises_until: Duration,
    lease_until: Duration,
    /// The next round is to begin at once, even without fresh reads.
    is_round_requested: bool,
    /// Answered rounds, each with the entry that must be applied before it confirms anything.
    answered: VecDeque<(u64, u64)>,
    confirmed_round: u64,
    /// Replies that wait for a round.
    pub(crate) computed: VecDeque<(u64, Request, Vec<Reply<'static>>)>,
    /// Nothing was asked on their behalf yet.
    pub(crate) fresh: Vec<Request>,
    /// Those that wait for the answers to a round.
    waiting: VecDeque<(u64, Vec<Request>)>,
    /// Those that wait until that entry is applied.
    confirmed: VecDeque<(u64, Vec<Request>)>,
    /// Those that ran under the lease, which is yet to be looked at once more.
    pub(crate) unconfirmed: Vec<(Request, Vec<Reply<'static>>)>,
    /// Those that may run but for keys of which only an entry can say whether they have expired.
    pub(crate) unsettled: Vec<Request>,
    /// Those that may run, and take so long that this is to happen elsewhere, with the time by which they are to
    /// judge expiry at least.
    pub(crate) long: Vec<(Request, Timestamp)>,
    /// Those that a follower has yet to attempt.
    pub(crate) fresh_stale: Vec<(Request, Timestamp)>,
    pub(crate) cold: cold::ColdReads,
    /// Those that a follower runs as a job, with the time at which they judge expiry.
    pub(crate) stale: Vec<(Request, Timestamp)>,
    /// Those that wait for a transaction's locks, each with the time at which it is answered regardless.
    pub(crate) parked: Vec<(Request, Duration)>,
}

fn lease_of(promise: Duration) -> Duration {
    promise * LEASE_PARTS.0 / LEASE_PARTS.1
}

impl Reads {
    /// Begins a round, for which the fresh reads wait. Returns its number.
    pub(crate) fn begin(&mut self, now: Duration, config: &Config) -> u64 {
        self.round += 1;
        let promise = match now < self.long_promises_until {
            true => config.election,
            false => config.short_promise(),
        };
        // The answer to a later heartbeat confirms earlier rounds too.
        if promise < std::mem::replace(&mut self.promise, promise) {
            self.asked.iter_mut().for_each(|it| it.2 = promise);
        }
        self.asked.push_back((self.round, now, promise));
        self.is_round_requested = false;
        if !self.fresh.is_empty() {
            let fresh = std::mem::take(&mut self.fresh);
            self.waiting.push_back((self.round, fresh));
        }
        self.round
    }

    /// Returns the number of the next round, and has it begin soon.
    pub(crate) fn request_round(&mut self) -> u64 {
        self.is_round_requested = true;
        self.round + 1
    }

    pub(crate) fn wants_round(&self) -> bool {
        self.is_round_requested || !self.fresh.is_empty()
    }

    /// A round is about to be [answered](Reads::answered). Notes if a short lease would have ended before that.
    pub(crate) fn note_renewal(&mut self, now: Duration, config: &Config) {
        if self
            .renewed_at
            .is_some_and(|at| now >= at + lease_of(config.short_promise()))
        {
            self.long_promises_until = now + LONG_PROMISES;
        }
    }

    /// A majority has answered a round; no client had seen an entry after `index` when it began.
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
        while let Some((_, requests)) = self.waiting.pop_front_if(|(asked, _)| *asked <= round) {
            self.confirm(index, requests);
        }
        self.answered.push_back((round, index));
    }

    /// These reads may run once that entry is applied.
    pub(crate) fn confirm(&mut self, index: u64, mut requests: Vec<Request>) {
        match self.confirmed.back_mut() {
            Some((last, queued)) if *last == index => queued.append(&mut requests),
            _ => self.confirmed.push_back((index, requests)),
        }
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

    /// Takes reads that may run now that so much is applied.
    pub(crate) fn next_confirmed(&mut self, applied: u64) -> Option<Vec<Request>> {
        let (_, requests) = self
            .confirmed
            .pop_front_if(|(index, _)| *index <= applied)?;
        Some(requests)
    }

    /// This replica no longer leads, or leads another term. Gives back all reads that have not run.
    pub(crate) fn reset(&mut self) -> Vec<Request> {
        self.asked.clear();
        self.answered.clear();
        self.is_round_requested = false;
        (self.lease_until, self.renewed_at) = (Duration::ZERO, None);
        self.take_all()
    }

    /// Gives back all reads that have not run.
    pub(crate) fn take_all(&mut self) -> Vec<Request> {
        let unconfirmed = self.unconfirmed.drain(..).map(|(request, _)| request);
        let mut all: Vec<Request> = unconfirmed.collect();
        all.append(&mut self.unsettled);
        all.extend(
            self.long
                .drain(..)
                .chain(self.stale.drain(..))
                .chain(self.fresh_stale.drain(..))
                .map(|(request, _)| request),
        );
        all.extend(self.parked.drain(..).map(|(request, _)| request));
        all.append(&mut self.fresh);
        all.extend(self.computed.drain(..).map(|(_, request, _)| request));
        for (_, requests) in self.confirmed.drain(..).chain(self.waiting.drain(..)) {
            all.extend(requests);
        }
        all.extend(self.cold.take_all());
        all.iter_mut().for_each(|it| it.commands.cold = None);
        all
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.wants_round()
            && self.computed.is_empty()
            && self.waiting.is_empty()
            && self.confirmed.is_empty()
            && self.unconfirmed.is_empty()
            && self.unsettled.is_empty()
            && self.long.is_empty()
            && self.stale.is_empty()
            && self.fresh_stale.is_empty()
            && self.cold.is_empty()
            && self.parked.is_empty()
    }
}
