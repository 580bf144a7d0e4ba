//! Consistency checks and quarantine.

use base::Db;
use engine::{Meter, Reply, WriteContext};
use shard::CheckRequest;

use super::world::{At, ELECTION, World, replica_id};
use crate::{Environment, Order};

const SLOW: CheckRequest = CheckRequest {
    after: 0,
    step_bytes: 200,
};

fn filled() -> (World, At) {
    let (mut world, leader) = World::led(3, 3);
    for number in 0..50 {
        world.ask(leader, &[&["set", &format!("k{number}"), "1"]]);
    }
    world.pass(ELECTION);
    (world, leader)
}

/// Changes one replica without the log.
fn corrupt(world: &mut World, at: At) {
    world.nodes[at].env.write_keyspace(|keyspace| {
        let meter = Meter::default();
        let context = WriteContext::new(Db::default(), keyspace.stamp(), 0, &meter);
        let set = engine::by_name(b"set").unwrap();
        engine::apply(keyspace, set, &[b"set", b"k7", b"100"], context);
    });
}

fn digests(world: &World) -> Vec<cluster_map::ReplicaDigest> {
    let nodes = world.nodes.iter();
    nodes
        .filter_map(|node| node.turn.status()?.digest)
        .collect()
}

#[test]
fn a_check_runs_once_through_writes_and_a_change_of_leader() {
    let (mut world, leader) = filled();
    let successor = world.follower();
    let first = world.nodes[leader].turn.status().unwrap().last + 1;
    for round in 0..60 {
        for at in 0..3 {
            world.order(at, Order::Check(SLOW));
        }
        world.tick();
        world.ask(successor, &[&["incr", &format!("k{round}")]]);
        if round == 5 {
            assert_eq!(digests(&world), []);
            world.order(leader, Order::Lead(replica_id(successor)));
        }
    }
    assert_eq!(world.leaders(), [successor]);
    let found = digests(&world);
    assert_eq!(found, [found[0]; 3]);
    assert_eq!(found[0].begin, first);
}

#[test]
fn a_changed_replica_has_another_digest() {
    let (mut world, leader) = filled();
    corrupt(&mut world, 2);
    world.order(leader, Order::Check(SLOW));
    world.until("all have a digest", |world| digests(world).len() == 3);
    let found = digests(&world);
    assert_eq!(found[0], found[1]);
    assert_ne!(found[0].value, found[2].value);
}

#[test]
fn a_quarantined_leader_serves_nothing_and_still_counts_for_the_quorum() {
    let (mut world, old) = filled();
    corrupt(&mut world, old);
    world.order(old, Order::Quarantine(replica_id(old)));
    let first = world.ask(old, &[&["incr", "k7"]]);
    world.until("an answer", |world| world.answer(first).is_some());
    assert_eq!(world.replies(first), [Reply::Integer(2)]);

    let leader = world.leaders()[0];
    world.isolate(3 - leader - old);
    world.order(leader, Order::Lead(replica_id(old)));
    let second = world.ask(old, &[&["incr", "k7"]]);
    world.pass(4 * ELECTION);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.replies(second), [Reply::Integer(3)]);
}
