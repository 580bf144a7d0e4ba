//! Values in Redis's own form, there and back between a keyspace in this process and a real Redis.

use std::time::SystemTime;

use base::{Format, Timestamp};
use golden::Value;
use golden::socket::Client;

use crate::in_process::InProcess;
use crate::redis::Redis;
use crate::samples::{is_of_redis_7_2, samples};

/// A value on Redis: what it is, its size, the call that adds the part of a number to `key`, and how it is read.
type Case = (&'static str, u32, fn(u32) -> String, &'static str);

const CASES: &[Case] = &[
    ("string", 1, |_| "SET key hello".into(), "GET key"),
    ("number", 1, |_| "SET key -70000".into(), "GET key"),
    (
        "long string",
        3000,
        |n| format!("APPEND key {n:06}{}", n % 7),
        "GET key",
    ),
    (
        "list",
        9,
        |n| format!("RPUSH key e:{n} {n}"),
        "LRANGE key 0 -1",
    ),
    (
        "large list",
        20_000,
        |n| format!("RPUSH key element:{n} {}", n * 100_000),
        "LRANGE key 0 -1",
    ),
    ("numbers", 9, |n| format!("SADD key {n}"), "SMEMBERS key"),
    (
        "wide numbers",
        99,
        |n| format!("SADD key {}", (i64::from(n) - 50) << (n % 50)),
        "SMEMBERS key",
    ),
    ("set", 9, |n| format!("SADD key m:{n}"), "SMEMBERS key"),
    (
        "large set",
        20_000,
        |n| format!("SADD key member:{n}"),
        "SMEMBERS key",
    ),
    ("hash", 9, |n| format!("HSET key f:{n} {n}"), "HGETALL key"),
    (
        "large hash",
        20_000,
        |n| format!("HSET key field:{n} value:{n}"),
        "HGETALL key",
    ),
    (
        "sorted set",
        9,
        |n| format!("ZADD key {}e-1 m:{n}", n % 5),
        "ZRANGE key 0 -1 WITHSCORES",
    ),
    (
        "large sorted set",
        20_000,
        |n| format!("ZADD key {}.25 member:{n}", n % 999),
        "ZRANGE key 0 -1 WITHSCORES",
    ),
    (
        "infinite scores",
        3,
        |n| format!("ZADD key {}inf {n}", ["-", "+"][n as usize % 2]),
        "ZRANGE key 0 -1 WITHSCORES",
    ),
];

fn words(call: &str) -> Vec<Vec<u8>> {
    call.split(' ')
        .map(|word| word.as_bytes().to_vec())
        .collect()
}

fn restore<'a>(key: &'a str, payload: &'a [u8]) -> [&'a [u8]; 5] {
    [b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]
}

/// A keyspace in this process and a real Redis.
struct Both {
    ours: InProcess,
    redis: Client,
}

impl Both {
    fn new(redis: &Redis) -> Both {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now = Timestamp::from_millis(since.unwrap().as_millis() as u64);
        let mut redis = Client::connect(redis.address).unwrap();
        redis.call(&["FLUSHALL"]).unwrap();
        Both {
            ours: InProcess::new(now),
            redis,
        }
    }

    /// Has Redis run these calls on an empty database.
    fn make(&mut self, calls: &[Vec<Vec<u8>>]) {
        self.redis.call(&["FLUSHALL"]).unwrap();
        for reply in self.redis.pipeline(calls).unwrap() {
            assert!(!matches!(reply, Value::Error(_)), "{reply}");
        }
    }

    fn dump(&mut self, key: &str) -> Vec<u8> {
        match self.redis.call(&["DUMP", key]).unwrap() {
            Value::Bulk(payload) => payload,
            other => panic!("{other}"),
        }
    }

    fn restore_here(&mut self, payload: &[u8]) -> Value {
        self.ours.call(&restore("key", payload))
    }

    /// Brings `key` from here to Redis as `copy`, and has Redis tell the same of both keys.
    fn compare(&mut self, what: &str, questions: &[&str]) {
        // In format 1, DUMP leaves out the consumers' active times, which Redis 7.0 cannot read.
        self.ours.keyspace.set_format(Format::V1);
        let Value::Bulk(payload) = self.ours.call(&["DUMP", "key"]) else {
            panic!("{what}: it was restored");
        };
        self.ours.keyspace.set_format(Format::LATEST);
        let restored = self.redis.call(&restore("copy", &payload));
        assert_eq!(restored.unwrap(), ok(), "{what}");
        for question in questions {
            let [key, copy] = ["key", "copy"].map(|key| {
                let call = words(&question.replace("KEY", key));
                self.redis.call(&call).unwrap().to_string()
            });
            assert_eq!(key, copy, "{what}");
        }
    }
}

const DIGEST: &str = "DEBUG DIGEST-VALUE KEY";
/// The digest of a stream leaves out all but its entries.
const STREAM: &[&str] = &[DIGEST, "XINFO STREAM KEY FULL COUNT 0"];

fn ok() -> Value {
    Value::Simple("OK".to_owned())
}

/// Redis 7.0 prints 17 digits; later versions print the shortest form of the same number.
fn shorten_scores(reply: &mut Value) {
    let Value::Array(pairs) = reply else {
        panic!("{reply}")
    };
    for score in pairs.iter_mut().skip(1).step_by(2) {
        let Value::Bulk(digits) = score else {
            panic!("{score}")
        };
        let number: f64 = std::str::from_utf8(digits).unwrap().parse().unwrap();
        *digits = number.to_string().into_bytes();
    }
}

#[test]
fn values_of_redis_come_and_go_unchanged() {
    let Some(redis) = Redis::start() else { return };
    let mut both = Both::new(&redis);
    for (what, size, add, read) in CASES {
        both.make(
            &(0..*size)
                .map(|number| words(&add(number)))
                .collect::<Vec<_>>(),
        );
        let payload = both.dump("key");
        assert_eq!(both.restore_here(&payload), ok(), "{what}");
        for call in [*read, "OBJECT ENCODING key"] {
            // Redis 7.2 packs small lists and sets, 7.0 does not.
            if matches!(*what, "list" | "set") && call == "OBJECT ENCODING key" {
                continue;
            }
            let mut theirs = both.redis.call(&words(call)).unwrap();
            if call.ends_with("WITHSCORES") {
                shorten_scores(&mut theirs);
            }
            let theirs = theirs.sorted();
            assert_eq!(
                both.ours.call(&words(call)).sorted(),
                theirs,
                "{what}: {call}"
            );
        }
        both.compare(what, &[DIGEST, "OBJECT ENCODING KEY"]);
    }
}

#[test]
fn streams_keep_their_nodes_counters_and_groups() {
    let Some(redis) = Redis::start() else { return };
    let mut both = Both::new(&redis);
    let mut calls: Vec<_> = (1..=1000)
        .map(|n| match n % 9 {
            0 => format!("XADD key {n}-{n} other {n} field x"),
            _ => format!("XADD key {n}-{n} field {n}"),
        })
        .collect();
    calls.extend((0..300).map(|n| format!("XDEL key {}-{0}", 300 + n)));
    for call in [
        "XTRIM key MAXLEN 650",
        "XGROUP CREATE key idle $",
        "XGROUP CREATE key 7 0 ENTRIESREAD 5",
        "XGROUP CREATECONSUMER key 7 waits",
        "XREADGROUP GROUP 7 one COUNT 200 STREAMS key >",
        "XREADGROUP GROUP 7 two COUNT 50 STREAMS key >",
        "XCLAIM key 7 one 0 700-700 RETRYCOUNT 9 TIME 1000",
        "XDEL key 701-701",
        "XACK key 7 702-702 703-703",
    ] {
        calls.push(call.to_owned());
    }
    both.make(&calls.iter().map(|call| words(call)).collect::<Vec<_>>());
    let payload = both.dump("key");
    assert_eq!(both.restore_here(&payload), ok());
    both.compare("a stream", STREAM);
    // Where nodes end decides what is trimmed.
    for key in ["key", "copy"] {
        let trimmed = both.redis.call(&["XTRIM", key, "MAXLEN", "~", "300"]);
        assert_ne!(trimmed.unwrap(), Value::Integer(0));
    }
    both.make(&[words("XGROUP CREATE key empty 0 MKSTREAM")]);
    let payload = both.dump("key");
    assert_eq!(both.restore_here(&payload), ok());
    both.compare("a stream without entries", STREAM);
}

fn sealed(value: &[u8]) -> Vec<u8> {
    let mut payload = value.to_vec();
    rdb::seal(&mut payload, rdb::VERSION_WRITTEN);
    payload
}

#[test]
fn forms_of_older_versions_are_read_as_redis_reads_them() {
    let Some(redis) = Redis::start() else { return };
    let mut both = Both::new(&redis);
    for sample in samples() {
        if is_of_redis_7_2(&sample) {
            continue;
        }
        let payload = sealed(&sample.value);
        let what = format!("{}, form {}", sample.kind, sample.value[0]);
        assert_eq!(
            both.redis.call(&restore("key", &payload)).unwrap(),
            ok(),
            "{what}"
        );
        assert_eq!(both.restore_here(&payload), ok(), "{what}");
        both.compare(&what, STREAM);
    }
}

#[test]
fn of_spoilt_values_none_is_taken_that_redis_refuses() {
    let Some(redis) = Redis::start() else { return };
    let mut both = Both::new(&redis);
    let sanitize = ["CONFIG", "SET", "sanitize-dump-payload", "yes"];
    assert_eq!(both.redis.call(&sanitize).unwrap(), ok());
    let (mut taken, mut refused) = (0, 0);
    for sample in samples() {
        if is_of_redis_7_2(&sample) {
            continue;
        }
        for at in 1..sample.value.len() {
            for byte in 0..=u8::MAX {
                let mut value = sample.value.clone();
                value[at] = byte;
                let payload = sealed(&value);
                // Redis takes more: it leaves out what follows a value, and judges neither scores nor the order of ids.
                if both.restore_here(&payload) != ok() {
                    refused += 1;
                    continue;
                }
                taken += 1;
                let what = format!("{}: {at} is {byte} in {value:x?}", sample.kind);
                let theirs = both.redis.call(&restore("key", &payload)).unwrap();
                assert_eq!(theirs, ok(), "{what}");
                both.compare(&what, &[DIGEST]);
            }
        }
    }
    assert!(taken > 1000 && refused > 10_000, "{taken}, {refused}");
}
