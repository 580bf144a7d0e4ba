//! Which requests are proposed or read now, which ones wait, and which ones are refused.

use std::time::Duration;

use shard::{Confirmation, Priority, Refusal, Request, Shard};

use super::guests::is_guest;
use super::outside::TurnClock;
use super::routes::refused;
use super::waits::Waits;
use super::{Inputs, Outputs, Outside, Turn};

/// One turn proposes requests until they are this large.
const PROPOSAL_BYTES: usize = 16 << 20;

/// A replicated entry takes no further request at this size. A follower stores an entry only once all of it has arrived, so with larger
/// ones the link, the disk and apply would take turns instead of overlapping.
const ENTRY_BYTES: usize = 512 << 10;

/// Requests are proposed until those that wait for their entries take this much.
const IN_FLIGHT_BYTES: usize = 64 << 20;

/// While an entry is on its way to other replicas and back, writes gather for the next one, at most so long:
/// what an entry costs all replicas in messages and syncs is shared by all that it holds.
const GATHERING: Duration = Duration::from_millis(5);

/// The number of requests in the first entry, unless it takes all. A blocked client's attempt stays with the write that may serve it.
fn end_of_entry(writes: &[Request], waits: &Waits) -> Option<usize> {
    let mut size = 0;
    writes.iter().position(|request| {
        let is_full = size >= ENTRY_BYTES;
        size += request.commands.size_bytes();
        is_full && !waits.has(request.ticket)
    })
}

fn only_reads(request: &Request) -> bool {
    !request.commands.has_writes()
}

impl Turn {
    /// What requests take that wait here, for this leader or another one, or for the answer of one. `inputs` are those that the
    /// last turn has left.
    pub fn waiting_bytes(&self, inputs: &Inputs) -> usize {
        let left = inputs.requests.iter();
        let left = left.filter(|request| !is_guest(request.ticket));
        let left = left.map(|request| request.commands.size_bytes());
        self.routes.bytes() + self.guests.bytes() + left.sum::<usize>()
    }

    /// Whether these are writes, and writes wait for a replica that is being filled.
    pub(super) fn holds(&self, requests: &[Request]) -> bool {
        let shard = self.shard.as_ref();
        shard.is_some_and(Shard::holds_writes)
            && requests.iter().all(|request| request.commands.has_writes())
    }

    /// Whether requests wait for the outcome of a hand-over.
    #[inline]
    fn awaits_successor(&mut self, clock: &mut TurnClock, outside: &mut impl Outside) -> bool {
        self.hand_over.is_under_way()
            && (self.shard.as_mut())
                .is_some_and(|it| (self.hand_over).holds_requests(it, clock.now(outside).monotonic))
    }

    /// Whether the replica here takes the requests that wait for a leader.
    pub(super) fn takes_routed(
        &mut self,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
    ) -> bool {
        self.leads() && !self.awaits_successor(clock, outside)
    }

    /// Whether requests cannot be dealt with now, though later.
    pub(super) fn must_wait(&mut self, clock: &mut TurnClock, outside: &mut impl Outside) -> bool {
        if self.awaits_successor(clock, outside) {
            return true;
        }
        let Some(shard) = &mut self.shard else {
            return false;
        };
        shard.is_leader()
            && (shard.is_applying()
                || shard.has_trial()
                || outside.is_clock_in_doubt()
                || shard.is_announcing()
                || self.relay.is_congested()
                || (outside.is_congested() && !outside.is_full())
                || shard.in_flight_bytes() > self.memory.buffer_bytes(IN_FLIGHT_BYTES))
    }

    /// Whether writes wait for others to share an entry with: they are less than what is on its way. A turn
    /// comes when that is committed, or in time ([`Outputs::next_turn`]).
    pub(super) fn gathers(
        &self,
        writes: &[Request],
        clock: &mut TurnClock,
        outside: &mut impl Outside,
    ) -> bool {
        let Some(shard) = &self.shard else {
            return false;
        };
        let sizes = writes.iter().map(|request| request.commands.size_bytes());
        shard.is_leader()
            && shard.awaits_others()
            && sizes.sum::<usize>() < shard.in_flight_bytes().min(self.config.forward_limit_bytes)
            && clock.now(outside).monotonic < self.gathers_until()
    }

    pub(super) fn gathers_until(&self) -> Duration {
        self.proposed_at + GATHERING
    }

    pub(super) fn take_requests(
        &mut self,
        requests: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        if self.must_wait(clock, outside) {
            if self.hand_over.is_under_way() {
                // The routes drop the writes of clients that hang up before there is a successor.
                let is_own = |it: &mut Request| {
                    let is_blocking = it.commands.waits() || self.waits.has(it.ticket);
                    it.commands.has_writes() && !is_guest(it.ticket) && !is_blocking
                };
                let mut own = requests.extract_if(.., is_own).collect();
                self.pass_to_leader(&mut own, clock, outside, out);
            }
            self.refuse_excess(requests, out);
            return;
        }
        let is_special = |Request { commands, .. }: &Request| {
            commands.waits()
                || commands.may_be_no_ops()
                || commands.confirmation != Confirmation::Own
        };
        let has_special = requests.iter().any(is_special) && self.leads();
        if has_special {
            self.refuse_other_terms(requests);
        }
        if self.scripts.holds_writes && self.shard.is_some() {
            self.begin_reads(requests, |it| !Turn::is_held_by_script(it));
            return self.refuse_excess(requests, out);
        }
        if !self.shard.as_ref().is_some_and(Shard::holds_writes) {
            self.held = None;
        }
        self.refuse_late(requests);
        if has_special && requests.iter().any(|request| request.commands.waits()) {
            self.queue_waits(requests, outside, out);
        }
        if has_special && requests.iter().any(|it| it.commands.may_be_no_ops()) {
            self.answer_no_ops(requests, outside);
        }
        if has_special && requests.is_empty() {
            return;
        }
        match &mut self.shard {
            Some(shard) if shard.holds_writes() => {
                self.begin_reads(requests, only_reads);
                self.hold(requests, clock, outside, out);
            }
            Some(shard)
                if shard.is_leader()
                    && requests.first().is_some_and(|it| it.commands.is_trial()) =>
            {
                self.try_first(requests, clock, outside);
            }
            Some(shard) if shard.is_leader() => {
                let most_bytes = self.memory.buffer_bytes(PROPOSAL_BYTES);
                let (mut size, mut all_write) = (0, true);
                let fitting = requests.iter().take_while(|request| {
                    let fits = size < most_bytes && !request.commands.is_trial();
                    if fits {
                        size += request.commands.size_bytes();
                        all_write &= request.commands.has_writes();
                    }
                    fits
                });
                let fitting = fitting.count();
                let rest = match fitting == requests.len() {
                    true => Vec::new(),
                    false => requests.split_off(fitting),
                };
                let mut writes = std::mem::replace(requests, rest);
                if !all_write {
                    self.begin_reads(&mut writes, only_reads);
                    if writes.is_empty() {
                        return;
                    }
                }
                if let Some(shard) = self.shard.as_mut().filter(|it| it.must_screen_writes()) {
                    let later = outside.read_keyspace(|state| {
                        (self.cold_writes).screen(&mut writes, shard, state, &mut self.effects)
                    });
                    requests.splice(..0, later);
                    if writes.is_empty() {
                        return;
                    }
                }
                if self.shard.as_mut().is_some_and(|it| it.announce(size)) {
                    requests.splice(..0, writes);
                    return;
                }
                if requests.is_empty() && self.gathers(&writes, clock, outside) {
                    *requests = writes;
                    return;
                }
                let Some((budget, is_burst)) = self.budget_for(&writes, clock, outside) else {
                    requests.splice(..0, writes);
                    return;
                };
                if let Some(shard) = &self.shard
                    && let Some(refused) = self.memory.take_unspillable(shard, &mut writes, outside)
                {
                    self.refuse_busy(refused.into_iter(), out);
                }
                if writes.iter().any(|it| it.commands.may_serve()) {
                    self.halt_pipelined_pops(&mut writes);
                }
                if !self.waits.is_empty() {
                    writes = self.waits.ride_along(writes);
                }
                self.refuse_without_space(&mut writes, size, outside);
                let Some(shard) = self.shard.as_mut().filter(|_| !writes.is_empty()) else {
                    return;
                };
                let now = clock.now(outside);
                self.proposed_at = now.monotonic;
                let origin = |ticket| self.guests.origin(ticket);
                // The limits of a burst are those of one entry.
                if size > ENTRY_BYTES && shard.membership().members().len() > 1 && !is_burst {
                    while let Some(end) = end_of_entry(&writes, &self.waits) {
                        let (first, seed) = (writes.drain(..end).collect(), outside.draw());
                        shard.propose_within(budget, now, seed, first, origin, &mut self.effects);
                    }
                }
                shard.propose_within(
                    budget,
                    now,
                    outside.draw(),
                    writes,
                    origin,
                    &mut self.effects,
                );
            }
            _ => self.pass_to_leader(requests, clock, outside, out),
        }
    }

    /// Takes requests while the replica here does not lead, or is handing over.
    fn pass_to_leader(
        &mut self,
        requests: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let now = clock.now(outside).monotonic;
        for request in requests.drain(..) {
            if is_guest(request.ticket) || self.waits.has(request.ticket) {
                let leader = self.routes.leader();
                let refusal = Refusal::NotLeader { leader };
                self.effects.responses.push(refused(request, refusal));
            } else if let Some(shard) = &mut self.shard
                && shard.may_read_stale(&request)
            {
                shard.read_stale(request, clock.now(outside).wall);
            } else {
                self.routes
                    .add(request, now, self.limit_bytes, &mut out.responses);
            }
        }
    }

    /// Refuses the writes that a full disk has no space for, those of the lowest priority first. All take `size` bytes at most.
    pub(super) fn refuse_without_space(
        &mut self,
        writes: &mut Vec<Request>,
        size: usize,
        outside: &mut impl Outside,
    ) {
        let Some(shard) = &self.shard else { return };
        if self.log_state.admits(size, Priority::Data, shard, outside) {
            return;
        }
        let mut ranked: Vec<_> = outside.read_keyspace(|keyspace| {
            let rank = |request: Request| (request.commands.priority(keyspace), request);
            writes.drain(..).map(rank).collect()
        });
        let admits = |bytes, priority| self.log_state.admits(bytes, priority, shard, outside);
        // One that is too large for what is left is no reason to refuse the others.
        let is_too_large = |(priority, request): &mut (Priority, Request)| {
            !admits(request.commands.size_bytes(), *priority)
        };
        let mut refused: Vec<_> = ranked.extract_if(.., is_too_large).collect();
        for lowest in Priority::ALL {
            let sizes = ranked.iter().map(|(_, it)| it.commands.size_bytes());
            if !admits(sizes.sum(), lowest) {
                refused.extend(ranked.extract_if(.., |(priority, _)| *priority == lowest));
            }
        }
        writes.extend(ranked.into_iter().map(|(_, request)| request));
        let refused = refused.into_iter().map(|(_, request)| request).collect();
        Shard::refuse(refused, Refusal::DiskFull, &mut self.effects);
    }

    /// A leader does not take what other nodes may have given up in its term. They may ask again.
    fn refuse_late(&mut self, requests: &mut Vec<Request>) {
        let Some(shard) = self.shard.as_ref().filter(|shard| shard.is_leader()) else {
            return;
        };
        if self.guests.is_empty() {
            return;
        }
        let (term, leader) = (shard.term(), Some(self.config.node));
        let is_late = |request: &mut Request| {
            request.commands.has_writes() && self.guests.is_too_late(request.ticket, term)
        };
        let late = requests.extract_if(.., is_late).collect();
        Shard::refuse(late, Refusal::NotLeader { leader }, &mut self.effects);
    }

    /// Writes wait for a replica that is being filled. Nobody waits for that longer than for a leader: those that
    /// have waited for between half of the patience and all of it are refused while that is certain.
    fn hold(
        &mut self,
        writes: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        self.refuse_excess(writes, out);
        let now = clock.now(outside).monotonic;
        let (since, waited) = *self.held.get_or_insert((now, writes.len()));
        if now.saturating_sub(since) >= self.config.patience / 2 {
            let waited = waited.min(writes.len());
            self.refuse_busy(writes.drain(..waited), out);
            self.held = Some((now, writes.len()));
        }
    }

    /// What waits here takes no more than so much either.
    fn refuse_excess(&mut self, requests: &mut Vec<Request>, out: &mut Outputs) {
        let limit = 2 * self.limit_bytes;
        let mut size = 0;
        let fitting = requests.iter().take_while(|request| {
            let fits = size <= limit;
            size += request.commands.size_bytes();
            fits
        });
        let fitting = fitting.count();
        self.refuse_busy(requests.drain(fitting..), out);
    }

    fn refuse_busy(&mut self, requests: impl Iterator<Item = Request>, out: &mut Outputs) {
        for request in requests {
            self.waits.remove(request.ticket);
            self.respond(refused(request, Refusal::Busy), out);
        }
    }
}
