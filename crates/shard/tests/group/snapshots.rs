//! Followers that need entries which the leader's log no longer has.

use std::time::Duration;

use base::{NodeId, ReplicaId};
use engine::Reply;

use super::world::World;

/// Makes a follower lag so far that it needs a snapshot.
fn left_behind(world: &mut World, leader: u64) -> u64 {
    let follower = *world.replicas.keys().find(|id| **id != leader).unwrap();
    world.isolate(follower);
    let value = "x".repeat(1 << 20);
    for n in 0..40 {
        world.write(leader, n, &["set", "k", &value]);
    }
    world.run(Duration::from_secs(1));
    world.make_snapshot(leader);
    world.cut.clear();
    world.run(Duration::from_secs(1));
    follower
}

#[test]
fn a_follower_goes_on_from_a_snapshot() {
    let (mut world, leader) = World::led(3);
    let follower = left_behind(&mut world, leader);
    world.write(leader, 100, &["set", "after", "v"]);
    assert!(world.fetch(follower));
    world.run(Duration::from_millis(500));
    world.assert_equal();
    // The follower is now a full member again.
    let other = *world
        .replicas
        .keys()
        .find(|id| **id != leader && **id != follower)
        .unwrap();
    world.kill(other);
    world.write(leader, 101, &["set", "after", "w"]);
    assert_eq!(world.outcome(leader, 101), Some(Ok(vec![Reply::Ok])));
    let gone = world.kill(follower);
    world.restart(follower, gone);
    world.run(Duration::from_secs(1));
    world.assert_equal();
}

#[test]
fn the_log_can_let_go_of_what_a_snapshot_has_before_it_takes_anything_more() {
    let (mut world, leader) = World::led(3);
    let follower = left_behind(&mut world, leader);
    let index = world.replica(leader).snapshot.0.index;
    let purged = |world: &mut World, id| world.replica(id).effects.purged.take();
    assert_eq!(purged(&mut world, leader), Some((ReplicaId(leader), index)));
    world.replica(follower).disk_held = true;
    assert!(world.fetch(follower));
    // A crash now leaves only the snapshot file. The entry at its index shows whether the later entries of the log are valid.
    let kept = Some((ReplicaId(follower), index - 1));
    assert_eq!(purged(&mut world, follower), kept);
}

#[test]
fn a_crash_after_the_file_and_before_its_record_loses_nothing() {
    let (mut world, leader) = World::led(3);
    let follower = left_behind(&mut world, leader);
    world.replica(follower).disk_held = true;
    assert!(world.fetch(follower));
    let gone = world.kill(follower);
    world.restart(follower, gone);
    world.run(Duration::from_secs(1));
    while world.fetch(follower) {}
    world.run(Duration::from_secs(1));
    world.assert_equal();
}

#[test]
fn a_snapshot_that_comes_too_late_changes_nothing() {
    let (mut world, leader) = World::led(3);
    world.write(leader, 1, &["set", "k", "v"]);
    world.make_snapshot(leader);
    world.write(leader, 2, &["set", "k", "w"]);
    world.run(Duration::from_millis(300));
    let follower = *world.replicas.keys().find(|id| **id != leader).unwrap();
    assert_eq!(world.replica(follower).shard.incoming(), None);
    world.assert_equal();
}

#[test]
fn a_follower_whose_state_lags_behind_its_log_does_not_campaign_yet() {
    let (mut world, leader) = World::led(3);
    let follower = left_behind(&mut world, leader);
    world.replica(follower).disk_held = true;
    assert!(world.fetch(follower));
    // The keyspace waits for the disk, and the leader is gone for longer than any election timeout.
    world.kill(leader);
    world.run(Duration::from_secs(3));
    world.replica(follower).disk_held = false;
    world.run(Duration::from_secs(3));
    assert_eq!(world.leaders().len(), 1);
}

#[test]
fn no_snapshot_is_made_while_another_is_on_its_way_into_the_keyspace() {
    let (mut world, leader) = World::led(3);
    let follower = left_behind(&mut world, leader);
    // As with a full disk: the record of it is not durable.
    world.replica(follower).disk_held = true;
    assert!(world.fetch(follower));
    world.run(Duration::from_secs(1));
    assert!(world.replica(follower).shard.snapshot_meta().is_none());
    world.replica(follower).disk_held = false;
    world.run(Duration::from_secs(1));
    let applied = world.replica(follower).shard.applied();
    let meta = world.replica(follower).shard.snapshot_meta();
    assert_eq!(meta.map(|meta| meta.index), Some(applied));
}

/// The limit on the log that is kept for a catching-up replica, in the tests below.
const LIMIT: usize = 1 << 20;
/// The size of one write in these tests.
const VALUE: usize = 4 << 10;

/// A leader that has compacted its log past a follower, which has returned and was offered a snapshot at the returned index.
fn to_be_filled() -> (World, u64, u64, u64) {
    let (mut world, leader) = World::led(3);
    for replica in world.replicas.values_mut() {
        replica.shard.set_catch_up_bytes(LIMIT);
    }
    let follower = *world.replicas.keys().find(|id| **id != leader).unwrap();
    world.isolate(follower);
    for _ in 0..2 * LIMIT / VALUE {
        write(&mut world, leader);
    }
    world.run(Duration::from_secs(1));
    world.make_snapshot(leader);
    world.cut.clear();
    world.run(Duration::from_secs(1));
    let incoming = world.replica(follower).shard.incoming();
    (world, leader, follower, incoming.expect("an offer").index)
}

fn write(world: &mut World, leader: u64) {
    let value = "x".repeat(VALUE);
    world.write(leader, 1000, &["set", "k", &value]);
    drop(world.outcome(leader, 1000));
}

/// Writes until the leader holds writes, or the retention limit is exceeded. Returns the amount written.
fn flood(world: &mut World, leader: u64) -> usize {
    let mut written = 0;
    for _ in 0..2 * LIMIT / VALUE {
        if world.replica(leader).shard.holds_writes() {
            break;
        }
        write(world, leader);
        written += 1;
        let kept = world.replica(leader).shard.log_bytes();
        assert!(kept <= LIMIT / 4 + 2 * VALUE, "{kept} bytes are in memory");
    }
    written
}

#[test]
fn a_follower_is_filled_while_more_is_written_than_can_be_kept() {
    let (mut world, leader, follower, index) = to_be_filled();
    let mut written = Vec::new();
    for sent in 1..=100 {
        let now = world.now;
        let shard = &mut world.replica(leader).shard;
        shard.note_sent(now, NodeId(follower), index, (sent, 100));
        written.push(flood(&mut world, leader));
        world.step();
    }
    assert!(
        written[50..].iter().sum::<usize>() > 50,
        "writes go on, at the pace of the transfer: {written:?}"
    );
    assert!(world.replica(leader).shard.holds_writes());
    assert!(world.fetch(follower));
    for _ in 0..100 {
        flood(&mut world, leader);
        world.step();
    }
    assert_eq!(world.replica(follower).shard.incoming(), None);
    assert!(!world.replica(leader).shard.holds_writes());
    world.assert_equal();
}

#[test]
fn writes_wait_for_nobody_who_gets_nowhere() {
    let (mut world, leader, follower, index) = to_be_filled();
    let now = world.now;
    let shard = &mut world.replica(leader).shard;
    shard.note_sent(now, NodeId(follower), index, (1, 100));
    flood(&mut world, leader);
    assert!(world.replica(leader).shard.holds_writes());
    world.run(Duration::from_secs(16));
    assert!(!world.replica(leader).shard.holds_writes());

    let (mut world, leader, follower, index) = to_be_filled();
    let now = world.now;
    let shard = &mut world.replica(leader).shard;
    shard.note_sent(now, NodeId(follower), index, (1, 100));
    flood(&mut world, leader);
    assert!(world.replica(leader).shard.holds_writes());
    world.kill(follower);
    world.run(Duration::from_secs(1));
    assert!(!world.replica(leader).shard.holds_writes());
}

#[test]
fn what_a_follower_needs_is_kept_while_its_connection_is_lost() {
    let (mut world, leader, follower, index) = to_be_filled();
    let now = world.now;
    let shard = &mut world.replica(leader).shard;
    shard.note_sent(now, NodeId(follower), index, (50, 100));
    shard.lost(now, NodeId(follower), &mut shard::Effects::default());
    for _ in 0..100 {
        write(&mut world, leader);
    }
    world.run(Duration::from_secs(10));
    world.make_newer_snapshot(leader);
    assert!(world.fetch(follower));
    world.run(Duration::from_secs(3));
    assert_eq!(world.replica(follower).shard.incoming(), None);
    world.assert_equal();
}

/// A follower that has missed ten times as much log as the leader keeps in memory.
fn lagging() -> (World, u64, u64) {
    let (mut world, leader) = World::led(3);
    for replica in world.replicas.values_mut() {
        replica.shard.set_catch_up_bytes(LIMIT);
    }
    let follower = *world.replicas.keys().find(|id| **id != leader).unwrap();
    world.isolate(follower);
    for _ in 0..10 * LIMIT / 4 / VALUE {
        write(&mut world, leader);
    }
    let kept = world.replica(leader).shard.log_bytes();
    assert!(kept <= LIMIT / 4 + 2 * VALUE, "{kept} bytes are in memory");
    (world, leader, follower)
}

#[test]
fn a_follower_that_lags_is_sent_entries_from_the_disk() {
    let (mut world, leader, follower) = lagging();
    world.cut.clear();
    for _ in 0..100 {
        write(&mut world, leader);
        world.step();
        assert!(!world.replica(leader).shard.wants_snapshot());
    }
    world.run(Duration::from_secs(1));
    assert_eq!(world.replica(follower).shard.incoming(), None);
    world.assert_equal();
}

#[test]
fn a_leader_that_was_away_is_sent_entries_from_the_disk_of_the_next_one() {
    let (mut world, former) = World::led(3);
    for replica in world.replicas.values_mut() {
        replica.shard.set_catch_up_bytes(LIMIT);
    }
    // More than may be in flight to a follower, and more than is kept in memory.
    let fill = |world: &mut World, leader| {
        for _ in 0..(3 << 20) / VALUE {
            write(world, leader);
        }
    };
    fill(&mut world, former);
    let gone = world.kill(former);
    let leader = world.elect();
    fill(&mut world, leader);
    world.restart(former, gone);
    world.run(Duration::from_secs(1));
    world.assert_equal();
}

#[test]
fn where_entries_cannot_be_read_a_snapshot_takes_their_place() {
    let (mut world, leader, follower) = lagging();
    world.replica(leader).log_is_lost = true;
    world.cut.clear();
    world.run(Duration::from_secs(1));
    assert!(world.replica(leader).shard.wants_snapshot());
    world.make_snapshot(leader);
    world.run(Duration::from_secs(1));
    assert!(world.fetch(follower));
    world.run(Duration::from_secs(1));
    world.assert_equal();
}

#[test]
fn who_gets_on_slowly_does_not_hold_up_the_others_for_long() {
    let (mut world, leader, follower, index) = to_be_filled();
    let began = world.now;
    let mut held = Duration::ZERO;
    let mut held_early = Duration::ZERO;
    for sent in 1.. {
        let now = world.now;
        if now - began > Duration::from_secs(600) {
            break;
        }
        let shard = &mut world.replica(leader).shard;
        shard.note_sent(now, NodeId(follower), index, (sent, 1 << 20));
        if !shard.holds_writes() {
            write(&mut world, leader);
        }
        world.step();
        let passed = world.now - now;
        if world.replica(leader).shard.holds_writes() {
            held += passed;
            if now - began < Duration::from_secs(90) {
                held_early += passed;
            }
        }
    }
    assert!(held_early >= Duration::from_secs(50), "{held_early:?}");
    // Writes may be held for a minute, plus a tenth of the time after that.
    assert!(held <= Duration::from_secs(120), "{held:?}");
}

#[test]
fn writes_go_on_when_the_transfer_of_an_old_snapshot_begins() {
    for bytes in [LIMIT / 2, 2 * LIMIT] {
        let (mut world, leader, follower, index) = to_be_filled();
        (0..bytes / VALUE).for_each(|_| write(&mut world, leader));
        let now = world.now;
        let shard = &mut world.replica(leader).shard;
        shard.note_sent(now, NodeId(follower), index, (1, 100));
        assert!((1..LIMIT / 2 / VALUE).contains(&flood(&mut world, leader)));
    }
}

#[test]
fn a_pause_of_a_follower_that_is_catching_up_does_not_cost_it_the_log() {
    let (mut world, leader, follower) = lagging();
    (0..6 * LIMIT / VALUE).for_each(|_| write(&mut world, leader));
    world.replica(leader).shard.set_catch_up_bytes(16 * LIMIT);
    world.read_time = Duration::from_millis(300);
    world.cut.clear();
    world.run(Duration::from_millis(800));
    world.isolate(follower);
    world.run(Duration::from_secs(1));
    world.make_snapshot(leader);
    world.cut.clear();
    world.run(Duration::from_secs(5));
    assert_eq!(world.replica(follower).shard.incoming(), None);
    world.assert_equal();
}
