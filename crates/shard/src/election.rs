//! When a replica campaigns, and when it refuses its vote.
//!
//! Both are told in real time rather than in ticks, since leases of leaders rest on them: for one
//! election timeout after it last heard from a leader a replica neither votes for another nor campaigns
//! itself. A replica that has just started cannot know whom it heard, and does neither for as long.
//! Once its connection to the leader is lost, it waits only for as long as the heartbeats have asked it to: their *promise*.
//!
//! A new campaign abandons the votes of the last one. So a replica that has voted waits for longer than its own vote took to sync, and
//! failed elections back off. Failed pre-votes do not: they need no disk, and leave the term as it is.
//! If an answer to its vote comes too late, a candidate knows how slow the links are. It then waits that much longer, and the
//! candidates take turns: random waits would split the votes until they far exceed a round trip.
//!
//! The first answers to a new leader take about as long as its votes did. It checks its quorum only after that time, however slow the links are.

use std::time::Duration;

use base::Rng;

use crate::config::Config;
use crate::effects::Mark;

/// The wait after a vote doubles at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// The clock of elections of one replica that does not lead.
#[derive(Debug)]
pub(crate) struct Election {
    timeout: Duration,
    heartbeat: Duration,
    rng: Rng,
    /// When a leader was last heard from.
    heard: Duration,
    /// The end of all promises.
    promised_until: Duration,
    /// Whether the connection to the leader was lost since it was heard.
    has_lost_leader: bool,
    /// When to campaign.
    due: Duration,
    /// The end of a grace period that the leader has announced.
    grace_until: Duration,
    /// When the last vote was cast and with which mark it is durable, until it is.
    unsynced_vote: Option<(Duration, Mark)>,
    /// When this replica last voted, unless it has heard a leader since.
    voted_at: Option<Duration>,
    /// It has campaigned again since that vote.
    has_given_up: bool,
    /// What a late answer has added to the wait after each vote.
    extra_wait: Duration,
    /// When the first answers to this replica as a leader are due.
    answers_due: Duration,
    /// The votes cast since there last was a leader.
    votes: u32,
}

impl Election {
    pub(crate) fn new(config: &Config, now: Duration) -> Election {
        let mut election = Election {
            timeout: config.election,
            heartbeat: config.heartbeat,
            rng: Rng::new(config.seed),
            heard: now,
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
        election.heard(now);
        election
    }

    /// From the next [`Election::heard`] on, only a lost connection makes this replica campaign before that time.
    pub(crate) fn grant_grace(&mut self, until: Duration) {
        self.grace_until = until;
    }

    /// A heartbeat asks for this promise. That of an older version is zero, and means the election timeout.
    pub(crate) fn promise(&mut self, now: Duration, time: Duration) {
        let time = if time.is_zero() {
            self.timeout
        } else {
            time.min(self.timeout)
        };
        self.promised_until = self.promised_until.max(now + time);
    }

    /// A leader was heard from.
    pub(crate) fn heard(&mut self, now: Duration) {
        (self.heard, self.unsynced_vote, self.votes) = (now, None, 0);
        (self.has_lost_leader, self.voted_at, self.extra_wait) = (false, None, Duration::ZERO);
        self.due = now.max(self.grace_until) + self.timeout + self.some_of(self.timeout);
    }

    /// This replica leads from now on.
    pub(crate) fn won(&mut self, now: Duration) {
        let voted_at = self.voted_at.take().filter(|_| !self.has_given_up);
        self.answers_due = now + now.saturating_sub(voted_at.unwrap_or(now));
        self.extra_wait = Duration::ZERO;
    }

    /// A voter has answered the last request for votes. `rank` is this replica's place among the voters.
    pub(crate) fn vote_answered(&mut self, now: Duration, rank: usize) {
        if let Some(voted_at) = self.voted_at.take_if(|_| self.has_given_up) {
            // One of the two may have been paused instead.
            let round_trip = now.saturating_sub(voted_at).min(4 * self.backoff());
            self.extra_wait = round_trip + round_trip * 3 / 2 * rank as u32;
        }
    }

    /// Whether a leader may expect answers by now, and so should step down without them.
    pub(crate) fn expects_answers(&self, now: Duration) -> bool {
        now >= self.answers_due
    }

    /// This replica led until now.
    pub(crate) fn deposed(&mut self, now: Duration) {
        (self.unsynced_vote, self.votes) = (None, 0);
        self.due = now + self.timeout + self.some_of(self.timeout);
    }

    /// The connection to the leader's node is gone, as if the node were. `rank` tells the voters that
    /// remain apart: they take turns, and the first campaigns as soon as it may.
    ///
    /// Two that campaign at once split the votes, and a second election costs most of a second. So the
    /// turns are further apart than ticks are, whatever was drawn before.
    pub(crate) fn leader_lost(&mut self, now: Duration, rank: usize) {
        // The others heard the leader last at about the same time; a bit later they will vote.
        let turn = self.heartbeat / 4 + self.heartbeat * rank as u32;
        (self.due, self.has_lost_leader) = (now.max(self.promised_until) + turn, true);
    }

    /// This replica has voted, for itself or another.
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
            self.due = now + self.extra_wait + wait + self.some_of(wait);
        }
    }

    /// One split vote is ordinary.
    fn backoff(&self) -> Duration {
        self.timeout / 2 * (1 << self.votes.saturating_sub(2).min(DOUBLINGS_MAX))
    }

    /// Whether to vote for others.
    pub(crate) fn may_vote(&self, now: Duration) -> bool {
        now >= self.heard + self.timeout || self.has_lost_leader && now >= self.promised_until
    }

    /// Whether to campaign now. Then it is tried again some time later, unless a leader is heard.
    pub(crate) fn is_due(&mut self, now: Duration) -> bool {
        if now < self.due {
            return false;
        }
        self.due = now + self.timeout / 2 + self.some_of(self.timeout / 2);
        self.has_given_up = true;
        true
    }

    /// More than the elections that a restored disk is likely to have missed; random, in case one of those has skipped too.
    pub(crate) fn terms_to_skip(&mut self) -> u64 {
        100 + self.rng.draw() % 100
    }

    /// A time from zero to that one.
    fn some_of(&mut self, most: Duration) -> Duration {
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
            let heard = Duration::from_millis(100_000 + moment);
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
                Election::new(&config, heard)
            });
            // Its messages do not arrive at once.
            first.promise(heard + Duration::from_millis(moment % 10), Duration::ZERO);
            for (rank, election) in [&mut first, &mut second].into_iter().enumerate() {
                election.leader_lost(heard + Duration::from_millis(10), rank);
            }
            // The nodes of one machine tick together.
            let mut now = tick * heard.div_duration_f64(tick).ceil() as u32;
            while !first.is_due(now) {
                assert!(!second.is_due(now), "the second is before its turn");
                now += tick;
            }
            assert!(now <= heard + heartbeat * 6, "{now:?}");
            assert!(!second.is_due(now), "both campaign");
        }
    }
}
