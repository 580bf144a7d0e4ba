//! Followers whose disks are full.

use base::{Db, ShardId};
use engine::cross::protocol::{self, LOCK, RELEASE, RESOLVE};
use engine::{Command, Reply};
use keyspace::{Claim, TransactionId};
use shard::{Commands, Priority, Refusal};

use super::world::{At, ELECTION, HEARTBEAT, REQUEST_TIMEOUT, World, replica_id};
use crate::Order;

#[test]
fn entries_do_not_accumulate_in_memory_on_a_full_disk() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let last = |world: &World| world.nodes[follower].turn.shard().unwrap().last_index();
    let before = last(&world);
    world.nodes[follower].env.has_no_space = true;
    for _ in 0..5 {
        world.ask(leader, &[&["incr", "n"]]);
        world.pass(HEARTBEAT);
    }
    assert_eq!((world.number(leader, "n"), last(&world)), (5, before));
    assert_eq!(world.leaders(), [leader]);
    world.nodes[follower].env.has_no_space = false;
    world.until("it has caught up", |world| world.number(follower, "n") == 5);
}

#[test]
fn entries_that_the_log_has_refused_are_not_applied_ahead() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.pass(HEARTBEAT);
    let before = last_index(&world, follower);
    world.nodes[follower].env.refuses_appends = true;
    for _ in 0..5 {
        world.ask(leader, &[&["incr", "n"]]);
        world.pass(HEARTBEAT);
    }
    let shard = world.nodes[follower].turn.shard().unwrap();
    assert!(shard.committed() > before, "it knows of a commit");
    assert_eq!(world.number(follower, "n"), 0);
    world.nodes[follower].env.refuses_appends = false;
    world.until("it has caught up", |world| world.number(follower, "n") == 5);
}

#[test]
fn a_full_majority_refuses_growth_and_accepts_deletes() {
    let (mut world, leader) = World::led(3, 3);
    let before = world.ask(leader, &[&["set", "k", "v"]]);
    world.settle();
    assert_eq!(world.replies(before), [Reply::Ok]);
    let followers: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    world.nodes[followers[0]].env.room = Some(1000);
    world.pass(HEARTBEAT);
    // One full disk of three does no harm.
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
    world.nodes[followers[1]].env.room = Some(1000);
    // The response to this write reports the full disk to the leader.
    world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    let write = world.ask(leader, &[&["incr", "n"]]);
    let frees = world.ask(leader, &[&["del", "k"]]);
    world.settle();
    assert_eq!(world.refusal(write), Refusal::DiskFull);
    assert_eq!(world.replies(frees), [Reply::ONE]);
    world.nodes[followers[1]].env.room = None;
    world.pass(HEARTBEAT);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Integer(3)]);
}

#[test]
fn a_silent_follower_counts_as_full() {
    let (mut world, leader) = World::led(3, 3);
    let followers: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    world.nodes[followers[0]].env.room = Some(1000);
    for (from, to) in [(followers[1], leader), (leader, followers[1])] {
        world.swallowed.insert((from, to));
    }
    world.pass(8 * HEARTBEAT);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.refusal(write), Refusal::DiskFull);
}

#[test]
fn a_new_leader_waits_for_the_answers_of_others_before_it_counts_them_as_full() {
    let (mut world, leader) = World::led(3, 3);
    let followers: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    world.nodes[followers[0]].env.room = Some(1000);
    world.order(leader, Order::Lead(replica_id(followers[1])));
    world.settle();
    assert_eq!(world.leaders(), [followers[1]]);
    // The follower with free space does not answer yet.
    world.swallowed.insert((leader, followers[1]));
    world.pass(HEARTBEAT);
    let write = world.ask(followers[1], &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn an_entry_is_taken_whatever_its_size_as_long_as_there_is_space_at_all() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.nodes[follower].env.room = Some(1000);
    let large = "v".repeat(2000);
    world.ask(leader, &[&["set", "k", &large]]);
    world.settle();
    let last = |at: usize| world.nodes[at].turn.shard().unwrap().last_index();
    assert_eq!(last(follower), last(leader));
}

#[test]
fn a_write_that_only_its_leader_had_space_for_is_uncertain_in_time() {
    let (mut world, leader) = World::led(3, 3);
    for follower in others(leader) {
        world.nodes[follower].env.has_no_space = true;
        world.nodes[follower].env.refuses_appends = true;
    }
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.pass(REQUEST_TIMEOUT + ELECTION);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.refusal(write), Refusal::Uncertain);
    for follower in others(leader) {
        world.nodes[follower].env.has_no_space = false;
        world.nodes[follower].env.refuses_appends = false;
    }
    world.pass(ELECTION);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Integer(2)]);
}

/// The disk of that node has only the space left that is reserved for recovery.
fn exhaust(world: &mut World, at: At) {
    let env = &mut world.nodes[at].env;
    (env.room, env.lowest_priority) = (Some(1000), Priority::Recovery);
}

fn others(leader: At) -> Vec<At> {
    (0..3).filter(|at| *at != leader).collect()
}

fn last_index(world: &World, at: At) -> u64 {
    world.nodes[at].turn.shard().unwrap().last_index()
}

fn transaction(nonce: u64) -> TransactionId {
    TransactionId {
        nonce,
        home: ShardId(0),
        epoch: 0,
    }
}

fn step(world: &mut World, at: At, command: &Command, argument: &[u8]) -> u64 {
    let mut commands = Commands::default();
    let args = [command.spec.name.as_bytes(), argument];
    commands.push(command, Db::default(), &args);
    let ticket = world.submit(at, commands);
    world.pass(2 * HEARTBEAT);
    ticket
}

#[test]
fn a_new_leader_serves_reads_from_the_reserve_of_its_followers() {
    let (mut world, leader) = World::led(3, 3);
    world.ask(leader, &[&["mset", "k", "v", "gone", "v"]]);
    world.pass(HEARTBEAT);
    (others(leader).into_iter()).for_each(|at| exhaust(&mut world, at));
    // The leader does not know yet, so the reserve must take this entry.
    let in_flight = world.ask(leader, &[&["del", "gone"]]);
    world.pass(3 * HEARTBEAT);
    assert_eq!(world.replies(in_flight), [Reply::ONE]);
    let later = world.ask(leader, &[&["del", "k"]]);
    world.settle();
    assert_eq!(world.refusal(later), Refusal::DiskFull);

    world.isolate(leader);
    world.pass(4 * ELECTION);
    let read = world.ask(others(leader)[0], &[&["exists", "k", "gone"]]);
    world.pass(HEARTBEAT);
    assert_eq!(world.replies(read), [Reply::ONE]);
}

#[test]
fn the_reserve_releases_locks_and_takes_no_new_ones() {
    let (mut world, leader) = World::led(3, 3);
    let lock = |nonce| protocol::lock_argument(transaction(nonce), 1500, &Claim::default());
    let id = |nonce| protocol::ids_argument([transaction(nonce)]);
    step(&mut world, leader, &LOCK, &lock(1));
    step(&mut world, leader, &LOCK, &lock(2));
    let holders = |world: &World| {
        let locks = &world.nodes[leader].env.keyspace.locks;
        locks.holders().len()
    };
    (0..3).for_each(|at| exhaust(&mut world, at));
    world.pass(HEARTBEAT);
    for (command, argument) in [(&LOCK, lock(3)), (&RELEASE, id(3))] {
        let refused = step(&mut world, leader, command, &argument);
        assert_eq!(world.refusal(refused), Refusal::DiskFull);
    }
    assert_eq!(holders(&world), 2);
    step(&mut world, leader, &RELEASE, &id(1));
    assert_eq!(holders(&world), 1);
    step(&mut world, leader, &RESOLVE, &id(2));
    assert_eq!(holders(&world), 0);
}

#[test]
fn a_read_of_an_expired_key_does_not_wait_for_exhausted_followers() {
    let (mut world, leader) = World::led(3, 3);
    world.ask(leader, &[&["set", "k", "v", "px", "1000"]]);
    world.pass(HEARTBEAT);
    (others(leader).into_iter()).for_each(|at| exhaust(&mut world, at));
    let before = last_index(&world, leader);
    world.pass(4 * ELECTION);
    let read = world.ask(leader, &[&["exists", "k"]]);
    world.settle();
    assert_eq!(world.replies(read), [Reply::ONE]);
    assert_eq!(last_index(&world, leader), before);
}

#[test]
fn a_follower_keeps_its_reserve_while_the_others_make_a_majority() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    exhaust(&mut world, follower);
    world.pass(HEARTBEAT);
    let before = last_index(&world, follower);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.pass(3 * HEARTBEAT);
    assert_eq!(world.replies(write), [Reply::ONE]);
    assert_eq!(last_index(&world, follower), before);
}

#[test]
fn a_forwarded_write_that_is_stuck_in_the_log_is_neither_refused_nor_sent_again() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let write = world.ask(follower, &[&["incr", "n"]]);
    (others(leader).into_iter()).for_each(|at| world.nodes[at].env.has_no_space = true);
    world.pass(4 * REQUEST_TIMEOUT);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.refusal(write), Refusal::Uncertain);
    (others(leader).into_iter()).for_each(|at| world.nodes[at].env.has_no_space = false);
    world.pass(4 * ELECTION);
    assert_eq!(world.number(leader, "n"), 1);
}
