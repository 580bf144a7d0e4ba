//! Restores a quorum after voters are gone for good (ADR 43).
//!
//! The lost voters count as agreeing with whatever all survivors agree on. So Raft elects the survivor with the newest log, which then
//! removes the lost voters by ordinary membership changes. Unanimity intersects every other quorum of survivors.

use std::collections::BTreeMap;

use base::{Db, Feature, NodeId, ReplicaId, Timestamp};
use commands::cross::handover::numbers;
use commands::log::{self, BatchHeader};
use commands::reconcile::SUSPEND;
use keyspace::{Budget, Settings, ShardState};
use meta::Change;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use super::proposals::batch;
use crate::entry::{self, MemberChange};

/// The new term is this far beyond the log's, and so beyond any that the lost voters have used or will reach.
const TERM_STEP: u64 = 100_000;

/// What every surviving replica of a shard without a leader is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivors {
    /// All of them, also the learners.
    pub replicas: BTreeMap<ReplicaId, NodeId>,
    /// In shard 0: what the new leader proposes before anything else.
    pub change: Option<Change>,
    /// From format 4 on: the number with which it then [suspends](SUSPEND) the shard.
    pub fence: Option<u64>,
}

pub(super) struct LostVoters {
    survivors: Survivors,
    /// The type and term of each survivor's last granted vote.
    grants: BTreeMap<ReplicaId, (MessageType, u64)>,
    /// The last entry that this replica proposed at its election. It must not serve reads before that is committed.
    opening: u64,
}

/// After a [`Change::Recover`], shard 0 has the newest settings that survive, and all nodes adopt them. Returns whether it is one.
pub(crate) fn restore_settings(change: &Change, state: &mut ShardState) -> bool {
    let Change::Recover { newest, .. } = change else {
        return false;
    };
    let known = Settings::decode(&newest.settings.bytes).ok();
    let known = known.filter(|it| it.version() > state.settings().version());
    state.set_settings(known.as_ref().unwrap_or(state.settings()).reissued());
    true
}

impl Shard {
    /// The term and the time of the log's last entry, if this replica has data, and has had no leader for an election timeout.
    pub fn leaderless_end(&self) -> Option<(u64, Timestamp)> {
        (self.last_index() > 0 && !self.replicates() && self.election.may_vote(self.now))
            .then(|| (self.raft.raft.raft_log.last_term(), self.time.stamp()))
    }

    /// Does without the voters that are not among the survivors. Ignored if there are none, or if the shard has a leader.
    pub fn recover(&mut self, survivors: Survivors) {
        let survives = |replica| survivors.replicas.contains_key(&replica);
        let Some((last_term, _)) = self.leaderless_end() else {
            return;
        };
        let is_member = self.membership().get(self.config.replica).is_some();
        if !is_member || !survives(self.config.replica) || self.voter_ids().all(survives) {
            return;
        }
        self.tail.end_rescue();
        if self.term() < last_term + TERM_STEP {
            self.raft.raft.become_follower(last_term + TERM_STEP, 0);
        }
        let routes = survivors.replicas.iter();
        (self.routes).extend(routes.map(|(replica, node)| (replica.0, *node)));
        let grants = self.lost_voters.take().map(|it| it.grants);
        let grants = grants.unwrap_or_default();
        self.lost_voters = Some(Box::new(LostVoters {
            survivors,
            grants,
            opening: 0,
        }));
    }

    fn voter_ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.membership().voters().map(|voter| voter.replica)
    }

    /// Whether a recovery does without that replica.
    pub(super) fn is_lost(&self, replica: ReplicaId) -> bool {
        (self.lost_voters.as_ref()).is_some_and(|it| !it.survivors.replicas.contains_key(&replica))
    }

    /// Looks at an incoming message during or after a recovery. True if Raft must not see it.
    pub(super) fn intercept_in_recovery(&mut self, message: &Message) -> bool {
        let (from, kind, term) = (ReplicaId(message.from), message.get_msg_type(), self.term());
        let Some(lost) = &mut self.lost_voters else {
            // An answer would tell the lost voters the new term, and they could campaign beyond it.
            return message.term + TERM_STEP / 2 < term && self.membership().get(from).is_none();
        };
        match kind {
            _ if !lost.survivors.replicas.contains_key(&from) => return true,
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                if !message.reject {
                    lost.grants.insert(from, (kind, message.term));
                } else if message.term > term {
                    self.raft.raft.become_follower(message.term, 0);
                }
                return true;
            }
            MessageType::MsgAppend | MessageType::MsgHeartbeat if message.term >= term => {
                self.lost_voters = None;
            }
            _ => {}
        }
        false
    }

    /// Answers for the lost voters, on each tick.
    pub(super) fn stand_in_for_lost(&mut self) {
        let Some(mut lost) = self.lost_voters.take() else {
            return;
        };
        let is_done = match self.raft.raft.state {
            StateRole::Leader => self.lead_without(&lost.survivors, lost.opening),
            StateRole::Follower => false,
            StateRole::PreCandidate | StateRole::Candidate => {
                self.campaign_without(&lost);
                lost.opening = self.last_index();
                false
            }
        };
        self.lost_voters = (!is_done).then_some(lost);
    }

    fn campaign_without(&mut self, lost: &LostVoters) {
        if !self.is_persisted() {
            return;
        }
        let (own, log) = (self.config.replica, &self.raft.raft.raft_log);
        let (request, grant, term) = match self.raft.raft.state {
            StateRole::Candidate => (
                MessageType::MsgRequestVote,
                MessageType::MsgRequestVoteResponse,
                self.term(),
            ),
            _ => (
                MessageType::MsgRequestPreVote,
                MessageType::MsgRequestPreVoteResponse,
                self.term() + 1,
            ),
        };
        let (index, log_term) = (log.last_index(), log.last_term());
        let message = |kind, from: ReplicaId, to: ReplicaId| {
            let mut message = Message::default();
            message.set_msg_type(kind);
            (message.from, message.to, message.term) = (from.0, to.0, term);
            (message.index, message.log_term) = (index, log_term);
            message
        };
        // Raft asks only the voters that this replica knows. Any other survivor may have a newer log too.
        let awaited = (lost.survivors.replicas.keys())
            .filter(|it| **it != own && lost.grants.get(it) != Some(&(grant, term)));
        let requests = Vec::from_iter(awaited.map(|to| message(request, own, *to)));
        if !requests.is_empty() {
            return self.outgoing.extend(requests);
        }
        for voter in Vec::from_iter(self.voter_ids().filter(|it| *it != own)) {
            // Raft ignores the votes beyond its majority.
            drop(self.raft.step(message(grant, voter, own)));
        }
        if let Some(change) = lost.survivors.change.as_ref().filter(|_| self.replicates()) {
            drop(self.raft.propose(Vec::new(), entry::meta_payload(change)));
        }
        if let Some(fence) = lost.survivors.fence.filter(|_| self.replicates()) {
            self.raise_format(Feature::Reconciliation.first_format());
            let header = BatchHeader {
                format: self.format,
                stamp: self.time.stamp(),
                corrects_time: false,
                seed: 0,
                budget: Budget::UNLIMITED,
                slice_steps: self.slice_steps,
            };
            let mut write = Vec::new();
            log::encode(&mut write, SUSPEND.id, Db::default(), &[&numbers([fence])]);
            drop(
                self.raft
                    .propose(Vec::new(), batch(&[], header, [&write[..]].into_iter())),
            );
        }
    }

    /// Returns whether no lost member is left.
    fn lead_without(&mut self, survivors: &Survivors, opening: u64) -> bool {
        let own = self.config.replica;
        let (others, lost): (Vec<_>, Vec<_>) = (self.voter_ids().filter(|it| *it != own))
            .partition(|it| survivors.replicas.contains_key(it));
        let mut members = self.membership().members().iter().map(|it| it.replica);
        let Some(next) = members.find(|it| !survivors.replicas.contains_key(it)) else {
            return true;
        };
        // Otherwise the quorum check deposes this leader, as it should.
        if !(others.iter()).all(|it| self.has_answered(it.0, self.config.election)) {
            return false;
        }
        let progress = others
            .iter()
            .filter_map(|it| self.raft.raft.prs().get(it.0));
        let matched = progress.fold(self.persisted_index(), |least, it| least.min(it.matched));
        for replica in lost {
            if let Some(progress) = self.raft.raft.mut_prs().get_mut(replica.0) {
                progress.recent_active = true;
                if matched >= opening {
                    progress.maybe_update(matched);
                }
            }
        }
        if self.raft.raft.maybe_commit() {
            self.raft.raft.bcast_append();
        }
        if !self.change_pending() {
            let change = match self.is_voter() {
                true => MemberChange::Remove { replica: next },
                false => MemberChange::Promote { replica: own },
            };
            // If it is refused, the next tick proposes it again.
            drop((self.raft).propose_conf_change(change.payload(), change.to_raft()));
        }
        false
    }
}
