//! The outcomes that a node learns by asking a leader.

use engine::Reply;
use engine::cross::Halt;
use shard::Refusal;

use super::world::{At, HEARTBEAT, REQUEST_TIMEOUT, World, commands_of, node_id};
use crate::Order;

/// The node without a replica.
const REMOTE: At = 3;
const CALLS: &[&[&str]] = &[
    &["get", "n"],
    &["incr", "n"],
    &["get", "n"],
    &["incr", "n"],
    &["get", "n"],
];

fn four() -> (World, At) {
    let (mut world, leader) = World::led(4, 3);
    report(&mut world, leader);
    (world, leader)
}

fn report(world: &mut World, leader: At) {
    let status = world.nodes[leader].turn.status().unwrap();
    world.order(REMOTE, Order::Progress(status.term, status.commit));
    world.order(
        REMOTE,
        Order::Hint {
            leader: Some(node_id(leader)),
        },
    );
    world.settle();
}

fn fail_over(world: &mut World, old: At) -> At {
    world.isolate(old);
    let other = |world: &World| world.leaders().into_iter().find(|it| *it != old);
    world.until("another leader", |world| other(world).is_some());
    let new = other(world).unwrap();
    report(world, new);
    world.pass(2 * HEARTBEAT);
    new
}

#[track_caller]
fn assert_ran_once(world: &World, write: u64, leader: At) {
    assert_eq!(
        world.replies(write)[..4],
        [
            Reply::Null,
            Reply::ONE,
            Reply::bulk(b"1"),
            Reply::Integer(2)
        ]
    );
    assert_eq!(world.number(leader, "n"), 2);
}

#[test]
fn the_next_leader_has_the_replies_up_to_the_last_write() {
    let (mut world, leader) = four();
    world.swallowed.insert((leader, REMOTE));
    let write = world.ask(REMOTE, CALLS);
    world.settle();
    let next = fail_over(&mut world, leader);
    assert_ran_once(&world, write, next);
    assert_eq!(world.replies(write)[4], Halt::Again.reply());
}

#[test]
fn a_write_that_the_next_leader_lacks_is_sent_again() {
    let (mut world, leader) = four();
    world.swallowed.extend((0..4).map(|to| (leader, to)));
    let write = world.ask(REMOTE, CALLS);
    world.settle();
    let next = fail_over(&mut world, leader);
    assert_ran_once(&world, write, next);
}

#[test]
fn a_popped_element_comes_from_the_next_leader() {
    let (mut world, leader) = four();
    let pop = world.ask(REMOTE, &[&["blpop", "q", "0"]]);
    world.settle();
    world.ask(leader, &[&["rpush", "q", "1", "2"]]);
    world.until_accepted(REMOTE, leader);
    world.swallowed.insert((leader, REMOTE));
    world.settle();
    fail_over(&mut world, leader);
    assert_eq!(
        world.replies(pop),
        [Reply::Array(vec![Reply::bulk(b"q"), Reply::bulk(b"1")])]
    );
}

#[test]
fn a_leader_that_stays_refuses_a_write_that_arrives_after_its_inquiry() {
    for has_replica in [false, true] {
        let (mut world, leader) = four();
        let origin = if has_replica {
            world.follower()
        } else {
            REMOTE
        };
        let write = world.ask(origin, CALLS);
        world.turn(origin);
        let late = world.mail.pop_back().unwrap();
        world.disconnect(origin, leader);
        world.connect(origin, leader);
        world.until("an answer", |world| world.answer(write).is_some());
        world.mail.push_back(late);
        world.pass(REQUEST_TIMEOUT);
        assert_ran_once(&world, write, leader);
    }
}

#[test]
fn a_leader_that_may_have_skipped_the_entry_leaves_it_uncertain() {
    let (mut world, leader) = four();
    // That is before the snapshot with which the replicas began.
    world.order(REMOTE, Order::Progress(0, 0));
    let write = world.ask(REMOTE, CALLS);
    world.turn(REMOTE);
    let next = fail_over(&mut world, leader);
    world.pass(2 * REQUEST_TIMEOUT);
    assert_eq!(
        (world.refusal(write), world.number(next, "n")),
        (Refusal::Uncertain, 0)
    );
}

#[test]
fn a_pop_outlasts_a_partition_of_its_node() {
    for role in 0..3 {
        let (mut world, leader) = four();
        let origin = [leader, world.follower(), REMOTE][role];
        world.ask(leader, &[&["rpush", "q", "1", "2"]]);
        world.pass(HEARTBEAT);
        let mut commands = commands_of(&[&["lpop", "q"]]);
        commands.set_hang_up(&shard::HangUp::default());
        let others = (0..4).filter(|it| *it != origin);
        world
            .swallowed
            .extend(others.clone().map(|from| (from, origin)));
        let set = world.ask(origin, &[&["set", "k", "1"]]);
        let pop = world.submit(origin, commands);
        world.pass(HEARTBEAT);
        world.isolate(origin);
        world.pass(10 * REQUEST_TIMEOUT);
        assert_eq!(world.refusal(set), Refusal::Uncertain);
        world.swallowed.clear();
        others.for_each(|other| world.connect(origin, other));
        world.until("an answer", |world| world.answer(pop).is_some());
        assert_eq!(world.replies(pop), [Reply::bulk(b"1")], "{role}");
    }
}
