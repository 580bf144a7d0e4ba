//! Who holds a copy: changes of that, and how far the copies are.

use std::collections::BTreeSet;
use std::time::Duration;

use base::ReplicaId;
use meta::{Member, Membership, Role};
use raft::ProgressState;
use thiserror::Error;

use super::Shard;
use crate::entry::MemberChange;

/// A learner that misses fewer entries than this may vote: what it misses is on its way.
pub(super) const CAUGHT_UP_ENTRIES: u64 = 256;

/// Why members are not changed, or the leadership not handed over. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeRefused {
    /// This replica does not lead.
    #[error("this replica does not lead the shard")]
    NotLeader,
    /// There is one change at a time, and none before the leader's first entry is applied.
    #[error("another membership change is in progress")]
    InProgress,
    /// The learner misses too much.
    #[error("the replica has not caught up yet")]
    NotCaughtUp,
    /// It leads; another has to, first.
    #[error("the replica leads the shard")]
    IsLeader,
    /// No such replica, or none that votes where one is needed.
    #[error("there is no such replica, or it does not vote")]
    Unknown,
    /// A node holds one copy at most.
    #[error("the node holds another replica of the shard")]
    NodeTaken,
}

/// How far a replica is, as its leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Which.
    pub replica: ReplicaId,
    /// The last entry that it is known to hold.
    pub matched: u64,
    /// Whether it has answered within an election timeout.
    pub active: bool,
    /// Whether it is to take a snapshot.
    pub snapshotting: bool,
}

/// Carries a change out.
pub(crate) fn change(membership: &mut Membership, change: MemberChange) {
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

impl Shard {
    /// Whether a change of members is under way, or could be forgotten by a crash.
    pub fn change_pending(&self) -> bool {
        self.applied_term != self.term()
            || self.raft.raft.has_pending_conf()
            || self.persisted < self.members_recorded
    }

    /// How many replicas vote; 0 while a change is pending.
    pub fn settled_voters(&self) -> usize {
        match self.change_pending() {
            true => 0,
            false => self.membership().voters().count(),
        }
    }

    /// Proposes a change of members. One that is done already is none: so it can be asked for again.
    ///
    /// A sole voter proposes a promotion only when the learner next answers.
    ///
    /// # Errors
    /// [`ChangeRefused`].
    pub fn change_members(&mut self, change: MemberChange) -> Result<(), ChangeRefused> {
        self.propose_members(change, false)
    }

    fn propose_members(
        &mut self,
        change: MemberChange,
        is_on_answer: bool,
    ) -> Result<(), ChangeRefused> {
        if !self.is_leader() {
            return Err(ChangeRefused::NotLeader);
        }
        if self.change_pending() || self.lost_voters.is_some() {
            return Err(ChangeRefused::InProgress);
        }
        let known = self.membership().get(change.replica());
        match change {
            MemberChange::AddLearner { replica, node } => {
                if known.is_some() {
                    return Ok(());
                }
                if let Some(other) = self.membership().of_node(node)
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
                let progress = self.raft.raft.prs().get(replica.0);
                let matched = progress.map_or(0, |progress| progress.matched);
                // Without what the log begins with it still waits for a snapshot, however short the log is.
                let needs_snapshot = matched < self.raft.store().base().max(1);
                // With the vote of one that is gone, two voters would stand still, for good if its disk is gone as well.
                let is_gone = !self.has_answered(replica.0, 2 * self.config.heartbeat);
                if is_gone || needs_snapshot || matched + CAUGHT_UP_ENTRIES < self.last_index() {
                    return Err(ChangeRefused::NotCaughtUp);
                }
                if self.rejects_learner(replica) {
                    return Err(ChangeRefused::NotCaughtUp);
                }
                // The second voter is indispensable until the third has come, so it must be alive at the last moment.
                if self.membership().voter_count() == 1 && !is_on_answer {
                    self.promoting = Some((replica, self.now + 2 * self.config.heartbeat));
                    self.raft.ping();
                    return Ok(());
                }
            }
            MemberChange::Remove { replica } => {
                if replica == self.config.replica {
                    return Err(ChangeRefused::IsLeader);
                }
                if known.is_none() {
                    return Ok(());
                }
            }
        }
        self.last_changed = Some(change.replica());
        // What a leader refuses while it hands over is asked for again.
        self.raft
            .propose_conf_change(change.payload(), change.to_raft())
            .map_err(|_| ChangeRefused::InProgress)
    }

    /// Proposes the promotion that waits for this replica's answer, if one does.
    pub(super) fn promote_on_answer(&mut self, sender: u64) {
        if let Some((replica, until)) = self.promoting.take_if(|it| it.0 == ReplicaId(sender))
            && self.now < until
        {
            // If it is refused, it is asked for again.
            let _refused = self.propose_members(MemberChange::Promote { replica }, true);
        }
    }

    pub(super) fn apply_members(&mut self, change: MemberChange) {
        let mut membership = self.membership().clone();
        self::change(&mut membership, change);
        // The routes to those that are gone stay: they may still have to be answered.
        if let MemberChange::Remove { replica } = change {
            self.answered.remove(&replica.0);
            self.elections.remove(&replica.0);
            self.disks.heard(replica.0, 0);
        }
        let applied = self.raft.apply_conf_change(&change.to_raft());
        let state = applied.expect("a change of one member is always possible");
        let ids = |members: &[u64]| members.iter().copied().collect::<BTreeSet<_>>();
        let voters = membership.voters().map(|voter| voter.replica.0);
        assert_eq!(
            ids(&state.voters),
            voters.collect::<BTreeSet<_>>(),
            "Raft and the shard agree on who votes"
        );
        self.raft.mut_store().set_membership(membership);
        // Nobody proposes to remove a leader, yet one may come to lead with its own removal in its log. Raft
        // would have it lead on, and panics at the next entry that is committed.
        let is_removed = self.membership().get(self.config.replica).is_none();
        self.lost_voters.take_if(|_| is_removed);
        if is_removed && self.replicates() {
            let term = self.term();
            self.raft.raft.become_follower(term, 0);
        }
    }

    /// Nobody has taken the leadership that was offered: proposals are taken again. The other may still be elected, whenever
    /// the offer reaches it.
    pub fn keep_leading(&mut self) {
        self.raft.raft.abort_leader_transfer();
    }

    /// Has another voter take the leadership over. Until it has, or [`Shard::keep_leading`] ends it, proposals are refused.
    ///
    /// # Errors
    /// [`ChangeRefused`].
    pub fn transfer(&mut self, to: ReplicaId) -> Result<(), ChangeRefused> {
        if !self.is_leader() {
            return Err(ChangeRefused::NotLeader);
        }
        if to == self.config.replica {
            return Ok(());
        }
        let voter = self.membership().get(to);
        if voter.is_none_or(|voter| voter.role != Role::Voter) {
            return Err(ChangeRefused::Unknown);
        }
        // A voter with a pending change is being removed. It would step down at once, and leave the shard to an election.
        if self.last_changed == Some(to) && self.raft.raft.has_pending_conf() {
            return Err(ChangeRefused::InProgress);
        }
        // It will be elected without regard to the lease, even if that takes long.
        self.offered_in = self.term();
        self.raft.transfer_leader(to.0);
        Ok(())
    }

    /// Whether this replica has begun a [transfer](Shard::transfer) in that term.
    pub fn has_transferred_in(&self, term: u64) -> bool {
        self.offered_in == term
    }

    /// Whether a replica was heard from within that time.
    ///
    /// Raft's own note of who was active is wiped with each check of the quorum: who looks right after one, and
    /// again and again at the same beat, would take all for gone.
    pub(super) fn has_answered(&self, replica: u64, within: Duration) -> bool {
        let at = self.answered.get(&replica);
        at.is_some_and(|at| self.now.saturating_sub(*at) < within)
    }

    /// The last entry that this replica's log has taken, synced as far as `storage.fsync` asks.
    pub fn persisted_index(&self) -> u64 {
        self.raft.raft.raft_log.persisted
    }

    /// How far the replicas are; known to the leader alone.
    pub fn progress(&self) -> Vec<Progress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let all = self.raft.raft.prs().iter();
        let mut all: Vec<Progress> = all
            .map(|(&replica, progress)| Progress {
                replica: ReplicaId(replica),
                matched: progress.matched,
                active: replica == self.config.replica.0
                    || self.has_answered(replica, self.config.election),
                snapshotting: progress.state == ProgressState::Snapshot,
            })
            .collect();
        all.sort_by_key(|progress| progress.replica);
        all
    }
}
