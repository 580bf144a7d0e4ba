//! This replica's raft-rs node, with its identity, clock and role. The other parts of a shard take it as an argument.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use base::{Format, NodeId, ReplicaId};
use bytes::Bytes;
use cluster_map::{Member, Membership, Role};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{NO_LIMIT, RawNode, StateRole};
use wal::{Body, Record};

use crate::config::Config;
use crate::effects::Effects;
use crate::flow_control::WINDOW_MESSAGES;
use crate::log_store::LogStore;
use crate::request::Refusal;

/// The most replicas whose node is remembered from their messages. No shard has this many.
const ROUTES_LIMIT: usize = 1024;

/// Wraps a [`RawNode`], and dereferences to it.
pub(crate) struct RaftNode {
    raw: RawNode<LogStore>,
    config: Config,
    /// The latest monotonic time that the driver has passed in.
    now: Duration,
    /// The format of the entries that this replica proposes.
    format: Format,
    /// Whether the replica's state may differ from the majority's. It then still votes and stores entries, but serves no requests.
    is_quarantined: bool,
    /// The term, and whether this was the Raft leader, at the last [`RaftNode::take_role_change`].
    seen_role: (u64, bool),
    next_heartbeat: Duration,
    /// The last term in which this replica began a leadership transfer. It has no lease in that term.
    transferred_in: u64,
    /// The nodes of the replicas that have sent messages, including replicas that are not members.
    routes: BTreeMap<u64, NodeId>,
}

impl Deref for RaftNode {
    type Target = RawNode<LogStore>;

    #[inline]
    fn deref(&self) -> &RawNode<LogStore> {
        &self.raw
    }
}

impl DerefMut for RaftNode {
    #[inline]
    fn deref_mut(&mut self) -> &mut RawNode<LogStore> {
        &mut self.raw
    }
}

impl RaftNode {
    /// Starts Raft on a log. A sole voter becomes the leader at once.
    pub(crate) fn new(config: Config, log: LogStore, applied: u64, now: Duration) -> RaftNode {
        let sole_voter = is_sole_voter(log.membership(), config.replica);
        let settings = raft::Config {
            id: config.replica.0,
            election_tick: config.election_ticks(),
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: WINDOW_MESSAGES,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            ..raft::Config::default()
        };
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&settings, log, &silent)
            .expect("the settings are valid and the log store does not fail");
        if sole_voter {
            raw.campaign().expect("a voter may campaign");
        }
        RaftNode {
            raw,
            config,
            now,
            format: Format::FIRST,
            is_quarantined: false,
            seen_role: (0, false),
            next_heartbeat: now,
            transferred_in: 0,
            routes: BTreeMap::new(),
        }
    }

    /// As [`RawNode::propose`], for a payload that others share.
    pub(crate) fn propose_payload(&mut self, data: Bytes) -> raft::Result<()> {
        let entry = Entry {
            data,
            ..Entry::default()
        };
        let mut message = Message {
            from: self.raft.id,
            entries: vec![entry].into(),
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        self.raft.step(message)
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.config.replica
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    pub(crate) fn set_now(&mut self, now: Duration) {
        self.now = now;
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    pub(crate) fn raise_format(&mut self, format: Format) {
        self.format = self.format.max(format);
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.term
    }

    pub(crate) fn committed(&self) -> u64 {
        self.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raft.raft_log.last_index()
    }

    pub(crate) fn persisted_index(&self) -> u64 {
        self.raft.raft_log.persisted
    }

    /// The applied index that raft-rs knows. The real one can be [higher](crate::apply_ahead), because committed entries may be applied
    /// before this replica has synced them.
    pub(crate) fn applied_and_persisted(&self) -> u64 {
        self.raft.raft_log.applied
    }

    /// Whether the log already has that entry, so that a snapshot which ends with it would add nothing.
    pub(crate) fn has_entry(&self, index: u64, term: u64) -> bool {
        let log = &self.raft.raft_log;
        index <= log.committed || log.match_term(index, term)
    }

    /// The last index that is known to match on that replica; 0 if none is.
    pub(crate) fn matched(&self, replica: u64) -> u64 {
        let progress = self.raft.prs().get(replica);
        progress.map_or(0, |progress| progress.matched)
    }

    pub(crate) fn membership(&self) -> &Membership {
        self.store().membership()
    }

    pub(crate) fn voter_ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.membership().voters().map(|voter| voter.replica)
    }

    /// Whether that replica is a voter.
    pub(crate) fn votes(&self, replica: u64) -> bool {
        self.membership()
            .get(ReplicaId(replica))
            .is_some_and(|it| it.role == Role::Voter)
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.votes(self.config.replica.0)
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        is_sole_voter(self.membership(), self.config.replica)
    }

    pub(crate) fn is_member(&self) -> bool {
        self.membership().get(self.config.replica).is_some()
    }

    /// Whether this replica is the Raft leader, even if only as a [caretaker](crate::caretaker): a quarantined replica that leads just to
    /// replicate its log.
    pub(crate) fn replicates(&self) -> bool {
        self.raft.state == StateRole::Leader
    }

    /// Whether this replica is the Raft leader and serves requests.
    pub(crate) fn is_leader(&self) -> bool {
        self.replicates() && !self.is_quarantined
    }

    /// The leader that this replica knows. A caretaker knows none.
    pub(crate) fn leader(&self) -> Option<Member> {
        if self.is_quarantined && self.replicates() {
            return None;
        }
        let replica = ReplicaId(self.raft.leader_id);
        if let Some(member) = self.membership().get(replica) {
            return Some(*member);
        }
        // A lagging replica may not know yet that its leader is a member.
        let node = *self.routes.get(&replica.0)?;
        Some(Member {
            replica,
            node,
            role: Role::Voter,
        })
    }

    /// The refusal that redirects a request to the leader.
    pub(crate) fn not_leader(&self) -> Refusal {
        let leader = self.leader().map(|leader| leader.node);
        Refusal::NotLeader {
            leader: leader.filter(|_| !self.is_leader()),
        }
    }

    /// Becomes a follower of no leader, in the same term.
    pub(crate) fn step_down(&mut self) {
        let term = self.term();
        self.raft.become_follower(term, 0);
    }

    /// Steps down if this replica is a leader or a candidate. A follower keeps its leader.
    pub(crate) fn ensure_follower(&mut self) {
        if self.raft.state != StateRole::Follower {
            self.step_down();
        }
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.is_quarantined
    }

    pub(crate) fn quarantine(&mut self) {
        self.is_quarantined = true;
        self.ensure_follower();
    }

    pub(crate) fn end_quarantine(&mut self) {
        self.is_quarantined = false;
    }

    /// If the term or the leadership has changed since the last call, returns whether this replica was the Raft leader before.
    pub(crate) fn take_role_change(&mut self) -> Option<bool> {
        let role = (self.term(), self.replicates());
        if role == self.seen_role {
            return None;
        }
        if role.1 {
            self.next_heartbeat = self.config.beat_after(self.now);
        }
        Some(std::mem::replace(&mut self.seen_role, role).1)
    }

    /// Whether a heartbeat is due. If so, schedules the next one.
    pub(crate) fn take_due_heartbeat(&mut self) -> bool {
        let is_due = self.now >= self.next_heartbeat;
        if is_due {
            self.next_heartbeat = self.config.beat_after(self.now);
        }
        is_due
    }

    #[cfg(test)]
    pub(crate) fn next_heartbeat(&self) -> Duration {
        self.next_heartbeat
    }

    /// Begins a leadership transfer. The target's election ignores this leader's read lease, however late it happens.
    pub(crate) fn transfer(&mut self, to: ReplicaId) {
        self.transferred_in = self.term();
        self.transfer_leader(to.0);
    }

    pub(crate) fn has_transferred_in(&self, term: u64) -> bool {
        self.transferred_in == term
    }

    /// Remembers the node from which a replica has sent a message.
    pub(crate) fn note_route(&mut self, replica: u64, node: NodeId) {
        if self.routes.len() < ROUTES_LIMIT || self.routes.contains_key(&replica) {
            self.routes.insert(replica, node);
        }
    }

    /// Remembers the nodes of these replicas, regardless of [`ROUTES_LIMIT`].
    pub(crate) fn add_routes(&mut self, routes: &BTreeMap<ReplicaId, NodeId>) {
        (self.routes).extend(routes.iter().map(|(replica, node)| (replica.0, *node)));
    }

    pub(crate) fn node_of(&self, replica: u64) -> Option<NodeId> {
        let member = self.membership().get(ReplicaId(replica));
        let member = member.map(|member| member.node);
        member.or_else(|| self.routes.get(&replica).copied())
    }

    /// Adds a log record of this replica to `effects`, for the driver to write.
    pub(crate) fn record(&self, body: Body<'_>, effects: &mut Effects) {
        effects.records.push(&self.record_of(body));
    }

    pub(crate) fn record_of<'b>(&self, body: Body<'b>) -> Record<'b> {
        Record {
            shard: self.config.shard,
            replica: self.config.replica,
            body,
        }
    }
}

pub(crate) fn is_sole_voter(membership: &Membership, replica: ReplicaId) -> bool {
    let mut voters = membership.voters();
    voters.next().is_some_and(|voter| voter.replica == replica) && voters.next().is_none()
}
