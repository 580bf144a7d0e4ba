//! The steps that scripts are charged for commands, and the settings that limit them.

use base::{Format, Timestamp};
use golden::Value;

use crate::determinism::{load, snapshot};
use crate::in_process::InProcess;
use crate::random_calls::{Random, RandomCalls};

/// Runs its arguments as a command, and returns the steps used.
const METERED: &str = "redis.pcall(unpack(ARGV)) return os.clock() * 1e8";

fn process() -> InProcess {
    InProcess::new(Timestamp::from_millis(1_750_000_000_000))
}

fn eval(process: &mut InProcess, script: &str) -> String {
    process.call(&["EVAL", script, "0"]).to_string()
}

fn set(process: &mut InProcess, name: &str, value: usize) {
    let value = value.to_string();
    process
        .keyspace
        .change_settings(&[(name, Some(value.as_bytes()))])
        .unwrap();
}

fn steps(process: &mut InProcess, call: &str) -> i64 {
    let args: Vec<&str> = ["EVAL", METERED, "0"]
        .into_iter()
        .chain(call.split(' '))
        .collect();
    match process.call(&args) {
        Value::Integer(steps) => steps,
        other => panic!("{call}: {other}"),
    }
}

/// 5,000 elements of each type, as many keys, and a string of 1 MB.
fn filled() -> InProcess {
    let mut process = process();
    let script = "for i = 1, 5000 do
            redis.call('rpush', 'l', i) redis.call('sadd', 's', i) redis.call('zadd', 'z', i, i)
            redis.call('hset', 'h', i, i) redis.call('xadd', 'x', i, 'f', i) redis.call('set', i, i)
            redis.call('geoadd', 'g', 1 + i / 1e6, 1, i)
        end
        redis.call('sadd', 'one', 1) redis.call('setrange', 'b', 1e6, 'x')
        redis.call('xgroup', 'create', 'x', 'g', 0) redis.call('xreadgroup', 'group', 'g', 'c', 'streams', 'x', '>')";
    assert_eq!(eval(&mut process, script), "(nil)");
    process
}

fn reload(process: &mut InProcess) {
    let format = process.keyspace.format();
    process.keyspace = load(&snapshot(&mut process.keyspace), &mut Random::new(1));
    process.keyspace.set_format(format);
}

#[test]
fn little_work_on_large_values_is_cheap() {
    let mut process = filled();
    for call in [
        "lrem l 1 1",
        "lrem l -1 5000",
        "lpos l 2",
        "lpos l 4999 rank -1",
        "linsert l before 2 x",
        "lrange l 4995 -1",
        "sinter s one",
        "sdiff one s",
        "sinterstore s2 s one",
        "sintercard 2 s s limit 1",
        "zinterstore z2 2 z one",
        "zdiff 2 one z",
        "sort l by nosort limit 0 1",
        "xrange x 4999 +",
        "xread streams x 4999",
        "xpending x g idle 0 - + 1",
        "bitpos b 0",
        "getrange b 999999 -1",
        "scan 0",
        "rename h h2",
        "geosearch g frommember 1 byradius 100 km count 1 any",
    ] {
        let steps = steps(&mut process, call);
        assert!(steps < 1000, "{call}: {steps}");
    }
}

#[test]
fn much_work_is_expensive_however_short_the_reply() {
    let mut process = filled();
    for call in [
        "lrem l 1 none",
        "lrem l 0 1",
        "lrem l -1 2",
        "lpos l none",
        "linsert l before none x",
        "sintercard 2 s s",
        "sdiff s s",
        "sunionstore s2 s",
        "zintercard 2 z s",
        "zdiff 2 z z",
        "zunionstore z2 1 z",
        "zrangestore z2 z 0 -1",
        "sort l limit 0 1",
        "keys none",
        "scan 0 match none count 5000",
        "hscan h 0 match none count 5000",
        "sscan s 0 match none count 5000",
        "zscan z 0 match none count 5000",
        "xpending x g idle 1000 - + 1",
        "xautoclaim x g d 1000 0",
        "bitcount b",
        "bitpos b 1",
        "bitop not b2 b",
        "setbit b3 8000000 1",
        "copy b b4",
        "lcs b 1 len",
        "pfmerge p",
        "geosearch g frommember 1 byradius 100 km count 1",
    ] {
        let steps = steps(&mut process, call);
        assert!(steps > 5000, "{call}: {steps}");
    }
}

#[test]
fn a_plain_find_pays_up_to_the_match() {
    let mut process = process();
    set(&mut process, "script-max-steps", 1_000_000);
    let split = "local text, at = ('word,'):rep(10000), 0
        for i = 1, 10000 do at = text:find(',', at + 1, true) end return at";
    assert_eq!(eval(&mut process, split), "(integer) 50000");
}

#[test]
fn charges_are_equal_after_a_snapshot() {
    for (seed, format) in (0..).zip([Format::V1, Format::V2].repeat(2)) {
        let mut calls = RandomCalls::new(seed);
        let mut replicas = [process(), process()];
        for replica in &mut replicas {
            replica.keyspace.set_format(format);
            for name in [
                "hash-max-listpack-entries",
                "set-max-listpack-entries",
                "zset-max-listpack-entries",
                "list-max-listpack-size",
            ] {
                set(replica, name, 2);
            }
        }
        for round in 0..3000 {
            if round % 200 == 0 {
                reload(&mut replicas[1]);
            }
            let mut call = ["EVAL", METERED, "0"].map(Vec::from).to_vec();
            call.extend(
                calls
                    .generated(|spec| spec.name != "pfselftest" && !spec.name.starts_with("flush")),
            );
            let [replayed, loaded] = replicas.each_mut().map(|replica| replica.call(&call));
            assert_eq!(replayed, loaded, "seed {seed}, round {round}");
        }
    }
}

/// Format 1 fails this: its result depends on the shape of the tree, which a snapshot does not keep.
#[test]
fn ranges_by_name_over_mixed_scores_are_equal_after_a_snapshot() {
    let agree = |format| {
        let mut process = process();
        process.keyspace.set_format(format);
        eval(
            &mut process,
            "for i = 1, 2000 do redis.call('zadd', 'z', i * 7919 % 2003, i) end",
        );
        let ranges = "local counts = {}
            for i = 1, 99 do counts[i] = redis.call('zrangestore', 'to', 'z', '-', '[' .. i, 'bylex', 'limit', 900, 50) end
            return {counts, os.clock() * 1e8}";
        let before = eval(&mut process, ranges);
        reload(&mut process);
        before == eval(&mut process, ranges)
    };
    assert_eq!([Format::V1, Format::V2].map(agree), [false, true]);
}

#[test]
fn format_1_ignores_the_settings() {
    let mut process = process();
    set(&mut process, "script-max-steps", 1000);
    let script = "for i = 1, 2000 do end return 1";
    assert!(eval(&mut process, script).contains("more than 1000 steps"));
    process.keyspace.set_format(Format::V1);
    assert_eq!(eval(&mut process, script), "(integer) 1");
    assert!(eval(&mut process, "return #('x'):rep(2^27)").contains("more than 128 MiB"));
}

#[test]
fn garbage_does_not_exhaust_the_memory_budget() {
    let mut process = process();
    set(&mut process, "script-max-memory", 10_000_000);
    let keep = |count| {
        format!(
            "local s, t = ('x'):rep(1e5), {{}} for i = 1, 1000 do t[i % {count}] = s .. i end return 1"
        )
    };
    assert_eq!(eval(&mut process, &keep(85)), "(integer) 1");
    assert!(eval(&mut process, &keep(101)).contains("script-max-memory"));
}

/// Replicas differ in which libraries they have cached.
#[test]
fn a_low_budget_does_not_hide_the_functions_of_other_libraries() {
    let mut process = process();
    for (name, rounds) in [("a", 5000), ("b", 0)] {
        let library = format!(
            "#!lua name={name}\nfor i = 1, {rounds} do end redis.register_function('{name}', function() return 1 end)"
        );
        assert_eq!(
            process.call(&["FUNCTION", "LOAD", &library]),
            Value::bulk(name)
        );
    }
    set(&mut process, "script-max-steps", 1000);
    reload(&mut process);
    assert_eq!(process.call(&["FCALL", "b", "0"]), Value::Integer(1));
    assert!(
        process
            .call(&["FCALL", "a", "0"])
            .to_string()
            .contains("script-max-steps")
    );
}
