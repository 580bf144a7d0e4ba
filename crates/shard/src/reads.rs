//! The read-only requests that wait at a replica, in one queue for each thing that they can wait for.
//!
//! A leader runs a read under its lease, or after a [round of heartbeats](rounds) has confirmed it. A follower runs only reads that
//! accept stale data. A read that turns out to be long is left to a job, and one that needs values from the disk waits in [`cold`].
//!
//! An entry's *stamp* is its timestamp. Only a stamp may decide that a key has expired, so a read of a key that has expired by the clock,
//! but not by the last stamp, needs a new entry.

mod attempt;
mod cold;
mod rounds;

use std::collections::VecDeque;
use std::time::Duration;

use base::{Moment, Timestamp};
use engine::Reply;
use engine::cross::Outcome;
use engine::watch::Watch;
use keyspace::ShardState;

pub(crate) use self::attempt::{Attempted, Runner, attempt};
pub(crate) use self::cold::Cold;
use self::rounds::Rounds;
use crate::apply::{depend_on_clock, effort, read_all};
use crate::effects::Effects;
use crate::in_flight::refuse;
use crate::job::{LongReads, LongReadsDone};
use crate::raft_node::RaftNode;
use crate::request::{Refusal, Request, Response};

/// How long a leader holds a request that waits for a transaction's locks, before it replies that they are still held.
const PARKED: Duration = Duration::from_millis(500);

/// The inputs that all reads of one turn share.
pub(crate) struct ReadTurn<'k> {
    keyspace: &'k ShardState,
    /// The time at which expiry is judged.
    wall: Timestamp,
    /// Whether no key expires by the time `wall`.
    is_settled: bool,
    random: u64,
    /// How many more bytes the reads of this turn may examine. Further reads count as long.
    short_bytes: usize,
}

impl ReadTurn<'_> {
    pub(crate) fn new(
        keyspace: &ShardState,
        wall: Timestamp,
        random: u64,
        short_bytes: usize,
    ) -> ReadTurn<'_> {
        let wall = wall.max(keyspace.stamp());
        let is_settled = keyspace.next_expiry().is_none_or(|next| next > wall);
        ReadTurn {
            keyspace,
            wall,
            is_settled,
            random,
            short_bytes,
        }
    }

    #[inline]
    fn attempt(&mut self, request: &mut Request, wall: Timestamp) -> Attempted {
        let runner = Runner::Turn(&mut self.short_bytes);
        attempt(
            &mut request.commands,
            self.keyspace,
            (wall, self.random),
            runner,
        )
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    rounds: Rounds,
    /// Whether the log accepts no entries, as when the disk is full. Reads then cannot wait for a new stamp to decide whether a key has
    /// expired.
    is_log_stopped: bool,
    /// Computed replies, each with the round that must confirm it.
    computed: VecDeque<(u64, Request, Vec<Reply<'static>>)>,
    /// New reads, for which no round has begun.
    fresh: Vec<Request>,
    /// Reads that wait for a majority to answer the given round.
    waiting: VecDeque<(u64, Vec<Request>)>,
    /// Confirmed reads that wait until the given index is applied.
    confirmed: VecDeque<(u64, Vec<Request>)>,
    /// Reads that ran under the lease. The lease must be checked again before their replies are sent.
    unconfirmed: Vec<(Request, Vec<Reply<'static>>)>,
    /// Confirmed reads of keys that may have expired. Only a new entry's timestamp can decide that.
    unsettled: Vec<Request>,
    /// Confirmed reads that are too long for a turn and wait for a job, each with the earliest time at which it may judge expiry.
    long: Vec<(Request, Timestamp)>,
    /// Stale reads that a follower has not attempted yet.
    fresh_stale: Vec<(Request, Timestamp)>,
    cold: cold::ColdReads,
    /// Stale reads that a follower runs as a job, each with the time at which it judges expiry.
    stale: Vec<(Request, Timestamp)>,
    /// Requests that wait for a transaction's locks, each with the deadline at which it is answered anyway.
    parked: Vec<(Request, Duration)>,
}

impl Reads {
    pub(crate) fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    pub(crate) fn cold(&self) -> &cold::ColdReads {
        &self.cold
    }

    pub(crate) fn set_log_stopped(&mut self, is_stopped: bool) {
        self.is_log_stopped = is_stopped;
    }

    /// Queues reads for which the leader is not confirmed yet.
    pub(crate) fn push(&mut self, mut requests: Vec<Request>) {
        self.fresh.append(&mut requests);
    }

    pub(crate) fn push_stale(&mut self, request: Request, now: Timestamp) {
        self.fresh_stale.push((request, now));
    }

    /// Holds replies until the next round is confirmed.
    pub(crate) fn push_computed(&mut self, request: Request, replies: Vec<Reply<'static>>) {
        let round = self.rounds.request_round();
        self.computed.push_back((round, request, replies));
    }

    /// Queues confirmed reads, which may run once entry `index` is applied.
    pub(crate) fn confirm(&mut self, index: u64, mut requests: Vec<Request>) {
        match self.confirmed.back_mut() {
            Some((last, queued)) if *last == index => queued.append(&mut requests),
            _ => self.confirmed.push_back((index, requests)),
        }
    }

    pub(crate) fn has_fresh(&self) -> bool {
        !self.fresh.is_empty()
    }

    pub(crate) fn wants_round(&self) -> bool {
        self.rounds.is_requested() || self.has_fresh()
    }

    pub(crate) fn request_round(&mut self) -> u64 {
        self.rounds.request_round()
    }

    pub(crate) fn confirmed_round(&mut self, applied: u64) -> u64 {
        self.rounds.confirmed_round(applied)
    }

    /// Begins a round, for which the fresh reads wait.
    pub(crate) fn begin_round(&mut self, raft: &mut RaftNode) {
        let round = self.rounds.begin(raft.now(), raft.config());
        if self.has_fresh() {
            self.waiting
                .push_back((round, std::mem::take(&mut self.fresh)));
        }
        raft.read_index(round.to_le_bytes().to_vec());
    }

    /// Notes that a majority has answered a round. Its reads may run once entry `index` is applied.
    pub(crate) fn round_answered(
        &mut self,
        raft: &RaftNode,
        round: u64,
        index: u64,
        election: Duration,
    ) {
        self.rounds.note_renewal(raft.now(), raft.config());
        self.rounds.answered(round, index, election);
        while let Some((_, requests)) = self.waiting.pop_front_if(|(asked, _)| *asked <= round) {
            self.confirm(index, requests);
        }
    }

    /// Queues reads for another attempt if their values have arrived from the disk, or if their fetches now fit into `window_bytes`.
    /// `visible_index` is the last entry that a client may have seen.
    pub(crate) fn resume_cold(
        &mut self,
        raft: &RaftNode,
        visible_index: u64,
        now: Moment,
        keyspace: &ShardState,
        window_bytes: usize,
        effects: &mut Effects,
    ) {
        for request in self
            .cold
            .poll(now.monotonic, keyspace, window_bytes, effects)
        {
            // A change of role refuses all queued reads, so the current role is the one under which this read was queued.
            match raft.is_leader() {
                true if raft.config().lease => self.fresh.push(request),
                true => self.confirm(visible_index, vec![request]),
                false => self.push_stale(request, now.wall),
            }
        }
    }

    /// Runs the reads that need no further confirmation now that entry `applied` is applied.
    pub(crate) fn answer_ready(
        &mut self,
        raft: &RaftNode,
        turn: &mut ReadTurn<'_>,
        applied: u64,
        serves_stale: bool,
        effects: &mut Effects,
    ) {
        self.wake_parked(raft.now(), turn.keyspace, turn.wall, effects);
        // If the clock was set back, no new entry would reach the time that these reads wait for.
        for (_, time) in &mut self.long {
            *time = turn.wall.min(*time);
        }
        if !self.fresh_stale.is_empty() {
            self.answer_stale(raft, turn, serves_stale, effects);
        }
        let round = self.confirmed_round(applied);
        while let Some((_, request, replies)) = self.computed.pop_front_if(|it| it.0 <= round) {
            effects.responses.push(answered(request, replies));
        }
        while let Some((_, requests)) = self.confirmed.pop_front_if(|it| it.0 <= applied) {
            for request in requests {
                if let Some((request, replies)) = self.run(raft, turn, request, effects) {
                    effects.responses.push(answered(request, replies));
                }
            }
        }
    }

    /// Runs the fresh reads. Their replies wait for [`Reads::release_unconfirmed`].
    pub(crate) fn run_under_lease(
        &mut self,
        raft: &RaftNode,
        turn: &mut ReadTurn<'_>,
        effects: &mut Effects,
    ) {
        for request in std::mem::take(&mut self.fresh) {
            let answer = self.run(raft, turn, request, effects);
            self.unconfirmed.extend(answer);
        }
    }

    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Sends the replies that were computed under the lease if it still holds. Otherwise their reads start over.
    pub(crate) fn release_unconfirmed(&mut self, has_lease: bool, effects: &mut Effects) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        if has_lease {
            let answers = unconfirmed.into_iter();
            effects
                .responses
                .extend(answers.map(|(request, replies)| answered(request, replies)));
        } else {
            let requests = unconfirmed.into_iter().map(|(request, _)| request);
            self.fresh.extend(requests);
        }
    }

    /// Runs a read on the leader. Returns it with its replies if it is complete, and otherwise queues it.
    #[inline]
    fn run(
        &mut self,
        raft: &RaftNode,
        turn: &mut ReadTurn<'_>,
        mut request: Request,
        effects: &mut Effects,
    ) -> Option<(Request, Vec<Reply<'static>>)> {
        let needs_stamp =
            !turn.is_settled && depend_on_clock(&request.commands, turn.keyspace, turn.wall);
        let wall = match needs_stamp && self.is_log_stopped {
            true => turn.keyspace.stamp(),
            false => turn.wall,
        };
        match turn.attempt(&mut request, wall) {
            Attempted::Long => self.long.push((request, wall)),
            Attempted::Done(..) | Attempted::Damaged(_) if needs_stamp && !self.is_log_stopped => {
                request.commands.cold = None;
                self.unsettled.push(request);
            }
            attempted => return self.end_attempt(raft, request, attempted, effects),
        }
        None
    }

    /// Handles a follower's new stale reads. With tiering, they are first attempted within the turn, because a job for each cold value
    /// would keep the follower from applying its log.
    fn answer_stale(
        &mut self,
        raft: &RaftNode,
        turn: &mut ReadTurn<'_>,
        serves_stale: bool,
        effects: &mut Effects,
    ) {
        for (mut request, wall) in std::mem::take(&mut self.fresh_stale) {
            if request.commands.cold.is_some() && !(request.commands.stale && serves_stale) {
                redirect(raft, vec![request], effects);
                continue;
            }
            let time = wall.max(turn.keyspace.stamp());
            match (turn.keyspace.tier.is_on()).then(|| turn.attempt(&mut request, time)) {
                None | Some(Attempted::Long) => self.stale.push((request, wall)),
                Some(attempted) => self.answer_attempt(raft, request, attempted, effects),
            }
        }
    }

    /// Returns the request with its replies if the attempt has completed it. Otherwise queues or refuses the request.
    #[inline]
    fn end_attempt(
        &mut self,
        raft: &RaftNode,
        mut request: Request,
        attempted: Attempted,
        effects: &mut Effects,
    ) -> Option<(Request, Vec<Reply<'static>>)> {
        match attempted {
            // Hold a request that waits for a transaction's locks, if its reply says that they are still held. Such a reply can also come
            // from a job, if other reads had used up the turn's `short_bytes`.
            Attempted::Done(replies, _) if Outcome::is_pending(&replies) => {
                self.parked.push((request, raft.now() + PARKED));
            }
            Attempted::Done(replies, ahead) => {
                if !ahead.is_empty() {
                    self.cold.read_ahead(ahead, effects);
                }
                return Some((request, replies));
            }
            Attempted::Cold(fetches) => self.cold.fetch(request, fetches, effects),
            Attempted::NoMemory => {
                request.commands.cold = None;
                refuse(vec![request], Refusal::Busy, effects);
            }
            Attempted::Blocks => self.cold.block(request),
            Attempted::Damaged(_) if !raft.is_leader() => {
                request.commands.stale = false;
                redirect(raft, vec![request], effects);
            }
            Attempted::Damaged(replies) if raft.is_sole_voter() || !self.cold.note_damage() => {
                return Some((request, replies));
            }
            Attempted::Damaged(_) => self.cold.await_failover(request),
            Attempted::Long => unreachable!("the caller has queued it for a job"),
        }
        None
    }

    fn answer_attempt(
        &mut self,
        raft: &RaftNode,
        request: Request,
        attempted: Attempted,
        effects: &mut Effects,
    ) {
        if let Some((request, replies)) = self.end_attempt(raft, request, attempted, effects) {
            effects.responses.push(answered(request, replies));
        }
    }

    /// Answers the parked requests whose locks are released or whose deadline has passed. Their replies only tell a coordinator when to
    /// proceed or retry, so they need no lease.
    fn wake_parked(
        &mut self,
        now: Duration,
        keyspace: &ShardState,
        wall: Timestamp,
        effects: &mut Effects,
    ) {
        for (request, until) in std::mem::take(&mut self.parked) {
            let replies = read_all(
                &request.commands,
                keyspace,
                wall,
                0,
                &mut { usize::MAX },
                None,
            );
            match replies.filter(|replies| !Outcome::is_pending(replies) || now >= until) {
                Some(replies) => effects.responses.push(answered(request, replies)),
                None => self.parked.push((request, until)),
            }
        }
    }

    /// Takes the long reads that may run now, as a job: all stale reads, if there are any, and otherwise the confirmed reads up to the one
    /// whose estimated effort exceeds a total of `bytes`. A confirmed read stays queued while it needs a new stamp.
    pub(crate) fn take_long(
        &mut self,
        raft: &RaftNode,
        watch: &Watch,
        keyspace: &ShardState,
        random: u64,
        bytes: usize,
    ) -> Option<LongReads> {
        if !self.stale.is_empty() {
            let requests = std::mem::take(&mut self.stale);
            return Some(LongReads::new(requests, None, random, watch));
        }
        if self.long.is_empty() {
            return None;
        }
        let (stamp, is_stopped) = (keyspace.stamp(), self.is_log_stopped);
        let mut left = Some(bytes);
        let may_run = |(request, wall): &mut (Request, Timestamp)| {
            if *wall > stamp && depend_on_clock(&request.commands, keyspace, *wall) {
                if !is_stopped {
                    return false;
                }
                // No entry can be logged, so expiry is judged at the time of the last one.
                *wall = stamp;
            }
            if left.is_none() {
                return false;
            }
            let takes = effort(&request.commands, keyspace);
            left = left.and_then(|left| left.checked_sub(takes));
            true
        };
        let requests: Vec<_> = self.long.extract_if(.., may_run).collect();
        (!requests.is_empty()).then(|| LongReads::new(requests, Some(raft.term()), random, watch))
    }

    /// Whether long reads wait for an entry with a later stamp than this one.
    pub(crate) fn wants_stamp_after(&self, stamp: Timestamp) -> bool {
        !self.is_log_stopped && self.long.iter().any(|(_, wall)| *wall > stamp)
    }

    /// Handles the results of a job of long reads.
    ///
    /// The leader was confirmed after those reads arrived, so it had applied every write that was acknowledged before them. While it
    /// leads in the same term, its state only moves forward, so the results are linearizable whenever the job ran.
    pub(crate) fn finish_long(
        &mut self,
        raft: &RaftNode,
        watch: &Watch,
        done: LongReadsDone,
        effects: &mut Effects,
    ) {
        let still_leads = |term| raft.is_leader() && raft.term() == term;
        if done.term.map_or(!raft.is_quarantined(), still_leads) && !watch.is_abandoned() {
            let queue = match done.term {
                Some(_) => &mut self.long,
                None => &mut self.stale,
            };
            queue.splice(..0, done.rest);
            for (request, attempted) in done.answers {
                self.answer_attempt(raft, request, attempted, effects);
            }
        } else {
            let requests = done.answers.into_iter().map(|(request, _)| request);
            let requests = requests.chain(done.rest.into_iter().map(|(request, _)| request));
            let mut requests: Vec<Request> = requests.collect();
            if watch.is_stopped() {
                requests.iter_mut().for_each(|it| it.commands.cold = None);
                return refuse(requests, Refusal::Unreachable, effects);
            }
            redirect(raft, requests, effects);
        }
    }

    pub(crate) fn take_unsettled(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.unsettled)
    }

    /// Resets the state after a change of term or role, and returns all unanswered reads.
    pub(crate) fn reset(&mut self) -> Vec<Request> {
        self.rounds.reset();
        self.take_all()
    }

    /// Removes and returns all unanswered reads.
    pub(crate) fn take_all(&mut self) -> Vec<Request> {
        let unconfirmed = self.unconfirmed.drain(..).map(|(request, _)| request);
        let mut all: Vec<Request> = unconfirmed.collect();
        all.append(&mut self.unsettled);
        all.extend(
            self.long
                .drain(..)
                .chain(self.stale.drain(..))
                .chain(self.fresh_stale.drain(..))
                .map(|(request, _)| request),
        );
        all.extend(self.parked.drain(..).map(|(request, _)| request));
        all.append(&mut self.fresh);
        all.extend(self.computed.drain(..).map(|(_, request, _)| request));
        for (_, requests) in self.confirmed.drain(..).chain(self.waiting.drain(..)) {
            all.extend(requests);
        }
        all.extend(self.cold.take_all());
        all.iter_mut().for_each(|it| it.commands.cold = None);
        all
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.wants_round()
            && self.computed.is_empty()
            && self.waiting.is_empty()
            && self.confirmed.is_empty()
            && self.unconfirmed.is_empty()
            && self.unsettled.is_empty()
            && self.long.is_empty()
            && self.stale.is_empty()
            && self.fresh_stale.is_empty()
            && self.cold.is_empty()
            && self.parked.is_empty()
    }
}

/// Refuses reads with a redirection to the leader.
fn redirect(raft: &RaftNode, mut requests: Vec<Request>, effects: &mut Effects) {
    requests.iter_mut().for_each(|it| it.commands.cold = None);
    refuse(requests, raft.not_leader(), effects);
}

fn answered(mut request: Request, replies: Vec<Reply<'static>>) -> Response {
    request.commands.cold = None;
    Response {
        ticket: request.ticket,
        outcome: match &replies[..] {
            [reply @ Reply::Error(_)] if *reply == engine::transient::SHORT_OF_MEMORY => {
                Err(Refusal::Busy)
            }
            _ => Ok(request.commands.confirmation.mark(replies)),
        },
        commands: request.commands,
    }
}
