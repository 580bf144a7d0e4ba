//! Runs that once failed, stored as plans in `tests/plans`.
//!
//! A plan fixes faults and requests. Message delays still follow from its seed and shift whenever the nodes change, so each
//! plan runs with several seeds.

use std::fs;

use sim::plan::{Plan, file};
use sim::run::run;

#[track_caller]
fn holds(name: &str) {
    let path = format!("{}/tests/plans/{name}.plan", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).expect("the plan is stored");
    let mut plan = file::decode(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
    for _ in 0..if crate::is_full() { 25 } else { 4 } {
        if let Err(violation) = run(&plan, None, false).result {
            let seed = plan.seed;
            panic!(
                "{violation}; set \"seed\":{seed} in the file and run: cargo xtask sim --plan {path}"
            );
        }
        plan.seed += 1;
    }
}

#[test]
fn a_hand_over_that_comes_to_nothing_ends() {
    holds("failed_leader_transfer_ends");
}

#[test]
fn a_node_that_only_joins_lets_its_replicas_wait() {
    holds("joining_node_defers_replicas");
}

#[test]
fn a_sole_voter_leads_once_in_a_term() {
    holds("sole_voter_leads_once_per_term");
}

#[test]
fn nothing_is_taken_for_a_client_that_has_gone() {
    holds("no_pop_for_closed_client_1");
    holds("no_pop_for_closed_client_2");
}

#[test]
fn a_connection_over_a_slow_link_takes_no_longer_than_who_dials_waits() {
    holds("slow_handshake_times_out");
}

#[test]
fn what_another_may_take_is_not_said_to_be_nothing() {
    holds("claimed_element_is_not_reported_missing");
}

#[test]
fn who_had_no_room_for_a_snapshot_gets_it_soon_after_there_is_some() {
    holds("snapshot_retried_after_full_disk");
}

#[test]
fn a_pause_that_begins_late_ends_with_the_faults() {
    holds("late_pause_ends_in_time");
}

#[test]
fn a_sole_founder_that_has_lost_its_disk_joins_those_who_came_since() {
    holds("wiped_sole_founder_rejoins");
}

#[test]
fn hot_pipelines_end_in_format_2_and_a_busy_cluster_gets_its_cut() {
    for seed in [1034, 4219, 6279] {
        let plan = Plan {
            events: false,
            ..Plan::of(seed)
        };
        let result = run(&plan, None, false).result;
        assert!(result.is_ok(), "seed {seed}: {:?}", result.err());
    }
}
