//! Plans in which the majority stops for longer than a client's timeout, and the clients of the last node resend what has timed out.
//!
//! A late reply then shows as it does in an application: as a write that took effect twice.

use std::time::Duration;

use base::Rng;

use super::Plan;
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::network::Machine;
use crate::workload::{PlannedWork, Via, Work};

/// By then the cluster has formed and balanced itself.
const BEGIN: Duration = Duration::from_secs(8);
const OUTAGE_AT: Duration = Duration::from_secs(9);
const END: Duration = Duration::from_secs(19);
const CLIENTS: u32 = 8;
/// Each client sends so many requests in a row from just before the outage.
const BURST: u32 = 12;
const LISTS: u8 = 6;

impl Plan {
    /// A plan whose clients [resend](Plan::resends).
    pub fn with_outage(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, 171);
        let machine = Machine(rng.below(3) as u8);
        let mut plan = Plan {
            resends: true,
            spares_majority: false,
            founders: 3,
            machines: 3,
            wall_offsets: vec![0; 3],
            turmoil: (BEGIN, END),
            requests: Vec::new(),
            work: Vec::new(),
            faults: Vec::new(),
            ..Plan::with_failovers(seed)
        };
        let leader = Fault::Lead {
            shard: 0,
            machine: Machine(rng.below(3) as u8),
        };
        plan.faults.push((BEGIN, leader));
        let (at, lasts) = (OUTAGE_AT + rng.millis(2, 30), rng.millis(5_500, 9_000));
        let outage = stop_others(machine, lasts, &mut rng);
        plan.faults.extend(outage.into_iter().map(|it| (at, it)));

        let mut add = |at, client, via, steps| {
            plan.work.push(PlannedWork {
                at,
                client,
                machine,
                work: Work::Lists(via, steps),
            });
        };
        let ways = [Via::Multi, Via::Pipeline, Via::Script, Via::ScriptPipeline];
        for number in 0..BURST * CLIENTS {
            let (list, value) = (
                rng.below(LISTS.into()) as u8,
                1_000_000 + 2 * u64::from(number),
            );
            let mut steps = vec![(list, Some(value)), (list, None)];
            steps.extend(
                rng.per_mille(500)
                    .then_some(((list + 1) % LISTS, Some(value + 1))),
            );
            add(OUTAGE_AT, 501 + number % CLIENTS, *rng.pick(&ways), steps);
        }
        let all = (0..LISTS).map(|list| (list, None)).collect();
        add(END + Duration::from_secs(8), 500, Via::Multi, all);
        plan
    }
}

fn stop_others(survivor: Machine, lasts: Duration, rng: &mut Rng) -> Vec<Fault> {
    if rng.per_mille(300) {
        return vec![Fault::Partition {
            side: Machines(1 << survivor.0),
            one_way: false,
            lasts,
        }];
    }
    let stop = |step: u8| {
        let machine = Machine((survivor.0 + step) % 3);
        match rng.per_mille(600) {
            true => Fault::Pause {
                machine,
                lasts,
                in_read: false,
            },
            false => Fault::Crash {
                machine,
                death: *rng.pick(&[Death::Kill, Death::PowerCut]),
                down: lasts,
                disk: DiskFate::Kept,
            },
        }
    };
    [1, 2].map(stop).into()
}
