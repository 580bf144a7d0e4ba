//! Searches under faults.

use sim::invariants::indexes::SearchCounts;
use sim::plan::Plan;
use sim::run::run;

/// A sole voter without fsync loses its half of a move, so a search finds a list twice.
#[test]
fn a_run_that_loses_writes_may_keep_half_of_a_transaction() {
    let result = run(&Plan::with_search(2917), None, false).result;
    assert!(result.expect("the run holds").lost_writes);
}

#[test]
fn searches_are_serializable_with_and_without_locks() {
    let mut total = SearchCounts::default();
    for seed in 1..=if crate::is_full() { 60 } else { 6 } {
        let (plan, flags) = match seed % 3 {
            0 => (Plan::with_search(seed).with_tiering(), "--search --tiering"),
            _ => (Plan::with_search(seed), "--search"),
        };
        let report = run(&plan, None, false).result;
        total += report
            .unwrap_or_else(|it| panic!("seed {seed} with {flags}: {it}"))
            .searches;
    }
    let counts = [
        total.confirmed,
        total.conflicts,
        total.locked,
        total.compared,
    ];
    assert!(counts.iter().all(|count| *count >= 10), "{total:?}");
}
