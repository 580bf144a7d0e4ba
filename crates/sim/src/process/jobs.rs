//! The worker of a shard: a job waits for the node's [`JobGate`], takes simulated time, and runs at the end of that time. It also links
//! vectors, over a random number of turns.

use std::time::Duration;

use base::ShardId;
use keyspace::indexes::LinkTask;
use node::JobGate;
use shard::Job;

use super::Process;
use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::scene::{Event, Scene};

impl Process {
    pub(super) fn begin_job(&mut self, shard: ShardId, job: Job, scene: &mut Scene) {
        self.job_gate.enqueue(shard, scene.now());
        self.try_start_job(shard, job, scene);
    }

    /// Follows a turn, which may have started a task. Turns poll for the result, so it needs no event.
    pub(super) fn advance_linking(
        &mut self,
        shard: ShardId,
        new: Option<LinkTask>,
        scene: &mut Scene,
    ) {
        let host = self.host(shard);
        if let Some(task) =
            (host.link_task).take_if(|_| new.is_some() || scene.chance.per_mille(250))
        {
            task.run(&|| host.job.is_some());
        }
        if new.is_some() {
            host.link_task = new;
        }
    }

    /// Schedules the end of the job, or its next attempt to start.
    fn try_start_job(&mut self, shard: ShardId, job: Job, scene: &mut Scene) {
        let usage = self.process_usage(scene);
        let delay = if self.job_gate.try_start(shard, usage, scene.now()) {
            self.job_time(&job, scene)
        } else {
            scene.note(|| format!("the job of shard {} waits for memory", shard.0));
            JobGate::RETRY_INTERVAL
        };
        self.host(shard).job = Some(job);
        let (machine, process) = (self.home.machine, self.home.process);
        scene.after(
            delay,
            Event::Job {
                machine,
                process,
                shard,
            },
        );
    }

    /// Draws the duration of a job that starts now, and injects the faults that go with it.
    fn job_time(&mut self, job: &Job, scene: &mut Scene) -> Duration {
        let takes = match job {
            // A job that takes seconds would be a fault of the healthy machines.
            _ if self.settings.demands_progress || scene.is_in_disaster => {
                scene.chance.millis(1, 2)
            }
            Job::Read(_) => {
                // A read that outlasts its leader is repeated, perhaps behind another. All three must fit into a client's
                // timeout.
                let most = *scene.chance.pick(&[2, 200, 1_500]);
                // A transaction needs any number of reads, and must succeed after the faults.
                let is_quick = self.settings.has_transactions && scene.now() >= scene.faults_end;
                scene.chance.millis(1, if is_quick { 2 } else { most })
            }
            Job::Trial(_) if scene.now() < scene.faults_end && scene.chance.per_mille(300) => {
                if scene.chance.per_mille(500) {
                    self.kill_script();
                }
                (scene.chance.millis(1, 1_000)).min(scene.faults_end - scene.now())
            }
            Job::Apply(_) | Job::Trial(_) | Job::Release(_) => self.apply_time(scene),
        };
        if matches!(job, Job::Apply(_)) && scene.has(Planted::ApplyBlocksConsensus) {
            self.paused = self.paused.max(takes);
        }
        takes
    }

    /// Most applies are quick. A few take seconds while there are faults, and all do during the stall.
    fn apply_time(&self, scene: &mut Scene) -> Duration {
        let (now, stall) = (scene.now(), &self.settings.apply_stall);
        if stall.contains(&now) {
            stall.end - now
        } else if now < scene.faults_end && scene.chance.per_mille(10) {
            scene.chance.millis(1, 4_000).min(scene.faults_end - now)
        } else {
            scene
                .chance
                .between(Duration::from_micros(20), Duration::from_millis(1))
        }
    }

    /// Runs the job of a shard, whose time has passed, or tries again to start it.
    pub fn advance_job(&mut self, shard: ShardId, clock: &MachineClock, scene: &mut Scene) {
        if self.job_gate.waiting().any(|it| it == shard) {
            let job = self.host(shard).job.take().expect("the job is queued");
            self.try_start_job(shard, job, scene);
            return self.work(clock, scene);
        }
        self.job_gate.finish(shard);
        let host = self.host(shard);
        if let Some(job) = host.job.take() {
            let is_trial = matches!(job, Job::Trial(_));
            let is_killed = (host.turn.shard()).is_some_and(|it| it.watch().is_killed());
            let done = job.run(&mut host.keyspace);
            if is_trial {
                let (open, shard) = (done.is_open(), shard.0);
                scene.note(|| format!("trial of shard {shard}: open {open}, killed {is_killed}"));
            }
            host.inputs.job = Some(done);
            self.due.insert(shard);
        }
        self.work(clock, scene);
    }
}
