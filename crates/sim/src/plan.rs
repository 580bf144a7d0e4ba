//! A run before it begins: who is there, what clients will ask, what will go wrong. All of it is plain
//! data that follows from a seed, so that a run can be repeated with parts of it left out.

use std::time::Duration;

use base::{Format, Rng};
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, Machines};
use crate::network::Machine;
use crate::op::{Op, QUEUES};
use crate::pipeline::{self, Pipeline};
use crate::process::Settings;
use crate::table;
use crate::workload::{self, PlannedWork, Work};

mod calls;
mod disasters;
mod failovers;
mod faults;
pub mod file;
mod lagging;
mod memory;
mod outages;
mod queues;
mod resizes;
mod search;
mod slow;
mod storage;
mod tiering;
mod versions;

pub use disasters::Disaster;
pub use memory::MemoryLimit;
pub use storage::{Storage, SyncMode};
pub use tiering::Temperature;

/// Everything about a run that is decided beforehand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// What the rest follows from, and the chances within the run.
    pub seed: u64,
    /// How many machines found the cluster.
    pub founders: u8,
    /// How many machines there are, with those that join later.
    pub machines: u8,
    /// How many shards.
    pub shards: u32,
    /// How many voters a shard should have.
    pub replicas: u32,
    /// Machines are dealt out to this many zones in turn; 0 for none.
    #[serde(default)]
    pub zones: u8,
    /// Whether reads are served under a lease.
    pub lease: bool,
    /// Whether a paused machine's clocks stop too, as under a hypervisor. Leases are exempt, since they trust the clocks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_clocks: bool,
    /// Whether clients of the multi-key workload send a request again after the timeout that the manual recommends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resends: bool,
    /// Whether followers also serve single reads, so that the checks of single keys cover them.
    #[serde(default)]
    pub lone_follower_reads: bool,
    /// Whether every read that a shard is asked for takes long.
    pub long_reads: bool,
    /// If set, commands beyond this small cost are applied by a worker, and some of them slowly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_allowance: Option<usize>,
    /// If set, scripts that need more steps than these few run as trials, and some of those are killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice_steps: Option<u64>,
    /// Whether nodes have a continuous backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive: bool,
    /// How the run ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disaster: Option<Disaster>,
    /// Whether a majority is well at all times, so that the [faults must not show](crate::invariants::minority).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_majority: bool,
    /// The service that is demanded while the faults last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<crate::invariants::progress::Progress>,
    /// If set, clients write only to exceed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryLimit>,
    /// While the faults last, the spare memory of each node keeps changing, down to none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scarce_memory: bool,
    /// With tiering, the first machine that is [cold](Temperature).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cold_machine: Option<Machine>,
    /// Whether each node has publishers and subscribers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pubsub: bool,
    /// Whether nodes exchange and store their histories of events. Plans that must keep their timing do without.
    #[serde(default)]
    pub events: bool,
    /// Where nodes run the [next version](crate::newer).
    pub newer: Machines,
    /// If there are any, the newest format that the other nodes support.
    #[serde(default = "versions::previous_format")]
    pub older_format: u32,
    /// Whose election timeout is twice that of the others, as while a setting is being changed.
    pub patient: Machines,
    /// How large the disks of machines are, where a log could fill them.
    pub disk_bytes: Option<u64>,
    /// The fsync modes and the limits of backpressure.
    #[serde(default)]
    pub storage: Storage,
    /// How many keys clients use.
    pub keys: u8,
    /// How long the least delay of a packet is, and the most.
    pub delay: (Duration, Duration),
    /// How far the wall clock of each machine is off at the start, in milliseconds.
    pub wall_offsets: Vec<i64>,
    /// How far apart founders start, at most.
    pub apart: Duration,
    /// When faults may begin and until when the last one ends: then everything is healed.
    pub turmoil: (Duration, Duration),
    /// What goes wrong and when, in the order of time.
    #[serde(skip)]
    pub faults: Vec<(Duration, Fault)>,
    /// What clients ask for, in the order of time.
    #[serde(skip)]
    pub requests: Vec<PlannedRequest>,
    /// Clients that send more than single commands.
    #[serde(skip)]
    pub pipelines: Vec<Pipeline>,
    /// The multi-key workload, in the order of time.
    #[serde(skip)]
    pub work: Vec<PlannedWork>,
}

/// Something that a client will ask for, as soon as the time has come and its request before was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedRequest {
    /// Not before.
    pub at: Duration,
    /// Who.
    pub client: u32,
    /// Through which node.
    pub machine: Machine,
    /// Which key.
    pub key: u8,
    /// What.
    pub op: Op,
}

/// How clients of a run behave.
const CLIENTS: u64 = 5;
/// How far apart founders start where nothing disturbs them, and when they have had time to meet.
const APART: Duration = Duration::from_millis(1_500);
const SETTLED: Duration = Duration::from_secs(3);

impl Plan {
    /// The plan of that seed. One in ten has resizes, one in ten the whole command table, one in ten calls between nodes (half of
    /// them with an archive), one in twenty an outage, and one in five of the others the multi-key workload. One in five of those without
    /// the table or an outage has Pub/Sub too.
    pub fn of(seed: u64) -> Plan {
        let mut plan = match seed % 10 {
            5 if seed % 20 == 15 => return Plan::with_outage(seed),
            3 => Plan::with_resizes(seed),
            7 => Plan::with_table(seed),
            9 if seed % 20 == 19 => Plan::with_archive(seed),
            9 => Plan::with_calls(seed),
            _ => Plan::generate(seed, Rng::of(seed, 62).per_mille(200), false),
        };
        plan.pubsub = !plan.has_table() && Rng::of(seed, 150).per_mille(200);
        plan.disaster = disasters::of(&plan);
        plan
    }

    /// The plan of that seed with Pub/Sub, and with resizes instead of the whole command table.
    pub fn with_pubsub(seed: u64) -> Plan {
        let plan = Some(Plan::of(seed)).filter(|it| !it.has_table() && !it.resends);
        Plan {
            pubsub: true,
            ..plan.unwrap_or_else(|| Plan::with_resizes(seed))
        }
    }

    /// The plan of that seed with the multi-key workload.
    pub fn with_transactions(seed: u64) -> Plan {
        Plan::generate(seed, true, false)
    }

    /// The plan of that seed with the multi-key workload and resizes.
    pub fn with_resizes(seed: u64) -> Plan {
        Plan::generate(seed, true, true)
    }

    /// The plan of that seed with the workload of the whole command table. Half of them have resizes.
    pub fn with_table(seed: u64) -> Plan {
        let mut plan = Plan::generate(seed, true, Rng::of(seed, 66).per_mille(500));
        // The oracle has neither older formats nor settings.
        plan.newer = Machines(0);
        plan.faults
            .retain(|(_, fault)| !matches!(fault, Fault::Configure { .. } | Fault::Upgrade { .. }));
        (plan.requests, plan.pipelines) = (Vec::new(), Vec::new());
        plan.work = table::generate(&plan, base::Format::LATEST);
        plan
    }

    /// The plan of that seed with the multi-key workload, exports, saves, waits and broadcasts. A quarter of them have resizes.
    pub fn with_calls(seed: u64) -> Plan {
        let mut plan = Plan::generate(seed, true, Rng::of(seed, 131).per_mille(250));
        calls::add_to(&mut plan);
        plan
    }

    /// The same with a continuous backup. Half of them have resizes.
    pub fn with_archive(seed: u64) -> Plan {
        let mut plan = Plan::generate(seed, true, Rng::of(seed, 141).per_mille(500));
        calls::add_to(&mut plan);
        plan.archive = true;
        plan.disaster = disasters::of(&plan);
        plan
    }

    /// Whether it has any [`Fault::Call`].
    pub fn has_calls(&self) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|(_, fault)| matches!(fault, Fault::Call { .. }))
    }

    /// Whether it has the workload of the whole command table.
    pub fn has_table(&self) -> bool {
        let first = self.work.first();
        first.is_some_and(|planned| matches!(planned.work, Work::Table(_)))
    }

    /// Whether slots may move.
    pub fn resizes(&self) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|(_, fault)| matches!(fault, Fault::Resize { .. } | Fault::Families { .. }))
    }

    /// The oldest format that the cluster may use in this run.
    pub fn oldest_format(&self) -> Format {
        match self.newer {
            Machines(0) => Format::LATEST,
            _ => Format::from_number(self.older_format).expect("the plan names a known format"),
        }
    }

    fn generate(seed: u64, has_transactions: bool, has_resizes: bool) -> Plan {
        let mut chance = Rng::of(seed, 1);
        let founders = *chance.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let joining = *chance.pick(&[0, 0, 0, 1, 1, 2]);
        let machines = founders + joining;
        let shards = *chance.pick(match has_transactions {
            true => &[2, 2, 3, 3, 3, 4],
            false => &[1, 1, 1, 1, 2, 3],
        });
        let (shards, most_shards) = match has_resizes {
            true => (resizes::initial_shards(seed), resizes::SHARDS_MAX),
            false => (shards, shards),
        };
        let replicas = *chance.pick(&[3, 3, 3, 3, 5, 1]);
        let most = *chance.pick(&[1, 1, 5, 20]);
        let lasts = chance.millis(5_000, 25_000);
        let (apart, begins) = founding(seed);
        let long_reads = Rng::of(seed, 5).per_mille(150);
        let (newer, older_format) = (versions::newer(seed), versions::previous_format());
        let mut plan = Plan {
            seed,
            founders,
            machines,
            shards,
            replicas,
            zones: 0,
            lease: chance.per_mille(330),
            stops_clocks: Rng::of(seed, 170).per_mille(700),
            resends: false,
            lone_follower_reads: Rng::of(seed, 97).per_mille(500),
            long_reads,
            apply_allowance: apply_allowance(seed).filter(|_| !long_reads),
            slice_steps: slice_steps(seed).filter(|_| apply_allowance(seed).is_none()),
            archive: false,
            disaster: None,
            spares_majority: false,
            progress: None,
            memory: None,
            scarce_memory: false,
            cold_machine: None,
            pubsub: false,
            events: true,
            newer,
            older_format,
            patient: patient(seed),
            disk_bytes: disk_bytes(seed, most_shards),
            storage: Storage::default(),
            keys: *chance.pick(&[1, 2, 4]),
            delay: (Duration::from_micros(50), Duration::from_millis(most)),
            wall_offsets: (0..machines)
                .map(|_| chance.below(400) as i64 - 200)
                .collect(),
            apart,
            turmoil: (begins, SETTLED + lasts),
            faults: Vec::new(),
            requests: Vec::new(),
            pipelines: Vec::new(),
            work: Vec::new(),
        };
        if has_transactions {
            lagging::leave_time(&mut plan);
        }
        plan.faults = faults::of(&plan);
        storage::add_to(&mut plan);
        versions::add_upgrade(&mut plan);
        if plan.is_tight() {
            plan.keys = 1;
        }
        plan.requests = plan.requests();
        plan.pipelines = pipeline::generate(&plan);
        if has_transactions {
            plan.faults.extend(faults::at_steps(&plan));
            plan.faults.extend(faults::slow_steps(&plan));
            if has_resizes {
                plan.faults.extend(resizes::of(&plan));
                plan.faults.extend(resizes::rule_changes(&plan));
            }
            plan.faults.sort_by_key(|(at, _)| *at);
            plan.work = workload::generate(&plan);
            lagging::add_to(&mut plan);
        }
        if let Some(mut queued) = queues::of(&plan) {
            plan.requests.append(&mut queued);
            plan.requests
                .sort_by_key(|request| (request.at, request.client));
        }
        plan
    }

    /// How long after the last fault packets come that slow links had delayed, and all that was sent behind them.
    pub fn late_packets(&self) -> Duration {
        let ends = self.faults.iter().filter_map(|(at, fault)| match fault {
            Fault::SlowLink { more, lasts, .. } => Some(*at + *lasts + *more),
            _ => None,
        });
        let last = ends.max().unwrap_or_default();
        last.saturating_sub(self.turmoil.1)
    }

    /// How much longer it may take after the faults until requests are served: where the founding was disturbed, founders that did
    /// not reach each other dial again after two seconds at the latest, and one may be waited for by another.
    pub fn founded_within(&self) -> Duration {
        match self.turmoil.0.is_zero() {
            true => Duration::from_secs(5),
            false => Duration::ZERO,
        }
    }

    /// Until when clients go on after the faults.
    pub fn quiet_end(&self) -> Duration {
        self.turmoil.1 + self.founded_within() + Duration::from_secs(8)
    }

    /// Whether a machine is made to lead and then meets a fault of that kind.
    pub fn strikes_leader(&self, is_wanted: impl Fn(&Fault) -> bool) -> bool {
        faults::strikes(&self.faults, is_wanted)
    }

    /// Whether clients push to queues and wait for what comes there.
    pub fn has_queues(&self) -> bool {
        self.requests.iter().any(|request| request.key >= QUEUES)
    }

    /// Whether it is about what is over so soon that only who asks all the time sees it.
    fn is_tight(&self) -> bool {
        self.strikes_leader(|_| true)
    }

    fn requests(&self) -> Vec<PlannedRequest> {
        let mut chance = Rng::of(self.seed, 2);
        let mut requests = Vec::new();
        let is_tight = self.is_tight();
        let clients = match is_tight {
            true => CLIENTS as u32,
            false => 2 + chance.below(CLIENTS - 1) as u32,
        };
        // Those that read much find stale reads, those that write much find lost writes.
        let reads = *chance.pick(&[200, 500, 800]);
        let expiring = chance.per_mille(300);
        let mut value = 100;
        for client in 0..clients {
            let mut at = Duration::from_secs(1);
            // Some are slow: they ask a node that hangs when others have long gone on elsewhere.
            let least = match is_tight {
                true => *chance.pick(&[10_u64, 10, 20, 100]),
                false => *chance.pick(&[10, 40, 40, 150, 600]),
            };
            let machine = |chance: &mut Rng| Machine(chance.below(u64::from(self.machines)) as u8);
            // Most keep to one node.
            let home = chance.per_mille(600).then(|| machine(&mut chance));
            while at < self.quiet_end() {
                at += chance.millis(least, 8 * least);
                value += 1;
                let op = if chance.per_mille(reads) {
                    Op::Get
                } else {
                    write(&mut chance, value, expiring)
                };
                requests.push(PlannedRequest {
                    at,
                    client,
                    machine: home.unwrap_or_else(|| machine(&mut chance)),
                    key: chance.below(u64::from(self.keys)) as u8,
                    op,
                });
            }
        }
        requests.sort_by_key(|request| (request.at, request.client));
        requests
    }
}

/// How far apart founders start and when faults may begin. In one run of eight the founding itself is disturbed.
fn founding(seed: u64) -> (Duration, Duration) {
    let mut chance = Rng::of(seed, 9);
    match chance.per_mille(125) {
        true => (chance.millis(0, 8_000), Duration::ZERO),
        false => (APART, SETTLED),
    }
}

/// In one run of six. The allowances suspend entries at their start, after a command or two, or inside a script.
fn apply_allowance(seed: u64) -> Option<usize> {
    let mut rng = Rng::of(seed, 44);
    let allowance = *rng.pick(&[0, 0, 80, 200, 2_000]) + rng.below(60) as usize;
    rng.per_mille(166).then_some(allowance)
}

/// In one run of three. The slices end scripts before their first command, or after one or several.
fn slice_steps(seed: u64) -> Option<u64> {
    let mut rng = Rng::of(seed, 45);
    let steps = *rng.pick(&[1, 100, 250, 600]) + rng.below(100);
    rng.per_mille(333).then_some(steps)
}

/// In one run of ten.
fn patient(seed: u64) -> Machines {
    let mut chance = Rng::of(seed, 8);
    match chance.per_mille(100) {
        true => Machines(chance.draw() as u16),
        false => Machines(0),
    }
}

/// In one run of five disks are small: they hold a log of the usual size and the snapshots, and little more.
fn disk_bytes(seed: u64, shards: u32) -> Option<u64> {
    let mut chance = Rng::of(seed, 7);
    let is_small = chance.per_mille(200);
    let more = u64::from(shards) * (16 << 10) + chance.below(64 << 10);
    is_small.then_some(Settings::LOG_BYTES + 6 * Settings::SEGMENT_BYTES + more)
}

fn write(chance: &mut Rng, value: u64, expiring: bool) -> Op {
    let ttl = chance.below(3_000) as u32 + 50;
    match chance.below(if expiring { 14 } else { 11 }) {
        0..=3 => Op::Set(value),
        4..=6 => Op::Incr,
        7 => Op::Append(value),
        8 => Op::GetSet(value),
        9 => Op::SetNx(value),
        10 => Op::Del,
        11 | 12 => Op::SetPx(value, ttl),
        _ => Op::PExpire(ttl),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_follows_from_its_seed_and_values_are_never_shared() {
        for seed in 0..50 {
            let plan = Plan::of(seed);
            assert_eq!(plan, Plan::of(seed));
            let mut values: Vec<u64> = plan
                .requests
                .iter()
                .filter_map(|request| request.op.value())
                .collect();
            let count = values.len();
            values.sort_unstable();
            values.dedup();
            assert_eq!(values.len(), count);
            assert!(
                plan.faults
                    .iter()
                    .all(|(at, fault)| *at + fault.lasts() <= plan.turmoil.1)
            );
        }
    }
}
