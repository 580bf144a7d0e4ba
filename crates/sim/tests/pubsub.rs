//! Publishers and subscribers on every node.

use sim::plan::Plan;
use sim::run::run;

fn deliveries(plan: &Plan) -> u64 {
    let report = run(plan, None, false).result;
    let report = report.unwrap_or_else(|it| panic!("seed {}: {it}", plan.seed));
    report.finished.deliveries
}

#[test]
fn subscribers_get_a_gapless_run_under_faults() {
    let seeds = 1..=if crate::is_full() { 100 } else { 8 };
    assert!(
        seeds
            .map(|seed| deliveries(&Plan::with_pubsub(seed)))
            .sum::<u64>()
            > 1_000
    );
}

#[test]
fn without_faults_the_messages_of_all_shards_come_in_commit_order() {
    let calm = |seed| Plan {
        pubsub: true,
        faults: Vec::new(),
        ..Plan::with_transactions(seed)
    };
    let seeds = 1..=if crate::is_full() { 40 } else { 3 };
    assert!(seeds.map(|seed| deliveries(&calm(seed))).sum::<u64>() > 1_000);
}
