//! Zones and the replication factor under faults, and a small size of `cargo xtask sim --scale`.

use std::time::Duration;

use sim::fault::{Death, DiskFate, Fault, Machines};
use sim::network::Machine;
use sim::plan::Plan;
use sim::run::run;
use sim::world::scale;

#[test]
fn a_cluster_that_doubles_rebalances_and_requests_cost_the_same() {
    let (nodes, shards) = if super::is_full() {
        (50, 256)
    } else {
        (12, 24)
    };
    let report = scale::run(nodes, shards, 1).unwrap();
    // Half of the replicas have to move, and few move in vain.
    let needed = u64::from(shards) * 3 / 2;
    assert!(
        (needed * 9 / 10..needed * 5 / 4).contains(&report.moved),
        "{report}"
    );
    let (write, read) = report.messages_per_request();
    assert!(
        (3.0..=10.1).contains(&write) && (1.0..=2.2).contains(&read),
        "{report}"
    );
}

/// Six nodes in three zones go to five replicas and back to three, while a whole zone is down for longer than `down_after`.
fn plan(seed: u64) -> Plan {
    let seconds = Duration::from_secs;
    let zone = (seed % 3) as u8;
    let mut faults = vec![
        (seconds(4), Fault::Replicas { replicas: 5 }),
        (seconds(16), Fault::Replicas { replicas: 3 }),
    ];
    let at =
        seconds([4, 9, 16][(seed / 3 % 3) as usize]) + Duration::from_millis(seed * 137 % 2000);
    for machine in [zone, zone + 3].map(Machine) {
        let crash = Fault::Crash {
            machine,
            death: Death::Kill,
            down: seconds(7),
            disk: DiskFate::Kept,
        };
        faults.push((at, crash));
    }
    faults.sort_by_key(|(at, _)| *at);
    let mut usual = Plan::of(seed);
    usual.requests.retain(|request| request.machine.0 < 6);
    Plan {
        founders: 6,
        machines: 6,
        // With many shards, the control plane is throttled.
        shards: if seed.is_multiple_of(8) { 32 } else { 3 },
        replicas: 3,
        zones: 3,
        newer: Machines(0),
        disk_bytes: None,
        wall_offsets: vec![0; 6],
        apart: seconds(1),
        turmoil: (seconds(3), seconds(30)),
        faults,
        pipelines: Vec::new(),
        work: Vec::new(),
        ..usual
    }
}

#[test]
fn the_replication_factor_changes_while_a_zone_fails() {
    let mut raised = 0;
    for seed in 1..=if super::is_full() { 90 } else { 9 } {
        let outcome = run(&plan(seed), None, true);
        let trace = outcome.trace.join("\n");
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{trace}");
        }
        raised += usize::from(trace.contains("from 3 to 5") && trace.contains("from 5 to 3"));
    }
    assert!(raised >= 5, "{raised}");
}
