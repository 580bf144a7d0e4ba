//! Scripts that exceed their slice, under faults: replicas agree and the oracle holds, however their trials end.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn trials_are_kept_taken_back_and_killed() {
    let mut unseen = vec![
        "open true, killed false",
        "open true, killed true",
        "open false, killed false",
    ];
    for seed in 1..=100 {
        if seed > 12 && unseen.is_empty() {
            return;
        }
        let plan = Plan {
            slice_steps: Some(40 * (1 + (seed - 1) % 12)),
            apply_allowance: None,
            ..Plan::with_table(seed)
        };
        let outcome = run(&plan, None, true);
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{}", outcome.trace.join("\n"));
        }
        unseen.retain(|end| !outcome.trace.iter().any(|line| line.contains(end)));
    }
    assert!(unseen.is_empty(), "no trial ended with {unseen:?}");
}
