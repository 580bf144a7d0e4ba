//! When a replica campaigns, and when it refuses its vote.
//!
//! Both are told in real time rather than in ticks, since leases of leaders rest on them: for one
//! election timeout after it last heard from a leader a replica neither votes for another nor campaigns
//! itself. A replica that has just started cannot know whom it heard, and does neither for as long.

use std::time::Duration;

use base::Rng;

use crate::config::Config;

/// The clock of elections of one replica that does not lead.
#[derive(Debug)]
pub(crate) struct Election {
    timeout: Duration,
    heartbeat: Duration,
    rng: Rng,
    /// When a leader was last heard from.
    heard: Duration,
    /// When to campaign.
    due: Duration,
    /// The end of a grace period that the leader has announced.
    grace_until: Duration,
}

impl Election {
    pub(crate) fn new(config: &Config, now: Duration) -> Election {
        let mut election = Election {
            timeout: config.election,
            heartbeat: config.heartbeat,
            rng: Rng::new(config.seed),
            heard: now,
            due: now,
            grace_until: now,
        };
        election.heard(now);
        election
    }

    /// From the next [`Election::heard`] on, only a lost connection makes this replica campaign before that time.
    pub(crate) fn grant_grace(&mut self, until: Duration) {
        self.grace_until = until;
    }

    /// A leader was heard from.
    pub(crate) fn heard(&mut self, now: Duration) {
        self.heard = now;
        self.due = now.max(self.grace_until) + self.timeout + self.some_of(self.timeout);
    }

    /// This replica led until now.
    pub(crate) fn deposed(&mut self, now: Duration) {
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
        self.due = now.max(self.heard + self.timeout) + turn;
    }

    /// Whether to vote for others.
    pub(crate) fn may_vote(&self, now: Duration) -> bool {
        now >= self.heard + self.timeout
    }

    /// Whether to campaign now. Then it is tried again some time later, unless a leader is heard.
    pub(crate) fn is_due(&mut self, now: Duration) -> bool {
        if now < self.due {
            return false;
        }
        self.due = now + self.timeout / 2 + self.some_of(self.timeout / 2);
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
            first.heard(heard + Duration::from_millis(moment % 10));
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
