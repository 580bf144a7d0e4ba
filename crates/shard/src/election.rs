//! Decides when a replica campaigns, and when it refuses its vote.
//!
//! Both use real time instead of Raft ticks, because leases depend on them. For one election timeout after its last message from a
//! leader, a replica neither votes for another candidate nor campaigns. A replica that has just started waits as long, because it may
//! have had such a message before the restart. If its connection to the leader is lost, it waits only for the shorter time that the
//! leader's heartbeats have requested: its *promise*.
//!
//! A new campaign abandons the votes of the previous one. So a replica that has voted waits for longer than its own vote took to sync,
//! and failed elections back off. Failed pre-votes do not back off: they need no disk, and leave the term unchanged.
//!
//! A vote response that arrives too late shows a candidate how slow the links are. The candidate then waits that much longer, and the
//! candidates campaign in a fixed order. Random waits would split the votes unless they were far longer than a round trip.
//!
//! The first responses to a new leader take about as long as its votes did. So it checks its quorum only after that time.

use std::time::Duration;

use base::Rng;

use crate::config::Config;
use crate::effects::Mark;

/// The wait after a vote doubles at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// The election timer of a replica.
#[derive(Debug)]
pub(crate) struct Election {
    timeout: Duration,
    heartbeat: Duration,
    rng: Rng,
    /// When the last message from a leader arrived.
    last_leader_message: Duration,
    /// The end of the latest promise.
    promised_until: Duration,
    /// Whether the connection to the leader was lost after its last message.
    has_lost_leader: bool,
    /// When to campaign.
    due: Duration,
    /// The end of a grace period: a time in which the leader has asked its followers not to campaign, because a very large entry may delay
    /// its heartbeats.
    grace_until: Duration,
    /// The time of the last vote and the mark of its record, until that record is durable.
    unsynced_vote: Option<(Duration, Mark)>,
    /// When this replica last voted, unless a leader has contacted it since.
    voted_at: Option<Duration>,
    /// Whether this replica has campaigned again since that vote.
    has_given_up: bool,
    /// The extra wait after each vote, derived from a late vote response.
    extra_wait: Duration,
    /// When a new leader can expect the first responses.
    answers_due: Duration,
    /// The number of votes that this replica has cast since it last had a leader.
    votes: u32,
}

impl Election {
    pub(crate) fn new(config: &Config, now: Duration) -> Election {
        let mut election = Election {
            timeout: config.election,
            heartbeat: config.heartbeat,
            rng: Rng::new(config.seed),
            last_leader_message: now,
            promised_until: now + config.election,
            has_lost_leader: false,
            due: now,
            grace_until: now,
            unsynced_vote: None,
            voted_at: None,
            has_given_up: false,
            extra_wait: Duration::ZERO,
            answers_due: now,
            votes: 0,
        };
        election.note_leader_message(now);
        election
    }

    /// Sets the end of a grace period, effective from the next [`Election::note_leader_message`]. During that period, only a lost
    /// connection to the leader causes a campaign.
    pub(crate) fn grant_grace(&mut self, until: Duration) {
        self.grace_until = until;
    }

    /// Grants the promise that a heartbeat requests. Older versions send zero, which means the election timeout.
    pub(crate) fn promise(&mut self, now: Duration, time: Duration) {
        let time = if time.is_zero() {
            self.timeout
        } else {
            time.min(self.timeout)
        };
        self.promised_until = self.promised_until.max(now + time);
    }

    /// Notes a message from the leader, and restarts the timer.
    pub(crate) fn note_leader_message(&mut self, now: Duration) {
        (self.last_leader_message, self.unsynced_vote, self.votes) = (now, None, 0);
        (self.has_lost_leader, self.voted_at, self.extra_wait) = (false, None, Duration::ZERO);
        self.due = now.max(self.grace_until) + self.timeout + self.random_up_to(self.timeout);
    }

    /// Notes that this replica has become the leader.
    pub(crate) fn won(&mut self, now: Duration) {
        let voted_at = self.voted_at.take().filter(|_| !self.has_given_up);
        self.answers_due = now + now.saturating_sub(voted_at.unwrap_or(now));
        self.extra_wait = Duration::ZERO;
    }

    /// Notes a response to the last vote request. `rank` is this replica's position among the voters.
    pub(crate) fn vote_answered(&mut self, now: Duration, rank: usize) {
        if let Some(voted_at) = self.voted_at.take_if(|_| self.has_given_up) {
            // The cap applies because the delay may have been a pause of either process, not a slow link.
            let round_trip = now.saturating_sub(voted_at).min(4 * self.backoff());
            self.extra_wait = round_trip + round_trip * 3 / 2 * rank as u32;
        }
    }

    /// Whether a new leader has had time to get responses, so that it should step down without them.
    pub(crate) fn expects_answers(&self, now: Duration) -> bool {
        now >= self.answers_due
    }

    /// Notes that this replica has lost the leadership, and restarts the timer.
    pub(crate) fn deposed(&mut self, now: Duration) {
        (self.unsynced_vote, self.votes) = (None, 0);
        self.due = now + self.timeout + self.random_up_to(self.timeout);
    }

    /// Schedules an early campaign, because the connection to the leader's node is lost. The remaining voters campaign in the order of
    /// their `rank`, the first as soon as its promise allows.
    ///
    /// Two simultaneous campaigns split the votes, and a second election costs most of a second. So consecutive ranks are more than a
    /// tick apart, and the random timeout is ignored.
    pub(crate) fn leader_lost(&mut self, now: Duration, rank: usize) {
        // The other voters got their last heartbeat at about the same time, so their promises end shortly after this one.
        let turn = self.heartbeat / 4 + self.heartbeat * rank as u32;
        (self.due, self.has_lost_leader) = (now.max(self.promised_until) + turn, true);
    }

    /// Notes that this replica has voted, for itself or for another.
    pub(crate) fn voted(&mut self, now: Duration, mark: Mark) {
        (self.unsynced_vote, self.due) = (Some((now, mark)), Duration::MAX);
        (self.votes, self.voted_at) = (self.votes.saturating_add(1), Some(now));
        self.has_given_up = false;
    }

    /// Starts the wait for the result of an election, if the vote has become durable.
    pub(crate) fn note_persisted(&mut self, now: Duration, persisted: Mark) {
        if let Some((cast, _)) = self.unsynced_vote.take_if(|(_, mark)| *mark <= persisted) {
            let sync = now.saturating_sub(cast).min(self.timeout);
            let wait = sync + self.backoff();
            self.due = now + self.extra_wait + wait + self.random_up_to(wait);
        }
    }

    /// The wait after a vote. It doubles only from the third vote on, because one split vote is common.
    fn backoff(&self) -> Duration {
        self.timeout / 2 * (1 << self.votes.saturating_sub(2).min(DOUBLINGS_MAX))
    }

    /// Whether this replica may vote for another candidate.
    pub(crate) fn may_vote(&self, now: Duration) -> bool {
        now >= self.last_leader_message + self.timeout
            || self.has_lost_leader && now >= self.promised_until
    }

    /// Whether to campaign now. If so, schedules the next attempt, which a message from a leader cancels.
    pub(crate) fn is_due(&mut self, now: Duration) -> bool {
        if now < self.due {
            return false;
        }
        self.due = now + self.timeout / 2 + self.random_up_to(self.timeout / 2);
        self.has_given_up = true;
        true
    }

    /// A number of terms for an election to skip, chosen to exceed the terms that a disk restored from an old copy is likely to have
    /// missed. It is random, in case one of the missed elections has skipped terms too.
    pub(crate) fn terms_to_skip(&mut self) -> u64 {
        100 + self.rng.draw() % 100
    }

    /// A random duration between zero and `most`.
    fn random_up_to(&mut self, most: Duration) -> Duration {
        let drawn = self.rng.draw() % 1024;
        most * drawn as u32 / 1024
    }
}

#[cfg(test)]
mod tests {
    use base::{NodeId, ReplicaId, ShardId};

    use super::*;

    #[test]
    fn those_who_lost_the_leader_never_campaign_at_the_same_tick() {
        let heartbeat = Duration::from_millis(100);
        let tick = heartbeat / 2;
        for moment in 0..5000 {
            let last_heartbeat = Duration::from_millis(100_000 + moment);
            let [mut first, mut second] = [1, 2].map(|replica| {
                let config = Config {
                    shard: ShardId(0),
                    replica: ReplicaId(replica),
                    node: NodeId(replica),
                    heartbeat,
                    election: heartbeat * 5,
                    patience: heartbeat,
                    seed: replica * moment,
                    lease: true,
                };
                Election::new(&config, last_heartbeat)
            });
            // The leader's messages do not reach all followers at the same time.
            first.promise(
                last_heartbeat + Duration::from_millis(moment % 10),
                Duration::ZERO,
            );
            for (rank, election) in [&mut first, &mut second].into_iter().enumerate() {
                election.leader_lost(last_heartbeat + Duration::from_millis(10), rank);
            }
            // The nodes of one machine tick together.
            let mut now = tick * last_heartbeat.div_duration_f64(tick).ceil() as u32;
            while !first.is_due(now) {
                assert!(!second.is_due(now), "the second is before its turn");
                now += tick;
            }
            assert!(now <= last_heartbeat + heartbeat * 6, "{now:?}");
            assert!(!second.is_due(now), "both campaign");
        }
    }
}
