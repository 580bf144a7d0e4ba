//! A large cluster without faults: half of the nodes bootstrap, the others join, and the traffic is measured once the
//! balancer rests. All invariants of an ordinary run are checked.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use base::{NodeId, Rng};
use node::ClusterState;

use super::World;
use crate::fault::Machines;
use crate::history::Outcome;
use crate::invariants::{Invariant, Violation, violated};
use crate::network::{Machine, Traffic};
use crate::op::{Op, QUEUES};
use crate::plan::{Plan, PlannedRequest, Storage};
use crate::process::Process;
use crate::scene::Event;

/// The longest that forming or rebalancing may take.
const PHASE_LIMIT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);
/// The last moves and snapshots end within this time.
const SETTLE: Duration = Duration::from_secs(4);
/// The time for which traffic is counted: without requests, with writes, and with reads.
const WINDOW_SECONDS: u32 = 3;
/// Requests of each kind, far enough apart that none are batched.
const REQUESTS: u32 = 100;
const REQUEST_GAP: Duration = Duration::from_millis(20);
const ZONES: u8 = 3;

/// What a run measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScaleReport {
    /// The number of nodes at the end.
    pub nodes: u8,
    /// The number of shards.
    pub shards: u32,
    /// From the start until the first nodes were ready and balanced.
    pub formed: Duration,
    /// From the start of the other nodes until all were.
    pub rebalanced: Duration,
    /// The replicas that were copied for that.
    pub moved: u64,
    /// What all nodes sent meanwhile.
    pub rebalancing: Traffic,
    /// What all nodes sent in [`WINDOW_SECONDS`] without requests.
    idle: Traffic,
    /// The messages that [`REQUESTS`] writes caused, and as many reads.
    writes: u64,
    reads: u64,
}

impl ScaleReport {
    /// The head of a Markdown table whose rows are displayed reports.
    pub const HEAD: &str = "| nodes | shards | formed | rebalanced | replicas moved | control traffic meanwhile | messages per SET \
        | messages per GET | idle messages/s per node | idle KB/s per node |\n| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |";

    /// Messages between nodes for one write, and for one read, sent to a random node.
    pub fn messages_per_request(&self) -> (f64, f64) {
        let each = |messages: u64| messages as f64 / f64::from(REQUESTS);
        (each(self.writes), each(self.reads))
    }

    /// The messages and bytes that an idle node sends per second.
    pub fn idle_per_node(&self) -> (u64, u64) {
        let node_seconds = u64::from(self.nodes) * u64::from(WINDOW_SECONDS);
        let messages = self.idle.periodic + self.idle.data;
        (messages / node_seconds, self.idle.bytes / node_seconds)
    }
}

impl fmt::Display for ScaleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (write, read) = self.messages_per_request();
        let (messages, bytes) = self.idle_per_node();
        write!(
            f,
            "| {} | {} | {:.1} s | {:.1} s | {} | {:.1} MB | {write:.1} | {read:.1} | {messages} | {} |",
            self.nodes,
            self.shards,
            self.formed.as_secs_f64(),
            self.rebalanced.as_secs_f64(),
            self.moved,
            self.rebalancing.control_bytes as f64 / 1e6,
            bytes / 1000
        )
    }
}

/// Runs a cluster of at least three nodes in three zones, with three replicas per shard.
///
/// # Errors
/// It did not form or rebalance, did not rest afterwards, refused a request, or broke an invariant.
pub fn run(nodes: u8, shards: u32, seed: u64) -> Result<ScaleReport, Violation> {
    let founders = (nodes / 2).clamp(ZONES, 64);
    let mut world = World::new(plan(founders, nodes, shards, seed), None, false);
    world.settings.verify_interval = Duration::from_secs(3600);
    world.settings.down_after = Duration::from_secs(300);
    let formed = world.run_until_balanced(founders)?;
    let (allocated, sent) = (world.map_version().1, world.scene.network.traffic);
    for number in founders..nodes {
        world
            .scene
            .after(Duration::ZERO, Event::Start(Machine(number)));
    }
    let rebalanced = world.run_until_balanced(nodes)?;
    let rebalancing = world.scene.network.traffic.since(sent);
    world.run_for(SETTLE)?;
    let at_rest = world.map_version();
    let idle = world.run_for(Duration::from_secs(WINDOW_SECONDS.into()))?;
    let writes = world.run_requests(|number| Op::Set(100 + u64::from(number)))?;
    let reads = world.run_requests(|_| Op::Get)?;
    if world.map_version() != at_rest {
        violated(Invariant::Liveness, "the balancer does not rest".into())?;
    }
    if let Some(what) = world.imbalance(nodes).or_else(|| world.disagreement()) {
        violated(Invariant::Liveness, format!("at the end, {what}"))?;
    }
    world.plan.turmoil.1 = world.scene.now();
    world.scene.after(Duration::ZERO, Event::Look);
    world.run()?;
    Ok(ScaleReport {
        nodes,
        shards,
        formed,
        rebalanced,
        moved: at_rest.1 - allocated,
        rebalancing,
        idle,
        // Each node also asks shard 0 for the version of the function libraries once a second.
        writes: writes.saturating_sub(idle.data),
        reads: reads.saturating_sub(idle.data),
    })
}

pub(super) fn plan(founders: u8, machines: u8, shards: u32, seed: u64) -> Plan {
    Plan {
        founders,
        machines,
        shards,
        replicas: 3,
        zones: ZONES,
        lease: false,
        lone_follower_reads: false,
        long_reads: false,
        apply_allowance: None,
        disaster: None,
        newer: Machines(0),
        patient: Machines(0),
        disk_bytes: None,
        storage: Storage::default(),
        keys: QUEUES,
        delay: (Duration::from_micros(50), Duration::from_millis(1)),
        wall_offsets: vec![0; machines.into()],
        apart: Duration::from_secs(1),
        turmoil: (PHASE_LIMIT, 3 * PHASE_LIMIT),
        faults: Vec::new(),
        requests: Vec::new(),
        pipelines: Vec::new(),
        work: Vec::new(),
        ..Plan::of(seed)
    }
}

impl World {
    /// Returns what all nodes sent.
    pub(super) fn run_for(&mut self, time: Duration) -> Result<Traffic, Violation> {
        let (until, before) = (self.scene.now() + time, self.scene.network.traffic);
        // Time passes only with events. This one has no effect, as there is no such client.
        self.scene.after(time, Event::Client(u32::MAX));
        while let Some(event) = self.scene.queue.take(until) {
            self.events += 1;
            self.step(event);
            if let Some(violation) = self.scene.violation.take() {
                return Err(violation);
            }
        }
        Ok(self.scene.network.traffic.since(before))
    }

    pub(super) fn run_until_balanced(&mut self, nodes: u8) -> Result<Duration, Violation> {
        let start = self.scene.now();
        while let Some(what) = self.imbalance(nodes) {
            if self.scene.now() > start + PHASE_LIMIT {
                violated(
                    Invariant::Liveness,
                    format!("after {PHASE_LIMIT:?}, {what}"),
                )?;
            }
            self.run_for(POLL)?;
        }
        Ok(self.scene.now().saturating_sub(start))
    }

    /// Returns how many data messages were sent meanwhile.
    fn run_requests(&mut self, op: impl Fn(u32) -> Op) -> Result<u64, Violation> {
        let mut rng = Rng::of(self.plan.seed, 70);
        let (now, machines) = (self.scene.now(), u64::from(self.plan.machines));
        let requests = (0..REQUESTS).map(|number| PlannedRequest {
            at: now + REQUEST_GAP * number,
            client: 0,
            machine: Machine(rng.below(machines) as u8),
            key: rng.below(QUEUES.into()) as u8,
            op: op(number),
        });
        self.clients.add(requests, &mut self.scene);
        let sent = self.run_for(Duration::from_secs(WINDOW_SECONDS.into()))?;
        let mut outcomes = self.history.calls.iter().map(|call| &call.outcome);
        if !self.clients.are_done() || !outcomes.all(|it| matches!(it, Outcome::Answered(..))) {
            violated(Invariant::Liveness, "a request was not answered".into())?;
        }
        Ok(sent.data)
    }

    /// The epoch and the next replica id of the newest map.
    fn map_version(&self) -> (u64, u64) {
        let maps = self
            .sites
            .iter()
            .filter_map(|site| site.process.as_ref()?.map());
        maps.map(|map| (map.epoch, map.next_replica))
            .max()
            .unwrap_or_default()
    }

    /// Names a node that lacks the newest map with all nodes, or does not report a healthy cluster.
    fn disagreement(&self) -> Option<String> {
        let newest = self
            .newest_map()
            .filter(|map| map.nodes.len() == self.sites.len());
        let agrees = |it: &Process| it.map() == newest && it.cluster_state() == ClusterState::Ok;
        let mut sites = self.sites.iter();
        let site = sites.find(|site| !site.process.as_ref().is_some_and(agrees))?;
        let machine = site.machine.0;
        Some(format!("m{machine} has an old map or is not healthy"))
    }

    /// Why that many nodes are not balanced: each shard with a voter in each zone, the replicas even within each zone, and the
    /// leaders even over all nodes.
    fn imbalance(&self, nodes: u8) -> Option<String> {
        let mut zones: BTreeMap<NodeId, u8> = BTreeMap::new();
        let mut counts: BTreeMap<u8, Vec<usize>> = BTreeMap::new();
        let (mut led, mut memberships) = (Vec::new(), Vec::new());
        for site in &self.sites[..nodes.into()] {
            let Some(process) = site.process.as_ref().filter(|process| process.is_ready()) else {
                return Some(format!("m{} is not ready", site.machine.0));
            };
            let zone = site.machine.0 % ZONES;
            zones.insert(process.identity().node, zone);
            counts
                .entry(zone)
                .or_default()
                .push(process.replicas().count());
            let leaders = process
                .replicas()
                .filter(|(replica, _)| replica.is_leader());
            let before = memberships.len();
            memberships.extend(leaders.map(|(replica, _)| replica.membership()));
            led.push(memberships.len() - before);
        }
        let is_spread = |membership: &&cluster_map::Membership| {
            let in_zone = |zone| {
                membership
                    .voters()
                    .any(|it| zones.get(&it.node) == Some(&zone))
            };
            membership.members().len() == usize::from(ZONES) && (0..ZONES).all(in_zone)
        };
        let spread = memberships.into_iter().filter(is_spread).count();
        let shards = self.plan.shards as usize;
        let is_even = |counts: &Vec<usize>| {
            let least = counts.iter().min().unwrap_or(&0);
            counts.iter().all(|count| *count <= least + 1)
        };
        let is_whole =
            |counts: &Vec<usize>| is_even(counts) && counts.iter().sum::<usize>() == shards;
        let is_balanced = spread == shards && counts.values().all(is_whole) && is_whole(&led);
        (!is_balanced).then(|| {
            format!(
                "{spread} shards span the zones; replicas by zone: {counts:?}; leaders: {led:?}"
            )
        })
    }
}
