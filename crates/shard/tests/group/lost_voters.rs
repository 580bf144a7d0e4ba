//! Quorums that are restored after most voters are gone.

use std::time::Duration;

use base::{NodeId, ReplicaId};
use cluster_map::Change;
use engine::Reply;
use shard::{Effects, MemberChange, Survivors};

use super::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// Starts a quorum recovery with these survivors on the running replicas, as the operator's command does.
fn recover(world: &mut World, ids: &[u64], change: Option<Change>) {
    let replicas = ids.iter().map(|id| (ReplicaId(*id), NodeId(*id))).collect();
    let survivors = Survivors {
        replicas,
        change,
        fence: None,
    };
    for _ in 0..10 {
        for replica in world.replicas.values_mut() {
            replica.shard.recover(survivors.clone());
        }
        world.run(SECOND / 2);
    }
}

fn voters(world: &mut World, id: u64) -> Vec<u64> {
    let voters = world.replica(id).shard.membership().voters();
    voters.map(|it| it.replica.0).collect()
}

fn get(world: &mut World, id: u64) -> Reply<'static> {
    world.read(id, 99, &["get", "k"]);
    world.outcome(id, 99).unwrap().unwrap().remove(0)
}

fn followers<const N: usize>(leader: u64) -> [u64; N] {
    let others = (1..=N as u64 + 1).filter(|id| *id != leader);
    Vec::from_iter(others).try_into().unwrap()
}

#[test]
fn the_survivor_with_the_newest_log_leads_and_the_lost_cannot_depose_it() {
    let (mut world, leader) = World::led(5);
    let [behind, ahead, third, fourth] = followers(leader);
    world.isolate(behind);
    world.write(leader, 1, &["set", "k", "v"]);
    let lost = [leader, third, fourth].map(|id| (id, world.kill(id)));
    // It has not recorded that the write is committed.
    let gone = world.kill(ahead);
    world.restart(ahead, gone);
    world.cut.clear();
    recover(&mut world, &[behind, ahead], None);
    assert_eq!(world.leaders(), [ahead]);
    assert_eq!(voters(&mut world, behind), [behind, ahead]);
    assert_eq!(get(&mut world, ahead), Reply::Bulk(b"v".into()));
    world.assert_equal();
    for (id, gone) in lost {
        world.restart(id, gone);
    }
    world.run(5 * SECOND);
    world.write(ahead, 2, &["set", "k", "w"]);
    assert_eq!(world.outcome(ahead, 2), Some(Ok(vec![Reply::Ok])));
    assert_eq!(voters(&mut world, behind), [behind, ahead]);
}

#[test]
fn survivors_that_cannot_reach_each_other_elect_nobody() {
    let (mut world, leader) = World::led(5);
    let [one, other, third, fourth] = followers(leader);
    for id in [leader, third, fourth] {
        world.kill(id);
    }
    world.isolate(one);
    recover(&mut world, &[one, other], None);
    assert!(world.leaders().is_empty());
    world.cut.clear();
    world.run(5 * SECOND);
    assert_eq!(world.leaders().len(), 1);
}

#[test]
fn a_shard_with_a_leader_is_left_alone() {
    let (mut world, leader) = World::led(3);
    let [one, _] = followers(leader);
    let term = world.replica(leader).shard.term();
    recover(&mut world, &[one], None);
    assert_eq!(world.leaders(), [leader]);
    assert_eq!(world.replica(one).shard.term(), term);
}

#[test]
fn a_standby_becomes_the_voter() {
    let (mut world, leader) = World::led(1);
    world.add_empty(2);
    let (replica, node) = (ReplicaId(2), NodeId(2));
    let add = MemberChange::AddLearner { replica, node };
    assert_eq!(world.replica(leader).shard.change_members(add), Ok(()));
    world.settle();
    world.make_snapshot(leader);
    world.run(SECOND);
    assert!(world.fetch(2));
    world.run(SECOND);
    world.write(leader, 1, &["set", "k", "v"]);
    world.kill(leader);
    recover(&mut world, &[2], None);
    assert_eq!(voters(&mut world, 2), [2]);
    assert_eq!(get(&mut world, 2), Reply::Bulk(b"v".into()));
}

#[test]
fn a_newer_map_replaces_that_of_the_survivor_also_in_a_replay() {
    let (mut world, leader) = World::led(3);
    let [survivor, other] = followers(leader);
    let mut newest = world.replica(leader).shard.map().unwrap().clone();
    let settings = keyspace::Settings::default().changed(&[("timeout", Some(b"5"))]);
    let settings = settings.unwrap();
    newest.set_settings(cluster_map::Settings::encoded(
        settings.version(),
        settings.encoded().clone(),
    ));
    let (epoch, lost) = (newest.epoch, vec![NodeId(leader), NodeId(other)]);
    world.kill(leader);
    world.kill(other);
    let newest = Box::new(newest);
    recover(
        &mut world,
        &[survivor],
        Some(Change::Recover { lost, newest }),
    );
    for _ in 0..2 {
        let replica = world.replica(survivor);
        let map = replica.shard.map().unwrap();
        assert_eq!((map.epoch, map.removed.len()), (epoch + 2, 2));
        assert!(map.nodes.keys().eq(&[NodeId(survivor)]));
        assert_eq!(map.placements_of(base::ShardId(0)).count(), 1);
        assert_eq!(replica.keyspace.settings().get("timeout"), Some(&b"5"[..]));
        assert!(map.settings.version > 1000);
        let gone = world.kill(survivor);
        world.restart(survivor, gone);
        world.elect();
    }
}

#[test]
fn the_old_majority_does_not_learn_the_new_term_after_a_partition() {
    let (mut world, leader) = World::led(3);
    let [survivor, _] = followers(leader);
    world.isolate(survivor);
    recover(&mut world, &[survivor], None);
    world.write(survivor, 1, &["set", "k", "new"]);
    world.write(leader, 1, &["set", "k", "old"]);
    let terms = |world: &mut World| [leader, survivor].map(|id| world.replica(id).shard.term());
    let before = terms(&mut world);
    world.cut.clear();
    world.run(5 * SECOND);
    assert_eq!(terms(&mut world), before);
    assert_eq!(get(&mut world, survivor), Reply::Bulk(b"new".into()));
}

#[test]
fn a_survivor_whose_log_ends_with_its_removal_stops_campaigning() {
    let (mut world, leader) = World::led(3);
    let [survivor, other] = followers(leader);
    world.kill(other);
    world.cut.insert((survivor, leader));
    let replica = ReplicaId(survivor);
    let shard = &mut world.replica(leader).shard;
    assert_eq!(
        shard.change_members(MemberChange::Remove { replica }),
        Ok(())
    );
    world.settle();
    world.kill(leader);
    recover(&mut world, &[survivor], None);
    assert!(world.leaders().is_empty());
    assert!(!voters(&mut world, survivor).contains(&survivor));
}

/// Only two followers are left. Returns the one that has missed an acknowledged write, and the other one, which is quarantined.
fn with_longest_log_quarantined(voters: u64, is_compacted: bool) -> (World, u64, u64) {
    let (mut world, leader) = World::led(voters);
    let [behind, quarantined] = [leader % voters + 1, (leader + 1) % voters + 1];
    world.isolate(behind);
    world.write(leader, 1, &["set", "k", "v"]);
    assert_eq!(world.outcome(leader, 1), Some(Ok(vec![Reply::Ok])));
    world.run(SECOND);
    if is_compacted {
        world.make_snapshot(quarantined);
        world.run(5 * SECOND);
        let gone = world.kill(quarantined);
        world.restart(quarantined, gone);
    }
    world
        .replica(quarantined)
        .shard
        .quarantine(&mut Effects::default());
    for id in (1..=voters).filter(|it| ![behind, quarantined].contains(it)) {
        world.kill(id);
    }
    world.cut.clear();
    (world, behind, quarantined)
}

#[test]
fn a_quarantined_replica_passes_on_the_longest_log() {
    let (mut world, behind, _) = with_longest_log_quarantined(3, false);
    assert_eq!(world.elect(), behind);
    assert_eq!(get(&mut world, behind), Reply::Bulk(b"v".into()));
}

#[test]
fn a_recovery_keeps_the_log_of_a_quarantined_replica() {
    let (mut world, behind, quarantined) = with_longest_log_quarantined(5, false);
    recover(&mut world, &[behind, quarantined], None);
    assert_eq!(world.elect(), behind);
    assert_eq!(get(&mut world, behind), Reply::Bulk(b"v".into()));
}

#[test]
fn a_quarantined_replica_never_passes_on_its_state() {
    let (mut world, behind, quarantined) = with_longest_log_quarantined(3, true);
    world.run(10 * SECOND);
    assert!(world.leaders().is_empty());
    assert_eq!(world.replica(behind).shard.incoming(), None);
    assert!(!world.replica(quarantined).shard.can_supply_log());
    recover(&mut world, &[behind], None);
    assert_eq!(get(&mut world, behind), Reply::Null);
}

#[test]
fn a_recovery_does_without_a_quarantined_voter_whose_snapshot_a_learner_would_need() {
    let (mut world, leader) = World::led(3);
    let [quarantined, other] = followers(leader);
    world.add_empty(4);
    let add = MemberChange::AddLearner {
        replica: ReplicaId(4),
        node: NodeId(4),
    };
    assert_eq!(world.replica(leader).shard.change_members(add), Ok(()));
    world.settle();
    world.make_snapshot(leader);
    world.run(SECOND);
    assert!(world.fetch(4));
    world.run(SECOND);
    world.isolate(4);
    world.write(leader, 1, &["set", "k", "v"]);
    world.run(SECOND);
    world.make_snapshot(quarantined);
    world.run(5 * SECOND);
    let [gone, ..] = [quarantined, leader, other].map(|id| world.kill(id));
    world.restart(quarantined, gone);
    world
        .replica(quarantined)
        .shard
        .quarantine(&mut Effects::default());
    world.cut.clear();
    recover(&mut world, &[quarantined, 4], None);
    assert!(!world.replica(quarantined).shard.can_supply_log());
    recover(&mut world, &[4], None);
    assert_eq!(world.leaders(), [4]);
}
