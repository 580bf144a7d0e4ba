//! The worker of a shard: a job takes simulated time, and runs at the end of it.

use std::time::Duration;

use base::ShardId;
use shard::Job;

use super::Process;
use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::scene::{Event, Scene};

impl Process {
    pub(super) fn begin_job(&mut self, shard: ShardId, job: Job, scene: &mut Scene) {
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
        self.host(shard).job = Some(job);
        let (machine, process) = (self.home.machine, self.home.process);
        scene.after(
            takes,
            Event::Job {
                machine,
                process,
                shard,
            },
        );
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

    /// The job of a shard has taken its time.
    pub fn end_job(&mut self, shard: ShardId, clock: &MachineClock, scene: &mut Scene) {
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
