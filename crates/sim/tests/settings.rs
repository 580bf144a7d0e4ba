//! Settings that change while leaders do, nodes die and others join.

use std::time::Duration;

use sim::fault::{Death, DiskFate, Fault, Machines};
use sim::network::Machine;
use sim::plan::Plan;
use sim::run::run;

/// Each second a setting changes, through one node after the other, and something goes wrong. All replicas must have the same
/// settings at the same entry, and in the end all shards those that were set last.
fn plan(seed: u64) -> Plan {
    let seconds = Duration::from_secs;
    let machine = |number: u64| Machine((number % 4) as u8);
    let mut faults = Vec::new();
    for number in 0..24 {
        let at = seconds(4) + Duration::from_millis(number * 1000);
        let setting = Fault::Configure {
            machine: machine(number + seed),
            number,
        };
        faults.push((at, setting));
        let trouble = match (number + seed) % 8 {
            0 | 4 => Fault::Crash {
                machine: machine(number / 2),
                death: if number % 2 == 0 {
                    Death::Kill
                } else {
                    Death::PowerCut
                },
                down: Duration::from_millis(700),
                disk: DiskFate::Kept,
            },
            1 | 5 => Fault::Lead {
                shard: number as u32,
                machine: machine(number),
            },
            2 => Fault::Partition {
                side: Machines(1 << (number % 3)),
                one_way: false,
                lasts: Duration::from_millis(1500),
            },
            3 if number > 12 => Fault::Join {
                machine: Machine(3),
            },
            _ => Fault::Snapshot {
                machine: machine(number),
            },
        };
        faults.push((at + Duration::from_micros(number * 97), trouble));
    }
    let usual = Plan {
        shards: 3,
        ..Plan::of(seed)
    };
    // Its clients know so many.
    let machines = usual.machines.max(4);
    Plan {
        founders: 3,
        machines,
        pipelines: sim::pipeline::generate(&usual),
        work: Vec::new(),
        replicas: 3,
        lease: false,
        wall_offsets: vec![0; machines.into()],
        turmoil: (seconds(3), seconds(30)),
        faults,
        ..usual
    }
}

#[test]
fn all_shards_and_replicas_come_to_the_same_settings() {
    for seed in 1..=if crate::is_full() { 40 } else { 10 } {
        let outcome = run(&plan(seed), None, true);
        let trace = outcome.trace.join("\n");
        if let Err(violation) = outcome.result {
            panic!("seed {seed}: {violation}\n{trace}");
        }
        let changes = (1..=24).rev().find(|version| {
            let is_known =
                |machine| trace.contains(&format!("m{machine} has settings {version}\n"));
            (0..3).all(is_known)
        });
        assert!(changes > Some(8), "seed {seed}: {changes:?}\n{trace}");
    }
}
