//! Runs of whole clusters: a few hundred seeds, and those that once failed.

// Runs share nothing, so some may run at once.
#![allow(clippy::disallowed_methods)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use sim::plan::Plan;
use sim::run::run;

/// How many seeds are run here; `cargo xtask sim` runs as many as one likes.
const SEEDS: u64 = 200;

#[track_caller]
fn holds(seed: u64) {
    if let Err(violation) = run(&Plan::of(seed), None, false).result {
        panic!("seed {seed}: {violation}; cargo xtask sim --seed {seed} --seeds 1");
    }
}

#[test]
fn some_hundred_seeds_hold() {
    let next = AtomicU64::new(1);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > SEEDS {
                        return;
                    }
                    holds(seed);
                }
            });
        }
    });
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
fn a_leader_that_is_removed_steps_down() {
    holds(1554);
}

#[test]
fn who_is_left_over_remembers_that_the_others_are_gone() {
    holds(1777);
    holds(1885);
}

#[test]
fn a_sync_that_was_to_fail_does_not_when_faults_are_over() {
    holds(2213);
}

#[test]
fn a_hand_over_that_comes_to_nothing_ends() {
    holds(238);
}

#[test]
fn a_node_that_only_joins_lets_its_replicas_wait() {
    holds(1494);
}

#[test]
fn entries_that_wait_for_each_others_room_do_not_keep_full_logs_from_being_cut() {
    holds(7_700_300);
}

#[test]
fn a_log_that_fills_its_disk_leaves_room_for_a_larger_snapshot() {
    holds(3168);
}

#[test]
fn a_learner_that_is_gone_gets_no_vote() {
    holds(7642);
}

#[test]
fn a_sole_voter_leads_once_in_a_term() {
    holds(9731);
}

#[test]
fn nothing_is_taken_for_a_client_that_has_gone() {
    holds(22696);
    holds(27513);
}

#[test]
fn who_joins_while_it_greets_is_known_to_have_joined() {
    holds(23709);
}

#[test]
fn a_connection_over_a_slow_link_takes_no_longer_than_who_dials_waits() {
    holds(40765);
}

#[test]
fn what_another_may_take_is_not_said_to_be_nothing() {
    holds(42972);
}

#[test]
fn who_had_no_room_for_a_snapshot_gets_it_soon_after_there_is_some() {
    holds(61638);
}

#[test]
fn a_pause_that_begins_late_ends_with_the_faults() {
    holds(80311);
}

#[test]
fn a_sole_founder_that_has_lost_its_disk_joins_those_who_came_since() {
    holds(3805);
}
