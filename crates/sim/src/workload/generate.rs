//! Draws the multi-key work of a plan.

use std::time::Duration;

use base::Rng;

use super::{Bank, FLOOR, PlannedWork, Pool, Via, WIDTH, Work};
use crate::network::Machine;
use crate::plan::Plan;

/// The first number of such a client.
const FIRST_CLIENT: u32 = 200;
/// Few enough that a random SMOVE often finds its token.
const TOKENS: u64 = 12;

struct Generator {
    rng: Rng,
    lists: u64,
    values: u64,
    tokens: u64,
}

/// Several clients with a random mix of the workloads, and one that reads everything at the end.
pub fn generate(plan: &Plan) -> Vec<PlannedWork> {
    let mut rng = Rng::of(plan.seed, 60);
    let mut generator = Generator {
        rng: Rng::of(plan.seed, 61),
        lists: *rng.pick(&[2, 4, 8]),
        values: 0,
        tokens: 0,
    };
    let mut mix: Vec<fn(&mut Generator) -> Work> = vec![Generator::lists; 2];
    let others = [
        Generator::bank,
        Generator::pool,
        Generator::jobs,
        Generator::queues,
    ];
    mix.extend(others.into_iter().filter(|_| rng.per_mille(500)));
    let expiry: fn(&mut Generator) -> Work = Generator::expiry;
    let rare = [expiry, Generator::databases, Generator::budgets];
    let mut rare_rng = Rng::of(plan.seed, 63);
    mix.extend(rare.into_iter().filter(|_| rare_rng.per_mille(250)));
    let clients = FIRST_CLIENT..FIRST_CLIENT + 2 + rng.below(4) as u32;
    let mut planned = Vec::new();
    let mut add = |at, client, work, rng: &mut Rng| {
        let machine = Machine(rng.below(plan.machines.into()) as u8);
        planned.push(PlannedWork {
            at,
            client,
            machine,
            work,
        });
    };
    // All clients become active together, so that few transactions make many conflicts.
    let mut at = Duration::from_secs(1);
    let pause = *rng.pick(&[300, 800]);
    while at < plan.quiet_end() {
        let kind = *rng.pick(&mix);
        for client in clients.clone() {
            for _ in 0..rng.below(3) {
                let delay = rng.between(Duration::ZERO, 4 * plan.delay.1);
                add(at + delay, client, kind(&mut generator), &mut rng);
            }
        }
        at += rng.millis(1, pause);
    }
    let lists = (0..generator.lists as u8).map(|list| (list, None));
    for work in [
        Work::Lists(Via::Multi, lists.collect()),
        Work::Audit(Bank::Open),
        Work::Audit(Bank::Guarded),
        Work::Census(Pool::Lists),
        Work::Census(Pool::Sets),
        Work::Census(Pool::Queues),
    ] {
        add(at + Duration::from_millis(500), clients.end, work, &mut rng);
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

impl Generator {
    fn value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    fn two_keys(&mut self) -> (u8, u8) {
        let one = self.rng.below(WIDTH.into()) as u8;
        let step = 1 + self.rng.below((WIDTH - 1).into()) as u8;
        (one, (one + step) % WIDTH)
    }

    fn lists(&mut self) -> Work {
        use Via::{FailingScript, Multi, Pipeline, Script, UndeclaredScript, Watch};
        let via = *self.rng.pick(&[
            Pipeline,
            Pipeline,
            Pipeline,
            Multi,
            Multi,
            Multi,
            Watch,
            Script,
            UndeclaredScript,
            FailingScript,
        ]);
        let appends = *self.rng.pick(&[0, 500, 500, 1_000]);
        let op = |position| {
            let list = self.rng.below(self.lists) as u8;
            let is_watched = via == Watch && position == 0;
            let is_append = self.rng.per_mille(appends) && !is_watched;
            (list, is_append.then(|| self.values + 1 + position))
        };
        let mut ops: Vec<_> = (0..4).map(op).collect();
        self.values += 4;
        ops.truncate(1 + self.rng.index(4));
        match via {
            Script if self.values.is_multiple_of(8) => Work::Lists(Via::LongScript, ops),
            Pipeline if self.values.is_multiple_of(20) => {
                let reads = (0..12).map(|number| ((number % self.lists) as u8, None));
                Work::Lists(Via::ScriptPipeline, ops.into_iter().chain(reads).collect())
            }
            _ => Work::Lists(via, ops),
        }
    }

    fn bank(&mut self) -> Work {
        let bank = *self.rng.pick(&[Bank::Open, Bank::Guarded]);
        let (from, to) = self.two_keys();
        let amount = 1 + self.rng.below(FLOOR.unsigned_abs()) as i64;
        match self.rng.below(10) {
            0..=3 => Work::Transfer(bank, from, to, amount),
            4 => Work::Reset(bank, amount),
            5 => Work::Reset(bank, 0),
            _ => Work::Audit(bank),
        }
    }

    fn budgets(&mut self) -> Work {
        match self.lists() {
            Work::Lists(_, ops) if self.rng.per_mille(500) => Work::Lists(Via::GreedyScript, ops),
            work => work,
        }
    }

    fn expiry(&mut self) -> Work {
        let ttl_ms = *self.rng.pick(&[5, 50, 500]);
        match self.rng.per_mille(300) {
            true => Work::Expire(self.value().cast_signed(), 1 + self.rng.below(ttl_ms)),
            false => Work::Audit(Bank::Expiring),
        }
    }

    fn databases(&mut self) -> Work {
        let db = *self.rng.pick(&[1, 2]);
        let (from, to) = self.two_keys();
        match self.rng.below(10) {
            0..=3 => Work::Transfer(Bank::Remote(db), from, to, self.value().cast_signed()),
            4 => Work::SwapDatabases,
            5 => Work::Flush(db),
            _ => Work::Audit(Bank::Remote(db)),
        }
    }

    fn pool(&mut self) -> Work {
        let pool = *self.rng.pick(&[Pool::Lists, Pool::Sets]);
        let (from, to) = self.two_keys();
        match self.rng.below(12) {
            0..=3 if self.tokens < TOKENS => {
                self.tokens += 1;
                Work::Mint(pool, to, self.tokens)
            }
            5 => Work::BlockingMove(from, to),
            0..=4 => Work::Move(pool, from, to, 1 + self.rng.below(TOKENS)),
            6 => Work::Rename(from, to),
            7 => Work::Swap(from, to),
            8 => Work::Union,
            _ => Work::Census(pool),
        }
    }

    fn queues(&mut self) -> Work {
        let (one, other) = self.two_keys();
        match self.rng.below(10) {
            0..=3 => Work::Mint(Pool::Queues, one, self.value()),
            4..=7 => Work::Take(one),
            8 => Work::Move(Pool::Queues, one, other, 0),
            _ => Work::Census(Pool::Queues),
        }
    }

    fn jobs(&mut self) -> Work {
        match self.rng.per_mille(300) {
            true => Work::Publish(self.value()),
            false => Work::Follow,
        }
    }
}
