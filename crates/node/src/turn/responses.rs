//! Delivers the results of a turn, and takes blocking commands from their arrival to their response. The wait queues are in `waits`, and
//! forwarding is in `routes`.

use std::time::Duration;

use engine::blocking::{Probe, found_nothing};
use engine::cross::Halt;
use shard::{Commands, Origin, Refusal, Request, Response, Shard, Ticket};

use super::environment::Context;
use super::inputs::Cancellation;
use super::remote_requests::is_remote;
use super::routes::{CancelStatus, answered};
use super::{Environment, Inputs, Outputs, Turn};
use crate::snapshot::Wanted;
use crate::wire::{Feed, WaitUpdate};

/// While the node has less spare memory than this, a full send queue may drop the replies to forwarded reads.
const QUEUED_REPLY_BYTES: usize = 64 << 20;

impl Turn {
    /// Moves the replica's effects to the outputs.
    pub(super) fn emit_effects(&mut self, cx: &mut Context<'_, impl Environment>) {
        let shard = self.config.shard;
        self.emit_events(cx);
        for (to, message, tail) in self.effects.messages.drain(..) {
            cx.out.outbox.put_raft_with_tail(to, shard, message, tail);
        }
        for (origin, confirmed, replies, trace) in std::mem::take(&mut self.effects.kept) {
            self.outcomes
                .keep_replies(origin, confirmed, &replies, &trace, &self.memory);
        }
        if !self.effects.responses.is_empty() {
            let mut responses = std::mem::take(&mut self.effects.responses);
            for response in responses
                .drain(..)
                .filter(|it| it.ticket != shard::Ticket::ANSWERED)
            {
                if self.waits.has(response.ticket) {
                    self.finish_attempt(response, cx.now().monotonic, cx.out);
                } else if is_remote(response.ticket) {
                    self.answer_remote(response, cx.out);
                } else {
                    self.answer(response, cx);
                }
            }
            self.effects.responses = responses;
        }
        (self.events).pass_barriers(self.shard.as_mut(), &self.routes, &self.config, cx);
        cx.out.discarded.append(&mut self.effects.discarded);
        if !self.effects.replaced.is_empty() {
            cx.out.replaced.append(&mut self.effects.replaced);
        }
        cx.out.changes.append(&mut self.effects.changes);
        cx.out.wants_snapshot = false;
        cx.out.fetch = None;
        cx.out.purged = self.effects.purged.take().or(cx.out.purged);
        if let Some(shard) = &mut self.shard {
            cx.out.entries = shard.wanted_entries();
            cx.out.wants_snapshot = shard.wants_snapshot();
            cx.out.fetch = shard
                .incoming()
                .map(|incoming| Wanted::new(shard, incoming));
            if std::mem::take(&mut self.effects.map_changed) {
                cx.out.map = shard.map().cloned();
            }
        }
    }

    /// Passes on the events of this turn. They must precede its replies.
    #[inline]
    fn emit_events(&mut self, cx: &mut Context<'_, impl Environment>) {
        let (shard, effects, config) = (self.shard.as_ref(), &mut self.effects, &self.config);
        if let Some(shard) = shard.filter(|it| it.may_have_diverged()) {
            // A diverged replica's events may differ from those of the others, so subscribers see a gap instead.
            effects.notices.clear();
            effects.skipped = effects.skipped.max(shard.applied());
        }
        self.events.relay(shard, &self.waits, effects, config, cx);
        let (skipped, notices) = (std::mem::take(&mut effects.skipped), &mut effects.notices);
        self.events.record(skipped, notices, &self.memory, cx);
        if self.events.is_active() {
            let (now, routes) = (cx.now().monotonic, &self.routes);
            let awaits_disk =
                self.log.awaited().is_some() || cx.env.is_congested() || cx.env.is_full();
            (self.events).watch_apply(shard, routes, self.worker.has_job(), awaits_disk, now);
            (self.events).exchange(skipped, notices, shard, routes, config, cx);
        }
        if !notices.is_empty() {
            cx.out.notices.append(notices);
        }
    }

    /// Delivers the replica's response to a local request, or routes the request again if this replica was not the leader.
    fn answer(&mut self, mut response: Response, cx: &mut Context<'_, impl Environment>) {
        let is_certain = matches!(response.outcome, Err(Refusal::NotLeader { .. }));
        if is_certain && !response.commands.is_empty() {
            let request = Request {
                ticket: response.ticket,
                commands: response.commands,
            };
            let now = cx.now().monotonic;
            self.routes.take_back(request, now);
            return;
        }
        self.routes.answered_here(response.ticket);
        if matches!(response.outcome, Err(refusal) if refusal != Refusal::DiskFull) {
            response.commands.clear();
        }
        cx.out.responses.push(response);
    }

    /// Sends the response to a forwarded request.
    fn answer_remote(&mut self, response: Response, out: &mut Outputs) {
        let mut traces = Vec::new();
        if let Some((Origin { node, id }, scripts)) = self.remotes.scripts(response.ticket) {
            for message in scripts.take(id) {
                out.outbox.put_feed(node, self.config.shard, &message);
                if let Feed::Counts { trace, .. } = message {
                    traces = trace;
                }
            }
        }
        let Some(origin) = self.remotes.remove(response.ticket) else {
            return;
        };
        let shard = self.config.shard;
        let refusal = match response.outcome {
            Ok(replies) => {
                if let Some(confirmed) = response.commands.confirmed() {
                    self.outcomes
                        .keep_replies(origin, confirmed, &replies, &traces, &self.memory);
                }
                // Replies to writes must not be dropped. Replies to reads may be, since reads are retried, but only if memory is short,
                // because the retry costs a timeout.
                let is_owed = response.commands.has_writes()
                    || self.memory.spare().covers(QUEUED_REPLY_BYTES);
                return (out.outbox).put_replies(origin, shard, replies, is_owed);
            }
            // Name the leader that is known now, which may be newer than the one in the refusal. `Unreachable` means that this node's
            // shutdown has ended a script. The client's node is still up, so it should try the next leader too.
            Err(Refusal::NotLeader { .. } | Refusal::Unreachable) => Refusal::NotLeader {
                leader: self.leader(),
            },
            Err(refusal) => refusal,
        };
        (out.outbox)
            .put_forwarded(origin.node, shard, origin.id, &Err(refusal))
            .is_owed = true;
    }

    /// On a leader, moves the blocking commands into the wait queues. Attempts that must run now stay in `requests`.
    pub(super) fn queue_waits(
        &mut self,
        requests: &mut Vec<Request>,
        env: &mut impl Environment,
        out: &mut Outputs,
    ) {
        let mut idle = Vec::new();
        let waiting = requests.extract_if(.., |request| request.commands.waits());
        let waiting: Vec<Request> = waiting.collect();
        let waiting = waiting.into_iter();
        let waiting: Vec<Request> = waiting
            .filter_map(|request| self.unless_release(request, out))
            .collect();
        let Some(shard) = &mut self.shard else { return };
        let (waits, remotes) = (&mut self.waits, &self.remotes);
        let now = env.now().wall;
        env.read_keyspace(|keyspace| {
            for request in waiting {
                let ticket = request.ticket;
                let (remote, has_waited) = (remotes.origin(ticket), remotes.has_waited(ticket));
                match waits.enter(request, remote, has_waited, keyspace, now) {
                    Some(request) => requests.push(request),
                    None => idle.push(ticket),
                }
            }
        });
        shard.heed(waits.wake_classes());
        // Finding no data is a read, so the client must not get a timeout before the leadership is confirmed.
        let is_leased = env.now().monotonic < shard.lease_until();
        let round = (!is_leased && !idle.is_empty()).then(|| shard.request_round());
        for ticket in idle {
            if let Some(update) = self.waits.begin(ticket, round) {
                self.report_wait(ticket, update, out);
            }
        }
    }

    /// Returns pipelines unexecuted, with `Halt::Again`, if they contain a blocking command that would overtake earlier blocked clients, or
    /// whose client has disconnected.
    pub(super) fn halt_pipelined_pops(&mut self, requests: &mut Vec<Request>) {
        for request in requests.extract_if(.., |it| self.waits.must_halt(&it.commands)) {
            self.effects
                .responses
                .push(answered(request, Ok(vec![Halt::Again.reply()])));
        }
    }

    /// If the request only releases an element that was reserved for a blocked client (see `waits::reservations`), releases the element
    /// and answers. Returns any other request unchanged.
    fn unless_release(&mut self, request: Request, out: &mut Outputs) -> Option<Request> {
        let (command, _, args) = request.commands.call();
        let Some(probe) = Probe::of(command, &args).filter(|probe| probe.is_release) else {
            return Some(request);
        };
        self.waits.release(probe.token);
        self.respond(ended(request.ticket, request.commands), out);
        None
    }

    /// Reports the state of a blocking command to its client's node.
    fn report_wait(&mut self, ticket: Ticket, update: WaitUpdate, out: &mut Outputs) {
        match self.remotes.origin(ticket) {
            Some(Origin { node, id }) => {
                let shard = self.config.shard;
                out.outbox.put_waiting(node, shard, id, update);
            }
            None => self.routes.answered_here(ticket),
        }
    }

    /// Handles the result of a blocking command's attempt.
    fn finish_attempt(&mut self, response: Response, now: Duration, out: &mut Outputs) {
        let ticket = response.ticket;
        match &response.outcome {
            Ok(replies) if replies.first().is_some_and(found_nothing) => {
                let has_begun = self.waits.found_nothing(ticket);
                if self.waits.is_lost(ticket) {
                    return self.lose_wait(ticket, out);
                }
                let update = match has_begun {
                    true => WaitUpdate::Begun,
                    // Another key of the command may still have data. Report it as queued, so that its node is asked before the next
                    // attempt: the client may have disconnected meanwhile.
                    false => WaitUpdate::Queued,
                };
                self.report_wait(ticket, update, out);
            }
            // The attempt certainly had no effect, so the command goes to the current leader.
            Err(Refusal::NotLeader { .. }) => {
                if let Some(commands) = self.waits.remove(ticket) {
                    self.reroute(Request { ticket, commands }, false, now, out);
                }
            }
            outcome => {
                if outcome.is_ok() {
                    self.waits.reserve(ticket, now);
                }
                self.waits.remove(ticket);
                self.respond(response, out);
            }
        }
    }

    /// Routes a command that was blocked here to the new leader. `is_idle` means that it has found no data; such a command waits for a
    /// leader without a deadline. Any other command must have its keys checked by another leader before its client may get a timeout
    /// reply.
    fn reroute(&mut self, request: Request, is_idle: bool, now: Duration, out: &mut Outputs) {
        if is_remote(request.ticket) {
            let refusal = Refusal::NotLeader { leader: None };
            let response = super::routes::refused(request, refusal);
            self.answer_remote(response, out);
        } else if is_idle {
            self.routes.wait_on(request);
        } else {
            self.routes.take_back(request, now);
        }
    }

    /// Delivers a response to a local session or to the forwarding node.
    pub(super) fn respond(&mut self, response: Response, out: &mut Outputs) {
        if is_remote(response.ticket) {
            self.answer_remote(response, out);
        } else {
            self.routes.answered_here(response.ticket);
            out.responses.push(response);
        }
    }

    /// Drops a forwarded blocking command and notifies its node. If an attempt is in flight, the command stays until that ends.
    pub(super) fn lose_wait(&mut self, ticket: Ticket, out: &mut Outputs) {
        if self.waits.has(ticket) && self.waits.cancel(ticket, true).is_none() {
            self.waits.note_lost(ticket);
        } else if let Some(Origin { node, id }) = self.remotes.remove(ticket) {
            let shard = self.config.shard;
            out.outbox.put_waiting(node, shard, id, WaitUpdate::Dropped);
        }
    }

    /// Cancels the blocking commands of disconnected clients, before an element is popped for them.
    pub(super) fn end_gone(
        &mut self,
        cancellations: &mut Vec<Cancellation>,
        requests: &mut Vec<Request>,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let mut gone: Vec<Cancellation> = cancellations
            .extract_if(.., |cancellation| cancellation.is_gone)
            .collect();
        if !gone.is_empty() {
            let now = cx.now().monotonic;
            self.end_waits(&mut gone, requests, now, cx.out);
            cancellations.append(&mut gone);
        }
    }

    /// Cancels blocking commands. A cancellation stays in `cancellations` while the outcome of its command is undecided.
    fn end_waits(
        &mut self,
        cancellations: &mut Vec<Cancellation>,
        requests: &mut Vec<Request>,
        now: Duration,
        out: &mut Outputs,
    ) {
        cancellations.retain(|cancellation| {
            let Cancellation { ticket, is_gone } = *cancellation;
            let at = requests.iter().position(|request| request.ticket == ticket);
            if self.waits.has(ticket) {
                let commands = match at.filter(|_| is_gone) {
                    // The attempt is still queued, so it has not popped anything.
                    Some(at) => {
                        requests.remove(at);
                        self.waits.remove(ticket)
                    }
                    None => self.waits.cancel(ticket, is_gone),
                };
                let Some(commands) = commands else {
                    return true;
                };
                self.respond(ended(ticket, commands), out);
                return false;
            }
            if let Some(at) = at {
                if is_gone {
                    let request = requests.remove(at);
                    self.respond(ended(ticket, request.commands), out);
                }
                return !is_gone;
            }
            let outbox = &mut out.outbox;
            let routes = &mut self.routes;
            routes.cancel(ticket, is_gone, now, outbox, &mut out.responses) == CancelStatus::Later
        });
    }

    /// At the end of a turn, wakes the blocked clients whose keys have data. Their attempts go to the front of `requests`.
    pub(super) fn serve_waits(
        &mut self,
        tick: bool,
        Inputs {
            cancellations,
            requests,
            ..
        }: &mut Inputs,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if !cancellations.is_empty() {
            let now = cx.now().monotonic;
            self.end_waits(cancellations, requests, now, cx.out);
        }
        let mut touched = std::mem::take(&mut self.effects.touched);
        if std::mem::take(&mut self.effects.swapped) {
            touched.extend(self.waits.awaited_keys().cloned());
        }
        if self.waits.is_empty() {
            if let Some(shard) = &mut self.shard {
                shard.heed(self.waits.wake_classes());
            }
            return;
        }
        if !self.leads() {
            let now = cx.now().monotonic;
            for (request, is_idle) in self.waits.drain() {
                self.reroute(request, is_idle, now, cx.out);
            }
            return;
        }
        self.waits.touch(touched);
        if let Some(shard) = &mut self.shard {
            self.waits.confirm(shard.confirmed_round());
        }
        if tick {
            self.waits.tick(cx.now().monotonic);
        }
        if self.waits.has_touched() && !self.is_applying() {
            let moment = cx.now();
            let now = moment.monotonic;
            let waits = &mut self.waits;
            let term = self.shard.as_ref().map_or(0, Shard::term);
            for origin in cx
                .env
                .read_keyspace(|keyspace| waits.call(keyspace, moment))
            {
                let Origin { node, id } = origin;
                let shard = self.config.shard;
                cx.out
                    .outbox
                    .put_waiting(node, shard, id, WaitUpdate::Called { term });
            }
            let decided = self.waits.decide();
            if !decided.is_empty() && !cancellations.is_empty() {
                self.end_waits(cancellations, requests, now, cx.out);
            }
            for (ticket, update) in decided {
                self.report_wait(ticket, update, cx.out);
            }
        }
        let ready = self.waits.take_ready();
        requests.splice(..0, ready);
        if let Some(shard) = &mut self.shard {
            shard.heed(self.waits.wake_classes());
        }
    }
}

/// The response to a cancelled blocking command.
fn ended(ticket: Ticket, mut commands: Commands) -> Response {
    commands.clear();
    Response {
        ticket,
        outcome: Ok(Vec::new()),
        commands,
    }
}
