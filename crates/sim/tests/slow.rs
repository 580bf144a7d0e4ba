//! Machines stay slow or hung while clients are served.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn a_healthy_majority_serves_at_its_own_speed() {
    for seed in 1..=if crate::is_full() { 500 } else { 24 } {
        let report = run(&Plan::with_slow_machines(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --slow: {it}"));
        assert!(
            report.transactions.answered > 10 && report.calls.answered > 50,
            "{report:?}"
        );
    }
}
