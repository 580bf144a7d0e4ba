//! Zones, sizes and the replication factor: properties over seeded random clusters.

use std::collections::{BTreeMap, BTreeSet};

use base::{ClusterId, NodeId, Rng, ShardId};
use cluster_map::{Change, ClusterMap, Founder, NodeState, Rejected, shards_without_memory};

use super::model::{DOWN_AFTER, Model, founder};

const MIB: u64 = 1 << 20;
const ZONES: [&str; 3] = ["a", "b", "c"];

fn in_zone(node: u64, zone: &str) -> Founder {
    Founder {
        zone: Some(zone.into()),
        ..founder(node)
    }
}

/// The nodes from 1 on, in the zones with these letters.
fn zoned(zones: &str, shards: u32, replicas: u32, seed: u64) -> Model {
    let founders: Vec<Founder> = (1..)
        .zip(zones.chars())
        .map(|(node, zone)| in_zone(node, &zone.to_string()))
        .collect();
    Model::of(&founders, shards, replicas, seed)
}

fn each_seed(seeds: u64, run: fn(u64, &mut Rng)) {
    for seed in 0..seeds {
        let result = std::panic::catch_unwind(|| run(seed, &mut Rng::of(seed, 1)));
        assert!(result.is_ok(), "seed {seed}");
    }
}

/// From empty to a thousand times the others.
fn draw_sizes(model: &mut Model, rng: &mut Rng) {
    let scales = [0, 100 * MIB, 100 * MIB, 100 * MIB, 1000 * MIB, 3 * MIB];
    for shard in model.map.shard_ids() {
        let scale = *rng.pick(&scales);
        model
            .shard_bytes
            .insert(shard, scale + rng.below(scale + 1));
    }
}

fn nodes_in(model: &Model, zone: &str) -> Vec<u64> {
    let nodes = model.map.nodes.keys();
    let nodes = nodes.filter(|&&node| model.map.zone(node) == Some(zone));
    nodes.map(|node| node.0).collect()
}

fn voters(model: &Model, shard: ShardId) -> Vec<NodeId> {
    let voters = model.shards[&shard].membership.voters();
    voters.map(|voter| voter.node).collect()
}

fn survives_any_zone(model: &Model, shard: ShardId) -> bool {
    let voters = voters(model, shard);
    ZONES.iter().all(|&zone| {
        let others = voters
            .iter()
            .filter(|&&it| model.map.zone(it) != Some(zone));
        2 * others.count() > voters.len()
    })
}

fn assert_survives_any_zone(model: &Model, count: usize) {
    for (&shard, state) in &model.shards {
        assert_eq!(state.membership.members().len(), count, "{shard:?}");
        assert!(survives_any_zone(model, shard), "{:?}", state.membership);
        assert_eq!(model.map.critical_zone(&voters(model, shard)), None);
    }
}

fn bytes_by_node(model: &Model) -> BTreeMap<NodeId, u64> {
    let on = |node| {
        model
            .map
            .shards_on(node)
            .iter()
            .map(|it| model.shard_bytes[it])
            .sum()
    };
    model
        .map
        .nodes
        .keys()
        .map(|&node| (node, on(node)))
        .collect()
}

fn set_replicas(model: &mut Model, replicas: u32) {
    model.map.apply(&Change::SetReplicas { replicas }).unwrap();
}

#[test]
fn losing_one_zone_of_three_keeps_every_shard_led_and_its_return_restores_the_spread() {
    each_seed(20, |seed, rng| {
        let replicas = *rng.pick(&[3, 3, 5]);
        let mut zones = String::from(if replicas == 3 { "abc" } else { "aabbc" });
        (0..rng.below(6)).for_each(|_| zones.push_str(ZONES[rng.below(3) as usize]));
        let mut model = zoned(&zones, 1 + rng.below(12) as u32, replicas, seed);
        assert_survives_any_zone(&model, replicas as usize);
        draw_sizes(&mut model, rng);
        model.settle();
        assert_survives_any_zone(&model, replicas as usize);

        let lost = nodes_in(&model, ZONES[rng.below(3) as usize]);
        let before = model.map.placements.clone();
        lost.iter().for_each(|&node| model.kill(node));
        model.pass(DOWN_AFTER - 1);
        assert_eq!(model.map.placements, before, "a short outage moves nothing");
        for _ in 0..DOWN_AFTER {
            assert!(model.shards.values().all(|shard| shard.leader.is_some()));
            model.second();
        }
        model.settle();
        let rebuilt = (replicas as usize).min(zones.len() - lost.len());
        for shard in model.map.shard_ids() {
            let live = voters(&model, shard)
                .into_iter()
                .filter(|&it| model.is_live(it));
            assert_eq!(live.count(), rebuilt);
        }
        lost.iter().for_each(|&node| model.revive(node));
        model.settle();
        assert_survives_any_zone(&model, replicas as usize);
    });
}

#[test]
fn shards_end_in_as_many_zones_as_there_are_whatever_nodes_do() {
    each_seed(20, |seed, rng| {
        let mut model = zoned("aab", 1 + rng.below(8) as u32, 3, seed);
        draw_sizes(&mut model, rng);
        for newest in 4..24 {
            let nodes: Vec<u64> = model.map.nodes.keys().map(|node| node.0).collect();
            let (node, zone) = (*rng.pick(&nodes), *rng.pick(&ZONES));
            match rng.below(6) {
                0 | 1 => model.join_as(in_zone(newest, zone)),
                2 => model.join_as(in_zone(node, zone)),
                3 => model.kill(node),
                4 => drop(model.set_state(node, NodeState::Leaving)),
                _ => nodes.iter().for_each(|&node| model.revive(node)),
            }
            model.pass(rng.below(2 * DOWN_AFTER));
        }
        let nodes: Vec<u64> = model.map.nodes.keys().map(|node| node.0).collect();
        nodes.iter().for_each(|&node| model.revive(node));
        model.settle();
        let zones_of = |nodes: Vec<NodeId>| {
            let zones: BTreeSet<_> = nodes.iter().map(|&node| model.map.zone(node)).collect();
            zones.len()
        };
        let all = zones_of(model.map.nodes.keys().copied().collect());
        for shard in model.map.shard_ids() {
            assert_eq!(voters(&model, shard).len(), model.wanted());
            assert_eq!(zones_of(voters(&model, shard)), all.min(model.wanted()));
        }
    });
}

#[test]
fn a_node_that_fails_is_replaced_within_its_zone() {
    let mut model = zoned("aabbcc", 12, 3, 1);
    assert!(model.spread().values().all(|counts| counts.0 == 6));
    model.settle();
    model.kill(1);
    model.pass(DOWN_AFTER);
    model.settle();
    assert_survives_any_zone(&model, 3);
    assert_eq!(model.spread()[&NodeId(2)].0, 12);
}

#[test]
fn a_lost_zone_is_not_rebuilt_beyond_the_memory_guard() {
    let mut model = zoned("aabbcc", 6, 3, 1);
    model.shard_bytes = model.map.shard_ids().map(|it| (it, 100 * MIB)).collect();
    // Four replicas fit, and five do not.
    model.memory_guards = (1..=6).map(|node| (NodeId(node), 500 * MIB)).collect();
    model.settle();
    model.kill(5);
    model.kill(6);
    model.pass(DOWN_AFTER);
    model.settle();
    assert!(model.spread().values().all(|counts| counts.0 == 4));
    let short = shards_without_memory(&model.map, &model.observed(), &model.config);
    assert_eq!(short.len(), 2);
    assert!(short.iter().all(|&shard| voters(&model, shard).len() == 3));
}

#[test]
fn a_standby_that_does_not_fit_is_reported() {
    for (limit_mib, short) in [(150, 2), (500, 0)] {
        let mut model = Model::founded(1, 2, 3, 1);
        model.shard_bytes = model.map.shard_ids().map(|it| (it, 100 * MIB)).collect();
        model.memory_limits = [(NodeId(2), limit_mib * MIB)].into();
        model.join(2);
        model.settle();
        let reported = shards_without_memory(&model.map, &model.observed(), &model.config);
        assert_eq!(reported.len(), short);
    }
}

#[test]
fn new_nodes_relieve_those_that_are_over_their_guard() {
    let mut model = Model::founded(3, 2, 3, 1);
    model.shard_bytes = model.map.shard_ids().map(|it| (it, 95 * MIB)).collect();
    model.memory_guards = (1..=6).map(|node| (NodeId(node), 100 * MIB)).collect();
    (4..=6).for_each(|node| model.join(node));
    model.settle();
    assert!(model.spread().values().all(|counts| counts.0 == 1));
}

#[test]
fn a_node_does_not_leave_while_its_replicas_fit_nowhere() {
    let mut model = Model::founded(4, 4, 3, 1);
    model.shard_bytes = model.map.shard_ids().map(|it| (it, 100 * MIB)).collect();
    model.memory_limits = (1..=4).map(|node| (NodeId(node), 400 * MIB)).collect();
    model.set_state(4, NodeState::Leaving).unwrap();
    model.settle();
    assert_eq!(model.allocated, 0);
    assert!(
        model
            .map
            .shard_ids()
            .all(|it| voters(&model, it).len() == 3)
    );
    model.join(5);
    model.settle();
    model.assert_settled(3);
    assert!(model.map.removed.contains_key(&NodeId(4)));
}

#[test]
fn a_map_has_zones_and_a_new_replication_factor_only_in_format_2() {
    let old = Founder {
        formats: 1,
        ..founder(2)
    };
    let first = in_zone(1, "a");
    let mut map = ClusterMap::founding(ClusterId(1), &[first.clone(), old], 1, 3, 0);
    map.apply(&Change::Join(in_zone(3, "c"))).unwrap();
    assert!(map.nodes.values().all(|entry| entry.zone.is_none()));
    assert!(map.is_up_to_date_on(&first));
    let five = Change::SetReplicas { replicas: 5 };
    assert_eq!(map.apply(&five), Err(Rejected::ReplicasNeedFormat2));

    map.apply(&Change::Join(founder(2))).unwrap();
    assert!(!map.is_up_to_date_on(&first), "so the node joins again");
    map.apply(&Change::Join(first.clone())).unwrap();
    assert!(map.is_up_to_date_on(&first) && map.zone(NodeId(1)) == Some("a"));
    map.apply(&five).unwrap();
    for replicas in [0, 4, 9] {
        let refused = map.apply(&Change::SetReplicas { replicas });
        assert_eq!(refused, Err(Rejected::InvalidReplicas(replicas)));
    }
    assert_eq!(map.replicas, 5);
    let forged = map.apply(&Change::Join(in_zone(1, "a\nb")));
    assert!(matches!(
        forged,
        Err(Rejected::Unprintable { field: "zone", .. })
    ));
}

#[test]
fn the_replication_factor_changes_through_no_state_that_is_weaker_than_both_ends() {
    each_seed(32, |seed, rng| {
        let factors = [1, 3, 5, 7];
        let (from, to) = (factors[seed as usize % 4], factors[seed as usize / 4 % 4]);
        let mut model = zoned("aaabbbccc", 1 + rng.below(8) as u32, from, seed);
        draw_sizes(&mut model, rng);
        model.settle();
        // Reports and orders that are late are the subject of the other tests.
        model.is_rough = false;
        set_replicas(&mut model, to);
        let least = from.min(to) as usize;
        let mut even_for: BTreeMap<ShardId, u32> = BTreeMap::new();
        for _ in 0..100 {
            model.second();
            for shard in model.map.shard_ids() {
                let count = voters(&model, shard).len();
                assert!(count >= least, "{count} voters between {from} and {to}");
                // Voters change one at a time, so an even number cannot be avoided; it must not last.
                let seconds = even_for.entry(shard).or_default();
                *seconds = if count.is_multiple_of(2) {
                    *seconds + 1
                } else {
                    0
                };
                assert!(*seconds <= 3, "{count} voters between {from} and {to}");
                assert!(least == 1 || count.is_multiple_of(2) || survives_any_zone(&model, shard));
            }
        }
        model.settle();
        assert!(
            model
                .map
                .shard_ids()
                .all(|it| voters(&model, it).len() == to as usize)
        );
    });
}

#[test]
fn a_lower_replication_factor_drops_the_voters_that_are_down() {
    each_seed(8, |seed, _| {
        let mut model = Model::founded(5, 6, 5, seed);
        model.settle();
        model.kill(2);
        model.kill(4);
        model.pass(10);
        set_replicas(&mut model, 3);
        model.pass(DOWN_AFTER - 15);
        for shard in model.map.shard_ids() {
            let voters: BTreeSet<u64> = voters(&model, shard).iter().map(|it| it.0).collect();
            assert_eq!(voters, BTreeSet::from([1, 3, 5]));
        }
    });
}

#[test]
fn six_equal_shards_on_six_nodes_leave_half_of_the_data_on_each() {
    each_seed(20, |seed, rng| {
        let mut model = Model::founded(3, 6, 3, seed);
        let size = *rng.pick(&[5 * MIB, 5000 * MIB]);
        let sizes = model
            .map
            .shard_ids()
            .map(|it| (it, size + rng.below(size / 50)));
        model.shard_bytes = sizes.collect();
        (4..=6).for_each(|node| model.join(node));
        model.settle();
        assert!(
            model.spread().values().all(|counts| *counts == (3, 1)),
            "{:?}",
            model.spread()
        );
    });
}

#[test]
fn two_large_shards_among_empty_ones_get_nodes_of_their_own() {
    let mut model = Model::founded(6, 6, 3, 1);
    model.shard_bytes = model.map.shard_ids().map(|it| (it, 0)).collect();
    model
        .shard_bytes
        .extend([0, 1].map(|it| (ShardId(it), 100 * MIB)));
    assert_eq!(bytes_by_node(&model).into_values().max(), Some(200 * MIB));
    model.settle();
    assert!(
        bytes_by_node(&model)
            .values()
            .all(|bytes| *bytes == 100 * MIB)
    );
}

#[test]
fn unequal_shards_converge_and_then_rest_while_their_sizes_drift() {
    each_seed(24, |seed, rng| {
        let (nodes, shards) = (4 + rng.below(7), 1 + rng.below(24) as u32);
        let mut model = Model::founded(3, shards, *rng.pick(&[1, 3, 3]), seed);
        draw_sizes(&mut model, rng);
        (4..=nodes).for_each(|node| model.join(node));
        model.settle();
        let sizes = model.shard_bytes.clone();
        let loads = bytes_by_node(&model);
        let (most, least) = (loads.values().max().unwrap(), loads.values().min().unwrap());
        let slack = sizes.values().max().unwrap() + most / 16 + (u64::from(shards) + 1) * MIB;
        assert!(most - least <= slack, "{loads:?}");
        let total = model.map.placements.values().flatten().count();
        assert!(
            model.allocated <= 2 * total + 2,
            "{} copies for {total} replicas",
            model.allocated
        );

        // Drift may tip a node that was just within the margin. Such moves must die out.
        let (before, mut quiet) = (model.allocated, 0);
        while quiet < 100 {
            for (shard, size) in &sizes {
                model
                    .shard_bytes
                    .insert(*shard, size / 1000 * (970 + rng.below(61)));
            }
            quiet = if model.second().is_empty() {
                quiet + 1
            } else {
                0
            };
            let copies = model.allocated - before;
            assert!(
                copies <= 2 + total / 4,
                "{copies} copies for {total} replicas"
            );
            assert!(model.now < 2000, "it does not rest");
        }
    });
}

#[test]
fn a_shard_stays_while_two_others_take_turns_at_being_larger() {
    let mut model = Model::founded(2, 3, 1, 1);
    // Shards 0 and 2 begin on one node. Without a margin, shard 2 would follow the smaller of the others.
    let mut drift = |first: u64| {
        let sizes = [first, 2000 - first, 20].map(|size| size * MIB);
        model.shard_bytes = (0..).map(ShardId).zip(sizes).collect();
        model.settle();
        model.allocated
    };
    assert_eq!([1030, 970, 1030, 970].map(&mut drift), [0; 4]);
    assert_eq!([1100, 970, 1030].map(&mut drift), [1; 3]);
}
