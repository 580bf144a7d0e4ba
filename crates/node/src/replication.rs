//! How many replicas hold the writes that were acknowledged before some moment: what `WAIT`, `WAITAOF` and `SAVE` decide by.
//!
//! The coordinator asks all nodes for a [`Position`] in each shard, again and again, and feeds the answers to a [`Tally`].
//!
//! 1. The *target* is the applied index of the current leader, which covers every acknowledged write. A deposed leader may
//!    report too little, so it must hold a lease, or a majority of the voters must report no later term (Raft's ReadIndex).
//! 2. A replica holds the target if it says so, or if the leader has its acknowledgement. Only committed entries count, as
//!    others may be replaced.
//! 3. It holds the target on disk only if it says so itself: `storage.fsync` is a setting of each node.
//!
//! Nodes of format 1 report nothing. What only they could confirm is neither counted nor waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::layout::{List, MayBeZero};
use base::{NodeId, layout};
use meta::Role;
use shard::Shard;

/// How far one replica is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    term: u64,
    /// The last committed entry that is in its log.
    stored: u64,
    applied: u64,
    has_lease: bool,
    /// Empty unless it leads and has applied all entries of earlier terms.
    members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    node: NodeId,
    votes: bool,
    /// The last committed entry that it has acknowledged; 0 while it is down.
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
    /// How many others there are.
    pub followers: usize,
}

/// The answers about one shard. All must have been asked for after the writes in question were acknowledged.
#[derive(Debug, Default)]
pub struct Tally {
    /// Whether only synced copies count. Each node then syncs its log between taking a position and sending it.
    on_disk: bool,
    positions: BTreeMap<NodeId, Position>,
    old_nodes: BTreeSet<NodeId>,
    /// The leader, and the index to reach.
    target: Option<(NodeId, u64)>,
    /// The followers in a majority, if a node of format 1 leads.
    under_old_leader: Option<usize>,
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
        self.old_nodes.remove(&node);
        self.positions.insert(node, position);
        if self.target.is_none() {
            let leader = self
                .positions
                .iter()
                .find(|(_, it)| self.is_current_leader(it));
            self.target = leader.map(|(node, leader)| (*node, leader.applied));
        }
    }

    /// Records that a node of format 1 cannot answer. If it leads, `voters` is their number.
    pub fn note_old(&mut self, node: NodeId, voters: Option<usize>) {
        self.old_nodes.insert(node);
        self.under_old_leader = voters.map(|voters| voters / 2).or(self.under_old_leader);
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

    /// The copies that are confirmed so far.
    pub fn copies(&self) -> Copies {
        match (self.target, self.under_old_leader) {
            // It acknowledged the writes, so a majority has them.
            (None, Some(followers)) if !self.on_disk => Copies {
                leader: true,
                followers,
            },
            _ => self.count(|_| !self.on_disk),
        }
    }

    /// Whether the wait for `wanted` is over: they are confirmed, or the rest could only be by nodes of format 1.
    pub fn is_done(&self, wanted: Copies) -> bool {
        if self.target.is_none() {
            return self.under_old_leader.is_some();
        }
        let copies = self.count(|node| !self.on_disk || self.old_nodes.contains(&node));
        copies.leader >= wanted.leader && copies.followers >= wanted.followers
    }

    /// Counts the nodes that report the target, and those for which a leader's report suffices.
    fn count(&self, leader_suffices: impl Fn(NodeId) -> bool) -> Copies {
        let Some((leader, target)) = self.target else {
            return Copies::default();
        };
        let own = self.positions.iter().map(|(node, it)| (*node, it.stored));
        let members = self.positions.values().flat_map(|it| &it.members);
        let acknowledged = members
            .filter(|it| leader_suffices(it.node))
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

    /// A leader of the nodes 1 to 3, which have acknowledged so much.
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
        tally.note_old(NodeId(3), None);
        assert!(tally.is_done(copies(2)));
        assert_eq!(tally.copies(), copies(1));
    }

    #[test]
    fn an_old_leader_proves_a_majority_and_no_disk() {
        for (on_disk, expected) in [(false, copies(2)), (true, Copies::default())] {
            let mut tally = Tally::new(on_disk);
            tally.note_old(NodeId(1), Some(5));
            assert!(tally.is_done(copies(4)));
            assert_eq!(tally.copies(), expected);
        }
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
