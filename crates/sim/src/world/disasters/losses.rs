//! The disasters in which machines die while the replicas of the others are behind.

use std::collections::BTreeSet;
use std::time::Duration;

use base::{NodeId, Rng, ShardId, Slot};
use cluster_map::{NodeState, Workload};
use keyspace::ShardState;
use node::AdminCommand;
use serde_json::Value;
use shard::Shard;

use super::{Checked, KEYS, SERVED_WITHIN, World, has_library, key, stored, value};
use crate::fault::Death;
use crate::invariants::{Invariant, violated};
use crate::network::Machine;
use crate::plan::Disaster;
use crate::world::Site;

/// From its start until `recover` reports that it is done.
const RECOVERED_WITHIN: Duration = Duration::from_secs(20);
/// The pause before the operator repeats a command.
const REPEAT: Duration = Duration::from_millis(200);

type Replica<'w> = (Machine, &'w Shard, &'w ShardState);

impl World {
    /// The shards with enough replicas for that disaster.
    pub(super) fn replicated_shards(&self, disaster: Disaster) -> Vec<ShardId> {
        let least = 2 + usize::from(disaster == Disaster::Quarantine);
        // The survivors must not be nodes that leave.
        let stays = self
            .newest_map()
            .is_some_and(|map| map.nodes.values().all(|it| it.state == NodeState::Member));
        self.shard_ids()
            .filter(|it| stays && self.members(*it).len() >= least)
            .collect()
    }

    fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.newest_map().map_or(0, |map| map.shards)).map(ShardId)
    }

    /// The running replicas that are members, both in their own view and in that of the most advanced one. That one comes first.
    fn members(&self, shard: ShardId) -> Vec<Replica<'_>> {
        let mut all = Vec::from_iter(self.processes().filter_map(|process| {
            let (turn, state) = process.shard(shard)?;
            Some((process.home.machine, turn.shard()?, state))
        }));
        all.sort_by_key(|it| std::cmp::Reverse((it.1.applied(), it.2.slots.map().epoch())));
        if let Some(&(_, newest, _)) = all.first() {
            all.retain(|(_, own, _)| {
                [newest, own]
                    .iter()
                    .all(|it| it.membership().get(own.replica()).is_some())
            });
        }
        all
    }

    fn survivors(&self, shard: ShardId, lost: &[Machine]) -> Vec<Replica<'_>> {
        let members = self.members(shard).into_iter();
        members
            .filter(|it| !lost.contains(&it.0) && !it.1.is_quarantined())
            .collect()
    }

    fn keeps_quorum(&self, shard: ShardId, lost: &[Machine]) -> bool {
        let left = self.survivors(shard, lost);
        self.members(shard).first().is_some_and(|(_, newest, _)| {
            let voters = || newest.membership().voters();
            let kept =
                voters().filter(|voter| left.iter().any(|it| it.1.replica() == voter.replica));
            2 * kept.count() > voters().count()
        })
    }

    /// Whether the loss of these machines is that disaster. `recover` needs a replica of each shard.
    fn is_disaster(&self, disaster: Disaster, lost: &[Machine]) -> bool {
        self.shard_ids()
            .all(|it| !self.survivors(it, lost).is_empty())
            && self.shard_ids().all(|it| self.keeps_quorum(it, lost))
                == (disaster == Disaster::Quarantine)
    }

    /// A shard, and the machines of a bare majority of its voters.
    fn draw_majority(&self, shards: &[ShardId], rng: &mut Rng) -> (ShardId, Vec<Machine>) {
        let shard = if rng.per_mille(500) {
            shards[0]
        } else {
            *rng.pick(shards)
        };
        let voters = self.members(shard).into_iter().filter(|it| {
            it.1.membership()
                .voters()
                .any(|voter| voter.replica == it.1.replica())
        });
        let mut voters = Vec::from_iter(voters.map(|it| it.0));
        voters.sort_by_cached_key(|_| rng.draw());
        voters.truncate(voters.len() / 2 + 1);
        (shard, voters)
    }

    /// Only a majority of one shard gets round 2, and then dies. A quarantine spares the first of them.
    pub(super) fn lose_machines(
        &mut self,
        disaster: Disaster,
        rng: &mut Rng,
    ) -> Checked<Option<Disaster>> {
        let (shards, spared) = (
            self.replicated_shards(disaster),
            usize::from(disaster == Disaster::Quarantine),
        );
        let mut draws = (0..4 * shards.len()).map(|_| self.draw_majority(&shards, rng));
        let Some((shard, majority)) = draws.find(|it| self.is_disaster(disaster, &it.1[spared..]))
        else {
            return Ok(None);
        };
        let lost = &majority[spared..];
        let resizes = disaster == Disaster::LostMajorityInResize;
        let resizes_first = resizes && rng.per_mille(500);
        if resizes_first {
            self.begin_resize(majority[0], rng)?;
        }
        self.leave_behind(shard, &majority, rng);
        self.write_round(majority[0], 2)?;
        if resizes && !resizes_first {
            self.begin_resize(majority[0], rng)?;
        } else if !resizes {
            self.run_for(rng.millis(0, 400))?;
        }
        if disaster == Disaster::Quarantine
            && rng.per_mille(300)
            && let Some(process) = &mut self.sites[majority[0].index()].process
        {
            process.make_snapshots();
            self.run_for(rng.millis(0, 1_500))?;
        }
        self.scene.deaf.clear();
        // The balancer or the resize may have moved replicas meanwhile.
        if !self.is_disaster(disaster, lost) {
            return Ok(None);
        }
        let needs_operator = disaster != Disaster::Quarantine
            || !self.outlasts_quarantine(shard, majority[0], lost, rng)?;
        let (mut oldest, mut library) = (vec![2; KEYS], 2);
        if needs_operator {
            oldest = Vec::from_iter((0..KEYS).map(|it| self.surviving_round(it, lost)));
            library = self.surviving_library(lost);
            self.scene.witness.begin_timeline();
            self.destroy(lost, rng);
            let report = self.recover(rng)?;
            // A key may vanish only if the operator learns of it.
            for number in (0..KEYS).filter(|it| !is_missing(&report, slot(*it))) {
                oldest[number] = oldest[number].max(1);
            }
        }
        self.await_equal_replicas()?;
        self.check_keys(rng, |number| oldest[number]..=2)?;
        (1..=library).try_for_each(|round| self.check_library(round))?;
        Ok(Some(disaster))
    }

    /// The replicas outside `majority` receive no more entries of that shard, nor of some others that can do without them.
    fn leave_behind(&mut self, shard: ShardId, majority: &[Machine], rng: &mut Rng) {
        let others = (0..self.plan.machines).map(Machine);
        let others = Vec::from_iter(others.filter(|it| !majority.contains(it)));
        for id in self.shard_ids() {
            if (id == shard || rng.per_mille(400)) && self.keeps_quorum(id, &others) {
                let behind =
                    Vec::from_iter(self.survivors(id, majority).iter().map(|it| (it.0, id)));
                self.scene.note(|| format!("{behind:?} fall behind"));
                self.scene.deaf.extend(behind);
            }
        }
    }

    fn begin_resize(&mut self, machine: Machine, rng: &mut Rng) -> Checked {
        let present = self.shard_ids().count() as u32;
        let command = AdminCommand::Resize {
            shards: (present + rng.below(3) as u32) % 4 + 1,
            dry_run: false,
            slot_bytes: Vec::new(),
            workload: Workload::default(),
        };
        let epoch = self.slots_epoch();
        self.command(machine, command)?;
        // Up to the first move, and a little beyond.
        let deadline = self.scene.now() + rng.millis(0, 4_000);
        while self.slots_epoch() == epoch && self.scene.now() < deadline {
            self.run_for(Duration::from_millis(2))?;
        }
        let most = *rng.pick(&[0, 30, 300]);
        self.run_for(rng.millis(0, most)).map(drop)
    }

    fn slots_epoch(&self) -> Option<u64> {
        let replicas = self.processes().flat_map(|it| it.replicas());
        replicas.map(|it| it.1.slots.map().epoch()).max()
    }

    /// The last round of a key that its owner's quorum or survivors have; 0 if they have missed the move of its slot.
    fn surviving_round(&self, number: usize, lost: &[Machine]) -> u8 {
        let owns = |it: &Replica<'_>| it.2.slots.is_for(key(number).as_bytes());
        // Between the two commits of a move, the target counts: the source may already have the second in its log.
        let owners = self
            .shard_ids()
            .filter_map(|it| self.members(it).first().copied().filter(owns));
        let owner = owners.min_by_key(|it| {
            it.2.locks
                .leaving()
                .any(|(range, _)| range.contains(slot(number)))
        });
        let shard = owner.expect("each slot has an owner").1.id();
        let survivors = self.survivors(shard, lost).into_iter().filter(owns);
        let rounds = survivors.map(|it| 1 + u8::from(stored(it.2, number) == value(number, 2)));
        (rounds.chain(self.keeps_quorum(shard, lost).then_some(2)))
            .max()
            .unwrap_or(0)
    }

    /// The last round whose library survives in any shard with slots, or in shard 0.
    fn surviving_library(&self, lost: &[Machine]) -> u8 {
        let counts = |shard: &ShardId| {
            let has_slots = |it: &Replica<'_>| it.2.slots.map().owners().contains(shard);
            shard.0 == 0 || self.members(*shard).first().is_some_and(has_slots)
        };
        let has_it = |shard| {
            self.keeps_quorum(shard, lost)
                || self
                    .survivors(shard, lost)
                    .iter()
                    .any(|it| has_library(it.2, 2))
        };
        1 + u8::from(self.shard_ids().filter(counts).any(has_it))
    }

    /// The shard must serve all its data without an operator, and then the dead machines return. Returns false if entries
    /// remain only in the quarantined replica's snapshot, which cannot be trusted.
    fn outlasts_quarantine(
        &mut self,
        shard: ShardId,
        machine: Machine,
        dead: &[Machine],
        rng: &mut Rng,
    ) -> Checked<bool> {
        self.scene.note(|| {
            format!(
                "m{} quarantines shard {}, and {dead:?} die",
                machine.0, shard.0
            )
        });
        for machine in dead {
            self.kill(*machine, Death::Kill, 2 * SERVED_WITHIN);
        }
        let site = &mut self.sites[machine.index()];
        if let Some(process) = &mut site.process {
            process.quarantine(shard, &site.clock, &mut self.scene);
        }
        let mut is_led = false;
        self.await_within(SERVED_WITHIN, |world| {
            let all = world.members(shard);
            let is_compacted = |own: &Shard| {
                all.iter()
                    .any(|it| it.1.last_index() < own.snapshot_index())
            };
            let has_given_up =
                |it: &Replica<'_>| it.0 == machine && !it.1.can_supply_log() && is_compacted(it.1);
            is_led = all
                .iter()
                .any(|it| it.1.is_leader() && it.1.applied_term() == it.1.term());
            Ok((!is_led && !all.iter().any(has_given_up))
                .then(|| format!("shard {} has no leader", shard.0)))
        })?;
        if is_led {
            self.check_keys(rng, |_| 2..=2)?;
            self.heal();
        }
        Ok(is_led)
    }

    /// Some survivors restart too.
    fn destroy(&mut self, lost: &[Machine], rng: &mut Rng) {
        self.scene.note(|| format!("{lost:?} are lost for good"));
        for machine in (0..self.plan.machines).map(Machine) {
            if lost.contains(&machine) {
                self.sites[machine.index()].is_gone = true;
                self.kill(
                    machine,
                    *rng.pick(&[Death::Kill, Death::PowerCut]),
                    Duration::ZERO,
                );
            } else if rng.per_mille(200) {
                self.kill(machine, Death::Stop, rng.millis(1, 300));
            }
        }
    }

    /// As `piccolo recover --yes`, once the survivors have noticed the loss. Returns its last answer.
    fn recover(&mut self, rng: &mut Rng) -> Checked<Value> {
        self.run_for(Duration::from_secs(3))?;
        // A sole voter that has restarted waits as long for the lost machines, and 2 s more if its election timeout is doubled.
        let is_patient = |it: &Site| !it.is_gone && self.plan.patient.has(it.machine);
        let extra = Duration::from_secs(2) * u32::from(self.sites.iter().any(is_patient));
        self.await_within(Duration::from_millis(500) + extra, |world| {
            let is_up = world.sites.iter().any(|it| it.is_serving());
            Ok((!is_up).then(|| "no survivor serves".into()))
        })?;
        let (machine, mut lost, mut plan) = (self.any_machine(rng), None, Value::Null);
        self.await_within(RECOVERED_WITHIN, |world| {
            let answer = world.command(machine, AdminCommand::Recover(lost.clone()))?;
            match &answer {
                Some(Ok(json)) => {
                    plan = serde_json::from_str(json).expect("a node encoded it");
                    if plan["done"] == true {
                        return Ok(None);
                    }
                    lost.get_or_insert_with(|| lost_nodes(&plan));
                }
                Some(Err(error)) if !error.starts_with("TRYAGAIN") => {
                    return violated(Invariant::Liveness, format!("recover fails: {error}"));
                }
                _ => {}
            }
            world.run_for(REPEAT)?;
            Ok(Some(format!("recover answers {answer:?}")))
        })?;
        Ok(plan)
    }

    /// Returns the answer, if the node has one at once.
    fn command(
        &mut self,
        machine: Machine,
        command: AdminCommand,
    ) -> Checked<Option<Result<String, String>>> {
        let site = &mut self.sites[machine.index()];
        let answer = site.process.as_mut().and_then(|process| {
            process.admin_answer = None;
            process.admin(command, &site.clock, &mut self.scene);
            process.admin_answer.take()
        });
        self.after_step(machine);
        self.scene.violation.take().map_or(Ok(answer), Err)
    }
}

fn lost_nodes(plan: &Value) -> BTreeSet<NodeId> {
    let ids = plan["lost"].as_array().into_iter().flatten();
    ids.filter_map(|it| u64::from_str_radix(it["id"].as_str()?, 16).ok().map(NodeId))
        .collect()
}

fn slot(number: usize) -> Slot {
    Slot::of_key(key(number).as_bytes())
}

fn is_missing(report: &Value, slot: Slot) -> bool {
    let lines = report["missing_slots"].as_array().into_iter().flatten();
    let lines = lines.filter_map(|it| it.as_str()?.strip_prefix("* in slots "));
    lines.flat_map(|it| it.split(' ')).any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        (first.parse().ok()..=last.parse().ok()).contains(&Some(slot.index()))
    })
}
