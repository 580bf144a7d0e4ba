//! Reads across shards through a node whose replicas lag differently, while the keys are written.
//!
//! A slow link from one leader keeps the node waiting for that leader's read index. Writes that begin just after the question
//! reach the node's other replicas meanwhile, and the lagging one only after the answer. Random clients and faults almost
//! never meet in that way, and other faults send the reads to the leaders. So this comes before them.

use std::time::Duration;

use base::Rng;

use super::{Plan, SETTLED};
use crate::fault::Fault;
use crate::network::Machine;
use crate::workload::{Bank, PlannedWork, Via, Work};

/// Clients and lists that the other work does not use. With several shards, the lists are in at least two.
const FIRST_CLIENT: u32 = 290;
const LISTS: [u8; 4] = [100, 101, 102, 103];
/// The slow links, the rounds of reads and writes during each, and the time between two rounds.
const LINKS: u8 = 3;
const ROUNDS: u32 = 4;
const ROUND: Duration = Duration::from_millis(250);

/// Whether the cluster forms undisturbed, and its nodes have the replicas for follower reads.
fn is_suited(plan: &Plan) -> bool {
    let has_replicas = (3..=plan.replicas + 1).contains(&plan.founders.into());
    has_replicas && !plan.long_reads && !plan.turmoil.0.is_zero()
}

/// Postpones the other faults, which have yet to be drawn.
pub(super) fn leave_time(plan: &mut Plan) {
    if is_suited(plan) {
        let lasts = ROUND * ROUNDS * LINKS.into();
        plan.turmoil = (plan.turmoil.0 + lasts, plan.turmoil.1 + lasts);
    }
}

/// Adds the slow links and the clients.
pub(super) fn add_to(plan: &mut Plan) {
    if !is_suited(plan) {
        return;
    }
    let mut rng = Rng::of(plan.seed, 15);
    let (mut at, mut value) = (SETTLED, 0);
    for first in 0..LINKS {
        let step = *rng.pick(&[1, plan.founders - 1]);
        let [slow, reader, writer] =
            [0, 1, 2].map(|it| Machine((first + it * step) % plan.founders));
        let link = Fault::SlowLink {
            from: slow,
            to: reader,
            // A question that takes a heartbeat is given up.
            more: rng.millis(40, 85),
            // It ends before another fault can slow the same link.
            lasts: ROUND * ROUNDS - ROUND / 10,
        };
        plan.faults.push((at, link));
        for _ in 0..ROUNDS {
            value += 1;
            let (read, write) = read_and_write(value, &mut rng);
            let written = at + rng.between(Duration::ZERO, 2 * plan.delay.1);
            let both = [(at, reader, read), (written, writer, write)];
            for (client, (at, machine, work)) in (FIRST_CLIENT..).zip(both) {
                plan.work.push(PlannedWork {
                    at,
                    client,
                    machine,
                    work,
                });
            }
            at += ROUND;
        }
    }
    plan.faults.sort_by_key(|(at, _)| *at);
    plan.work.sort_by_key(|planned| planned.at);
}

fn read_and_write(value: u64, rng: &mut Rng) -> (Work, Work) {
    if value.is_multiple_of(2) {
        let from = rng.below(4) as u8;
        let to = (from + 1 + rng.below(3) as u8) % 4;
        return (
            Work::Audit(Bank::Open),
            Work::Transfer(Bank::Open, from, to, 1),
        );
    }
    // Each list is read twice, so that a lagging one follows a current one whichever they are.
    let reads = LISTS.iter().chain(&LISTS).map(|list| (*list, None));
    let appends = LISTS.map(|list| (list, Some(value)));
    let via = *rng.pick(&[Via::Pipeline, Via::Multi]);
    (
        Work::Lists(Via::Pipeline, reads.collect()),
        Work::Lists(via, appends.into()),
    )
}
