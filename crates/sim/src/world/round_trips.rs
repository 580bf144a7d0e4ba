//! Counts the round trips of a pipeline, on a cluster without faults whose links are far slower than all else.

use std::time::Duration;

use base::ShardId;
use engine::Reply;

use super::{World, scale};
use crate::invariants::{Invariant, Violation, violated};
use crate::network::Machine;
use crate::op::Words;
use crate::pipeline::Record;
use crate::plan::Plan;
use crate::process::Caller;
use crate::scene::Event;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const ROUND_TRIPS_MAX: u32 = 2000;

/// A balanced cluster with three replicas per shard.
pub struct Cluster(World);

impl Cluster {
    /// # Errors
    /// It did not form.
    pub fn new(nodes: u8, shards: u32) -> Result<Cluster, Violation> {
        Cluster::with_round_trip(nodes, shards, ROUND_TRIP)
    }

    /// A cluster whose round trips take another time. [`Cluster::send`] and [`Cluster::repeat`] still count in units of 40 ms.
    ///
    /// # Errors
    /// It did not form.
    pub fn with_round_trip(nodes: u8, shards: u32, time: Duration) -> Result<Cluster, Violation> {
        let plan = Plan {
            delay: (time / 2, time / 2),
            slice_steps: None,
            ..scale::plan(nodes, nodes, shards, 1)
        };
        let mut world = World::new(plan, None, false);
        world.settings.verify_interval = Duration::from_hours(24);
        // Otherwise workers take random times.
        world.settings.demands_progress = true;
        world.run_until_balanced(nodes)?;
        world.run_for(Duration::from_secs(4))?;
        Ok(Cluster(world))
    }

    /// The machines that lead shard 0, or those that do not.
    pub fn machines(&self, lead: bool) -> Vec<Machine> {
        let sites = self.0.sites.iter().filter(|site| {
            let shard = site.process.as_ref().and_then(|it| it.shard(ShardId(0)));
            shard.is_some_and(|(turn, _)| turn.leads()) == lead
        });
        sites.map(|site| site.machine).collect()
    }

    /// Cuts a machine off for good, and pauses it together with its clocks for that time.
    pub fn freeze(&mut self, machine: Machine, lasts: Duration) {
        let (now, world) = (self.0.scene.now(), &mut self.0);
        for other in world.sites.iter().map(|site| site.machine) {
            if other != machine {
                world.scene.network.block(machine, other);
                world.scene.network.block(other, machine);
            }
        }
        world.pause(machine, lasts);
        world.change_clock(machine, |clock| clock.stop(now, lasts));
    }

    /// Has each client repeat its command for so many round trips, with a pause of so many after each reply. Returns the round trips
    /// of each client's calls; the last may be unanswered.
    ///
    /// # Errors
    /// A call failed, or broke an invariant.
    pub fn repeat(
        &mut self,
        clients: &[(Machine, Words, u32)],
        round_trips: u32,
    ) -> Result<Vec<Vec<u32>>, Violation> {
        let world = &mut self.0;
        world.scene.pipelines = clients.iter().map(|_| Record::default()).collect();
        let (mut counts, mut due) = (vec![Vec::new(); clients.len()], vec![0; clients.len()]);
        for now in 0..round_trips {
            for (number, (machine, command, pause)) in clients.iter().enumerate() {
                if let Some((_, reply)) = world.scene.pipelines[number].replies.pop() {
                    if reply.is_error() {
                        violated(Invariant::Liveness, format!("a call got {reply:?}"))?;
                    }
                    due[number] = now + pause;
                }
                if now == due[number] {
                    submit(world, *machine, number, std::slice::from_ref(command));
                    counts[number].push(0);
                } else if let Some(count) = counts[number].last_mut() {
                    *count += u32::from(now > due[number]);
                }
            }
            world.run_for(ROUND_TRIP)?;
        }
        Ok(counts)
    }

    /// Blocks the workers, sends one pipeline of `pushes` to machine 0, and has each worker repeat its pop until all jobs are taken.
    /// Returns the log entries that the replicas have applied meanwhile.
    ///
    /// # Errors
    /// A pop failed, jobs were left after a minute, or an invariant broke.
    pub fn run_jobs(
        &mut self,
        pushes: &[Words],
        workers: &[(Machine, Words)],
    ) -> Result<u64, Violation> {
        let world = &mut self.0;
        let entries = |world: &World| -> u64 {
            let processes = world.sites.iter().filter_map(|site| site.process.as_ref());
            let replicas = processes.flat_map(|process| process.replicas());
            replicas.map(|(shard, _)| shard.applied()).sum()
        };
        world.scene.pipelines = (0..=workers.len()).map(|_| Record::default()).collect();
        for (number, (machine, pop)) in workers.iter().enumerate() {
            submit(world, *machine, number, std::slice::from_ref(pop));
        }
        world.run_for(Duration::from_secs(1))?;
        let (before, start, mut left) = (entries(world), world.scene.now(), pushes.len());
        submit(world, Machine(0), workers.len(), pushes);
        while left > 0 {
            world.run_for(Duration::from_micros(500))?;
            for (number, (machine, pop)) in workers.iter().enumerate() {
                if let Some((_, reply)) = world.scene.pipelines[number].replies.pop() {
                    if reply.is_error() {
                        violated(Invariant::Liveness, format!("a pop got {reply:?}"))?;
                    }
                    left -= 1;
                    submit(world, *machine, number, std::slice::from_ref(pop));
                }
            }
            if world.scene.now() > start + Duration::from_mins(1) {
                violated(Invariant::Liveness, format!("{left} jobs are left"))?;
            }
        }
        Ok(entries(world) - before)
    }

    /// Sends the commands at once. Returns the whole round trips until the last reply, and the replies.
    ///
    /// # Errors
    /// They got none, or broke an invariant.
    pub fn send(
        &mut self,
        machine: Machine,
        commands: &[Words],
    ) -> Result<(u32, Vec<Reply<'static>>), Violation> {
        let world = &mut self.0;
        let start = world.scene.now();
        world.scene.pipelines = vec![Record::default()];
        submit(world, machine, 0, commands);
        while world.scene.pipelines[0].replies.is_empty() {
            if world.scene.now() > start + ROUND_TRIPS_MAX * ROUND_TRIP {
                violated(Invariant::Liveness, "a pipeline was not answered".into())?;
            }
            world.run_for(ROUND_TRIP)?;
        }
        let (times, replies): (Vec<_>, _) = world.scene.pipelines[0].replies.drain(..).unzip();
        Ok((
            times[0].saturating_sub(start).div_duration_f64(ROUND_TRIP) as u32,
            replies,
        ))
    }
}

fn submit(world: &mut World, machine: Machine, client: usize, commands: &[Words]) {
    if let Some(process) = &mut world.sites[machine.index()].process {
        process.front.connect(Caller::Pipeline(client));
        process.front.receive(Caller::Pipeline(client), commands);
    }
    world.at(machine, Event::Readable(machine));
}
