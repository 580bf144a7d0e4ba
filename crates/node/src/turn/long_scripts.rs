//! Scripts that run for long: their trials, `BUSY`, and the questions of SCRIPT KILL and FUNCTION STATS. See ADR 38.

use std::time::Duration;

use base::Feature;
use commands::Reply;
use shard::{Refusal, Request, Response, Shard};

use super::outside::TurnClock;
use super::routes::refused;
use super::{Outputs, Outside, Turn, Worker};

/// About the steps that a script takes in a millisecond.
const STEPS_PER_MS: u64 = 100_000;
/// However low the threshold, a script gets this long without the cost of a trial.
const SHORTEST_SLICE_MS: u64 = 10;

/// `busy-reply-threshold`, as it is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BusyThreshold {
    /// After this time, a script can be killed and its shard is reported as busy.
    pub time: Duration,
    /// Whether other requests get `BUSY` then. Otherwise they wait.
    pub refuses: bool,
}

impl Default for BusyThreshold {
    fn default() -> BusyThreshold {
        BusyThreshold {
            time: Duration::from_secs(5),
            refuses: false,
        }
    }
}

#[derive(Default)]
pub(super) struct LongScripts {
    pub(super) threshold: BusyThreshold,
    /// When the outstanding job began.
    pub(super) since: Duration,
    /// A script outside the log has run for a while, so a write would be committed and then wait for it.
    pub(super) holds_writes: bool,
    /// The next request is a trial, which waits until all entries are applied. No sweep may keep it waiting.
    pub(super) awaits_trial: bool,
    /// A script has run here for longer than the threshold.
    pub(super) is_busy: bool,
    /// The leader reports that of itself.
    pub(super) is_leader_busy: bool,
    /// That report is ignored until then, because a reply of the leader has contradicted it.
    pub(super) doubted_until: Option<Duration>,
}

impl Turn {
    /// Whether this replica leads, and its script has exceeded the threshold.
    pub fn is_busy(&self) -> bool {
        self.scripts.is_busy
    }

    /// Whether the leader answers requests with `BUSY`, as far as is known here.
    pub fn refuses_as_busy(&self) -> bool {
        let scripts = &self.scripts;
        let is_leader_busy = scripts.is_leader_busy && scripts.doubted_until.is_none();
        (scripts.is_busy || is_leader_busy && !self.leads())
            && scripts.threshold.refuses
            && self.config.format.has(Feature::LongScripts)
    }

    /// A script cannot be killed during its slice, so that is no longer than the threshold.
    pub(super) fn adjust_slice(&mut self) {
        let millis = u64::try_from(self.scripts.threshold.time.as_millis()).unwrap_or(u64::MAX);
        let steps = millis.max(SHORTEST_SLICE_MS).saturating_mul(STEPS_PER_MS);
        if let Some(shard) = &mut self.shard {
            shard.set_slice_steps(steps.min(self.config.slice_steps));
        }
    }

    /// Asks for a turn at the threshold, if the outstanding job may reach it before the next tick.
    pub(super) fn await_threshold(&self, now: Duration, out: &mut Outputs) {
        let at = (self.scripts.since).saturating_add(self.scripts.threshold.time);
        if now < at && at < now + self.config.heartbeat {
            out.next_turn = out.next_turn.into_iter().chain([at]).min();
        }
    }

    /// The leader's replies overtake its status. A client that has seen a script end must not get `BUSY` for it.
    pub(super) fn doubt_busy_leader(&mut self, responses: &[Response], now: Duration) {
        if responses.iter().any(shows_end_of_script) {
            self.scripts.doubted_until = Some(now + self.config.election);
        }
    }

    /// Looks at the script of the outstanding job, and answers the requests that need not wait for it.
    #[inline]
    pub(super) fn watch_script(
        &mut self,
        requests: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let scripts = &mut self.scripts;
        (scripts.holds_writes, scripts.awaits_trial, scripts.is_busy) = (false, false, false);
        if self.worker == Worker::Busy {
            let elapsed = (clock.now(outside).monotonic).saturating_sub(self.scripts.since);
            self.watch_job(requests, elapsed, out);
        }
    }

    fn watch_job(&mut self, requests: &mut Vec<Request>, elapsed: Duration, out: &mut Outputs) {
        let Some(shard) = self.shard.as_ref().filter(|it| it.watch().is_running()) else {
            return;
        };
        let (watch, is_overdue) = (
            shard.watch().clone(),
            elapsed >= self.scripts.threshold.time,
        );
        if !shard.is_leader() {
            // Only a leader is asked to kill a script, so its request goes there.
            if is_overdue || shard.has_trial() {
                watch.abandon();
            }
            return;
        }
        self.scripts.holds_writes = is_overdue || elapsed >= self.config.heartbeat;
        if !is_overdue {
            return;
        }
        for Request { ticket, commands } in
            requests.extract_if(.., |request| request.commands.question().is_some())
        {
            let replies = commands.question().map(|it| watch.answer(it, elapsed));
            let response = Response {
                ticket,
                outcome: Ok(replies.into_iter().collect()),
                commands,
            };
            self.respond(response, out);
        }
        // Whoever has killed it may go on at once: requests wait for the rollback.
        self.scripts.is_busy = !watch.is_killed();
        if !self.refuses_as_busy() {
            return;
        }
        // A blocked client goes on waiting, and the replies of a decided transaction must not be lost.
        let may_refuse = |request: &mut Request| {
            !self.waits.has(request.ticket)
                && !self.guests.has_waited(request.ticket)
                && !request.commands.commits()
        };
        for request in requests.extract_if(.., may_refuse).collect::<Vec<_>>() {
            self.respond(refused(request, Refusal::ScriptBusy), out);
        }
        if let Some(shard) = &mut self.shard {
            shard.refuse_reads(Refusal::ScriptBusy, &mut self.effects);
        }
    }

    /// Whether a request waits for the script of a job that only reads.
    pub(super) fn is_held_by_script(request: &Request) -> bool {
        let commands = &request.commands;
        commands.has_writes() || commands.waits() || commands.question().is_some()
    }

    /// Whether none of these can be taken before a job ends or an entry is applied.
    pub(super) fn waits_for_script(&self, requests: &[Request]) -> bool {
        self.scripts.holds_writes && requests.iter().all(Turn::is_held_by_script)
            || self.leads() && requests[0].commands.is_trial() && !self.may_try_out()
    }

    fn may_try_out(&self) -> bool {
        matches!(self.worker, Worker::Idle | Worker::CaughtUp)
            && self.shard.as_ref().is_some_and(Shard::may_try_out)
    }

    /// Begins the trial of the first request, once all entries are applied.
    pub(super) fn try_first(
        &mut self,
        requests: &mut Vec<Request>,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
    ) {
        self.scripts.awaits_trial = true;
        if !self.may_try_out() {
            return;
        }
        let now = clock.now(outside);
        if let Some(shard) = &mut self.shard
            && self
                .log_state
                .admits(0, shard::Priority::Freeing, shard, outside)
            && outside.read_keyspace(|keyspace| shard.wants_correction(keyspace, now))
        {
            return shard.propose(now, outside.draw(), Vec::new(), |_| None, &mut self.effects);
        }
        // It may propose an eviction.
        let budget = self.budget_for(&requests[..1], clock, outside);
        let Some((budget, _)) = budget.filter(|_| self.may_try_out()) else {
            return;
        };
        let mut first = vec![requests.remove(0)];
        let size = first[0].commands.size_bytes();
        self.refuse_without_space(&mut first, size, outside);
        if let (Some(request), Some(shard)) = (first.pop(), &mut self.shard) {
            let origin = self.guests.origin(request.ticket);
            shard.try_out(budget, now, outside.draw(), request, origin);
        }
    }
}

/// Whether a busy leader could not have sent it. Reads go on beside a script that only reads.
fn shows_end_of_script(response: &Response) -> bool {
    let (commands, Ok(replies)) = (&response.commands, &response.outcome) else {
        return false;
    };
    if commands.question().is_some() {
        return replies[..] == [Reply::Ok];
    }
    let mut has_waited = commands.has_writes();
    if !has_waited && commands.caller().scripts.is_some() {
        commands
            .for_each(|command, _, _| has_waited |= commands::cross::runs_script(&command.spec));
    }
    has_waited
}
