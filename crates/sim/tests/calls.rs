//! Exports, saves, waits and broadcasts under faults.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn each_kind_of_call_succeeds_and_keeps_its_promise() {
    let mut totals = [0; 4];
    for seed in 1..=if crate::is_full() { 40 } else { 6 } {
        let report = run(&Plan::with_calls(seed), None, false).result;
        let done = report
            .unwrap_or_else(|it| panic!("seed {seed} with --calls: {it}"))
            .finished
            .node_calls;
        for (total, count) in
            totals
                .iter_mut()
                .zip([done.exports, done.saves, done.waits, done.broadcasts])
        {
            *total += count;
        }
    }
    assert!(totals.iter().all(|total| *total >= 5), "{totals:?}");
}
