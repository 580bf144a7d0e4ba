//! Several blocked readers of one consumer group.

use engine::Reply;
use shard::Ticket;

use super::world::{HEARTBEAT, World};
use crate::Cancellation;

fn reads_for(world: &World, tickets: &[u64]) -> usize {
    tickets
        .iter()
        .filter(|ticket| world.answer(**ticket).is_some())
        .count()
}

#[test]
fn one_entry_of_a_stream_is_tried_for_one_reader_of_each_group() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    for group in ["g", "h"] {
        world.ask_and_settle(leader, &["xgroup", "create", "s", group, "$", "mkstream"]);
    }
    for at in [leader, follower] {
        let readers: Vec<u64> = (0..20)
            .map(|reader| {
                let group = if reader % 2 == 0 { "g" } else { "h" };
                let call = ["xreadgroup", "group", group, "c", "block", "0"];
                world.ask_and_settle(at, &[&call[..], &["streams", "s", ">"]].concat())
            })
            .collect();
        let logged = |world: &World| world.nodes[leader].env.records.len();
        let before = logged(&world);
        for entries in 1..=10 {
            world.ask_and_settle(leader, &["xadd", "s", "*", "f", "v"]);
            assert_eq!(reads_for(&world, &readers), 2 * entries);
        }
        let made = logged(&world) - before;
        assert!(made <= 10 * 500, "{made} bytes");
    }
}

#[test]
fn a_client_that_comes_while_another_one_is_called_is_not_sent_away_empty() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    world.ask_and_settle(leader, &["xgroup", "create", "s", "g", "$", "mkstream"]);
    let call = [
        "xreadgroup",
        "group",
        "g",
        "c",
        "block",
        "0",
        "streams",
        "s",
        ">",
    ];
    let hangs = world.ask_and_settle(follower, &call);
    world.swallowed.insert((follower, leader));
    // The leader knows that it leads.
    world.pass(HEARTBEAT);
    world.ask_and_settle(leader, &["xadd", "s", "*", "f", "v"]);
    let comes = world.ask_and_settle(leader, &call);
    // This client times out before the other one's wake-up expires.
    world.nodes[leader].inputs.cancellations.push(Cancellation {
        ticket: Ticket(comes),
        is_gone: false,
    });
    world.settle();
    assert!(world.answer(comes).is_none(), "{:?}", world.answer(comes));
    world.pass(3 * HEARTBEAT);
    assert!(matches!(world.replies(comes), [Reply::ByKey(_)]));
    assert!(world.answer(hangs).is_none());
}

#[test]
fn a_node_that_hangs_costs_the_others_one_wait() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    for _ in 0..20 {
        world.ask_and_settle(follower, &["blpop", "q", "0"]);
    }
    let behind = world.ask_and_settle(leader, &["blpop", "q", "0"]);
    world.swallowed.insert((follower, leader));
    world.ask_and_settle(leader, &["rpush", "q", "v"]);
    assert!(world.answer(behind).is_none());
    world.pass(3 * HEARTBEAT);
    assert!(world.answer(behind).is_some());
}

#[test]
fn a_reader_that_claims_is_woken_when_an_entry_becomes_idle_or_is_released() {
    let (mut world, leader) = World::led(3, 3);
    let follower = world.follower();
    let ask = |world: &mut World, at, call: &str| {
        world.ask_and_settle(at, &call.split(' ').collect::<Vec<_>>())
    };
    ask(&mut world, leader, "xgroup create s g $ mkstream");
    ask(&mut world, leader, "xadd s 1 f v");
    ask(&mut world, leader, "xreadgroup group g first streams s >");
    let readers = [(leader, 60_000), (follower, 450), (leader, 450)].map(|(at, idle)| {
        let call = format!("xreadgroup group g c{at}-{idle} claim {idle} block 0 streams s >");
        ask(&mut world, at, &call)
    });
    let call = format!("xgroup createconsumer s g c{follower}-450");
    let known = ask(&mut world, leader, &call);
    assert_eq!(world.replies(known), [Reply::Integer(0)], "waiting made it");
    world.pass(3 * HEARTBEAT);
    assert_eq!(reads_for(&world, &readers), 0);
    world.pass(3 * HEARTBEAT);
    assert_eq!(reads_for(&world, &readers), 1);
    assert!(matches!(world.replies(readers[1]), [Reply::ByKey(_)]));
    ask(&mut world, leader, "xnack s g fail ids 1 1");
    world.pass(2 * HEARTBEAT);
    assert!(matches!(world.replies(readers[0]), [Reply::ByKey(_)]));
    assert!(world.answer(readers[2]).is_none());
}
