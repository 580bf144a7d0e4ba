//! A replica's knowledge of the other members: when they last responded, which are slow (ADR 50), and which one is being added or
//! removed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{NodeId, ReplicaId};
use cluster_map::{Member, Membership, Role, SlowNodes, slowness_rank};
use raft::ProgressState;
use thiserror::Error;

use crate::entry::MemberChange;
use crate::raft_node::RaftNode;

/// A learner may be promoted if it lags by at most this many entries, which are presumably in flight.
const CAUGHT_UP_ENTRIES: u64 = 256;

/// Why a membership change or a leadership transfer was refused. The call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeRefused {
    /// This replica does not lead.
    #[error("this replica does not lead the shard")]
    NotLeader,
    /// Only one change may be pending, and none may begin before the leader's first entry is applied.
    #[error("another membership change is in progress")]
    InProgress,
    /// The learner lags too far behind, or does not respond.
    #[error("the replica has not caught up yet")]
    NotCaughtUp,
    /// The replica to remove is the leader. The leadership must be transferred first.
    #[error("the replica leads the shard")]
    IsLeader,
    /// The replica is not a member, or it is a learner where a voter is needed.
    #[error("there is no such replica, or it does not vote")]
    Unknown,
    /// The node already holds a replica of this shard.
    #[error("the node holds another replica of the shard")]
    NodeTaken,
}

/// The replication progress of a member, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member's id.
    pub replica: ReplicaId,
    /// The last index that is known to match the leader's log.
    pub matched: u64,
    /// Whether the member has responded within an election timeout.
    pub active: bool,
    /// Whether the member is waiting for a snapshot.
    pub snapshotting: bool,
}

/// Applies a change to a membership.
pub(crate) fn change_membership(membership: &mut Membership, change: MemberChange) {
    match change {
        MemberChange::AddLearner { replica, node } => membership.insert(Member {
            replica,
            node,
            role: Role::Learner,
        }),
        MemberChange::Promote { replica } => {
            if let Some(&member) = membership.get(replica) {
                membership.insert(Member {
                    role: Role::Voter,
                    ..member
                });
            }
        }
        MemberChange::Remove { replica } => {
            membership.remove(replica);
        }
    }
}

#[derive(Default)]
pub(crate) struct Peers {
    /// When each member last responded to this replica as its leader.
    answered: BTreeMap<u64, Duration>,
    /// The election timeout that each member has reported.
    election_timeouts: BTreeMap<u64, Duration>,
    slow: SlowNodes,
    /// Nodes that should not lead, for reasons other than being slow.
    unfit: Vec<NodeId>,
    /// A learner that is promoted if it responds before that time.
    promoting: Option<(ReplicaId, Duration)>,
    /// The subject of the last membership change that this replica has proposed.
    last_changed: Option<ReplicaId>,
}

impl Peers {
    pub(crate) fn note_answer(&mut self, replica: u64, now: Duration) {
        self.answered.insert(replica, now);
    }

    pub(crate) fn forget_answer(&mut self, replica: u64) {
        self.answered.remove(&replica);
    }

    pub(crate) fn last_answer(&self, replica: u64) -> Option<Duration> {
        self.answered.get(&replica).copied()
    }

    /// Whether a replica has responded within that time.
    ///
    /// Raft's own `recent_active` flag cannot answer this. Each quorum check clears it, so a caller that always runs right after that
    /// check would see every replica as down.
    pub(crate) fn has_answered(&self, raft: &RaftNode, replica: u64, within: Duration) -> bool {
        let at = self.answered.get(&replica);
        at.is_some_and(|at| raft.now().saturating_sub(*at) < within)
    }

    pub(crate) fn note_election_timeout(
        &mut self,
        raft: &RaftNode,
        replica: u64,
        timeout: Duration,
    ) {
        if !timeout.is_zero() && raft.membership().get(ReplicaId(replica)).is_some() {
            self.election_timeouts.insert(replica, timeout);
        }
    }

    /// The shortest election timeout of any member. It bounds the leader's read lease, because that member may vote for another leader
    /// after it.
    pub(crate) fn shortest_election_timeout(&self, raft: &RaftNode) -> Duration {
        self.election_timeouts
            .values()
            .copied()
            .fold(raft.config().election, Duration::min)
    }

    /// The progress of all members, as their leader knows it.
    pub(crate) fn progress(&self, raft: &RaftNode) -> Vec<Progress> {
        if !raft.is_leader() {
            return Vec::new();
        }
        let all = raft.raft.prs().iter();
        let mut all: Vec<Progress> = all
            .map(|(&replica, progress)| Progress {
                replica: ReplicaId(replica),
                matched: progress.matched,
                active: replica == raft.replica().0
                    || self.has_answered(raft, replica, raft.config().election),
                snapshotting: progress.state == ProgressState::Snapshot,
            })
            .collect();
        all.sort_by_key(|progress| progress.replica);
        all
    }

    pub(crate) fn set_slow_nodes(&mut self, slow: SlowNodes, unfit: Vec<NodeId>) {
        (self.slow, self.unfit) = (slow, unfit);
    }

    pub(crate) fn slowness_rank(&self, raft: &RaftNode, replica: ReplicaId) -> u8 {
        let member = raft.membership().get(replica);
        member.map_or(0, |it| slowness_rank(&self.slow, it.node))
    }

    /// A sort key that is greater for a replica that is better suited to take over the leadership.
    pub(crate) fn fitness(&self, raft: &RaftNode, replica: ReplicaId) -> impl Ord + use<> {
        let is_unfit = raft
            .membership()
            .get(replica)
            .is_none_or(|it| self.unfit.contains(&it.node));
        Reverse((
            self.is_sick(raft, replica.0),
            is_unfit,
            self.slowness_rank(raft, replica),
        ))
    }

    pub(crate) fn is_sick(&self, raft: &RaftNode, replica: u64) -> bool {
        let member = raft.membership().get(ReplicaId(replica));
        member
            .and_then(|it| self.slow.get(&it.node))
            .is_some_and(|it| it.is_sick)
    }

    pub(crate) fn is_too_slow_to_lead(&self, raft: &RaftNode) -> bool {
        let is_up = |it: &Member| self.has_answered(raft, it.replica.0, raft.config().election);
        let may_lead = |node| !self.unfit.contains(&node);
        raft.is_leader()
            && raft
                .membership()
                .outranks(raft.config().node, &self.slow, is_up, may_lead)
    }

    /// The extra time before a campaign. A replica on a slow node lets the others campaign first.
    pub(crate) fn campaign_delay(&self, raft: &RaftNode) -> Duration {
        raft.config().election * u32::from(self.slow.contains_key(&raft.config().node))
    }

    /// Validates a membership change and proposes it. This replica must lead, and no other change may be pending.
    ///
    /// `is_on_answer` says that the learner to promote has just responded. `rejects` is called for a learner that has caught up, and
    /// returns whether it must be replaced instead of promoted.
    pub(crate) fn propose_change(
        &mut self,
        raft: &mut RaftNode,
        change: MemberChange,
        is_on_answer: bool,
        rejects: impl FnOnce(&RaftNode, ReplicaId) -> bool,
    ) -> Result<(), ChangeRefused> {
        let known = raft.membership().get(change.replica());
        match change {
            MemberChange::AddLearner { replica, node } => {
                if known.is_some() {
                    return Ok(());
                }
                if let Some(other) = raft.membership().of_node(node)
                    && other.replica != replica
                {
                    return Err(ChangeRefused::NodeTaken);
                }
            }
            MemberChange::Promote { replica } => {
                match known {
                    None => return Err(ChangeRefused::Unknown),
                    Some(member) if member.role == Role::Voter => return Ok(()),
                    Some(_) => {}
                }
                let matched = raft.matched(replica.0);
                // A learner without the start of the log still waits for a snapshot, however short the log is.
                let needs_snapshot = matched < raft.store().base().max(1);
                // Promoting a learner that is down would block a shard of two voters, and permanently so if its disk is lost.
                let is_gone = !self.has_answered(raft, replica.0, 2 * raft.config().heartbeat);
                if is_gone || needs_snapshot || matched + CAUGHT_UP_ENTRIES < raft.last_index() {
                    return Err(ChangeRefused::NotCaughtUp);
                }
                if rejects(raft, replica) {
                    return Err(ChangeRefused::NotCaughtUp);
                }
                // With two voters, every commit needs the second one. So it must have responded immediately before its promotion.
                if raft.membership().voter_count() == 1 && !is_on_answer {
                    self.promoting = Some((replica, raft.now() + 2 * raft.config().heartbeat));
                    raft.ping();
                    return Ok(());
                }
            }
            MemberChange::Remove { replica } => {
                if replica == raft.replica() {
                    return Err(ChangeRefused::IsLeader);
                }
                if known.is_none() {
                    return Ok(());
                }
            }
        }
        self.last_changed = Some(change.replica());
        // Raft refuses during a leadership transfer. The driver then retries.
        raft.propose_conf_change(change.payload(), change.to_raft())
            .map_err(|_| ChangeRefused::InProgress)
    }

    /// Whether a promotion was waiting for this response of `sender`, and has not timed out.
    pub(crate) fn take_promotion(&mut self, sender: ReplicaId, now: Duration) -> bool {
        self.promoting
            .take_if(|it| it.0 == sender)
            .is_some_and(|(_, until)| now < until)
    }

    /// Applies a committed membership change to Raft and to the log store.
    pub(crate) fn apply_change(&mut self, raft: &mut RaftNode, change: MemberChange) {
        let mut membership = raft.membership().clone();
        change_membership(&mut membership, change);
        // The route to a removed replica is kept, because its messages may still need responses.
        if let MemberChange::Remove { replica } = change {
            self.answered.remove(&replica.0);
            self.election_timeouts.remove(&replica.0);
        }
        let applied = raft.apply_conf_change(&change.to_raft());
        let state = applied.expect("a change of one member is always possible");
        let ids = |members: &[u64]| members.iter().copied().collect::<BTreeSet<_>>();
        let voters = membership.voters().map(|voter| voter.replica.0);
        assert_eq!(
            ids(&state.voters),
            voters.collect::<BTreeSet<_>>(),
            "Raft and the shard agree on who votes"
        );
        raft.mut_store().set_membership(membership);
    }

    /// See [`Shard::transfer`](crate::Shard::transfer).
    pub(crate) fn transfer(&self, raft: &mut RaftNode, to: ReplicaId) -> Result<(), ChangeRefused> {
        if !raft.is_leader() {
            return Err(ChangeRefused::NotLeader);
        }
        if to == raft.replica() {
            return Ok(());
        }
        if !raft.votes(to.0) {
            return Err(ChangeRefused::Unknown);
        }
        // If the pending membership change is about this voter, it removes the voter. As leader, that voter would step down at once, and
        // leave the shard to an election.
        if self.last_changed == Some(to) && raft.raft.has_pending_conf() {
            return Err(ChangeRefused::InProgress);
        }
        raft.transfer(to);
        Ok(())
    }
}
