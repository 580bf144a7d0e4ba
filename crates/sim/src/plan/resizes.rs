//! Resizes and changes of key families during the other faults, with crashes at the steps of a move.

use std::time::Duration;

use base::Rng;

use super::Plan;
use crate::fault::{Death, Fault, ProtocolStep, RuleKind, StepCrash, Victim};

/// No resize goes beyond this number of shards.
pub(super) const SHARDS_MAX: u32 = 5;

/// The number of shards at the start. A single shard has a path of its own, so it is the most likely.
pub(super) fn initial_shards(seed: u64) -> u32 {
    *Rng::of(seed, 71).pick(&[1, 1, 2, 3, 4])
}

/// A resize every few seconds, which may change the target of one that is still running.
pub(super) fn of(plan: &Plan) -> Vec<(Duration, Fault)> {
    let mut rng = Rng::of(plan.seed, 72);
    let (mut faults, mut shards) = (Vec::new(), plan.shards);
    let mut at = plan.turmoil.0 + rng.millis(0, 2_000);
    while at < plan.turmoil.1 {
        let others: Vec<u32> = (1..=SHARDS_MAX).filter(|it| *it != shards).collect();
        shards = *rng.pick(&others);
        faults.push((at, Fault::Resize { shards }));
        if rng.per_mille(500) {
            let steps = ProtocolStep::OF_MOVES.map(|(step, _)| step);
            let crash = Fault::CrashAtStep(StepCrash {
                step: *rng.pick(&steps),
                answered: rng.per_mille(500),
                delay: Duration::from_millis(*rng.pick(&[0, 0, 1, 3, 10])),
                victim: *rng.pick(&[Victim::Coordinator, Victim::Leader]),
                death: *rng.pick(&[Death::Kill, Death::PowerCut]),
                down: rng.millis(100, 2_000),
            });
            if at + crash.lasts() <= plan.turmoil.1 {
                faults.push((at, crash));
            }
        }
        at += rng.millis(1_000, 8_000);
    }
    faults
}

/// Nested prefixes of the keys and hash tags of all workloads.
const PREFIXES: [&str; 12] = [
    "t",
    "tx:",
    "tx:list:",
    "tx:list:1",
    "tx:L",
    "tx:Q",
    "tx:S",
    "k",
    "key-1",
    "queue",
    "a",
    "b",
];

/// In half of the seeds, a change of the rules every few seconds, also while a resize or an earlier change runs.
pub(super) fn rule_changes(plan: &Plan) -> Vec<(Duration, Fault)> {
    let (mut rng, mut faults) = (Rng::of(plan.seed, 140), Vec::new());
    let mut at = plan.turmoil.0 + rng.millis(0, 1_000);
    let has_any = rng.per_mille(500);
    while has_any && at < plan.turmoil.1 {
        let kinds = [
            RuleKind::Together,
            RuleKind::Together,
            RuleKind::Spread,
            RuleKind::Remove,
        ];
        let prefixes = (0..=rng.below(2))
            .map(|_| (*rng.pick(&PREFIXES)).to_owned())
            .collect();
        let change = *rng.pick(&kinds);
        faults.push((at, Fault::Families { change, prefixes }));
        at += rng.millis(500, 5_000);
    }
    faults
}
