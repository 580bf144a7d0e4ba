//! A node without a replica gets each event once, and flushes client-side caches whenever it may have missed a change.

use keyspace::Classes;

use super::world::{At, ELECTION, HEARTBEAT, World, replica_id};
use crate::Order;
use crate::wire::{EventRef, Topics};

/// The node without a replica.
const FAR: At = 3;
const FLUSH: &str = "flushdb ";

fn listen(world: &mut World, at: At, topics: Topics) {
    world.nodes[at].env.interest.set(topics);
    let tracks = topics.has(Topics::CHANGES);
    world.want_notices(
        at,
        if tracks {
            Classes::EVERY
        } else {
            Classes::default()
        },
    );
    world.settle();
}

/// A cluster whose last node has a tracking client.
fn tracked() -> (World, At) {
    let (mut world, leader) = World::led(4, 3);
    listen(&mut world, FAR, Topics::CHANGES);
    assert_eq!(world.nodes[FAR].turn.subscribed_version(), 1);
    world.nodes[FAR].env.interest.note_caches();
    (world, leader)
}

fn set(world: &mut World, at: At, key: &str) {
    let ticket = world.ask(at, &[&["set", key, "1"]]);
    world.settle();
    world.until("the write is answered", |world| {
        world.answer(ticket).is_some()
    });
}

/// The events of a node since the last call, each with its key.
fn take(world: &mut World, at: At) -> Vec<String> {
    let out = &mut world.nodes[at].out;
    let (events, notices) = (
        std::mem::take(&mut out.events),
        std::mem::take(&mut out.notices),
    );
    let remote = events.iter().flat_map(|bytes| EventRef::decode_all(bytes));
    let local = notices.iter().flat_map(|(_, all)| all).map(EventRef::of);
    let line =
        |event: EventRef<'_>| format!("{} {}", event.event, String::from_utf8_lossy(event.key));
    remote.chain(local).map(line).collect()
}

#[test]
fn events_arrive_once_and_in_order_through_leadership_transfers() {
    let (mut world, mut leader) = tracked();
    for key in ["a", "b", "c", "d"] {
        set(&mut world, leader, key);
        leader = (leader + 1) % 3;
        for at in 0..3 {
            world.order(at, Order::Lead(replica_id(leader)));
        }
        world.until("the transfer is done", |world| world.leaders() == [leader]);
    }
    world.pass(20 * ELECTION);
    assert_eq!(take(&mut world, FAR), ["set a", "set b", "set c", "set d"]);
}

#[test]
fn nothing_is_collected_or_sent_without_a_listener() {
    let (mut world, leader) = tracked();
    listen(&mut world, FAR, Topics::default());
    set(&mut world, leader, "a");
    for at in 0..4 {
        assert_eq!(take(&mut world, at), [""; 0]);
        let turn = &world.nodes[at].turn;
        assert!(!turn.events.is_active());
    }
}

#[test]
fn a_lost_message_flushes_even_if_no_write_follows() {
    let (mut world, leader) = tracked();
    world.swallowed.insert((leader, FAR));
    set(&mut world, leader, "lost");
    world.swallowed.clear();
    world.pass(ELECTION + HEARTBEAT);
    assert_eq!(take(&mut world, FAR), [FLUSH]);
    set(&mut world, leader, "a");
    assert_eq!(take(&mut world, FAR), ["set a"]);
}

#[test]
fn a_lost_connection_flushes_at_once_and_again_after_missed_changes() {
    let (mut world, leader) = tracked();
    world.disconnect(leader, FAR);
    world.settle();
    assert_eq!(take(&mut world, FAR), [FLUSH]);
    set(&mut world, leader, "missed");
    world.connect(leader, FAR);
    world.settle();
    assert_eq!(take(&mut world, FAR), [FLUSH]);
}

#[test]
fn silence_flushes_with_and_without_a_replica() {
    let (mut world, leader) = tracked();
    let follower = world.follower();
    listen(&mut world, follower, Topics::CHANGES);
    for at in [follower, FAR] {
        world.swallowed.extend((0..4).map(|from| (from, at)));
    }
    set(&mut world, leader, "a");
    for _ in 0..2 {
        world.pass(6 * ELECTION);
        for at in [follower, FAR] {
            assert_eq!(take(&mut world, at)[0], FLUSH);
        }
    }
}

#[test]
fn a_subscription_that_begins_after_clients_have_read_flushes() {
    let (mut world, leader) = World::led(4, 3);
    world.swallowed.insert((FAR, leader));
    listen(&mut world, FAR, Topics::CHANGES);
    assert_eq!(world.nodes[FAR].turn.subscribed_version(), 0);
    world.nodes[FAR].env.interest.note_caches();
    world.swallowed.clear();
    world.pass(2 * HEARTBEAT);
    assert_eq!(take(&mut world, FAR), [FLUSH]);
}

#[test]
fn a_replica_that_starts_with_nothing_to_replay_flushes_nothing() {
    for nodes in [1, 3] {
        let mut world = World::new(nodes, nodes);
        (0..nodes).for_each(|at| listen(&mut world, at, Topics::CHANGES));
        let leader = world.elect();
        set(&mut world, leader, "a");
        for at in 0..nodes {
            assert_eq!(take(&mut world, at), ["set a"]);
        }
    }
}

#[test]
fn a_node_that_loses_its_replica_flushes_and_subscribes() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    listen(&mut world, follower, Topics::CHANGES);
    world.nodes[follower].env.interest.note_caches();
    let replica = replica_id(follower);
    world.order(follower, Order::Destroy { replica });
    world.settle();
    assert_eq!(take(&mut world, follower), [FLUSH, FLUSH]);
    set(&mut world, leader, "a");
    assert_eq!(take(&mut world, follower), ["set a"]);
}

#[test]
fn a_new_replica_does_not_repeat_events_but_flushes_for_stale_reads() {
    let (mut world, leader) = tracked();
    world.want_notices(leader, Classes::EVERY);
    set(&mut world, leader, "a");
    let mut applied = std::mem::take(&mut world.nodes[leader].out.notices);
    assert_eq!((applied.len(), take(&mut world, FAR).len()), (1, 1));
    world.nodes[FAR].turn.effects.notices.append(&mut applied);
    world.settle();
    assert_eq!(take(&mut world, FAR), [FLUSH]);
}

#[test]
fn a_follower_delivers_a_writes_events_before_its_reply_unless_it_lags() {
    let (mut world, _) = World::led(3, 3);
    let follower = world.follower();
    listen(&mut world, follower, Topics::CHANGES);
    for is_slow in [false, true] {
        world.nodes[follower].env.is_held = true;
        let ticket = world.ask(follower, &[&["set", "a", "1"]]);
        world.settle();
        assert!(world.answer(ticket).is_none());
        if is_slow {
            world.pass(HEARTBEAT);
        } else {
            world.nodes[follower].env.is_held = false;
            world.settle();
            assert_eq!(take(&mut world, follower), ["set a"]);
        }
        assert!(world.answer(ticket).is_some());
    }
}

#[test]
fn a_broken_link_is_a_gap_only_for_messages_that_have_left_the_backlog() {
    let (mut world, leader) = World::led(4, 3);
    listen(
        &mut world,
        FAR,
        Topics::CHANGES.and_if(true, Topics::MESSAGES),
    );
    let publish = ["eval", "redis.call('publish', 'c', 'm')", "0"];
    let large = ["eval", "redis.call('publish', 'c', ('m'):rep(9e6))", "0"];
    world.tick();
    take(&mut world, FAR);
    for (command, expected) in [
        (["set", "k", "1"], None),
        (publish, Some("ordered ")),
        (large, Some("lost ")),
    ] {
        world.swallowed.insert((leader, FAR));
        world.ask(leader, &[&command]);
        world.settle();
        world.swallowed.clear();
        world.pass(4 * ELECTION);
        let mut events = take(&mut world, FAR);
        assert!(events.contains(&FLUSH.into()));
        events.retain(|it| it != FLUSH && it != "set k");
        assert_eq!(events, Vec::from_iter(expected));
    }
    world.ask(leader, &[&publish]);
    world.settle();
    assert_eq!(take(&mut world, FAR), ["ordered "]);
}

#[test]
fn a_replica_that_stops_applying_flushes_and_reports_a_gap() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    listen(
        &mut world,
        follower,
        Topics::CHANGES.and_if(true, Topics::MESSAGES),
    );
    world.nodes[follower].env.is_congested = true;
    world.pass(8 * ELECTION);
    assert_eq!(take(&mut world, follower), [""; 0]);
    set(&mut world, leader, "a");
    let status = world.nodes[leader].turn.status().unwrap();
    world.order(follower, Order::Progress(status.term, status.commit));
    world.pass(8 * ELECTION);
    let events = take(&mut world, follower);
    assert!(
        events.contains(&FLUSH.into()) && events.contains(&"lost ".into()),
        "{events:?}"
    );
    world.nodes[follower].env.is_congested = false;
    world.until("it catches up", |world| world.number(follower, "a") == 1);
    take(&mut world, follower);
    world.pass(8 * ELECTION);
    assert_eq!(take(&mut world, follower), [""; 0]);
}
