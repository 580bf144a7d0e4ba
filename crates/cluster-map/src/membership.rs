//! Which replicas a shard has, on which nodes, and which of them vote.

use base::field::Fields;
use base::layout::{Decoded, Layout, List, Plain, Versioned, require};
use base::{NodeId, ReplicaId, layout, tagged};

/// What a replica is to its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// It counts for majorities and may lead.
    Voter,
    /// It receives the log and counts for nothing.
    Learner,
}

tagged!(Role, "role", { 1 => Voter, 2 => Learner });

/// One replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that has it.
    pub node: NodeId,
    /// Whether it votes.
    pub role: Role,
}

layout!(Member {
    replica,
    node,
    role
});

/// The replicas of a shard, sorted by id, each id once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership(Vec<Member>);

impl Versioned for Membership {
    const VERSION: (u16, u16) = (1, 0);
    const WHAT: &str = "membership of a shard";
}

impl Layout<'_, Membership> for Plain {
    fn put(membership: &Membership, out: &mut Vec<u8>) {
        <List>::put(&membership.0, out);
    }

    fn read(fields: &mut Fields<'_>, _: &'static str) -> Decoded<Membership> {
        let members = Membership(<List>::read(fields, "member")?);
        require(members, Membership::is_sorted, "order of members")
    }
}

impl Membership {
    /// These members, in any order.
    ///
    /// # Panics
    /// If two have the same replica id.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Membership {
        let mut members: Vec<Member> = members.into_iter().collect();
        members.sort_by_key(|member| member.replica);
        let membership = Membership(members);
        assert!(membership.is_sorted(), "duplicate replica in a membership");
        membership
    }

    fn is_sorted(&self) -> bool {
        self.0.is_sorted_by(|one, next| one.replica < next.replica)
    }

    /// All members, lowest replica first.
    pub fn members(&self) -> &[Member] {
        &self.0
    }

    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(|member| member.role == Role::Voter)
    }

    /// How many those are; no shard has more than a few.
    pub fn voter_count(&self) -> u8 {
        u8::try_from(self.voters().count()).unwrap_or(u8::MAX)
    }

    /// The members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(|member| member.role == Role::Learner)
    }

    /// The member of that replica.
    pub fn get(&self, replica: ReplicaId) -> Option<&Member> {
        let found = self
            .0
            .binary_search_by_key(&replica, |member| member.replica);
        found.ok().map(|at| &self.0[at])
    }

    /// The member on that node. Should it have several, which no plan brings about, the newest.
    pub fn of_node(&self, node: NodeId) -> Option<&Member> {
        self.0.iter().rev().find(|member| member.node == node)
    }

    /// Adds the member, or replaces the one with its replica id.
    pub fn insert(&mut self, member: Member) {
        match self
            .0
            .binary_search_by_key(&member.replica, |member| member.replica)
        {
            Ok(at) => self.0[at] = member,
            Err(at) => self.0.insert(at, member),
        }
    }

    /// Removes and gives the member of that replica, if there is one.
    pub fn remove(&mut self, replica: ReplicaId) -> Option<Member> {
        let found = self
            .0
            .binary_search_by_key(&replica, |member| member.replica);
        found.ok().map(|at| self.0.remove(at))
    }
}
