//! Plans in which machines get slow, and stay so until all clients are done. Only the final comparison of the replicas has them well again.

use std::time::Duration;

use base::Rng;

use super::{Plan, PlannedRequest};
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::invariants::progress::Progress;
use crate::network::Machine;
use crate::op::Op;
use crate::workload::{Bank, PlannedWork, Work};

const SECOND: Duration = Duration::from_secs(1);
/// The cluster has formed by then, and an operator chooses the leader of shard 0.
const BEGIN: Duration = Duration::from_secs(4);
/// The operator has stopped repeating that.
const ONSET: Duration = Duration::from_secs(10);
const END: Duration = Duration::from_secs(24);
/// A command on healthy machines takes a few round trips and syncs of at most 4 ms. One more tick is for a move of leadership.
const LATENCY: Duration = Duration::from_millis(100);

impl Plan {
    /// A plan that demands [`Progress`]. In one of six all disks are slow, and the leader of shard 0 dies. In the others a minority is slow.
    pub fn with_slow_machines(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, 170);
        let mut plan = Plan {
            spares_majority: false,
            // These pauses stand for a CPU quota, under which the clocks run.
            stops_clocks: false,
            turmoil: (BEGIN, END),
            faults: Vec::new(),
            requests: Vec::new(),
            work: Vec::new(),
            archive: rng.per_mille(150),
            pubsub: rng.per_mille(150),
            keys: 4,
            ..Plan::with_failovers(seed)
        };
        plan.replicas = *rng.pick(&[3, u32::from(plan.machines)]);
        let machine = Machine(rng.below(plan.machines.into()) as u8);
        plan.faults.push((BEGIN, Fault::Lead { shard: 0, machine }));
        let progress = match seed % 6 {
            0 => plan.slow_all_disks(machine, &mut rng),
            _ => plan.slow_minority(machine, &mut rng),
        };
        plan.add_steady_clients(&mut rng);
        plan.faults.sort_by_key(|(at, _)| *at);
        Plan {
            progress: Some(progress),
            ..plan
        }
    }

    fn slow_all_disks(&mut self, leader: Machine, rng: &mut Rng) -> Progress {
        let (sync, lasts) = (rng.millis(200, 400), END - ONSET);
        let disks = (0..self.machines)
            .map(Machine)
            .map(|machine| Fault::SlowDisk {
                machine,
                sync,
                lasts,
            });
        self.faults.extend(disks.map(|fault| (ONSET, fault)));
        let at = ONSET + rng.millis(500, 1_500);
        let death = *rng.pick(&[Death::Kill, Death::PowerCut]);
        self.faults.push((
            at,
            Fault::Crash {
                machine: leader,
                death,
                down: END - at,
                disk: DiskFate::Kept,
            },
        ));
        // With several shards or a spare machine, the balancer would go on to cause further slow elections.
        (self.shards, self.replicas) = (1, self.machines.into());
        Progress {
            faulty: Machines(1 << leader.0),
            from: at + 8 * SECOND,
            latency: 2 * sync + LATENCY,
        }
    }

    fn slow_minority(&mut self, leader: Machine, rng: &mut Rng) -> Progress {
        let mut progress = Progress {
            faulty: Machines(0),
            from: ONSET,
            latency: LATENCY,
        };
        let first = leader.0 + u8::from(rng.per_mille(250));
        for number in first..=first + rng.below(u64::from(self.replicas / 2)) as u8 {
            let (machine, at) = (Machine(number % self.machines), ONSET + rng.millis(0, 500));
            progress.faulty.0 |= 1 << machine.0;
            progress.from = progress.from.max(at + self.slow_down(machine, at, rng));
            // No replica applies a change of the settings before it has synced it.
            let healthy = Machine((first + 2) % self.machines);
            let configure = Fault::Configure {
                machine: healthy,
                number: number.into(),
            };
            self.faults
                .extend(rng.per_mille(500).then_some((at, configure)));
            let later = at + rng.millis(200, 3_000);
            self.faults.extend(
                rng.per_mille(500)
                    .then_some((later, Fault::Snapshot { machine })),
            );
            // Its snapshot may be ahead of its log.
            let crash = Fault::Crash {
                machine,
                death: Death::PowerCut,
                down: LATENCY,
                disk: DiskFate::Kept,
            };
            self.faults
                .extend(rng.per_mille(300).then_some((END - LATENCY, crash)));
        }
        progress
    }

    /// Slows one resource of the machine. Returns the time within which the others must be back at full speed.
    fn slow_down(&mut self, machine: Machine, at: Duration, rng: &mut Rng) -> Duration {
        let (delay, lasts) = (
            Duration::from_millis(*rng.pick(&[120, 200, 200, 400, 700])),
            END - at,
        );
        match rng.below(4) {
            0 => {
                self.faults.push((at, Fault::HungDisk { machine, lasts }));
                return 3 * SECOND;
            }
            1 => self.faults.push((
                at,
                Fault::SlowDisk {
                    machine,
                    sync: delay,
                    lasts,
                },
            )),
            2 => {
                let others = (0..self.machines).map(Machine).filter(|it| *it != machine);
                for (from, to) in others.flat_map(|other| [(machine, other), (other, machine)]) {
                    self.faults.push((
                        at,
                        Fault::SlowLink {
                            from,
                            to,
                            more: delay / 2,
                            lasts,
                        },
                    ));
                }
            }
            _ => {
                let starts = std::iter::successors(Some(at), |it| Some(*it + delay + delay / 10));
                let pause = Fault::Pause {
                    machine,
                    lasts: delay,
                    in_read: false,
                };
                self.faults.extend(
                    starts
                        .take_while(|it| *it + delay < END)
                        .map(|it| (it, pause.clone())),
                );
            }
        }
        8 * SECOND
    }

    /// Each machine has a client of single keys, and one of transactions on hot keys.
    fn add_steady_clients(&mut self, rng: &mut Rng) {
        for machine in (0..self.machines).map(Machine) {
            let (client, mut at) = (u32::from(machine.0), ONSET - SECOND);
            while at < END - SECOND {
                let value = 1_000 * self.requests.len() as u64;
                let (key, op) = (
                    rng.below(4) as u8,
                    *rng.pick(&[Op::Get, Op::Incr, Op::GetSet(value)]),
                );
                self.requests.push(PlannedRequest {
                    at,
                    client,
                    machine,
                    key,
                    op,
                });
                if rng.per_mille(250) {
                    let work = Work::Transfer(Bank::Open, key % 2, 2 + key / 2, 1);
                    self.work.push(PlannedWork {
                        at,
                        client: 501 + client,
                        machine,
                        work,
                    });
                }
                at += rng.millis(20, 300);
            }
        }
        let (at, work) = (END + 3 * SECOND, Work::Audit(Bank::Open));
        self.work.push(PlannedWork {
            at,
            client: 500,
            machine: Machine(0),
            work,
        });
        self.requests.sort_by_key(|it| it.at);
        self.work.sort_by_key(|it| it.at);
    }
}
