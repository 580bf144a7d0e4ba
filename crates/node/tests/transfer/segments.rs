//! Snapshots that name value segments.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::{Db, Rng, ShardId};
use keyspace::{Expiry, ShardState};
use node::transfer::{Received, Settings, TransferError};
use wal::testing::{Fault, Operation};
use wal::{SegmentRef, VALUES, segment_path};

use super::world::{RECEIVER, World, entries, expect_loaded, id, local, settings, tiered, wanted};

/// A tiered receiver, and a sender with a snapshot at entry 10, which has a segment of each size.
fn world(sizes: &[usize]) -> (World, ShardState) {
    world_with(settings(), sizes)
}

fn world_with(settings: Settings, sizes: &[usize]) -> (World, ShardState) {
    let mut world = World::new(settings);
    world.receiver_settings = tiered(2, 256 << 20);
    world.restart_receiver();
    let mut state = ShardState::new(1);
    state.tier.store = Some(world.sender_tiering.store(ShardId(0)));
    grow(&world, &mut state, 10, sizes);
    (world, state)
}

fn grow(world: &World, state: &mut ShardState, index: u64, sizes: &[usize]) {
    for (number, &size) in sizes.iter().enumerate() {
        let key = format!("{index} {number}.");
        state.set(
            Db::default(),
            key.as_bytes(),
            &key.repeat(size).as_bytes()[..size],
            Expiry::Clear,
        );
        state.relieve().unwrap();
        // It seals the segment.
        world.make(id(0, index), state);
    }
}

fn named(world: &World, index: u64) -> Vec<SegmentRef> {
    world
        .sender_files
        .read(id(0, index))
        .unwrap()
        .segments()
        .to_vec()
}

fn path(segment: SegmentRef) -> PathBuf {
    segment_path(Path::new(VALUES), segment.id)
}

/// Transfers a snapshot, and returns the bytes on the link.
fn transfer(world: &mut World, index: u64, state: &ShardState) -> usize {
    world.receiver.want(ShardId(0), None);
    world.want(wanted(id(0, index)));
    let mut bytes = 0;
    while world.received.is_empty() {
        bytes += world.chunks.front().map_or(0, |it| it.body.len());
        assert!(world.deliver_chunk() || world.step());
    }
    expect_loaded(world.finish(), id(0, index), state);
    bytes
}

fn run_until(world: &mut World, offset: u64) {
    while world.receiver.progress().all(|it| it.1 < offset) {
        assert!(world.step());
    }
}

fn failure(world: &mut World) -> TransferError {
    let Received::Failed { error, .. } = world.finish() else {
        panic!("it must fail");
    };
    while world.deliver_fetch() || world.deliver_chunk() {}
    world.receiver.want(ShardId(0), None);
    error
}

#[test]
fn segments_arrive_as_they_are_and_count_in_the_size() {
    let (mut world, state) = world(&[1_200_000, 0, 1, 70_000]);
    transfer(&mut world, 10, &state);
    let (sent, length) = world.sender.take_sent()[&(RECEIVER, id(0, 10))];
    assert!(sent == length && length > 1_270_001, "{sent} of {length}");
    world.crash_receiver(1);
    assert!(named(&world, 10).len() >= 3);
    for path in named(&world, 10).into_iter().map(path) {
        assert!(world.receiver_disk.contents(&path) == world.sender_disk.contents(&path));
    }
    assert!(world.found(local(id(0, 10))) == entries(&state));
}

#[test]
fn intact_segments_are_skipped_and_damaged_ones_replaced() {
    let (mut world, mut state) = world(&[1_200_000, 100_000, 100_000, 100_000]);
    transfer(&mut world, 10, &state);
    let damaged = named(&world, 10).into_iter().find(|it| it.bytes < 200_000);
    world.receiver_disk.flip(&path(damaged.unwrap()), 5000, 1);
    grow(&world, &mut state, 20, &[30_000, 20_000]);
    let bytes = transfer(&mut world, 20, &state);
    assert!((150_000..160_000).contains(&bytes), "{bytes}");
}

#[test]
fn complete_segments_outlast_a_failed_transfer() {
    let (mut world, state) = world(&[100_000; 4]);
    world.want(wanted(id(0, 10)));
    run_until(&mut world, 250_000);
    world.receiver.want(ShardId(0), None);
    for (seconds, kept) in [(0, 2), (59, 2), (1, 0)] {
        world.now += Duration::from_secs(seconds);
        world.cut();
        world.receiver_tiering.collect(&world.receiver_files);
        assert_eq!(world.receiver_tiering.stats().segments, kept);
    }
    transfer(&mut world, 10, &state);
}

#[test]
fn the_sender_pins_the_segments_of_a_replaced_snapshot() {
    let (mut world, state) = world(&[100_000; 3]);
    let expected = entries(&state);
    world.want(wanted(id(0, 10)));
    run_until(&mut world, 1);
    assert_eq!(
        world.sender_tiering.stats().reads,
        3 + 1,
        "the first piece waits for one block"
    );
    drop(state);
    world.sender_files.remove(id(0, 10)).unwrap();
    world.sender_tiering.collect(&world.sender_files);
    assert!(matches!(world.finish(), Received::Loaded { .. }));
    assert!(world.found(local(id(0, 10))) == expected);
    world.sender_tiering.collect(&world.sender_files);
    assert_eq!(world.sender_tiering.stats().segments, 0);
}

#[test]
fn damage_at_the_sender_does_not_spread() {
    let (mut world, _state) = world(&[1_300_000]);
    world.want(wanted(id(0, 10)));
    run_until(&mut world, 1_100_000);
    world
        .sender_disk
        .flip(&path(named(&world, 10)[0]), 1_250_000, 1);
    // A sender that resumes in the middle of a segment cannot check it, but the receiver can.
    world.restart_sender();
    assert!(failure(&mut world).to_string().contains("checksum"));
    for _ in 0..2 {
        world.want(wanted(id(0, 10)));
        assert!(matches!(failure(&mut world), TransferError::Gone));
        assert_eq!(world.damaged.len(), 1);
    }
    assert!(world.names().is_empty());
    assert_eq!(world.receiver_tiering.stats().disk_bytes, 0);
}

#[test]
fn any_piece_size_works_on_a_link_that_breaks() {
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut draw = |below: u64| (rng.draw() % below) as usize;
        let chunk_bytes = 1 + draw(200) as u32;
        let (mut world, mut state) = world_with(
            Settings {
                chunk_bytes,
                ..settings()
            },
            &[draw(3), draw(300), draw(300)],
        );
        transfer(&mut world, 10, &state);
        grow(&world, &mut state, 20, &[draw(3), draw(300), draw(300)]);
        world.want(wanted(id(0, 20)));
        while world.received.is_empty() {
            match draw(40) {
                0 => world.cut(),
                1 => world.restart_sender(),
                2 => drop(world.chunks.pop_front()),
                _ => assert!(world.step()),
            }
        }
        expect_loaded(world.finish(), id(0, 20), &state);
    }
}

#[test]
fn a_power_cut_never_leaves_a_snapshot_without_its_segments() {
    let mut seen = [0, 0];
    for operation in [Operation::Write, Operation::Sync, Operation::Name] {
        for (after, seed) in (0..10).flat_map(|after| (0..3).map(move |seed| (after, seed))) {
            let (mut world, mut state) = world(&[2000, 2000]);
            transfer(&mut world, 10, &state);
            let old = entries(&state);
            state.set(Db::default(), b"10 0.", b"new", Expiry::Clear);
            grow(&world, &mut state, 20, &[2000, 2000]);
            world.receiver_disk.inject(Fault {
                operation,
                after,
                kind: ErrorKind::Other,
            });
            world.want(wanted(id(0, 20)));
            drop(world.finish());
            world.receiver_tiering.collect(&world.receiver_files);
            world.crash_receiver(seed);
            let newest = *world.receiver_files.list().unwrap().last().unwrap();
            let is_new = usize::from(newest.index == 20);
            assert!(world.found(newest) == [old, entries(&state)][is_new]);
            seen[is_new] += 1;
            transfer(&mut world, 20, &state);
        }
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

#[test]
fn a_tiered_receiver_spills_a_plain_snapshot_beside_its_old_segments() {
    let (mut world, state) = world(&[800_000]);
    world.receiver_settings = tiered(2, 1 << 20);
    world.restart_receiver();
    transfer(&mut world, 10, &state);
    let mut plain = super::world::content(1500, 1);
    world.make(id(0, 20), &mut plain);
    world.want(wanted(id(0, 20)));
    let loaded = world.finish();
    assert_eq!(world.receiver_tiering.stats().cold_keys, 1500);
    expect_loaded(loaded, id(0, 20), &plain);
}

#[test]
fn an_untiered_receiver_loads_the_values_if_they_fit() {
    let (mut world, state) = world(&[1_500_000]);
    world.receiver_settings = node::tiering::Settings::default();
    world.restart_receiver();
    world.receiver_tiering.set_maxmemory(100_000);
    world.want(wanted(id(0, 10)));
    let error = failure(&mut world).to_string();
    assert!(error.contains("set tiering.disk_limit"), "{error}");
    assert!(world.names().is_empty());

    world.receiver_tiering.set_maxmemory(2_000_000);
    let failed = world.now;
    assert!(transfer(&mut world, 10, &state) < 10_000);
    assert!(world.now >= failed + Duration::from_secs(5));
}

#[test]
fn a_replica_is_given_up_only_if_that_makes_enough_room() {
    for (free, is_given_up) in [(50_000, false), (250_000, true)] {
        let (mut world, mut state) = world(&[200_000]);
        transfer(&mut world, 10, &state);
        state.set(Db::default(), b"10 0.", b"new", Expiry::Clear);
        grow(&world, &mut state, 20, &[300_000]);
        world.receiver_disk.set_free_bytes(Some(free));
        let writes = world.receiver_disk.count(Operation::Write);
        world.want(wanted(id(0, 20)));
        for _ in 0..3 {
            assert!(matches!(world.finish(), Received::NoSpace { .. }));
        }
        assert_eq!(
            matches!(world.received.pop(), Some(Received::Crowded(_))),
            is_given_up
        );
        assert_eq!(world.receiver_disk.count(Operation::Write), writes);
        world.receiver_disk.set_free_bytes(None);
        expect_loaded(world.finish(), id(0, 20), &state);
    }
}
