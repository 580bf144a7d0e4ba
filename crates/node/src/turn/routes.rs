//! Forwards requests to a leader on another node.
//!
//! A request is either *waiting* for a leader to become known, or *outstanding* at the presumed leader. Rules:
//! - A write is sent again only if the first attempt certainly had no effect: the receiver refused it, the message was never sent, or the
//!   log shows so.
//! - If this node has a replica, its log shows the outcome of a write whose leader was deposed: see `learning`.
//! - Otherwise, or if the leader stays, the leader is asked: see `inquiries`.
//! - If neither shows the outcome in time, the write fails as uncertain.
//! - A read is sent again as often as needed. As long as its leader answers other requests, its deadline is extended, for up to
//!   [`Commands::OUTAGE`] in all.
//! - A leader that is busy for long sends keep-alives, which extend the timeouts of reads and writes.
//! - A request that no leader has accepted within the request timeout is refused as unreachable.
//! - A request that has waited for a heartbeat interval is dropped if its client has disconnected: that client may have timed out and
//!   retried. A younger one is still sent, so that a client can send and close on a healthy cluster.
//! - A blocking command is *parked* once the leader reports that it is queued. When data arrives, the leader sends a *wake-up*, and pops
//!   nothing until this node accepts it, which makes the command outstanding again. After a change of leader or a lost connection, a
//!   parked command is sent again, marked as having waited. The new leader then also needs an accepted wake-up before it pops, so such a
//!   command can safely be sent any number of times.
//! - If no leader is known, one request goes as a *probe* to a node that has a replica, and the others wait for its result.
//! - A request follows at most `HOPS` redirects between two ticks. So it does not bounce rapidly between two nodes that each take the
//!   other for the leader.

mod inquiries;
mod learning;
mod parked;
mod scripts;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use base::spare::Spare;
use base::{Feature, Format, NodeId, ShardId};
use engine::{Reply, ScriptObserver};
use shard::{Commands, Confirmation, Refusal, Request, Response, Shard, Ticket};

use self::inquiries::Asking;
pub(super) use self::parked::CancelStatus;
use self::scripts::RemoteScripts;
use crate::turn::TurnConfig;
use crate::turn::remote_requests::is_remote;
use crate::wire::{Kind, Outbox, Outcome, Piece, Pieces};

/// How often a request may be sent between two ticks.
const HOPS: u8 = 3;
/// The most writes in [`Routes::unapplied`]. If one is dropped, its client gets an invalidation for its own write despite `NOLOOP`.
const UNAPPLIED_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Routes {
    shard: ShardId,
    node: NodeId,
    /// The format that all nodes can read.
    format: Format,
    request_timeout: Duration,
    heartbeat: Duration,
    /// An unanswered write fails as uncertain after this time. It exceeds the time that a deposed leader needs to notice and report that.
    silence: Duration,
    /// An unanswered read is sent again after this time.
    read_silence: Duration,
    waiting: VecDeque<Waiting>,
    outstanding: BTreeMap<u64, Outstanding>,
    /// Forwarded writes that the leader has answered, but the local replica has not applied yet. They are kept so that their events can
    /// be marked with the client's id, for `CLIENT TRACKING NOLOOP`: see [`Commands::only_marks`].
    unapplied: BTreeMap<u64, Commands>,
    parked: BTreeMap<u64, Outstanding>,
    /// The ids of the parked commands, by ticket.
    parked_ids: BTreeMap<u64, u64>,
    /// The ids of the parked commands for which the leader has not yet ruled out that there is data.
    undecided: BTreeSet<u64>,
    /// The number of requests added so far, which gives their arrival order.
    added: u64,
    /// The total size of the waiting, outstanding and parked commands.
    bytes: usize,
    next_id: Option<u64>,
    /// The presumed leader, unless it is this node.
    leader: Option<NodeId>,
    /// The leader and the term of the replica here at the last [`Routes::follow`].
    followed: Option<(Option<NodeId>, u64)>,
    /// The other nodes that have replicas, and so may know the leader.
    placed: Vec<NodeId>,
    /// The index in `placed` of the last probe's target.
    guess: usize,
    guesses_left: usize,
    probe: Option<u64>,
    /// The sender and the time of the last response to a forwarded request.
    last_answer: Option<(NodeId, Duration)>,
    /// Of the requests whose replies have arrived since the last tick, whole or in part: the lowest id, and the node that replied.
    first_served: Option<(u64, NodeId)>,
    /// Whether an event may have made it possible to send waiting requests.
    is_due: bool,
    /// The term of the last entry that the replica here has applied.
    applied_term: u64,
    applied: u64,
    /// The term and the commit index of the shard's leader, according to gossip.
    reported: Option<(u64, u64)>,
    /// Whether to check for writes that need an inquiry. Set at a tick, and when the leader changes.
    is_inquiry_due: bool,
    /// By ticket, the deadlines of the requests that were handed to the local replica. They apply again if it loses leadership and
    /// returns them.
    taken_here: BTreeMap<u64, Duration>,
    /// A resize has removed the shard.
    is_removed: bool,
    scripts: RemoteScripts,
}

#[derive(Debug)]
struct Waiting {
    request: Request,
    until: Duration,
    /// From this time on, the request is dropped if its client has disconnected.
    droppable_at: Duration,
    hops: u8,
    /// The `last_term` with which the request was last sent, if the leader refused it because its own term is later.
    refused_term: Option<u64>,
    /// The position in arrival order.
    number: u64,
}

#[derive(Debug)]
struct Outstanding {
    waiting: Waiting,
    to: NodeId,
    sent: Duration,
    /// Whether the receiver may execute a write for this request. If so, the request is sent again only if it certainly had no effect.
    may_write: bool,
    /// The last term in which a leader may accept the write. `None` if neither the local log nor an inquiry can reveal the write's
    /// outcome.
    last_term: Option<u64>,
    asking: Asking,
    /// Whether the local replica has begun to apply the write.
    is_begun_here: Cell<bool>,
    /// The replies that the local replica computed when it applied the write.
    learnt: Option<Vec<Reply<'static>>>,
    /// The record of the commands that the request's scripts called, as learnt from the local log or an inquiry. It is used if the
    /// leader's own report does not arrive, and is `None` once that report has arrived.
    trace: Option<Vec<u8>>,
    /// The connection was lost, so no response will arrive over it.
    is_cut_off: bool,
    /// The leader was asked to cancel this blocking command (`WaitUpdate::Withdrawn`), because its client has disconnected.
    is_withdrawn: bool,
    /// The pieces of the response that have arrived.
    pieces: Pieces,
    /// Whether `learnt` has no error replies, so that it can serve as the response instead of `pieces`. `None` until that is checked.
    is_learnt_whole: Option<bool>,
}

impl Outstanding {
    /// Restarts the response timeout, and moves the deadline to at least `time` from now.
    fn extend(&mut self, now: Duration, time: Duration) {
        (self.sent, self.waiting.until) = (now, self.waiting.until.max(now + time));
    }
}

impl Routes {
    pub(super) fn new(config: &TurnConfig) -> Routes {
        Routes {
            shard: config.shard,
            node: config.node,
            format: config.format,
            request_timeout: config.request_timeout,
            heartbeat: config.heartbeat,
            silence: config.request_timeout + 3 * config.election,
            read_silence: 2 * config.election,
            waiting: VecDeque::new(),
            outstanding: BTreeMap::new(),
            unapplied: BTreeMap::new(),
            parked: BTreeMap::new(),
            parked_ids: BTreeMap::new(),
            undecided: BTreeSet::new(),
            added: 0,
            bytes: 0,
            next_id: None,
            leader: None,
            followed: None,
            placed: Vec::new(),
            guess: 0,
            guesses_left: 0,
            probe: None,
            last_answer: None,
            first_served: None,
            is_due: false,
            applied_term: 0,
            applied: 0,
            reported: None,
            is_inquiry_due: false,
            taken_here: BTreeMap::new(),
            is_removed: false,
            scripts: RemoteScripts::default(),
        }
    }

    /// The presumed leader, unless it is this node.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub(super) fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// How long a node waits for the answer to a forwarded write.
    pub(super) fn write_timeout(&self) -> Duration {
        self.silence
    }

    /// The term and commit index that a replica has last reported.
    pub(super) fn reported(&self) -> Option<(u64, u64)> {
        self.reported
    }

    pub(super) fn note_progress(&mut self, term: u64, commit: u64) {
        self.reported = Some((term, commit));
    }

    /// Whether a resize has removed the shard.
    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// The other nodes that have replicas.
    pub(super) fn placed(&self) -> &[NodeId] {
        &self.placed
    }

    /// The callback that tells the client's connection what the scripts of an outstanding request have read and called.
    pub(super) fn observer_of(&self, id: u64) -> Option<&ScriptObserver> {
        let request = &self.outstanding.get(&id)?.waiting.request;
        request.commands.caller().scripts.as_ref()
    }

    /// Whether requests wait for a leader.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether [`Routes::send`] may have requests to send.
    pub(super) fn is_due(&self) -> bool {
        self.is_due && !self.waiting.is_empty()
    }

    /// The total size of the commands that wait for a leader or for its response.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a local request, or refuses it if the queued requests exceed `limit_bytes`.
    pub(super) fn add(
        &mut self,
        request: Request,
        now: Duration,
        limit_bytes: usize,
        responses: &mut Vec<Response>,
    ) {
        if self.bytes > limit_bytes {
            responses.push(refused(request, Refusal::Busy));
            return;
        }
        let until = now + self.request_timeout;
        self.wait(request, until, now + self.heartbeat);
    }

    /// Queues a request again that the local replica accepted, but that certainly had no effect.
    pub(super) fn take_back(&mut self, request: Request, now: Duration) {
        let known = self.taken_here.remove(&request.ticket.0);
        self.wait(request, known.unwrap_or(now + self.request_timeout), now);
    }

    fn wait(&mut self, request: Request, until: Duration, droppable_at: Duration) {
        self.bytes += request.commands.size_bytes();
        self.is_due = true;
        self.added += 1;
        self.waiting.push_back(Waiting {
            request,
            until,
            droppable_at,
            hops: 0,
            refused_term: None,
            number: self.added,
        });
    }

    /// Refuses the waiting requests of clients that have disconnected. Call it before any are sent or proposed.
    pub(super) fn drop_abandoned(&mut self, now: Duration, responses: &mut Vec<Response>) {
        let is_abandoned = |waiting: &Waiting| {
            waiting.droppable_at <= now && waiting.request.commands.is_abandoned()
        };
        if self.waiting.iter().any(is_abandoned) {
            self.refuse_waiting(is_abandoned, responses);
        }
    }

    /// A resize has removed the shard, or added it again.
    pub(super) fn set_removed(&mut self, is_removed: bool) {
        self.is_removed = is_removed;
        if is_removed {
            (self.leader, self.reported) = (None, None);
            self.placed.clear();
            self.stop_inquiries();
        }
    }

    /// Refuses all waiting requests if the shard is removed. Writes that were sent still wait for their outcome.
    pub(super) fn refuse_if_removed(&mut self, responses: &mut Vec<Response>) {
        if self.is_removed {
            self.unpark(|_| true);
            self.refuse_waiting(|_| true, responses);
        }
    }

    fn refuse_waiting(
        &mut self,
        is_over: impl Fn(&Waiting) -> bool,
        responses: &mut Vec<Response>,
    ) {
        let over;
        (over, self.waiting) = self.waiting.drain(..).partition(is_over);
        for Waiting { request, .. } in over {
            self.bytes -= request.commands.size_bytes();
            responses.push(refused(request, Refusal::Unreachable));
        }
    }

    /// Hands all waiting requests to the local replica, which has become the leader.
    pub(super) fn give_to_replica(&mut self, requests: &mut Vec<Request>) {
        for Waiting { request, until, .. } in self.waiting.drain(..) {
            self.bytes -= request.commands.size_bytes();
            self.taken_here.insert(request.ticket.0, until);
            requests.push(request);
        }
    }

    /// Notes that the local replica has proposed an entry for a read. If the entry is lost, the read's timeout counts from now.
    pub(super) fn note_proposed_read(&mut self, ticket: Ticket, now: Duration) {
        if !is_remote(ticket) {
            let until = now + self.request_timeout;
            self.taken_here.entry(ticket.0).or_insert(until);
        }
    }

    /// Forgets the deadline of a request that the local replica has answered.
    pub(super) fn answered_here(&mut self, ticket: Ticket) {
        if !self.taken_here.is_empty() {
            self.taken_here.remove(&ticket.0);
        }
    }

    /// Sets the presumed leader; `None` if it is unknown.
    pub(super) fn set_leader(&mut self, leader: Option<NodeId>) {
        if leader.is_some() && !self.parked.is_empty() {
            self.unpark(|to| Some(to) != leader);
        }
        let leader = leader.filter(|leader| *leader != self.node);
        if leader == self.leader {
            return;
        }
        self.leader = leader;
        if let Some(leader) = leader {
            (self.is_due, self.is_inquiry_due) = (true, true);
            self.recall_reads(leader);
        }
    }

    /// Adopts the leader that the replica here follows, if that or its term has changed.
    #[inline]
    pub(super) fn follow(&mut self, shard: &Shard) {
        let leader = match shard.is_leader() {
            true => Some(self.node),
            false => shard.leader().map(|leader| leader.node),
        };
        let followed = Some((leader, shard.term()));
        if self.followed != followed {
            self.followed = followed;
            self.set_leader(leader);
            if shard.is_leader() {
                self.recall_reads(self.node);
            }
        }
    }

    /// Takes back the reads that were sent to other nodes than the leader. A former leader may be stalled.
    fn recall_reads(&mut self, leader: NodeId) {
        let left_behind = |_: &u64, it: &mut Outstanding| it.to != leader && !it.may_write;
        for (_, read) in self.outstanding.extract_if(.., left_behind) {
            requeue(&mut self.waiting, read.waiting);
        }
    }

    /// Handles a `NotLeader` refusal of `node`, with its hint at the leader.
    fn note_redirect(&mut self, node: NodeId, leader: Option<NodeId>) {
        // If another leader has become known since the request was sent, that is newer than the hint.
        if self.leader.is_none() || self.leader == Some(node) {
            self.set_leader(leader);
        }
        self.is_due = true;
    }

    /// Sets the nodes that have replicas.
    pub(super) fn set_placed(&mut self, mut nodes: Vec<NodeId>) {
        nodes.retain(|node| *node != self.node);
        if nodes != self.placed {
            self.placed = nodes;
            self.guesses_left = self.placed.len();
            self.is_due = true;
        }
    }

    /// Forgets which leader the local replica followed, because that replica is gone.
    pub(super) fn forget_replica(&mut self) {
        self.followed = None;
    }

    /// Handles a new connection to a node.
    pub(super) fn connected(&mut self) {
        // Make the next `follow` adopt the local replica's leader again. The peer may be that leader, which `lost` has cleared from
        // `self.leader`.
        self.followed = None;
        for waiting in &mut self.waiting {
            waiting.hops = 0;
        }
        self.is_due = true;
    }

    /// Handles a lost connection. The requests that are outstanding at that node may or may not have been accepted.
    pub(super) fn lost(&mut self, node: NodeId, responses: &mut Vec<Response>) {
        if self.leader == Some(node) {
            self.leader = None;
        }
        let applied_term = self.applied_term;
        let there = |_: &u64, outstanding: &mut Outstanding| {
            let is_there = outstanding.to == node;
            outstanding.is_cut_off |= is_there;
            is_there && (!outstanding.can_be_learnt() || outstanding.is_void(applied_term))
        };
        let decided: Vec<_> = self.outstanding.extract_if(.., there).collect();
        for (_, outstanding) in decided {
            self.give_up(outstanding, responses);
        }
        self.unpark(|to| to == node);
        self.is_due = true;
    }

    /// Stops waiting for a response: queues the request again if that is safe, and otherwise fails it as uncertain.
    fn give_up(&mut self, outstanding: Outstanding, responses: &mut Vec<Response>) {
        if outstanding.may_write && !outstanding.is_void(self.applied_term) {
            outstanding.report_own_trace();
            let request = outstanding.waiting.request;
            self.bytes -= request.commands.size_bytes();
            responses.push(refused(request, Refusal::Uncertain));
        } else {
            requeue(&mut self.waiting, outstanding.waiting);
        }
    }

    /// Queues the requests with the ids `forwards` again, because the message that held them was never sent.
    pub(super) fn unsent(&mut self, to: NodeId, forwards: Range<u64>) {
        if self.leader == Some(to) {
            self.leader = None;
        }
        let of_node = |_: &u64, outstanding: &mut Outstanding| outstanding.to == to;
        let unsent = self.outstanding.extract_if(forwards, of_node);
        for (_, unsent) in unsent {
            requeue(&mut self.waiting, unsent.waiting);
        }
        self.is_due = true;
    }

    /// Notes that a response has arrived from `from`. While a node keeps responding, its unanswered reads are not sent again: their
    /// replies are probably queued behind the others, and a retry would only lengthen that queue.
    pub(super) fn note_answer(&mut self, from: NodeId, now: Duration) {
        self.last_answer = Some((from, now));
    }

    /// Notes that replies to request `id` have arrived. Later reads may be queued behind them, so those do not time out yet.
    pub(super) fn note_served(&mut self, from: NodeId, id: u64) {
        self.first_served = self.first_served.into_iter().chain([(id, from)]).min();
    }

    /// Adds a piece of a large response. Returns the whole response after the last piece.
    pub(super) fn join(
        &mut self,
        (from, id): (NodeId, u64),
        piece: Piece,
        now: Duration,
        spare: &Spare,
    ) -> Option<Outcome> {
        self.note_answer(from, now);
        self.note_served(from, id);
        let outstanding = self.outstanding.get_mut(&id).filter(|it| it.to == from)?;
        outstanding.sent = now;
        // If the local replica has computed the same replies, use those and discard the pieces, to save memory. Do not if one is an
        // error, because the local replica may have lacked the memory for that reply.
        if let Some(learnt) = &mut outstanding.learnt
            && *outstanding
                .is_learnt_whole
                .get_or_insert_with(|| !has_error(learnt))
        {
            outstanding.pieces = Pieces::default();
            return piece.is_last().then(|| Ok(std::mem::take(learnt)));
        }
        if !spare.covers(piece.needed_bytes()) {
            if !outstanding.waiting.request.commands.has_writes() {
                return Some(Err(Refusal::Busy));
            }
            // There is no memory for the pieces, but the local replica is computing the same replies. `Uncertain` makes `forwarded` act
            // as if the connection were lost: an inquiry follows, and the local replies become the response.
            if outstanding.is_begun_here.get() && outstanding.learnt.is_none() {
                outstanding.pieces = Pieces::default();
                return Some(Err(Refusal::Uncertain));
            }
        }
        piece.join(&mut outstanding.pieces)
    }

    /// Handles the response to a forwarded request.
    pub(super) fn forwarded(
        &mut self,
        from: NodeId,
        id: u64,
        outcome: Outcome,
        responses: &mut Vec<Response>,
    ) {
        if outcome == Err(Refusal::Uncertain)
            && let Some(outstanding) = self
                .outstanding
                .get_mut(&id)
                .filter(|it| it.can_be_learnt())
        {
            outstanding.is_cut_off = true;
            return;
        }
        // A request that has timed out is answered already, so its late response is ignored.
        let taken = take(&mut self.outstanding, id, from).or_else(|| self.take_parked(id, from));
        let Some(Outstanding {
            mut waiting,
            may_write,
            last_term,
            learnt,
            ..
        }) = taken
        else {
            return self.scripts.take_answer(id, &outcome);
        };
        match outcome {
            Err(Refusal::NotLeader { leader }) => {
                waiting.refused_term = last_term.filter(|_| leader == Some(from));
                self.note_redirect(from, leader);
                requeue(&mut self.waiting, waiting);
            }
            Err(Refusal::Uncertain) if !may_write => requeue(&mut self.waiting, waiting),
            outcome => {
                if outcome.is_ok() && self.leader.is_none() {
                    self.set_leader(Some(from));
                }
                let request = waiting.request;
                if may_write
                    && outcome.is_ok()
                    && learnt.is_none()
                    && let Some(marks) = request.commands.only_marks()
                {
                    self.unapplied.insert(id, marks);
                    if self.unapplied.len() > UNAPPLIED_MAX {
                        self.unapplied.pop_first();
                    }
                }
                self.bytes -= request.commands.size_bytes();
                responses.push(answered(request, outcome));
            }
        }
    }

    /// Handles a keep-alive: restarts the timeouts of the requests that are outstanding at `node`.
    pub(super) fn working(&mut self, node: NodeId, now: Duration) {
        let all = self.outstanding.values_mut();
        for outstanding in all.filter(|one| one.to == node && !one.is_cut_off) {
            outstanding.extend(now, self.read_silence);
        }
    }

    /// Retries or fails the requests that have timed out.
    pub(super) fn tick(&mut self, now: Duration, has_replica: bool, responses: &mut Vec<Response>) {
        // With a local replica, one probe per tick is enough: the replica learns of the leader through Raft, unless it was removed from
        // the shard.
        self.guesses_left = if has_replica { 1 } else { self.placed.len() };
        self.extend_undecided(now);
        if let Some((first, node)) = self.first_served.take() {
            let later = self.outstanding.range_mut(first..).map(|(_, it)| it);
            for read in later.filter(|it| it.to == node && !it.may_write) {
                read.extend(now, self.read_silence);
            }
        }
        if self.waiting.is_empty() && self.outstanding.is_empty() {
            return;
        }
        (self.is_due, self.is_inquiry_due) = (true, true);
        self.conclude_from_log(responses);
        let (silence, read_silence) = (self.silence, self.read_silence);
        let answering = self
            .last_answer
            .filter(|(_, at)| now < *at + self.heartbeat)
            .map(|(node, _)| node);
        let is_silent = |_: &u64, outstanding: &mut Outstanding| {
            let since = now.saturating_sub(outstanding.sent);
            match outstanding.may_write {
                true => {
                    since >= silence
                        && (since >= Commands::OUTAGE || !outstanding.outlasts_outage())
                }
                false => {
                    since >= read_silence && Some(outstanding.to) != answering
                        || outstanding.waiting.until <= now
                }
            }
        };
        let silent: Vec<_> = self.outstanding.extract_if(.., is_silent).collect();
        let serving = self
            .last_answer
            .filter(|(node, at)| Some(*node) == self.leader && now < *at + read_silence);
        for (_, mut outstanding) in silent {
            let waiting = &mut outstanding.waiting;
            if !outstanding.may_write
                && serving.is_some_and(|it| it.0 == outstanding.to)
                && now < waiting.droppable_at + Commands::OUTAGE
            {
                waiting.until = waiting.until.max(now + self.request_timeout);
            }
            self.give_up(outstanding, responses);
        }
        self.refuse_waiting(|waiting| waiting.until <= now, responses);
        for waiting in &mut self.waiting {
            waiting.hops = 0;
        }
    }

    /// Sends the waiting requests to the leader, or one of them as a probe if the leader is unknown. `followed` is the local replica's
    /// term and leader, if that replica is receiving the log. `first_id` returns a random start for the request ids, so that a late
    /// response to this node's previous process matches no request.
    pub(super) fn send(
        &mut self,
        now: Duration,
        followed: Option<(u64, Option<NodeId>)>,
        first_id: impl FnOnce() -> u64,
        outbox: &mut Outbox,
    ) {
        self.is_due = false;
        if self.next_id.is_none() {
            // The shift keeps the ids far from overflow.
            self.next_id = Some(first_id() >> 1);
        }
        if let Some(leader) = self.leader {
            for _ in 0..self.waiting.len() {
                let Some(waiting) = self.waiting.pop_front() else {
                    break;
                };
                if waiting.hops < HOPS {
                    self.send_one(waiting, leader, now, followed, outbox);
                } else {
                    self.waiting.push_back(waiting);
                }
            }
            return;
        }
        let is_probing = self.probe.is_some_and(|probe| {
            self.outstanding
                .get(&probe)
                .is_some_and(|it| !it.is_cut_off)
        });
        if is_probing || self.guesses_left == 0 || self.placed.is_empty() {
            return;
        }
        if let Some(waiting) = self.waiting.pop_front() {
            self.guesses_left -= 1;
            self.guess = (self.guess + 1) % self.placed.len();
            self.probe = self.next_id;
            let to = self.placed[self.guess];
            self.send_one(waiting, to, now, followed, outbox);
        }
    }

    fn send_one(
        &mut self,
        mut waiting: Waiting,
        to: NodeId,
        now: Duration,
        followed: Option<(u64, Option<NodeId>)>,
        outbox: &mut Outbox,
    ) {
        let Some(id) = self.next_id else { return };
        self.next_id = Some(id + 1);
        let writes = waiting.request.commands.has_writes();
        let kind = match writes && waiting.has_waited() {
            true => Kind::ForwardAgain,
            false => Kind::Forward,
        };
        let may_write = writes && kind == Kind::Forward;
        let first = waiting.refused_term.take().map_or(0, |refused| refused + 1);
        let last_term = followed.filter(|_| may_write).and_then(|(term, leader)| {
            let last = match leader == Some(to) {
                true => term,
                // `to` is not the leader of `term`, and a term has only one leader. So if `to` leads at all, it is presumably in an
                // earlier term.
                false => first.max(term.saturating_sub(1)),
            };
            // Set no limit beyond the local replica's term, because the local log might never show the outcome in a later term.
            (first <= last && last <= term).then_some(last)
        });
        // If the local log will not show the outcome, ask the shard's replicas to keep the replies for an inquiry.
        let is_kept = followed.is_none() || may_write && last_term.is_none();
        let reported = self.position().filter(|_| writes && is_kept);
        let last_term = last_term.or(reported
            .filter(|_| may_write)
            .map(|(term, _)| term.max(first)));
        let (commands, oldest) = (
            &mut waiting.request.commands,
            self.outstanding.keys().next(),
        );
        commands.keep_replies(reported.map(|_| *oldest.unwrap_or(&id)));
        if commands.may_be_no_ops() && self.format.has(Feature::SharedConfirmations) {
            let sender = followed.map(|(term, _)| Confirmation::SenderIn(term));
            commands.confirmation = sender.unwrap_or_default();
        }
        let own_term = followed.filter(|_| !writes).map(|(term, _)| term);
        let until = last_term.or(own_term).unwrap_or(u64::MAX);
        outbox.put_forward(to, kind, self.shard, id, until, |out| {
            commands.encode(out);
        });
        if followed.is_none() && writes && self.format.has(Feature::ScriptPops) {
            self.ask_about_scripts(&waiting.request.commands, to, now, outbox);
        }
        // `hops` can grow without bound: a tick resets it only for waiting requests, and a probe may be in flight at every tick.
        waiting.hops = waiting.hops.saturating_add(1);
        let outstanding = Outstanding {
            waiting,
            to,
            sent: now,
            may_write,
            last_term,
            asking: self.asking(now),
            is_begun_here: Cell::new(false),
            learnt: None,
            trace: Some(Vec::new()),
            is_cut_off: false,
            is_withdrawn: false,
            pieces: Pieces::default(),
            is_learnt_whole: None,
        };
        self.outstanding.insert(id, outstanding);
    }
}

/// Puts a request back into the queue, at its position in arrival order.
fn requeue(all: &mut VecDeque<Waiting>, waiting: Waiting) {
    let place = all.partition_point(|other| other.number < waiting.number);
    all.insert(place, waiting);
}

/// Whether one of the replies, or one inside a transaction's reply, is an error.
fn has_error(replies: &[Reply<'_>]) -> bool {
    replies.iter().any(|reply| match reply {
        Reply::Array(replies) => replies.iter().any(Reply::is_error),
        reply => reply.is_error(),
    })
}

/// Removes the request with this id, if it was sent to the node `at`.
fn take(all: &mut BTreeMap<u64, Outstanding>, id: u64, at: NodeId) -> Option<Outstanding> {
    let is_there = all.get(&id).is_some_and(|one| one.to == at);
    is_there.then(|| all.remove(&id)).flatten()
}

impl Waiting {
    /// Whether the request is a blocking command for which a leader has found no data.
    fn has_waited(&self) -> bool {
        self.until == Duration::MAX
    }
}

/// Builds the response to a request.
pub(super) fn answered(request: Request, outcome: Outcome) -> Response {
    let mut commands = request.commands;
    if outcome.as_ref().is_err_and(|it| *it != Refusal::DiskFull) {
        commands.clear();
    }
    Response {
        ticket: request.ticket,
        outcome,
        commands,
    }
}

/// Builds a response that refuses a request.
pub(super) fn refused(request: Request, refusal: Refusal) -> Response {
    answered(request, Err(refusal))
}
