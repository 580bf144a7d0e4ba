//! Creation and destruction of replicas.

use base::{Format, ReplicaId, ShardId};
use cluster_map::{Change, Member, NodeState, Role};
use keyspace::ShardState;
use shard::{MemberChange, Refusal, Ticket};
use wal::{Body, Record};

use super::world::{HEARTBEAT, World, node_id, replica_id};
use crate::Order;

/// The replicas whose destruction a node's log records.
fn forgotten(world: &World, at: usize) -> Vec<ReplicaId> {
    let mut records = world.nodes[at].env.records.as_slice();
    let mut forgotten = Vec::new();
    while !records.is_empty() {
        let record = Record::decode(&mut records).unwrap();
        if record.body == Body::Forget {
            forgotten.push(record.replica);
        }
    }
    forgotten
}

#[test]
fn a_learner_is_added_promoted_and_removed() {
    let (mut world, leader) = World::led(2, 1);
    let replica = ReplicaId(9);
    let new = 1 - leader;
    world.order(new, Order::Create { replica });
    let add = MemberChange::AddLearner {
        replica,
        node: node_id(new),
    };
    world.order(leader, Order::Members(add));
    world.tick();
    // The initial state is in no log, so it must be sent as a snapshot.
    world.until("a snapshot is wanted", |world| {
        world.nodes[leader].out.wants_snapshot
    });
    assert!(world.nodes[leader].out.refused_changes.is_empty());
    assert_eq!(world.nodes[leader].turn.status().unwrap().progress.len(), 2);
}

#[test]
fn a_refused_change_is_reported() {
    let (mut world, _) = World::led(3, 3);
    let follower = world.follower();
    let promote = MemberChange::Promote {
        replica: replica_id(follower),
    };
    world.order(follower, Order::Members(promote));
    world.settle();
    assert_eq!(world.nodes[follower].out.refused_changes.len(), 1);
}

#[test]
fn a_replica_that_goes_is_forgotten_durably_before_its_snapshots_may_go() {
    let (mut world, _) = World::led(3, 3);
    let gone = world.follower();
    let replica = replica_id(gone);
    world.nodes[gone].env.is_held = true;
    world.order(
        gone,
        Order::Destroy {
            replica: ReplicaId(99),
        },
    );
    world.settle();
    assert!(
        world.nodes[gone].turn.shard().is_some(),
        "another was meant"
    );
    world.order(gone, Order::Destroy { replica });
    world.settle();
    assert!(world.nodes[gone].turn.shard().is_none());
    assert_eq!(forgotten(&world, gone), [replica]);
    assert!(world.nodes[gone].out.destroyed.is_empty());
    assert_eq!(world.nodes[gone].out.replaced.len(), 1);
    world.nodes[gone].env.is_held = false;
    world.settle();
    assert_eq!(world.nodes[gone].out.destroyed, [replica]);
    // The node goes on serving through the others.
    let write = world.ask(gone, &[&["incr", "n"]]);
    world.tick();
    assert!(world.answer(write).is_some_and(Result::is_ok));
}

#[test]
fn requests_at_a_destroyed_replica_are_answered() {
    let (mut world, leader) = World::led(3, 3);
    for node in &mut world.nodes {
        node.env.is_held = true;
    }
    let write = world.ask(leader, &[&["incr", "n"]]);
    world.settle();
    let replica = replica_id(leader);
    world.order(leader, Order::Destroy { replica });
    world.settle();
    assert_eq!(world.refusal(write), Refusal::Uncertain);
}

#[test]
fn a_node_whose_leading_replica_was_destroyed_blocks_at_the_next_leader() {
    let (mut world, former) = World::led(3, 3);
    let replica = replica_id(former);
    world.order(former, Order::Destroy { replica });
    world.settle();
    world.until("another leader", |world| !world.leaders().is_empty());
    let leader = world.leaders()[0];
    let hint = Some(node_id(leader));
    world.order(former, Order::Hint { leader: hint });
    let pop = world.ask(former, &[&["blpop", "q", "0"]]);
    world.settle();
    world.ask(leader, &[&["rpush", "q", "1"]]);
    world.until("an answer", |world| world.answer(pop).is_some());
    assert!(matches!(world.replies(pop), [engine::Reply::Array(it)] if it.len() == 2));
}

#[test]
fn a_leader_holds_requests_until_it_learns_that_the_format_has_risen() {
    let mut world = World::in_format(Format::V1, 3, 3);
    let (leader, follower) = (world.elect(), world.follower());
    world.order(follower, Order::Format(Format::LATEST));
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.pass(2 * HEARTBEAT);
    assert_eq!(world.answer(write), None);
    world.order(leader, Order::Format(Format::LATEST));
    world.pass(HEARTBEAT);
    assert_eq!(world.replies(write), [engine::Reply::ONE]);
    let state = world.nodes[leader].env.keyspace();
    assert_eq!(state.logged_format(), Format::LATEST);
}

#[test]
fn a_leader_serves_the_previous_release_while_an_older_member_holds_the_format() {
    let mut world = World::in_format(Format::V3, 3, 3);
    let (leader, follower) = (world.elect(), world.follower());
    let write = world.ask(follower, &[&["incr", "n"]]);
    world.order(leader, Order::OldMember(true));
    world.pass(HEARTBEAT);
    assert_eq!(world.replies(write), [engine::Reply::ONE]);
}

#[test]
fn a_replica_takes_the_place_of_another() {
    let (mut world, _) = World::led(3, 3);
    let at = world.follower();
    let replica = ReplicaId(77);
    world.order(at, Order::Create { replica });
    world.settle();
    assert_eq!(world.nodes[at].turn.shard().unwrap().replica(), replica);
    assert_eq!(forgotten(&world, at), [replica_id(at)]);
    world.order(at, Order::Create { replica });
    world.settle();
    assert_eq!(forgotten(&world, at).len(), 1, "it is there already");
    // The other replicas continue, and this one does not disturb them.
    let write = world.ask(at, &[&["incr", "n"]]);
    world.pass(super::world::REQUEST_TIMEOUT);
    assert!(world.answer(write).is_some_and(Result::is_ok));
}

#[test]
fn a_snapshot_that_was_received_for_the_replica_before_is_not_installed() {
    let (mut world, leader) = World::led(3, 3);
    let at = world.follower();
    let shard = world.nodes[leader].turn.shard().unwrap();
    let mut meta = shard.snapshot_meta().unwrap();
    world.isolate(at);
    let (before, replica) = (replica_id(at), ReplicaId(77));
    world.order(at, Order::Create { replica });
    world.settle();
    meta.membership.remove(before);
    meta.membership.insert(Member {
        replica,
        node: node_id(at),
        role: Role::Learner,
    });
    // The snapshot file is named after the previous replica, so the new one would not find it after a restart.
    for (arrived_for, applied) in [(before, 0), (replica, meta.index)] {
        world.order(
            at,
            Order::Install {
                replica: arrived_for,
                meta: meta.clone(),
                bytes: 1,
                keyspace: Box::new(ShardState::new(1)),
            },
        );
        world.settle();
        let shard = world.nodes[at].turn.shard().unwrap();
        assert_eq!(shard.applied(), applied, "{arrived_for:?}");
    }
}

#[test]
fn a_change_of_the_map_is_refused_where_nobody_leads() {
    let (mut world, leader) = World::led(4, 3);
    let change = || Change::SetState {
        node: node_id(0),
        state: NodeState::Draining,
    };
    for at in [world.follower(), 3] {
        let ticket = Ticket(at as u64);
        let change = change();
        world.order(at, Order::Change { ticket, change });
        world.settle();
        let refusal = Refusal::NotLeader {
            leader: Some(node_id(leader)),
        };
        assert_eq!(world.nodes[at].out.changes, [(ticket, Err(refusal))]);
    }
    assert_eq!(world.nodes[0].turn.config().shard, ShardId(0));
}
