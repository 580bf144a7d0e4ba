//! Slots move under the multi-key workload, without faults and with a crash at each step of a move.

use std::time::Duration;

use sim::fault::{Death, Fault, Machines, ProtocolStep, RuleKind, StepCrash, Victim};
use sim::plan::{Plan, Storage};
use sim::run::run;
use sim::world::Report;
use sim::{pipeline, workload};

const SECOND: Duration = Duration::from_secs(1);

/// There are three nodes, and all clients run until after `end`.
fn holds(seed: u64, shards: u32, faults: Vec<(Duration, Fault)>, end: Duration) -> Report {
    let mut plan = Plan {
        founders: 3,
        machines: 3,
        shards,
        replicas: 3,
        long_reads: false,
        apply_allowance: None,
        patient: Machines(0),
        disk_bytes: None,
        storage: Storage::default(),
        delay: (Duration::from_micros(50), Duration::from_millis(2)),
        wall_offsets: vec![-150, 0, 150],
        apart: SECOND,
        turmoil: (3 * SECOND, end),
        faults,
        requests: Vec::new(),
        ..Plan::with_resizes(seed)
    };
    (plan.work, plan.pipelines) = (workload::generate(&plan), pipeline::generate(&plan));
    let result = run(&plan, None, false).result;
    result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}

#[test]
fn without_faults_no_client_notices_a_split_or_a_merge() {
    for (seed, before, shards) in [(1, 1, 4), (2, 4, 1)] {
        // A run fails for any refusal from three seconds after the end of the faults on, so the resize comes then.
        let resize = vec![(6 * SECOND, Fault::Resize { shards })];
        let report = holds(seed, before, resize, 3 * SECOND);
        assert!(report.handovers >= 2, "{report:?}");
        assert!(report.transactions.answered > 20, "{report:?}");
    }
}

#[test]
fn a_crash_at_each_step_of_a_move_is_survived() {
    for ((step, _), seed) in ProtocolStep::OF_MOVES.into_iter().zip(1..) {
        let (mut faults, mut at) = (Vec::new(), 4 * SECOND);
        for (victim, shards) in [(Victim::Coordinator, 4), (Victim::Leader, 1)] {
            faults.push((at, Fault::Resize { shards }));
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
            }
            at += 7 * SECOND;
        }
        let report = holds(seed, 1, faults, at);
        let has_crashed = report.crashed_at.iter().any(|(at, _)| *at == step);
        assert!(has_crashed, "nobody crashed at {step:?}");
    }
}

#[test]
fn families_are_joined_divided_and_spread_again_while_movers_crash() {
    let changes = [
        (RuleKind::Together, ["tx:", "a"]),
        (RuleKind::Spread, ["tx:list:", "tx:Q"]),
        (RuleKind::Together, ["tx:list:1", "b"]),
        (RuleKind::Remove, ["tx:", "b"]),
    ];
    for ((step, _), seed) in ProtocolStep::OF_MOVES.into_iter().zip(1..) {
        let (mut faults, mut at) = (Vec::new(), 4 * SECOND);
        for (number, (change, prefixes)) in changes.into_iter().enumerate() {
            let prefixes = prefixes.map(str::to_owned).into();
            let crash = StepCrash {
                step,
                answered: number % 2 == 0,
                delay: Duration::ZERO,
                victim: [Victim::Coordinator, Victim::Leader][number / 2],
                death: Death::Kill,
                down: SECOND / 4,
            };
            faults.extend([
                (at, Fault::Families { change, prefixes }),
                (at, Fault::CrashAtStep(crash)),
            ]);
            at += 4 * SECOND;
        }
        let report = holds(seed, 3, faults, at);
        assert!(report.handovers >= 4, "seed {seed}: {report:?}");
    }
}
