//! Followers whose disks are full.

use base::{Db, Format, ShardId};
use commands::cross::protocol::{self, LOCK, RELEASE, RESOLVE};
use commands::{Command, Reply};
use keyspace::{Claim, TransactionId};
use shard::{Commands, Priority, Refusal};

use super::world::{At, ELECTION, HEARTBEAT, PATIENCE, World, replica_id};
use crate::Order;

#[test]
fn what_a_full_disk_cannot_take_does_not_gather_in_memory() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let last = |world: &World| world.nodes[follower].turn.shard().unwrap().last_index();
    let before = last(&world);
    world.nodes[follower].outside.has_no_room = true;
    for _ in 0..5 {
        world.ask(leader, &[&["incr", "n"]]);
        world.pass(HEARTBEAT);
    }
    assert_eq!((world.number(leader, "n"), last(&world)), (5, before));
    assert_eq!(world.leaders(), [leader]);
    world.nodes[follower].outside.has_no_room = false;
    world.until("it has caught up", |world| world.number(follower, "n") == 5);
}

#[test]
fn entries_that_the_log_has_refused_are_not_applied_ahead() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.pass(HEARTBEAT);
    let before = last_index(&world, follower);
    world.nodes[follower].outside.refuses_appends = true;
    for _ in 0..5 {
        world.ask(leader, &[&["incr", "n"]]);
        world.pass(HEARTBEAT);
    }
    let shard = world.nodes[follower].turn.shard().unwrap();
    assert!(shard.committed() > before, "it knows of a commit");
    assert_eq!(world.number(follower, "n"), 0);
    world.nodes[follower].outside.refuses_appends = false;
    world.until("it has caught up", |world| world.number(follower, "n") == 5);
}

#[test]
fn what_a_majority_has_no_room_for_is_refused_and_what_frees_is_done() {
    let (mut world, leader) = World::led(3, 3);
    let before = world.ask(leader, &[&["set", "k", "v"]]);
    world.settle();
    assert_eq!(world.replies(before), [Reply::Ok]);
    let followers: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    world.nodes[followers[0]].outside.room = Some(1000);
    world.pass(HEARTBEAT);
    // One of three does no harm.
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
    world.nodes[followers[1]].outside.room = Some(1000);
    // The answer to this tells the leader.
    world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    let write = world.ask(leader, &[&["incr", "n"]]);
    let frees = world.ask(leader, &[&["del", "k"]]);
    world.settle();
    assert_eq!(world.refusal(write), Refusal::DiskFull);
    assert_eq!(world.replies(frees), [Reply::ONE]);
    world.nodes[followers[1]].outside.room = None;
    world.pass(HEARTBEAT);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Integer(3)]);
}

#[test]
fn who_does_not_answer_has_no_room_either() {
    let (mut world, leader) = World::led(3, 3);
    let followers: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    world.nodes[followers[0]].outside.room = Some(1000);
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
    world.nodes[followers[0]].outside.room = Some(1000);
    world.order(leader, Order::Lead(replica_id(followers[1])));
    world.settle();
    assert_eq!(world.leaders(), [followers[1]]);
    // The one that has room does not answer yet.
    world.swallowed.insert((leader, followers[1]));
    world.pass(HEARTBEAT);
    let write = world.ask(followers[1], &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn an_entry_is_taken_whatever_its_size_as_long_as_there_is_room_at_all() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.nodes[follower].outside.room = Some(1000);
    let large = "v".repeat(2000);
    world.ask(leader, &[&["set", "k", &large]]);
    world.settle();
    let last = |at: usize| world.nodes[at].turn.shard().unwrap().last_index();
    assert_eq!(last(follower), last(leader));
}

#[test]
fn a_write_that_only_its_leader_had_room_for_is_uncertain_in_time() {
    let (mut world, leader) = World::led(3, 3);
    for follower in others(leader) {
        world.nodes[follower].outside.has_no_room = true;
        world.nodes[follower].outside.refuses_appends = true;
    }
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.pass(PATIENCE + ELECTION);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.refusal(write), Refusal::Uncertain);
    for follower in others(leader) {
        world.nodes[follower].outside.has_no_room = false;
        world.nodes[follower].outside.refuses_appends = false;
    }
    world.pass(ELECTION);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Integer(2)]);
}

/// The disk of that node has only the space left that is reserved for recovery.
fn exhaust(world: &mut World, at: At) {
    let outside = &mut world.nodes[at].outside;
    (outside.room, outside.lowest_priority) = (Some(1000), Priority::Recovery);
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
        let locks = &world.nodes[leader].outside.keyspace.locks;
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
fn format_2_neither_reports_the_reserve_nor_asks_for_it() {
    let mut world = World::in_format(Format::V2, 3, 3);
    let leader = world.elect();
    world.pass(HEARTBEAT);
    (others(leader).into_iter()).for_each(|at| exhaust(&mut world, at));
    world.pass(HEARTBEAT);
    let frees = world.ask(leader, &[&["del", "k"]]);
    world.pass(3 * HEARTBEAT);
    assert_eq!(world.answer(frees), None);
}
