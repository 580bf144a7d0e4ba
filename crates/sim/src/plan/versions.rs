//! Runs with nodes of two versions, and the rolling upgrade that ends some of them.

use base::{Format, Rng};

use super::Plan;
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::network::Machine;

pub(super) fn first_format() -> u32 {
    Format::V1.number().into()
}

/// [`Plan::newer`] and [`Plan::older_format`]. One run in five has older nodes of format 1 or 2, and one in ten each of formats 3 and 4.
/// The first machine stays behind: once all nodes are newer, none of the older version may join.
pub(super) fn of(seed: u64, has_transactions: bool) -> (Machines, u32) {
    let draw_newer = |rng: &mut Rng| Machines(rng.draw() as u16 & !1);
    let mut rng = Rng::of(seed, 4);
    // These labels select none of the seeds that tests name for a bug.
    let (mut of_format3, mut of_format4) = (Rng::of(seed, 1547), Rng::of(seed, 3758));
    let newer = match rng.per_mille(200) {
        true => draw_newer(&mut rng),
        false if of_format3.per_mille(125) => {
            return (draw_newer(&mut of_format3), Format::V3.number().into());
        }
        false if of_format4.per_mille(143) => {
            return (draw_newer(&mut of_format4), Format::V4.number().into());
        }
        false => Machines(0),
    };
    // Format 1 has no transactions across shards.
    let format = match has_transactions || rng.per_mille(500) {
        true => Format::V2,
        false => Format::V1,
    };
    (newer, format.number().into())
}

/// In half of the runs in formats 2 to 4, the older nodes restart one by one with the next version, so the format rises under load.
pub(super) fn add_upgrade(plan: &mut Plan) {
    let mut rng = Rng::of(plan.seed, 14);
    if !(Format::V2..Format::LATEST).contains(&plan.oldest_format()) || rng.per_mille(500) {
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
