//! Watches the steps of the commit protocol as they pass between the coordinator and its host: for crashes at a step, and for
//! planted bugs.

use std::time::Duration;

use base::{ShardId, varint};
use coordinator::{Freshness, Replicas};
use engine::cross::Outcome;
use engine::cross::commit::{Ballot, DONE, Run, Standing};
use engine::cross::mark::MARK;
use engine::cross::protocol::{HOLDING, PREPARE, ids, ids_argument};
use engine::{Handler, Meter, ReadContext, Reply, log};
use keyspace::ShardState;
use shard::{Commands, Refusal, Request, Response, Ticket};

use super::reads::Local;
use super::{Doom, Process, searching};
use crate::clock::MachineClock;
use crate::fault::{ProtocolStep, Victim};
use crate::planted::Planted;
use crate::scene::{Event, Scene};

/// The ticket of a request whose response nobody awaits.
const IGNORED: Ticket = Ticket(1 << 39);

impl Process {
    /// The coordinator submits a request. Returns whether it is to go to its shard.
    pub(super) fn on_request(
        &mut self,
        shard: ShardId,
        request: &mut Request,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> bool {
        if scene.has(Planted::SkippedSearchValidation) {
            searching::skip_validation(&mut request.commands);
        }
        if request.commands.len() != 1 {
            return true;
        }
        let (command, db, args) = request.commands.call();
        let step = ProtocolStep::of(command);
        if scene.has(Planted::NewerLibrariesOverwritten)
            && command.id == engine::libraries::GENERATION.id
        {
            request.commands = Commands::at_once(command, db, &args[..1]);
            return true;
        }
        if scene.has(Planted::ReadPastLock)
            && step.is_none()
            && let Handler::Read(read) = command.handler
        {
            let local = Local::new(self, clock, scene);
            let reply = local.read(shard, Freshness::Linearizable).map(|view| {
                let (now, random) = (view.now(), 0);
                read(
                    &view,
                    &args,
                    ReadContext::new(db, now, random, &Meter::default()),
                )
                .into_owned()
            });
            if let Some(reply) = reply {
                self.respond(forged(request.ticket, reply), scene);
                return false;
            }
        }
        if scene.has(Planted::ReadAtFormerOwner)
            && command.spec.name == "get"
            && self
                .keyspace(shard)
                .is_some_and(|it| !it.slots.is_for(args[1]))
        {
            self.respond(forged(request.ticket, Reply::Null), scene);
            return false;
        }
        if scene.has(Planted::SkippedCutValidation) && command.id == MARK.id {
            let key = (shard, args[1].to_vec());
            if let Some(mark) = self.front.marks.get(&key) {
                self.respond(forged(request.ticket, mark.clone()), scene);
                return false;
            }
            self.front.marking.insert(request.ticket.0, key);
        }
        let Some(step) = step else {
            return true;
        };
        if step == ProtocolStep::Step && scene.has(Planted::ReadAfterOwnTime) {
            // A later step runs at the shard's own time, which hides changes. Its answer names the transaction's all the same.
            let (mut rest, mut argument) = (args[1], vec![0]);
            let time = varint::take(&mut rest).expect("a step begins with its time");
            argument.extend_from_slice(rest);
            self.front.step_times.insert(request.ticket.0, time);
            request.commands = Commands::at_once(command, db, &[args[0], &argument]);
        }
        if step == ProtocolStep::Accept && scene.has(Planted::DroppedBeforeAccepted) {
            let yes = Reply::Array(vec![Reply::Integer(0)]);
            self.respond(forged(request.ticket, yes), scene);
            return false;
        }
        let is_vote = matches!(step, ProtocolStep::Prepare | ProtocolStep::BatchStage);
        if is_vote && scene.has(Planted::CommitBeforePrepared) {
            let yes = Ballot::default().outcome().reply();
            let ticket = std::mem::replace(&mut request.ticket, IGNORED);
            self.respond(forged(ticket, yes), scene);
            return true;
        }
        if !self.plant_in_recovery(step, shard, request, scene) {
            return false;
        }
        self.front.steps.insert(request.ticket.0, (step, shard));
        self.reach_step(step, shard, false, scene);
        let slow = scene.slow_step.filter(|(slow, until)| {
            slow.step == step && slow.shard.is_none_or(|it| it == shard.0) && scene.now() < *until
        });
        let Some((slow, _)) = slow else {
            return true;
        };
        let at = clock.monotonic(scene.now()) + slow.delay;
        if slow.is_answer_lost {
            let ticket = std::mem::replace(&mut request.ticket, IGNORED);
            self.front.lost_answers.push((at, ticket));
        } else {
            let (ticket, commands) = (request.ticket, std::mem::take(&mut request.commands));
            self.front
                .slow_requests
                .push((at, shard, Request { ticket, commands }));
        }
        slow.is_answer_lost
    }

    /// Passes on what a slow step has held back until now. Returns whether shards have new requests.
    pub(super) fn resume_slow_steps(&mut self, now: Duration) -> bool {
        for (_, ticket) in self.front.lost_answers.extract_if(.., |it| it.0 <= now) {
            let lost = Response {
                outcome: Err(Refusal::Uncertain),
                ..forged(ticket, Reply::Null)
            };
            (self.front.port.queues.borrow_mut().responses).insert(ticket.0, lost);
        }
        let due = Vec::from_iter(self.front.slow_requests.extract_if(.., |it| it.0 <= now));
        let has_requests = !due.is_empty();
        (due.into_iter()).for_each(|(_, shard, request)| self.inputs(shard).requests.push(request));
        has_requests
    }

    /// The broken rules of recovery that show in a request. Returns whether it is to go to its shard.
    fn plant_in_recovery(
        &mut self,
        step: ProtocolStep,
        shard: ShardId,
        request: &mut Request,
        scene: &mut Scene,
    ) -> bool {
        let (command, db, args) = request.commands.call();
        if step == ProtocolStep::Run
            && let Some((run, _)) = Run::decode(&mut { args[1] })
        {
            if scene.has(Planted::SealIgnored) {
                request.commands =
                    Commands::at_once(command, db, &[args[0], &run.encode(true, &[])]);
            } else if scene.has(Planted::DoneBeforeAllRan) {
                let done = Commands::at_once(&DONE, db, &[b"done", &ids_argument([run.id])]);
                self.front.after_answer.insert(request.ticket.0, done);
            }
        } else if step == ProtocolStep::Seal && scene.has(Planted::LateVoteAccepted) {
            let id = ids(args[1]).next().expect("a seal names its transaction");
            let locks = self.keyspace(shard).map(|state| &state.locks);
            if locks.is_some_and(|it| it.holder(id).is_none() && !it.decisions.contains_key(&id)) {
                self.respond(
                    forged(request.ticket, Standing::Absent(None).reply()),
                    scene,
                );
                return false;
            }
        }
        true
    }

    /// The coordinator is about to receive a response.
    pub(super) fn on_response(&mut self, response: &mut Response, scene: &mut Scene) {
        searching::count(response, &mut scene.witness.searches);
        let skips_wait = scene.has(Planted::ScanPastPrepared)
            || scene.has(Planted::SearchPastPrepared)
                && searching::round_of(&response.commands).is_some();
        if skips_wait
            && let Ok([Reply::Bulk(prepared), _, ..]) = response.outcome.as_deref_mut()
            && (response.commands.as_reads()).is_some_and(starts_with_holding)
        {
            prepared.to_mut().clear();
        }
        if let Some(key) = self.front.marking.remove(&response.ticket.0)
            && let Ok([mark]) = response.outcome.as_deref()
        {
            self.front.marks.insert(key, mark.clone());
        }
        let Some((step, shard)) = self.front.steps.remove(&response.ticket.0) else {
            return;
        };
        let m = self.home.machine.0;
        scene.note(|| {
            let outcome = format!("{:?}", response.outcome);
            format!("m{m} has {step:?} of shard {}: {outcome:.60}", shard.0)
        });
        if let Some(time @ 1..) = self.front.step_times.remove(&response.ticket.0)
            && let Ok([Reply::Array(progress)]) = response.outcome.as_deref_mut()
            && let Some(Reply::Bulk(head)) = progress.first_mut()
        {
            let (mut rest, mut forged) = (&head[..], Vec::new());
            varint::take(&mut rest).expect("progress begins with its time");
            varint::put(&mut forged, time);
            *head = [&forged, rest].concat().into();
        }
        if let Some(commands) = self.front.after_answer.remove(&response.ticket.0) {
            self.inputs(shard).requests.push(Request {
                ticket: IGNORED,
                commands,
            });
        }
        if scene.has(Planted::RetriedAfterForgotten)
            && let Ok([reply]) = response.outcome.as_deref_mut()
        {
            // Clients hang up before recovery drops a decision, so every decision counts as dropped.
            let generations = &mut self.front.generations;
            if let (ProtocolStep::Seal, Some(Standing::Absent(_) | Standing::Decided(_))) =
                (step, Standing::of(reply.clone()))
            {
                let id = ids(response.commands.call().2[1]).next();
                if let Some(voted) = id.and_then(|id| generations.get(&(shard, id))) {
                    *reply = Standing::Absent(Some(*voted)).reply();
                }
            } else if let (ProtocolStep::Prepare, Ok(ballot)) =
                (step, Ballot::of(Outcome::of(&PREPARE, reply.clone())))
            {
                let id = ids(response.commands.call().2[1]).next();
                generations.extend(id.map(|id| ((shard, id), ballot.generation)));
            }
        }
        if step == ProtocolStep::Accept && scene.has(Planted::AbortedAfterAccepted) {
            response.outcome = Err(Refusal::Unreachable);
        }
        self.reach_step(step, shard, true, scene);
    }

    fn reach_step(
        &mut self,
        step: ProtocolStep,
        shard: ShardId,
        answered: bool,
        scene: &mut Scene,
    ) {
        let mut crashes = scene.step_crashes.iter();
        let Some(at) = crashes.position(|crash| (crash.step, crash.answered) == (step, answered))
        else {
            return;
        };
        let crash = scene.step_crashes.remove(at);
        scene.crashed_at.insert((step, crash.victim));
        if crash.victim == Victim::Coordinator && crash.delay == Duration::ZERO {
            self.doom = Some(Doom {
                death: crash.death,
                down: Some(crash.down),
                for_ever: false,
                why: format!("at {step:?}"),
            });
        } else {
            scene.after(
                crash.delay,
                Event::StepCrash(crash, self.home.machine, shard),
            );
        }
    }
}

fn starts_with_holding(mut reads: &[u8]) -> bool {
    log::decode(&mut reads, &mut Vec::new()).is_ok_and(|(command, _)| command.id == HOLDING.id)
}

fn forged(ticket: Ticket, reply: Reply<'static>) -> Response {
    Response {
        ticket,
        outcome: Ok(vec![reply]),
        commands: Commands::default(),
    }
}

/// For planted bugs: releases all locks, and drops the staged commands.
pub(super) fn lose_locks(keyspace: &mut ShardState) {
    let ids: Vec<_> = keyspace.locks.holders().map(|holder| holder.id).collect();
    for id in ids {
        keyspace.unlock(id);
    }
}
