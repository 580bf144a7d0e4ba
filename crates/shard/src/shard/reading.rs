//! Reads that a leader answers.

use std::time::Duration;

use base::{Moment, Timestamp};
use commands::Reply;
use commands::cross::Outcome;
use keyspace::ShardState;

use super::{Shard, is_sole_voter};
use crate::Confirmation;
use crate::apply::{effort, hang_on_clock, read_all};
use crate::effects::Effects;
use crate::job::{LongReads, LongReadsDone};
use crate::reads::{Attempted, Runner, attempt};
use crate::request::{Commands, Refusal, Request, Response};

/// How long a leader holds a wait for locks before it reports that the wait is not over.
const PARKED: Duration = Duration::from_millis(500);

impl Shard {
    /// Takes requests that only read. [`Shard::answer_reads`] answers them as soon as it may.
    pub fn read(&mut self, mut requests: Vec<Request>, effects: &mut Effects) {
        if self.is_leader() {
            self.reads.fresh.append(&mut requests);
        } else {
            Self::refuse(requests, self.not_leader(), effects);
        }
    }

    /// Lets a read do without a round of heartbeats, if a [later request](Confirmation::Later) can confirm it. Returns whether it does.
    pub fn defer_confirmation(&self, commands: &mut Commands, is_confirmed: bool) -> bool {
        let (Confirmation::Later | Confirmation::Owed(_)) = commands.confirmation else {
            return false;
        };
        let defers = !is_confirmed && self.shows_all() && self.now >= self.lease_until();
        commands.confirmation = match defers {
            true => Confirmation::Owed(self.term()),
            false => Confirmation::Later,
        };
        defers
    }

    /// Takes reads for which a majority has confirmed this leader since they arrived, or [will](Shard::defer_confirmation).
    pub fn read_confirmed(&mut self, requests: Vec<Request>) {
        if !requests.is_empty() {
            self.reads.confirm(self.visible_index(), requests);
        }
    }

    /// Answers a request once a majority has confirmed this leader. The replies come from a state that [shows all](Shard::shows_all).
    pub fn answer_when_confirmed(&mut self, request: Request, replies: Vec<Reply<'static>>) {
        let round = self.reads.request_round();
        self.reads.computed.push_back((round, request, replies));
    }

    /// Whether this replica may answer the request from its own state without leading. One that is behind a long apply
    /// leaves it to the leader.
    pub fn may_read_stale(&self, request: &Request) -> bool {
        request.commands.stale
            && self.applied > 0
            && self.has_state()
            && !self.is_quarantined
            && !self.is_applying()
    }

    /// Queues such a request. Short stale reads come here only for cold values.
    pub fn read_stale(&mut self, request: Request, now: Timestamp) {
        self.reads.fresh_stale.push((request, now));
    }

    /// Refuses the reads that wait here.
    pub fn refuse_reads(&mut self, refusal: Refusal, effects: &mut Effects) {
        Self::refuse(self.reads.take_all(), refusal, effects);
    }

    /// Whether reads wait here.
    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Has the reads whose cold values have arrived start over, and admits others up to `window_bytes` of fetches. Call it before
    /// [`Shard::answer_reads`].
    #[inline]
    pub fn resume_cold_reads(
        &mut self,
        now: Moment,
        keyspace: &ShardState,
        window_bytes: usize,
        effects: &mut Effects,
    ) {
        if keyspace.tier.is_on() || !self.reads.cold.is_empty() {
            for request in (self.reads.cold).poll(now.monotonic, keyspace, window_bytes, effects) {
                // A change of role would have refused it.
                match self.is_leader() {
                    true if self.config.lease => self.reads.fresh.push(request),
                    true => self.read_confirmed(vec![request]),
                    false => self.read_stale(request, now.wall),
                }
            }
        }
    }

    /// Whether reads of cold values wait for memory. No event tells when there is some.
    pub fn has_queued_reads(&self) -> bool {
        self.reads.cold.has_queue()
    }

    /// Whether a read has waited for cold values for longer than a heartbeat.
    pub fn has_slow_reads(&self) -> bool {
        self.reads.cold.has_waited(self.config.heartbeat)
    }

    /// Whether entries can be made now. While they cannot, time stands still for keys that expire: what only an entry
    /// could judge is read as of the last one. Nobody has seen those keys gone, and nobody will see them again who has.
    pub fn note_log(&mut self, takes_entries: bool) {
        self.is_stopped = !takes_entries;
    }

    /// Runs the reads that may run, and asks a majority on behalf of the others;
    /// [`Shard::advance`] is to be called after it. Expiry is judged by the time of `now`, or that of the
    /// last entry if it is later.
    ///
    /// Those that ran under the lease are kept until [`Shard::confirm_reads`], those that may look at more than
    /// `short_bytes`, all in all, until [`Shard::take_long_reads`], those that hang on whose clock judges expiry until
    /// [`Shard::take_unsettled`].
    pub fn answer_reads(
        &mut self,
        now: Moment,
        keyspace: &ShardState,
        random: u64,
        short_bytes: usize,
        effects: &mut Effects,
    ) {
        self.now = now.monotonic;
        let wall = now.wall.max(keyspace.stamp());
        let is_settled = keyspace.next_expiry().is_none_or(|next| next > wall);
        self.wake_parked(keyspace, wall, effects);
        // After a clock was set back, no entry would reach their time.
        for (_, time) in &mut self.reads.long {
            *time = wall.min(*time);
        }
        // All that is read in one turn is to be short.
        let mut short_bytes = short_bytes;
        let is_stopped = self.is_stopped;
        if !self.reads.fresh_stale.is_empty() {
            self.answer_stale(keyspace, random, &mut short_bytes, effects);
        }
        let mut run = |mut request: Request, shard: &mut Shard, effects: &mut Effects| {
            let hangs = !is_settled && hang_on_clock(&request.commands, keyspace, wall);
            let wall = match hangs && is_stopped {
                true => keyspace.stamp(),
                false => wall,
            };
            match attempt(
                &mut request.commands,
                keyspace,
                (wall, random),
                Runner::Turn(&mut short_bytes),
            ) {
                Attempted::Long => shard.reads.long.push((request, wall)),
                Attempted::Done(..) | Attempted::Damaged(_) if hangs && !is_stopped => {
                    request.commands.cold = None;
                    shard.reads.unsettled.push(request);
                }
                attempted => return shard.end_attempt(request, attempted, effects),
            }
            None
        };
        let round = self.confirmed_round();
        while let Some((_, request, replies)) = self.reads.computed.pop_front_if(|it| it.0 <= round)
        {
            effects.responses.push(answered(request, replies));
        }
        while let Some(requests) = self.reads.next_confirmed(self.applied) {
            for request in requests {
                if let Some((request, replies)) = run(request, self, effects) {
                    effects.responses.push(answered(request, replies));
                }
            }
        }
        if !self.reads.fresh.is_empty() && now.monotonic < self.lease_until() {
            for request in std::mem::take(&mut self.reads.fresh) {
                let answer = run(request, self, effects);
                self.reads.unconfirmed.extend(answer);
            }
        }
        if self.reads.wants_round() {
            self.ask();
        }
    }

    /// With tiering, a follower first attempts its reads in the turn: a job for each cold value would hold up its log.
    fn answer_stale(
        &mut self,
        keyspace: &ShardState,
        random: u64,
        short_bytes: &mut usize,
        effects: &mut Effects,
    ) {
        for (mut request, wall) in std::mem::take(&mut self.reads.fresh_stale) {
            if request.commands.cold.is_some() && !self.may_read_stale(&request) {
                self.pass_on(vec![request], effects);
                continue;
            }
            let terms = (wall.max(keyspace.stamp()), random);
            match (keyspace.tier.is_on()).then(|| {
                attempt(
                    &mut request.commands,
                    keyspace,
                    terms,
                    Runner::Turn(short_bytes),
                )
            }) {
                None | Some(Attempted::Long) => self.reads.stale.push((request, wall)),
                Some(attempted) => self.answer_attempt(request, attempted, effects),
            }
        }
    }

    /// Returns a request with its replies, or has it wait for what it lacks.
    #[inline]
    fn end_attempt(
        &mut self,
        mut request: Request,
        attempted: Attempted,
        effects: &mut Effects,
    ) -> Option<(Request, Vec<Reply<'static>>)> {
        match attempted {
            // Also from a job, when other reads have used up the turn's allowance.
            Attempted::Done(replies, _) if Outcome::is_pending(&replies) => {
                self.reads.parked.push((request, self.now + PARKED));
            }
            Attempted::Done(replies, ahead) => {
                if !ahead.is_empty() {
                    self.reads.cold.read_ahead(ahead, effects);
                }
                return Some((request, replies));
            }
            Attempted::Cold(fetches) => self.reads.cold.fetch(request, fetches, effects),
            Attempted::NoMemory => {
                request.commands.cold = None;
                Shard::refuse(vec![request], Refusal::Busy, effects);
            }
            Attempted::Blocks => self.reads.cold.block(request),
            Attempted::Damaged(_) if !self.is_leader() => {
                request.commands.stale = false;
                self.pass_on(vec![request], effects);
            }
            Attempted::Damaged(replies)
                if is_sole_voter(self.membership(), self.config.replica)
                    || !self.reads.cold.note_damage() =>
            {
                return Some((request, replies));
            }
            Attempted::Damaged(_) => self.reads.cold.await_failover(request),
            Attempted::Long => unreachable!("the caller has queued it for a job"),
        }
        None
    }

    fn answer_attempt(&mut self, request: Request, attempted: Attempted, effects: &mut Effects) {
        if let Some((request, replies)) = self.end_attempt(request, attempted, effects) {
            effects.responses.push(answered(request, replies));
        }
    }

    /// Leaves reads to the leader.
    fn pass_on(&self, mut requests: Vec<Request>, effects: &mut Effects) {
        requests.iter_mut().for_each(|it| it.commands.cold = None);
        Self::refuse(requests, self.not_leader(), effects);
    }

    /// Answers the waits for locks that are over. Their replies are only hints, so they need no lease.
    fn wake_parked(&mut self, keyspace: &ShardState, wall: Timestamp, effects: &mut Effects) {
        for (request, until) in std::mem::take(&mut self.reads.parked) {
            let replies = read_all(
                &request.commands,
                keyspace,
                wall,
                0,
                &mut { usize::MAX },
                None,
            );
            match replies.filter(|replies| !Outcome::is_pending(replies) || self.now >= until) {
                Some(replies) => effects.responses.push(answered(request, replies)),
                None => self.reads.parked.push((request, until)),
            }
        }
    }

    /// The reads that take long and may run now, wherever that is, if there are some. Until they are done
    /// ([`Shard::finish_job`]) the keyspace must stay as it is: nothing may be applied.
    ///
    /// Those stay for which the last entry is too old to judge expiry ([`Shard::wants_stamp`]), and those beyond what
    /// may be looked at in one go, `bytes`, or one read: writes have their turn in between.
    pub fn take_long_reads(
        &mut self,
        keyspace: &ShardState,
        random: u64,
        bytes: usize,
    ) -> Option<LongReads> {
        if !self.reads.stale.is_empty() {
            let requests = std::mem::take(&mut self.reads.stale);
            return Some(LongReads::new(requests, None, random, &self.watch));
        }
        if self.reads.long.is_empty() {
            return None;
        }
        let (stamp, is_stopped) = (keyspace.stamp(), self.is_stopped);
        let mut left = Some(bytes);
        let may_run = |(request, wall): &mut (Request, Timestamp)| {
            if *wall > stamp && hang_on_clock(&request.commands, keyspace, *wall) {
                if !is_stopped {
                    return false;
                }
                // Time stands still.
                *wall = stamp;
            }
            if left.is_none() {
                return false;
            }
            let takes = effort(&request.commands, keyspace);
            left = left.and_then(|left| left.checked_sub(takes));
            true
        };
        let requests: Vec<_> = self.reads.long.extract_if(.., may_run).collect();
        (!requests.is_empty())
            .then(|| LongReads::new(requests, Some(self.term()), random, &self.watch))
    }

    /// Whether long reads wait for an entry with a later stamp than the last that was proposed.
    pub fn wants_stamp(&self) -> bool {
        let mut long = self.reads.long.iter();
        !self.is_stopped && long.any(|(_, wall)| *wall > self.time.stamp())
    }

    /// Hands out what long reads gave. This replica led when they were taken and had been confirmed to, after
    /// they had come: all that was acknowledged before they came was applied. As long as it leads in that term its
    /// state only goes on from there, so what they saw is right at whatever time they ran.
    pub(super) fn long_reads_done(&mut self, done: LongReadsDone, effects: &mut Effects) {
        let still_leads = |term| self.is_leader() && self.term() == term;
        if done.term.map_or(!self.is_quarantined, still_leads) && !self.watch.is_abandoned() {
            let queue = match done.term {
                Some(_) => &mut self.reads.long,
                None => &mut self.reads.stale,
            };
            queue.splice(..0, done.rest);
            for (request, attempted) in done.answers {
                self.answer_attempt(request, attempted, effects);
            }
        } else {
            let requests = done.answers.into_iter().map(|(request, _)| request);
            let requests = requests.chain(done.rest.into_iter().map(|(request, _)| request));
            self.pass_on(requests.collect(), effects);
        }
    }

    /// The reads that look at keys of which no stamp has said whether they have expired by the time of
    /// [`Shard::answer_reads`]. They are to be proposed at that time, and run when their entry is applied.
    pub fn take_unsettled(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.reads.unsettled)
    }

    /// Hands out what was read under the lease if that holds still, at a time that was read from the clock
    /// after [`Shard::answer_reads`] returned. Otherwise a majority is asked.
    pub fn confirm_reads(&mut self, now: Duration, effects: &mut Effects) {
        self.now = now;
        if self.reads.unconfirmed.is_empty() {
            return;
        }
        let unconfirmed = std::mem::take(&mut self.reads.unconfirmed);
        if now < self.lease_until() {
            let answers = unconfirmed.into_iter();
            effects
                .responses
                .extend(answers.map(|(request, replies)| answered(request, replies)));
        } else {
            let requests = unconfirmed.into_iter().map(|(request, _)| request);
            self.reads.fresh.extend(requests);
            self.ask();
        }
    }
}

fn answered(mut request: Request, replies: Vec<Reply<'static>>) -> Response {
    request.commands.cold = None;
    Response {
        ticket: request.ticket,
        outcome: match &replies[..] {
            [reply @ Reply::Error(_)] if *reply == commands::transient::SHORT_OF_MEMORY => {
                Err(Refusal::Busy)
            }
            _ => Ok(request.commands.confirmation.mark(replies)),
        },
        commands: request.commands,
    }
}
