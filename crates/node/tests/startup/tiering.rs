//! Spilling, compaction and snapshots. The tests change states directly, so a restart finds those of the last snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Format, Moment, Rng, ShardId, Timestamp};
use keyspace::{Expiry, ShardState};
use node::NodeMemory;
use node::snapshot::{Making, Step};
use node::startup::{OpenError, RecoveredReplica};
use node::tiering::Keyspaces;
use node::tiering::{Compactor, Settings, Spiller, Tiering};
use wal::testing::{Fault, MemDisk, Operation};
use wal::{Body, Disk, SnapshotError, Snapshots, segment_path};

use super::world::{World, snapshot_id};

const VALUE_BYTES: u64 = 4000;

fn cold(limit_values: u64) -> Settings {
    Settings {
        disk_limit_bytes: Some(limit_values * VALUE_BYTES),
        memory_bytes: 0,
        is_cold: true,
        ..Settings::default()
    }
}

/// The byte that each key's value repeats.
type Model = BTreeMap<u8, u8>;

/// One slot keeps the walks short.
fn key(number: u8) -> [u8; 4] {
    [b'{', b'a', b'}', number]
}

fn content(state: &ShardState) -> Model {
    let read = |number| {
        let value = state
            .get(Db::default(), &key(number), Timestamp::ZERO)?
            .string();
        Some((number, value.expect("the value is intact")[0]))
    };
    (0..=u8::MAX).filter_map(read).collect()
}

struct States {
    replicas: Vec<RecoveredReplica>,
    has_job: Option<ShardId>,
    wanted: BTreeSet<ShardId>,
}

impl Keyspaces for States {
    fn keyspaces(&self) -> Vec<ShardId> {
        self.replicas.iter().map(|it| it.shard.id()).collect()
    }

    fn peek_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&ShardState) -> R,
    ) -> Option<R> {
        Some(work(&self.replicas[shard.0 as usize].keyspace))
    }

    fn try_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> Option<R> {
        (self.has_job != Some(shard)).then(|| work(&mut self.replicas[shard.0 as usize].keyspace))
    }

    fn ask_for_snapshot(&mut self, shard: ShardId) {
        self.wanted.insert(shard);
    }
}

struct Node {
    world: World,
    states: States,
    snapshots: Arc<Snapshots<MemDisk>>,
    tiering: Arc<Tiering<MemDisk>>,
    spiller: Spiller<MemDisk>,
    compactor: Compactor<MemDisk>,
    now: Duration,
    has_stopped: bool,
}

impl Node {
    fn open(world: World, settings: Settings) -> Result<Node, OpenError> {
        let recovered = world.recover_with(settings)?;
        let (tiering, snapshots) = (recovered.tiering, Arc::new(recovered.snapshots));
        Ok(Node {
            spiller: Spiller::new(Arc::clone(&tiering), Arc::new(NodeMemory::new(1))),
            compactor: Compactor::new(Arc::clone(&tiering), Arc::clone(&snapshots)),
            states: States {
                replicas: recovered.replicas,
                has_job: None,
                wanted: BTreeSet::new(),
            },
            now: Duration::ZERO,
            has_stopped: false,
            world,
            snapshots,
            tiering,
        })
    }

    fn new(shards: u32, settings: Settings) -> Node {
        let world = World::joined();
        (0..shards).for_each(|shard| world.snapshot(snapshot_id(shard, 1, 1, 5)));
        let node = Node::open(world, settings).unwrap();
        node.tiering.note_format(Format::LATEST);
        node
    }

    /// One shard with so many cold values, and a snapshot of them.
    fn saved(values: u8) -> Node {
        let mut node = Node::new(1, cold(1000));
        node.set(0, 0..values, 1);
        node.run(10);
        node.save(0).unwrap();
        node
    }

    /// Its disk after a power cut.
    fn image(&self, seed: u64) -> World {
        let disk = Arc::new(self.world.disk.duplicate());
        disk.crash(seed);
        World {
            disk,
            ..World::new()
        }
    }

    fn state(&mut self, shard: usize) -> &mut ShardState {
        &mut self.states.replicas[shard].keyspace
    }

    fn set(&mut self, shard: usize, numbers: impl IntoIterator<Item = u8>, byte: u8) {
        for number in numbers {
            self.state(shard).set(
                Db::default(),
                &key(number),
                &[byte; VALUE_BYTES as usize],
                Expiry::Clear,
            );
        }
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += Duration::from_millis(110);
            let moment = Moment {
                wall: Timestamp::ZERO,
                monotonic: self.now,
            };
            self.has_stopped |= self.spiller.step(moment, &mut self.states).is_err();
            self.compactor.step(self.now, &mut self.states);
            if let Some(shard) = self.states.wanted.pop_first() {
                self.save(shard.0 as usize).unwrap();
            }
        }
    }

    fn save(&mut self, shard: usize) -> Result<u64, SnapshotError> {
        let replica = &mut self.states.replicas[shard];
        let mut making = Making::begin(&replica.shard, &mut replica.keyspace).unwrap();
        while making.step(&mut replica.keyspace) == Step::More {}
        making.write(&self.snapshots)?;
        Ok(making.finish()?.1)
    }

    fn disk_bytes(&self) -> u64 {
        let (disk, dir) = (&self.world.disk, &self.world.dirs.values);
        disk.list(dir)
            .unwrap()
            .iter()
            .map(|name| disk.contents(&dir.join(name)).len() as u64)
            .sum()
    }
}

/// Spills, compacts and saves. After each step, `visit` gets the contents that a restart may find.
fn churn(node: &mut Node, mut visit: impl FnMut(&Node, &[Model])) {
    let (mut model, mut durable) = (Model::new(), vec![Model::new()]);
    for (round, keys) in (1..).zip([0..20, 0..15, 5..18]) {
        node.set(0, keys.clone(), round);
        model.extend(keys.map(|key| (key, round)));
        for step in 0..7 {
            if step == 5 {
                if node.save(0).is_ok() {
                    durable.clear();
                }
                durable.push(model.clone());
            } else {
                node.run(1);
            }
            visit(node, &durable);
        }
    }
}

fn check_restart(node: &Node, durable: &[Model], seed: u64) {
    let mut restarted = Node::open(
        node.image(seed),
        Settings {
            seed,
            memory_bytes: usize::MAX,
            ..cold(1000)
        },
    )
    .unwrap();
    assert!(
        durable.contains(&content(restarted.state(0))),
        "seed {seed}"
    );
    let reader = restarted.snapshots.read(snapshot_id(0, 1, 1, 5)).unwrap();
    let named: u64 = reader.segments().iter().map(|it| it.bytes).sum();
    assert_eq!(restarted.disk_bytes(), named, "orphans are left");
}

#[test]
fn a_power_cut_after_any_step_keeps_the_last_snapshot() {
    let (mut node, mut random) = (Node::new(1, cold(1000)), Rng::new(1));
    churn(&mut node, |node, durable| {
        (0..4).for_each(|_| check_restart(node, durable, random.draw()));
    });
    assert!(node.tiering.stats().compacted_bytes > 0);
}

#[test]
fn a_power_cut_after_any_failed_operation_keeps_a_snapshot() {
    let (mut random, mut stops) = (Rng::new(2), 0);
    for operation in [
        Operation::Create,
        Operation::Write,
        Operation::Sync,
        Operation::Name,
    ] {
        for after in 0.. {
            let mut node = Node::new(1, cold(1000));
            let (disk, kind, mut since) = (Arc::clone(&node.world.disk), ErrorKind::Other, 0);
            let failing = disk.count(operation) + after;
            disk.inject(Fault {
                operation,
                after,
                kind,
            });
            churn(&mut node, |node, durable| {
                since += usize::from(disk.count(operation) > failing);
                // At once, after the next deletions, and after the next snapshot.
                if [1, 2, 8].contains(&since) {
                    check_restart(node, durable, random.draw());
                }
            });
            assert!(!node.has_stopped || operation == Operation::Sync);
            stops += usize::from(node.has_stopped);
            if since == 0 {
                break;
            }
        }
    }
    assert!(stops > 0, "a failed sync of a segment stops the node");
}

#[test]
fn overwrites_take_at_most_twice_the_data() {
    let (mut node, mut random) = (Node::new(1, cold(1000)), Rng::new(3));
    for first in (0..200).step_by(10) {
        node.set(0, first..first + 10, 1);
        node.run(2);
    }
    for round in 0..100 {
        node.set(0, (0..10).map(|_| random.below(200) as u8), round);
        node.run(3);
        node.save(0).unwrap();
        assert!(node.disk_bytes() <= 400 * VALUE_BYTES, "round {round}");
    }
    assert_eq!(node.tiering.stats().disk_bytes, node.disk_bytes());
    assert_eq!(content(node.state(0)).len(), 200);
}

#[test]
fn the_small_segments_of_frequent_snapshots_are_merged() {
    let mut node = Node::new(1, cold(1 << 20));
    for number in 0..60 {
        node.set(0, [number], 1);
        node.run(4);
        node.save(0).unwrap();
    }
    node.run(1);
    let stats = node.tiering.stats();
    assert!(stats.cold_keys == 60 && stats.segments <= 18, "{stats:?}");
}

#[test]
fn the_limit_and_a_small_disk_stop_spills_until_values_are_deleted() {
    for (limit, free) in [(128, None), (1 << 20, Some(250 * VALUE_BYTES))] {
        let mut node = Node::new(1, cold(limit));
        node.world.disk.set_free_bytes(free);
        let mut count = 0;
        while !node.tiering.stats().is_full {
            node.set(0, count..count + 4, 1);
            node.run(2);
            count += 4;
        }
        assert!((100..=limit).contains(&(node.disk_bytes() / VALUE_BYTES)));
        node.save(0).unwrap();
        for number in (0..count).step_by(4) {
            node.state(0).remove(Db::default(), &key(number));
        }
        node.run(20);
        let stats = node.tiering.stats();
        assert!(!stats.is_full && !node.has_stopped, "{stats:?}");
        assert_eq!(stats.cold_keys, usize::from(count / 4 * 3));
    }
}

#[test]
fn one_failed_spill_does_not_make_the_disk_full() {
    let mut node = Node::saved(10);
    node.world.disk.inject(Fault {
        operation: Operation::Write,
        after: 0,
        kind: ErrorKind::StorageFull,
    });
    node.set(0, 10..20, 1);
    for _ in 0..10 {
        node.run(1);
        assert!(!node.tiering.stats().is_full);
    }
    assert_eq!(node.tiering.stats().cold_keys, 20);
}

#[test]
fn spills_go_on_while_the_copies_of_compaction_wait_for_a_snapshot() {
    let mut node = Node::new(1, cold(256));
    for first in (0..216).step_by(4) {
        node.set(0, first..first + 4, 1);
        node.run(2);
    }
    node.save(0).unwrap();
    for number in (0..32).step_by(2) {
        node.state(0).remove(Db::default(), &key(number));
    }
    for _ in 0..10 {
        node.now += Duration::from_millis(110);
        node.compactor.step(node.now, &mut node.states);
    }
    assert_eq!(node.disk_bytes(), 232 * VALUE_BYTES);
    node.set(0, 216..220, 1);
    node.run(1);
    assert_eq!(node.tiering.stats().cold_keys, 204);
}

#[test]
fn keys_are_not_searched_again_until_there_is_something_to_spill() {
    let mut node = Node::saved(10);
    let moment = Moment {
        wall: Timestamp::ZERO,
        monotonic: node.now + Duration::from_secs(60),
    };
    node.now = moment.monotonic;
    let pause = node.spiller.step(moment, &mut node.states).unwrap();
    assert!(!pause.is_zero());
    node.set(0, [10], 1);
    node.run(1);
    assert_eq!(node.tiering.stats().cold_keys, 11);
}

#[test]
fn a_slow_snapshot_that_frees_space_delays_the_report_of_a_full_disk() {
    for (is_snapshotting, seconds) in [(false, 3), (true, 33)] {
        let mut node = Node::new(1, cold(128));
        for first in (0..112).step_by(4) {
            node.set(0, first..first + 4, 1);
            node.run(2);
        }
        node.save(0).unwrap();
        node.tiering.note_snapshotting(is_snapshotting);
        node.set(0, 0..20, 2);
        // An earlier report ends only with space, so this begins anew.
        node.spiller = Spiller::new(Arc::clone(&node.tiering), Arc::new(NodeMemory::new(1)));
        let start = node.now;
        let is_full = (0..400).any(|_| {
            node.run(1);
            node.tiering.stats().is_full
        });
        assert!(is_full);
        assert_eq!((node.now - start).as_secs(), seconds);
    }
}

#[test]
fn a_segment_goes_with_the_last_state_file_and_reader_that_names_it() {
    let id = snapshot_id(0, 1, 1, 5);
    for last in 0..3 {
        let mut node = Node::saved(10);
        let mut reader = node.snapshots.read(id).ok();
        let named = reader.as_ref().unwrap().segments()[0];
        let aside = node
            .snapshots
            .set_aside(id)
            .unwrap()
            .with_extension("values");
        for holder in 1..=3 {
            assert_eq!(node.disk_bytes(), 10 * VALUE_BYTES);
            match (last + holder) % 3 {
                0 => *node.state(0) = ShardState::new(1),
                1 => node.snapshots.remove(id).unwrap(),
                _ => drop(reader.take()),
            }
            node.run(2);
        }
        assert_eq!(node.disk_bytes(), 0);
        let kept = node
            .image(last)
            .disk
            .contents(&segment_path(&aside, named.id));
        assert_eq!(base::crc32c(&kept), named.checksum);
    }
}

#[test]
fn a_job_on_one_shard_does_not_stop_the_others() {
    let mut node = Node::new(2, cold(1000));
    node.run(1);
    node.set(0, 0..20, 1);
    node.set(1, 0..10, 1);
    for (has_job, cold_keys) in [(Some(ShardId(0)), 10), (None, 30)] {
        node.states.has_job = has_job;
        node.run(30);
        assert_eq!(node.tiering.stats().cold_keys, cold_keys);
    }
}

#[test]
fn nothing_spills_in_a_released_format() {
    let mut node = Node::open(Node::new(1, cold(1000)).image(0), cold(1000)).unwrap();
    node.set(0, 0..10, 1);
    for (format, values) in [(3, 0), (4, 10)] {
        node.tiering
            .note_format(Format::from_number(format).unwrap());
        node.run(5);
        assert_eq!(node.disk_bytes(), values * VALUE_BYTES);
    }
}

#[test]
fn a_start_keeps_all_shards_within_the_target() {
    let mut node = Node::new(4, cold(2000));
    for shard in 0..4 {
        node.set(shard, 0..250, 1);
        // The first has cold values, which shows the format.
        node.run(if shard == 0 { 20 } else { 0 });
        node.save(shard).unwrap();
    }
    let memory_bytes = 3 << 19;
    let mut node = Node::open(
        node.image(0),
        Settings {
            memory_bytes,
            ..cold(2000)
        },
    )
    .unwrap();
    let used: usize = (0..4).map(|shard| node.state(shard).memory_used()).sum();
    assert!(used <= memory_bytes + memory_bytes / 16, "{used}");
    assert_eq!(node.tiering.stats().reads, 0);
    assert!((0..4).all(|shard| content(node.state(shard)).len() == 250));
}

#[test]
fn a_refused_start_names_the_cause_and_loses_nothing() {
    let node = Node::saved(250);
    let world = node.image(0);
    world.log(0, 1, &[Body::Snapshot { term: 1, index: 5 }]);
    let refusal = |settings, cause: &str| {
        let text = world.recover_with(settings).err().expect(cause).to_string();
        assert!(text.contains(cause), "{text}");
    };
    let reads = world.disk.count(Operation::Read);
    refusal(
        Settings {
            process_bytes: 512 << 10,
            ..Settings::default()
        },
        "tiering is off",
    );
    assert!(
        world.disk.count(Operation::Read) - reads < 150,
        "it went on loading"
    );
    refusal(cold(200), "but tiering.disk_limit is");
    let segment = world
        .dirs
        .values
        .join(&world.disk.list(&world.dirs.values).unwrap()[0]);
    let snapshot = world.snapshot_path(snapshot_id(0, 1, 1, 5));
    for (path, truncated, missing) in [
        (segment, "bytes, expected", ".val is missing"),
        (snapshot, "is damaged", "has no snapshot"),
    ] {
        let bytes = world.disk.contents(&path);
        world.disk.set_contents(&path, &bytes[..bytes.len() - 1]);
        refusal(cold(1000), truncated);
        world.disk.remove(&path).unwrap();
        refusal(cold(1000), missing);
        world.disk.put(&path, &bytes);
    }
    let mut node = Node::open(world, Settings::default()).unwrap();
    assert!(!node.state(0).tier.is_on());
    assert_eq!(content(node.state(0)).len(), 250);
}

#[test]
fn any_flipped_byte_in_the_list_of_segments_is_noticed() {
    let (node, id) = (Node::saved(1), snapshot_id(0, 1, 1, 5));
    let (disk, path) = (&node.world.disk, node.world.snapshot_path(id));
    for offset in (0..disk.contents(&path).len()).rev().skip(16).take(24) {
        disk.flip(&path, offset, 1);
        assert!(matches!(
            node.snapshots.read(id),
            Err(SnapshotError::Corrupt { .. })
        ));
        disk.flip(&path, offset, 1);
    }
}

#[test]
fn a_scrub_reads_each_value_once_and_finds_damage() {
    let mut node = Node::saved(100);
    let World { disk, dirs } = &node.world;
    disk.flip(
        &dirs.values.join(&disk.list(&dirs.values).unwrap()[0]),
        7,
        1,
    );
    node.now += Duration::from_secs(60);
    node.run(30);
    let stats = node.tiering.stats();
    assert_eq!((stats.reads, stats.damaged, stats.loads), (100, 1, 0));
}

#[test]
fn the_orphans_of_a_catch_up_do_not_keep_a_start_from_spilling() {
    let mut node = Node::saved(10);
    node.set(0, 10..100, 1);
    node.save(0).unwrap();
    let world = node.image(0);
    let orphan = vec![0; 200 * VALUE_BYTES as usize];
    world
        .disk
        .put(&segment_path(&world.dirs.values, 7), &orphan);
    let stats = Node::open(world, cold(200)).unwrap().tiering.stats();
    assert!(
        stats.cold_keys > 90 && stats.disk_bytes <= 100 * VALUE_BYTES,
        "{stats:?}"
    );
}

#[test]
fn compaction_waits_for_a_reader_of_the_snapshot() {
    let mut node = Node::saved(20);
    let reader = node.snapshots.read(snapshot_id(0, 1, 1, 5)).unwrap();
    node.set(0, 0..18, 2);
    node.run(10);
    assert_eq!(node.tiering.stats().compacted_bytes, 0);
    drop(reader);
    node.run(10);
    assert!(node.tiering.stats().compacted_bytes > 0);
}
