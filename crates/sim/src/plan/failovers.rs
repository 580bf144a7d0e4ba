//! Plans in which one machine at a time fails while many writes are in flight, and one has a wrong clock.

use std::time::Duration;

use base::Rng;

use super::{Plan, PlannedRequest, Storage};
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::invariants::minority::CLOCK_ERROR_MS;
use crate::network::Machine;
use crate::op::{Op, QUEUES};
use crate::workload::{Bank, PlannedWork, Via, Work};

const SECOND: Duration = Duration::from_secs(1);
/// By then the cluster has formed and balanced itself.
const BEGIN: Duration = Duration::from_secs(8);
/// It has recovered from a fault after this time.
const PERIOD: Duration = Duration::from_secs(7);
const FAULTS: u32 = 2;
const CLIENTS: u32 = 10;
/// Each client sends so many requests in a row around a fault.
const BURST: u32 = 20;

impl Plan {
    /// A plan that [spares the majority](Plan::spares_majority).
    pub fn with_failovers(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, 160);
        let machines = *rng.pick(&[3, 5]);
        let offset = |_| rng.below(2 * CLOCK_ERROR_MS as u64) as i64 - CLOCK_ERROR_MS;
        let mut plan = Plan {
            spares_majority: true,
            wall_offsets: (0..machines).map(offset).collect(),
            founders: machines,
            machines,
            shards: *rng.pick(&[1, 3, 4]),
            replicas: 3,
            zones: 0,
            long_reads: false,
            apply_allowance: None,
            slice_steps: None,
            newer: Machines(0),
            patient: Machines(0),
            disk_bytes: None,
            storage: Storage::default(),
            delay: (Duration::from_micros(50), Duration::from_millis(2)),
            apart: SECOND,
            turmoil: (BEGIN, BEGIN + PERIOD * FAULTS),
            faults: Vec::new(),
            requests: Vec::new(),
            pipelines: Vec::new(),
            work: Vec::new(),
            ..Plan::generate(seed, false, false)
        };
        let any = |rng: &mut Rng| Machine(rng.below(machines.into()) as u8);
        let (machine, millis) = (
            any(&mut rng),
            *rng.pick(&[7_200_000, 7_200_000, 3_000, -7_200_000]),
        );
        plan.faults
            .push((BEGIN, Fault::ClockJump { machine, millis }));
        for start in (0..FAULTS).map(|number| BEGIN + PERIOD * number) {
            // The leader of shard 0 is the arbiter too.
            let machine = any(&mut rng);
            plan.faults.push((start, Fault::Lead { shard: 0, machine }));
            plan.add_burst(start + SECOND, &mut rng);
            let fault = match rng.per_mille(250) {
                true => Fault::Cut {
                    one: machine,
                    other: Machine((machine.0 + 1) % machines),
                },
                false => Fault::Crash {
                    machine,
                    death: *rng.pick(&[Death::Kill, Death::Kill, Death::PowerCut, Death::Stop]),
                    down: rng.millis(100, 2_000),
                    disk: DiskFate::Kept,
                },
            };
            plan.faults
                .push((start + SECOND + rng.millis(20, 300), fault));
        }
        let lists = Work::Lists(Via::Multi, (0..4).map(|list| (list, None)).collect());
        for work in [lists, Work::Audit(Bank::Open)] {
            plan.work.push(PlannedWork {
                at: plan.quiet_end(),
                client: 500,
                machine,
                work,
            });
        }
        plan
    }

    /// Workers and producers of one queue, and transactions on a few hot keys.
    fn add_burst(&mut self, at: Duration, rng: &mut Rng) {
        for client in (0..BURST).flat_map(|_| 0..CLIENTS) {
            let machine = Machine((client % u32::from(self.machines)) as u8);
            let value = 1_000_000 + 2 * self.work.len() as u64;
            let op = if client % 2 == 0 {
                Op::Push(value)
            } else {
                Op::Pop(100)
            };
            self.requests.push(PlannedRequest {
                at,
                client: 100 + client,
                machine,
                key: QUEUES,
                op,
            });
            let [one, other] = [0, 2].map(|first| first + rng.below(2) as u8);
            let steps = vec![
                (one, None),
                (one, Some(value)),
                (other, Some(value + 1)),
                (other, None),
            ];
            let work = match rng.below(8) {
                0 | 1 => Work::Lists(Via::Multi, steps),
                2 => Work::Lists(Via::Pipeline, steps),
                _ => Work::Transfer(Bank::Open, one, other, 1),
            };
            self.work.push(PlannedWork {
                at,
                client: 501 + client,
                machine,
                work,
            });
        }
    }
}
