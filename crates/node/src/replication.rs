//! Counts the replicas that hold the writes acknowledged before some moment, for `WAIT`, `WAITAOF` and `SAVE`.
//!
//! The coordinator repeatedly asks all nodes for a [`Position`] in each shard, and feeds the answers to a [`Tally`].
//!
//! 1. The *target* is the applied index of the current leader, which covers every acknowledged write. A deposed leader may report too
//!    low an index. So the leader must hold a lease, or a majority of the voters must report no later term (Raft's ReadIndex).
//! 2. A replica holds the target if it reports that, or if the leader has its acknowledgement. Only committed entries count, because
//!    uncommitted ones may still be replaced.
//! 3. A replica counts as holding the target on disk only if it reports that itself. Its acknowledgement to the leader does not prove
//!    it, because each node has its own `storage.fsync`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::layout::{List, MayBeZero};
use base::{NodeId, layout};
use cluster_map::Role;
use shard::Shard;

/// The log position of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    term: u64,
    /// The last committed entry in the replica's log.
    stored: u64,
    applied: u64,
    has_lease: bool,
    /// Empty unless the replica leads and has applied all entries of earlier terms.
    members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    node: NodeId,
    votes: bool,
    /// The last committed entry that the member has acknowledged; 0 while it is down.
    stored: u64,
}

layout!(Position {
    term,
    stored,
    applied,
    has_lease,
    members: List
});
layout!(Member {
    node: MayBeZero,
    votes,
    stored
});

impl Position {
    /// The position of a replica at that monotonic time.
    pub fn of(shard: &Shard, now: Duration) -> Position {
        let is_current = shard.applied_term() == shard.term();
        let progress = shard.progress().into_iter().filter(|_| is_current);
        let members = progress.filter_map(|progress| {
            let member = shard.membership().get(progress.replica)?;
            let matched = if progress.active { progress.matched } else { 0 };
            Some(Member {
                node: member.node,
                votes: member.role == Role::Voter,
                stored: matched.min(shard.committed()),
            })
        });
        Position {
            term: shard.term(),
            stored: shard.persisted_index().min(shard.committed()),
            applied: shard.applied(),
            has_lease: now < shard.lease_until(),
            members: members.collect(),
        }
    }
}

/// A number of replicas that hold some writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// Whether the leader is one of them.
    pub leader: bool,
    /// The number of followers among them.
    pub followers: usize,
}

/// Collects the positions of one shard. All must have been requested after the writes in question were acknowledged.
#[derive(Debug, Default)]
pub struct Tally {
    /// Whether only synced copies count. Each node then syncs its log between taking a position and sending it.
    on_disk: bool,
    positions: BTreeMap<NodeId, Position>,
    /// The leader, and the index to reach.
    target: Option<(NodeId, u64)>,
}

impl Tally {
    /// A tally of copies in logs, or of those that are also synced.
    pub fn new(on_disk: bool) -> Tally {
        Tally {
            on_disk,
            ..Tally::default()
        }
    }

    /// Records a node's answer.
    pub fn note(&mut self, node: NodeId, position: Position) {
        self.positions.insert(node, position);
        if self.target.is_none() {
            let leader = self
                .positions
                .iter()
                .find(|(_, it)| self.is_current_leader(it));
            self.target = leader.map(|(node, leader)| (*node, leader.applied));
        }
    }

    fn is_current_leader(&self, leader: &Position) -> bool {
        let voters = || leader.members.iter().filter(|member| member.votes);
        let answers = voters().filter_map(|voter| self.positions.get(&voter.node));
        let confirming = answers.filter(|voter| (1..=leader.term).contains(&voter.term));
        leader.has_lease || confirming.count() > voters().count() / 2
    }

    /// The leader and an index that covers all the writes, once they are known.
    pub fn target(&self) -> Option<(NodeId, u64)> {
        self.target
    }

    /// Whether the copies in `wanted` are confirmed.
    pub fn is_done(&self, wanted: Copies) -> bool {
        let copies = self.copies();
        self.target.is_some()
            && copies.leader >= wanted.leader
            && copies.followers >= wanted.followers
    }

    /// The copies that are confirmed so far: by their own nodes, or by a leader unless they must be on disk.
    pub fn copies(&self) -> Copies {
        let Some((leader, target)) = self.target else {
            return Copies::default();
        };
        let own = self.positions.iter().map(|(node, it)| (*node, it.stored));
        let members = self.positions.values().flat_map(|it| &it.members);
        let acknowledged = members
            .filter(|_| !self.on_disk)
            .map(|it| (it.node, it.stored));
        let holders = own
            .chain(acknowledged)
            .filter(|(_, stored)| *stored >= target);
        let mut holders: BTreeSet<NodeId> = holders.map(|(node, _)| node).collect();
        Copies {
            leader: holders.remove(&leader),
            followers: holders.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::layout::{Layout, Plain, Record};

    use super::*;

    fn follower(term: u64, stored: u64) -> Position {
        Position {
            term,
            stored,
            applied: stored,
            ..Position::default()
        }
    }

    /// A leader of the nodes 1 to 3, which have acknowledged the indexes in `stored`.
    fn leader(term: u64, has_lease: bool, stored: [u64; 3]) -> Position {
        let member = |(node, stored)| Member {
            node: NodeId(node),
            votes: true,
            stored,
        };
        Position {
            has_lease,
            members: (1..).zip(stored).map(member).collect(),
            ..follower(term, stored.into_iter().max().unwrap())
        }
    }

    fn copies(followers: usize) -> Copies {
        Copies {
            leader: true,
            followers,
        }
    }

    #[test]
    fn later_writes_do_not_move_the_target() {
        let mut tally = Tally::new(false);
        tally.note(NodeId(1), leader(1, true, [10, 10, 9]));
        assert_eq!(tally.copies(), copies(1));
        assert!(!tally.is_done(copies(2)));
        tally.note(NodeId(1), leader(1, true, [20, 20, 10]));
        assert!(tally.is_done(copies(2)));
    }

    #[test]
    fn a_deposed_leader_sets_no_target() {
        let mut tally = Tally::new(false);
        tally.note(NodeId(1), leader(1, false, [5, 5, 5]));
        tally.note(NodeId(3), follower(2, 8));
        assert_eq!((tally.target(), tally.copies()), (None, Copies::default()));
        tally.note(NodeId(2), leader(2, false, [0, 8, 8]));
        assert_eq!(
            (tally.target(), tally.copies()),
            (Some((NodeId(2), 8)), copies(1))
        );
    }

    #[test]
    fn only_a_node_itself_confirms_its_disk() {
        let mut tally = Tally::new(true);
        tally.note(NodeId(1), leader(1, true, [10, 10, 10]));
        assert_eq!(tally.copies(), copies(0));
        tally.note(NodeId(2), follower(1, 10));
        assert!(!tally.is_done(copies(2)));
        assert_eq!(tally.copies(), copies(1));
    }

    #[test]
    fn a_truncated_position_is_refused() {
        let position = leader(3, true, [7, 6, 0]);
        let bytes = Plain::encode(&position);
        for length in 0..=bytes.len() {
            let mut record = Vec::new();
            base::field::put_record(&mut record, |out| out.extend(&bytes[..length]));
            let decoded: Result<Position, _> = <Record>::decode(&record, "test");
            assert_eq!(
                decoded.ok().as_ref(),
                (length == bytes.len()).then_some(&position)
            );
        }
    }

    #[test]
    fn a_position_keeps_its_bytes() {
        let position = Position {
            applied: 4,
            ..leader(5, true, [7, 6, 8])
        };
        let encode = |position: Position| Plain::encode(&position);
        crate::pins::check("position", [encode(position)], |bytes| {
            Plain::decode(bytes, "position").ok().map(encode)
        });
    }
}
