//! Runs of the [search workload](crate::workload::search).

use std::time::Duration;

use base::Rng;

use super::Plan;
use crate::fault::{Fault, Machines};
use crate::network::Machine;
use crate::workload::search::{Exit, Index, LISTS, Move, PLACES, Query, SearchWork};
use crate::workload::{Bank, PlannedWork, WIDTH, Work};

const WRITERS: [u32; 3] = [200, 201, 202];
const READERS: [u32; 3] = [203, 204, 205];
const OPERATOR: u32 = 206;

impl Plan {
    /// The plan of that seed with only the search workload, in the latest format. Half of them have resizes.
    pub fn with_search(seed: u64) -> Plan {
        let mut plan = Plan::generate(seed, true, Rng::of(seed, 190).per_mille(500));
        plan.newer = Machines(0);
        (plan.faults).retain(|(_, fault)| !matches!(fault, Fault::Upgrade { .. }));
        (plan.requests, plan.pipelines) = (Vec::new(), Vec::new());
        plan.work = work(&plan);
        plan
    }

    /// Whether it has that workload.
    pub fn has_search(&self) -> bool {
        let first = self.work.first();
        first.is_some_and(|planned| matches!(planned.work, Work::Search(_)))
    }
}

/// Bursts of writes and searches on one index. Some last long enough for a search to meet one conflict after another.
fn work(plan: &Plan) -> Vec<PlannedWork> {
    let (mut rng, mut planned) = (Rng::of(plan.seed, 191), Vec::new());
    let (mut at, mut values, mut field) = (Duration::from_secs(1), 0, None);
    while at < plan.quiet_end() {
        let index = *rng.pick(&[Index::Copies, Index::Copies, Index::Accounts]);
        let (mut burst, length) = (Vec::new(), *rng.pick(&[1, 1, 2, 6]));
        for _ in 0..length {
            for client in WRITERS {
                burst.push((client, write(index, &mut values, &mut rng)));
            }
        }
        for _ in 0..length.min(3) {
            burst.extend(READERS.map(|it| (it, SearchWork::Find(query(index, &mut rng)))));
        }
        // A client may begin its work a second late.
        if at + Duration::from_secs(1) < plan.turmoil.1 && rng.per_mille(150) {
            // A field can be added once, and a burst may have no new value.
            let number = *field.insert(field.map_or(values, |last: u64| values.max(last + 1)));
            let changes = [SearchWork::Drop(index), SearchWork::Alter(index, number)];
            burst.push((OPERATOR, rng.pick(&changes).clone()));
        }
        planned.extend(burst.into_iter().map(|(client, work)| PlannedWork {
            at: at + rng.between(Duration::ZERO, 8 * length * plan.delay.1),
            client,
            machine: Machine(rng.below(plan.machines.into()) as u8),
            work: Work::Search(work),
        }));
        at += rng.millis(1, 1_200);
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

fn write(index: Index, values: &mut u64, rng: &mut Rng) -> SearchWork {
    let mut next = || {
        *values += 1;
        *values
    };
    let ttl_ms = *rng.pick(&[5, 50, 500]);
    let ttl_ms = 1 + rng.below(ttl_ms);
    if index == Index::Accounts {
        let [from, to] = [(); 2].map(|()| rng.below(WIDTH.into()) as u8);
        return match rng.per_mille(200) {
            true => SearchWork::Expire(next().cast_signed(), ttl_ms),
            false => SearchWork::Transfer(from, to, next().cast_signed()),
        };
    }
    let exits = [
        Exit::Deleted,
        Exit::Renamed,
        Exit::Expired,
        Exit::Retired(None),
        Exit::Retired(Some(ttl_ms)),
    ];
    let moves = (0..=rng.below(2)).map(|_| Move {
        list: rng.below(LISTS.into()) as u8,
        value: rng.per_mille(700).then(&mut next),
        to: rng.below(PLACES.into()) as u8,
        is_renamed: rng.per_mille(300),
        exit: *rng.pick(&exits),
    });
    match Vec::from_iter(moves)[..] {
        [first, second] if rng.per_mille(300) => {
            SearchWork::Between(first, query(index, rng), second)
        }
        ref moves => SearchWork::Move(moves.to_vec()),
    }
}

fn query(index: Index, rng: &mut Rng) -> Query {
    if index == Index::Accounts {
        return Query::Total(*rng.pick(&[Bank::Open, Bank::Open, Bank::Expiring]));
    }
    let [one, other] = [(); 2].map(|()| rng.below(LISTS.into()) as u8);
    *rng.pick(&[
        Query::Range(one, one),
        Query::Range(one.min(other), one.max(other)),
        Query::Text,
        Query::Top(one + 1),
        Query::Nearest(one + 1),
    ])
}
