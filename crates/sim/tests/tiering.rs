//! Cold, hot and random replicas under the usual faults, and those of the values on disk.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn where_values_live_changes_no_result() {
    let (mut fetches, mut compactions, mut flips) = (0, 0, 0);
    for seed in 1..=if crate::is_full() { 300 } else { 20 } {
        let report = run(&Plan::of(seed).with_tiering(), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --tiering: {it}"));
        fetches += report.tiering.fetches;
        compactions += report.tiering.compactions;
        flips += report.tiering.flips;
    }
    assert!(fetches > 1000 && compactions > 10 && flips > 0);
}

#[test]
fn subscribers_notice_the_messages_that_a_diverged_replica_lacks() {
    let outcome = run(&Plan::of(1581).with_tiering(), None, false);
    assert_eq!(outcome.result.err().map(|it| it.to_string()), None);
}

#[test]
fn a_pipeline_of_scripts_outlasts_long_queues_for_its_locks() {
    let outcome = run(&Plan::of(1639).with_tiering(), None, false);
    assert_eq!(outcome.result.err().map(|it| it.to_string()), None);
}

#[test]
fn a_leader_hands_over_before_the_read_that_met_damage_times_out() {
    let outcome = run(&Plan::of(3035).with_tiering(), None, false);
    assert_eq!(outcome.result.err().map(|it| it.to_string()), None);
}

#[test]
fn a_run_with_tiering_repeats_exactly() {
    let plan = Plan::of(2).with_tiering();
    let [one, other] = [(); 2].map(|()| run(&plan, None, false).result.unwrap());
    assert_eq!(one, other);
}
