//! A follower drops its state before it loads a snapshot, with its real transfer task on a disk in memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::{ReplicaId, ShardId};
use engine::Reply;
use keyspace::ShardState;
use shard::{Shard, SnapshotMeta};
use wal::testing::{Fault, MemDisk, Operation};
use wal::{Snapshots, Wal, WalError};

use super::world::{At, ELECTION, Node, REQUEST_TIMEOUT, World, commands_of, node_id, replica_id};
use crate::dispatch::Input;
use crate::dispatch::{self, Dispatched, Driver, Storage};
use crate::snapshot::{Making, Step, write_snapshot};
use crate::tiering::{self, Tiering};
use crate::transfer::{Sender, Settings, Transfers};
use crate::wire::{Envelope, Item, items};
use crate::{ControlInput, FromPeer, Order, ReplayCost, SnapshotPolicy, SnapshotStep, Snapshotter};

/// The follower's driver.
struct Host<'n> {
    node: &'n mut Node,
    inputs: Vec<Input>,
    sent: Vec<Envelope>,
}

impl Driver for Host<'_> {
    fn shards(&self) -> Vec<ShardId> {
        Vec::new()
    }
    fn deliver(&mut self, _: ShardId, _: FromPeer) {}
    fn order(&mut self, _: ShardId, order: Order) {
        self.node.inputs.orders.push(order);
    }
    fn control(&mut self, _: ControlInput) {}
    fn transfer(&mut self, input: Input) {
        self.inputs.push(input);
    }
    fn want_snapshot(&mut self, _: ShardId) {}
    fn send(&mut self, envelope: Envelope) -> bool {
        self.sent.push(envelope);
        true
    }
    fn purge_log(&mut self, _: ShardId, _: ReplicaId, _: u64) {}
}

impl Storage for Host<'_> {
    type Disk = MemDisk;

    fn between_turns<R>(
        &mut self,
        _: ShardId,
        work: impl FnOnce(Option<&Shard>, &mut ShardState) -> R,
    ) -> R {
        work(self.node.turn.shard(), &mut self.node.env.keyspace)
    }
    fn with_keyspace<R>(
        &mut self,
        _: ShardId,
        work: impl FnOnce(&mut ShardState, Duration) -> R,
    ) -> R {
        work(&mut self.node.env.keyspace, Duration::ZERO)
    }
    fn replay_cost(&self, _: ShardId) -> ReplayCost {
        unreachable!()
    }
    fn reset_replay_cost(&mut self, _: ShardId) {}
    fn append_if(
        &mut self,
        _: ShardId,
        _: Vec<u8>,
        _: impl FnOnce(&Shard) -> bool,
    ) -> Option<Result<(), WalError>> {
        unreachable!()
    }
    fn with_wal<R>(&mut self, work: impl FnOnce(&mut Wal<MemDisk>) -> R) -> R {
        let options = wal::Options {
            segment_size_bytes: 1 << 20,
        };
        let disk = Arc::new(MemDisk::new());
        let (mut wal, _) = Wal::open(
            disk,
            Path::new("log"),
            options,
            &mut |_| Ok(()),
            &mut |_| {},
        )
        .unwrap();
        wal.append([&self.node.env.records[..]]).unwrap();
        wal.sync().unwrap();
        work(&mut wal)
    }
    fn sync_log(&mut self) -> Result<(), WalError> {
        Ok(())
    }
    fn is_disk_full(&self) -> bool {
        self.node.env.has_no_space
    }
    fn fail(&mut self, failure: &WalError) {
        panic!("{failure}");
    }
}

/// `n` is 3 on the lagging follower, and 20 in the leader's snapshot. The third node still has the whole log.
struct CatchUp {
    world: World,
    leader: At,
    lagging: At,
    sender: Sender<MemDisk>,
    disk: Arc<MemDisk>,
    files: Arc<Snapshots<MemDisk>>,
    transfers: Transfers<MemDisk>,
    dispatched: Dispatched,
}

fn open(disk: &Arc<MemDisk>) -> Arc<Snapshots<MemDisk>> {
    Arc::new(Snapshots::open(Arc::clone(disk), Path::new("snapshots")).unwrap())
}

fn untiered() -> Arc<Tiering<MemDisk>> {
    Tiering::new(
        Arc::default(),
        Path::new("values"),
        tiering::Settings::default(),
    )
}

impl CatchUp {
    fn new() -> CatchUp {
        let (mut world, leader) = World::led(3, 3);
        let lagging = world.follower();
        let large = "v".repeat(100_000);
        for number in 0..20 {
            if number == 3 {
                world.pass(ELECTION);
                world.isolate(lagging);
            }
            world.ask(
                leader,
                &[
                    &["incr", "n"],
                    &[
                        "set",
                        "large",
                        &large[..if number < 10 { large.len() } else { 1 }],
                    ],
                ],
            );
            world.settle();
        }
        let (disk, sent) = (Arc::new(MemDisk::new()), open(&Arc::new(MemDisk::new())));
        let (files, node) = (open(&disk), &mut world.nodes[leader]);
        let shard = node.turn.shard().unwrap();
        let first = SnapshotMeta::founding(shard.membership().clone(), None);
        write_snapshot(
            &files,
            (shard.id(), replica_id(lagging)),
            &first,
            ShardState::new(7),
        )
        .unwrap();
        let mut making = Making::begin(shard, &mut node.env.keyspace).unwrap();
        while making.step(&mut node.env.keyspace) == Step::More {}
        making.write(&sent).unwrap();
        let (replica, (meta, bytes)) = (replica_id(leader), making.finish().unwrap());
        world.order(
            leader,
            Order::SnapshotMade {
                replica,
                meta,
                bytes,
            },
        );
        world.pass(2 * REQUEST_TIMEOUT);
        for other in (0..3).filter(|it| *it != lagging) {
            world.connect(lagging, other);
        }
        world.until("an offer", |it| it.nodes[lagging].out.fetch.is_some());
        CatchUp {
            sender: Sender::new(sent, untiered(), Settings::default()),
            transfers: Transfers::new(Arc::clone(&files), untiered(), Settings::default()),
            dispatched: Dispatched::default(),
            world,
            leader,
            lagging,
            disk,
            files,
        }
    }

    /// The follower has just dropped its state.
    fn unloaded() -> CatchUp {
        let mut it = CatchUp::new();
        it.until("the state is dropped", |it| !it.shard().has_state());
        it
    }

    fn shard(&self) -> &Shard {
        self.world.nodes[self.lagging].turn.shard().unwrap()
    }

    fn number(&self) -> u64 {
        self.world.number(self.lagging, "n")
    }

    /// One step of the follower's transfer task, without a turn.
    fn poll(&mut self) {
        let (shard, now) = (self.shard().id(), self.world.now);
        let node = &mut self.world.nodes[self.lagging];
        let mut out = std::mem::take(&mut node.out);
        let mut host = Host {
            node,
            inputs: Vec::new(),
            sent: Vec::new(),
        };
        dispatch::outputs(&mut host, shard, &mut out, &mut self.dispatched);
        host.node.out = out;
        for input in host.inputs.drain(..) {
            self.transfers.handle(input).unwrap();
        }
        self.transfers.poll(now, &mut host);
        for item in host.sent.iter().flat_map(|it| items(&it.payload).unwrap()) {
            let Ok(Item::Fetch(body)) = item else {
                panic!("it only fetches")
            };
            self.sender.fetch(node_id(self.lagging), body).unwrap();
        }
        let mut chunks = Vec::new();
        self.sender.poll(now, &mut chunks, &mut Vec::new());
        for chunk in chunks {
            self.transfers
                .handle(Input::Chunk(node_id(self.leader), chunk.body))
                .unwrap();
        }
    }

    /// The third node reads entries back for its follower.
    fn tick(&mut self) {
        let shard = self.shard().id();
        let node = &mut self.world.nodes[3 - self.leader - self.lagging];
        if let Some(wanted) = node.entries.take() {
            let mut host = Host {
                node,
                inputs: Vec::new(),
                sent: Vec::new(),
            };
            let entries = crate::log_reader::read_entries(&mut host, shard, &wanted).unwrap();
            host.order(
                shard,
                Order::EntriesRead {
                    replica: wanted.replica,
                    entries,
                },
            );
        }
        self.world.tick();
    }

    #[track_caller]
    fn until(&mut self, what: &str, holds: impl Fn(&CatchUp) -> bool) {
        for _ in 0..2000 {
            if holds(self) {
                return;
            }
            self.poll();
            self.tick();
        }
        panic!("in vain: {what}");
    }

    fn fail_next(&self, operation: Operation) {
        let kind = std::io::ErrorKind::Other;
        self.disk.inject(Fault {
            operation,
            after: 0,
            kind,
        });
    }

    /// The leader dies, and the third node is elected and tries to replicate its log.
    fn fail_over(&mut self) {
        self.world.isolate(self.leader);
        (0..200).for_each(|_| self.tick());
        assert_eq!(self.world.leaders(), [3 - self.leader - self.lagging]);
    }

    fn expect_recovery(&mut self) {
        self.until("it has caught up", |it| it.number() == 20);
        let write = self.world.ask(self.lagging, &[&["incr", "n"]]);
        self.until("it follows the log", |it| it.number() == 21);
        assert_eq!(self.world.replies(write), [Reply::Integer(21)]);
    }
}

#[test]
fn the_old_state_goes_before_the_load_and_is_not_read_as_empty() {
    let mut it = CatchUp::unloaded();
    let node = &it.world.nodes[it.lagging];
    assert!(node.env.keyspace.is_absent && node.env.keyspace.position.is_none());
    assert_eq!(node.out.replaced[0].len(base::Db::default()), 2);
    assert_eq!(it.shard().snapshot_meta(), None);
    let mut stale = commands_of(&[&["exists", "n"]]);
    stale.allow_stale();
    let read = it.world.submit(it.lagging, stale);
    it.world.settle();
    it.world.run_jobs(it.lagging);
    assert_eq!(it.world.replies(read), [Reply::Integer(1)]);
    it.expect_recovery();
    assert!(!it.world.nodes[it.lagging].env.keyspace.is_absent);
}

#[test]
fn a_replica_without_a_state_does_not_campaign() {
    let mut it = CatchUp::unloaded();
    it.world.isolate(it.lagging);
    it.world.pass(5 * ELECTION);
    assert!(it.shard().leader().is_some(), "a candidate knows no leader");
    it.until("it campaigns with its new state", |it| {
        it.shard().leader().is_none()
    });
    assert_eq!(it.number(), 20);
}

#[test]
fn the_load_outlasts_its_leader() {
    let mut it = CatchUp::unloaded();
    let last = it.shard().last_index();
    it.fail_over();
    assert_eq!(it.shard().last_index(), last);
    it.expect_recovery();
}

#[test]
fn a_failed_load_brings_the_old_state_back() {
    for operation in [Operation::Read, Operation::Name, Operation::Sync] {
        let mut it = CatchUp::unloaded();
        it.fail_next(operation);
        it.until("it has a state", |it| it.shard().has_state());
        assert_eq!(it.number(), 3);
        it.expect_recovery();
    }
}

#[test]
fn two_nodes_recover_from_a_failed_load_without_another_snapshot() {
    let mut it = CatchUp::unloaded();
    it.fail_next(Operation::Read);
    it.poll();
    it.fail_over();
    assert!(
        it.shard().committed() > 20 && it.number() == 0,
        "it stores entries, but applies none"
    );
    it.expect_recovery();
    assert_eq!(it.files.list().unwrap()[0].index, 1);
}

#[test]
fn a_snapshot_that_is_no_longer_needed_drops_nothing() {
    let mut it = CatchUp::new();
    it.fail_over();
    assert_eq!(it.number(), 20);
    assert!(it.shard().incoming().is_some());
    it.until("the transfer ends", |it| it.shard().incoming().is_none());
    assert!(it.world.nodes[it.lagging].out.replaced.is_empty());
    it.expect_recovery();
}

#[test]
fn a_replica_that_can_load_neither_state_is_quarantined() {
    let mut it = CatchUp::unloaded();
    it.files.remove(it.files.list().unwrap()[0]).unwrap();
    it.fail_next(Operation::Read);
    it.until("a quarantine", |it| it.shard().is_quarantined());
    assert!(!it.shard().has_state());
    it.until("the next snapshot", |it| it.number() == 20);
}

#[test]
fn a_full_log_ends_the_pause_after_a_failed_snapshot() {
    let (mut world, leader) = World::led(3, 3);
    world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    let disk = Arc::new(MemDisk::new());
    let policy = SnapshotPolicy::new(None, 1 << 20);
    let mut snapshotter = Snapshotter::new(open(&disk), untiered(), policy);
    disk.set_free_bytes(Some(0));
    let mut host = Host {
        node: &mut world.nodes[leader],
        inputs: Vec::new(),
        sent: Vec::new(),
    };
    let shard = host.node.turn.shard().unwrap().id();
    snapshotter.plan(BTreeSet::from([shard]), None, &mut host);
    let (mut now, mut attempts) = (Duration::ZERO, Vec::new());
    while now.as_secs() < 15 {
        match snapshotter.step(now, &mut host) {
            SnapshotStep::Working => {}
            SnapshotStep::Done(_, outcome) => {
                assert!(outcome.is_err());
                attempts.push(now.as_secs());
            }
            SnapshotStep::Idle(wait) => {
                now += wait;
                host.node.env.has_no_space = now.as_secs() >= 13;
                snapshotter.plan(BTreeSet::new(), None, &mut host);
            }
        }
    }
    assert_eq!(attempts, [0, 10, 13, 14]);
}
