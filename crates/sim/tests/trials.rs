//! Scripts that exceed their slice, under faults: replicas agree and the oracle holds, however their trials end.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn trials_are_kept_taken_back_and_killed() {
    let mut trace = String::new();
    for seed in 1..=12 {
        let plan = Plan {
            slice_steps: Some(40 * seed),
            apply_allowance: None,
            ..Plan::with_table(seed)
        };
        let outcome = run(&plan, None, true);
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{}", outcome.trace.join("\n"));
        }
        trace.extend(outcome.trace);
    }
    for end in [
        "open true, killed false",
        "open true, killed true",
        "open false, killed false",
    ] {
        assert!(trace.contains(end), "no trial ended with {end}");
    }
}
