//! A test cluster: a few nodes, each with the turn of one shard, on a network that the test controls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use base::{Db, Moment, NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{Member, Membership, Role};
use engine::Reply;
use keyspace::{Classes, ShardState};
use shard::{Commands, Config, Priority, Recovery, Refusal, Request, SnapshotMeta, Ticket};
use wal::WalError;

use crate::wire::{Envelope, Item, Outcome, WaitUpdate, items};
use crate::{
    Environment, FromPeer, Inputs, Interest, LogNumber, Order, Outputs, SharedInterest, Turn,
    TurnConfig,
};

pub(super) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(super) const ELECTION: Duration = Duration::from_millis(500);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const SHARD: ShardId = ShardId(0);

/// The nodes are numbered from 0.
pub(super) type At = usize;

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) nodes: Vec<Node>,
    /// Payloads in flight, oldest first.
    pub(super) mail: VecDeque<(At, Envelope)>,
    /// Payloads from the first node to the second are silently dropped.
    pub(super) swallowed: BTreeSet<(At, At)>,
    /// Pairs of nodes without a connection.
    pub(super) disconnected: BTreeSet<(At, At)>,
    /// How many outcomes of forwards were sent, from the first to the second.
    pub(super) told: BTreeMap<(At, At), usize>,
    last_ticket: u64,
}

pub(super) struct Node {
    pub(super) turn: Turn,
    pub(super) inputs: Inputs,
    pub(super) out: Outputs,
    /// The last [`Outputs::entries`].
    pub(super) entries: Option<shard::WantedEntries>,
    pub(super) env: FakeOutside,
    /// The outcomes of local requests, each of which is answered once.
    pub(super) answers: BTreeMap<u64, Outcome>,
}

pub(super) struct FakeOutside {
    now: Duration,
    /// How far its wall clock is ahead of those of others.
    pub(super) ahead: Duration,
    pub(super) drawn: u64,
    pub(super) clock_reads: u32,
    pub(super) keyspace: ShardState,
    appended: u64,
    durable: u64,
    /// The log does not get durable by itself.
    pub(super) is_held: bool,
    pub(super) has_no_space: bool,
    /// Appends fail for lack of space, although the disk does not count as full.
    pub(super) refuses_appends: bool,
    /// The disk is full, except for this many bytes of the log.
    pub(super) room: Option<usize>,
    /// The lowest priority that may use them.
    pub(super) lowest_priority: Priority,
    pub(super) is_congested: bool,
    pub(super) is_keyspace_wanted: bool,
    pub(super) waiting_elsewhere: usize,
    pub(super) failures: u32,
    pub(super) records: Vec<u8>,
    pub(super) interest: SharedInterest,
}

impl FakeOutside {
    /// Makes all appended records durable.
    pub(super) fn sync(&mut self) {
        self.durable = self.appended;
    }

    pub(super) fn keyspace(&self) -> &ShardState {
        &self.keyspace
    }
}

impl Environment for FakeOutside {
    fn now(&mut self) -> Moment {
        self.clock_reads += 1;
        let wall = self.now + self.ahead;
        let wall = Timestamp::from_millis(1_000_000 + wall.as_millis() as u64);
        Moment {
            wall,
            monotonic: self.now,
        }
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn append(&mut self, records: &mut wal::Records) -> Result<(LogNumber, bool), WalError> {
        if self.has_no_space || self.refuses_appends {
            return Err(WalError::NoSpace {
                path: "log".into(),
                bytes: 1,
                source: std::io::Error::from(std::io::ErrorKind::StorageFull),
            });
        }
        self.records.extend(std::mem::take(records).to_vec());
        self.appended += 1;
        Ok((LogNumber(self.appended), false))
    }

    fn request_sync(&mut self) -> LogNumber {
        LogNumber(self.appended)
    }

    fn durable(&self) -> LogNumber {
        LogNumber(self.durable)
    }

    fn has_space(&self, bytes: usize, priority: Priority) -> bool {
        let kept = match priority {
            Priority::Data => crate::LogLimits::default().freeing_bytes as usize,
            Priority::Freeing | Priority::Recovery => 0,
        };
        let fits = |room| priority >= self.lowest_priority && bytes + kept <= room;
        !self.has_no_space && self.room.is_none_or(fits)
    }

    fn is_full(&self) -> bool {
        self.has_no_space || self.room.is_some()
    }

    fn waiting_elsewhere(&self) -> usize {
        self.waiting_elsewhere
    }

    fn is_congested(&self) -> bool {
        self.is_congested
    }

    fn is_keyspace_wanted(&self) -> bool {
        self.is_keyspace_wanted
    }

    fn interest(&self) -> Interest {
        self.interest.get()
    }

    fn fail(&mut self, _: &WalError) {
        self.failures += 1;
    }

    fn write_keyspace<R>(&mut self, work: impl FnOnce(&mut ShardState) -> R) -> R {
        work(&mut self.keyspace)
    }

    fn read_keyspace<R>(&mut self, work: impl FnOnce(&ShardState) -> R) -> R {
        work(&self.keyspace)
    }
}

pub(super) fn node_id(at: At) -> NodeId {
    NodeId(100 + at as u64)
}

fn at(node: NodeId) -> At {
    (node.0 - 100) as usize
}

pub(super) fn replica_id(at: At) -> ReplicaId {
    ReplicaId(1 + at as u64)
}

pub(super) fn turn_config(node: At) -> TurnConfig {
    TurnConfig {
        slice_steps: engine::watch::SLICE_STEPS,
        task_backlog: keyspace::indexes::TASK_BACKLOG,
        shard: SHARD,
        node: node_id(node),
        request_timeout: REQUEST_TIMEOUT,
        short_read_bytes: engine::SHORT_BYTES,
        apply_allowance: usize::MAX,
        heartbeat: HEARTBEAT,
        election: ELECTION,
        lease: true,
        hash_seed: 7,
        format: base::Format::LATEST,
        forward_limit_bytes: 10_000,
        catch_up_bytes: 1 << 20,
    }
}

/// The commands of one request.
pub(super) fn commands_of(calls: &[&[&str]]) -> Commands {
    let mut commands = Commands::default();
    for call in calls {
        let args: Vec<&[u8]> = call.iter().map(|arg| arg.as_bytes()).collect();
        let command = engine::by_name(args[0]).unwrap();
        commands.push(command, Db::default(), &args);
    }
    commands
}

impl World {
    /// Creates the nodes, of which the first `voters` have a voter each.
    pub(super) fn new(nodes: usize, voters: usize) -> World {
        World::in_format(base::Format::LATEST, nodes, voters)
    }

    pub(super) fn in_format(format: base::Format, nodes: usize, voters: usize) -> World {
        let members = (0..voters).map(|at| Member {
            replica: replica_id(at),
            node: node_id(at),
            role: Role::Voter,
        });
        let membership = Membership::new(members);
        let meta = SnapshotMeta::founding(membership, None);
        let nodes = (0..nodes).map(|at| {
            let mut turn = Turn::new(TurnConfig {
                format,
                ..turn_config(at)
            });
            let mut keyspace = ShardState::new(7);
            if at < voters {
                let config = Config {
                    shard: SHARD,
                    replica: replica_id(at),
                    node: node_id(at),
                    heartbeat: HEARTBEAT,
                    election: ELECTION,
                    patience: REQUEST_TIMEOUT,
                    seed: 11 * at as u64,
                    lease: true,
                };
                let recovery = Recovery::new(config, &meta, keyspace);
                let (shard, recovered) = recovery.finish(Duration::ZERO).unwrap();
                turn.set_replica(shard);
                keyspace = recovered;
            }
            Node {
                turn,
                inputs: Inputs::default(),
                out: Outputs::default(),
                entries: None,
                env: FakeOutside {
                    now: Duration::ZERO,
                    ahead: Duration::ZERO,
                    drawn: 1000 * at as u64,
                    clock_reads: 0,
                    keyspace,
                    appended: 0,
                    durable: 0,
                    is_held: false,
                    has_no_space: false,
                    refuses_appends: false,
                    room: None,
                    lowest_priority: Priority::Data,
                    waiting_elsewhere: 0,
                    is_congested: false,
                    is_keyspace_wanted: false,
                    failures: 0,
                    records: Vec::new(),
                    interest: SharedInterest::default(),
                },
                answers: BTreeMap::new(),
            }
        });
        World {
            now: Duration::ZERO,
            nodes: nodes.collect(),
            mail: VecDeque::new(),
            swallowed: BTreeSet::new(),
            disconnected: BTreeSet::new(),
            told: BTreeMap::new(),
            last_ticket: 0,
        }
    }

    /// Creates the nodes, and elects a leader that all of them know.
    pub(super) fn led(nodes: usize, voters: usize) -> (World, At) {
        let mut world = World::new(nodes, voters);
        let leader = world.elect();
        let placed: Vec<NodeId> = (0..voters).map(node_id).collect();
        for at in 0..nodes {
            world.order(at, Order::Placed(placed.clone()));
            world.order(
                at,
                Order::Hint {
                    leader: Some(node_id(leader)),
                },
            );
        }
        world.settle();
        (world, leader)
    }

    /// Lets time pass until there is a leader that the voters know of.
    pub(super) fn elect(&mut self) -> At {
        self.until("a leader that all voters know", |world| {
            let leaders = world.leaders();
            leaders.len() == 1
                && world.nodes.iter().all(|node| {
                    let known = node.turn.shard().map(|_| node.turn.leader());
                    known.is_none_or(|known| known == Some(node_id(leaders[0])))
                })
        });
        self.leaders()[0]
    }

    pub(super) fn leaders(&self) -> Vec<At> {
        let all = 0..self.nodes.len();
        all.filter(|at| self.nodes[*at].turn.leads()).collect()
    }

    /// A node whose voter does not lead.
    pub(super) fn follower(&self) -> At {
        let mut all = self.nodes.iter();
        all.position(|node| node.turn.shard().is_some() && !node.turn.leads())
            .unwrap()
    }

    /// Submits a request on that node, and returns its ticket.
    pub(super) fn ask(&mut self, at: At, calls: &[&[&str]]) -> u64 {
        self.submit(at, commands_of(calls))
    }

    pub(super) fn submit(&mut self, at: At, commands: Commands) -> u64 {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.nodes[at].inputs.requests.push(Request {
            ticket: Ticket(ticket),
            commands,
        });
        ticket
    }

    pub(super) fn want_notices(&mut self, at: At, classes: Classes) {
        self.nodes[at].env.keyspace.events.want(classes);
    }

    pub(super) fn order(&mut self, at: At, order: Order) {
        self.nodes[at].inputs.orders.push(order);
    }

    pub(super) fn answer(&self, ticket: u64) -> Option<&Outcome> {
        self.nodes.iter().find_map(|node| node.answers.get(&ticket))
    }

    #[track_caller]
    pub(super) fn replies(&self, ticket: u64) -> &[Reply<'static>] {
        match self.answer(ticket) {
            Some(Ok(replies)) => replies,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn refusal(&self, ticket: u64) -> Refusal {
        match self.answer(ticket) {
            Some(Err(refusal)) => *refusal,
            other => panic!("{other:?}"),
        }
    }

    /// The number stored under that key on a node.
    pub(super) fn number(&self, at: At, key: &str) -> u64 {
        let keyspace = &self.nodes[at].env.keyspace;
        let entry = keyspace.get(Db::default(), key.as_bytes(), keyspace.stamp());
        entry.map_or(0, |entry| {
            std::str::from_utf8(entry.string().expect("all values are strings"))
                .unwrap()
                .parse()
                .unwrap()
        })
    }

    /// Runs one turn of a node. Returns whether it wants another.
    pub(super) fn turn(&mut self, from: At) -> bool {
        let node = &mut self.nodes[from];
        node.env.now = self.now;
        let more = node
            .turn
            .run(&mut node.inputs, &mut node.env, &mut node.out);
        for response in node.out.responses.drain(..) {
            if let Err(refusal) = response.outcome {
                assert_eq!(response.commands.is_empty(), refusal != Refusal::DiskFull);
            }
            let former = node.answers.insert(response.ticket.0, response.outcome);
            assert!(former.is_none(), "a request was answered twice");
        }
        node.entries = node.out.entries.clone().or(node.entries.take());
        let envelopes: Vec<Envelope> = node.out.outbox.drain().collect();
        for mut envelope in envelopes {
            envelope.join();
            let to = at(envelope.to);
            let outcomes = items(&envelope.payload)
                .unwrap()
                .filter(|item| matches!(item, Ok(Item::Forwarded { .. })));
            *self.told.entry((from, to)).or_default() += outcomes.count();
            if self.disconnected.contains(&pair(from, to)) {
                self.nodes[from].inputs.from_peers.push(FromPeer::Unsent {
                    to: envelope.to,
                    forwards: envelope.forwards,
                });
            } else if !self.swallowed.contains(&(from, to)) {
                self.mail.push_back((from, envelope));
            }
        }
        more
    }

    /// Delivers the oldest payload.
    pub(super) fn deliver(&mut self) -> bool {
        let Some((from, envelope)) = self.mail.pop_front() else {
            return false;
        };
        let inputs = &mut self.nodes[at(envelope.to)].inputs;
        for item in items(&envelope.payload).unwrap() {
            let (shard, update) = item.unwrap().for_shard(node_id(from)).unwrap().unwrap();
            assert_eq!(shard, SHARD);
            inputs.from_peers.push(update);
        }
        true
    }

    /// Runs turns and delivers payloads until nothing changes. No time passes.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut moved = self.deliver();
            for at in 0..self.nodes.len() {
                moved |= self.turn(at);
                let env = &mut self.nodes[at].env;
                if env.durable < env.appended && !env.is_held {
                    env.durable = env.appended;
                    moved = true;
                }
                let inputs = &self.nodes[at].inputs;
                moved |= !inputs.from_peers.is_empty();
            }
            if !moved && self.mail.is_empty() {
                return;
            }
        }
        panic!("it goes on for ever");
    }

    /// Runs the jobs of a node, one after the other.
    pub(super) fn run_jobs(&mut self, at: At) {
        while let Some(job) = self.nodes[at].out.job.take() {
            let node = &mut self.nodes[at];
            node.inputs.job = Some(job.run(&mut node.env.keyspace));
            self.settle();
        }
    }

    /// Runs the fetches that a node has asked for so far, and returns their number.
    pub(super) fn run_fetches(&mut self, at: At) -> usize {
        let out = &mut self.nodes[at].out;
        let count = out.fetches.len() + out.read_fetches.len();
        (out.fetches.drain(..).chain(out.read_fetches.drain(..))).for_each(|it| it.run());
        self.settle();
        count
    }

    /// Half a heartbeat passes.
    pub(super) fn tick(&mut self) {
        self.now += HEARTBEAT / 2;
        for node in &mut self.nodes {
            node.inputs.tick = true;
        }
        self.settle();
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.tick();
        }
    }

    #[track_caller]
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        for _ in 0..1000 {
            if holds(self) {
                return;
            }
            self.tick();
        }
        panic!("in vain: {what}");
    }

    /// Drops the connection between two nodes, with all payloads in flight.
    pub(super) fn disconnect(&mut self, one: At, other: At) {
        self.disconnected.insert(pair(one, other));
        self.mail.retain(|(from, envelope)| {
            let to = at(envelope.to);
            pair(*from, to) != pair(one, other)
        });
        for (here, there) in [(one, other), (other, one)] {
            let lost = FromPeer::Lost(node_id(there));
            self.nodes[here].inputs.from_peers.push(lost);
        }
    }

    pub(super) fn connect(&mut self, one: At, other: At) {
        self.disconnected.remove(&pair(one, other));
        for (here, there) in [(one, other), (other, one)] {
            let connected = FromPeer::Greeted(node_id(there));
            self.nodes[here].inputs.from_peers.push(connected);
        }
    }

    /// Disconnects a node from all others.
    pub(super) fn isolate(&mut self, at: At) {
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            self.disconnect(at, other);
        }
    }
}

fn pair(one: At, other: At) -> (At, At) {
    (one.min(other), one.max(other))
}

impl World {
    /// Runs turns until a node's acceptance of a wake-up is in flight.
    pub(super) fn until_accepted(&mut self, from: At, to: At) {
        let is_accepted = |(sender, envelope): &(At, Envelope)| {
            let mut items = items(&envelope.payload).unwrap();
            *sender == from && envelope.to == node_id(to) && items.any(|item| {
                let update = item.unwrap().for_shard(node_id(from)).unwrap();
                let accepted = |update| matches!(update, WaitUpdate::Accepted { .. });
                matches!(update, Some((_, FromPeer::Waiting { update, .. })) if accepted(update))
            })
        };
        for _ in 0..1000 {
            if self.mail.iter().any(is_accepted) {
                return;
            }
            self.deliver();
            for at in 0..self.nodes.len() {
                self.turn(at);
                self.nodes[at].env.sync();
            }
        }
        panic!("nobody is called");
    }
}
