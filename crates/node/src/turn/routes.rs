//! The way of requests to a leader on another node.
//!
//! A request is either *waiting* for a leader to become known, or *outstanding* at the node that was
//! thought to lead. Rules:
//! - What writes is sent a second time only where it is certain that the first was not taken: the node
//!   said so, or the payload never left, or the log says so.
//! - If this node has a replica, its log tells what became of a write whose leader was deposed: see `learning`.
//! - Otherwise, or if the leader stays, the leader is asked: see `inquiries`.
//! - If neither shows the outcome in time, it is uncertain.
//! - What only reads is sent again as often as need be. While its leader answers other requests, it does not time out for [`Commands::OUTAGE`].
//! - A leader that is kept busy for long says so; then neither of these is in a hurry.
//! - Once its patience is over a request that is certainly not taken is refused as unreachable.
//! - A request that has waited for a heartbeat interval is dropped if its client has hung up: that client may have timed out
//!   and retried. A younger one is still sent, so that a client can send and close on a healthy cluster.
//! - A command that waits for a key is *parked* once the leader has said so: nothing is taken for it there unless this
//!   node accepts a call, which makes it outstanding again. With another leader, or if the connection is lost, it asks
//!   anew, as long as its session waits. Then it says that it has waited, so nothing is taken for it before a call there
//!   either, and it can be sent as often as need be.
//! - Without a leader known, one request is sent to one of the nodes that have replicas, as a probe; the
//!   others wait for what comes of it. A request is passed on a few times at once, then at the next tick:
//!   so two nodes that think of each other as leader do not keep each other busy.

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
use commands::{Reply, ScriptObserver};
use shard::{Commands, Confirmation, Refusal, Request, Response, Ticket};

use self::inquiries::Asking;
pub(super) use self::parked::Leaving;
use self::scripts::RemoteScripts;
use crate::turn::TurnConfig;
use crate::turn::guests::is_guest;
use crate::wire::{Kind, Outbox, Outcome, Piece, Pieces};

/// So often a request is passed on between two ticks.
const HOPS: u8 = 3;
/// The limit of [`Routes::unapplied`]. Beyond it, a client gets invalidations for its own writes.
const UNAPPLIED_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Routes {
    shard: ShardId,
    node: NodeId,
    /// The format that all nodes can read.
    pub(super) format: Format,
    patience: Duration,
    heartbeat: Duration,
    /// What writes is given up as uncertain after so long without an answer: more than a leader takes to
    /// find out that it no longer leads, and to say so.
    pub(super) silence: Duration,
    /// What reads is sent again after so long.
    read_silence: Duration,
    waiting: VecDeque<Waiting>,
    outstanding: BTreeMap<u64, Outstanding>,
    /// Answered writes that the replica here has yet to apply and to mark as their client's: see [`Commands::only_marks`].
    unapplied: BTreeMap<u64, Commands>,
    parked: BTreeMap<u64, Outstanding>,
    /// The ids of those, by ticket.
    parked_ids: BTreeMap<u64, u64>,
    /// The ids of those who are parked and may have something all the same.
    hopeful: BTreeSet<u64>,
    /// Counts requests as they come.
    added: u64,
    /// What the commands of all take.
    bytes: usize,
    next_id: Option<u64>,
    /// The node that is thought to lead; another than this one.
    leader: Option<NodeId>,
    /// The nodes that may know who leads; others than this one.
    placed: Vec<NodeId>,
    /// Which of them is asked next, and how many may still be before the next tick.
    guess: usize,
    guesses_left: usize,
    probe: Option<u64>,
    /// See [`Routes::note_answer`].
    last_answer: Option<(NodeId, Duration)>,
    /// The lowest id whose replies have arrived since the last tick, whole or in part, and their sender.
    first_served: Option<(u64, NodeId)>,
    /// Something has changed that lets those that wait hope.
    is_due: bool,
    /// The term of the last entry that the replica here has applied.
    applied_term: u64,
    applied: u64,
    /// See [`Order::Progress`](crate::Order::Progress).
    pub(super) reported: Option<(u64, u64)>,
    /// There was a tick, or the leader has changed.
    is_inquiry_due: bool,
    /// Until when those have patience that the replica here has taken and may lose.
    taken_here: BTreeMap<u64, Duration>,
    /// A resize has removed the shard.
    pub(super) is_removed: bool,
    scripts: RemoteScripts,
}

#[derive(Debug)]
struct Waiting {
    request: Request,
    until: Duration,
    /// From then on it is dropped if its client has hung up.
    droppable_at: Duration,
    hops: u8,
    /// The leader that was asked last leads in a later term than this one, up to which it might have taken the request.
    refused_term: Option<u64>,
    /// Counts them as they came.
    number: u64,
}

#[derive(Debug)]
struct Outstanding {
    waiting: Waiting,
    to: NodeId,
    sent: Duration,
    /// Whether something may be written for it there: then it is sent again only if it is certain that nothing was.
    may_write: bool,
    /// In a later term nobody takes what it writes. None if its outcome cannot be learnt.
    last_term: Option<u64>,
    asking: Asking,
    /// Whether the replica here has begun to apply it.
    is_begun_here: Cell<bool>,
    /// What came of it, as the log here tells.
    learnt: Option<Vec<Reply<'static>>>,
    /// The trace of its audited scripts, from the log or an inquiry; `None` once the leader's own report has arrived.
    trace: Option<Vec<u8>>,
    /// The connection was lost meanwhile: no answer will come over it.
    is_cut_off: bool,
    /// [`WaitNews::Withdrawn`](crate::wire::WaitNews::Withdrawn) was sent.
    is_withdrawn: bool,
    /// The pieces of its answer that have come.
    pieces: Pieces,
    /// Whether `learnt` can stand for them, once that was looked at.
    is_learnt_whole: Option<bool>,
}

impl Outstanding {
    /// Its answer is still to come.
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
            patience: config.patience,
            heartbeat: config.heartbeat,
            silence: config.patience + 3 * config.election,
            read_silence: 2 * config.election,
            waiting: VecDeque::new(),
            outstanding: BTreeMap::new(),
            unapplied: BTreeMap::new(),
            parked: BTreeMap::new(),
            parked_ids: BTreeMap::new(),
            hopeful: BTreeSet::new(),
            added: 0,
            bytes: 0,
            next_id: None,
            leader: None,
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

    /// The node that is thought to lead, if it is another than this one.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The other nodes that have replicas.
    pub(super) fn placed(&self) -> &[NodeId] {
        &self.placed
    }

    /// The script observer of an outstanding request.
    pub(super) fn observer_of(&self, id: u64) -> Option<&ScriptObserver> {
        let request = &self.outstanding.get(&id)?.waiting.request;
        request.commands.caller().scripts.as_ref()
    }

    /// Whether requests wait for a leader.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether there is something to send, perhaps.
    pub(super) fn is_due(&self) -> bool {
        self.is_due && !self.waiting.is_empty()
    }

    /// What the commands of all take that wait, for a leader or for its answer.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes a request of a session here, unless those that are here take more than `limit_bytes`.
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
        let until = now + self.patience;
        self.wait(request, until, now + self.heartbeat);
    }

    /// Takes a request back that the replica here took and then certainly lost.
    pub(super) fn take_back(&mut self, request: Request, now: Duration) {
        let known = self.taken_here.remove(&request.ticket.0);
        self.wait(request, known.unwrap_or(now + self.patience), now);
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

    /// Refuses the waiting requests of clients that have hung up. Call it before any are sent or proposed.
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

    /// No leader will come for a removed shard. Writes that were sent still wait for their outcome.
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

    /// The replica here leads: it gets all that waits.
    pub(super) fn give_to_replica(&mut self, requests: &mut Vec<Request>) {
        for Waiting { request, until, .. } in self.waiting.drain(..) {
            self.bytes -= request.commands.size_bytes();
            self.taken_here.insert(request.ticket.0, until);
            requests.push(request);
        }
    }

    /// The replica here has made an entry for a request that only reads. Should that get lost, the patience that the
    /// request then has left counts from now.
    pub(super) fn lend(&mut self, ticket: Ticket, now: Duration) {
        if !is_guest(ticket) {
            let until = now + self.patience;
            self.taken_here.entry(ticket.0).or_insert(until);
        }
    }

    /// The replica here has answered a session.
    pub(super) fn answered_here(&mut self, ticket: Ticket) {
        if !self.taken_here.is_empty() {
            self.taken_here.remove(&ticket.0);
        }
    }

    /// News of the leader: that node, or none is known.
    pub(super) fn believe(&mut self, leader: Option<NodeId>) {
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

    /// Takes back the reads that were sent to other nodes than the leader. A former leader may be stalled.
    pub(super) fn recall_reads(&mut self, leader: NodeId) {
        let left_behind = |_: &u64, it: &mut Outstanding| it.to != leader && !it.may_write;
        for (_, read) in self.outstanding.extract_if(.., left_behind) {
            give_back(&mut self.waiting, read.waiting);
        }
    }

    /// That node has refused something and says who leads.
    fn deny(&mut self, node: NodeId, leader: Option<NodeId>) {
        // What was heard since of another is newer.
        if self.leader.is_none() || self.leader == Some(node) {
            self.believe(leader);
        }
        self.is_due = true;
    }

    /// The nodes that have replicas.
    pub(super) fn set_placed(&mut self, mut nodes: Vec<NodeId>) {
        nodes.retain(|node| *node != self.node);
        if nodes != self.placed {
            self.placed = nodes;
            self.guesses_left = self.placed.len();
            self.is_due = true;
        }
    }

    /// There is a connection to a node.
    pub(super) fn greeted(&mut self) {
        for waiting in &mut self.waiting {
            waiting.hops = 0;
        }
        self.is_due = true;
    }

    /// A connection is gone. What is outstanding at the node may have been taken or not.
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

    /// No answer comes for something that was sent: it is sent again if that can do no harm.
    fn give_up(&mut self, outstanding: Outstanding, responses: &mut Vec<Response>) {
        if outstanding.may_write && !outstanding.is_void(self.applied_term) {
            outstanding.report_own_trace();
            let request = outstanding.waiting.request;
            self.bytes -= request.commands.size_bytes();
            responses.push(refused(request, Refusal::Uncertain));
        } else {
            give_back(&mut self.waiting, outstanding.waiting);
        }
    }

    /// A payload never left.
    pub(super) fn unsent(&mut self, to: NodeId, forwards: Range<u64>) {
        if self.leader == Some(to) {
            self.leader = None;
        }
        let of_node = |_: &u64, outstanding: &mut Outstanding| outstanding.to == to;
        let unsent = self.outstanding.extract_if(forwards, of_node);
        for (_, unsent) in unsent {
            give_back(&mut self.waiting, unsent.waiting);
        }
        self.is_due = true;
    }

    /// From format 3 on, replies queue behind each other. Asking again while they arrive would only lengthen the queue.
    pub(super) fn note_answer(&mut self, from: NodeId, now: Duration) {
        self.last_answer = self
            .format
            .has(Feature::LargeReplies)
            .then_some((from, now));
    }

    /// Later reads may be queued behind these replies, so they do not time out yet.
    pub(super) fn note_served(&mut self, from: NodeId, id: u64) {
        self.first_served = self.first_served.into_iter().chain([(id, from)]).min();
    }

    /// A piece of an answer has come. Returns the answer after the last one.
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
        // The replica here has computed the replies too, and one copy suffices. But it may have lacked the memory for one of them.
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
            // The replica here is computing its copy. As after a lost connection, an inquiry makes that the answer.
            if outstanding.is_begun_here.get()
                && outstanding.learnt.is_none()
                && self.format.has(Feature::Inquiries)
            {
                outstanding.pieces = Pieces::default();
                return Some(Err(Refusal::Uncertain));
            }
        }
        piece.join(&mut outstanding.pieces)
    }

    /// An answer has come.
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
        // One that was given up is answered already; its answer comes too late.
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
                self.deny(from, leader);
                give_back(&mut self.waiting, waiting);
            }
            Err(Refusal::Uncertain) if !may_write => give_back(&mut self.waiting, waiting),
            outcome => {
                if outcome.is_ok() && self.leader.is_none() {
                    self.believe(Some(from));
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

    /// What is outstanding there takes long: its time begins anew.
    pub(super) fn working(&mut self, node: NodeId, now: Duration) {
        let all = self.outstanding.values_mut();
        for outstanding in all.filter(|one| one.to == node && !one.is_cut_off) {
            outstanding.extend(now, self.read_silence);
        }
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, now: Duration, has_replica: bool, responses: &mut Vec<Response>) {
        // A replica here hears of a leader by itself, unless it was forgotten.
        self.guesses_left = if has_replica { 1 } else { self.placed.len() };
        self.keep_patience(now);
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
                waiting.until = waiting.until.max(now + self.patience);
            }
            self.give_up(outstanding, responses);
        }
        self.refuse_waiting(|waiting| waiting.until <= now, responses);
        for waiting in &mut self.waiting {
            waiting.hops = 0;
        }
    }

    /// Sends what waits to the leader, if one is known; otherwise a probe to somebody who may know. `followed` has the term
    /// of the replica here, if that follows the log, and the node whose replica leads in it.
    /// `first_id` is drawn at random: so an answer to another process that this node was is none to this.
    pub(super) fn send(
        &mut self,
        now: Duration,
        followed: Option<(u64, Option<NodeId>)>,
        first_id: impl FnOnce() -> u64,
        outbox: &mut Outbox,
    ) {
        self.is_due = false;
        if self.next_id.is_none() {
            // Far from where it would start anew at zero.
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
                // If that node leads, then in an earlier term, as far as is known here: each has one leader.
                false => first.max(term.saturating_sub(1)),
            };
            // Beyond its own term the log here might not tell.
            (first <= last && last <= term).then_some(last)
        });
        // Where the log here will not show the outcome, the replicas keep it.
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
            match self.format.lacks(Feature::RemoteEvents) {
                true => commands.encode(out),
                false => commands.encode_with_caller(out),
            }
        });
        if followed.is_none() && writes && self.format.has(Feature::ScriptPops) {
            self.ask_about_scripts(&waiting.request.commands, to, now, outbox);
        }
        // Ticks do not reset the count of a probe that is in flight at each of them.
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

/// What was sent in vain waits again, where it stood: those that wait are in the order in which they came.
fn give_back(all: &mut VecDeque<Waiting>, waiting: Waiting) {
    let place = all.partition_point(|other| other.number < waiting.number);
    all.insert(place, waiting);
}

/// Whether one of the replies is an error, or one of those of a transaction.
fn has_error(replies: &[Reply<'_>]) -> bool {
    replies.iter().any(|reply| match reply {
        Reply::Array(replies) => replies.iter().any(Reply::is_error),
        reply => reply.is_error(),
    })
}

/// Takes out what is known by that id at that node.
fn take(all: &mut BTreeMap<u64, Outstanding>, id: u64, at: NodeId) -> Option<Outstanding> {
    let is_there = all.get(&id).is_some_and(|one| one.to == at);
    is_there.then(|| all.remove(&id)).flatten()
}

impl Waiting {
    /// Whether it is a command that waits for a key, and was found to have nothing.
    fn has_waited(&self) -> bool {
        self.until == Duration::MAX
    }
}

/// A request's answer.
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

/// A request's answer, if that is a refusal.
pub(super) fn refused(request: Request, refusal: Refusal) -> Response {
    answered(request, Err(refusal))
}
