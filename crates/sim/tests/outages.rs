//! The majority stops for longer than the timeout of clients that resend.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn no_write_takes_effect_twice() {
    let mut unknown = 0;
    for seed in 1..=if crate::is_full() { 200 } else { 12 } {
        let report = run(&Plan::with_outage(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --outages: {it}"));
        unknown += report.transactions.unknown;
    }
    assert!(unknown > 20, "writes were in flight: {unknown}");
}
