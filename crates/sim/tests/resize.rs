//! Resizes that change their target while nodes die, and nodes that sleep through the reuse of a shard id.

use std::time::Duration;

use sim::fault::{Death, DiskFate, Fault};
use sim::network::Machine;
use sim::plan::Plan;
use sim::run::run;

fn plan(seed: u64) -> Plan {
    let at = |seconds: u64| Duration::from_millis(seconds * 1000 + seed * 137 % 1000);
    let crash = |machine: u64, death, down| Fault::Crash {
        machine: Machine((machine % 4) as u8),
        death,
        down: Duration::from_secs(down),
        disk: DiskFate::Kept,
    };
    let faults = vec![
        (at(3), Fault::Resize { shards: 4 }),
        (at(4), crash(seed, Death::Kill, 1)),
        (at(10), crash(seed + 1, Death::Kill, 14)),
        (at(11), Fault::Resize { shards: 1 }),
        (at(18), Fault::Resize { shards: 5 }),
        (at(25), Fault::Resize { shards: 3 }),
        (at(26), crash(seed + 2, Death::Stop, 1)),
    ];
    let usual = Plan {
        shards: 1 + (seed % 2) as u32,
        newer: sim::fault::Machines(0),
        disaster: None,
        ..Plan::of(seed)
    };
    let machines = usual.machines.max(4);
    Plan {
        founders: 4,
        machines,
        pipelines: sim::pipeline::generate(&usual),
        work: Vec::new(),
        replicas: 3,
        disk_bytes: Plan::with_resizes(seed).disk_bytes,
        wall_offsets: vec![0; machines.into()],
        turmoil: (Duration::from_secs(3), Duration::from_secs(32)),
        faults,
        ..usual
    }
}

#[test]
fn a_cluster_follows_its_last_target_and_reuses_shard_ids() {
    let mut reused = 0;
    for seed in 1..=12 {
        let outcome = run(&plan(seed), None, true);
        let trace = outcome.trace.join("\n");
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{trace}");
        }
        assert!(
            trace.contains("resized to 3 shards"),
            "seed {seed}\n{trace}"
        );
        reused += u32::from(trace.contains("term: 2000001"));
    }
    assert!(reused >= 6, "{reused}");
}

#[test]
fn a_resize_waits_for_full_disks_and_ends_once_they_are_enlarged() {
    let seconds = Duration::from_secs;
    let mut enlarged = 0;
    for seed in 1..=4 {
        let mut plan = Plan {
            founders: 3,
            machines: 3,
            shards: 2,
            newer: sim::fault::Machines(0),
            // The resize is accepted, and then the disks stay full.
            disk_bytes: Some(45 << 10),
            apply_allowance: None,
            apart: seconds(1),
            turmoil: (seconds(3), seconds(10)),
            faults: vec![(seconds(9), Fault::Resize { shards: 4 })],
            requests: Vec::new(),
            pipelines: Vec::new(),
            ..plan(seed)
        };
        plan.work = sim::workload::generate(&plan);
        let outcome = run(&plan, None, true);
        let trace = outcome.trace.join("\n");
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{trace}");
        }
        let (_, after) = trace.split_once("gets a larger disk").unwrap_or_default();
        enlarged += u32::from(after.contains("resized to 4 shards"));
    }
    assert!(enlarged >= 2, "{enlarged}");
}
