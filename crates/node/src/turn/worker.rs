//! The state of a shard's worker thread, which runs slow reads and writes as jobs.
//!
//! It also supervises a script that runs for long in a job: `BUSY` replies, the answers to `SCRIPT KILL` and `FUNCTION STATS`, and the
//! script's *trial*, which is a run on the leader alone before the script is logged. See ADR 38.

use std::time::Duration;

use engine::Reply;
use shard::{Request, Response, Shard};

use super::{Outputs, TurnConfig};

/// The approximate number of steps that a script runs per millisecond.
const STEPS_PER_MS: u64 = 100_000;
/// However low `busy-reply-threshold` is, a script may run this long in its log entry before it is rolled back and repeated as a trial.
const SHORTEST_SLICE_MS: u64 = 10;

/// The effective value of `busy-reply-threshold`.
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

/// The worker's state. `Done` and `CaughtUp` follow each job, so that a series of jobs cannot starve other users of the keyspace.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Committed entries are applied in this state only.
    #[default]
    Idle,
    /// A job is outstanding.
    Busy,
    /// The job is done. A snapshot that waited for it goes first, then the entries committed meanwhile.
    Done,
    /// Those entries are applied. The rest of the turn serves reads, blocked clients and upkeep.
    CaughtUp,
}

#[derive(Default)]
pub(super) struct Worker {
    state: State,
    /// When the outstanding job began.
    since: Duration,
    threshold: BusyThreshold,
    /// A job has been running a script outside the log for a while. New writes stay queued, because they could be committed but not
    /// applied until the script ends.
    holds_writes: bool,
    /// The next request is a trial, which waits until all entries are applied. Expiry sweeps pause so that they do not starve it.
    awaits_trial: bool,
    /// A script has run here for longer than the threshold.
    is_overdue: bool,
    /// The leader reports that its script has run for longer than the threshold.
    is_leader_overdue: bool,
    /// `is_leader_overdue` is ignored until this time, because a reply from the leader has shown that the script has ended.
    doubted_until: Option<Duration>,
}

impl Worker {
    /// Whether committed entries may be applied.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.state == State::Idle
    }

    #[inline]
    pub(super) fn has_job(&self) -> bool {
        self.state == State::Busy
    }

    /// Whether a job has ended, and the entries that were committed meanwhile are still to be applied.
    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Whether a job may begin, or the keyspace be replaced.
    #[inline]
    pub(super) fn is_free(&self) -> bool {
        matches!(self.state, State::Idle | State::CaughtUp)
    }

    pub(super) fn begin_job(&mut self, now: Duration) {
        (self.state, self.since) = (State::Busy, now);
    }

    pub(super) fn finish_job(&mut self) {
        self.state = State::Done;
    }

    /// Allows the entries that were committed during the job to be applied.
    pub(super) fn begin_catch_up(&mut self) {
        self.state = State::Idle;
    }

    /// Applies no more entries in this turn. Has no effect if one of those entries became the next job.
    pub(super) fn end_catch_up(&mut self) {
        if self.is_idle() {
            self.state = State::CaughtUp;
        }
    }

    /// Returns whether the turn has held committed entries back after a job, so that another turn is due.
    #[inline]
    pub(super) fn end_turn(&mut self) -> bool {
        let has_held_back = self.state == State::CaughtUp;
        if has_held_back {
            self.state = State::Idle;
        }
        has_held_back
    }

    pub(super) fn tick(&mut self, now: Duration) {
        self.doubted_until.take_if(|until| *until <= now);
    }

    pub(super) fn set_threshold(&mut self, threshold: BusyThreshold) {
        self.threshold = threshold;
    }

    /// The interpreter steps that a script may take while its log entry is applied. It cannot be killed there, so the steps must fit
    /// within the threshold.
    pub(super) fn slice_steps(&self, config: &TurnConfig) -> u64 {
        let millis = u64::try_from(self.threshold.time.as_millis()).unwrap_or(u64::MAX);
        let steps = millis.max(SHORTEST_SLICE_MS).saturating_mul(STEPS_PER_MS);
        steps.min(config.slice_steps)
    }

    /// Asks for a turn at the threshold, if the outstanding job may reach it before the next tick.
    pub(super) fn wake_at_threshold(&self, now: Duration, config: &TurnConfig, out: &mut Outputs) {
        let at = self.since.saturating_add(self.threshold.time);
        if now < at && at < now + config.heartbeat {
            out.wake_by(at);
        }
    }

    /// Whether this replica leads, and its script has exceeded the threshold.
    #[inline]
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Whether the leader answers requests with `BUSY`, as far as is known here.
    #[inline]
    pub(super) fn refuses_as_busy(&self, shard: Option<&Shard>) -> bool {
        let is_leader_overdue = self.is_leader_overdue && self.doubted_until.is_none();
        (self.is_overdue || is_leader_overdue && !shard.is_some_and(Shard::is_leader))
            && self.threshold.refuses
    }

    pub(super) fn note_leader_overdue(&mut self, is_overdue: bool) {
        self.is_leader_overdue = is_overdue;
    }

    /// Checks whether the leader's replies show that its script has ended. Replies can arrive before the status that says so, and a
    /// client that has seen a script end must not get `BUSY` for it afterwards.
    pub(super) fn note_leader_replies(
        &mut self,
        responses: &[Response],
        now: Duration,
        config: &TurnConfig,
    ) {
        if responses.iter().any(shows_end_of_script) {
            self.doubted_until = Some(now + config.election);
        }
    }

    /// Clears the flags that each turn derives again, with [`Worker::watch_script`] and [`Worker::await_trial`].
    #[inline]
    pub(super) fn reset_script(&mut self) {
        (self.holds_writes, self.awaits_trial, self.is_overdue) = (false, false, false);
    }

    /// Checks how long the script of the outstanding job has run. Beyond the threshold, it removes SCRIPT KILL and FUNCTION STATS
    /// from `requests` and returns their responses.
    ///
    /// A stopping node (`is_stopping`) waits until its clients have their replies, so it aborts a script that has run for a heartbeat
    /// interval.
    pub(super) fn watch_script(
        &mut self,
        shard: &Shard,
        requests: &mut Vec<Request>,
        is_stopping: bool,
        now: Duration,
        config: &TurnConfig,
    ) -> Vec<Response> {
        let (watch, elapsed) = (shard.watch(), now.saturating_sub(self.since));
        if !watch.is_running() {
            return Vec::new();
        }
        let (is_long, is_overdue) = (elapsed >= config.heartbeat, elapsed >= self.threshold.time);
        if is_stopping && is_long {
            watch.abandon(is_stopping);
        }
        if !shard.is_leader() {
            // `SCRIPT KILL` reaches only the leader. So abort a long script here, which sends its request to the leader, where it can be
            // killed.
            if is_overdue || shard.has_trial() {
                watch.abandon(is_stopping);
            }
            return Vec::new();
        }
        self.holds_writes = is_overdue || is_long;
        if !is_overdue {
            return Vec::new();
        }
        let questions = requests.extract_if(.., |request| request.commands.question().is_some());
        let responses = Vec::from_iter(questions.map(|Request { ticket, commands }| {
            let replies = commands.question().map(|it| watch.answer(it, elapsed));
            let outcome = Ok(replies.into_iter().collect());
            Response {
                ticket,
                outcome,
                commands,
            }
        }));
        // Once the script is killed, requests wait for its rollback, so that the client that killed it does not get `BUSY` afterwards.
        self.is_overdue = !watch.is_killed() && !watch.is_stopped();
        responses
    }

    /// Whether a long script in a job makes writes, blocking commands, `SCRIPT KILL` and `FUNCTION STATS` wait ([`is_held_by_script`]).
    #[inline]
    pub(super) fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Whether none of these requests can be admitted before a job ends or an entry is applied.
    pub(super) fn blocks(&self, shard: &Shard, requests: &[Request]) -> bool {
        self.holds_writes && requests.iter().all(is_held_by_script)
            || shard.is_leader() && requests[0].commands.is_trial() && !self.may_try_out(shard)
    }

    /// Notes that the next request is a trial.
    pub(super) fn await_trial(&mut self) {
        self.awaits_trial = true;
    }

    #[inline]
    pub(super) fn awaits_trial(&self) -> bool {
        self.awaits_trial
    }

    pub(super) fn may_try_out(&self, shard: &Shard) -> bool {
        self.is_free() && shard.may_try_out()
    }
}

/// Whether a request must wait for the script of a job that only reads.
pub(super) fn is_held_by_script(request: &Request) -> bool {
    let commands = &request.commands;
    commands.has_writes() || commands.waits() || commands.question().is_some()
}

/// Whether the response proves that the leader is no longer busy. A read does not, because reads run beside a read-only script.
fn shows_end_of_script(response: &Response) -> bool {
    let (commands, Ok(replies)) = (&response.commands, &response.outcome) else {
        return false;
    };
    if commands.question().is_some() {
        return replies[..] == [Reply::Ok];
    }
    let mut has_waited = commands.has_writes();
    if !has_waited && commands.caller().scripts.is_some() {
        commands.for_each(|command, _, _| has_waited |= engine::cross::runs_script(&command.spec));
    }
    has_waited
}
