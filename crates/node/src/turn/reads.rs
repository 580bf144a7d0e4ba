//! The reads of a turn.

use std::time::Duration;

use commands::no_op::Reading;
use shard::{Confirmation, Job, Priority, Refusal, Request, Shard};

use super::routes::answered;
use super::{Outputs, Outside, Turn, Worker};

/// The most cold values that the reads of a shard hold at a time, on a node with much memory.
const WINDOW_BYTES: usize = 64 << 20;
/// How often reads that wait for memory look for it.
pub(super) const MEMORY_RETRY: Duration = Duration::from_millis(1);

impl Turn {
    /// Moves the requests that `is_read` selects to the replica. Those that are confirmed already, or may be stale, need no round of heartbeats.
    pub(super) fn begin_reads(
        &mut self,
        requests: &mut Vec<Request>,
        is_read: fn(&Request) -> bool,
    ) {
        let Some(shard) = &mut self.shard else { return };
        let is_confirmed = |request: &Request| match self.waits.is_confirmed(request.ticket) {
            Some(is_confirmed) => is_confirmed,
            None if shard.may_read_stale(request) => true,
            None => (self.guests.sender_term(request.ticket))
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

    /// Answers the writes that would change nothing like reads, without an entry.
    #[inline(never)]
    pub(super) fn answer_no_ops(
        &mut self,
        requests: &mut Vec<Request>,
        outside: &mut impl Outside,
    ) {
        let Some(shard) = &mut self.shard else { return };
        let (now, random) = (outside.now(), outside.draw());
        if now.monotonic >= shard.lease_until() && !shard.shows_all() {
            return;
        }
        let replies: Vec<_> = outside.read_keyspace(|state| {
            let mut reading = Reading {
                now: now.wall.max(state.stamp()),
                random,
                short_bytes: self.config.short_read_bytes,
            };
            (requests.iter())
                .map(|it| it.commands.no_op_replies(state, &mut reading))
                .collect()
        });
        let is_leased = outside.now().monotonic < shard.lease_until();
        let mut is_answered = replies.iter().map(Option::is_some);
        let done = Vec::from_iter(requests.extract_if(.., |_| is_answered.next() == Some(true)));
        for (request, replies) in done.into_iter().zip(replies.into_iter().flatten()) {
            let is_confirmed = match (
                request.commands.confirmation,
                self.guests.origin(request.ticket),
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

    /// Refuses the requests that are to confirm another term than this leader's.
    #[inline(never)]
    pub(super) fn refuse_other_terms(&mut self, requests: &mut Vec<Request>) {
        let Some(shard) = &self.shard else { return };
        let is_other = |request: &mut Request| matches!(request.commands.confirmation, Confirmation::Of(term) if term != shard.term());
        let refused = requests.extract_if(.., is_other).collect();
        Shard::refuse(refused, Refusal::OtherTerm, &mut self.effects);
    }

    /// Answers the reads that may be answered.
    pub(super) fn read(&mut self, outside: &mut impl Outside, out: &mut Outputs) {
        let Some(shard) = &mut self.shard else { return };
        let effects = &mut self.effects;
        // Not the turn's time: the lease is looked at now, and again when they have run.
        let now = outside.now();
        let random = outside.draw();
        let short_bytes = self.config.short_read_bytes;
        let window_bytes = self.memory.buffer_bytes(WINDOW_BYTES);
        // What was committed while others ran was applied before the next ones run.
        let may_begin = matches!(self.worker, Worker::Idle | Worker::CaughtUp);
        shard.note_log(self.log_state.admits(0, Priority::Freeing, shard, outside));
        outside.read_keyspace(|keyspace| {
            shard.resume_cold_reads(now, keyspace, window_bytes, effects);
            shard.answer_reads(now, keyspace, random, short_bytes, effects);
            if may_begin && let Some(reads) = shard.take_long_reads(keyspace, random, short_bytes) {
                out.job = Some(Job::Read(reads));
                self.scripts.since = now.monotonic;
                self.worker = Worker::Busy;
            }
        });
        shard.confirm_reads(outside.now().monotonic, effects);
        out.read_fetches.append(&mut effects.read_fetches);
        let unsettled = shard.take_unsettled();
        if !unsettled.is_empty() || shard.wants_stamp() {
            for request in &unsettled {
                self.routes.lend(request.ticket, now.monotonic);
            }
            // They need no origin: what only reads is asked again.
            shard.propose(now, random, unsettled, |_| None, effects);
        }
    }
}
