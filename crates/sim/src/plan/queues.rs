//! Clients that push to queues, and clients that wait there.

use std::time::Duration;

use base::Rng;

use super::{Plan, PlannedRequest};
use crate::network::Machine;
use crate::op::{OTHER_QUEUE, Op, QUEUES};

/// The first number of such a client.
const FIRST_CLIENT: u32 = 100;
/// The first value that is pushed: no other operation has one of these.
const FIRST_VALUE: u64 = 1_000_000;

/// What they ask for, in one run of three.
pub(super) fn of(plan: &Plan) -> Option<Vec<PlannedRequest>> {
    let mut chance = Rng::of(plan.seed, 6);
    if !chance.per_mille(333) {
        return None;
    }
    let workers = 1 + chance.below(5) as u32;
    let pushers = 1 + chance.below(2) as u32;
    // With few values, most who wait do so for long; with many, queues fill.
    let pause = *chance.pick(&[50_u64, 150, 400]);
    let mut value = FIRST_VALUE;
    let mut requests = Vec::new();
    for number in 0..workers + pushers {
        let home = Machine(chance.below(u64::from(plan.machines)) as u8);
        let is_at_home = chance.per_mille(600);
        let mut at = Duration::from_secs(1);
        while at < plan.quiet_end() {
            let (key, op) = if number < pushers {
                at += chance.millis(1, 2 * pause);
                value += 1;
                (
                    *chance.pick(&[QUEUES, QUEUES, OTHER_QUEUE]),
                    Op::Push(value),
                )
            } else {
                at += chance.millis(1, 200);
                let waits = *chance.pick(&[20_u32, 300, 1_500]) + chance.below(100) as u32;
                let op = match chance.below(10) {
                    0..=5 => Op::Pop(waits),
                    6..=7 => Op::PopEither(waits),
                    _ => Op::PopUntilGone(waits),
                };
                (QUEUES, op)
            };
            let anywhere = Machine(chance.below(u64::from(plan.machines)) as u8);
            requests.push(PlannedRequest {
                at,
                client: FIRST_CLIENT + number,
                machine: if is_at_home { home } else { anywhere },
                key,
                op,
            });
        }
    }
    Some(requests)
}
