//! Long reads, which run as jobs.

use engine::Reply;
use shard::Job;

use super::world::{At, ELECTION, REQUEST_TIMEOUT, World, replica_id};
use crate::Order;

/// Three nodes on which every read is a long one. Also returns the leader and a follower.
fn world() -> (World, At, At) {
    let (mut world, leader) = World::led(3, 3);
    for node in &mut world.nodes {
        node.turn.config.short_read_bytes = 0;
    }
    world.pass(ELECTION);
    let follower = world.follower();
    (world, leader, follower)
}

fn under_way(world: &mut World, at: At) -> Job {
    let reads = world.nodes[at].out.job.take();
    reads.expect("reads are under way")
}

/// Finishes the long reads.
fn finish(world: &mut World, at: At, reads: Job) {
    let node = &mut world.nodes[at];
    node.inputs.job = Some(reads.run(&mut node.env.keyspace));
}

#[test]
fn nothing_is_applied_while_they_run_and_all_else_goes_on() {
    let (mut world, leader, follower) = world();
    let before = world.ask(follower, &[&["set", "n", "1"]]);
    world.settle();
    assert_eq!(world.replies(before), [Reply::Ok]);
    let read = world.ask(follower, &[&["get", "n"]]);
    world.settle();
    let reads = under_way(&mut world, leader);
    let write = world.ask(follower, &[&["incr", "n"]]);
    let term = world.nodes[leader].turn.shard().unwrap().term();
    world.pass(20 * ELECTION);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.nodes[leader].turn.shard().unwrap().term(), term);
    let shard = world.nodes[leader].turn.shard().unwrap();
    assert_eq!(shard.committed(), shard.applied() + 1);
    assert!(shard.lease_until() > world.now, "short reads go on");
    // A read on a follower must not see more than a later one on the leader.
    assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [1; 3]);
    assert_eq!(world.answer(write), None);
    finish(&mut world, leader, reads);
    world.settle();
    assert_eq!(world.replies(read), [Reply::Bulk(b"1"[..].into())]);
    assert_eq!(world.replies(write), [Reply::Integer(2)]);
    assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [2; 3]);
}

#[test]
fn writes_have_their_turn_between_them() {
    let (mut world, leader, _) = world();
    world.ask(leader, &[&["get", "n"]]);
    world.settle();
    let first = under_way(&mut world, leader);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    let second = world.ask(leader, &[&["get", "n"]]);
    world.settle();
    assert!(world.nodes[leader].out.job.is_none());
    finish(&mut world, leader, first);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
    let reads = under_way(&mut world, leader);
    finish(&mut world, leader, reads);
    world.settle();
    assert_eq!(world.replies(second), [Reply::Bulk(b"1"[..].into())]);
}

#[test]
fn who_was_deposed_meanwhile_has_another_asked() {
    let (mut world, leader, follower) = world();
    let read = world.ask(leader, &[&["get", "n"]]);
    world.settle();
    let reads = under_way(&mut world, leader);
    world.isolate(leader);
    world.until("another leads", |world| {
        world.nodes[3 - leader - follower].turn.leads() || world.nodes[follower].turn.leads()
    });
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.pass(ELECTION);
    assert_eq!(world.replies(write), [Reply::ONE]);
    for other in (0..3).filter(|other| *other != leader) {
        world.connect(leader, other);
    }
    world.pass(2 * ELECTION);
    finish(&mut world, leader, reads);
    world.settle();
    assert_eq!(world.answer(read), None, "what was read may be old");
    let leads = world.leaders()[0];
    assert_ne!(leads, leader);
    let reads = under_way(&mut world, leads);
    finish(&mut world, leads, reads);
    world.settle();
    assert_eq!(world.replies(read), [Reply::Bulk(b"1"[..].into())]);
}

#[test]
fn a_replica_stays_until_they_are_done() {
    let (mut world, leader, _) = world();
    let read = world.ask(leader, &[&["get", "n"]]);
    world.settle();
    let reads = under_way(&mut world, leader);
    let replica = replica_id(leader);
    world.order(leader, Order::Destroy { replica });
    world.pass(REQUEST_TIMEOUT);
    assert!(world.nodes[leader].turn.shard().is_some());
    finish(&mut world, leader, reads);
    world.settle();
    assert!(world.nodes[leader].turn.shard().is_none());
    assert_eq!(world.replies(read), [Reply::Null]);
}

#[test]
fn a_look_at_the_locks_does_not_wait_for_them() {
    let (mut world, leader, _) = world();
    world.ask(leader, &[&["get", "n"]]);
    world.settle();
    let _reads = under_way(&mut world, leader);
    let holding = &engine::cross::protocol::HOLDING;
    let commands = shard::Commands::at_once(holding, base::Db::default(), &[b"holding", b""]);
    let look = world.submit(leader, commands);
    world.settle();
    assert!(world.answer(look).is_some());
}
