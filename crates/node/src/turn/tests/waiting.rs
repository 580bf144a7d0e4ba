//! Blocking commands: the order in which clients are served, and their behaviour under faults.

use std::time::Duration;

use engine::Reply;
use shard::{Refusal, Ticket};

use super::world::{At, HEARTBEAT, REQUEST_TIMEOUT, World, node_id};
use crate::turn::waits::WAKE_UP_TIMEOUT;
use crate::{Cancellation, FromPeer, Order};

/// The reply to a pop of one element.
fn popped(key: &str, element: &str) -> [Reply<'static>; 1] {
    let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec().into());
    [Reply::Array(vec![bulk(key), bulk(element)])]
}

impl World {
    pub(super) fn ask_and_settle(&mut self, at: At, call: &[&str]) -> u64 {
        let ticket = self.ask(at, &[call]);
        self.settle();
        ticket
    }

    fn leave(&mut self, at: At, ticket: u64, is_gone: bool) {
        let ticket = Ticket(ticket);
        self.nodes[at]
            .inputs
            .cancellations
            .push(Cancellation { ticket, is_gone });
        self.settle();
    }

    fn hold_syncs(&mut self, held: bool) {
        for node in &mut self.nodes {
            node.env.is_held = held;
        }
    }

    #[track_caller]
    fn assert_left(&self, key: &str, elements: &[&str]) {
        let keyspace = self.nodes[self.leaders()[0]].env.keyspace();
        let list = keyspace.list(base::Db::default(), key.as_bytes(), keyspace.stamp());
        let mut left = Vec::new();
        if let Some(list) = list.unwrap() {
            list.range(0..list.len(), &mut |element| {
                left.push(String::from_utf8(element.to_bytes().to_vec()).unwrap());
            });
        }
        assert_eq!(left, elements);
    }
}

#[test]
fn blocked_clients_of_all_nodes_are_served_in_arrival_order() {
    let (mut world, leader) = World::led(4, 3);
    let nodes = [3, leader, 0, 1, 2, 3, leader];
    let waiting: Vec<u64> = nodes
        .iter()
        .map(|at| world.ask_and_settle(*at, &["blpop", "q", "0"]))
        .collect();
    assert!(waiting.iter().all(|ticket| world.answer(*ticket).is_none()));
    // Several at once, and one by one.
    world.ask_and_settle(0, &["rpush", "q", "0", "1", "2", "3"]);
    for number in 4..7 {
        world.ask_and_settle(1, &["rpush", "q", &number.to_string()]);
    }
    for (number, ticket) in waiting.iter().enumerate() {
        assert_eq!(world.replies(*ticket), popped("q", &number.to_string()));
    }
    world.ask_and_settle(1, &["rpush", "q", "8"]);
    world.assert_left("q", &["8"]);
    let at_once = world.ask_and_settle(3, &["brpop", "p", "q", "0"]);
    assert_eq!(world.replies(at_once), popped("q", "8"));
}

#[test]
fn whatever_brings_a_list_to_a_key_ends_a_wait() {
    let (mut world, leader) = World::led(3, 3);
    let ways: [&[&[&str]]; 4] = [
        &[&["rpush", "other", "1"], &["rename", "other", "q"]],
        &[&["rpush", "other", "1"], &["copy", "other", "q"]],
        &[
            &["rpush", "other", "1"],
            &["lmove", "other", "q", "left", "left"],
        ],
        &[&["set", "q", "text"], &["del", "q"], &["lpush", "q", "1"]],
    ];
    for (way, at) in ways.iter().zip([0, 1, 2, leader]) {
        let waiting = world.ask_and_settle(at, &["blpop", "q", "0"]);
        world.ask(leader, way);
        world.settle();
        assert_eq!(world.replies(waiting), popped("q", "1"), "{way:?}");
        world.ask_and_settle(leader, &["flushall"]);
    }
}

#[test]
fn another_type_is_refused_at_once_and_passed_over_later() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let waiting = world.ask_and_settle(follower, &["blpop", "a", "b", "0"]);
    world.ask_and_settle(leader, &["set", "a", "text"]);
    assert!(world.answer(waiting).is_none());
    let refused = world.ask_and_settle(follower, &["blpop", "a", "b", "0"]);
    assert!(world.replies(refused)[0].is_error());
    world.ask_and_settle(leader, &["rpush", "b", "1"]);
    assert_eq!(world.replies(waiting), popped("b", "1"));
}

#[test]
fn nothing_is_taken_for_who_has_left() {
    let (mut world, leader) = World::led(3, 3);
    for at in [leader, world.follower()] {
        let gone = world.ask_and_settle(at, &["blpop", "q", "0"]);
        let late = world.ask_and_settle(at, &["blpop", "q", "0"]);
        let waiting = world.ask_and_settle(at, &["blpop", "q", "0"]);
        world.leave(at, gone, true);
        world.leave(at, late, false);
        assert_eq!(world.replies(late), []);
        world.ask_and_settle(leader, &["rpush", "q", "1", "2"]);
        assert_eq!(world.replies(waiting), popped("q", "1"));
        world.assert_left("q", &["2"]);
        world.ask_and_settle(leader, &["del", "q"]);
    }
}

#[test]
fn a_cancelled_wake_up_serves_the_next_client() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let first = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    let second = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    // The push and the cancellation cross each other.
    world.ask(leader, &[&["rpush", "q", "1"]]);
    let ticket = Ticket(first);
    let is_gone = true;
    world.nodes[follower]
        .inputs
        .cancellations
        .push(Cancellation { ticket, is_gone });
    world.settle();
    assert_eq!(world.replies(second), popped("q", "1"));
}

#[test]
fn a_client_that_disconnected_before_its_wake_up_pops_nothing() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let pop = world.ask(follower, &[&["blpop", "q", "0"]]);
    world.turn(follower);
    let ticket = Ticket(pop);
    let is_gone = true;
    let cancellations = &mut world.nodes[follower].inputs.cancellations;
    cancellations.push(Cancellation { ticket, is_gone });
    while world.deliver() {}
    world.turn(leader);
    // The message that the command is blocked arrives together with its wake-up.
    world.ask(leader, &[&["rpush", "q", "1"]]);
    for _ in 0..10 {
        for other in (0..3).filter(|other| *other != follower) {
            world.turn(other);
            world.nodes[other].env.sync();
        }
        while world.deliver() {}
    }
    world.settle();
    world.assert_left("q", &["1"]);
}

#[test]
fn blocked_clients_move_to_a_new_leader_in_order() {
    let (mut world, leader) = World::led(4, 3);
    let nodes = [3, 3, leader, leader];
    let waiting: Vec<u64> = nodes
        .iter()
        .map(|at| world.ask_and_settle(*at, &["blpop", "q", "0"]))
        .collect();
    world.isolate(leader);
    world.until("another leader", |world| {
        world.leaders().iter().any(|at| *at != leader)
    });
    world.pass(Duration::from_secs(4));
    assert!(waiting.iter().all(|ticket| world.answer(*ticket).is_none()));
    let next = world
        .leaders()
        .into_iter()
        .find(|at| *at != leader)
        .unwrap();
    world.ask_and_settle(next, &["rpush", "q", "0", "1", "2"]);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.replies(waiting[0]), popped("q", "0"));
    assert_eq!(world.replies(waiting[1]), popped("q", "1"));
    assert!(world.answer(waiting[2]).is_none());
    for other in (0..4).filter(|other| *other != leader) {
        world.connect(leader, other);
    }
    world.until("the third is served", |world| {
        world.answer(waiting[2]).is_some()
    });
    assert_eq!(world.replies(waiting[2]), popped("q", "2"));
    world.ask_and_settle(next, &["rpush", "q", "3"]);
    world.until("the last is served", |world| {
        world.answer(waiting[3]).is_some()
    });
    assert_eq!(world.replies(waiting[3]), popped("q", "3"));
}

#[test]
fn a_command_that_a_former_leader_queues_late_moves_to_the_new_leader() {
    let commands = [
        ("blpop q 0", "rpush q 1"),
        ("blmove q r left left 0", "rpush q 1"),
        ("bzpopmin q 0", "zadd q 1 a"),
        ("xread block 0 streams s 0", "xadd s 1-0 f v"),
        ("xreadgroup group g c block 0 streams s >", "xadd s 1-0 f v"),
    ];
    let words = |call: &'static str| Vec::from_iter(call.split(' '));
    // The client is on either follower, one of which becomes the leader, or on a node without a replica.
    for (offset, (call, push)) in (1..=3).flat_map(|offset| commands.map(|it| (offset, it))) {
        let (mut world, former) = World::led(4, 3);
        let at = if offset < 3 { (former + offset) % 3 } else { 3 };
        world.ask_and_settle(former, &words("xgroup create s g $ mkstream"));
        world.ask_and_settle(former, &words("xgroup createconsumer s g c"));
        let waiting = world.ask(at, &[&words(call)]);
        world.turn(at);
        while world.deliver() {}
        world.turn(former);
        // The leader hangs with its connections open, and its answer is delayed.
        let mut delayed = std::mem::take(&mut world.mail);
        delayed.retain(|(_, envelope)| envelope.to == node_id(at));
        for other in 0..4 {
            world.swallowed.extend([(former, other), (other, former)]);
        }
        // The answer arrives when the node knows the new leader, and has applied none of its entries.
        let successor = |world: &World| world.leaders().into_iter().find(|it| *it != former);
        let knows = |world: &World| {
            let leader = successor(world).map(node_id);
            leader.is_some() && (at == 3 || world.nodes[at].turn.leader() == leader)
        };
        while !knows(&world) {
            if !world.deliver() {
                world.now += HEARTBEAT / 2;
                (world.nodes.iter_mut()).for_each(|node| node.inputs.tick = true);
            }
            for at in 0..4 {
                world.nodes[at].env.sync();
                world.turn(at);
            }
            assert!(world.now < Duration::from_secs(60), "no leader is elected");
        }
        let leader = successor(&world);
        let hint = leader.map(node_id);
        world.order(3, Order::Hint { leader: hint });
        world.turn(3);
        delayed.append(&mut world.mail);
        world.mail = delayed;
        world.settle();
        world.ask_and_settle(leader.unwrap(), &words(push));
        world.pass(HEARTBEAT);
        assert!(
            matches!(world.answer(waiting), Some(Ok(it)) if !it.is_empty()),
            "{call} on node {at}: {:?}",
            world.answer(waiting)
        );
    }
}

#[test]
fn an_unanswered_wake_up_delays_other_clients_only_briefly() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let silent = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    let next = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    world.swallowed.insert((follower, leader));
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    assert!(world.answer(next).is_none(), "it is the other one's turn");
    world.pass(WAKE_UP_TIMEOUT + HEARTBEAT);
    assert_eq!(world.replies(next), popped("q", "1"));
    assert!(world.answer(silent).is_none());
}

#[test]
fn what_was_taken_for_a_connection_that_broke_is_uncertain_and_a_wait_is_not() {
    let (mut world, leader) = World::led(3, 2);
    let taken = world.ask_and_settle(2, &["blpop", "q", "0"]);
    let waits = world.ask_and_settle(2, &["blpop", "p", "0"]);
    world.ask(leader, &[&["rpush", "q", "1"]]);
    // The acceptance reaches the leader, but the response is lost.
    world.until_accepted(2, leader);
    world.swallowed.insert((leader, 2));
    world.settle();
    world.disconnect(leader, 2);
    world.settle();
    assert_eq!(world.refusal(taken), Refusal::Uncertain);
    assert!(world.answer(waits).is_none());
    world.assert_left("q", &[]);
    world.swallowed.clear();
    world.connect(leader, 2);
    let hint = Some(node_id(leader));
    world.order(2, Order::Hint { leader: hint });
    world.pass(Duration::from_secs(1));
    world.ask_and_settle(leader, &["rpush", "p", "2"]);
    assert_eq!(world.replies(waits), popped("p", "2"));
}

#[test]
fn a_client_that_lost_the_connection_during_the_first_look_gets_what_comes_later() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    let waiting = world.ask(follower, &[&["blpop", "q", "0"]]);
    world.turn(follower);
    world.deliver();
    let faster = world.ask(leader, &[&["lpop", "q"]]);
    world.turn(leader);
    world.disconnect(leader, follower);
    world.connect(leader, follower);
    world.settle();
    assert_eq!(world.replies(faster), [Reply::bulk(b"1")]);
    world.pass(Duration::from_secs(1));
    assert!(world.answer(waiting).is_none());
    world.ask_and_settle(leader, &["rpush", "q", "2"]);
    assert_eq!(world.replies(waiting), popped("q", "2"));
}

#[test]
fn a_client_that_has_waited_loses_nothing_by_asking_a_leader_that_goes_as_well() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.ask_and_settle(leader, &["xgroup", "create", "s", "g", "$", "mkstream"]);
    let calls = ["blpop q 0", "xreadgroup group g c block 0 streams s >"];
    let [pop, consumer] = calls.map(|call| {
        let call: Vec<&str> = call.split(' ').collect();
        world.ask_and_settle(follower, &call)
    });
    // Nodes have two connections. When one is lost, blocked commands are sent again over the other.
    world.disconnect(leader, follower);
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    world.ask_and_settle(leader, &["xadd", "s", "1-0", "f", "v"]);
    world.connect(leader, follower);
    world.swallowed.insert((leader, follower));
    world.settle();
    world.disconnect(leader, follower);
    world.settle();
    assert!(world.answer(pop).is_none() && world.answer(consumer).is_none());
    world.assert_left("q", &["1"]);
    world.swallowed.clear();
    world.connect(leader, follower);
    world.pass(Duration::from_secs(1));
    assert_eq!(world.replies(pop), popped("q", "1"));
    assert_eq!(read(&world, consumer), ["1-0"]);
}

#[test]
fn no_timeout_reply_if_a_lost_leader_saw_data() {
    // For a session on its node, and for one on another.
    for beside in [false, true] {
        let (mut world, leader) = World::led(3, 3);
        let at = if beside { world.follower() } else { leader };
        world.ask_and_settle(leader, &["rpush", "q", "1"]);
        let pop = world.ask(at, &[&["blpop", "q", "1"]]);
        world.turn(at);
        while beside && world.deliver() {}
        world.isolate(leader);
        world.settle();
        // The command times out.
        world.leave(at, pop, false);
        assert!(world.answer(pop).is_none());
        world.pass(Duration::from_secs(1));
        for other in (0..3).filter(|other| *other != leader) {
            world.connect(leader, other);
        }
        world.pass(Duration::from_secs(1));
        assert_eq!(world.replies(pop), popped("q", "1"));
        world.assert_left("q", &[]);
    }
}

#[test]
fn no_timeout_reply_after_the_wake_up_of_a_lost_leader() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let pop = world.ask_and_settle(follower, &["blpop", "q", "1"]);
    world.ask(leader, &[&["rpush", "q", "1"]]);
    world.until_accepted(follower, leader);
    world.isolate(leader);
    world.leave(follower, pop, false);
    assert!(world.answer(pop).is_none());
    world.until("an answer", |world| world.answer(pop).is_some());
    assert_eq!(world.replies(pop), popped("q", "1"));
}

#[test]
fn a_pop_that_was_faster_leaves_who_waits_in_its_place() {
    let (mut world, leader) = World::led(1, 1);
    let first = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    let second = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    world.ask(leader, &[&["rpush", "q", "1"], &["lpop", "q"]]);
    world.settle();
    assert!(world.answer(first).is_none());
    world.ask_and_settle(leader, &["rpush", "q", "2"]);
    assert_eq!(world.replies(first), popped("q", "2"));
    assert!(world.answer(second).is_none());
}

#[test]
fn a_client_that_waits_beside_the_leader_is_served_before_anybody_can_look() {
    let (mut world, leader) = World::led(3, 3);
    for (from, to) in [("a", "b"), ("b", "c"), ("c", "a")] {
        world.ask_and_settle(leader, &["blmove", from, to, "left", "right", "0"]);
    }
    let pushed = world.ask(leader, &[&["rpush", "a", "1"]]);
    while world.answer(pushed).is_none() {
        world.deliver();
        for at in 0..3 {
            world.turn(at);
            world.nodes[at].env.sync();
        }
    }
    // All three clients have moved the element on, and none is blocked.
    world.assert_left("a", &["1"]);
    world.assert_left("b", &[]);
    world.assert_left("c", &[]);
}

/// The ids of the entries that a reader was given, all of one stream.
pub(super) fn read(world: &World, ticket: u64) -> Vec<String> {
    let [Reply::ByKey(streams)] = world.replies(ticket) else {
        panic!("{:?}", world.replies(ticket));
    };
    let Reply::Array(entries) = &streams[0].1 else {
        panic!("{streams:?}");
    };
    let id = |entry: &Reply<'_>| match entry {
        Reply::Array(parts) => match &parts[0] {
            Reply::Bulk(id) => String::from_utf8(id.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    entries.iter().map(id).collect()
}

#[test]
fn all_who_read_a_stream_get_what_is_new_and_those_of_a_group_share_it() {
    let (mut world, leader) = World::led(3, 3);
    world.ask_and_settle(leader, &["xadd", "s", "1-0", "f", "v"]);
    world.ask_and_settle(leader, &["xgroup", "create", "s", "g", "$"]);
    let mut ask = |at, call: &str| {
        let call: Vec<&str> = call.split(' ').collect();
        world.ask_and_settle(at, &call)
    };
    let at_once = ask(0, "xread block 0 streams s 0-0");
    let readers = [0, 1, 2].map(|at| ask(at, "xread block 0 streams none s 0-0 1-0"));
    let ahead = ask(1, "xread block 0 streams s 2-0");
    let consumers = [2, 0].map(|at| ask(at, "xreadgroup group g c count 1 block 0 streams s >"));
    let last = ask(leader, "xreadgroup group g d block 0 streams s >");
    assert_eq!(read(&world, at_once), ["1-0"]);
    world.ask_and_settle(leader, &["xadd", "s", "2-0", "f", "v"]);
    for reader in readers {
        assert_eq!(read(&world, reader), ["2-0"]);
    }
    assert!(world.answer(ahead).is_none());
    assert_eq!(read(&world, consumers[0]), ["2-0"]);
    assert!(world.answer(consumers[1]).is_none());
    world.ask_and_settle(leader, &["xadd", "s", "3-0", "f", "v"]);
    assert_eq!(read(&world, ahead), ["3-0"]);
    assert_eq!(read(&world, consumers[1]), ["3-0"]);
    // A consumer group's reader gets an error when its stream is gone.
    world.ask_and_settle(leader, &["xgroup", "destroy", "s", "g"]);
    assert!(world.replies(last)[0].is_error());
    world.ask_and_settle(leader, &["xgroup", "create", "s", "g", "$"]);
    let flushed = world.ask_and_settle(
        world.follower(),
        &[
            "xreadgroup",
            "group",
            "g",
            "c",
            "block",
            "0",
            "streams",
            "s",
            ">",
        ],
    );
    world.ask_and_settle(leader, &["flushall"]);
    world.pass(Duration::from_secs(2));
    assert!(world.replies(flushed)[0].is_error());
}

#[test]
fn a_client_that_times_out_at_once_still_gets_available_data() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.ask_and_settle(leader, &["rpush", "q", "0", "1", "2"]);
    // Another client waits for the same key.
    world.nodes[leader].env.is_held = true;
    let first = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    let second = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    let third = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    for (at, ticket) in [(follower, second), (leader, third)] {
        world.leave(at, ticket, false);
    }
    world.nodes[leader].env.is_held = false;
    world.pass(HEARTBEAT);
    // Both clients are woken at once, and the wake-up of the remote one takes a round trip.
    for (ticket, element) in [(first, "0"), (second, "2"), (third, "1")] {
        assert_eq!(world.replies(ticket), popped("q", element));
    }
}

/// One element is at `q`. A client waits for `p` and `q`, and pops another element from `p` once the syncs are released.
fn claimed(world: &mut World, leader: At) -> u64 {
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    world.pass(2 * HEARTBEAT);
    world.hold_syncs(true);
    world.ask_and_settle(leader, &["rpush", "p", "0"]);
    world.now += HEARTBEAT / 10;
    world.ask_and_settle(leader, &["blpop", "p", "q", "0"])
}

#[test]
fn a_timed_out_client_gets_an_element_that_an_earlier_one_leaves() {
    let (mut world, leader) = World::led(3, 3);
    for at in [leader, world.follower()] {
        let first = claimed(&mut world, leader);
        let second = world.ask_and_settle(at, &["blpop", "q", "1"]);
        world.leave(at, second, false);
        assert!(world.answer(second).is_none(), "nobody knows yet");
        world.hold_syncs(false);
        world.settle();
        assert_eq!(world.replies(first), popped("p", "0"));
        assert_eq!(world.replies(second), popped("q", "1"));
    }
}

#[test]
fn a_leftover_element_is_not_popped_for_a_disconnected_client() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    claimed(&mut world, leader);
    let second = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    world.leave(follower, second, true);
    world.hold_syncs(false);
    world.settle();
    world.assert_left("q", &["1"]);
}

#[test]
fn a_client_that_stands_behind_others_waits_as_long_as_they_do() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let first = claimed(&mut world, leader);
    let second = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    let third = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    world.pass(3 * REQUEST_TIMEOUT);
    assert!(world.answer(second).is_none());
    world.hold_syncs(false);
    world.settle();
    assert_eq!(world.replies(first), popped("p", "0"));
    assert_eq!(world.replies(second), popped("q", "1"));
    // The client's node now knows that there is no data.
    world.leave(follower, third, false);
    assert_eq!(world.replies(third), []);
}

#[test]
fn a_command_resent_before_the_leader_sees_the_loss_stays_blocked() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let waiting = world.ask_and_settle(follower, &["blpop", "q", "0"]);
    // One of two connections is lost, and its ends notice that one after the other.
    for (here, there) in [(follower, leader), (leader, follower)] {
        let lost = FromPeer::Lost(node_id(there));
        world.nodes[here].inputs.from_peers.push(lost);
        world.settle();
        world.pass(HEARTBEAT);
    }
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    assert_eq!(world.replies(waiting), popped("q", "1"));
}

/// One element is at `q`, and its wake-up gets no answer. A client of the other follower waits for `p` and `q`. It has accepted a wake-up
/// for `p`, but another client pops that element first.
fn late_for_one_key() -> (World, At, At, u64) {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let silent = 3 - leader - follower;
    world.ask_and_settle(silent, &["blpop", "q", "0"]);
    world.pass(2 * HEARTBEAT);
    world.swallowed.insert((silent, leader));
    world.ask_and_settle(leader, &["rpush", "q", "1"]);
    let second = world.ask_and_settle(follower, &["blpop", "p", "q", "1"]);
    world.ask(leader, &[&["rpush", "p", "0"]]);
    world.until_accepted(follower, leader);
    world.ask(leader, &[&["lpop", "p"]]);
    world.turn(leader);
    (world, leader, follower, second)
}

#[test]
fn a_pop_of_one_key_that_came_too_late_says_nothing_of_the_others() {
    let (mut world, _, follower, second) = late_for_one_key();
    world.settle();
    world.leave(follower, second, false);
    assert!(world.answer(second).is_none(), "nobody knows yet");
    world.pass(WAKE_UP_TIMEOUT + HEARTBEAT);
    assert_eq!(world.replies(second), popped("q", "1"));
}

#[test]
fn a_client_that_disconnects_during_a_failed_attempt_needs_a_new_wake_up() {
    let (mut world, _, follower, second) = late_for_one_key();
    world.leave(follower, second, true);
    world.pass(WAKE_UP_TIMEOUT + HEARTBEAT);
    world.assert_left("q", &["1"]);
}

#[test]
fn another_type_is_refused_although_somebody_waits_there() {
    let (mut world, leader) = World::led(3, 3);
    world.ask_and_settle(leader, &["bzpopmin", "k", "0"]);
    world.pass(2 * HEARTBEAT);
    world.ask_and_settle(leader, &["rpush", "k", "a"]);
    let reader = ["xread", "block", "0", "streams", "k", "0-0"];
    let reader = world.ask_and_settle(leader, &reader);
    assert!(world.replies(reader)[0].is_error());
}

#[test]
fn an_undecided_command_is_resent_if_its_update_is_lost() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    claimed(&mut world, leader);
    let second = world.ask_and_settle(follower, &["blpop", "q", "1"]);
    // Another client pops the element that the first one leaves.
    world.now += HEARTBEAT / 10;
    world.ask_and_settle(leader, &["lpop", "q"]);
    world.leave(follower, second, false);
    world.swallowed.insert((leader, follower));
    world.hold_syncs(false);
    world.settle();
    world.swallowed.clear();
    assert!(world.answer(second).is_none(), "nobody told it");
    world.until("an answer", |world| world.answer(second).is_some());
    assert_eq!(world.replies(second), []);
}
