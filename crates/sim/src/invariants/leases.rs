//! Nobody leads while one who led before may still read under a lease, and nobody reads under one once
//! another leads.
//!
//! Stale reads would follow, but only from clients that ask the right two nodes in the right milliseconds.
//!
//! A resize can give the id of a removed shard to a new one. They are different Raft groups, which the cluster map tells apart
//! by the id of their first replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{ReplicaId, ShardId};
use cluster_map::ClusterMap;

use super::{Invariant, ReplicaKey, Violation, violated};

/// One of the shards that have had an id, named by its first replica. For a shard of the bootstrap, that is 0.
type Incarnation = (ShardId, ReplicaId);

/// Until when whom a lease protects, in true time, and in which term.
#[derive(Debug, Default)]
pub(super) struct Leases {
    held: BTreeMap<Incarnation, BTreeMap<ReplicaId, (u64, Duration)>>,
    /// The highest term in which somebody led.
    newest: BTreeMap<Incarnation, u64>,
    /// The shards that resizes have added.
    added: BTreeSet<Incarnation>,
}

impl Leases {
    /// A replica of shard 0 has this map. No node creates a shard before one has had it in a map.
    pub(super) fn note_map(&mut self, map: &ClusterMap) {
        let added = map.resizing.added.iter();
        (self.added).extend(added.map(|(shard, it)| (*shard, it.first_replica)));
    }

    fn incarnation(&self, key: ReplicaKey) -> Incarnation {
        let bootstrapped = (key.shard, ReplicaId(0));
        let mut earlier = self.added.range(bootstrapped..=(key.shard, key.replica));
        earlier.next_back().copied().unwrap_or(bootstrapped)
    }

    /// A replica has taken a turn and has a lease until then, if that is not past.
    pub(super) fn turned(
        &mut self,
        key: ReplicaKey,
        (term, leads): (u64, bool),
        until: Duration,
        now: Duration,
    ) -> Result<(), Violation> {
        let incarnation = self.incarnation(key);
        if leads {
            let newest = self.newest.entry(incarnation).or_default();
            *newest = term.max(*newest);
        }
        let held = self.held.entry(incarnation).or_default();
        held.retain(|replica, (_, until)| *replica != key.replica && *until > now);
        let former = held
            .iter()
            .find(|(_, (earlier, _))| leads && *earlier < term);
        if let Some((replica, (earlier, until))) = former {
            return violated(
                Invariant::Leases,
                format!(
                    "replica {} leads shard {} in term {term}, and the lease of replica {} of term {earlier} \
                     lasts for another {:?}",
                    key.replica.0,
                    key.shard.0,
                    replica.0,
                    *until - now
                ),
            );
        }
        if until > now {
            held.insert(key.replica, (term, until));
        }
        Ok(())
    }

    /// A leader of that term has read for a client without asking anybody.
    pub(super) fn read(&self, key: ReplicaKey, term: u64) -> Result<(), Violation> {
        match self.newest.get(&self.incarnation(key)) {
            Some(&newest) if newest > term => violated(
                Invariant::Leases,
                format!(
                    "replica {} reads shard {} as the leader of term {term}, and another leads in term {newest}",
                    key.replica.0, key.shard.0
                ),
            ),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(replica: u64) -> ReplicaKey {
        ReplicaKey {
            shard: ShardId(1),
            replica: ReplicaId(replica),
        }
    }

    #[test]
    fn only_a_new_incarnation_may_lead_beside_a_lease_whatever_the_terms() {
        let at = Duration::from_millis;
        for (replica, term, is_new) in [(9, 2_000_002, false), (10, 6, true), (11, 6, true)] {
            let mut leases = Leases::default();
            leases.added.insert((ShardId(1), ReplicaId(10)));
            assert_eq!(leases.turned(key(1), (5, true), at(300), at(0)), Ok(()));
            let led = leases.turned(key(replica), (term, true), at(0), at(100));
            assert_eq!(led.is_ok(), is_new);
            assert_eq!(leases.read(key(1), 5).is_ok(), is_new);
        }
    }

    #[test]
    fn a_leader_beside_a_lease_is_seen() {
        let at = Duration::from_millis;
        let mut leases = Leases::default();
        assert_eq!(leases.turned(key(1), (5, true), at(300), at(0)), Ok(()));
        assert_eq!(leases.turned(key(2), (6, false), at(0), at(100)), Ok(()));
        assert!(leases.turned(key(2), (6, true), at(0), at(200)).is_err());
        assert_eq!(leases.read(key(2), 6), Ok(()));
        assert!(leases.read(key(1), 5).is_err());
        // It is over, or given up.
        assert_eq!(leases.turned(key(2), (6, true), at(0), at(300)), Ok(()));
        assert_eq!(leases.turned(key(1), (5, true), at(600), at(300)), Ok(()));
        assert_eq!(leases.turned(key(1), (5, true), at(0), at(310)), Ok(()));
        assert_eq!(leases.turned(key(2), (6, true), at(0), at(320)), Ok(()));
    }
}
