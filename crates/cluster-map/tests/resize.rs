//! The steps of resizes in the map.

use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, Incarnation, Lineage, NodeId, ReplicaId, Rng, ShardId, Slot, SlotRange};
use cluster_map::{
    Change, ClusterMap, Founder, Next, Observed, ObservedShard, PlanConfig, Rejected, ResizeChange,
    Rules, SlotMove, Wait, Work, Workload,
};

/// A map, and the nodes that are down.
pub(crate) struct Cluster(pub(crate) ClusterMap, Vec<NodeId>);

impl Cluster {
    pub(crate) fn new(nodes: u64, shards: u32, formats: u32) -> Cluster {
        let founder = |node| Founder {
            node: NodeId(node),
            incarnation: Incarnation(1),
            lineage: Lineage::default(),
            name: format!("n{node}"),
            address: format!("n{node}:1"),
            redis: format!("n{node}:2"),
            version: "test".into(),
            formats,
            zone: None,
        };
        let founders: Vec<Founder> = (1..=nodes).map(founder).collect();
        let map = ClusterMap::founding(ClusterId(1), &founders, shards, 3, 7);
        Cluster(map, Vec::new())
    }

    fn observed(&self) -> Observed {
        let Cluster(map, down) = self;
        let silent = |node| Duration::from_secs(if down.contains(node) { 999 } else { 0 });
        let mut observed = Observed {
            alive: map.nodes.keys().map(|it| (*it, silent(it))).collect(),
            ..Observed::default()
        };
        for shard in map.shard_ids() {
            let membership = map.membership_at_founding(shard);
            let up = membership.voters().filter(|it| !down.contains(&it.node));
            if let [leader, _, ..] = up.copied().collect::<Vec<_>>()[..] {
                let seen = ObservedShard {
                    leader: leader.replica,
                    leader_node: leader.node,
                    caught_up: membership.voters().map(|it| it.replica).collect(),
                    membership,
                    change_pending: false,
                };
                observed.shards.insert(shard, seen);
            }
        }
        observed
    }

    fn next(&self, observed: &Observed) -> Option<Next> {
        let config = PlanConfig::new(Duration::from_secs(60));
        self.0.next_resize_step(observed, &config)
    }

    /// Also checks that the change and the map survive their encoding, and that a repeated change has no effect.
    pub(crate) fn apply(&mut self, change: ResizeChange) -> Result<(), Rejected> {
        let version = self.0.resizing.version;
        let (change, mut bytes) = (Change::Resize { version, change }, Vec::new());
        change.encode(&mut bytes);
        assert_eq!(Change::decode(&bytes).as_ref(), Ok(&change));
        self.0.apply(&change)?;
        bytes.clear();
        self.0.encode(&mut bytes);
        self.0.apply(&change)?;
        assert_eq!(ClusterMap::decode(&bytes).as_ref(), Ok(&self.0));
        Ok(())
    }

    fn plan(&self, shards: u32, slot_bytes: &[u64]) -> Vec<SlotMove> {
        let (rules, workload) = (Rules::default(), Workload::default());
        (self.0.plan_layout(shards, &rules, slot_bytes, &workload)).moves
    }

    fn start(&mut self, shards: u32) -> Result<(), Rejected> {
        let moves = self.plan(shards, &[]);
        self.apply(ResizeChange::Start {
            shards,
            moves,
            rules: Rules::default(),
        })
    }

    /// False when the resize is over.
    pub(crate) fn step(&mut self) -> bool {
        let change = match self.next(&self.observed()) {
            None => return false,
            Some(Next::Change(change)) => change,
            Some(Next::Run) => ResizeChange::End,
            Some(Next::Remove(keep)) => ResizeChange::RemoveShards {
                keep,
                reached: (7, 5_000_000_000),
            },
            Some(Next::Wait(wait)) => panic!("{wait:?}"),
        };
        self.apply(change).unwrap();
        true
    }

    pub(crate) fn finish(&mut self) {
        assert!((0..5000).any(|_| !self.step()), "{:?}", self.0.resize());
    }
}

#[test]
fn a_resize_ends_at_its_last_target_however_often_that_changes() {
    for seed in 0..30 {
        let (mut rng, mut cluster, mut shards) = (Rng::new(seed), Cluster::new(6, 2, 2), 0);
        for _ in 0..5 {
            shards = u32::try_from(1 + rng.below(8)).unwrap();
            cluster.start(shards).unwrap();
            for _ in 0..rng.below(30) {
                cluster.step();
            }
        }
        cluster.finish();
        let map = &cluster.0;
        assert_eq!((map.shards, map.slots.shards()), (shards, shards));
        let slots = |shard| map.slots.ranges_of(shard).map(|it| it.count() as u64).sum();
        let slots: Vec<u64> = map.shard_ids().map(slots).collect();
        let mean = 16384 / u64::from(shards);
        assert!(
            slots.iter().all(|it| it.abs_diff(mean) <= mean / 10),
            "{slots:?}"
        );
    }
}

#[test]
fn new_shards_spread_over_all_nodes_and_a_reused_id_begins_above_the_old_shard() {
    let mut cluster = Cluster::new(6, 1, 2);
    cluster.start(6).unwrap();
    cluster.finish();
    for node in cluster.0.nodes.keys() {
        assert_eq!(cluster.0.shards_on(*node).len(), 3);
    }
    let old = cluster.0.resizing.added[&ShardId(5)].first_replica;
    for shards in [1, 6] {
        cluster.start(shards).unwrap();
        cluster.finish();
        assert!(!cluster.0.is_current(ShardId(5), old));
    }
    let new = &cluster.0.resizing.added[&ShardId(5)];
    assert!(new.term > 1_000_007 && new.index > 6_000_000_000);
    assert!(cluster.0.is_current(ShardId(0), ReplicaId(1)));
}

#[test]
fn moves_are_large_unless_their_slots_are_nearly_empty() {
    for (nodes, slot_bytes, expected) in [(3, 16 << 10, 2), (6, 16 << 10, 2), (3, 100, 8)] {
        let mut cluster = Cluster::new(nodes, 1, 2);
        let start = ResizeChange::Start {
            shards: 2,
            moves: cluster.plan(2, &vec![slot_bytes; Slot::COUNT]),
            rules: Rules::default(),
        };
        cluster.apply(start).unwrap();
        let mut moves = 0;
        while cluster.step() {
            moves += usize::from(cluster.0.resize().is_some_and(|it| it.moving().is_some()));
        }
        assert_eq!(moves, expected, "{nodes} nodes, {slot_bytes} bytes");
    }
}

#[test]
fn no_node_holds_much_more_during_a_resize_than_before_or_after_it() {
    let slot_bytes = vec![64 << 10; Slot::COUNT];
    let held = |map: &ClusterMap| -> Vec<usize> {
        let slots_of = |shard| map.slots.ranges_of(shard).map(SlotRange::count);
        let nodes = map.nodes.keys();
        nodes
            .map(|node| map.shards_on(*node).into_iter().flat_map(slots_of).sum())
            .collect()
    };
    for (from, shards) in [(2, 4), (2, 3), (3, 5), (6, 4), (1, 6)] {
        let mut cluster = Cluster::new(6, from, 2);
        let moves = cluster.plan(shards, &slot_bytes);
        let mut all = vec![held(&cluster.0)];
        cluster
            .apply(ResizeChange::Start {
                shards,
                moves,
                rules: Rules::default(),
            })
            .unwrap();
        while cluster.step() {
            all.push(held(&cluster.0));
        }
        assert!(all.len() < 500, "{from} to {shards}: {} steps", all.len());
        for node in 0..6 {
            let peak = all.iter().map(|held| held[node]).max().unwrap();
            let ends = all[0][node].max(all[all.len() - 1][node]);
            assert!(
                peak <= ends + ends / 16,
                "{from} to {shards}: {peak} slots instead of {ends}"
            );
        }
    }
}

#[test]
fn a_new_shard_that_loses_its_majority_before_it_is_used_is_placed_again() {
    let mut cluster = Cluster::new(6, 1, 2);
    cluster.start(2).unwrap();
    cluster.step();
    cluster.1 = cluster.0.resizing.added[&ShardId(1)].voters[..2].to_vec();
    assert_eq!(cluster.next(&cluster.observed()), Some(Next::Remove(1)));
    cluster.finish();
    assert!(
        cluster
            .1
            .iter()
            .all(|it| cluster.0.shards_on(*it).is_empty())
    );
}

#[test]
fn a_move_waits_for_a_leader_and_for_disk_space() {
    let mut cluster = Cluster::new(3, 2, 2);
    cluster.start(1).unwrap();
    assert!(cluster.step() && cluster.step());
    let mut observed = cluster.observed();
    observed.nearly_full.insert(NodeId(2));
    let full = Wait::DiskFull(ShardId(0), NodeId(2));
    assert_eq!(cluster.next(&observed), Some(Next::Wait(full)));
    observed.shards.remove(&ShardId(1));
    let leaderless = Wait::NoLeader(ShardId(1));
    assert_eq!(cluster.next(&observed), Some(Next::Wait(leaderless)));
}

#[test]
fn steps_out_of_order_are_rejected() {
    assert_eq!(Cluster::new(3, 1, 1).start(2), Err(Rejected::InvalidResize));
    let mut cluster = Cluster::new(3, 2, 2);
    let (shards, moves) = (1, Vec::new());
    assert!(
        cluster
            .apply(ResizeChange::Start {
                shards,
                moves,
                rules: Rules::default()
            })
            .is_err()
    );
    cluster.start(1).unwrap();
    let (keep, reached) = (1, (1, 1));
    let remove = ResizeChange::RemoveShards { keep, reached };
    let retire = ResizeChange::Begin(Work::Retire { keep });
    for early in [&remove, &retire, &ResizeChange::End, &ResizeChange::Finish] {
        assert!(cluster.apply(early.clone()).is_err(), "{early:?}");
    }
    while cluster.0.slots.shards() > 1 {
        cluster.step();
    }
    assert!(cluster.apply(remove).is_err(), "shard 1 has not consented");
}

#[test]
fn a_recovery_at_any_step_ends_with_the_planned_owners() {
    for (before, after) in [(2, 3), (3, 2)] {
        let mut original = Cluster::new(6, before, 4);
        original.start(after).unwrap();
        let mut maps = vec![original.0.clone()];
        while original.step() {
            maps.push(original.0.clone());
        }
        let moments = [&maps[0], &maps[maps.len() / 2], &original.0];
        for (map, survived) in maps.iter().flat_map(|map| moments.map(|it| (map, it))) {
            let mut cluster = Cluster(maps[0].clone(), Vec::new());
            let (lost, newest) = (vec![NodeId(6)], Box::new(map.clone()));
            cluster.0.apply(&Change::Recover { lost, newest }).unwrap();
            let number = cluster.0.resize().unwrap().task.unwrap().number;
            assert!(number > original.0.epoch);
            assert!(cluster.start(5).is_err() && cluster.apply(ResizeChange::End).is_err());
            let (shard, voters) = (ShardId(1), [1, 2, 3].map(NodeId).into());
            cluster
                .apply(ResizeChange::Recreate {
                    shard,
                    voters,
                    reached: (7, 9),
                })
                .unwrap();
            assert!(
                map.placements_of(shard)
                    .all(|(it, _)| !cluster.0.is_current(shard, it))
            );
            let mut states = vec![survived.slots.clone(); map.shards as usize];
            states[1] = base::SlotMap::default();
            cluster
                .apply(
                    cluster
                        .0
                        .reconciliation(map.slots.reconciled(&states, number)),
                )
                .unwrap();
            cluster.finish();
            assert!(cluster.0.slots.ranges().eq(original.0.slots.ranges()));
            assert_eq!(
                (cluster.0.shards, cluster.0.resizing.recovery.missing.len()),
                (after, 1)
            );
        }
    }
}

#[test]
fn slots_are_outdated_if_their_owner_has_missed_that_they_left_and_returned() {
    let (stale, range) = (base::SlotMap::even(2), SlotRange::new(3, 9).unwrap());
    let back = stale
        .with_owner(range, ShardId(1))
        .with_owner(range, ShardId(0));
    assert_eq!(
        back.reconciled(&[stale, back.clone()], 1).outdated,
        ["* in slots 3-9"]
    );
}
