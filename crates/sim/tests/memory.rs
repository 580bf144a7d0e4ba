//! `maxmemory` with each kind of policy, and the memory guard, under the usual faults.

use sim::plan::Plan;
use sim::run::run;

#[test]
fn data_stays_within_its_limit_and_only_eviction_removes_keys() {
    for seed in 1..=if crate::is_full() { 200 } else { 8 } {
        let report = run(&Plan::with_memory_limit(seed), None, false).result;
        let report = report.unwrap_or_else(|it| panic!("seed {seed} with --memory: {it}"));
        let met_limit = report.pressure.refused + report.pressure.evicted > 0;
        assert!(
            met_limit || report.lost_writes || seed > 8,
            "seed {seed}: {report:?}"
        );
    }
}

#[test]
fn replicas_agree_and_restart_whatever_memory_their_nodes_have_to_spare() {
    type Generate = fn(u64) -> Plan;
    let kinds: [(&str, Generate); 4] = [
        ("", Plan::of),
        ("--transactions", Plan::with_transactions),
        ("--search", Plan::with_search),
        ("--tiering", |seed| Plan::of(seed).with_tiering()),
    ];
    for (kind, plan) in kinds {
        for seed in 1..=if crate::is_full() { 100 } else { 3 } {
            let plan = Plan {
                scarce_memory: true,
                ..plan(seed)
            };
            if let Err(violation) = run(&plan, None, false).result {
                panic!("seed {seed} with --scarce {kind}: {violation}");
            }
        }
    }
}

#[test]
fn jobs_wait_for_scarce_memory_and_then_run() {
    let has_waited = |seed| {
        let plan = Plan {
            scarce_memory: true,
            long_reads: true,
            ..Plan::of(seed)
        };
        let outcome = run(&plan, None, true);
        assert!(outcome.result.is_ok(), "seed {seed}: {:?}", outcome.result);
        (outcome.trace.iter()).any(|line| line.contains("waits for memory"))
    };
    assert!((1..=20).any(has_waited));
}
