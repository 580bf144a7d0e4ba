//! Elections and leadership transfers.

use std::time::Duration;

use base::{NodeId, ReplicaId};
use engine::Reply;
use shard::{ChangeRefused, Refusal};

use super::world::{ELECTION, World};

#[test]
fn there_is_one_leader_and_all_know_it() {
    let (mut world, leader) = World::led(5);
    world.run(Duration::from_millis(300));
    assert_eq!(world.leaders(), [leader]);
    for replica in world.replicas.values() {
        assert_eq!(
            replica.shard.leader().map(|leader| leader.node),
            Some(NodeId(leader))
        );
    }
}

#[test]
fn another_is_elected_soon_after_the_connections_to_the_leader_closed() {
    let (mut world, old) = World::led(3);
    world.run(Duration::from_millis(250));
    let killed = world.now;
    world.kill(old);
    let new = world.elect();
    assert_ne!(new, old);
    let took = world.now - killed;
    assert!(took < ELECTION + Duration::from_millis(200), "{took:?}");
}

#[test]
fn another_is_elected_when_the_leader_falls_silent() {
    let (mut world, old) = World::led(3);
    world.isolate(old);
    world.run(2 * ELECTION + Duration::from_millis(300));
    assert_eq!(world.leaders().iter().filter(|id| **id != old).count(), 1);
}

#[test]
fn a_large_entry_extends_the_timeouts_but_not_the_lease() {
    let (mut world, leader) = World::led(3);
    assert!(!world.replica(leader).shard.announce(1 << 20));
    assert!(world.replica(leader).shard.announce(100 << 20));
    world.run(ELECTION);
    assert!(!world.replica(leader).shard.is_announcing());
    world.isolate(leader);
    world.run(Duration::from_secs(3));
    assert_eq!(world.leaders(), [leader]);
    assert!(world.replica(leader).shard.lease_until() < world.now);
    world.run(Duration::from_secs(3));
    assert!(matches!(world.leaders()[..], [new] if new != leader));
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let (mut world, leader) = World::led(3);
    world.isolate(leader);
    world.run(3 * ELECTION);
    assert!(!world.leaders().contains(&leader));
    world.write(leader, 1, &["set", "k", "v"]);
    let refused = Err(Refusal::NotLeader { leader: None });
    assert_eq!(world.outcome(leader, 1), Some(refused));
}

#[test]
fn who_was_away_does_not_depose_the_leader_when_it_returns() {
    let (mut world, leader) = World::led(3);
    let away = *world.replicas.keys().find(|id| **id != leader).unwrap();
    world.isolate(away);
    world.run(Duration::from_secs(5));
    let term = world.replica(leader).shard.term();
    world.cut.clear();
    world.run(Duration::from_secs(2));
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.replica(away).shard.term(), term);
}

#[test]
fn one_that_has_just_started_does_not_vote_for_an_election_timeout() {
    let (mut world, leader) = World::led(3);
    let [first, second] = world
        .replicas
        .keys()
        .copied()
        .filter(|id| *id != leader)
        .collect::<Vec<_>>()[..]
    else {
        unreachable!();
    };
    // The first has not heard of the leader for long, the second has, but forgets it.
    world.cut.extend([(leader, first), (first, leader)]);
    world.run(ELECTION * 2);
    assert_eq!(world.leaders(), [leader]);
    let started = world.now;
    let gone = world.kill(second);
    world.cut.extend([(leader, second)]);
    world.restart(second, gone);
    while world.now < started + ELECTION - Duration::from_millis(20) {
        world.step();
        assert_eq!(world.leaders(), [leader]);
    }
}

#[test]
fn leadership_is_handed_over_without_an_election_timeout() {
    let (mut world, old) = World::led(3);
    let to = *world.replicas.keys().find(|id| **id != old).unwrap();
    world.write(old, 1, &["incr", "n"]);
    assert_eq!(world.replica(old).shard.transfer(ReplicaId(to)), Ok(()));
    world.settle();
    assert_eq!(world.leaders(), [to]);
    world.write(to, 2, &["incr", "n"]);
    assert_eq!(world.outcome(to, 2), Some(Ok(vec![Reply::Integer(2)])));
}

#[test]
fn leadership_goes_to_nobody_who_is_being_removed() {
    let (mut world, leader) = World::led(3);
    let replica = ReplicaId(*world.replicas.keys().find(|id| **id != leader).unwrap());
    let shard = &mut world.replica(leader).shard;
    let removal = shard::MemberChange::Remove { replica };
    assert_eq!(shard.change_members(removal), Ok(()));
    assert_eq!(shard.transfer(replica), Err(ChangeRefused::InProgress));
    world.settle();
    assert_eq!(world.leaders(), [leader]);
}

#[test]
fn leadership_goes_to_nobody_who_does_not_vote() {
    let (mut world, leader) = World::led(3);
    let shard = &mut world.replica(leader).shard;
    assert_eq!(shard.transfer(ReplicaId(9)), Err(ChangeRefused::Unknown));
    assert_eq!(shard.transfer(ReplicaId(leader)), Ok(()));
}

#[test]
fn closed_connections_shorten_the_election_but_never_overlap_two_leases() {
    // After a pause of the leader, it asks for long promises.
    for (pause_ms, limit_ms) in [(0, 300), (200, 550)] {
        let (mut world, old) = World::led(3);
        world.run(Duration::from_secs(1));
        world.replica(old).paused = true;
        world.run(Duration::from_millis(pause_ms));
        world.replica(old).paused = false;
        world.run(Duration::from_secs(1));
        let (start, lease) = (world.now, world.kill(old).shard.lease_until());
        assert_eq!(lease > start + Duration::from_millis(150), pause_ms > 0);
        while world.leaders().is_empty() {
            world.step();
            assert!(world.now <= start + Duration::from_millis(limit_ms));
        }
        assert!(world.now - start >= (lease - start) * 3 / 2);
    }
}
