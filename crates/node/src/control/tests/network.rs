//! Several controls in memory: machines with disks, connections between them, messages in flight, and [`Toy`] shards.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use base::{ClusterId, Incarnation, Lineage, Moment, NodeId, ReplicaId, Rng, ShardId, Timestamp};
use cluster_map::{ClusterMap, Founder, NodeStatus};
use serde_json::Value;
use shard::Ticket;

use super::disk::Disk;
use super::machine::Machine;
use super::toy::{Toy, World};
use crate::control::{
    Action, AdminCommand, Control, ControlConfig, ControlInput, HostState, HostView, META,
    PeerInfo, ShardOrder,
};

pub(super) struct Network {
    pub(super) now: Duration,
    pub(super) machines: Vec<Machine>,
    connected: BTreeSet<(usize, usize)>,
    cut: BTreeSet<(usize, usize)>,
    pub(super) in_flight: VecDeque<(NodeId, NodeId, Vec<u8>)>,
    pub(super) toy: Option<Toy>,
    /// Half of the messages get lost.
    pub(super) lossy: bool,
    pub(super) shards: u32,
    pub(super) listens_first: Duration,
    inputs: VecDeque<(usize, ControlInput)>,
    is_performing: bool,
    chance: Rng,
    next_node: u64,
    next_ticket: u64,
    next_second: Duration,
}

pub(super) const DOWN_AFTER: Duration = Duration::from_secs(60);

struct Seen<'a> {
    machines: &'a [Machine],
    connected: &'a BTreeSet<(usize, usize)>,
}

impl<'a> Seen<'a> {
    fn of(machines: &'a [Machine], connected: &'a BTreeSet<(usize, usize)>) -> Seen<'a> {
        Seen {
            machines,
            connected,
        }
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        let mut machines = self.machines.iter();
        machines.position(|machine| machine.disk.node == node && machine.control.is_some())
    }
}

impl World for Seen<'_> {
    fn has(&self, node: NodeId, shard: ShardId, replica: ReplicaId) -> bool {
        self.index(node)
            .is_some_and(|at| self.machines[at].disk.replicas.contains(&(shard, replica)))
    }

    fn reaches(&self, one: NodeId, other: NodeId) -> bool {
        match (self.index(one), self.index(other)) {
            (Some(one), Some(other)) => one == other || self.connected.contains(&pair(one, other)),
            _ => false,
        }
    }
}

fn pair(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

pub(super) fn address(at: usize) -> String {
    format!("host-{at}:19919")
}

impl Network {
    /// Machines that are off and have empty disks. The first `founders` of them are the hosts.
    pub(super) fn new(machines: usize, founders: usize) -> Network {
        let mut network = Network {
            now: Duration::from_secs(1000),
            machines: Vec::new(),
            connected: BTreeSet::new(),
            cut: BTreeSet::new(),
            in_flight: VecDeque::new(),
            toy: None,
            lossy: false,
            shards: 1,
            listens_first: Duration::ZERO,
            inputs: VecDeque::new(),
            is_performing: false,
            chance: Rng::new(7),
            next_node: 0,
            next_ticket: 0,
            next_second: Duration::ZERO,
        };
        for at in 0..machines {
            let disk = network.empty_disk();
            let hosts = (0..founders).map(address).collect();
            network
                .machines
                .push(Machine::off(address(at), hosts, disk));
        }
        network
    }

    /// A network whose machines are all running and connected, after some time has passed.
    pub(super) fn started(machines: usize, founders: usize, shards: u32) -> Network {
        let mut network = Network::new(machines, founders);
        network.shards = shards;
        (0..machines).for_each(|at| network.start(at));
        network.run(5);
        network
    }

    fn empty_disk(&mut self) -> Disk {
        self.next_node += 1;
        // Node ids are not in the order of the machines.
        let node = NodeId(self.next_node.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        Disk {
            node,
            incarnation: 0,
            lineage: Lineage::default(),
            cluster: None,
            founding: None,
            map: None,
            replicas: BTreeSet::new(),
        }
    }

    pub(super) fn node(&self, at: usize) -> NodeId {
        self.machines[at].disk.node
    }

    pub(super) fn is_on(&self, at: usize) -> bool {
        self.machines[at].control.is_some()
    }

    pub(super) fn moment(&self) -> Moment {
        Moment {
            wall: Timestamp::from_millis(1 + self.now.as_millis() as u64),
            monotonic: self.now,
        }
    }

    pub(super) fn local(&self, at: usize) -> Founder {
        let machine = &self.machines[at];
        Founder {
            node: machine.disk.node,
            incarnation: Incarnation(machine.disk.incarnation),
            lineage: machine.disk.lineage,
            name: format!("node-{at}"),
            address: machine.address.clone(),
            redis: format!("host-{at}:6379"),
            version: "1.2.3".into(),
            formats: 4,
            zone: None,
        }
    }

    /// The node starts and is connected to all that are on.
    pub(super) fn start(&mut self, at: usize) {
        self.start_alone(at);
        (0..self.machines.len()).for_each(|other| self.connect(at, other));
    }

    pub(super) fn start_alone(&mut self, at: usize) {
        assert!(!self.is_on(at));
        let mark = self.chance.draw();
        let disk = &mut self.machines[at].disk;
        disk.incarnation += 1;
        disk.lineage = disk.lineage.next(|| mark);
        let config = ControlConfig {
            verify_interval: Duration::ZERO,
            local: self.local(at),
            hosts: self.machines[at].hosts.clone(),
            shards: self.shards,
            replicas: 3,
            down_after: DOWN_AFTER,
            election: Duration::from_millis(500),
            listens_first: self.listens_first,
            places_libraries: true,
            seed: self.node(at).0 ^ self.machines[at].disk.incarnation,
            key: cluster_map::ClusterKey { bytes: [1; 16] },
        };
        let restored = self.machines[at].disk.restored();
        let control = Control::new(config, restored, self.moment()).unwrap();
        let machine = &mut self.machines[at];
        machine.control = Some(control);
        machine.is_ready = false;
        machine.stopped = None;
        machine.forming = String::new();
        machine.hints.clear();
        self.pass_hosts(at);
        self.pass_status(at);
        self.pass_map(at);
    }

    /// Simulates a power failure.
    pub(super) fn crash(&mut self, at: usize) {
        self.machines[at].control = None;
        self.machines[at].crash_after = None;
        for other in 0..self.machines.len() {
            self.disconnect(at, other);
        }
    }

    /// Replaces the disk by an empty one, as when the data directory is moved aside.
    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at);
        self.machines[at].disk = self.empty_disk();
    }

    pub(super) fn connect(&mut self, one: usize, other: usize) {
        let is_possible = one != other
            && self.is_on(one)
            && self.is_on(other)
            && !self.cut.contains(&pair(one, other));
        if !is_possible || !self.connected.insert(pair(one, other)) {
            return;
        }
        for (at, other) in [(one, other), (other, one)] {
            let machine = &self.machines[other];
            let info = PeerInfo {
                node: machine.disk.node,
                name: format!("node-{other}"),
                address: machine.address.clone(),
                incarnation: Incarnation(machine.disk.incarnation),
                cluster: machine.disk.cluster,
            };
            self.handle(at, ControlInput::Greeted(info));
            self.pass_hosts(at);
        }
    }

    pub(super) fn disconnect(&mut self, one: usize, other: usize) {
        if self.connected.remove(&pair(one, other)) {
            for (at, other) in [(one, other), (other, one)] {
                let node = self.node(other);
                self.handle(at, ControlInput::Lost(node));
                self.pass_hosts(at);
            }
        }
    }

    /// Partitions two machines from each other until the link is restored.
    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cut.insert(pair(one, other));
        self.disconnect(one, other);
    }

    pub(super) fn mend(&mut self) {
        self.cut.clear();
        for one in 0..self.machines.len() {
            for other in 0..one {
                self.connect(one, other);
            }
        }
    }

    pub(super) fn pass_hosts(&mut self, at: usize) {
        let views = self.machines[at].hosts.iter().map(|host| {
            let there = self
                .machines
                .iter()
                .position(|machine| machine.address == *host);
            let state = match there {
                Some(there) if there == at => HostState::IsSelf,
                Some(there) if self.connected.contains(&pair(at, there)) => {
                    HostState::Greeted(self.node(there))
                }
                _ => HostState::Failed("connection refused".into()),
            };
            HostView {
                host: host.clone(),
                state,
            }
        });
        let views = views.collect();
        self.handle(at, ControlInput::Hosts(views));
    }

    /// Passes a node the status of its replicas, if it has a cluster.
    pub(super) fn pass_status(&mut self, at: usize) {
        let (Some(toy), Some(_)) = (&self.toy, self.machines[at].disk.cluster) else {
            return;
        };
        let seen = Seen::of(&self.machines, &self.connected);
        let disk = &self.machines[at].disk;
        let status = NodeStatus {
            epoch: 0,
            incarnation: Incarnation(disk.incarnation),
            disk_free_bytes: 10,
            disk_total_bytes: 20,
            memory_bytes: 5,
            memory_limit_bytes: 0,
            used_memory_bytes: 0,
            refuses_writes: false,
            set_aside: String::new(),
            tier: None,
            replicas: disk
                .replicas
                .iter()
                .map(|&(shard, replica)| toy.status(&seen, disk.node, shard, replica))
                .collect(),
        };
        self.handle(at, ControlInput::Status(status));
    }

    /// Passes the toy's map to a node that has a replica of shard 0.
    fn pass_map(&mut self, at: usize) {
        let Some(toy) = &self.toy else { return };
        let seen = Seen::of(&self.machines, &self.connected);
        let node = self.node(at);
        let follows = toy.shards[&META]
            .membership
            .of_node(node)
            .is_some_and(|member| seen.has(node, META, member.replica))
            && toy
                .leader_node(META)
                .is_some_and(|leader| seen.reaches(node, leader));
        if follows {
            let map = toy.map.clone();
            self.handle(at, ControlInput::Map(map));
        }
    }

    fn elect(&mut self) {
        if let Some(toy) = &mut self.toy {
            toy.elect(&Seen::of(&self.machines, &self.connected));
        }
    }

    /// Passes the input to the control, once the actions of all earlier inputs are performed.
    pub(super) fn handle(&mut self, at: usize, input: ControlInput) {
        self.inputs.push_back((at, input));
        if self.is_performing {
            return;
        }
        self.is_performing = true;
        while let Some((at, input)) = self.inputs.pop_front() {
            let moment = self.moment();
            let Some(control) = &mut self.machines[at].control else {
                continue;
            };
            let mut actions = Vec::new();
            control.handle(moment, input, &mut actions);
            for action in actions {
                match &mut self.machines[at].crash_after {
                    Some(0) => self.crash(at),
                    Some(left) => *left -= 1,
                    None => {}
                }
                if self.is_on(at) {
                    self.perform(at, action);
                }
            }
        }
        self.is_performing = false;
    }

    fn perform(&mut self, at: usize, action: Action) {
        let node = self.node(at);
        match action {
            Action::PersistFounding(bytes) => self.machines[at].disk.founding = Some(bytes),
            Action::Found { map } => {
                let disk = &mut self.machines[at].disk;
                disk.replicas = map
                    .shard_ids()
                    .filter_map(|shard| Some((shard, map.placed_on(shard, node)?.0)))
                    .collect();
                disk.cluster = Some(map.cluster);
                let toy = self.toy.get_or_insert_with(|| Toy::new(map.clone()));
                if toy.map.cluster != map.cluster {
                    // Every disk of the first cluster is gone, or else the invariant is broken: see `check`.
                    self.toy = Some(Toy::new(map));
                }
            }
            Action::Joined { cluster, map } => {
                assert!(map.nodes.contains_key(&node));
                self.machines[at].disk.cluster = Some(cluster);
            }
            Action::Settings(_) => {}
            Action::KeepMap(map) => self.machines[at].disk.map = Some(map),
            Action::SetCluster(cluster) => {
                for other in 0..self.machines.len() {
                    if self.connected.contains(&pair(at, other)) {
                        self.handle(other, ControlInput::PeerCluster { node, cluster });
                    }
                }
                self.pass_status(at);
                self.pass_map(at);
            }
            Action::Send { to, bytes } => self.in_flight.push_back((node, to, bytes)),
            Action::Dial { node, address } => {
                // A node's entry in the map is accurate once the node has rejoined.
                let mut machines = self.machines.iter();
                let there = machines.find(|machine| machine.disk.node == node);
                assert!(there.is_none_or(|there| there.address == address));
            }
            Action::Know { .. } | Action::Forget(_) | Action::StartShards | Action::Bar(_) => {}
            Action::KeepLineage(lineage) => self.machines[at].disk.lineage = lineage,
            Action::Forming(reason) => self.machines[at].forming = reason,
            Action::Ready => self.machines[at].is_ready = true,
            Action::State(state) => self.machines[at].states.push(state),
            Action::ProbeDisk => self.machines[at].probes += 1,
            Action::Voters(voters) => self.machines[at].voters = voters,
            Action::Shard { shard, order } => self.order(at, shard, order),
            Action::AdminReply { ticket, answer } => {
                self.machines[at].replies.insert(ticket.0, answer);
            }
            Action::Stop(why) => {
                self.crash(at);
                self.machines[at].stopped = Some(why);
            }
            Action::Log { text, .. } => self.machines[at].log.push(text),
        }
    }

    fn order(&mut self, at: usize, shard: ShardId, order: ShardOrder) {
        let node = self.node(at);
        self.elect();
        let seen = Seen::of(&self.machines, &self.connected);
        let toy = self.toy.as_mut().unwrap();
        let leads = toy.leader_node(shard) == Some(node);
        match order {
            ShardOrder::Create { replica } => {
                let is_new = self.machines[at].disk.replicas.insert((shard, replica));
                assert!(is_new);
            }
            ShardOrder::Destroy { replica } => {
                assert!(self.machines[at].disk.replicas.remove(&(shard, replica)));
            }
            ShardOrder::Hint { leader } => {
                self.machines[at].hints.insert(shard, leader);
            }
            ShardOrder::Check(_)
            | ShardOrder::Busy(_)
            | ShardOrder::Slow(..)
            | ShardOrder::KeepLeading
            | ShardOrder::Progress(..)
            | ShardOrder::Compare(..)
            | ShardOrder::Quarantine(_)
            | ShardOrder::Held(..)
            | ShardOrder::Retire
            | ShardOrder::Reinstate(_)
            | ShardOrder::Recover(_)
            | ShardOrder::Format(_)
            | ShardOrder::OldMember(_)
            | ShardOrder::Placed(_) => {}
            ShardOrder::Change { ticket, change } => {
                assert_eq!(shard, META);
                let outcome = if leads {
                    Ok(toy.change(&change))
                } else {
                    Err(shard::Refusal::NotLeader { leader: None })
                };
                for other in 0..self.machines.len() {
                    self.pass_map(other);
                }
                self.handle(at, ControlInput::ChangeDone { ticket, outcome });
            }
            order if leads => toy.order(&seen, shard, &order),
            _ => {}
        }
    }

    /// Delivers the oldest message in flight.
    pub(super) fn deliver(&mut self) {
        let Some((from, to, bytes)) = self.in_flight.pop_front() else {
            return;
        };
        if self.lossy && self.chance.draw().is_multiple_of(2) {
            return;
        }
        if let Some(at) = self.place_of(to) {
            self.handle(at, ControlInput::Message { from, bytes });
        }
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while self.now < until {
            self.step();
        }
    }

    /// A heartbeat passes, and all messages arrive.
    pub(super) fn step(&mut self) {
        self.now += Duration::from_millis(100);
        self.elect();
        if self.now >= self.next_second {
            self.next_second = self.now + Duration::from_secs(1);
            for at in 0..self.machines.len() {
                self.pass_map(at);
                self.pass_status(at);
            }
        }
        for at in 0..self.machines.len() {
            self.handle(at, ControlInput::Tick);
            self.handle(at, ControlInput::ShareEvents);
        }
        let mut delivered = 0;
        while !self.in_flight.is_empty() {
            self.deliver();
            delivered += 1;
            assert!(delivered < 10_000, "messages without end");
        }
        self.check();
    }

    /// Runs until the condition holds.
    pub(super) fn run_until(&mut self, what: &str, is_so: impl Fn(&Network) -> bool) {
        let until = self.now + Duration::from_secs(300);
        while !is_so(self) {
            assert!(self.now < until, "it never came about: {what}");
            self.step();
        }
    }

    /// Asserts that all remaining disks belong to the same cluster.
    pub(super) fn check(&self) {
        let machines = self.machines.iter();
        let clusters: BTreeSet<_> = machines
            .filter_map(|machine| machine.disk.cluster)
            .collect();
        assert!(clusters.len() <= 1, "two clusters: {clusters:?}");
    }

    fn place_of(&self, node: NodeId) -> Option<usize> {
        let mut machines = self.machines.iter();
        machines.position(|machine| machine.disk.node == node)
    }

    pub(super) fn clusters(&self) -> Vec<Option<ClusterId>> {
        self.machines
            .iter()
            .map(|machine| machine.disk.cluster)
            .collect()
    }

    pub(super) fn all_have_clusters(&self) -> bool {
        self.clusters().iter().all(Option::is_some)
    }

    pub(super) fn map(&self, at: usize) -> &ClusterMap {
        let control = self.machines[at].control.as_ref().expect("it is on");
        control.map().expect("it has a map")
    }

    /// The voters of each shard, by machine.
    pub(super) fn voters(&self, shard: u32) -> Vec<usize> {
        let toy = self.toy.as_ref().unwrap();
        let voters = toy.shards[&ShardId(shard)].membership.voters();
        let mut voters: Vec<usize> = voters
            .filter_map(|voter| self.place_of(voter.node))
            .collect();
        voters.sort_unstable();
        voters
    }

    /// The machine that leads the shard.
    pub(super) fn leader(&self, shard: u32) -> Option<usize> {
        self.place_of(self.toy.as_ref()?.leader_node(ShardId(shard))?)
    }

    /// The answer to a command, once it has come.
    pub(super) fn reply(&mut self, at: usize, ticket: u64) -> Option<Result<String, String>> {
        self.machines[at].replies.remove(&ticket)
    }

    /// The answer that an operator gets for a command.
    pub(super) fn ask(&mut self, at: usize, command: AdminCommand) -> Result<Value, String> {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        self.handle(
            at,
            ControlInput::Admin {
                ticket: Ticket(ticket),
                command,
            },
        );
        self.run_until("an answer", |network| {
            network.machines[at].replies.contains_key(&ticket)
        });
        let answer = self.machines[at].replies.remove(&ticket).unwrap();
        answer.map(|json| serde_json::from_str(&json).unwrap())
    }

    /// Repeats a command until it is done, and returns all answers.
    pub(super) fn insist(&mut self, at: usize, command: &AdminCommand) -> Vec<Value> {
        let mut answers: Vec<Value> = Vec::new();
        while answers.last().is_none_or(|last| last["done"] != true) {
            assert!(answers.len() < 100, "it is never done: {answers:?}");
            answers.push(self.ask(at, command.clone()).unwrap());
            self.run(1);
        }
        answers
    }
}
