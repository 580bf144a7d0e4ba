//! The choice of key families, and the resizes that place them.

use std::collections::BTreeSet;

use base::usage::{Count, Shape};
use base::{Prefix, Rng, ShardId, Slot, SlotMap};
use cluster_map::{Layout, Rejected, ResizeChange, RuleChange, Rules, Workload};

use crate::resize::Cluster;

const MIB: u64 = 1 << 20;

fn prefixes(texts: &str) -> Vec<Prefix> {
    let words = texts.split(' ');
    words
        .map(|it| Prefix::new(it.as_bytes()).unwrap())
        .collect()
}

/// Stems with their MiB, and the stems of entangled requests with their number.
fn workload(sizes: &[(&str, u64)], entangled: &[(&str, u64)]) -> Workload {
    let mut workload = Workload::default();
    for (stem, mib) in sizes {
        workload.sizes.add(prefixes(stem)[0], mib * MIB + 1000);
    }
    for &(stems, requests) in entangled {
        let (stems, is_entangled, spanning) = (prefixes(stems), true, 0);
        (workload.usage).add(
            Shape {
                stems,
                is_entangled,
            },
            Count { requests, spanning },
        );
    }
    workload
}

/// The groups, and last the spread prefixes.
fn shown(rules: &Rules) -> String {
    let groups: BTreeSet<_> = rules.iter().filter_map(|(_, rule)| rule.group).collect();
    let members = |group| {
        let members = rules.iter().filter(|(_, rule)| rule.group == group);
        members
            .map(|it| it.0.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let all = groups.into_iter().map(Some).chain([None]).map(members);
    all.collect::<Vec<_>>().join("; ")
}

fn chosen(workload: &Workload) -> String {
    shown(
        &Rules::default()
            .observe(workload, &SlotMap::default(), 3)
            .rules,
    )
}

fn start(cluster: &mut Cluster, shards: u32, rules: Rules, workload: &Workload) -> Layout {
    let total: u64 = workload.sizes.stems().map(|(_, bytes)| bytes).sum();
    let slot_bytes = vec![total / Slot::COUNT as u64 + 1; Slot::COUNT];
    let layout = cluster.0.plan_layout(shards, &rules, &slot_bytes, workload);
    let moves = layout.moves.clone();
    cluster
        .apply(ResizeChange::Start {
            shards,
            moves,
            rules,
        })
        .unwrap();
    layout
}

fn owners(cluster: &Cluster, prefix: &str) -> BTreeSet<ShardId> {
    let keys = (0..300).map(|number| format!("{prefix}{number}"));
    keys.map(|key| cluster.0.slots.owner_of_key(key.as_bytes()))
        .collect()
}

#[test]
fn busy_queues_are_dealt_by_load_and_the_bulk_levels_the_sizes() {
    let queues: Vec<String> = (0..9).map(|it| format!("jobs:q{it}:")).collect();
    let mut load: Vec<_> = queues
        .iter()
        .zip(950..)
        .map(|(it, requests)| (&it[..], requests))
        .collect();
    // An occasional script over two queues does not tie them together.
    load.push(("jobs:q0: jobs:q1:", 2));
    let workload = workload(&[("key:", 300), ("jobs:q0:", 60)], &load);
    let (mut cluster, rules) = (
        Cluster::new(9, 1, 3),
        Rules::default()
            .observe(&workload, &SlotMap::default(), 3)
            .rules,
    );
    let layout = start(&mut cluster, 3, rules.clone(), &workload);
    cluster.finish();
    let mut counts = [0; 3];
    for queue in &queues {
        let owners = owners(&cluster, queue);
        assert_eq!(owners.len(), 1, "{queue}");
        counts[owners.first().unwrap().0 as usize] += 1;
    }
    assert_eq!((counts, owners(&cluster, "key:").len()), ([3; 3], 3));
    let is_level = |bytes: &u64| bytes.abs_diff(120 * MIB) < 6 * MIB;
    assert!(layout.bytes[1].values().all(is_level), "{:?}", layout.bytes);
    assert_eq!(
        rules
            .observe(&Workload::default(), &SlotMap::default(), 3)
            .rules,
        rules,
        "idle queues stay"
    );
    assert_eq!(start(&mut cluster, 3, rules, &workload).moves, []);
}

#[test]
fn a_group_moves_for_a_clear_gain_and_not_for_noise() {
    let (names, mut rng) = (["a:", "b:", "c:", "d:"], Rng::new(1));
    let load = |requests: [u64; 4]| {
        let load: Vec<_> = names.into_iter().zip(requests).collect();
        workload(&[("key:", 300)], &load)
    };
    let (mut cluster, even) = (Cluster::new(9, 1, 3), load([10_000; 4]));
    let rules = Rules::default()
        .observe(&even, &SlotMap::default(), 3)
        .rules;
    start(&mut cluster, 3, rules.clone(), &even);
    cluster.finish();
    // Two of the four groups must share a shard, whichever they are.
    for _ in 0..20 {
        let noisy = load([(); 4].map(|()| 9300 + rng.below(1400)));
        assert_eq!(start(&mut cluster, 3, rules.clone(), &noisy).moves, []);
    }
    assert_eq!(owners(&cluster, "a:"), owners(&cluster, "d:"));
    start(&mut cluster, 3, rules, &load([10_000, 4000, 10_000, 9000]));
    cluster.finish();
    assert_eq!(owners(&cluster, "b:"), owners(&cluster, "d:"));
}

#[test]
fn an_oversized_bull_queue_leaves_the_others_together() {
    let sizes = [("bull:big:", 900), ("bull:mail:", 1)];
    for load in [&[][..], &[("bull:big:", 500)]] {
        let workload = workload(&sizes, load);
        let choice = Rules::default().observe(&workload, &SlotMap::default(), 3);
        assert_eq!(shown(&choice.rules), "bull:; bull:big:");
        assert_eq!(
            choice.too_large,
            [(prefixes("bull:big:")[0], 900 * MIB + 1000)]
        );
        assert_eq!(
            choice.rules.observe(&workload, &SlotMap::default(), 3),
            choice
        );
    }
}

#[test]
fn observed_rules_leave_planes_to_operators_and_name_what_they_leave_out() {
    let removed = (0..190).map(|it| prefixes(&format!("old{it}:"))[0]);
    let keys = base::KeyFilter::new(Prefix::EMPTY, removed);
    let slots = SlotMap::default().with_owner_of(base::SlotRange::ALL, &keys, ShardId(1));
    let workload = workload(
        &[],
        &[
            ("a:", 90),
            ("b: c:", 80),
            ("d:", 70),
            ("e:", 60),
            ("old7:", 50),
        ],
    );
    let choice = Rules::default().observe(&workload, &slots, 3);
    assert_eq!(shown(&choice.rules), "a:; d:; old7:; ");
    assert_eq!(choice.left_out, prefixes("b: c: e:"));
    assert_eq!(choice.rules.observe(&workload, &slots, 3), choice);
}

#[test]
fn keys_without_a_common_prefix_stay_together_and_leave_out_the_bulk() {
    let sizes = [("i", 20), ("d", 10), ("item:", 900), ("session:", 900)];
    let entangled = [
        ("d i totalInodes usedSpace", 500),
        ("c i usedSpace", 300),
        ("once", 3),
    ];
    assert_eq!(
        chosen(&workload(&sizes, &entangled)),
        "c d i totalInodes usedSpace; item:"
    );
}

#[test]
fn an_idle_queue_keeps_its_large_children() {
    let sizes = [("key:", 300), ("jobs:q1:data:", 30)];
    let busy = workload(&sizes, &[("jobs:q1: jobs:q1:data:", 500)]);
    let rules = Rules::default()
        .observe(&busy, &SlotMap::default(), 3)
        .rules;
    assert_eq!(shown(&rules), "jobs:q1:; ");
    assert_eq!(
        rules
            .observe(&workload(&sizes, &[]), &SlotMap::default(), 3)
            .rules,
        rules
    );
}

#[test]
fn an_occasional_transaction_does_not_put_a_busy_cache_on_one_shard() {
    let mut workload = workload(&[("cache:", 1)], &[("cache:", 64)]);
    assert_eq!(chosen(&workload), "cache:; ");
    let (stems, is_entangled) = (prefixes("cache:"), false);
    let (requests, spanning) = (1_000_000, 0);
    (workload.usage).add(
        Shape {
            stems,
            is_entangled,
        },
        Count { requests, spanning },
    );
    assert_eq!(chosen(&workload), "");
}

#[test]
fn a_family_that_is_larger_than_a_shard_is_spread_and_reported() {
    let workload = workload(
        &[("user:", 900), ("q:", 1)],
        &[("q: user:", 500), ("q:", 500)],
    );
    let choice = Rules::default().observe(&workload, &SlotMap::default(), 3);
    assert_eq!(shown(&choice.rules), "q:; ");
    assert_eq!(choice.too_large, [(prefixes("user:")[0], 900 * MIB + 1000)]);
}

#[test]
fn job_libraries_are_known_by_their_keys() {
    let sizes = ["rq:job:", "dramatiq:", "bull:mail:", "queues"].map(|it| (it, 0));
    assert_eq!(
        chosen(&workload(
            &sizes,
            &[("bull:mail: bull:mail:ab:", 50), ("rq:queue:", 50)]
        )),
        "bull:; bull:mail:; dead processes queue: queues retry schedule stat:; dramatiq:; rq:; "
    );
    assert_eq!(chosen(&workload(&[("queue:", 1), ("bull", 1)], &[])), "");
}

#[test]
fn a_prefix_with_a_stem_per_user_is_one_family() {
    let users: Vec<String> = (0..100).map(|it| format!("user:n{it}:")).collect();
    let load: Vec<_> = users.iter().map(|it| (&it[..], 20)).collect();
    assert_eq!(chosen(&workload(&[], &load)), "user:; ");
}

#[test]
fn an_operator_overrides_what_is_observed() {
    let workload = workload(&[], &[("a:x: b:", 50), ("c: d:", 50), ("e:", 50)]);
    let mut rules = Rules::default()
        .observe(&workload, &SlotMap::default(), 2)
        .rules;
    for change in [
        RuleChange::Together(prefixes("a: z")),
        RuleChange::Spread(prefixes("c")),
    ] {
        rules = rules.changed(&change);
        assert_eq!(rules.changed(&change), rules);
    }
    assert_eq!(shown(&rules), "a: b: z; d:; e:; c");
    assert_eq!(
        rules.observe(&workload, &SlotMap::default(), 2).rules,
        rules
    );
    assert_eq!(
        shown(&rules.changed(&RuleChange::Remove(prefixes("a: e: c")))),
        "b: z; d:; "
    );
}

#[test]
fn keys_end_where_the_last_rules_say_however_often_those_change() {
    let all = ["a", "a:", "a:b:", "c:"];
    for seed in 0..6 {
        let (mut rng, mut cluster) = (Rng::new(seed), Cluster::new(6, 2, 3));
        for round in 0..8 {
            let changes = [RuleChange::Together, RuleChange::Spread, RuleChange::Remove];
            let change =
                changes[[0, 0, 1, 2][rng.below(4) as usize]](prefixes(rng.pick::<&str>(&all)));
            let rules = cluster.0.resizing.rules.changed(&change);
            let shards = if round == 7 { 3 } else { *rng.pick(&[1, 2, 4]) };
            start(&mut cluster, shards, rules, &Workload::default());
            (0..rng.below(40)).for_each(|_| _ = cluster.step());
        }
        cluster.finish();
        let slots = &cluster.0.slots;
        for prefix in all {
            match cluster.0.resizing.rules.group_of(&prefixes(prefix)[0]) {
                Some(_) => assert_eq!(owners(&cluster, prefix).len(), 1, "seed {seed}"),
                None => assert!(
                    slots.ranges_in(&prefixes(prefix)[0]).eq(slots.ranges()),
                    "seed {seed}"
                ),
            }
        }
    }
}

#[test]
fn format_2_takes_no_rules() {
    let rules = Rules::default().changed(&RuleChange::Together(prefixes("a")));
    let (shards, moves) = (1, Vec::new());
    let started = Cluster::new(3, 1, 2).apply(ResizeChange::Start {
        shards,
        moves,
        rules,
    });
    assert_eq!(started, Err(Rejected::InvalidResize));
}
