//! The leader's side of a [`Trial`], which runs a long script before it is logged: starts the trial, proposes its entry, and decides
//! whether to keep its changes.

use std::time::Duration;

use engine::cross::GUARD;
use engine::log::BatchHeader;
use engine::watch::{KILLED, KILLED_TRANSACTION, Watch};
use engine::{Reply, ScriptObserver, cost, damaged};

use crate::applier::Applier;
use crate::damage::refuse_damaged;
use crate::effects::Effects;
use crate::entry::batch;
use crate::in_flight::{InFlight, Waiting, refuse};
use crate::job::{Job, LongApply};
use crate::origins::{Origin, Origins};
use crate::outbox::Outbox;
use crate::raft_node::RaftNode;
use crate::request::{Refusal, Request, Response};
use crate::trial::Trial;

/// The stage of the shard's trial.
#[derive(Default)]
enum Stage {
    #[default]
    None,
    /// The trial is the next job.
    Ready(Request, Box<Trial>),
    Running(Request),
    /// The keyspace holds the trial's changes. They are kept if its entry commits before the given time.
    Open(Box<Trial>, Duration),
}

/// A shard has at most one trial at a time.
#[derive(Default)]
pub(crate) struct Trials {
    stage: Stage,
    /// Observes and kills the scripts of this replica's jobs.
    watch: Watch,
    /// The [step limit](engine::Scripting::slice_steps) for scripts in the entries that this replica proposes. A script that exceeds it is
    /// rolled back, to be rerun as a trial.
    slice_steps: u64,
}

impl Trials {
    pub(crate) fn watch(&self) -> &Watch {
        &self.watch
    }

    pub(crate) fn slice_steps(&self) -> u64 {
        self.slice_steps
    }

    pub(crate) fn set_slice_steps(&mut self, steps: u64) {
        self.slice_steps = steps;
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self.stage, Stage::None)
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.stage, Stage::Ready(..))
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open(..))
    }

    /// Makes the trial of a request the next job.
    pub(crate) fn prepare(
        &mut self,
        raft: &RaftNode,
        mut header: BatchHeader,
        request: Request,
        origin: Option<Origin>,
        refuses_damage: bool,
    ) {
        // The entry must not set the shard's time back, because the undo log cannot reverse that.
        (header.slice_steps, header.corrects_time) = (0, false);
        let commands = &request.commands;
        let (mut scripts, mut writes) = (0, 0);
        commands.for_each_write(|command, _, _| {
            scripts += usize::from(cost::is_script(command));
            writes += usize::from(command.id != GUARD.id);
        });
        let is_script = (scripts, writes) == (1, 1);
        let mut copy = commands.without_writes();
        // A transaction runs again when its entry is applied, so its script calls are reported only then.
        if !is_script {
            copy.caller.scripts = Some(ScriptObserver::new(|_| {}).remote());
        }
        let trial = Trial {
            payload: batch(
                &Origins::encode([(origin, commands)].into_iter()),
                header,
                [&commands.writes[..]].into_iter(),
            ),
            index: raft.last_index() + 1,
            term: raft.term(),
            request: Some(Request {
                ticket: request.ticket,
                commands: copy,
            }),
            is_script,
            refuses_damage,
            damage: None,
            watch: self.watch.clone(),
            open: None,
            had_no_effect: false,
            effects: Effects::default(),
        };
        self.stage = Stage::Ready(request, Box::new(trial));
    }

    /// Returns the job of the prepared trial, if there is one. Refuses its request if the log or the leader has changed meanwhile.
    pub(crate) fn begin(&mut self, raft: &RaftNode, effects: &mut Effects) -> Option<Job> {
        match std::mem::take(&mut self.stage) {
            Stage::Ready(request, trial) if is_next(raft, &trial) => {
                self.stage = Stage::Running(request);
                self.watch.reset(true);
                return Some(Job::Trial(trial));
            }
            Stage::Ready(request, _) => refuse(vec![request], raft.not_leader(), effects),
            stage => self.stage = stage,
        }
        None
    }

    /// Handles the end of a trial's run: answers its request, or proposes its entry.
    pub(crate) fn finish(
        &mut self,
        raft: &mut RaftNode,
        outbox: &mut Outbox,
        in_flight: &mut InFlight,
        mut trial: Box<Trial>,
        effects: &mut Effects,
    ) {
        let Stage::Running(request) = std::mem::take(&mut self.stage) else {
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
        } else if self.watch.is_stopped() {
            refuse(vec![request], Refusal::Unreachable, effects);
        } else if self.watch.is_abandoned() || !raft.is_leader() || raft.term() != trial.term {
            refuse(vec![request], raft.not_leader(), effects);
        } else if let Some(damage) = trial.damage.take() {
            let tried = trial.effects.responses.pop();
            let reply = tried.and_then(|it| it.outcome.ok()?.pop());
            // The request has met a value that is damaged on the disk. Damage in a part of a value is recorded without its key, so the
            // command's own error is used, which names the key. A script's error is not used, because it may have another cause.
            let own = reply.filter(|_| damage.key.is_none() && !trial.is_script);
            let error = (own.filter(Reply::is_error)).unwrap_or_else(|| damaged(&damage, None));
            refuse_damaged(request, error, effects);
        } else if trial.had_no_effect {
            let tried = trial.effects.responses.pop().expect("the request has run");
            effects.responses.push(Response {
                commands: request.commands,
                ..tried
            });
        } else {
            outbox.announce(raft, trial.payload.len());
            // A change of the cluster map or of the membership may have been proposed meanwhile.
            let (is_next, waiting) = (is_next(raft, &trial), Waiting::Requests(vec![request]));
            if in_flight.propose(raft, std::mem::take(&mut trial.payload), waiting, effects)
                && is_next
            {
                keep_until = raft.now() + raft.config().election + outbox.grace(raft.now());
            }
        }
        match trial.open {
            Some(_) => self.stage = Stage::Open(trial, keep_until),
            None => effects.discarded.append(&mut trial.effects.discarded),
        }
    }

    /// Returns the job that keeps or undoes an open trial's changes, once that is decided. Undoing is always safe: if the trial's entry
    /// commits, it is then applied like any other.
    pub(crate) fn settle(
        &mut self,
        raft: &RaftNode,
        applier: &mut Applier,
        in_flight: &mut InFlight,
        effects: &mut Effects,
    ) -> Option<Job> {
        let Stage::Open(trial, keep_until) = &self.stage else {
            return None;
        };
        let may_keep = raft.now() < *keep_until && raft.is_leader() && raft.term() == trial.term;
        if may_keep && applier.queue().is_empty() {
            return None;
        }
        let Stage::Open(mut trial, _) = std::mem::take(&mut self.stage) else {
            unreachable!("it was open");
        };
        if !may_keep {
            return Some(Job::Trial(trial));
        }
        let (entry, open) = (applier.pop()?, trial.open.take()?);
        assert_eq!((entry.term, entry.index), (trial.term, trial.index));
        if let Some(Waiting::Requests(mut requests)) =
            in_flight.take(entry.index, entry.term, effects)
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
    pub(crate) fn cancel(&mut self, effects: &mut Effects) {
        if let Stage::Ready(request, _) = std::mem::take(&mut self.stage) {
            refuse(vec![request], Refusal::NotLeader { leader: None }, effects);
        }
    }
}

/// Whether an entry that is proposed now gets the index and the term that the trial has assumed.
fn is_next(raft: &RaftNode, trial: &Trial) -> bool {
    raft.is_leader() && (raft.term(), raft.last_index() + 1) == (trial.term, trial.index)
}
