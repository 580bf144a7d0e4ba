//! Runs of whole clusters from generated plans.

// Runs share nothing, so some may run at once.
#![allow(clippy::disallowed_methods)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use sim::plan::Plan;
use sim::run::run;

#[track_caller]
fn holds(seed: u64) {
    if let Err(violation) = run(&Plan::of(seed), None, false).result {
        panic!("seed {seed}: {violation}; cargo xtask sim --seed {seed} --seeds 1");
    }
}

#[test]
fn generated_plans_hold() {
    let seeds = if crate::is_full() { 200 } else { 50 };
    let next = AtomicU64::new(1);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > seeds {
                        return;
                    }
                    holds(seed);
                }
            });
        }
    });
}

/// Five clients contend for three keys in three shards, and one of them pipelines twelve scripts.
#[test]
fn a_contended_pipeline_of_scripts_is_answered_in_time() {
    holds(1867);
}

#[test]
fn a_run_is_a_function_of_its_plan() {
    for seed in 1..10 {
        let plan = Plan::of(seed);
        let first = run(&plan, None, true);
        let second = run(&plan, None, true);
        assert_eq!(first.result, second.result);
        assert_eq!(first.trace, second.trace);
    }
}

#[test]
fn a_full_log_is_compacted_although_it_has_a_spare_segment() {
    let result = run(&Plan::of(1397), None, false).result;
    assert!(result.is_ok(), "{:?}", result.err());
}
