//! The continuous backup under faults, with a store that fails.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn a_cut_follows_soon_after_a_stall_or_contention() {
    for seed in [147, 396, 987] {
        let result = run(&Plan::with_archive(seed), None, false).result;
        assert!(result.is_ok(), "seed {seed}: {:?}", result.err());
    }
}

#[test]
fn each_point_restores_the_state_that_the_cluster_had() {
    let (mut states, mut bases) = (0, 0);
    for seed in 1..=if crate::is_full() { 100 } else { 6 } {
        let report = run(&Plan::with_archive(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --archive: {it}"));
        (states, bases) = (states + report.restored.0, bases + report.restored.1);
    }
    assert!(states >= 100 && bases >= 10, "{states} and {bases}");
}
