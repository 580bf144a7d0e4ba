//! Counts the round trips of a pipeline, on a cluster without faults whose links are far slower than all else.

use std::time::Duration;

use base::ShardId;
use commands::Reply;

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
        let plan = Plan {
            delay: (ROUND_TRIP / 2, ROUND_TRIP / 2),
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
        let (caller, start) = (Caller::Pipeline(0), world.scene.now());
        world.scene.pipelines = vec![Record::default()];
        if let Some(process) = &mut world.sites[machine.index()].process {
            process.front.connect(caller);
            process.front.receive(caller, commands);
        }
        world.at(machine, Event::Readable(machine));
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
