//! The steps of a turn that talk to other nodes: it receives their messages, forwards requests, and answers inquiries.

use std::time::Duration;

use base::NodeId;
use shard::{Origin, Priority, Refusal, Request, Shard};

use super::environment::Context;
use super::{Cancellation, Environment, Inputs, Outputs, Turn};
use crate::wire::{FromPeer, Inquiry, Outcome, WaitUpdate};

/// A follower accepts no entries while more than this many bytes of committed entries wait to be applied.
const UNAPPLIED_BYTES: usize = 256 << 20;

impl Turn {
    /// Receives all queued messages. The replica accepts no entries while it lags in applying them, or the log has no space.
    pub(super) fn receive_all(
        &mut self,
        inputs: &mut Inputs,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if inputs.from_peers.is_empty() {
            return;
        }
        let (now, env) = (cx.now().monotonic, &*cx.env);
        let unapplied = self.shard.as_ref().map_or(0, Shard::unapplied_bytes);
        let keeps_up = unapplied <= self.memory.buffer_bytes(UNAPPLIED_BYTES);
        let takes = keeps_up && self.log.is_open() && !env.is_congested();
        let mut size = 0;
        for message in inputs.from_peers.drain(..) {
            if let (FromPeer::Raft { bytes, .. }, Some(shard)) = (&message, &mut self.shard) {
                // Check the space for the earlier messages only, so that a large message is not rejected for its own size. If its append
                // then does not fit, that makes the log try to free space.
                let fits = env.has_space(size, Priority::Freeing);
                size += bytes.len();
                let fits_reserve = fits || env.has_space(size, Priority::Recovery);
                shard.take_entries(takes && fits, takes && fits_reserve);
            }
            self.receive(
                message,
                now,
                &mut inputs.requests,
                &inputs.cancellations,
                cx.out,
            );
        }
    }

    fn receive(
        &mut self,
        message: FromPeer,
        now: Duration,
        requests: &mut Vec<Request>,
        cancellations: &[Cancellation],
        out: &mut Outputs,
    ) {
        match message {
            FromPeer::Stalled { from, leads } => {
                if let Some(shard) = &mut self.shard {
                    shard.excuse(now, from, leads);
                }
                if leads {
                    self.silence.end(now);
                    self.routes.working(from, now);
                }
            }
            FromPeer::Raft { from, bytes } => {
                if self.routes.leader() == Some(from) {
                    self.silence.end(now);
                }
                if let Some(shard) = &mut self.shard
                    && let Err(error) = shard.step(now, from, &bytes)
                {
                    out.invalid_messages.push((from, error));
                }
            }
            FromPeer::Forward { from, id, .. }
            | FromPeer::Waiting {
                from,
                id,
                update: WaitUpdate::Accepted { .. },
            } if self.outcomes.is_fenced(Origin { node: from, id }) => {
                let refusal = Err(Refusal::NotLeader { leader: None });
                out.outbox
                    .put_forwarded(from, self.config.shard, id, &refusal);
            }
            FromPeer::Inquiry { from, id, inquiry } => match inquiry {
                Inquiry::Question { .. } => self.outcomes.ask(Origin { node: from, id }, inquiry),
                answer => self.routes.take_answer(id, answer, now, &mut out.responses),
            },
            FromPeer::Forward {
                from,
                id,
                last_term,
                commands,
                has_waited,
            } => {
                if let Some(shard) = self.shard.as_mut().filter(|_| commands.has_writes()) {
                    shard.note_forward(from, now);
                }
                let (origin, limit) = (Origin { node: from, id }, self.admission.limit_bytes());
                match (self.remotes).admit(origin, last_term, commands, has_waited, limit) {
                    Ok(request) => requests.push(request),
                    Err(refusal) => {
                        out.outbox
                            .put_forwarded(from, self.config.shard, id, &Err(refusal));
                    }
                }
            }
            FromPeer::Forwarded { from, id, outcome } => {
                self.routes.note_answer(from, now);
                if outcome.is_ok() {
                    self.routes.note_served(from, id);
                }
                self.receive_outcome((from, id), outcome, now, out);
            }
            FromPeer::Piece { from, id, piece } => {
                if let Some(outcome) = self
                    .routes
                    .join((from, id), piece, now, self.memory.spare())
                {
                    self.receive_outcome((from, id), outcome, now, out);
                }
            }
            FromPeer::Feed { from, message } => self.events.receive(
                (from, message),
                self.shard.as_ref(),
                &mut self.routes,
                &self.config,
                now,
                out,
            ),
            FromPeer::HotKeys(keys) => self.warming.receive(keys),
            FromPeer::Working { from } => self.routes.working(from, now),
            FromPeer::Waiting { from, id, update } => {
                self.receive_wait_update(
                    Origin { node: from, id },
                    update,
                    now,
                    requests,
                    cancellations,
                    out,
                );
            }
            FromPeer::Unsent { to, forwards } => self.routes.unsent(to, forwards),
            FromPeer::Lost(node) => {
                if let Some(shard) = &mut self.shard {
                    shard.lost(now, node, &mut self.effects);
                }
                self.lose_waits(node, requests, out);
                self.events.disconnected(node);
                self.routes.lost(node, &mut out.responses);
            }
            FromPeer::Greeted(_) => {
                self.routes.connected();
                self.events.connected();
            }
        }
    }

    /// Handles the outcome of a request that this node has forwarded.
    fn receive_outcome(
        &mut self,
        (from, id): (NodeId, u64),
        outcome: Outcome,
        now: Duration,
        out: &mut Outputs,
    ) {
        let first = out.responses.len();
        self.routes.forwarded(from, id, outcome, &mut out.responses);
        (self.worker).note_leader_replies(&out.responses[first..], now, &self.config);
        if let Some(shard) = &self.shard {
            let until = now + self.config.heartbeat;
            (self.events).hold_replies(&mut out.responses, first, shard, until);
        }
    }

    /// Handles a message about a blocking command, on either its leader or its client's node.
    fn receive_wait_update(
        &mut self,
        origin @ Origin { node: from, id }: Origin,
        update: WaitUpdate,
        now: Duration,
        requests: &mut Vec<Request>,
        cancellations: &[Cancellation],
        out: &mut Outputs,
    ) {
        let outbox = &mut out.outbox;
        match update {
            WaitUpdate::Begun => self.routes.begun(from, id, outbox),
            WaitUpdate::Queued => self.routes.queued(from, id, now, outbox),
            WaitUpdate::Dropped => self.routes.dropped(from, id),
            WaitUpdate::Called { term } => {
                let parked = self.routes.parked_as(from, id);
                let has_gone = |ticket| {
                    let mut cancellations = cancellations.iter();
                    cancellations
                        .any(|cancellation| cancellation.is_gone && cancellation.ticket == ticket)
                };
                // If the client has disconnected, cancel instead of accepting the wake-up. The leader may not know of the disconnect
                // yet, because the cancellation waits until the command is parked, which may have happened only in this turn.
                if let Some(ticket) = parked.filter(|ticket| has_gone(*ticket)) {
                    let responses = &mut out.responses;
                    self.routes.cancel(ticket, true, now, outbox, responses);
                    return;
                }
                self.routes
                    .called(from, id, now, (term, self.shard.is_some()), outbox);
            }
            WaitUpdate::Accepted { of, last_term } => match self.waits.accepted(from, of, id) {
                Some(ticket) => self.remotes.rename(ticket, id, last_term),
                None => {
                    let leader = self.routes.leader();
                    let refusal = Err(Refusal::NotLeader { leader });
                    let shard = self.config.shard;
                    outbox.put_forwarded(from, shard, id, &refusal);
                }
            },
            WaitUpdate::Withdrawn => {
                let at = requests
                    .iter()
                    .position(|it| self.remotes.origin(it.ticket) == Some(origin));
                let unproposed = at.map(|at| requests.remove(at).ticket);
                if let Some(ticket) = unproposed {
                    self.waits.remove(ticket);
                }
                if let Some(ticket) = unproposed.or(self.waits.ticket_of(from, id)) {
                    self.lose_wait(ticket, out);
                }
            }
            WaitUpdate::Over => {
                if let Some(ticket) = self.waits.ticket_of(from, id)
                    && self.waits.cancel(ticket, true).is_some()
                {
                    self.remotes.remove(ticket);
                }
            }
        }
    }

    /// Drops the blocking commands of a node whose connection was lost; that node sends them again. Each drop is also reported to it,
    /// because it may have resent a command over a new connection before this node noticed the loss, and would then wait for it forever.
    fn lose_waits(&mut self, node: NodeId, requests: &mut Vec<Request>, out: &mut Outputs) {
        let remotes = &self.remotes;
        let is_from_there = |request: &mut Request| {
            let origin = remotes.origin(request.ticket);
            request.commands.waits() && origin.is_some_and(|origin| origin.node == node)
        };
        // These arrived in this turn, and are not in the wait queues yet.
        let came: Vec<Request> = requests.extract_if(.., is_from_there).collect();
        let came = came.into_iter().map(|request| request.ticket);
        for ticket in came.chain(self.waits.of_node(node)) {
            self.lose_wait(ticket, out);
        }
    }

    /// Asks about the forwarded writes whose replies may be lost, and answers the questions that have arrived.
    #[inline]
    pub(super) fn exchange_inquiries(&mut self, cx: &mut Context<'_, impl Environment>) {
        if self.routes.may_inquire() {
            let (now, leader) = (cx.now().monotonic, self.leader());
            (self.routes).inquire(now, leader, &mut self.outcomes, &mut cx.out.outbox);
        }
        if self.outcomes.has_questions() {
            self.answer_inquiries(cx.now().monotonic, cx.out);
        }
    }

    /// A leader answers once it has applied all entries that earlier leaders can have committed. Senders repeat unanswered questions.
    fn answer_inquiries(&mut self, now: Duration, out: &mut Outputs) {
        let questions = self.outcomes.take_questions();
        let Some(shard) = self.shard.as_ref().filter(|it| !it.is_quarantined()) else {
            return;
        };
        let (pending, term, index) = (self.remotes.origins(), shard.term(), shard.applied());
        let leads = shard.is_leader();
        let (is_current, is_applying, skipped) = (
            shard.applied_term() == term,
            shard.is_applying(),
            shard.skipped(),
        );
        // A request that has timed out here is no longer pending, but is not final either while its entry may still commit.
        let is_settled = is_current && !shard.has_uncertain_entries();
        for (origin, question) in questions {
            let Inquiry::Question {
                last_term,
                after_term,
                after_index,
                final_at,
            } = question
            else {
                continue;
            };
            if !leads && index < final_at {
                continue;
            }
            // The sender asks about a command that is blocked here, so it may have missed the message that said so. Drop the command and
            // notify the sender, which sends it again.
            if let Some(ticket) = self.waits.ticket_of(origin.node, origin.id) {
                self.lose_wait(ticket, out);
            }
            let answer = if pending.contains(&origin) || is_applying && !is_current {
                Inquiry::Pending
            } else if is_settled && last_term <= term || final_at <= index {
                let outcome = self
                    .outcomes
                    .conclude(origin, skipped.0 <= after_term && skipped.1 <= after_index);
                Inquiry::Final { index, outcome }
            } else {
                continue;
            };
            match origin.node == self.config.node {
                true => self
                    .routes
                    .take_answer(origin.id, answer, now, &mut out.responses),
                false => out
                    .outbox
                    .put_inquiry(origin.node, self.config.shard, origin.id, &answer),
            }
        }
    }

    /// Sends the requests that wait for a leader on another node.
    #[inline]
    pub(super) fn forward(&mut self, cx: &mut Context<'_, impl Environment>) {
        self.routes.refuse_if_removed(&mut cx.out.responses);
        if self.routes.is_due() && !self.leads() {
            let now = cx.now().monotonic;
            self.routes.drop_abandoned(now, &mut cx.out.responses);
            let is_following = |shard: &&Shard| {
                shard.applied() > 0
                    && shard.has_state()
                    && shard.incoming().is_none()
                    && !shard.is_quarantined()
            };
            let followed = self.shard.as_ref().filter(is_following).map(|shard| {
                let leader = shard.leader().map(|leader| leader.node);
                (shard.term(), leader)
            });
            self.routes
                .send(now, followed, || cx.env.draw(), &mut cx.out.outbox);
        }
    }
}
