//! Writes are batched into shared entries while other entries are in flight.

use std::time::Duration;

use engine::Reply;

use super::world::{At, World};

fn last_index(world: &World, at: At) -> u64 {
    world.nodes[at].turn.shard().unwrap().last_index()
}

/// A leader of three, and the number of entries that it proposes for that many writes, one per turn, while no follower answers.
fn proposed(writes: usize, between: Duration) -> (World, At, u64) {
    let (mut world, leader) = World::led(3, 3);
    let before = last_index(&world, leader);
    let large = "v".repeat(90);
    for _ in 0..writes {
        world.ask(leader, &[&["append", "k", &large]]);
        world.turn(leader);
        world.now += between;
    }
    let entries = last_index(&world, leader) - before;
    (world, leader, entries)
}

#[test]
fn writes_are_batched_while_as_much_is_in_flight() {
    let (mut world, leader, entries) = proposed(100, Duration::ZERO);
    // The first entry has one write, and each later one about as many as are in flight.
    assert!((5..=7).contains(&entries), "{entries} entries");
    world.settle();
    let last = world.ask(leader, &[&["strlen", "k"]]);
    world.settle();
    assert_eq!(world.replies(last), [Reply::Integer(9_000)]);
}

#[test]
fn a_write_does_not_wait_for_long() {
    let (_, _, entries) = proposed(100, Duration::from_micros(2500));
    assert!(entries >= 50, "{entries} entries in 250 ms");
}

#[test]
fn a_turn_is_asked_for_when_nothing_else_would_bring_one() {
    let (mut world, leader) = World::led(3, 3);
    world.ask(leader, &[&["append", "k", "first"]]);
    world.turn(leader);
    assert_eq!(world.nodes[leader].out.next_turn, None);
    let before = last_index(&world, leader);
    world.ask(leader, &[&["append", "k", "more"]]);
    world.turn(leader);
    assert_eq!(last_index(&world, leader), before, "it gathers");
    let next_turn = world.nodes[leader].out.next_turn;
    assert_eq!(next_turn, Some(world.now + Duration::from_millis(5)));
    world.now += Duration::from_millis(5);
    world.turn(leader);
    assert_eq!(last_index(&world, leader), before + 1);
    let shard = world.nodes[leader].turn.shard().unwrap();
    assert_eq!(world.nodes[leader].out.next_turn, shard.holds_back_until());
}

#[test]
fn reads_do_not_wait_with_the_writes() {
    let (mut world, leader) = World::led(3, 3);
    world.until("a lease", |world| {
        let shard = world.nodes[leader].turn.shard().unwrap();
        shard.lease_until() > world.now
    });
    world.ask(leader, &[&["set", "k", "v"]]);
    world.turn(leader);
    let write = world.ask(leader, &[&["incr", "n"]]);
    let read = world.ask(leader, &[&["get", "k"]]);
    world.turn(leader);
    assert_eq!(world.replies(read), [Reply::Null]);
    assert_eq!(world.answer(write), None);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn large_writes_are_logged_in_several_entries_and_keep_their_order() {
    for (nodes, entries) in [(3, 3), (1, 14)] {
        let (mut world, leader) = World::led(nodes, nodes);
        let (before, value) = (last_index(&world, leader), "v".repeat(100_000));
        let tickets = [(); 14].map(|()| world.ask(leader, &[&["rpush", "k", &value]]));
        world.turn(leader);
        assert_eq!(last_index(&world, leader) - before, entries);
        world.until("the replies", |world| world.answer(tickets[13]).is_some());
        for (length, ticket) in (1..).zip(tickets) {
            assert_eq!(world.replies(ticket), [Reply::Integer(length)]);
        }
    }
}

#[test]
fn a_conditional_removal_is_logged_without_its_value_only_if_nothing_can_change_that() {
    let (value, other) = ("v".repeat(10_000), "w".repeat(10_000));
    let delex: &[&str] = &["delex", "k", "ifeq", &value];
    let delifeq: &[&str] = &["delifeq", "k", &value];
    let set: &[&str] = &["set", "k", &other];
    type Calls<'c> = &'c [&'c [&'c str]];
    let cases: [(Calls<'_>, &[i64], bool); 5] = [
        (&[delex], &[1], true),
        (&[delifeq, delex], &[1, 0], true),
        (&[&["delex", "k", "ifeq", &other]], &[0], false),
        (&[&["delex", "k", "ifne", &value]], &[0], false),
        (&[&["append", "k", "x"], delex], &[10_001, 0], false),
    ];
    let prepared = || {
        let (mut world, leader) = World::led(3, 3);
        let write = world.ask(leader, &[&["set", "k", &value]]);
        world.until("the value", |world| world.answer(write).is_some());
        (world, leader)
    };
    for (calls, replies, is_short) in cases {
        let (mut world, leader) = prepared();
        let ticket = world.ask(leader, calls);
        world.turn(leader);
        let bytes = world.nodes[leader].turn.shard().unwrap().in_flight_bytes();
        assert_eq!(bytes < 1000, is_short, "{replies:?}");
        world.until("the replies", |world| world.answer(ticket).is_some());
        let expected = Vec::from_iter(replies.iter().copied().map(Reply::Integer));
        assert_eq!(world.replies(ticket), expected);
    }
    let (mut world, leader) = prepared();
    world.ask(leader, &[set]);
    world.turn(leader);
    let behind = world.ask(leader, &[delex]);
    world.turn(leader);
    world.until("the reply", |world| world.answer(behind).is_some());
    assert_eq!(world.replies(behind), [Reply::ZERO]);
}

#[test]
fn a_blocked_client_is_served_in_the_entry_of_a_large_push() {
    let (mut world, leader) = World::led(3, 3);
    let pop = world.ask(leader, &[&["blpop", "k", "0"]]);
    world.settle();
    let before = last_index(&world, leader);
    world.ask(leader, &[&["rpush", "k", &"v".repeat(600_000)]]);
    world.until("the element", |world| world.answer(pop).is_some());
    assert_eq!(last_index(&world, leader) - before, 1);
}

#[test]
fn a_single_node_does_not_delay_writes() {
    let mut world = World::new(1, 1);
    world.settle();
    world.nodes[0].env.is_held = true;
    let before = last_index(&world, 0);
    for _ in 0..3 {
        world.ask(0, &[&["incr", "n"]]);
        world.turn(0);
    }
    assert_eq!(last_index(&world, 0) - before, 3);
}
