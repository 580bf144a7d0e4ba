use base::{Prefix, Rng, ShardId, Slot, SlotMap};

use super::{SlotMove, moves_between, plan_beside};

const MIB: u64 = 1 << 20;

struct Plan {
    moves: Vec<SlotMove>,
    owners: Vec<ShardId>,
}

fn plan_resize(before: &[ShardId], bytes: &[u64], shards: u32) -> Plan {
    let owners = plan_beside(before, bytes, &vec![0; shards as usize]);
    let moves = moves_between(Prefix::EMPTY, before, &owners, bytes);
    Plan { moves, owners }
}

fn even(shards: u32) -> Vec<ShardId> {
    let map = SlotMap::even(shards);
    (0..16384).map(|it| map.owner(Slot::new(it))).collect()
}

fn ranges(owners: &[ShardId]) -> usize {
    owners.chunk_by(|a, b| a == b).count()
}

fn loads(owners: &[ShardId], bytes: &[u64], shards: u32) -> Vec<u64> {
    let mut loads = vec![0; shards as usize];
    for (owner, bytes) in owners.iter().zip(bytes) {
        loads[owner.0 as usize] += bytes;
    }
    loads
}

fn shard_count(rng: &mut Rng) -> u32 {
    let most = *rng.pick(&[4, 16, 300, 1024]);
    u32::try_from(1 + rng.below(most)).unwrap()
}

#[test]
fn even_data_is_divided_evenly_with_few_moves_and_ranges() {
    let bytes = vec![MIB; Slot::COUNT];
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut before = shard_count(&mut rng);
        let mut owners = even(before);
        for _ in 0..4 {
            let shards = shard_count(&mut rng);
            let what = format!("seed {seed}: {before} to {shards}");
            let plan = plan_resize(&owners, &bytes, shards);
            let mean = 16384 / u64::from(shards);
            for load in loads(&plan.owners, &bytes, shards) {
                assert!(
                    (load / MIB).abs_diff(mean) <= 2 + mean / 10,
                    "{what}: {load}"
                );
            }
            let held = loads(&owners, &bytes, before);
            let kept = held.iter().take(shards as usize);
            let kept: u64 = kept.map(|load| mean.min(load / MIB)).sum();
            let moved: u32 = plan.moves.iter().map(SlotMove::slots).sum();
            assert!(
                u64::from(moved) <= 16384 - kept + u64::from(shards),
                "{what}"
            );
            assert!(
                ranges(&plan.owners) <= ranges(&owners) + shards as usize,
                "{what}"
            );
            (before, owners) = (shards, plan.owners);
        }
    }
}

#[test]
fn skewed_data_is_divided_by_bytes_and_plans_come_to_an_end() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut bytes: Vec<u64> = (0..Slot::COUNT).map(|_| rng.below(MIB)).collect();
        for _ in 0..rng.below(40) {
            let slot = usize::try_from(rng.below(16384)).unwrap();
            let most = *rng.pick(&[100 * MIB, 2000 * MIB, 50_000 * MIB]);
            bytes[slot] = rng.below(most);
        }
        let (before, shards) = (shard_count(&mut rng), shard_count(&mut rng));
        let mut owners = even(before);
        let plan = plan_resize(&owners, &bytes, shards);
        for it in &plan.moves {
            let slots = it.first.index()..=it.last.index();
            assert!(owners[slots.clone()].iter().all(|owner| *owner == it.from));
            assert_eq!(it.bytes, bytes[slots.clone()].iter().sum::<u64>());
            owners[slots].fill(it.to);
        }
        assert_eq!(owners, plan.owners);
        let mean = bytes.iter().sum::<u64>() / u64::from(shards);
        let largest = loads(&owners, &bytes, shards).into_iter().max().unwrap();
        let heaviest = *bytes.iter().max().unwrap();
        assert!(largest <= mean + mean / 8 + heaviest, "seed {seed}");
        let ends = (0..5).any(|_| {
            let again = plan_resize(&owners, &bytes, shards);
            owners = again.owners;
            again.moves.is_empty()
        });
        assert!(ends, "seed {seed}");
    }
}

#[test]
fn a_split_of_one_shard_gives_one_range_each_and_a_huge_slot_stays_alone() {
    let plan = plan_resize(&even(1), &[], 4);
    assert_eq!(plan.owners, even(4));
    assert!(plan_resize(&plan.owners, &[], 4).moves.is_empty());
    let mut bytes = vec![MIB; Slot::COUNT];
    bytes[9000] = 100_000 * MIB;
    let plan = plan_resize(&even(1), &bytes, 3);
    let loads = loads(&plan.owners, &bytes, 3);
    assert!(plan.moves.iter().all(|it| it.bytes < bytes[9000]));
    assert!(loads[0] <= bytes[9000] + MIB && loads[1].abs_diff(loads[2]) <= 2 * MIB);
}
