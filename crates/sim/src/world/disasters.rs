//! Runs the plan's [`Disaster`] on the healthy cluster that the rest of the run has left.
//!
//! One client writes its keys and a function library in numbered *rounds*. After the disaster, each key must be from a round that
//! the surviving replicas allow, the store must serve and become healthy, and the archive must continue with all its old points.

mod losses;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Rng, Timestamp};
use engine::Reply;
use keyspace::ShardState;

use super::World;
use super::health::{EQUAL_WITHIN, POINT_WITHIN};
use crate::fault::Death;
use crate::invariants::{Invariant, Violation, violated};
use crate::network::Machine;
use crate::op::Words;
use crate::pipeline::Record;
use crate::plan::Disaster;
use crate::process::{Caller, Process};
use crate::scene::Event;

const KEYS: usize = 16;
/// A command succeeds within this time, retries included.
const SERVED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

type Checked<T = ()> = Result<T, Violation>;

fn key(number: usize) -> String {
    format!("{number}-disaster")
}

/// The key's value after that round. Round 0 is before the first, and round 2 deletes some keys.
fn value(number: usize, round: u8) -> Option<Vec<u8>> {
    (round > 0 && (round != 2 || !number.is_multiple_of(4))).then(|| vec![b'0' + round])
}

fn stored(state: &ShardState, number: usize) -> Option<Vec<u8>> {
    let entry = state.get(Db::default(), key(number).as_bytes(), Timestamp::ZERO)?;
    let mut value = Vec::new();
    entry.for_each_piece(&mut |piece| value.extend_from_slice(piece));
    Some(value)
}

fn library(round: u8) -> String {
    format!("round{round}")
}

fn has_library(state: &ShardState, round: u8) -> bool {
    (state.scripts.libraries()).contains_key(library(round).as_bytes())
}

impl World {
    /// Returns the disaster that has happened, if any.
    pub(super) fn run_disaster(&mut self, disaster: Disaster) -> Checked<Option<Disaster>> {
        let reverts = matches!(
            disaster,
            Disaster::RevertedDisks | Disaster::OriginalsReturn
        );
        if self.newest_map().is_none() || !reverts && self.replicated_shards(disaster).is_empty() {
            return Ok(None);
        }
        self.scene.note(|| format!("DISASTER {disaster:?}"));
        (self.scene.is_in_disaster, self.plan.disk_bytes) = (true, None);
        self.sites.iter().for_each(|site| site.disk.set_size(None));
        self.scene.store.pin_points(&self.scene.witness)?;
        let rng = &mut Rng::of(self.plan.seed, 172);
        self.write_round(self.any_machine(rng), 1)?;
        self.await_equal_replicas()?;
        let happened = match reverts {
            true => Some(self.revert_disks(disaster, rng)?),
            false => self.lose_machines(disaster, rng)?,
        };
        self.write_round(self.any_machine(rng), 4)?;
        self.check_keys(rng, |_| 4..=4)?;
        self.await_point(4)?;
        Ok(happened)
    }

    fn revert_disks(&mut self, disaster: Disaster, rng: &mut Rng) -> Checked<Disaster> {
        self.await_point(1)?;
        self.restart_all(rng);
        let mut others = Vec::from_iter(self.sites.iter().map(|it| Arc::new(it.disk.duplicate())));
        for round in 2..=2 + u8::from(disaster == Disaster::OriginalsReturn) {
            self.await_equal_replicas()?;
            self.write_round(self.any_machine(rng), round)?;
            self.await_point(round)?;
            self.restart_all(rng);
            self.scene.note(|| "all disks are exchanged".into());
            for (site, other) in self.sites.iter_mut().zip(&mut others) {
                std::mem::swap(&mut site.disk, other);
            }
            self.scene.witness.begin_timeline();
            self.await_equal_replicas()?;
            self.check_keys(rng, |_| round - 1..=round - 1)?;
            self.check_library(round - 1)?;
        }
        Ok(disaster)
    }

    /// Ends all processes. They start again once time passes.
    fn restart_all(&mut self, rng: &mut Rng) {
        for machine in (0..self.plan.machines).map(Machine) {
            self.kill(
                machine,
                *rng.pick(&[Death::Stop, Death::Kill]),
                rng.millis(100, 300),
            );
        }
    }

    fn any_machine(&self, rng: &mut Rng) -> Machine {
        let serving = self.sites.iter().filter(|it| it.is_serving());
        rng.pick(&Vec::from_iter(serving)).machine
    }

    /// Lets time pass until `problem` finds none.
    fn await_within(
        &mut self,
        limit: Duration,
        mut problem: impl FnMut(&mut World) -> Checked<Option<String>>,
    ) -> Checked {
        let deadline = self.scene.now() + limit;
        while let Some(what) = problem(self)? {
            if self.scene.now() >= deadline {
                return violated(
                    Invariant::Liveness,
                    format!("in a disaster, after {limit:?} {what}"),
                );
            }
            self.run_for(POLL)?;
        }
        Ok(())
    }

    fn await_equal_replicas(&mut self) -> Checked {
        self.await_within(EQUAL_WITHIN, |world| Ok(world.differs()))
    }

    /// Repeats a pipeline until no reply is an error. The words of a command are separated by `|`.
    fn call(&mut self, machine: Machine, commands: &[String]) -> Checked<Vec<Reply<'static>>> {
        let commands: Vec<Words> = (commands.iter())
            .map(|it| it.split('|').map(Into::into).collect())
            .collect();
        let (mut open, mut replies) = (None, Vec::new());
        self.await_within(SERVED_WITHIN, |world| {
            let records = &mut world.scene.pipelines;
            if let Some(number) = open.take_if(|it: &mut usize| !records[*it].replies.is_empty()) {
                replies = records[number].replies.drain(..).map(|it| it.1).collect();
                if !replies.iter().any(Reply::is_error) {
                    return Ok(None);
                }
            }
            if let (None, Some(process)) = (open, &mut world.sites[machine.index()].process) {
                let caller = Caller::Pipeline(*open.insert(records.len()));
                records.push(Record::default());
                process.front.connect(caller);
                process.front.receive(caller, &commands);
                world.at(machine, Event::Readable(machine));
            }
            let error = replies.iter().find(|it| it.is_error());
            Ok(Some(format!("m{} does not serve: {error:?}", machine.0)))
        })?;
        Ok(replies)
    }

    fn write_round(&mut self, machine: Machine, round: u8) -> Checked {
        self.scene
            .note(|| format!("round {round} by m{}", machine.0));
        let writes = (0..KEYS).map(|number| match value(number, round) {
            Some(_) => format!("set|{}|{round}", key(number)),
            None => format!("del|{}", key(number)),
        });
        self.call(machine, &Vec::from_iter(writes))?;
        let name = library(round);
        let load = format!(
            "function|load|replace|#!lua name={name}\nredis.register_function('{name}',function() end)"
        );
        self.call(machine, &[load]).map(drop)
    }

    /// Each key is from one of its `rounds`. `KEYS` succeeds only if the shards own all slots, and shows a key that two of them have.
    fn check_keys(
        &mut self,
        rng: &mut Rng,
        rounds: impl Fn(usize) -> RangeInclusive<u8>,
    ) -> Checked {
        let reads = (0..KEYS).map(|number| format!("get|{}", key(number)));
        let reads = Vec::from_iter(reads.chain(["keys|*-disaster".into()]));
        let mut replies = self.call(self.any_machine(rng), &reads)?;
        let listed = replies.pop();
        for (number, reply) in replies.iter().enumerate() {
            let reply_of =
                |round| value(number, round).map_or(Reply::Null, |it| Reply::Bulk(it.into()));
            if !rounds(number).any(|round| reply_of(round) == *reply) {
                let text = format!(
                    "{} is {reply:?}, and must be from rounds {:?}",
                    key(number),
                    rounds(number)
                );
                return violated(Invariant::Survival, text);
            }
        }
        let count = replies.iter().filter(|it| **it != Reply::Null).count();
        match listed {
            Some(Reply::Array(keys)) if keys.len() == count => Ok(()),
            _ => violated(
                Invariant::Ownership,
                format!("{count} keys exist, and KEYS returns {listed:?}"),
            ),
        }
    }

    /// Once all replicas are equal.
    fn check_library(&self, round: u8) -> Checked {
        let mut leaders = self
            .processes()
            .flat_map(Process::replicas)
            .filter(|it| it.0.is_leader());
        match leaders.all(|(_, state)| has_library(state, round)) {
            true => Ok(()),
            false => violated(
                Invariant::Survival,
                format!("the library of round {round} is gone"),
            ),
        }
    }

    /// The archive gets a point with that round, and keeps the earlier ones.
    fn await_point(&mut self, round: u8) -> Checked {
        if !self.plan.archive {
            return Ok(());
        }
        self.await_within(POINT_WITHIN, |world| {
            let states = &world.scene.store.newest;
            let has_key = |number| {
                states
                    .iter()
                    .filter_map(|it| stored(it, number))
                    .eq(value(number, round))
            };
            let is_there = (0..KEYS).all(has_key) && states.iter().all(|it| has_library(it, round));
            Ok((!is_there).then(|| format!("no point has round {round}")))
        })?;
        self.scene.store.check(&self.scene.witness)
    }
}
