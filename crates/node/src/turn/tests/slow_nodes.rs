//! Slow nodes and slow replies.

use super::world::{At, ELECTION, HEARTBEAT, World, node_id};
use crate::{Order, Resource, SlowNodes, Slowness};

/// Each node is paired with whether it is sick.
fn set_slow(world: &mut World, nodes: &[(At, bool)], unfit: &[At]) {
    let resource = Resource::Disk;
    let slow: SlowNodes = nodes
        .iter()
        .map(|&(at, is_sick)| (node_id(at), Slowness { resource, is_sick }))
        .collect();
    for at in 0..world.nodes.len() {
        world.order(
            at,
            Order::Slow(slow.clone(), unfit.iter().copied().map(node_id).collect()),
        );
    }
}

#[test]
fn a_slow_leader_hands_over_to_the_best_of_a_better_majority_without_its_disk() {
    for (far, near) in [(1, 2), (2, 1)] {
        let (mut world, leader) = World::led(3, 3);
        let [far, near] = [far, near].map(|step| (leader + step) % 3);
        world.nodes[leader].env.is_held = true;
        set_slow(&mut world, &[(leader, false), (far, false)], &[]);
        world.pass(4 * ELECTION);
        assert_eq!(world.leaders(), [leader]);
        set_slow(&mut world, &[(leader, true), (far, false)], &[]);
        world.pass(HEARTBEAT);
        assert_eq!(world.leaders(), [near]);
    }
}

#[test]
fn the_choice_of_an_operator_holds_until_the_node_gets_worse() {
    let (mut world, leader) = World::led(3, 3);
    set_slow(&mut world, &[(leader, false)], &[]);
    world.order(leader, Order::KeepLeading);
    world.pass(30 * ELECTION);
    assert_eq!(world.leaders(), [leader]);
    set_slow(&mut world, &[(leader, true)], &[]);
    world.pass(HEARTBEAT);
    assert_ne!(world.elect(), leader);
}

#[test]
fn a_slow_leader_hands_over_to_no_drained_node() {
    for (drained, other) in [(1, 2), (2, 1)] {
        let (mut world, leader) = World::led(3, 3);
        let [drained, other] = [drained, other].map(|step| (leader + step) % 3);
        for (unfit, expected) in [(&[drained, other][..], leader), (&[drained], other)] {
            set_slow(&mut world, &[(leader, false)], unfit);
            world.pass(4 * ELECTION);
            assert_eq!(world.leaders(), [expected]);
        }
    }
}

#[test]
fn a_read_does_not_time_out_while_its_leader_answers_others() {
    let (mut world, leader) = World::led(4, 3);
    let late = world.ask(3, &[&["get", "k"]]);
    world.swallowed.insert((leader, 3));
    world.settle();
    world.swallowed.clear();
    for _ in 0..100 {
        world.ask(3, &[&["get", "k"]]);
        world.tick();
    }
    assert_eq!(world.replies(late), [engine::Reply::Null]);
}
