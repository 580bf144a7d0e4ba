//! A script that a budget ends leaves the keyspace as it was, and one that finishes is not affected by its undo log.

use base::{Db, Format, Timestamp};
use keyspace::{Budget, Classes, ShardState, StateDigest};

use crate::determinism::load;
use crate::in_process::InProcess;
use crate::random_calls::{Random, RandomCalls};

/// Runs the length-prefixed calls in its arguments.
pub(crate) const RUN: &str = "local at = 1
    while at <= #ARGV do redis.pcall(unpack(ARGV, at + 1, at + ARGV[at])) at = at + ARGV[at] + 1 end ";
pub(crate) const EXCEED: &str = "local text = ('x'):rep(2^30 + 1)";

/// `#` is a small number, `-#` its negative, `@` a key of any type and `LONG` a long value.
pub(crate) const WRITES: &str = "setbit b #00 1, setrange b #00 LONG, append b LONG, bitfield b incrby u8 #00 1, set b LONG, pfadd p # LONG,
    lpush l # #, rpush l # # # # #, rpush l LONG, lpop l, rpop l, lpop l #, lset l # LONG, lset l -# #, linsert l before # #,
    lrem l 1 #, ltrim l 1 -2, lmove l l left right, hset h # # # # # #, hset h # LONG, hdel h # #, hincrby h # 1,
    hpexpire h # fields 2 # #, hpersist h fields 1 #, sadd s x# x# x# x#, srem s x#, spop s 2, zadd z # # # # # #, zadd z -0 #,
    zadd z 0 #, zrem z #, zpopmin z 2, zremrangebyrank z # #, xadd x * f #, xadd x * f LONG, xadd x maxlen # * f #,
    xadd x idmp p # * f #, xgroup create x g 0, xreadgroup group g c# count 2 streams x >";
pub(crate) const KEY_WRITES: &str =
    "del @, rename @ @, rename @ t, rename t @, copy @ t replace, pexpire @ #, persist @, move @ 1,
    sunionstore t s, swapdb 0 1, swapdb 1 2, select 1, select 0, flushdb, flushall";

pub(crate) type Call = Vec<Vec<u8>>;

pub(crate) fn call(random: &mut Random, of: &str) -> Call {
    let words = random.pick(&of.split(',').collect::<Vec<_>>());
    let word = |word: &str| match word {
        "@" => random.pick(&["b", "l", "h", "s", "z", "x"]).into(),
        "LONG" => random
            .pick(&["a", "b"])
            .repeat(random.pick(&[300, 3000]))
            .into(),
        _ => word.replace('#', &random.below(40).to_string()).into(),
    };
    words.split_whitespace().map(word).collect()
}

pub(crate) fn process() -> InProcess {
    let mut process = InProcess::new(Timestamp::from_millis(1_750_000_000_000));
    let thresholds = [
        "hash-max-listpack-entries",
        "set-max-listpack-entries",
        "zset-max-listpack-entries",
        "list-max-listpack-size",
        "stream-node-max-entries",
    ];
    let thresholds = thresholds.map(|name| (name, Some(&b"4"[..])));
    process.keyspace.change_settings(&thresholds).unwrap();
    process
}

pub(crate) fn eval(process: &mut InProcess, script: &str, calls: &[Call]) -> String {
    let mut args = ["EVAL", script, "0"].map(Vec::from).to_vec();
    for call in calls {
        args.push(call.len().to_string().into());
        args.extend(call.iter().cloned());
    }
    process.call(&args).to_string()
}

/// All keys as snapshots hold them, also the expired ones.
pub(crate) fn state(keyspace: &ShardState) -> (Vec<(String, Vec<u8>)>, usize) {
    let mut keys = Vec::new();
    for db in Db::standard() {
        keyspace.for_each(db, Timestamp::ZERO, &mut |entry| {
            let (key, mut value) = (entry.key(), Vec::new());
            entry.for_each_piece(&mut |piece| value.extend_from_slice(piece));
            let head = (
                db,
                String::from_utf8_lossy(key),
                entry.encoding(),
                entry.expires_at(),
            );
            let version = keyspace.version(db, key, Timestamp::ZERO);
            keys.push((format!("{head:?} {version:?}"), value));
        });
    }
    (keys, keyspace.data_bytes())
}

#[test]
fn random_scripts_are_rolled_back_or_kept_during_snapshots() {
    for seed in 0..6 {
        let (mut random, mut any) = (Random::new(seed), RandomCalls::new(seed));
        let mut process = process();
        process.keyspace.events.want(Classes::EVERY);
        process.keyspace.events.track_keys(Classes::EVERY);
        for round in 0..100 {
            let rarity = random.pick(&[3, 20, 1000]);
            let calls: Vec<Call> = (0..random.pick(&[1, 4, 30, 100]))
                .map(|_| match random.below(rarity) {
                    0 => call(&mut random, KEY_WRITES),
                    1 => any.generated(|spec| {
                        !["pfselftest", "setbit", "setrange", "bitfield"].contains(&spec.name)
                    }),
                    _ => call(&mut random, WRITES),
                })
                .collect();
            process.now = Timestamp::from_millis(process.now.millis() + random.below(10) as u64);
            let before = state(&process.keyspace);
            let mut snapshot = random.one_in(8).then(Vec::new);
            let mut is_complete = snapshot.as_mut().is_none_or(|bytes| {
                process.keyspace.begin_snapshot();
                process
                    .keyspace
                    .snapshot_step(random.pick(&[1, 3000]), bytes)
            });

            let ended = eval(&mut process, &[RUN, EXCEED].concat(), &calls);
            assert!(ended.contains("were rolled back"), "{ended}");
            assert!(
                state(&process.keyspace) == before,
                "seed {seed}, round {round}"
            );
            assert_eq!(process.keyspace.events.take(), []);
            assert_eq!(process.keyspace.events.take_touched(), []);

            if random.one_in(2) {
                assert_eq!(eval(&mut process, RUN, &calls), "(nil)");
                process.keyspace.events.take();
                process.keyspace.events.take_touched();
            }
            if let Some(mut bytes) = snapshot {
                while !is_complete {
                    is_complete = process.keyspace.snapshot_step(1 << 20, &mut bytes);
                }
                let loaded = load(&bytes, &mut random);
                assert!(state(&loaded) == before, "seed {seed}, round {round}");
            }
        }
    }
}

/// The state that a consistency check compares.
fn digest(keyspace: &mut ShardState) -> u64 {
    let mut digest = StateDigest::begin(keyspace);
    digest.step(keyspace, usize::MAX);
    digest.value()
}

#[test]
fn a_leader_that_takes_trials_back_stays_equal_to_a_follower_that_never_ran_them() {
    for seed in 0..6 {
        let (mut random, mut any) = (Random::new(seed), RandomCalls::new(seed));
        let (mut leader, mut follower) = (process(), process());
        for round in 0..100 {
            let mut draw = |random: &mut Random| -> Vec<Call> {
                let rarity = random.pick(&[3, 20, 1000]);
                (0..random.pick(&[1, 4, 30, 100]))
                    .map(|_| match random.below(rarity) {
                        0 => call(random, KEY_WRITES),
                        1 => any.generated(|spec| {
                            !["pfselftest", "setbit", "setrange", "bitfield"].contains(&spec.name)
                        }),
                        _ => call(random, WRITES),
                    })
                    .collect()
            };
            leader.now = Timestamp::from_millis(leader.now.millis() + random.below(10) as u64);
            let checkpoint = leader.keyspace.begin_trial();
            eval(
                &mut leader,
                &format!("{RUN} return {round}"),
                &draw(&mut random),
            );
            leader.keyspace.undo_trial(checkpoint);
            // It draws the same seeds as the leader.
            follower.call(&["DBSIZE"]);
            let digests = [&mut leader, &mut follower].map(|it| digest(&mut it.keyspace));
            assert_eq!(digests[0], digests[1], "seed {seed}, round {round}");

            let calls = draw(&mut random);
            follower.now = leader.now;
            drop(leader.keyspace.begin_trial());
            let replies = [&mut leader, &mut follower].map(|it| eval(it, RUN, &calls));
            assert_eq!(replies[0], replies[1]);
            leader.keyspace.keep_pinned();
            for replica in [&mut leader, &mut follower] {
                replica.keyspace.sweep(2);
            }
        }
    }
}

#[test]
fn an_error_keeps_the_writes_and_so_does_format_1() {
    let mut process = process();
    let count = "redis.call('incr', 'n') ";
    assert!(eval(&mut process, &[count, "error('no')"].concat(), &[]).contains("no script"));
    process.keyspace.set_format(Format::V1);
    assert!(
        eval(&mut process, &[count, EXCEED].concat(), &[]).contains("Its writes so far remain")
    );
    assert_eq!(process.call(&["INCR", "n"]).to_string(), "(integer) 3");
}

#[test]
fn the_hard_ceiling_counts_what_the_undo_log_holds_and_cannot_be_caught() {
    let mut process = process();
    process.call(&["SETRANGE", "old", "60000000", "x"]);
    process.keyspace.set_budget(Budget {
        hard_bytes: 70_000_000,
        ..Budget::UNLIMITED
    });
    let before = process.keyspace.data_bytes();
    let replace = |bytes| {
        format!("redis.call('del', 'old') redis.pcall('setrange', 'new', {bytes}, 'x') return 1")
    };
    let ended = eval(&mut process, &replace(60_000_000), &[]);
    assert!(
        ended.starts_with("(error) OOM the script was ended"),
        "{ended}"
    );
    assert_eq!(process.keyspace.data_bytes(), before);
    assert_eq!(eval(&mut process, &replace(30_000_000), &[]), "(integer) 1");
}
