//! Requests during a leadership transfer.

use engine::Reply;
use shard::{Confirmation, HangUp, Refusal};

use super::world::{ELECTION, HEARTBEAT, REQUEST_TIMEOUT, World, commands_of, node_id, replica_id};
use crate::Order;

#[test]
fn a_planned_stop_costs_no_request() {
    let (mut world, leader) = World::led(4, 3);
    world.order(leader, Order::HandOver);
    let mut asked = Vec::new();
    for at in 0..4 {
        asked.push(world.ask(at, &[&["incr", "n"]]));
        world.turn(at);
    }
    world.settle();
    assert_ne!(world.leaders(), [leader]);
    // No time has passed: none of them waited for a tick.
    for ticket in asked {
        assert!(world.answer(ticket).is_some_and(Result::is_ok));
    }
}

#[test]
fn leadership_goes_to_one_that_is_there() {
    let (mut world, leader) = World::led(3, 3);
    // Among equal candidates, the first would be chosen.
    let away = world.follower();
    world.isolate(away);
    world.pass(2 * ELECTION);
    world.order(leader, Order::HandOver);
    world.settle();
    assert_eq!(world.leaders(), [3 - leader - away]);
}

#[test]
fn leadership_does_not_come_back_to_who_stops() {
    let (mut world, leader) = World::led(3, 3);
    world.order(leader, Order::HandOver);
    world.settle();
    let other = world.leaders()[0];
    assert_ne!(other, leader);
    world.order(other, Order::Lead(replica_id(leader)));
    world.settle();
    world.pass(2 * HEARTBEAT);
    world.until("somebody else leads", |world| {
        let leaders = world.leaders();
        !leaders.is_empty() && !leaders.contains(&leader)
    });
}

#[test]
fn who_stops_and_has_no_successor_serves_on() {
    let mut world = World::new(1, 1);
    world.settle();
    world.order(0, Order::HandOver);
    let write = world.ask(0, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn a_hand_over_that_fails_only_delays() {
    let (mut world, leader) = World::led(3, 3);
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    // The intended successor receives no messages.
    world.swallowed.insert((leader, others[0]));
    world.order(leader, Order::Lead(replica_id(others[0])));
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.answer(write), None);
    world.swallowed.clear();
    world.until("an answer", |world| world.answer(write).is_some());
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn a_write_that_waits_for_the_successor_ends_with_its_client() {
    let (mut world, leader) = World::led(3, 3);
    let wanted = world.follower();
    // The successor begins its election, and gets no vote.
    world.order(leader, Order::Lead(replica_id(wanted)));
    world.turn(leader);
    world.deliver();
    world.swallowed.extend((0..3).map(|from| (from, wanted)));
    world.settle();
    assert!(world.leaders().is_empty());
    let (mut commands, hang_up) = (commands_of(&[&["incr", "n"]]), HangUp::default());
    commands.set_hang_up(&hang_up);
    let write = world.submit(leader, commands);
    world.pass(HEARTBEAT);
    hang_up.set();
    world.swallowed.clear();
    world.until("an answer", |world| world.answer(write).is_some());
    assert_eq!(world.refusal(write), Refusal::Unreachable);
}

#[test]
fn a_write_that_waits_for_a_failing_hand_over_ends_with_its_client() {
    let (mut world, leader) = World::led(3, 3);
    let wanted = world.follower();
    world.swallowed.insert((leader, wanted));
    world.order(leader, Order::Lead(replica_id(wanted)));
    let (mut commands, hang_up) = (commands_of(&[&["incr", "n"]]), HangUp::default());
    commands.set_hang_up(&hang_up);
    let write = world.submit(leader, commands);
    world.pass(HEARTBEAT);
    hang_up.set();
    world.until("an answer", |world| world.answer(write).is_some());
    assert_eq!(world.refusal(write), Refusal::Unreachable);
}

#[test]
fn a_leader_takes_a_request_only_in_the_term_that_it_is_to_confirm() {
    let (mut world, leader) = World::led(3, 3);
    let submit = |world: &mut World, at, call: &[&str], confirmation| {
        let mut commands = commands_of(&[call]);
        commands.confirmation = confirmation;
        world.submit(at, commands)
    };
    let read = submit(&mut world, leader, &["get", "n"], Confirmation::Later);
    // No message has been delivered.
    world.turn(leader);
    let term = Confirmation::Of(Confirmation::owed_for(world.replies(read)).unwrap());
    let write = submit(&mut world, leader, &["incr", "n"], term);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
    world.order(leader, Order::HandOver);
    world.settle();
    for at in 0..3 {
        for call in [["incr", "n"], ["get", "n"]] {
            let late = submit(&mut world, at, &call, term);
            world.settle();
            assert_eq!(world.refusal(late), Refusal::OtherTerm);
        }
    }
    assert_eq!(world.number(leader, "n"), 1);
}

#[test]
fn a_leader_is_moved_where_it_is_wanted() {
    let (mut world, leader) = World::led(3, 3);
    let wanted = world.follower();
    world.order(leader, Order::Lead(replica_id(wanted)));
    world.settle();
    assert_eq!(world.leaders(), [wanted]);
    world.order(leader, Order::Lead(replica_id(leader)));
    world.settle();
    assert_eq!(world.leaders(), [wanted], "only who leads gives it away");
}

#[test]
fn a_read_that_waited_at_a_deposed_leader_is_answered_by_the_next() {
    let (mut world, leader) = World::led(3, 3);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert!(world.answer(write).is_some());
    world.isolate(leader);
    world.settle();
    // Its lease ends, and there is no majority to ask.
    world.now += ELECTION;
    let read = world.ask(leader, &[&["get", "n"]]);
    world.settle();
    assert_eq!(world.answer(read), None);
    world.until("another leads", |world| {
        world.leaders().iter().any(|at| *at != leader)
    });
    for at in (0..3).filter(|at| *at != leader) {
        world.connect(leader, at);
    }
    world.until("an answer", |world| world.answer(read).is_some());
    assert_eq!(world.replies(read), [Reply::bulk(b"1")]);
}

#[test]
fn a_write_that_another_leaders_entry_replaced_is_done_once_by_the_next() {
    let (mut world, leader) = World::led(3, 3);
    world.isolate(leader);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    assert_eq!(world.answer(write), None);
    world.until("another leads", |world| {
        world.leaders().iter().any(|at| *at != leader)
    });
    for at in (0..3).filter(|at| *at != leader) {
        world.connect(leader, at);
    }
    world.until("an answer", |world| world.answer(write).is_some());
    assert_eq!(world.replies(write), [Reply::ONE]);
    world.pass(4 * HEARTBEAT);
    for at in 0..3 {
        assert_eq!(world.number(at, "n"), 1);
    }
}

#[test]
fn a_write_with_an_unknown_outcome_is_uncertain() {
    let (mut world, leader) = World::led(3, 3);
    world.isolate(leader);
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.pass(REQUEST_TIMEOUT + 4 * ELECTION);
    assert_eq!(world.refusal(write), Refusal::Uncertain);
}

#[test]
fn requests_during_an_election_are_answered_after_it() {
    let mut world = World::new(3, 3);
    let asked: Vec<u64> = (0..3).map(|at| world.ask(at, &[&["incr", "n"]])).collect();
    let leader = world.elect();
    world.settle();
    for ticket in asked {
        assert!(world.answer(ticket).is_some_and(Result::is_ok));
    }
    assert_eq!(world.nodes[leader].turn.leader(), Some(node_id(leader)));
    assert_eq!(world.number(leader, "n"), 3);
}

#[test]
fn after_a_pause_in_a_hand_over_that_came_to_nothing_requests_are_taken() {
    let (mut world, leader) = World::led(3, 3);
    let to = (leader + 1) % 3;
    world.swallowed.insert((leader, to));
    world.order(leader, Order::Lead(replica_id(to)));
    world.settle();
    // Time passes without a tick before the next request.
    world.now += 3 * ELECTION;
    let write = world.ask(leader, &[&["set", "k", "v"]]);
    world.settle();
    assert_eq!(world.replies(write), [Reply::Ok]);
}
