//! Lost majorities, quarantines and reverted disks.

use std::collections::BTreeSet;

use sim::plan::Plan;
use sim::run::run;

#[test]
fn the_store_survives_each_kind_of_disaster() {
    let seeds = 1..=if crate::is_full() { 500 } else { 20 };
    let kinds = BTreeSet::from_iter(seeds.filter_map(|seed| {
        let report = run(&Plan::with_disaster(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --disasters: {it}"));
        report.disaster
    }));
    assert_eq!(kinds.len(), 5, "{kinds:?}");
}
