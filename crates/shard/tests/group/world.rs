//! Several replicas, each on the node with its own number. Their disks sync at once unless the test holds them, and the test can
//! partition their network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use base::{ClusterId, Db, Incarnation, Lineage, Moment, NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{ClusterMap, Founder, Membership};
use engine::{Reply, SHORT_BYTES};
use keyspace::{ShardState, SnapshotLoader};
use shard::{
    Commands, Config, Effects, Mark, Recovery, Refusal, Request, Response, Shard, SnapshotMeta,
    Ticket, WantedEntries,
};
use wal::{Body, Record, StoredEntry};

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(crate) const ELECTION: Duration = Duration::from_millis(500);
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// How far the clock moves at a time.
const STEP: Duration = Duration::from_millis(10);

pub(crate) struct Replica {
    pub(crate) shard: Shard,
    pub(crate) keyspace: ShardState,
    pub(crate) effects: Effects,
    /// Records that are durable.
    log: Vec<u8>,
    /// Records that are not durable yet, each batch with its mark and the time at which its sync ends.
    pending: VecDeque<(Mark, Vec<u8>, Duration)>,
    /// A read of the log, and its end.
    reading: Option<(WantedEntries, Duration)>,
    /// Whether the disk hangs, so that no record becomes durable.
    pub(crate) disk_held: bool,
    pub(crate) snapshot: (SnapshotMeta, Vec<u8>),
    /// Entries cannot be read back from the log.
    pub(crate) log_is_lost: bool,
    pub(crate) responses: Vec<Response>,
    pub(crate) changes: Vec<(Ticket, shard::ChangeOutcome)>,
    /// How far its clock is behind; a paused one stands still.
    pub(crate) paused: bool,
}

pub(crate) struct World {
    pub(crate) now: Duration,
    pub(crate) replicas: BTreeMap<u64, Replica>,
    /// Messages with their sender, receiver and time of arrival.
    wire: VecDeque<(u64, u64, Vec<u8>, Duration)>,
    pub(crate) round_trip: Duration,
    /// From, to.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// The size of all messages to each replica, including lost ones.
    pub(crate) sent_bytes: BTreeMap<u64, usize>,
    /// Of all disks.
    pub(crate) sync_time: Duration,
    pub(crate) read_time: Duration,
    seed: u64,
}

pub(crate) fn config(replica: u64) -> Config {
    Config {
        shard: ShardId(0),
        replica: ReplicaId(replica),
        node: NodeId(replica),
        heartbeat: HEARTBEAT,
        election: ELECTION,
        patience: PATIENCE,
        seed: replica * 77,
        lease: true,
    }
}

pub(crate) fn founding_map(nodes: u64) -> ClusterMap {
    let founders: Vec<Founder> = (1..=nodes)
        .map(|node| Founder {
            node: NodeId(node),
            incarnation: Incarnation(1),
            lineage: Lineage::default(),
            name: format!("n{node}"),
            address: format!("127.0.0.1:{node}"),
            redis: format!("127.0.0.1:{}", 1000 + node),
            version: "0".into(),
            formats: 1,
            zone: None,
        })
        .collect();
    ClusterMap::founding(ClusterId(9), &founders, 1, nodes as u32, 5)
}

impl World {
    /// Bootstraps a shard with that many voters.
    pub(crate) fn founded(voters: u64) -> World {
        let map = founding_map(voters);
        let members = map.membership_at_founding(ShardId(0));
        let mut world = World {
            now: Duration::from_secs(100),
            replicas: BTreeMap::new(),
            wire: VecDeque::new(),
            round_trip: Duration::ZERO,
            cut: BTreeSet::new(),
            sent_bytes: BTreeMap::new(),
            sync_time: Duration::ZERO,
            read_time: Duration::ZERO,
            seed: 0,
        };
        for member in members.members() {
            let meta = SnapshotMeta::founding(members.clone(), Some(map.clone()));
            let keyspace = bytes_of(&mut ShardState::new(5));
            world.start(member.replica.0, (meta, keyspace), Vec::new());
        }
        world
    }

    /// Bootstraps a shard, and waits until it has a leader that serves.
    pub(crate) fn led(voters: u64) -> (World, u64) {
        let mut world = World::founded(voters);
        let leader = world.elect();
        (world, leader)
    }

    /// Waits for a leader that may read.
    pub(crate) fn elect(&mut self) -> u64 {
        for _ in 0..500 {
            self.step();
            let now = self.now;
            let serves = |(_, replica): &(&u64, &Replica)| replica.shard.lease_until() > now;
            if let Some((&leader, _)) = self.replicas.iter().find(serves) {
                return leader;
            }
        }
        panic!("nobody was elected in 5 s");
    }

    fn start(&mut self, id: u64, snapshot: (SnapshotMeta, Vec<u8>), log: Vec<u8>) {
        let mut recovery = Recovery::new(config(id), &snapshot.0, load(&snapshot.1));
        let mut rest = log.as_slice();
        while !rest.is_empty() {
            let record = Record::decode(&mut rest).unwrap();
            recovery.record(&record.body).unwrap();
        }
        let (shard, keyspace) = recovery.finish(self.now).unwrap();
        self.insert(id, shard, keyspace, snapshot, log);
    }

    fn insert(
        &mut self,
        id: u64,
        shard: Shard,
        keyspace: ShardState,
        snapshot: (SnapshotMeta, Vec<u8>),
        log: Vec<u8>,
    ) {
        let replica = Replica {
            shard,
            keyspace,
            effects: Effects::default(),
            log,
            pending: VecDeque::new(),
            reading: None,
            disk_held: false,
            snapshot,
            log_is_lost: false,
            responses: Vec::new(),
            changes: Vec::new(),
            paused: false,
        };
        self.replicas.insert(id, replica);
    }

    /// Adds an empty replica.
    pub(crate) fn add_empty(&mut self, id: u64) {
        let shard = Shard::empty(config(id), self.now);
        let nothing = SnapshotMeta {
            term: 0,
            index: 0,
            membership: Membership::default(),
            map: None,
            term_starts: cluster_map::TermStarts::default(),
        };
        let keyspace = bytes_of(&mut ShardState::new(5));
        self.insert(id, shard, load(&keyspace), (nothing, keyspace), Vec::new());
    }

    /// Ends a replica; the others see its connections close.
    pub(crate) fn kill(&mut self, id: u64) -> Replica {
        let gone = self.replicas.remove(&id).unwrap();
        self.wire.retain(|(from, to, ..)| *from != id && *to != id);
        let now = self.now;
        for replica in self.replicas.values_mut() {
            replica.shard.lost(now, NodeId(id), &mut replica.effects);
        }
        gone
    }

    /// Starts it again with what its disk has kept.
    pub(crate) fn restart(&mut self, id: u64, gone: Replica) {
        self.start(id, gone.snapshot, gone.log);
    }

    /// Advances the clock by one step.
    pub(crate) fn step(&mut self) {
        self.now += STEP;
        let now = self.now;
        for replica in self.replicas.values_mut() {
            if !replica.paused {
                replica.shard.tick(now, &mut replica.effects);
            }
        }
        self.settle();
    }

    pub(crate) fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.step();
        }
    }

    /// Runs all work that needs no further time.
    pub(crate) fn settle(&mut self) {
        loop {
            let ids: Vec<u64> = self.replicas.keys().copied().collect();
            for id in ids {
                self.turn(id);
            }
            let Some((from, to, bytes, _)) = self.wire.pop_front_if(|it| it.3 <= self.now) else {
                return;
            };
            if !self.cut.contains(&(from, to))
                && let Some(replica) = self.replicas.get_mut(&to)
                && !replica.paused
            {
                replica.shard.step(self.now, NodeId(from), &bytes).unwrap();
            }
        }
    }

    fn turn(&mut self, id: u64) {
        let wall = Timestamp::from_millis(self.now.as_millis() as u64);
        let replica = self.replicas.get_mut(&id).unwrap();
        if replica.paused {
            return;
        }
        let Replica {
            shard,
            keyspace,
            effects,
            ..
        } = replica;
        loop {
            shard.advance(effects);
            if let Some(mark) = effects.mark.take() {
                let records = std::mem::take(&mut effects.records).to_vec();
                replica
                    .pending
                    .push_back((mark, records, self.now + self.sync_time));
            }
            assert!(effects.records.is_empty());
            let mut progress = false;
            if !replica.disk_held {
                while let Some((mark, mut records, _)) =
                    replica.pending.pop_front_if(|it| it.2 <= self.now)
                {
                    replica.log.append(&mut records);
                    shard.persisted(mark);
                    progress = true;
                }
            }
            if shard.has_committed() {
                shard.apply(keyspace, usize::MAX, |_| None, effects);
                progress = true;
            }
            if shard.has_reads() {
                let monotonic = self.now;
                let now = Moment { wall, monotonic };
                shard.answer_reads(now, keyspace, 1, SHORT_BYTES, effects);
                shard.confirm_reads(self.now, effects);
                shard.advance(effects);
            }
            if let Some(wanted) = shard.wanted_entries() {
                replica.reading = Some((wanted, self.now + self.read_time));
            }
            if let Some((wanted, _)) = replica.reading.take_if(|it| it.1 <= self.now) {
                let log: &[u8] = if replica.log_is_lost {
                    &[]
                } else {
                    &replica.log
                };
                shard.entries_read(read_back(log, &wanted));
                progress = true;
            }
            if !progress {
                break;
            }
        }
        replica.responses.append(&mut effects.responses);
        replica.changes.append(&mut effects.changes);
        for (to, mut bytes, tail) in effects.messages.drain(..) {
            bytes.extend_from_slice(&tail);
            *self.sent_bytes.entry(to.0).or_default() += bytes.len();
            self.wire
                .push_back((id, to.0, bytes, self.now + self.round_trip / 2));
        }
    }

    pub(crate) fn replica(&mut self, id: u64) -> &mut Replica {
        self.replicas.get_mut(&id).unwrap()
    }

    /// Hands a request to a replica and lets things settle.
    pub(crate) fn write(&mut self, id: u64, ticket: u64, call: &[&str]) {
        self.seed += 1;
        let now = Moment {
            wall: Timestamp::from_millis(self.now.as_millis() as u64),
            monotonic: self.now,
        };
        let seed = self.seed;
        let replica = self.replica(id);
        let requests = vec![request(ticket, call)];
        replica
            .shard
            .propose(now, seed, requests, |_| None, &mut replica.effects);
        self.settle();
    }

    pub(crate) fn read(&mut self, id: u64, ticket: u64, call: &[&str]) {
        let replica = self.replica(id);
        let requests = vec![request(ticket, call)];
        replica.shard.read(requests, &mut replica.effects);
        self.settle();
    }

    /// The outcome of a request, once it is known.
    pub(crate) fn outcome(
        &mut self,
        id: u64,
        ticket: u64,
    ) -> Option<Result<Vec<Reply<'static>>, Refusal>> {
        let responses = &mut self.replica(id).responses;
        let place = responses
            .iter()
            .position(|response| response.ticket == Ticket(ticket))?;
        Some(responses.remove(place).outcome)
    }

    /// Takes a snapshot of a replica as its driver does.
    pub(crate) fn make_snapshot(&mut self, id: u64) {
        let replica = self.replica(id);
        let meta = replica.shard.snapshot_meta().unwrap();
        let bytes = bytes_of(&mut replica.keyspace);
        replica.shard.note_snapshot(&meta, bytes.len() as u64);
        let (term, index) = (meta.term, meta.index);
        replica.snapshot = (meta, bytes);
        let body = Body::Snapshot { term, index };
        record(id, body).encode(&mut replica.log);
    }

    /// Takes a snapshot while the previous one is still being sent to a follower.
    pub(crate) fn make_newer_snapshot(&mut self, id: u64) {
        let before = self.replica(id).snapshot.clone();
        self.make_snapshot(id);
        self.settle();
        self.replica(id).snapshot = before;
    }

    /// Delivers the snapshot that a replica needs, if it is its leader's newest.
    pub(crate) fn fetch(&mut self, id: u64) -> bool {
        let Some(incoming) = self.replica(id).shard.incoming() else {
            return false;
        };
        let (meta, bytes) = self.replicas[&incoming.from.0].snapshot.clone();
        assert_eq!((meta.term, meta.index), (incoming.term, incoming.index));
        let now = self.now;
        let replica = self.replica(id);
        replica.snapshot = (meta.clone(), bytes.clone());
        let keyspace = Box::new(load(&bytes));
        let size = bytes.len() as u64;
        let taken = replica
            .shard
            .install(now, meta, size, keyspace, &mut replica.effects);
        self.settle();
        taken
    }

    pub(crate) fn leaders(&self) -> Vec<u64> {
        let leaders = self.replicas.iter().filter(|(_, r)| r.shard.is_leader());
        leaders.map(|(id, _)| *id).collect()
    }

    pub(crate) fn assert_equal(&mut self) {
        let mut states = BTreeSet::new();
        for replica in self.replicas.values_mut() {
            states.insert((replica.shard.applied(), bytes_of(&mut replica.keyspace)));
        }
        assert_eq!(states.len(), 1, "all replicas are equal");
    }

    pub(crate) fn isolate(&mut self, id: u64) {
        for &other in self.replicas.keys().filter(|other| **other != id) {
            self.cut.insert((id, other));
            self.cut.insert((other, id));
        }
    }
}

/// Reads entries back from the disk, as a driver does.
fn read_back(mut log: &[u8], wanted: &WantedEntries) -> Vec<StoredEntry> {
    let (mut entries, mut read) = (Vec::new(), 0);
    let mut next = wanted.first;
    while !log.is_empty() && read < wanted.bytes {
        let record = Record::decode(&mut log).unwrap();
        if let Body::Entry {
            term,
            index,
            payload,
        } = record.body
            && index == next
            && wanted.term(index) == Some(term)
        {
            next += 1;
            read += payload.len();
            let payload = payload.to_vec();
            entries.push(StoredEntry {
                term,
                index,
                payload,
            });
        }
    }
    entries
}

fn record(id: u64, body: Body<'_>) -> Record<'_> {
    Record {
        shard: ShardId(0),
        replica: ReplicaId(id),
        body,
    }
}

pub(crate) fn request(ticket: u64, call: &[&str]) -> Request {
    let args: Vec<&[u8]> = call.iter().map(|arg| arg.as_bytes()).collect();
    let command = match call[0] {
        "configure" => &engine::settings::CONFIGURE,
        _ => engine::by_name(args[0]).expect("tests use commands that exist"),
    };
    let mut commands = Commands::default();
    commands.push(command, Db::default(), &args);
    Request {
        ticket: Ticket(ticket),
        commands,
    }
}

pub(crate) fn bytes_of(keyspace: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(usize::MAX, &mut bytes) {}
    bytes
}

fn load(bytes: &[u8]) -> ShardState {
    let mut loader = SnapshotLoader::new();
    loader.feed(bytes).unwrap();
    loader.finish().unwrap()
}
