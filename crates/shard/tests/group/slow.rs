//! Disks that are slow or hang, and slow links.

use std::time::Duration;

use engine::Reply;

use super::world::{HEARTBEAT, World};

fn followers(leader: u64, voters: u64) -> Vec<u64> {
    (1..=voters).filter(|id| *id != leader).collect()
}

#[test]
fn an_election_ends_however_slow_the_disks_are() {
    for (voters, sync_ms, limit_s) in [(3, 300, 4), (5, 300, 4), (3, 2_000, 60), (5, 2_000, 60)] {
        let (mut world, leader) = World::led(voters);
        world.sync_time = Duration::from_millis(sync_ms);
        world.kill(leader);
        world.run(Duration::from_secs(limit_s));
        let leader = world
            .leaders()
            .pop()
            .unwrap_or_else(|| panic!("{voters} voters, {sync_ms} ms"));
        world.write(leader, 1, &["set", "k", "v"]);
        world.run(2 * world.sync_time);
        assert_eq!(world.outcome(leader, 1), Some(Ok(vec![Reply::Ok])));
    }
}

#[test]
fn an_election_ends_however_slow_the_links_are() {
    let round_trips = (300..=1_000).step_by(50).chain([2_000, 3_000, 5_000]);
    for (voters, round_trip_ms) in round_trips.flat_map(|it| [(3, it), (5, it)]) {
        let (mut world, leader) = World::led(voters);
        world.round_trip = Duration::from_millis(round_trip_ms);
        world.kill(leader);
        world.run(20 * world.round_trip);
        let leaders = world.leaders();
        assert_eq!(leaders.len(), 1, "{voters} voters, {round_trip_ms} ms");
        for count in 1..=5 {
            world.write(leaders[0], 1, &["incr", "n"]);
            world.run(world.round_trip + HEARTBEAT);
            let outcome = world.outcome(leaders[0], 1);
            assert_eq!(
                outcome,
                Some(Ok(vec![Reply::Integer(count)])),
                "{voters} voters, {round_trip_ms} ms"
            );
        }
    }
}

#[test]
fn a_leader_with_a_hung_disk_answers_what_the_others_have_synced() {
    for crashes in [false, true] {
        let (mut world, leader) = World::led(3);
        world.replica(leader).shard.set_catch_up_bytes(1 << 10);
        world.replica(leader).disk_held = true;
        for count in 1..=20 {
            world.write(leader, 1, &["incr", "n"]);
            world.run(HEARTBEAT);
            assert_eq!(
                world.outcome(leader, 1),
                Some(Ok(vec![Reply::Integer(count)]))
            );
        }
        // One follower is no majority.
        let other = followers(leader, 3)[0];
        world.replica(other).disk_held = true;
        world.write(leader, 2, &["incr", "n"]);
        world.make_snapshot(leader);
        world.run(HEARTBEAT);
        assert_eq!(world.outcome(leader, 2), None);

        world.replica(other).disk_held = false;
        if crashes {
            let gone = world.kill(leader);
            world.restart(leader, gone);
        }
        world.replica(leader).disk_held = false;
        let leader = world.elect();
        world.write(leader, 3, &["incr", "n"]);
        world.run(3 * HEARTBEAT);
        assert_eq!(world.outcome(leader, 3), Some(Ok(vec![Reply::Integer(22)])));
        world.assert_equal();
    }
}

#[test]
fn heartbeats_do_not_open_the_window_of_a_follower_that_acknowledges_nothing() {
    let (mut world, leader) = World::led(3);
    let (hung, value) = (followers(leader, 3)[0], "x".repeat(4 << 20));
    world.replica(hung).disk_held = true;
    for ticket in 0..12 {
        world.write(leader, ticket, &["set", "k", &value]);
        world.run(HEARTBEAT);
    }
    assert_eq!(world.sent_bytes[&hung] >> 20, 32);
    world.replica(hung).disk_held = false;
    world.settle();
    world.assert_equal();
}

#[test]
fn a_follower_with_a_full_disk_does_not_delay_the_catch_up_of_another() {
    let (mut world, leader) = World::led(5);
    let (others, value) = (followers(leader, 5), "x".repeat(1 << 20));
    world.replica(leader).shard.set_catch_up_bytes(1 << 20);
    world.replica(others[0]).shard.take_entries(false, false);
    let mut gone = None;
    for ticket in 0..12 {
        gone = gone.or_else(|| (ticket == 4).then(|| world.kill(others[1])));
        world.write(leader, ticket, &["set", "k", &value]);
    }
    world.restart(others[1], gone.unwrap());
    // Each read outlasts a heartbeat, after which the full one wants its entries again.
    world.read_time = 2 * HEARTBEAT;
    world.run(30 * HEARTBEAT);
    assert_eq!(
        world.replicas[&others[1]].shard.applied(),
        world.replicas[&leader].shard.applied()
    );
}

#[test]
fn a_follower_that_is_served_from_the_disk_catches_up_under_load() {
    for (sync_ms, gap_ms) in [(100, 20), (700, 100)] {
        let (mut world, leader) = World::led(3);
        let (late, value) = (followers(leader, 3)[0], "x".repeat(1 << 20));
        let gone = world.kill(late);
        (0..24).for_each(|ticket| world.write(leader, ticket, &["set", "k", &value]));
        world.restart(late, gone);
        world.sync_time = Duration::from_millis(sync_ms);
        for ticket in 24..120 {
            world.write(leader, ticket, &["set", "k", &value]);
            world.run(Duration::from_millis(gap_ms));
        }
        let [ahead, behind] = [leader, late].map(|it| world.replicas[&it].shard.last_index());
        assert_eq!(behind, ahead, "{sync_ms} ms");
    }
}
