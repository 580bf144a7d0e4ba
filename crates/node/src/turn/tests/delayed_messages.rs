//! A busy leader delays its messages to replicas that no commit waits for.

use std::time::Duration;

use engine::Reply;
use keyspace::Classes;

use super::world::{At, World};
use crate::Order;

/// Two clients write at once. Returns the ticket of the second.
fn write_twice(world: &mut World, leader: At) -> u64 {
    world.ask(leader, &[&["incr", "n"]]);
    let ticket = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    ticket
}

/// The nodes that lack entries of the leader.
fn behind(world: &World, leader: At) -> Vec<At> {
    let last = |at: At| world.nodes[at].turn.shard().unwrap().last_index();
    let all = 0..world.nodes.len();
    all.filter(|&at| last(at) < last(leader)).collect()
}

/// Advances the clock to the leader's next requested turn.
fn ring(world: &mut World, leader: At) {
    let at = world.nodes[leader].out.next_turn.unwrap();
    assert!(at <= world.now + Duration::from_millis(5));
    world.now = at;
    world.settle();
}

#[test]
fn a_majority_gets_entries_at_once_and_the_others_a_moment_later() {
    for voters in [3, 4, 5] {
        let (mut world, leader) = World::led(voters, voters);
        for round in 1..=5 {
            let ticket = write_twice(&mut world, leader);
            assert_eq!(world.replies(ticket), [Reply::Integer(2 * round)]);
        }
        let spared = behind(&world, leader);
        assert_eq!(spared.len(), (voters - 1) / 2);
        ring(&mut world, leader);
        for at in 0..voters {
            assert_eq!(world.number(at, "n"), 10);
        }
        ring(&mut world, leader);
        assert_eq!(world.nodes[leader].out.next_turn, None);
    }
}

#[test]
fn close_writes_of_one_client_spare_a_follower_until_copies_are_wanted() {
    for (gap_micros, spared) in [(10, 1), (2500, 0)] {
        let (mut world, leader) = World::led(3, 3);
        for count in 1..=12 {
            world.now += Duration::from_micros(gap_micros);
            let ticket = world.ask(leader, &[&["incr", "n"]]);
            world.settle();
            assert_eq!(world.replies(ticket), [Reply::Integer(count)]);
        }
        assert_eq!(behind(&world, leader).len(), spared);
        world.order(leader, Order::CopiesWanted);
        world.settle();
        assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [12; 3]);
    }
}

#[test]
fn nothing_is_held_back_of_one_client_after_the_other() {
    let (mut world, leader) = World::led(3, 3);
    for count in 1..=3 {
        world.ask(leader, &[&["incr", "n"]]);
        world.settle();
        assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [count; 3]);
    }
}

#[test]
fn a_follower_that_falls_silent_is_waited_for_once() {
    let (mut world, leader) = World::led(3, 3);
    write_twice(&mut world, leader);
    write_twice(&mut world, leader);
    let prompt = 3 - leader - behind(&world, leader)[0];
    world.swallowed.insert((leader, prompt));
    let ticket = write_twice(&mut world, leader);
    assert_eq!(world.answer(ticket), None);
    ring(&mut world, leader);
    assert_eq!(world.replies(ticket), [Reply::Integer(6)]);
    let ticket = write_twice(&mut world, leader);
    assert_eq!(world.replies(ticket), [Reply::Integer(8)]);
}

#[test]
fn little_is_held_back() {
    let (mut world, leader) = World::led(3, 3);
    for count in 1..=100 {
        write_twice(&mut world, leader);
        assert!((0..3).all(|at| world.number(at, "n") + 2 * 16 >= 2 * count));
    }
    world.ask(leader, &[&["set", "k", &"v".repeat(64 << 10)]]);
    world.settle();
    assert!(behind(&world, leader).is_empty());
}

#[test]
fn nothing_is_held_back_from_nodes_that_tell_their_clients_of_changes() {
    let (mut world, leader) = World::led(3, 3);
    for at in (0..3).filter(|&at| at != leader) {
        world.want_notices(at, Classes::EVERY);
    }
    write_twice(&mut world, leader);
    ring(&mut world, leader);
    write_twice(&mut world, leader);
    write_twice(&mut world, leader);
    assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [6; 3]);
}

#[test]
fn nothing_is_held_back_from_followers_while_reads_wait_for_them() {
    let (mut world, leader) = World::led(3, 3);
    (0..3).for_each(|at| world.order(at, Order::ReadsWait));
    write_twice(&mut world, leader);
    ring(&mut world, leader);
    write_twice(&mut world, leader);
    write_twice(&mut world, leader);
    assert_eq!([0, 1, 2].map(|at| world.number(at, "n")), [6; 3]);
    world.pass(Duration::from_secs(1));
    for _ in 0..4 {
        write_twice(&mut world, leader);
    }
    assert_eq!(behind(&world, leader).len(), 1);
}

#[test]
fn what_a_script_publishes_is_not_held_back() {
    let (mut world, leader) = World::led(3, 3);
    write_twice(&mut world, leader);
    world.ask(leader, &[&["eval", "redis.call('publish', 'c', 'm')", "0"]]);
    world.settle();
    assert!(world.nodes.iter().all(|node| !node.out.notices.is_empty()));
}

#[test]
fn of_two_that_are_as_far_the_slower_one_is_spared() {
    for after_leader in [1, 2] {
        let (mut world, leader) = World::led(3, 3);
        let slow = (leader + after_leader) % 3;
        world.nodes[slow].env.is_held = true;
        write_twice(&mut world, leader);
        world.nodes[slow].env.is_held = false;
        world.settle();
        write_twice(&mut world, leader);
        assert_eq!(behind(&world, leader), [slow]);
    }
}
