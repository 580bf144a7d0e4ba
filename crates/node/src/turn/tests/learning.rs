//! A node determines the outcome of forwarded writes from its own log when the leader does not respond.

use engine::Reply;
use shard::Refusal;

use super::world::{At, HEARTBEAT, REQUEST_TIMEOUT, World, node_id, replica_id};
use crate::wire::Envelope;
use crate::{FromPeer, Order};

/// Three nodes with replicas, one that leads, one that forwards and one more.
fn three() -> (World, At, At, At) {
    let (world, leader) = World::led(3, 3);
    let follower = world.follower();
    (world, leader, follower, 3 - leader - follower)
}

/// A write that has reached the leader, whose responses are lost.
fn taken_in_silence() -> (World, At, At, u64) {
    let (mut world, leader, follower, _) = three();
    let write = world.ask(follower, &[&["get", "n"], &["incr", "n"], &["get", "n"]]);
    world.turn(follower);
    world.deliver();
    world.swallowed.insert((leader, follower));
    (world, leader, follower, write)
}

#[track_caller]
fn assert_incremented_once(world: &World, write: u64) {
    let one = Reply::bulk(b"1");
    assert_eq!(world.replies(write), [Reply::Null, Reply::ONE, one]);
}

#[test]
fn a_write_that_the_leader_took_before_it_went_is_answered_from_the_log() {
    let (mut world, leader, follower, write) = taken_in_silence();
    world.settle();
    assert_eq!(world.number(leader, "n"), 1);
    world.isolate(leader);
    world.settle();
    assert_eq!(world.answer(write), None);
    world.until("an answer", |world| world.answer(write).is_some());
    assert_incremented_once(&world, write);
    assert_eq!(world.number(follower, "n"), 1);
}

#[test]
fn a_write_that_a_lost_leader_did_not_take_goes_to_the_next_one() {
    let (mut world, leader, follower, other) = three();
    let write = world.ask(follower, &[&["get", "n"], &["incr", "n"], &["get", "n"]]);
    world.turn(follower);
    world.isolate(leader);
    world.until("an answer", |world| world.answer(write).is_some());
    assert_incremented_once(&world, write);
    world.connect(leader, follower);
    world.connect(leader, other);
    world.pass(2 * REQUEST_TIMEOUT);
    for at in 0..3 {
        assert_eq!(world.number(at, "n"), 1);
    }
}

#[test]
fn a_write_that_only_a_lost_leader_has_goes_to_the_next_one() {
    let (mut world, leader, follower, write) = taken_in_silence();
    let other = 3 - leader - follower;
    world.swallowed.insert((leader, other));
    world.settle();
    let last = |at: At| world.nodes[at].turn.shard().unwrap().last_index();
    assert!(last(leader) > last(follower));
    world.isolate(leader);
    world.until("an answer", |world| world.answer(write).is_some());
    assert_incremented_once(&world, write);
    world.swallowed.clear();
    world.connect(leader, follower);
    world.connect(leader, other);
    world.pass(REQUEST_TIMEOUT);
    assert_eq!(world.number(leader, "n"), 1);
}

#[test]
fn no_leader_of_a_later_term_takes_what_its_node_may_have_given_up() {
    let (mut world, leader, follower, _) = three();
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.turn(follower);
    let (from, late) = world.mail.pop_back().unwrap();
    // The write is in flight for so long that another node has led meanwhile, and now the first one leads again.
    world.isolate(leader);
    world.until("an answer", |world| world.answer(write).is_some());
    for other in (0..3).filter(|other| *other != leader) {
        world.connect(leader, other);
    }
    world.pass(REQUEST_TIMEOUT);
    let next = world.leaders()[0];
    world.order(next, Order::Lead(replica_id(leader)));
    world.until("it leads again", |world| world.leaders() == [leader]);
    world.mail.push_back((from, late));
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
    assert_eq!(world.number(leader, "n"), 1);
}

#[test]
fn a_leader_that_is_ahead_of_the_log_here_is_asked_again() {
    let (mut world, leader, follower, _) = three();
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.turn(follower);
    let (_, envelope) = world.mail.pop_back().unwrap();
    // This is the refusal of a leader whose term is later than the write allows.
    let refused = FromPeer::Forwarded {
        from: node_id(leader),
        id: envelope.forwards.start,
        outcome: Err(Refusal::NotLeader {
            leader: Some(node_id(leader)),
        }),
    };
    world.nodes[follower].inputs.from_peers.push(refused);
    world.settle();
    assert_eq!(world.replies(write), [Reply::ONE]);
}

#[test]
fn without_its_replica_a_node_does_not_learn_what_became_of_a_write() {
    let (mut world, leader, follower, write) = taken_in_silence();
    world.settle();
    let replica = replica_id(follower);
    world.order(follower, Order::Destroy { replica });
    world.isolate(leader);
    world.pass(REQUEST_TIMEOUT);
    assert_eq!(world.answer(write), None);
    world.pass(REQUEST_TIMEOUT);
    assert_eq!(world.refusal(write), Refusal::Uncertain);
}

#[test]
fn an_element_that_was_popped_for_somebody_reaches_him_though_the_leader_is_gone() {
    let (mut world, leader, follower, _) = three();
    let pop = world.ask(follower, &[&["blpop", "q", "0"]]);
    world.settle();
    world.ask(leader, &[&["rpush", "q", "1"]]);
    world.until_accepted(follower, leader);
    while world.deliver() {}
    world.turn(leader);
    // The entry with the pop is replicated, but its response is lost.
    while world.deliver() {}
    world.swallowed.insert((leader, follower));
    world.settle();
    world.isolate(leader);
    world.until("an answer", |world| world.answer(pop).is_some());
    let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec().into());
    assert_eq!(
        world.replies(pop),
        [Reply::Array(vec![bulk("q"), bulk("1")])]
    );
}

#[test]
fn a_reply_that_was_lost_with_the_connection_comes_from_the_log() {
    let (mut world, leader, follower, write) = taken_in_silence();
    world.settle();
    world.disconnect(leader, follower);
    world.settle();
    world.swallowed.clear();
    world.connect(leader, follower);
    let until = world.now + 2 * REQUEST_TIMEOUT;
    while world.now < until {
        let from = node_id(leader);
        let inputs = &mut world.nodes[follower].inputs;
        inputs.from_peers.push(FromPeer::Working { from });
        world.tick();
    }
    assert_incremented_once(&world, write);
}

#[test]
fn a_write_that_met_the_old_leader_during_an_election_goes_to_the_next_one() {
    let (mut world, leader, follower, other) = three();
    let term = |world: &World| world.nodes[follower].turn.shard().unwrap().term();
    let old_term = term(&world);
    for one in [follower, other] {
        world.swallowed.extend([(leader, one), (one, leader)]);
    }
    // The follower knows of the next term, and of no leader in it.
    let mut rounds = 0;
    while term(&world) == old_term {
        rounds += 1;
        assert!(rounds < 10_000, "there is no election");
        if world.mail.is_empty() {
            world.now += HEARTBEAT / 2;
        }
        world.deliver();
        for at in [other, follower] {
            world.nodes[at].inputs.tick = world.mail.is_empty();
            world.turn(at);
            world.nodes[at].env.sync();
        }
    }
    assert_eq!(world.nodes[follower].turn.leader(), None);
    world.swallowed.clear();
    let leader_id = Some(node_id(leader));
    world.order(follower, Order::Hint { leader: leader_id });
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.turn(follower);
    let is_of_write = |(_, envelope): &(At, Envelope)| !envelope.forwards.is_empty();
    let at = world.mail.iter().position(is_of_write).unwrap();
    let (_, envelope) = world.mail.remove(at).unwrap();
    assert_eq!(envelope.to, node_id(leader));
    world.mail.push_front((follower, envelope));
    world.deliver();
    let last = |world: &World| world.nodes[leader].turn.shard().unwrap().last_index();
    let before = last(&world);
    world.turn(leader);
    assert!(last(&world) > before, "the old leader has taken it");
    world.isolate(leader);
    world.until("an answer", |world| world.answer(write).is_some());
    assert_eq!(world.replies(write), [Reply::ONE]);
    world.connect(leader, follower);
    world.connect(leader, other);
    world.pass(REQUEST_TIMEOUT);
    assert_eq!(world.number(leader, "n"), 1);
}
