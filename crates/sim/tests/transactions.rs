//! Transactions across shards, without faults and with a crash at each step of their protocol.

use std::time::Duration;

use sim::fault::{Death, Fault, Machines, ProtocolStep, StepCrash, Victim};
use sim::plan::{Plan, Storage};
use sim::run::run;
use sim::workload;
use sim::world::Report;

const SECOND: Duration = Duration::from_secs(1);
/// When the cluster has formed.
const BEGIN: Duration = Duration::from_secs(3);

/// Three nodes with three shards run only the multi-key workload.
fn holds(seed: u64, faults: Vec<(Duration, Fault)>, end: Duration) -> Report {
    let mut plan = Plan {
        scarce_memory: false,
        seed,
        founders: 3,
        machines: 3,
        shards: 3,
        replicas: 3,
        zones: 0,
        lease: false,
        stops_clocks: false,
        resends: false,
        lone_follower_reads: false,
        long_reads: faults.is_empty() && seed.is_multiple_of(2),
        apply_allowance: None,
        slice_steps: None,
        archive: false,
        disaster: None,
        spares_majority: false,
        progress: None,
        memory: None,
        cold_machine: None,
        pubsub: false,
        events: true,
        newer: Machines(0),
        older_format: 4,
        patient: Machines(0),
        disk_bytes: None,
        storage: Storage::default(),
        keys: 1,
        delay: (Duration::from_micros(50), Duration::from_millis(2)),
        wall_offsets: vec![-150, 0, 150],
        apart: SECOND,
        turmoil: (BEGIN, end),
        faults,
        requests: Vec::new(),
        pipelines: Vec::new(),
        work: Vec::new(),
    };
    plan.work = workload::generate(&plan);
    let result = run(&plan, None, false).result;
    result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}

#[test]
fn without_faults_no_transaction_is_refused() {
    for seed in 1..=4 {
        // The run itself fails for a refusal after the faults' end.
        let report = holds(seed, Vec::new(), BEGIN);
        assert!(report.transactions.answered > 20, "{report:?}");
    }
}

#[test]
fn a_crash_at_each_step_is_survived() {
    for ((step, _), seed) in ProtocolStep::ALL.into_iter().zip(1..) {
        use ProtocolStep::{Commit, Decide, Forget, Holding, Resolve, Run, Seal};
        // Only a leader in format 2 causes these across shards.
        if matches!(step, Decide | Commit | Resolve | Holding | Forget) {
            continue;
        }
        let mut faults = Vec::new();
        let mut at = BEGIN;
        for victim in [Victim::Coordinator, Victim::Leader] {
            for answered in [false, true] {
                let crash = StepCrash {
                    step,
                    answered,
                    delay: Duration::from_millis(if answered { 0 } else { 2 }),
                    victim,
                    death: Death::Kill,
                    down: SECOND / 4,
                };
                faults.push((at, Fault::CrashAtStep(crash)));
                // Only a dead coordinator's transaction is resolved.
                if step == Seal {
                    let orphan = StepCrash {
                        step: Run,
                        answered: false,
                        delay: Duration::ZERO,
                        victim: Victim::Coordinator,
                        ..crash
                    };
                    faults.push((at, Fault::CrashAtStep(orphan)));
                }
                at += 3 * SECOND;
            }
        }
        let report = holds(seed, faults, at + 3 * SECOND);
        for victim in [Victim::Coordinator, Victim::Leader] {
            let has_crashed = report.crashed_at.contains(&(step, victim));
            assert!(has_crashed, "no {victim:?} crashed at {step:?}");
        }
    }
}
