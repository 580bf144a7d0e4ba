//! Every command gives the same result on cold values, and reads the disk only where its record allows that.

mod backlogs;
mod limits;

use std::path::Path;
use std::sync::Arc;

use base::{Db, Timestamp};
use command_spec::estimate::{cold, cost, growth, returned};
use engine::{Command, Handler, Meter, ReadContext, by_name};
use golden::{Action, Value};
use keyspace::tier::testing::MemoryStore;
use keyspace::tier::{Fetch, attempt, take_damage};
use keyspace::{NoTouch, ShardState, SnapshotLoader, StateDigest};

use crate::in_process::InProcess;
use crate::random_calls::{Random, RandomCalls};
use crate::rollback::{Call, EXCEED, KEY_WRITES, RUN, WRITES, call, eval, process, state};

/// In the notation of [`WRITES`].
const QUEUES: &str = "rpush l # # # # # # LONG, lpush l # # LONG # #, lpush m #, lpop l, rpop l 3, blpop n m l 0, brpop m 0,
    lmpop 2 m l right count 5, lmove l m left left, lmove l l right right, rpoplpush m l, lrem l -1 #, lrem l 3 #, lrem l 0 #,
    linsert l after # LONG, linsert l before # #, lset l # LONG, lset l -# #, ltrim l 2 -1, ltrim l 0 -3, ltrim m # #,
    lindex l -#, lrange l # #, lpos l # rank -1 maxlen #, sort m alpha limit 0 1, dump m, xadd x 1-* f #, xadd x 1-* g LONG,
    xadd x 1-* f #, xadd x 1-* f #, xadd x 1-* f #, xadd x maxlen 2# 1-* f #, xadd x acked maxlen # 1-* f #, xtrim x minid ID,
    xtrim x maxlen ~ 1#, xtrim x maxlen 1# delref, xdel x ID ID, xgroup create x g 0, xack x g ID, xackdel x g ids 1 ID,
    xreadgroup group g c count 3 streams x >, xreadgroup group g c count 2 claim # streams x >, xgroup setid x g ID,
    xreadgroup group g c count 2 streams x ID, xclaim x g d # ID ID, xautoclaim x g c #0 ID count 1, xrange x ID ID count 5,
    xrevrange x ID - count 3, xread count 6 streams x ID, xinfo stream x, dump x";

/// Repeats `read` as a turn does. Returns its result and the number of rounds of fetches.
fn converge<R>(store: &MemoryStore, read: impl Fn() -> R) -> (R, usize) {
    let mut held = Vec::new();
    for round in 0..1000 {
        let (reads, result) = (store.reads(), attempt(&read));
        assert_eq!(store.reads(), reads, "an attempt does not read");
        match result {
            Ok(result) => return (result, round),
            Err(fetches) => held.extend(fetches.into_iter().inspect(Fetch::run)),
        }
    }
    panic!("it does not converge");
}

fn reload(state: &mut ShardState) -> ShardState {
    let (mut bytes, mut loader) = (
        Vec::new(),
        SnapshotLoader::with_store(state.tier.store.clone()),
    );
    state.begin_snapshot();
    assert!(state.snapshot_step(usize::MAX, &mut bytes));
    loader.feed(&bytes).unwrap();
    loader.finish().unwrap()
}

/// The digest after each step.
fn digests(state: &mut ShardState, step_bytes: usize) -> Vec<u64> {
    let (mut digest, mut values) = (StateDigest::of_hashes(state), Vec::new());
    while !digest.is_complete() {
        digest.step(state, step_bytes);
        values.push(digest.value());
    }
    values
}

fn estimates(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> [usize; 2] {
    cost::of(command, args, state, db);
    [
        growth::predict(state, command, db, args),
        returned::predict(state, command, db, args),
    ]
}

/// Two replicas, of which one spills everything after each call.
struct Pair {
    hot: InProcess,
    cold: InProcess,
    store: Arc<MemoryStore>,
}

impl Pair {
    fn new(make: impl Fn() -> InProcess) -> Pair {
        let (hot, mut cold) = (make(), make());
        let store = MemoryStore::attach(&mut cold.keyspace);
        Pair { hot, cold, store }
    }

    fn wait(&mut self, millis: u64) {
        self.hot.now = Timestamp::from_millis(self.hot.now.millis() + millis);
        self.cold.now = self.hot.now;
    }

    /// Returns the reply, and the number of reads if the call can run in a turn.
    fn call<A: AsRef<[u8]>>(&mut self, call: &[A]) -> (Value, Option<usize>) {
        let args: Vec<&[u8]> = call.iter().map(AsRef::as_ref).collect();
        let text = format!("{:.200}", String::from_utf8_lossy(&args.join(&b' ')));
        let (db, now, store, mut warmed) = (self.cold.db, self.cold.now, &*self.store, None);
        if let Some(command) = by_name(args[0]).filter(|it| it.spec.check(&args).is_ok()) {
            let (state, _no_touch) = (&mut self.cold.keyspace, NoTouch::begin());
            if let (Handler::Read(run), false) =
                (command.handler, text.eq_ignore_ascii_case("pfselftest"))
            {
                let read = |state| {
                    format!(
                        "{:?}",
                        run(
                            state,
                            &args,
                            ReadContext::new(db, now, 1, &Meter::default())
                        )
                    )
                };
                let (reply, _) = converge(store, || read(state));
                assert_eq!(reply, read(state), "{text}");
                state.relieve().unwrap();
            }
            let before = store.reads();
            if converge(store, || cold::warm(command, &args, state, db)).0 {
                warmed = Some(before..store.reads());
            }
            assert_eq!(
                estimates(command, &args, state, db),
                estimates(command, &args, &self.hot.keyspace, db),
                "{text}"
            );
        }
        let reply = self.cold.call(&args);
        assert_eq!(reply, self.hot.call(&args), "{text}");
        assert!(
            warmed.as_ref().is_none_or(|it| it.end == store.reads()),
            "{text} reads after warming"
        );
        assert_eq!(take_damage(), None, "{text}");
        self.cold.keyspace.relieve().unwrap();
        (reply, warmed.map(|it| it.len()))
    }

    fn say(&mut self, call: &str) -> (Value, Option<usize>) {
        self.call(&call.split_whitespace().collect::<Vec<_>>())
    }

    fn compare(&mut self, step_bytes: usize) {
        let (hot, cold, reads) = (
            &mut self.hot.keyspace,
            &mut self.cold.keyspace,
            self.store.reads(),
        );
        assert_eq!(digests(hot, step_bytes), digests(cold, step_bytes));
        hot.for_each(Db::default(), hot.stamp(), &mut |entry| {
            let other = cold.entry(Db::default(), entry.key()).unwrap();
            assert_eq!(entry.content_hash(), other.content_hash());
            assert_eq!(hot.length_bits(entry), cold.length_bits(other));
        });
        assert_eq!(self.store.reads(), reads, "digests do not read");
        assert!(state(hot) == state(cold));
        cold.relieve().unwrap();
    }
}

fn draw(random: &mut Random, any: &mut RandomCalls, state: &ShardState, of_queues: bool) -> Call {
    if of_queues {
        let _no_touch = NoTouch::begin();
        let stream = state.stream(Db::default(), b"x", state.stamp()).unwrap();
        let (last, mut call) = (
            stream.map_or(0, |it| it.last_id().seq),
            call(random, QUEUES),
        );
        for id in call.iter_mut().filter(|it| *it == b"ID") {
            *id = format!("1-{}", last.saturating_sub(random.below(30) as u64)).into();
        }
        return call;
    }
    match random.below(30) {
        0 => call(random, KEY_WRITES),
        1..8 => call(random, WRITES),
        // A snapshot has no access times, and the others may take long.
        _ => any.generated(|spec| {
            !["object", "pfselftest", "setbit", "setrange", "bitfield"].contains(&spec.name)
        }),
    }
}

#[test]
fn golden_scripts_give_the_same_replies() {
    let (directory, mut reads) = (
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts"),
        0,
    );
    for entry in std::fs::read_dir(directory).unwrap() {
        let mut pair = Pair::new(|| InProcess::new(process().now));
        let script = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        for step in golden::parse(&script).unwrap() {
            match step.action {
                Action::Wait(time) => pair.wait(time.as_millis() as u64),
                Action::Protocol(_) => {}
                Action::Call(call) => reads += pair.call(&call.args).1.unwrap_or(0),
            }
        }
        pair.compare(10_000);
    }
    assert!(reads > 1000, "{reads}");
}

#[test]
fn random_calls_rollbacks_and_snapshots_give_the_same_state() {
    for seed in 0..4 {
        let (mut random, mut any, mut pair) = (
            Random::new(seed),
            RandomCalls::new(seed),
            Pair::new(process),
        );
        if seed == 3 {
            // Too long to be loaded whole for a search.
            pair.say(&format!(
                "rpush l {}",
                ("x".repeat(3000) + " 1 2 3 ").repeat(150)
            ));
        }
        for round in 0..40 {
            let calls: Vec<_> = (0..50)
                .map(|_| draw(&mut random, &mut any, &pair.hot.keyspace, seed >= 2))
                .collect();
            let before = state(&pair.hot.keyspace);
            for replica in [&mut pair.hot, &mut pair.cold] {
                assert!(
                    eval(replica, &[RUN, EXCEED].concat(), &calls[..round]).contains("rolled back")
                );
            }
            assert!(
                state(&pair.cold.keyspace) == before,
                "seed {seed}, round {round}"
            );
            pair.cold.keyspace.relieve().unwrap();
            for call in &calls {
                pair.wait(random.below(5) as u64);
                pair.call(call);
            }
            if round % 8 == 7 {
                pair.cold.keyspace = reload(&mut pair.cold.keyspace);
            }
            pair.compare(random.pick(&[100, 5000]));
        }
    }
}

#[test]
fn damage_and_misses_never_panic_and_are_rolled_back() {
    for seed in 0..2 {
        let (mut random, mut any, mut process) =
            (Random::new(seed), RandomCalls::new(seed), process());
        let (store, mut failures) = (MemoryStore::attach(&mut process.keyspace), 0);
        for _ in 0..1500 {
            let call = draw(&mut random, &mut any, &process.keyspace, seed == 1);
            let (before, checkpoint) = (
                digests(&mut process.keyspace, usize::MAX),
                process.keyspace.begin_trial(),
            );
            store.set_damaged(true);
            match random.one_in(2) {
                true => drop(process.call(&call)),
                false => drop(attempt(|| process.call(&call))),
            }
            process.keyspace.undo_trial(checkpoint);
            store.set_damaged(false);
            failures += usize::from(
                take_damage()
                    .or(process.keyspace.tier.damage.take())
                    .is_some(),
            );
            assert_eq!(
                digests(&mut process.keyspace, usize::MAX),
                before,
                "{call:?}"
            );
            process.call(&call);
            if random.one_in(2) {
                process.keyspace.relieve().unwrap();
            }
        }
        assert!(failures > 100, "{failures}");
    }
}

#[test]
fn blind_writes_and_metadata_read_nothing() {
    let calls = "set a x, set h x xx keepttl, setex a 9 x, setnx a x, mset a x h x, msetnx a x, del a h l, unlink a, delex a,
        expire h 9, persist a, rename a h, renamenx l n, copy l a replace, move h 1, sunionstore h n, zunionstore l 1 n,
        bitop or a n, sort n store l, type j, object encoding j, strlen a, exists a h, ttl a, scan 0 type hash, llen l, flushall";
    for call in calls.split(',') {
        let mut pair = Pair::new(process);
        for setup in [
            "set a b",
            "hset h f v",
            "rpush l 1 2 3 4 5 6",
            "json.set j $ 1",
        ] {
            pair.say(setup);
        }
        assert_eq!(
            (pair.say(call).1, pair.store.reads()),
            (Some(0), 0),
            "{call}"
        );
    }
}
