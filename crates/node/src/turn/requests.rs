//! Admission of requests: each is proposed, read, forwarded, left queued or refused.

use std::time::Duration;

use engine::no_op::Reading;
use keyspace::Budget;
use shard::{Confirmation, Job, Priority, Refusal, Request, Shard};

use super::environment::Context;
use super::memory::BURST_RETRY;
use super::remote_requests::is_remote;
use super::routes::{answered, refused};
use super::waits::Waits;
use super::worker::is_held_by_script;
use super::{Environment, Inputs, Outputs, Turn};

/// The most bytes of cold values that the reads of a shard hold at a time, on a node with ample memory.
const WINDOW_BYTES: usize = 64 << 20;

/// One turn proposes requests until they are this large.
const PROPOSAL_BYTES: usize = 16 << 20;

/// With several replicas, an entry takes no further request once it has this size. A follower stores an entry only after all of it has
/// arrived, so with larger entries, sending, writing and applying would run one after another instead of overlapping.
const ENTRY_BYTES: usize = 512 << 10;

/// No request is proposed while the entries in flight exceed this size.
const IN_FLIGHT_BYTES: usize = 64 << 20;

/// The number of `writes` that go into the first entry, or `None` if all fit. An entry never ends just before a blocked client's retry,
/// which must stay with the preceding write that may provide its data.
fn end_of_entry(writes: &[Request], waits: &Waits) -> Option<usize> {
    let mut size = 0;
    writes.iter().position(|request| {
        let is_full = size >= ENTRY_BYTES;
        size += request.commands.size_bytes();
        is_full && !waits.has(request.ticket)
    })
}

/// The same for a shard with one replica, where a request that [can become an entry](shard::Commands::can_become_entry) gets its own. With
/// more replicas, that would only move the copy into the messages.
fn end_of_sole_entry(writes: &[Request], waits: &Waits) -> Option<usize> {
    let is_boundary = |pair: &[Request; 2]| {
        pair.iter().any(|it| it.commands.can_become_entry()) && !waits.has(pair[1].ticket)
    };
    Some(writes.array_windows().position(is_boundary)? + 1)
}

fn only_reads(request: &Request) -> bool {
    !request.commands.has_writes()
}

impl Turn {
    /// The size of the requests that wait on this node for a leader or for a response. `inputs` are those that the last turn left queued.
    pub fn waiting_bytes(&self, inputs: &Inputs) -> usize {
        let left = inputs.requests.iter();
        let left = left.filter(|request| !is_remote(request.ticket));
        let left = left.map(|request| request.commands.size_bytes());
        self.routes.bytes() + self.remotes.bytes() + left.sum::<usize>()
    }

    /// Whether requests wait for the outcome of a leadership transfer.
    #[inline]
    fn awaits_successor(&mut self, cx: &mut Context<'_, impl Environment>) -> bool {
        self.hand_over.is_under_way()
            && (self.shard.as_mut())
                .is_some_and(|it| (self.hand_over).holds_requests(it, cx.now().monotonic))
    }

    /// Whether the local replica leads and is not transferring leadership, so that it can take the requests that wait in `Routes`.
    fn takes_routed(&mut self, cx: &mut Context<'_, impl Environment>) -> bool {
        self.leads() && !self.awaits_successor(cx)
    }

    /// Whether all requests must stay queued for now.
    fn must_wait(&mut self, cx: &mut Context<'_, impl Environment>) -> bool {
        if self.awaits_successor(cx) {
            return true;
        }
        let Some(shard) = &mut self.shard else {
            return false;
        };
        shard.is_leader()
            && (self.admission.awaits_format(&self.config)
                || shard.is_applying()
                || shard.has_trial()
                || cx.env.is_clock_in_doubt()
                || shard.is_announcing()
                || self.events.is_congested()
                || (cx.env.is_congested() && !cx.env.is_full())
                || shard.in_flight_bytes() > self.memory.buffer_bytes(IN_FLIGHT_BYTES))
    }

    /// Admits the requests of this turn, and those that waited for this replica to lead. The others stay among the inputs.
    #[inline]
    pub(super) fn admit_requests(
        &mut self,
        tick: bool,
        inputs: &mut Inputs,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let Inputs {
            cancellations,
            requests,
            ..
        } = inputs;
        if self.routes.has_waiting() && self.takes_routed(cx) {
            (self.routes).drop_abandoned(cx.now().monotonic, &mut cx.out.responses);
            self.routes.give_to_replica(requests);
        }
        self.worker.reset_script();
        if self.worker.has_job() {
            self.watch_script(requests, cx.now().monotonic, cx.out);
        }
        if !requests.is_empty() {
            self.end_gone(cancellations, requests, cx);
            self.take_requests(requests, cx);
        }
        if requests.is_empty() {
            self.memory.end_wait();
            self.admission.note_empty(tick);
        }
    }

    /// While a script has run for longer than `busy-reply-threshold`, answers `SCRIPT KILL` and `FUNCTION STATS`, and refuses other
    /// requests with `BUSY` if that is configured.
    fn watch_script(&mut self, requests: &mut Vec<Request>, now: Duration, out: &mut Outputs) {
        let Some(shard) = &self.shard else { return };
        let is_stopping = self.hand_over.is_leaving();
        for response in self
            .worker
            .watch_script(shard, requests, is_stopping, now, &self.config)
        {
            self.respond(response, out);
        }
        if !self.is_busy() || !self.refuses_as_busy() {
            return;
        }
        // Never refuse a blocked client, which keeps waiting, or the commit of a cross-shard transaction, whose replies must not be
        // lost.
        let may_refuse = |request: &mut Request| {
            !self.waits.has(request.ticket)
                && !self.remotes.has_waited(request.ticket)
                && !request.commands.commits()
        };
        for request in requests.extract_if(.., may_refuse).collect::<Vec<_>>() {
            self.respond(refused(request, Refusal::ScriptBusy), out);
        }
        if let Some(shard) = &mut self.shard {
            shard.refuse_reads(Refusal::ScriptBusy, &mut self.effects);
        }
    }

    /// Proposes, reads, forwards or refuses requests. Those that must wait stay in `requests`.
    fn take_requests(
        &mut self,
        requests: &mut Vec<Request>,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if self.must_wait(cx) {
            if self.hand_over.is_under_way() {
                // Local writes wait in `Routes`, which drops them if their clients disconnect before there is a new leader.
                let is_own = |it: &mut Request| {
                    let is_blocking = it.commands.waits() || self.waits.has(it.ticket);
                    it.commands.has_writes() && !is_remote(it.ticket) && !is_blocking
                };
                let mut own = requests.extract_if(.., is_own).collect();
                self.pass_to_leader(&mut own, cx);
            }
            self.refuse_excess(requests, cx.out);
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
        if self.worker.holds_writes() && self.shard.is_some() {
            self.begin_reads(requests, |it| !is_held_by_script(it));
            return self.refuse_excess(requests, cx.out);
        }
        if !self.shard.as_ref().is_some_and(Shard::holds_writes) {
            self.admission.end_hold();
        }
        self.refuse_late(requests);
        if has_special && requests.iter().any(|request| request.commands.waits()) {
            self.queue_waits(requests, cx.env, cx.out);
        }
        if has_special && requests.iter().any(|it| it.commands.may_be_no_ops()) {
            self.answer_no_ops(requests, cx.env);
        }
        if has_special && requests.is_empty() {
            return;
        }
        match &self.shard {
            Some(shard) if shard.holds_writes() => {
                self.begin_reads(requests, only_reads);
                self.refuse_excess(requests, cx.out);
                let expired =
                    (self.admission).hold(requests.len(), cx.now().monotonic, &self.config);
                self.refuse_busy(requests.drain(..expired), cx.out);
            }
            Some(shard) if shard.is_leader() => match requests.first() {
                Some(first) if first.commands.is_trial() => self.begin_trial(requests, cx),
                _ => self.take_as_leader(requests, cx),
            },
            _ => self.pass_to_leader(requests, cx),
        }
    }

    /// Admits up to [`PROPOSAL_BYTES`] of requests: begins the reads, and proposes the writes unless they must wait.
    fn take_as_leader(
        &mut self,
        requests: &mut Vec<Request>,
        cx: &mut Context<'_, impl Environment>,
    ) {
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
        let Some(shard) = &mut self.shard else { return };
        if shard.must_screen_writes() {
            let later = cx.env.read_keyspace(|state| {
                (self.admission).screen(&mut writes, shard, state, &mut self.effects)
            });
            requests.splice(..0, later);
            if writes.is_empty() {
                return;
            }
        }
        if shard.announce(size) {
            requests.splice(..0, writes);
            return;
        }
        let (admission, config) = (&self.admission, &self.config);
        if requests.is_empty() && (admission.batches_until(&writes, shard, config, cx)).is_some() {
            *requests = writes;
            return;
        }
        let (log, effects) = (&self.log, &mut self.effects);
        match (self.memory).budget_for(&writes, shard, log, effects, config, cx) {
            Some(budget) => self.propose(writes, size, budget, cx),
            None => drop(requests.splice(..0, writes)),
        }
    }

    /// Proposes `writes`, whose total size is at most `size`. The same entry retries the blocked commands for which they may add data.
    fn propose(
        &mut self,
        mut writes: Vec<Request>,
        size: usize,
        (budget, is_burst): (Budget, bool),
        cx: &mut Context<'_, impl Environment>,
    ) {
        if let Some(shard) = &self.shard
            && let Some(refused) = self.memory.take_unspillable(shard, &mut writes, cx.env)
        {
            self.refuse_busy(refused.into_iter(), cx.out);
        }
        if writes.iter().any(|it| it.commands.may_serve()) {
            self.halt_pipelined_pops(&mut writes);
        }
        if !self.waits.is_empty() {
            writes = self.waits.piggyback(writes);
        }
        let Some(shard) = &mut self.shard else { return };
        let effects = &mut self.effects;
        self.log
            .refuse_without_space(&mut writes, size, shard, effects, cx.env);
        if writes.is_empty() {
            return;
        }
        let now = cx.now();
        self.admission.note_proposal(now.monotonic);
        let origin = |ticket| self.remotes.origin(ticket);
        // A burst (writes that take most of the node's free memory: see `memory`) is not split, because its budget is meant for one
        // entry.
        if !is_burst
            && shard.may_propose_removals(&writes)
            && !writes.iter().any(|it| self.waits.has(it.ticket))
        {
            let header = (budget, now, cx.env.draw());
            cx.env.read_keyspace(|state| {
                shard.propose_removals(header, state, &mut writes, origin, effects);
            });
            if writes.is_empty() {
                return;
            }
        }
        if size > ENTRY_BYTES && !is_burst {
            let end_of_first = match shard.membership().members().len() {
                1 => end_of_sole_entry,
                _ => end_of_entry,
            };
            while let Some(end) = end_of_first(&writes, &self.waits) {
                let (first, seed) = (writes.drain(..end).collect(), cx.env.draw());
                shard.propose_within(budget, now, seed, first, origin, effects);
            }
        }
        shard.propose_within(budget, now, cx.env.draw(), writes, origin, effects);
    }

    /// Once all entries are applied, begins the first request as a *trial*: a run on the leader alone, before the request is logged.
    fn begin_trial(&mut self, requests: &mut Vec<Request>, cx: &mut Context<'_, impl Environment>) {
        self.worker.await_trial();
        let Some(shard) = self.shard.as_mut().filter(|it| self.worker.may_try_out(it)) else {
            return;
        };
        let (now, log, effects) = (cx.now(), &self.log, &mut self.effects);
        if log.admits(0, Priority::Freeing, shard, cx.env)
            && cx
                .env
                .read_keyspace(|state| shard.wants_correction(state, now))
        {
            return shard.propose(now, cx.env.draw(), Vec::new(), |_| None, effects);
        }
        // This may propose an eviction, which the trial must wait for.
        let budget =
            (self.memory).budget_for(&requests[..1], shard, log, effects, &self.config, cx);
        let Some((budget, _)) = budget.filter(|_| self.worker.may_try_out(shard)) else {
            return;
        };
        let mut first = vec![requests.remove(0)];
        let size = first[0].commands.size_bytes();
        log.refuse_without_space(&mut first, size, shard, effects, cx.env);
        if let Some(request) = first.pop() {
            let origin = self.remotes.origin(request.ticket);
            shard.try_out(budget, now, cx.env.draw(), request, origin);
        }
    }

    /// Whether another turn, taken now, would admit a request that is still queued. If the requests only wait for a timer, returns false
    /// and schedules a turn for that time.
    pub(super) fn can_admit_more(
        &mut self,
        requests: &[Request],
        cx: &mut Context<'_, impl Environment>,
    ) -> bool {
        if self.routes.has_waiting() && self.takes_routed(cx) {
            return true;
        }
        if requests.is_empty() || self.must_wait(cx) {
            return false;
        }
        let shard = self.shard.as_ref();
        if shard.is_some_and(|it| {
            self.admission.blocks(it, requests) || self.worker.blocks(it, requests)
        }) {
            return false;
        }
        let retry_at = match self.memory.holds_writes() {
            true => Some(cx.now().monotonic + BURST_RETRY),
            false => {
                shard.and_then(|it| (self.admission).batches_until(requests, it, &self.config, cx))
            }
        };
        retry_at.inspect(|at| cx.out.wake_by(*at)).is_none()
    }

    /// Passes the requests that `is_read` selects to the replica as reads. A read skips the round of heartbeats if the leadership is
    /// already confirmed for it, or if its client allows stale reads.
    fn begin_reads(&mut self, requests: &mut Vec<Request>, is_read: fn(&Request) -> bool) {
        let Some(shard) = &mut self.shard else { return };
        let is_confirmed = |request: &Request| match self.waits.is_confirmed(request.ticket) {
            Some(is_confirmed) => is_confirmed,
            None if shard.may_read_stale(request) => true,
            None => (self.remotes.sender_term(request.ticket))
                .is_some_and(|(node, term)| shard.is_confirmed_by(node, term)),
        };
        let (mut confirmed, mut others) = (Vec::new(), Vec::new());
        for mut request in requests.extract_if(.., |request| is_read(request)) {
            let is_confirmed = shard.is_leader() && is_confirmed(&request);
            match shard.defer_confirmation(&mut request.commands, is_confirmed) || is_confirmed {
                true => confirmed.push(request),
                false => others.push(request),
            }
        }
        shard.read_confirmed(confirmed);
        shard.read(others, &mut self.effects);
    }

    /// Answers the writes that would change nothing, such as `SET NX` on an existing key. They are treated as reads, and get no log
    /// entry.
    #[inline(never)]
    fn answer_no_ops(&mut self, requests: &mut Vec<Request>, env: &mut impl Environment) {
        let Some(shard) = &mut self.shard else { return };
        let (now, random) = (env.now(), env.draw());
        if now.monotonic >= shard.lease_until() && !shard.shows_all() {
            return;
        }
        let replies: Vec<_> = env.read_keyspace(|state| {
            let mut reading = Reading {
                now: now.wall.max(state.stamp()),
                random,
                short_bytes: self.config.short_read_bytes,
            };
            (requests.iter())
                .map(|it| it.commands.no_op_replies(state, &mut reading))
                .collect()
        });
        let is_leased = env.now().monotonic < shard.lease_until();
        let mut is_answered = replies.iter().map(Option::is_some);
        let done = Vec::from_iter(requests.extract_if(.., |_| is_answered.next() == Some(true)));
        for (request, replies) in done.into_iter().zip(replies.into_iter().flatten()) {
            let is_confirmed = match (
                request.commands.confirmation,
                self.remotes.origin(request.ticket),
            ) {
                (Confirmation::SenderIn(term), Some(from)) => {
                    shard.is_confirmed_by(from.node, term)
                }
                _ => false,
            };
            match is_leased || is_confirmed {
                true => self.effects.responses.push(answered(request, Ok(replies))),
                false => shard.answer_when_confirmed(request, replies),
            }
        }
    }

    /// Refuses the requests that ask to confirm the leadership of a specific term (`Confirmation::Of`), if this leader's term differs.
    #[inline(never)]
    fn refuse_other_terms(&mut self, requests: &mut Vec<Request>) {
        let Some(shard) = &self.shard else { return };
        let is_other = |request: &mut Request| matches!(request.commands.confirmation, Confirmation::Of(term) if term != shard.term());
        let refused = requests.extract_if(.., is_other).collect();
        Shard::refuse(refused, Refusal::OtherTerm, &mut self.effects);
    }

    /// Answers the reads that are ready, and starts a job for long ones.
    pub(super) fn read(&mut self, env: &mut impl Environment, out: &mut Outputs) {
        let Some(shard) = &mut self.shard else { return };
        let effects = &mut self.effects;
        // The turn's cached time is too old for the lease, which is checked now and again after the reads have run.
        let now = env.now();
        let random = env.draw();
        let short_bytes = self.config.short_read_bytes;
        let window_bytes = self.memory.buffer_bytes(WINDOW_BYTES);
        // Entries that were committed during a job must be applied before the next job begins.
        let may_begin = self.worker.is_free();
        shard.note_log(self.log.admits(0, Priority::Freeing, shard, env));
        env.read_keyspace(|keyspace| {
            shard.resume_cold_reads(now, keyspace, window_bytes, effects);
            shard.answer_reads(now, keyspace, random, short_bytes, effects);
            if may_begin && let Some(reads) = shard.take_long_reads(keyspace, random, short_bytes) {
                out.job = Some(Job::Read(reads));
                self.worker.begin_job(now.monotonic);
            }
        });
        shard.confirm_reads(env.now().monotonic, effects);
        out.read_fetches.append(&mut effects.read_fetches);
        let unsettled = shard.take_unsettled();
        if !unsettled.is_empty() || shard.wants_stamp() {
            for request in &unsettled {
                self.routes
                    .note_proposed_read(request.ticket, now.monotonic);
            }
            // Reads that must go through the log record no forwarding node in their entry: if the response is lost, a read is simply
            // retried.
            shard.propose(now, random, unsettled, |_| None, effects);
        }
    }

    /// Routes requests while the local replica does not lead, or is transferring leadership.
    fn pass_to_leader(
        &mut self,
        requests: &mut Vec<Request>,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let now = cx.now().monotonic;
        for request in requests.drain(..) {
            if is_remote(request.ticket) || self.waits.has(request.ticket) {
                let leader = self.routes.leader();
                let refusal = Refusal::NotLeader { leader };
                self.effects.responses.push(refused(request, refusal));
            } else if let Some(shard) = &mut self.shard
                && shard.may_read_stale(&request)
            {
                shard.read_stale(request, cx.now().wall);
            } else {
                self.routes.add(
                    request,
                    now,
                    self.admission.limit_bytes(),
                    &mut cx.out.responses,
                );
            }
        }
    }

    /// Refuses the forwarded writes whose `last_term` is below this leader's term. Their senders may already have concluded that they
    /// had no effect, and will send them again.
    fn refuse_late(&mut self, requests: &mut Vec<Request>) {
        let Some(shard) = self.shard.as_ref().filter(|shard| shard.is_leader()) else {
            return;
        };
        if self.remotes.is_empty() {
            return;
        }
        let (term, leader) = (shard.term(), Some(self.config.node));
        let is_late = |request: &mut Request| {
            request.commands.has_writes() && self.remotes.is_too_late(request.ticket, term)
        };
        let late = requests.extract_if(.., is_late).collect();
        Shard::refuse(late, Refusal::NotLeader { leader }, &mut self.effects);
    }

    /// Refuses the waiting requests beyond the limit of the queue.
    fn refuse_excess(&mut self, requests: &mut Vec<Request>, out: &mut Outputs) {
        let fitting = self.admission.fitting(requests);
        self.refuse_busy(requests.drain(fitting..), out);
    }

    fn refuse_busy(&mut self, requests: impl Iterator<Item = Request>, out: &mut Outputs) {
        for request in requests {
            self.waits.remove(request.ticket);
            self.respond(refused(request, Refusal::Busy), out);
        }
    }
}
