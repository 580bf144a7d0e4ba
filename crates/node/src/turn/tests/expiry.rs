//! Reads of keys that expire, under clocks that differ.

use std::time::Duration;

use engine::Reply;
use shard::Refusal;

use super::world::{At, ELECTION, REQUEST_TIMEOUT, World};

/// Reads `k` on that node.
fn read(world: &mut World, at: At) -> Reply<'static> {
    let read = world.ask(at, &[&["get", "k"]]);
    world.settle();
    world.replies(read)[0].clone()
}

fn store(world: &mut World, at: At) {
    let write = world.ask(at, &[&["set", "k", "v", "px", "10000"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Ok]);
}

#[test]
fn what_was_seen_to_expire_stays_away_when_the_clock_is_set_back() {
    let mut world = World::new(1, 1);
    world.settle();
    store(&mut world, 0);
    world.nodes[0].env.ahead = Duration::from_secs(10);
    assert_eq!(read(&mut world, 0), Reply::Null);
    world.nodes[0].env.ahead = Duration::ZERO;
    assert_eq!(read(&mut world, 0), Reply::Null);
}

#[test]
fn what_was_seen_to_expire_stays_away_under_a_leader_with_another_clock() {
    let (mut world, first) = World::led(3, 3);
    store(&mut world, first);
    world.nodes[first].env.ahead = Duration::from_secs(10);
    assert_eq!(read(&mut world, first), Reply::Null);
    world.isolate(first);
    world.until("another leader", |world| {
        world.leaders().iter().any(|&leader| leader != first)
    });
    let second = *world.leaders().iter().find(|&&at| at != first).unwrap();
    assert_eq!(read(&mut world, second), Reply::Null);
}

#[test]
fn only_reads_of_what_has_just_expired_make_entries() {
    let mut world = World::new(1, 1);
    world.settle();
    store(&mut world, 0);
    let last = |world: &World| world.nodes[0].turn.shard().unwrap().last_index();
    let before = last(&world);
    assert_eq!(read(&mut world, 0), Reply::bulk(b"v"));
    world.nodes[0].env.ahead = Duration::from_secs(10);
    let other = world.ask(0, &[&["get", "other"]]);
    world.settle();
    assert_eq!(world.replies(other), [Reply::Null]);
    assert_eq!(last(&world), before);
    assert_eq!(read(&mut world, 0), Reply::Null);
    assert_eq!(last(&world), before + 1);
    assert_eq!(read(&mut world, 0), Reply::Null);
    assert_eq!(last(&world), before + 1);
}

#[test]
fn while_the_disk_is_full_keys_stay_that_nobody_has_seen_expire() {
    for short_bytes in [usize::MAX, 0] {
        let mut world = World::new(1, 1);
        world.nodes[0].turn.config.short_read_bytes = short_bytes;
        world.settle();
        store(&mut world, 0);
        let env = &mut world.nodes[0].env;
        env.has_no_space = true;
        env.ahead = Duration::from_secs(10);
        for call in [
            &["get", "k"][..],
            &["dbsize"],
            &["scan", "0"],
            &["keys", "*"],
        ] {
            let read = world.ask(0, &[call]);
            world.settle();
            world.run_jobs(0);
            let reply = world.replies(read)[0].clone();
            assert!(
                !matches!(reply, Reply::Null | Reply::ZERO),
                "{call:?}: {reply:?}"
            );
        }
        world.nodes[0].env.has_no_space = false;
        let gone = world.ask(0, &[&["get", "k"]]);
        world.settle();
        world.run_jobs(0);
        assert_eq!(world.replies(gone), [Reply::Null]);
    }
}

#[test]
fn a_read_whose_entry_is_lost_had_no_effect() {
    let (mut world, first) = World::led(3, 3);
    store(&mut world, first);
    world.isolate(first);
    world.nodes[first].env.ahead = Duration::from_secs(10);
    let read = world.ask(first, &[&["get", "k"]]);
    world.settle();
    assert_eq!(world.answer(read), None);
    let asked = world.now;
    world.until("an answer", |world| world.answer(read).is_some());
    assert_eq!(world.refusal(read), Refusal::Unreachable);
    // The leader was deposed an election timeout or two later, and does not learn the entry's outcome within the request timeout.
    assert!(world.now - asked <= REQUEST_TIMEOUT + 3 * ELECTION);
}

#[test]
fn what_is_set_while_the_clock_is_behind_the_log_expires_all_the_same() {
    let mut world = World::new(1, 1);
    world.settle();
    world.nodes[0].env.ahead = Duration::from_secs(3600);
    store(&mut world, 0);
    world.nodes[0].env.ahead = Duration::ZERO;
    let lock = world.ask(0, &[&["set", "k", "v", "px", "500"]]);
    world.settle();
    assert_eq!(world.replies(lock), [Reply::Ok]);
    world.pass(Duration::from_millis(490));
    assert_eq!(read(&mut world, 0), Reply::bulk(b"v"));
    world.pass(Duration::from_millis(700));
    assert_eq!(read(&mut world, 0), Reply::Null);
}
