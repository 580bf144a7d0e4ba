//! Exports, saves, waits and broadcasts during the other faults.

use std::time::Duration;

use base::Rng;

use super::Plan;
use crate::fault::{Death, DiskFate, Fault, NodeCall};
use crate::network::Machine;

/// Adds a few calls a second. In half of the plans a node restarts twice in a row, so that answers outlive their process.
pub(super) fn add_to(plan: &mut Plan) {
    let mut rng = Rng::of(plan.seed, 130);
    let (mut at, end) = plan.turmoil;
    while at < end {
        let machine = Machine(rng.below(plan.machines.into()) as u8);
        let wait = NodeCall::Wait {
            followers: rng.below(4) as u8,
            on_disk: rng.per_mille(500),
        };
        let calls = [
            NodeCall::Export,
            NodeCall::Export,
            NodeCall::Save,
            NodeCall::Broadcast,
            wait,
            wait,
        ];
        let call = *rng.pick(&calls);
        plan.faults.push((at, Fault::Call { machine, call }));
        at += rng.millis(1, 800);
    }
    if rng.per_mille(500) {
        let crash = Fault::Crash {
            machine: Machine(rng.below(plan.founders.into()) as u8),
            death: Death::Kill,
            down: Duration::from_millis(100),
            disk: DiskFate::Kept,
        };
        let first = rng.between(plan.turmoil.0, end - Duration::from_secs(2));
        let second = first + rng.millis(300, 1_000);
        plan.faults
            .extend([(first, crash.clone()), (second, crash)]);
    }
    plan.faults.sort_by_key(|(at, _)| *at);
}
