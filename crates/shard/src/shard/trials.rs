//! The leader's side of a [`Trial`]: it begins one, proposes its entry, and decides whether to keep it.

use std::time::Duration;

use base::Moment;
use commands::cross::GUARD;
use commands::watch::{KILLED, KILLED_TRANSACTION, Watch};
use commands::{Reply, ScriptObserver, cost, damaged};
use keyspace::Budget;

use super::Shard;
use super::proposals::batch;
use crate::effects::Effects;
use crate::in_flight::Waiting;
use crate::job::{Done, Job, JobDone, LongApply};
use crate::origins::{Origin, Origins};
use crate::request::{Refusal, Request, Response};
use crate::trial::Trial;

/// Where the shard's trial is.
#[derive(Default)]
pub(super) enum Stage {
    #[default]
    None,
    /// It is the next job.
    Ready(Request, Box<Trial>),
    Running(Request),
    /// The keyspace holds its changes. They are kept if its entry commits before that time.
    Open(Box<Trial>, Duration),
}

impl Shard {
    /// The scripts of this replica's jobs.
    pub fn watch(&self) -> &Watch {
        &self.watch
    }

    /// Scripts that need more steps than this halt for a trial, in the entries of format 3 that this replica proposes. With 0, none does.
    pub fn set_slice_steps(&mut self, steps: u64) {
        self.slice_steps = steps;
    }

    /// Whether this replica leads, and has applied all of its log.
    pub fn may_try_out(&self) -> bool {
        self.is_leader()
            && self.is_idle()
            && (self.applied_term, self.applied) == (self.term(), self.last_index())
    }

    /// Whether a trial is to begin, or has begun and is not decided.
    pub fn has_trial(&self) -> bool {
        !matches!(self.trial, Stage::None)
    }

    /// Has [`Shard::apply`] begin the trial of a request, once [`Shard::may_try_out`] allows it. The arguments are those of
    /// [`Shard::propose_within`].
    pub fn try_out(
        &mut self,
        budget: Budget,
        now: Moment,
        seed: u64,
        request: Request,
        origin: Option<Origin>,
    ) {
        let mut header = self.header(now, seed, budget);
        // No undo log covers a correction.
        (header.slice_steps, header.corrects_time) = (0, false);
        let commands = &request.commands;
        let (mut scripts, mut writes) = (0, 0);
        commands.for_each_write(|command, _, _| {
            scripts += usize::from(cost::is_script(command));
            writes += usize::from(command.id != GUARD.id);
        });
        let is_script = (scripts, writes) == (1, 1);
        let mut copy = commands.without_writes();
        // A transaction runs again, and its calls count then.
        if !is_script {
            copy.caller.scripts = Some(ScriptObserver::new(|_| {}).remote());
        }
        let trial = Trial {
            payload: batch(
                &Origins::encode([(origin, commands)].into_iter()),
                header,
                [&commands.writes[..]].into_iter(),
            ),
            index: self.last_index() + 1,
            term: self.term(),
            request: Some(Request {
                ticket: request.ticket,
                commands: copy,
            }),
            is_script,
            refuses_damage: self.must_screen_writes(),
            damage: None,
            watch: self.watch.clone(),
            open: None,
            had_no_effect: false,
            effects: Effects::default(),
        };
        self.time.advance(now);
        self.trial = Stage::Ready(request, Box::new(trial));
    }

    /// The job of a trial that is ready.
    pub(super) fn begin_trial(&mut self, effects: &mut Effects) -> Option<Job> {
        match std::mem::take(&mut self.trial) {
            Stage::Ready(request, trial) if self.is_next(&trial) => {
                self.trial = Stage::Running(request);
                self.watch.reset(true);
                return Some(Job::Trial(trial));
            }
            Stage::Ready(request, _) => Self::refuse(vec![request], self.not_leader(), effects),
            stage => self.trial = stage,
        }
        None
    }

    /// Whether an entry that is proposed now gets the index and the term of the trial's.
    fn is_next(&self, trial: &Trial) -> bool {
        self.is_leader() && (self.term(), self.last_index() + 1) == (trial.term, trial.index)
    }

    /// Takes the result of a job that [is open](JobDone::is_open). [`Shard::settle_trial`] returns the next job.
    pub fn hold_trial(&mut self, done: JobDone, effects: &mut Effects) {
        match done.0 {
            Done::Tried(trial) => {
                self.finish_trial(trial, effects);
                self.watch.reset(false);
            }
            Done::Damaged(done, cause) => {
                self.note_applied_damage(cause, effects);
                self.damaged.held = Some(done);
            }
            _ => unreachable!("no other job stays open"),
        }
    }

    /// The script has ended: answers its request, or proposes it.
    pub(super) fn finish_trial(&mut self, mut trial: Box<Trial>, effects: &mut Effects) {
        let Stage::Running(request) = std::mem::take(&mut self.trial) else {
            unreachable!("a trial has its request until it has run");
        };
        let mut keep_until = Duration::ZERO;
        if self.watch.is_killed() {
            let reply = if trial.is_script {
                KILLED
            } else {
                KILLED_TRANSACTION
            };
            effects.responses.push(Response {
                ticket: request.ticket,
                outcome: Ok(vec![reply; request.commands.len()]),
                commands: request.commands,
            });
        } else if self.watch.is_abandoned() || !self.is_leader() || self.term() != trial.term {
            Self::refuse(vec![request], self.not_leader(), effects);
        } else if let Some(damage) = trial.damage.take() {
            let tried = trial.effects.responses.pop();
            let reply = tried.and_then(|it| it.outcome.ok()?.pop());
            // Only the command knows the key of a damaged part. A script may have returned an error of its own.
            let own = reply.filter(|_| damage.key.is_none() && !trial.is_script);
            let error = (own.filter(Reply::is_error)).unwrap_or_else(|| damaged(&damage, None));
            Self::refuse_damaged(request, error, effects);
        } else if trial.had_no_effect {
            let tried = trial.effects.responses.pop().expect("the request has run");
            effects.responses.push(Response {
                commands: request.commands,
                ..tried
            });
        } else {
            self.announce(trial.payload.len());
            // An entry of the cluster map or of the members may have come first.
            let (is_next, waiting) = (self.is_next(&trial), Waiting::Requests(vec![request]));
            if self.propose_data(std::mem::take(&mut trial.payload), waiting, effects) && is_next {
                keep_until = self.now + self.config.election + self.pacing.grace(self.now);
            }
        }
        match trial.open {
            Some(_) => self.trial = Stage::Open(trial, keep_until),
            None => effects.discarded.append(&mut trial.effects.discarded),
        }
    }

    /// The job that keeps an open trial or takes it back, once that is decided. Taking it back is always safe: its entry is then
    /// applied like any other, if it commits.
    #[inline]
    pub fn settle_trial(&mut self, effects: &mut Effects) -> Option<Job> {
        let Stage::Open(trial, keep_until) = &self.trial else {
            return self.damaged.held.take().map(Job::Release);
        };
        let may_keep = self.now < *keep_until && self.is_leader() && self.term() == trial.term;
        if may_keep && self.committed.is_empty() {
            return None;
        }
        let Stage::Open(mut trial, _) = std::mem::take(&mut self.trial) else {
            unreachable!("it was open");
        };
        if !may_keep {
            return Some(Job::Trial(trial));
        }
        let (entry, open) = (self.committed.pop()?, trial.open.take()?);
        assert_eq!((entry.term, entry.index), (trial.term, trial.index));
        if let Some(Waiting::Requests(mut requests)) =
            self.in_flight.take(entry.index, entry.term, effects)
        {
            trial.effects.responses[0].commands = requests.swap_remove(0).commands;
        } else {
            trial.effects.responses.clear();
        }
        Some(Job::Apply(Box::new(LongApply {
            entry,
            batch: open.batch,
            forwarded: Vec::new(),
            effects: trial.effects,
            data_bytes: open.data_bytes,
        })))
    }

    /// Refuses a request whose trial has not begun.
    pub(super) fn cancel_trial(&mut self, effects: &mut Effects) {
        if let Stage::Ready(request, _) = std::mem::take(&mut self.trial) {
            Self::refuse(vec![request], Refusal::NotLeader { leader: None }, effects);
        }
    }
}
