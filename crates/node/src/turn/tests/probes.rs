//! The probes of commands that block on several shards: one element wakes one of them, in arrival order.

use base::Db;
use engine::blocking::{Probe, READY};
use keyspace::Kind;
use shard::{Commands, Request, Ticket};

use super::world::{At, ELECTION, HEARTBEAT, World};

/// Sends a probe for the list `q`. Its ticket is `1000 * number + token`.
fn probe(world: &mut World, at: At, number: u64, token: u64, is_release: bool) {
    let argument = Probe { token, is_release }.argument(Kind::List);
    let mut commands = Commands::default();
    commands.push(&READY, Db::default(), &[b"ready", &argument, b"q"]);
    let ticket = Ticket(1000 * number + token);
    let requests = &mut world.nodes[at].inputs.requests;
    requests.push(Request { ticket, commands });
    world.settle();
}

/// The tokens 0 to 3 wait on the nodes of these numbers, and the list has got one element.
fn pushed() -> (World, At) {
    let (mut world, leader) = World::led(4, 3);
    for (token, at) in (0..).zip(0..4) {
        probe(&mut world, at, 1, token, false);
    }
    run(&mut world, leader, &["rpush", "q", "a"]);
    assert_eq!(woken(&world, 1), [0]);
    (world, leader)
}

fn run(world: &mut World, at: At, call: &[&str]) {
    world.ask(at, &[call]);
    world.settle();
}

fn woken(world: &World, number: u64) -> Vec<u64> {
    let is_woken = |token: &u64| world.answer(1000 * number + token).is_some();
    (0..4).filter(is_woken).collect()
}

#[test]
fn each_element_wakes_one_client_in_arrival_order() {
    let (mut world, leader) = pushed();
    world.pass(HEARTBEAT);
    run(&mut world, leader, &["lpop", "q"]);
    probe(&mut world, 0, 2, 0, true);
    assert_eq!(woken(&world, 1), [0]);
    run(&mut world, leader, &["rpush", "q", "b", "c"]);
    assert_eq!(woken(&world, 1), [0, 1, 2]);
}

#[test]
fn an_element_that_is_released_or_abandoned_wakes_the_next_client() {
    let (mut world, _) = pushed();
    probe(&mut world, 0, 2, 0, true);
    assert_eq!(woken(&world, 1), [0, 1]);
    world.pass(ELECTION + HEARTBEAT);
    assert_eq!(woken(&world, 1), [0, 1, 2]);
}

#[test]
fn a_client_that_lost_its_element_keeps_its_place() {
    let (mut world, leader) = pushed();
    run(&mut world, leader, &["lpop", "q"]);
    probe(&mut world, 0, 2, 0, false);
    assert!(woken(&world, 2).is_empty());
    run(&mut world, leader, &["rpush", "q", "b"]);
    assert_eq!((woken(&world, 1), woken(&world, 2)), (vec![0], vec![0]));
}
