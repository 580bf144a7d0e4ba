//! Scripts that exceed their slice, under faults: replicas agree and the oracle holds, however their trials end.

use std::time::Duration;

use sim::network::Machine;
use sim::pipeline::{Pipeline, Step};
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

/// Six clients at a time send a script and half-close. Whenever a fault delays them, four are served and the others refused.
#[test]
fn the_long_scripts_of_only_a_few_half_closed_clients_run() {
    let mut unseen = vec![("half-closed", "Null"), ("abandoned", "CLUSTERDOWN")];
    for seed in 1..=30 {
        let mut plan = Plan {
            slice_steps: Some(1),
            ..Plan::of(seed)
        };
        let times = (2..plan.turmoil.1.as_secs()).map(Duration::from_secs);
        let pipeline = |at| Pipeline {
            at,
            machine: Machine(0),
            steps: vec![(Step::Script, 0)],
            chunk: 1,
            gap: Duration::ZERO,
            timeout: Some(Duration::from_millis(120)),
        };
        plan.pipelines = times.flat_map(|at| [at; 6]).map(pipeline).collect();
        let outcome = run(&plan, None, true);
        assert!(outcome.result.is_ok(), "seed {seed}: {:?}", outcome.result);
        unseen.retain(|(client, reply)| {
            !(outcome.trace.iter()).any(|line| line.contains(client) && line.contains(reply))
        });
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no pipeline ended as {unseen:?}");
}
