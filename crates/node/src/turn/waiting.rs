//! Commands that wait for a key, from their arrival to their answer. The queues are in `waits`, the way to a leader on
//! another node in `routes`.

use std::time::Duration;

use base::NodeId;
use commands::blocking::{Probe, found_nothing};
use commands::cross::Halt;
use shard::{Commands, Origin, Refusal, Request, Response, Shard, Ticket};

use super::guests::is_guest;
use super::inputs::Leave;
use super::outside::TurnClock;
use super::routes::{Leaving, answered};
use super::{Outputs, Outside, Turn};
use crate::wire::WaitNews;

impl Turn {
    /// Puts those into the queues that wait for a key, and leaves among the requests what is to be tried now. Only a
    /// leader does.
    pub(super) fn queue_waits(
        &mut self,
        requests: &mut Vec<Request>,
        outside: &mut impl Outside,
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
        let (waits, guests) = (&mut self.waits, &self.guests);
        let now = outside.now().wall;
        outside.read_keyspace(|keyspace| {
            for request in waiting {
                let ticket = request.ticket;
                let (guest, has_waited) = (guests.origin(ticket), guests.has_waited(ticket));
                match waits.enter(request, guest, has_waited, keyspace, now) {
                    Some(request) => requests.push(request),
                    None => idle.push(ticket),
                }
            }
        });
        shard.heed(waits.heeds());
        // That there is nothing is a read, so its session must not time out before the leader is confirmed.
        let is_leased = outside.now().monotonic < shard.lease_until();
        let round = (!is_leased && !idle.is_empty()).then(|| shard.request_round());
        for ticket in idle {
            if let Some(news) = self.waits.begin(ticket, round) {
                self.tell(ticket, news, out);
            }
        }
    }

    /// Answers the pipelines that [must halt](super::waits::Waits::must_halt), before any of their commands.
    pub(super) fn halt_pipelined_pops(&mut self, requests: &mut Vec<Request>) {
        for request in requests.extract_if(.., |it| self.waits.must_halt(&it.commands)) {
            self.effects
                .responses
                .push(answered(request, Ok(vec![Halt::Again.reply()])));
        }
    }

    /// Answers the request if it releases a reservation, and returns it otherwise.
    fn unless_release(&mut self, request: Request, out: &mut Outputs) -> Option<Request> {
        let (command, _, args) = request.commands.call();
        let Some(probe) = Probe::of(command, &args).filter(|probe| probe.is_release) else {
            return Some(request);
        };
        self.waits.release(probe.token);
        self.respond(ended(request.ticket, request.commands), out);
        None
    }

    /// Tells whoever waits how its command stands.
    fn tell(&mut self, ticket: Ticket, news: WaitNews, out: &mut Outputs) {
        match self.guests.origin(ticket) {
            Some(Origin { node, id }) => {
                let shard = self.config.shard;
                out.outbox.put_waiting(node, shard, id, news);
            }
            None => self.routes.answered_here(ticket),
        }
    }

    /// The replica here is done with a try.
    pub(super) fn tried(&mut self, response: Response, now: Duration, out: &mut Outputs) {
        let ticket = response.ticket;
        match &response.outcome {
            Ok(replies) if replies.first().is_some_and(found_nothing) => {
                let has_begun = self.waits.found_nothing(ticket);
                if self.waits.is_lost(ticket) {
                    return self.lose_wait(ticket, out);
                }
                let news = match has_begun {
                    true => WaitNews::Begun,
                    // It may have gone meanwhile, so it is called again if there is something for it.
                    false => WaitNews::Queued,
                };
                self.tell(ticket, news, out);
            }
            // It is certain that nothing was taken: it goes to whoever leads now.
            Err(Refusal::NotLeader { .. }) => {
                if let Some(commands) = self.waits.remove(ticket) {
                    self.send_on(Request { ticket, commands }, false, now, out);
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

    /// A command that waited here asks anew where the leader is. As long as there was nothing for it that can take however
    /// long it waits; otherwise it must not be told that there is nothing before another leader has looked.
    fn send_on(&mut self, request: Request, is_idle: bool, now: Duration, out: &mut Outputs) {
        if is_guest(request.ticket) {
            let refusal = Refusal::NotLeader { leader: None };
            let response = super::routes::refused(request, refusal);
            self.answer_guest(response, out);
        } else if is_idle {
            self.routes.wait_on(request);
        } else {
            self.routes.take_back(request, now);
        }
    }

    /// Answers whoever waits for it, here or elsewhere.
    pub(super) fn respond(&mut self, response: Response, out: &mut Outputs) {
        if is_guest(response.ticket) {
            self.answer_guest(response, out);
        } else {
            self.routes.answered_here(response.ticket);
            out.responses.push(response);
        }
    }

    /// What another node says of a command that waits here or there.
    pub(super) fn hear_of_wait(
        &mut self,
        origin @ Origin { node: from, id }: Origin,
        news: WaitNews,
        now: Duration,
        requests: &mut Vec<Request>,
        leaves: &[Leave],
        out: &mut Outputs,
    ) {
        let outbox = &mut out.outbox;
        match news {
            WaitNews::Begun => self.routes.begun(from, id, outbox),
            WaitNews::Queued => self.routes.queued(from, id, now, outbox),
            WaitNews::Dropped => self.routes.dropped(from, id),
            WaitNews::Called { term } => {
                let parked = self.routes.parked_as(from, id);
                let has_gone = |ticket| {
                    let mut leaves = leaves.iter();
                    leaves.any(|leave| leave.is_gone && leave.ticket == ticket)
                };
                // Where it waits is known since this very turn, perhaps, so the leader was not told yet.
                if let Some(ticket) = parked.filter(|ticket| has_gone(*ticket)) {
                    let responses = &mut out.responses;
                    self.routes.leave(ticket, true, now, outbox, responses);
                    return;
                }
                self.routes
                    .called(from, id, now, (term, self.shard.is_some()), outbox);
            }
            WaitNews::Accepted { of, last_term } => match self.waits.accepted(from, of, id) {
                Some(ticket) => self.guests.rename(ticket, id, last_term),
                None => {
                    let leader = self.routes.leader();
                    let refusal = Err(Refusal::NotLeader { leader });
                    let shard = self.config.shard;
                    outbox.put_forwarded(from, shard, id, &refusal);
                }
            },
            WaitNews::Withdrawn => {
                let at = requests
                    .iter()
                    .position(|it| self.guests.origin(it.ticket) == Some(origin));
                let unproposed = at.map(|at| requests.remove(at).ticket);
                if let Some(ticket) = unproposed {
                    self.waits.remove(ticket);
                }
                if let Some(ticket) = unproposed.or(self.waits.ticket_of(from, id)) {
                    self.lose_wait(ticket, out);
                }
            }
            WaitNews::Over => {
                if let Some(ticket) = self.waits.ticket_of(from, id)
                    && self.waits.leave(ticket, true).is_some()
                {
                    self.guests.leave(ticket);
                }
            }
        }
    }

    /// A connection to a node is gone: those who wait there ask anew. Some may have done so already, over another
    /// connection and before it was heard here that the first one is gone, so all are told.
    pub(super) fn lose_waits(
        &mut self,
        node: NodeId,
        requests: &mut Vec<Request>,
        out: &mut Outputs,
    ) {
        let guests = &self.guests;
        let is_from_there = |request: &mut Request| {
            let origin = guests.origin(request.ticket);
            request.commands.waits() && origin.is_some_and(|origin| origin.node == node)
        };
        // They have come in this very turn.
        let came: Vec<Request> = requests.extract_if(.., is_from_there).collect();
        let came = came.into_iter().map(|request| request.ticket);
        for ticket in came.chain(self.waits.of_node(node)) {
            self.lose_wait(ticket, out);
        }
    }

    /// That goes for one of them. If it is being tried, it stays for as long as that takes.
    pub(super) fn lose_wait(&mut self, ticket: Ticket, out: &mut Outputs) {
        if self.waits.has(ticket) && self.waits.leave(ticket, true).is_none() {
            self.waits.note_lost(ticket);
        } else if let Some(Origin { node, id }) = self.guests.leave(ticket) {
            let shard = self.config.shard;
            out.outbox.put_waiting(node, shard, id, WaitNews::Dropped);
        }
    }

    /// Ends the waits of sessions that have hung up, before anything is taken for them.
    pub(super) fn end_gone(
        &mut self,
        leaves: &mut Vec<Leave>,
        requests: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let mut gone: Vec<Leave> = leaves.extract_if(.., |leave| leave.is_gone).collect();
        if !gone.is_empty() {
            let now = clock.now(outside).monotonic;
            self.end_waits(&mut gone, requests, now, out);
            leaves.append(&mut gone);
        }
    }

    /// Ends the waits of sessions that want to wait no longer. Those stay whose fate is being decided.
    fn end_waits(
        &mut self,
        leaves: &mut Vec<Leave>,
        requests: &mut Vec<Request>,
        now: Duration,
        out: &mut Outputs,
    ) {
        leaves.retain(|leave| {
            let Leave { ticket, is_gone } = *leave;
            let at = requests.iter().position(|request| request.ticket == ticket);
            if self.waits.has(ticket) {
                let commands = match at.filter(|_| is_gone) {
                    // It was to be tried, and nothing was taken for it yet.
                    Some(at) => {
                        requests.remove(at);
                        self.waits.remove(ticket)
                    }
                    None => self.waits.leave(ticket, is_gone),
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
            routes.leave(ticket, is_gone, now, outbox, &mut out.responses) == Leaving::Later
        });
    }

    /// After all else: calls those for whom there is something now. What is to be tried comes to the front of the
    /// requests.
    pub(super) fn serve_waits(
        &mut self,
        leaves: &mut Vec<Leave>,
        requests: &mut Vec<Request>,
        tick: bool,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        if !leaves.is_empty() {
            let now = clock.now(outside).monotonic;
            self.end_waits(leaves, requests, now, out);
        }
        let mut touched = std::mem::take(&mut self.effects.touched);
        if std::mem::take(&mut self.effects.swapped) {
            touched.extend(self.waits.awaited_keys().cloned());
        }
        if self.waits.is_empty() {
            if let Some(shard) = &mut self.shard {
                shard.heed(self.waits.heeds());
            }
            return;
        }
        if !self.leads() {
            let now = clock.now(outside).monotonic;
            for (request, is_idle) in self.waits.disband() {
                self.send_on(request, is_idle, now, out);
            }
            return;
        }
        self.waits.touch(touched);
        if let Some(shard) = &mut self.shard {
            self.waits.confirm(shard.confirmed_round());
        }
        if tick {
            self.waits.tick(clock.now(outside).monotonic);
        }
        if self.waits.has_touched() && !self.is_applying() {
            let moment = clock.now(outside);
            let now = moment.monotonic;
            let waits = &mut self.waits;
            let term = self.shard.as_ref().map_or(0, Shard::term);
            for origin in outside.read_keyspace(|keyspace| waits.call(keyspace, moment)) {
                let Origin { node, id } = origin;
                let shard = self.config.shard;
                out.outbox
                    .put_waiting(node, shard, id, WaitNews::Called { term });
            }
            let decided = self.waits.decide();
            if !decided.is_empty() && !leaves.is_empty() {
                self.end_waits(leaves, requests, now, out);
            }
            for (ticket, news) in decided {
                self.tell(ticket, news, out);
            }
        }
        let ready = self.waits.take_ready();
        requests.splice(..0, ready);
        if let Some(shard) = &mut self.shard {
            shard.heed(self.waits.heeds());
        }
    }
}

/// The answer to a session that waits no longer.
fn ended(ticket: Ticket, mut commands: Commands) -> Response {
    commands.clear();
    Response {
        ticket,
        outcome: Ok(Vec::new()),
        commands,
    }
}
