//! One node at a time fails under load, and one has a wrong clock.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn every_client_of_a_live_node_learns_its_outcome() {
    // In 111 and 113, a restarted node leads at once: with a wrong clock, and without the replies that others have kept.
    // In 229 and 270, the leader takes a snapshot while a node with writes in flight lags.
    for seed in (1..=if crate::is_full() { 200 } else { 12 }).chain([111, 113, 229, 270]) {
        let report = run(&Plan::with_failovers(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --failovers: {it}"));
        assert!(
            report.transactions.answered > 20 && report.calls.answered > 100,
            "{report:?}"
        );
    }
}
