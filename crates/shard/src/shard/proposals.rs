//! The leader's proposals (batches of commands, changes of the cluster map, consistency checks, membership changes), and leadership
//! transfers.

use base::{Feature, Format, Moment, NodeId, ReplicaId};
use bytes::Bytes;
use cluster_map::{Change, SlowNodes};
use engine::log::BatchHeader;
use engine::removals;
use keyspace::{Budget, ShardState};

use super::Shard;
use crate::check::CheckRequest;
use crate::disks::Priority;
use crate::effects::Effects;
use crate::entry::{self, MemberChange, batch};
use crate::in_flight::{SHARED_BYTES, Waiting};
use crate::origins::{Origin, Origins};
use crate::peers::{ChangeRefused, Progress};
use crate::raft_node::RaftNode;
use crate::request::{Commands, Request, Ticket};

/// From this average size on, logging a conditional removal costs more than comparing its value in advance.
const COMPARED_BYTES: usize = 1 << 10;

impl Shard {
    /// Proposes entries in `format` from now on. All nodes must support it.
    pub fn raise_format(&mut self, format: Format) {
        self.raft.raise_format(format);
    }

    /// Sets the *majority clock*, against which the log's time is checked. The later of that clock and this node's own wall clock is an
    /// upper bound on the clocks of some majority of the nodes. `base_ms` is the majority clock's time when the monotonic clock reads zero.
    pub fn set_majority_clock(&mut self, base_ms: i64) {
        if self.raft.format().has(Feature::TimeCorrections) {
            self.time.set_majority_clock(base_ms);
        }
    }

    pub(super) fn header(&self, now: Moment, seed: u64, budget: Budget) -> BatchHeader {
        let (stamp, corrects_time) = self.time.next(now);
        let in_flight = self.last_index().saturating_sub(self.applied());
        BatchHeader {
            format: self.raft.format(),
            stamp,
            corrects_time,
            seed,
            budget,
            slice_steps: self.trials.slice_steps(),
            in_flight: in_flight.try_into().unwrap_or(u16::MAX),
        }
    }

    /// Proposes the requests as one entry, stamped with the log's time. With no requests, the entry only sweeps
    /// expired keys.
    ///
    /// `seed` seeds the RNG of the entry's commands. `origin` names the node that forwarded a request. If the entry cannot be proposed,
    /// each request gets a refusal in `effects`.
    pub fn propose(
        &mut self,
        now: Moment,
        seed: u64,
        requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        self.propose_within(Budget::UNLIMITED, now, seed, requests, origin, effects);
    }

    /// As [`Shard::propose`], with memory limits. A format 1 entry cannot carry them.
    pub fn propose_within(
        &mut self,
        budget: Budget,
        now: Moment,
        mut seed: u64,
        mut requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        let begins_entry = |request: &Request| entry::begins_entry(&request.commands.writes);
        while let Some(last) = requests.iter().skip(1).position(begins_entry) {
            let before = requests.drain(..=last).collect();
            self.propose_batch(budget, now, seed, before, &origin, effects);
            seed = base::Rng::new(seed).draw();
        }
        self.propose_batch(budget, now, seed, requests, &origin, effects);
    }

    fn propose_batch(
        &mut self,
        budget: Budget,
        now: Moment,
        seed: u64,
        mut requests: Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        let origins = Origins::encode(requests.iter().map(|it| (origin(it.ticket), &it.commands)));
        let header = self.header(now, seed, budget);
        let data = entry::batch_of_requests(&origins, header, &mut requests);
        self.propose_entry(now, data, requests, effects);
    }

    /// Whether [`Shard::propose_removals`] may take the first of the requests.
    #[inline]
    pub fn may_propose_removals(&self, requests: &[Request]) -> bool {
        requests.first().is_some_and(|Request { commands, .. }| {
            commands.writes.len() >= COMPARED_BYTES * commands.len()
                && self.applied() == self.last_index()
                && !self.is_applying()
                && removals::begin(&commands.writes)
        })
    }

    /// Takes the leading requests that only [remove the strings that they name](removals), and proposes them without those strings.
    /// `state` is this replica's. The requests keep their own commands, in case they must be sent to another leader.
    pub fn propose_removals(
        &mut self,
        (budget, now, seed): (Budget, Moment, u64),
        state: &ShardState,
        requests: &mut Vec<Request>,
        origin: impl Fn(Ticket) -> Option<Origin>,
        effects: &mut Effects,
    ) {
        assert_eq!(self.applied(), self.last_index(), "the state is current");
        let shorten = |it: &Request| removals::shorten(state, &it.commands.writes);
        let shortened = Vec::from_iter(requests.iter().map_while(shorten));
        let taken = &requests[..shortened.len()];
        let origins = Origins::encode(taken.iter().map(|it| (origin(it.ticket), &it.commands)));
        let writes = shortened.iter().map(Vec::as_slice);
        let data = batch(&origins, self.header(now, seed, budget), writes);
        // The requests of a larger entry would share its bytes.
        if !shortened.is_empty() && data.len() < SHARED_BYTES {
            let taken = requests.drain(..shortened.len()).collect();
            self.propose_entry(now, data.into(), taken, effects);
        }
    }

    fn propose_entry(
        &mut self,
        now: Moment,
        data: Bytes,
        requests: Vec<Request>,
        effects: &mut Effects,
    ) {
        let overlap = requests.len() > 1 || !self.in_flight.is_empty();
        if self.membership().members().len() > 1
            && self
                .outbox
                .batching_mut()
                .note_entry(now.monotonic, overlap)
        {
            self.raft.set_now(now.monotonic);
        }
        if self
            .in_flight
            .propose(&mut self.raft, data, Waiting::Requests(requests), effects)
        {
            self.time.advance(now);
        }
    }

    /// Proposes writes for which no client waits, as an entry of their own.
    pub fn propose_own(
        &mut self,
        now: Moment,
        seed: u64,
        commands: &Commands,
        effects: &mut Effects,
    ) {
        let data = batch(
            &[],
            self.header(now, seed, Budget::UNLIMITED),
            [&commands.writes[..]].into_iter(),
        );
        if self
            .in_flight
            .propose(&mut self.raft, data, Waiting::Requests(Vec::new()), effects)
        {
            self.time.advance(now);
        }
    }

    /// Proposes a change to the map, in shard 0. Its outcome comes in [`Effects::changes`].
    pub fn propose_change(&mut self, ticket: Ticket, change: &Change, effects: &mut Effects) {
        self.in_flight.propose(
            &mut self.raft,
            entry::meta_payload(change),
            Waiting::Change(ticket),
            effects,
        );
    }

    /// On a former leader, [marks the requests that may pop](crate::Commands::find_pops) among those in flight. They wait longer for their
    /// outcome, because their replies would be the only copy of the popped data.
    pub fn find_pops(&mut self, state: &ShardState) {
        if !self.is_leader() {
            let stored = |name: &[u8]| engine::pops::stored_pops(state, name);
            (self.in_flight.requests_mut()).for_each(|it| it.commands.find_pops(stored));
        }
    }

    /// The bytes of the requests that were proposed here and are not applied yet.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight.bytes()
    }

    /// Whether a request that this leader has already answered as uncertain may still take effect, because its entry is not applied yet.
    pub fn has_uncertain_entries(&self) -> bool {
        (self.in_flight).has_timed_out(self.term(), self.applied())
    }

    /// Whether an entry that was proposed here waits for other replicas.
    pub fn awaits_others(&self) -> bool {
        !self.in_flight.is_empty() && !self.raft.is_sole_voter()
    }

    /// Whether an entry should be proposed only to sweep expired keys.
    pub fn wants_sweep(&self, keyspace: &ShardState, now: Moment) -> bool {
        self.is_leader()
            && self.in_flight.is_empty()
            && (keyspace.can_sweep(self.time.next(now).0) || self.wants_correction(keyspace, now))
    }

    /// Whether an entry should be proposed only to [set the shard's time back](ShardState::correct_time), because it is far ahead of the
    /// clocks of most nodes.
    pub fn wants_correction(&self, keyspace: &ShardState, now: Moment) -> bool {
        self.time.can_correct(keyspace, now)
    }

    /// Asks for a consistency check, which compares digests of the replicas' states; ignored unless this replica leads and all nodes
    /// support checks.
    pub fn request_check(&mut self, request: CheckRequest) {
        if self.is_leader() && self.raft.format().has(Feature::ConsistencyChecks) {
            self.applier.check_mut().request(request);
        }
    }

    /// Proposes the next entry of a consistency check, if one is requested or in progress. Called once per tick.
    pub fn propose_check(&mut self) {
        let applied = (self.applied_term(), self.applied());
        if self.is_leader() && applied.0 == self.term() && self.others_take(Priority::Data) {
            self.applier
                .check_mut()
                .propose_next(&mut self.raft, applied);
        }
    }

    /// Whether a membership change is in progress, or could be forgotten in a crash.
    pub fn change_pending(&self) -> bool {
        self.applied_term() != self.term()
            || self.raft.raft.has_pending_conf()
            || self.durability.may_forget_members()
    }

    /// The number of voters; 0 while a change is pending.
    pub fn settled_voters(&self) -> usize {
        match self.change_pending() {
            true => 0,
            false => self.membership().voters().count(),
        }
    }

    /// Proposes a membership change. A change that is already done succeeds without an entry, so the call can be repeated.
    ///
    /// A sole voter proposes a promotion only when the learner next answers.
    ///
    /// # Errors
    /// [`ChangeRefused`] with the reason. No entry was proposed.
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
        if self.change_pending() || self.lost_voters.is_recovering() {
            return Err(ChangeRefused::InProgress);
        }
        let applied = self.applied();
        let rejects =
            |raft: &RaftNode, learner| self.damage.rejects_learner(raft, applied, learner);
        self.peers
            .propose_change(&mut self.raft, change, is_on_answer, rejects)
    }

    /// Proposes the promotion of `sender`, if that was waiting for its response.
    pub(super) fn promote_on_answer(&mut self, sender: u64) {
        let replica = ReplicaId(sender);
        if self.peers.take_promotion(replica, self.raft.now()) {
            // After a refusal, the driver requests the promotion again.
            let _refused = self.propose_members(MemberChange::Promote { replica }, true);
        }
    }

    /// Transfers the leadership to another voter. Proposals are refused until it has taken over, or until [`Shard::keep_leading`].
    ///
    /// # Errors
    /// [`ChangeRefused`] with the reason. No transfer has begun.
    pub fn transfer(&mut self, to: ReplicaId) -> Result<(), ChangeRefused> {
        self.peers.transfer(&mut self.raft, to)
    }

    /// Aborts a leadership transfer, so that proposals are accepted again. The target may still be elected, if the request reaches it late.
    pub fn keep_leading(&mut self) {
        self.raft.raft.abort_leader_transfer();
    }

    /// Whether this replica has begun a [transfer](Shard::transfer) in that term.
    pub fn has_transferred_in(&self, term: u64) -> bool {
        self.raft.has_transferred_in(term)
    }

    /// Stops leading without a successor. The others elect one after their timeout.
    pub fn step_down(&mut self) {
        self.raft.step_down();
    }

    /// The replication progress of all members. It is empty unless this replica leads.
    pub fn progress(&self) -> Vec<Progress> {
        self.peers.progress(&self.raft)
    }

    /// Replaces the list of slow nodes, and of those that should not lead for other reasons.
    pub fn set_slow_nodes(&mut self, slow: SlowNodes, unfit: Vec<NodeId>) {
        self.peers.set_slow_nodes(slow, unfit);
    }

    /// How [slow](cluster_map::slowness_rank) a member's node is: 0 if it is not, 1 if it is slow, and 2 if clients should avoid it too.
    pub fn slowness_rank(&self, replica: ReplicaId) -> u8 {
        self.peers.slowness_rank(&self.raft, replica)
    }

    /// A sort key that is greater for a member that is better suited to take over the leadership.
    pub fn fitness(&self, replica: ReplicaId) -> impl Ord + use<> {
        self.peers.fitness(&self.raft, replica)
    }

    /// Whether that member's node is marked as sick: so slow that clients should avoid it too.
    pub fn is_sick(&self, replica: u64) -> bool {
        self.peers.is_sick(&self.raft, replica)
    }

    /// Whether this replica leads, although a majority of faster replicas responds to it.
    pub fn is_too_slow_to_lead(&self) -> bool {
        self.peers.is_too_slow_to_lead(&self.raft)
    }
}
