//! Restores a quorum after voters are permanently lost (ADR 43).
//!
//! The lost voters count as agreeing whenever all survivors agree. So Raft elects the survivor with the newest log, which then removes
//! the lost voters by ordinary membership changes. This is safe because the set of all survivors intersects every other quorum of
//! survivors.

use std::collections::BTreeMap;

use base::{Db, Feature, NodeId, ReplicaId, Timestamp};
use cluster_map::Change;
use engine::cross::handover::numbers;
use engine::log::{self, BatchHeader};
use engine::reconcile::SUSPEND;
use keyspace::{Budget, Settings, ShardState};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::durability::Durability;
use crate::entry::{self, MemberChange, batch};
use crate::outbox::Outbox;
use crate::peers::Peers;
use crate::raft_node::RaftNode;

/// A recovery raises the term this far above the log's last term, and so above any term that the lost voters have used or will reach.
const TERM_STEP: u64 = 100_000;

/// The instructions for a quorum recovery, which every surviving replica of a leaderless shard gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivors {
    /// All surviving replicas, including learners, with their nodes.
    pub replicas: BTreeMap<ReplicaId, NodeId>,
    /// In shard 0: the map change that the new leader proposes first.
    pub change: Option<Change>,
    /// From format 4 on: the new leader then [suspends](SUSPEND) the shard, which locks its slots until each slot has been given to its
    /// newest surviving owner. This number is the argument of `SUSPEND`. It makes the shard refuse slot moves with lower sequence numbers.
    pub fence: Option<u64>,
}

/// The recovery from lost voters, if one is in progress.
#[derive(Default)]
pub(crate) struct LostVoters(Option<Box<QuorumRecovery>>);

struct QuorumRecovery {
    survivors: Survivors,
    /// The type and term of each survivor's last granted vote.
    grants: BTreeMap<ReplicaId, (MessageType, u64)>,
    /// The last entry that this replica proposed when it was elected. It must not serve reads until that entry is committed.
    opening: u64,
}

/// For a [`Change::Recover`], gives the newest surviving settings a new version in shard 0, so that all nodes adopt them. Returns false for
/// other changes.
pub(crate) fn restore_settings(change: &Change, state: &mut ShardState) -> bool {
    let Change::Recover { newest, .. } = change else {
        return false;
    };
    let known = Settings::decode(newest.settings.bytes()).ok();
    let known = known.filter(|it| it.version() > state.settings().version());
    state.set_settings(known.as_ref().unwrap_or(state.settings()).reissued());
    true
}

impl LostVoters {
    pub(crate) fn is_recovering(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the recovery counts that replica as lost.
    pub(crate) fn contains(&self, replica: ReplicaId) -> bool {
        (self.0.as_ref()).is_some_and(|it| !it.survivors.replicas.contains_key(&replica))
    }

    /// Begins a recovery, or restarts it with other survivors. `last_term` is the term of the log's last entry.
    pub(crate) fn begin(&mut self, raft: &mut RaftNode, survivors: Survivors, last_term: u64) {
        if raft.term() < last_term + TERM_STEP {
            raft.raft.become_follower(last_term + TERM_STEP, 0);
        }
        raft.add_routes(&survivors.replicas);
        let grants = self.0.take().map(|it| it.grants);
        let grants = grants.unwrap_or_default();
        self.0 = Some(Box::new(QuorumRecovery {
            survivors,
            grants,
            opening: 0,
        }));
    }

    pub(crate) fn end(&mut self) {
        self.0 = None;
    }

    /// Inspects an incoming message during or after a recovery. Returns true if Raft must not see it.
    pub(crate) fn intercept(&mut self, raft: &mut RaftNode, message: &Message) -> bool {
        let (from, kind, term) = (ReplicaId(message.from), message.get_msg_type(), raft.term());
        let Some(lost) = &mut self.0 else {
            // After a recovery, ignore non-members that are still in a term from before it. A response would reveal the new term to such a
            // lost voter, which could then campaign in a higher one.
            return message.term + TERM_STEP / 2 < term && raft.membership().get(from).is_none();
        };
        match kind {
            _ if !lost.survivors.replicas.contains_key(&from) => return true,
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                if !message.reject {
                    lost.grants.insert(from, (kind, message.term));
                } else if message.term > term {
                    raft.raft.become_follower(message.term, 0);
                }
                return true;
            }
            MessageType::MsgAppend | MessageType::MsgHeartbeat if message.term >= term => {
                self.0 = None;
            }
            _ => {}
        }
        false
    }

    /// As a candidate: collects the votes of all survivors, and then casts those of the lost voters. Call it at each tick.
    ///
    /// `stamp` and `slice_steps` are for the header of the entry that suspends the shard.
    pub(crate) fn campaign(
        &mut self,
        raft: &mut RaftNode,
        durability: &Durability,
        outbox: &mut Outbox,
        stamp: Timestamp,
        slice_steps: u64,
    ) {
        let Some(recovery) = &mut self.0 else { return };
        if durability.covers(raft) && recovery.collect_votes(raft, outbox) && raft.replicates() {
            recovery.propose_opening(raft, stamp, slice_steps);
        }
        recovery.opening = raft.last_index();
    }

    /// As the leader: acknowledges entries for the lost voters, and proposes to remove the next one. Call it at each tick.
    ///
    /// The recovery ends when no lost member is left.
    pub(crate) fn lead(&mut self, raft: &mut RaftNode, peers: &Peers, is_change_pending: bool) {
        let Some(recovery) = &self.0 else { return };
        let (survivors, opening) = (&recovery.survivors, recovery.opening);
        let own = raft.replica();
        let (others, lost): (Vec<_>, Vec<_>) = (raft.voter_ids().filter(|it| *it != own))
            .partition(|it| survivors.replicas.contains_key(it));
        let mut members = raft.membership().members().iter().map(|it| it.replica);
        let Some(next) = members.find(|it| !survivors.replicas.contains_key(it)) else {
            return self.end();
        };
        // If a survivor does not respond, the quorum check must depose this leader.
        if !(others.iter()).all(|it| peers.has_answered(raft, it.0, raft.config().election)) {
            return;
        }
        let progress = others.iter().filter_map(|it| raft.raft.prs().get(it.0));
        let matched = progress.fold(raft.persisted_index(), |least, it| least.min(it.matched));
        for replica in lost {
            if let Some(progress) = raft.raft.mut_prs().get_mut(replica.0) {
                progress.recent_active = true;
                if matched >= opening {
                    progress.maybe_update(matched);
                }
            }
        }
        if raft.raft.maybe_commit() {
            raft.raft.bcast_append();
        }
        if !is_change_pending {
            let change = match raft.is_voter() {
                true => MemberChange::Remove { replica: next },
                false => MemberChange::Promote { replica: own },
            };
            // If Raft refuses the change, the next tick proposes it again.
            drop(raft.propose_conf_change(change.payload(), change.to_raft()));
        }
    }
}

impl QuorumRecovery {
    /// Asks the survivors that have not voted yet. Once all have, passes the votes of all voters to Raft, and returns true.
    fn collect_votes(&self, raft: &mut RaftNode, outbox: &mut Outbox) -> bool {
        let (own, log) = (raft.replica(), &raft.raft.raft_log);
        let (request, grant, term) = match raft.raft.state {
            StateRole::Candidate => (
                MessageType::MsgRequestVote,
                MessageType::MsgRequestVoteResponse,
                raft.term(),
            ),
            _ => (
                MessageType::MsgRequestPreVote,
                MessageType::MsgRequestPreVoteResponse,
                raft.term() + 1,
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
        let awaited = (self.survivors.replicas.keys())
            .filter(|it| **it != own && self.grants.get(it) != Some(&(grant, term)));
        let requests = Vec::from_iter(awaited.map(|to| message(request, own, *to)));
        if !requests.is_empty() {
            outbox.push(requests);
            return false;
        }
        for voter in Vec::from_iter(raft.voter_ids().filter(|it| *it != own)) {
            // Raft ignores the votes beyond its majority.
            drop(raft.step(message(grant, voter, own)));
        }
        true
    }

    /// Proposes the new leader's first entries.
    fn propose_opening(&self, raft: &mut RaftNode, stamp: Timestamp, slice_steps: u64) {
        if let Some(change) = &self.survivors.change {
            drop(raft.propose(Vec::new(), entry::meta_payload(change)));
        }
        if let Some(fence) = self.survivors.fence {
            raft.raise_format(Feature::Reconciliation.first_format());
            let header = BatchHeader {
                format: raft.format(),
                stamp,
                corrects_time: false,
                seed: 0,
                budget: Budget::UNLIMITED,
                slice_steps,
                in_flight: 0,
            };
            let mut write = Vec::new();
            log::encode(&mut write, SUSPEND.id, Db::default(), &[&numbers([fence])]);
            drop(raft.propose(Vec::new(), batch(&[], header, [&write[..]].into_iter())));
        }
    }
}
