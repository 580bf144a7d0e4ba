//! Runs with nodes of two versions, and the rolling upgrade that ends some of them.

use base::{Format, Rng};

use super::Plan;
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::network::Machine;

pub(super) fn previous_format() -> u32 {
    Format::OLDEST_SERVED.number().into()
}

/// [`Plan::newer`]. Four runs in ten have nodes of the previous release.
/// The first machine stays behind: once all nodes are newer, none of the older version may join.
pub(super) fn newer(seed: u64) -> Machines {
    // Three draws, because tests name seeds that each of them has selected.
    for (label, share) in [(4, 200), (1547, 125), (3758, 143)] {
        let mut rng = Rng::of(seed, label);
        if rng.per_mille(share) {
            return Machines(rng.draw() as u16 & !1);
        }
    }
    Machines(0)
}

/// In half of the runs with two versions, the older nodes restart one by one with the next version, so the format rises under load.
pub(super) fn add_upgrade(plan: &mut Plan) {
    let mut rng = Rng::of(plan.seed, 14);
    if plan.oldest_format() == Format::LATEST || rng.per_mille(500) {
        return;
    }
    let (begin, end) = plan.turmoil;
    let older = (0..plan.machines).rev().map(Machine);
    let older: Vec<Machine> = older.filter(|it| !plan.newer.has(*it)).collect();
    // The last quarter of the faults, at least, meets the new format.
    let step = (end - begin) * 3 / 4 / older.len() as u32;
    let mut at = begin;
    for machine in older {
        let down = rng.between(step / 20, step / 10);
        at += rng.between(step / 4, step);
        let restart = Fault::Crash {
            machine,
            death: *rng.pick(&[Death::Stop, Death::Kill]),
            down,
            disk: DiskFate::Kept,
        };
        plan.faults
            .extend([(at, Fault::Upgrade { machine }), (at, restart)]);
    }
    plan.faults.sort_by_key(|(at, _)| *at);
}
