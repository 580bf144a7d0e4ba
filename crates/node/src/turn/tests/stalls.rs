//! A node that is stalled by work causes no election.

use super::world::{At, ELECTION, HEARTBEAT, World, node_id};
use crate::FromPeer;

/// For four election timeouts, that node runs no turn and only reports its stall.
fn stall(world: &mut World, stalled: At, leads: bool) {
    let (until, from) = (world.now + 4 * ELECTION, node_id(stalled));
    while world.now < until {
        world.now += HEARTBEAT / 2;
        for at in (0..world.nodes.len()).filter(|at| *at != stalled) {
            let inputs = &mut world.nodes[at].inputs;
            inputs.tick = true;
            inputs.from_peers.push(FromPeer::Stalled { from, leads });
            world.turn(at);
        }
    }
}

fn has_leader(world: &World, at: At) -> bool {
    world.nodes[at].turn.shard().unwrap().leader().is_some()
}

#[test]
fn a_stalled_leader_keeps_its_followers_only_while_it_leads() {
    for leads in [true, false] {
        let (mut world, leader) = World::led(3, 3);
        stall(&mut world, leader, leads);
        assert_eq!(has_leader(&world, world.follower()), leads);
    }
}

#[test]
fn a_stalled_follower_counts_for_the_quorum_and_does_not_campaign() {
    let (mut world, leader) = World::led(2, 2);
    let follower = world.follower();
    world.pass(2 * HEARTBEAT);
    stall(&mut world, follower, false);
    assert_eq!(world.leaders(), [leader]);
    assert!(world.nodes[leader].turn.shard().unwrap().lease_until() < world.now);
    world.nodes[follower].inputs.tick = true;
    world.turn(follower);
    assert!(has_leader(&world, follower));
}
