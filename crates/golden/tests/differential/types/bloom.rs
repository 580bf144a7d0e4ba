//! Random calls on Bloom filters.

use golden::Value;

use super::{Generator, key};
use crate::differential::steps::{Call, words};
use crate::differential::{Workload, compare_in_process, compare_on_cluster};
use crate::random_calls::Random;
use crate::redis::Redis;

static CALLS: Generator = Generator {
    call,
    reads: &[
        "BF.INFO KEY",
        "BF.DEBUG KEY",
        "BF.SCANDUMP KEY 0",
        "BF.SCANDUMP KEY 1",
    ],
    // Redis cannot copy a filter.
    is_comparable: |call| call[0] != b"COPY",
    may_differ,
};

fn may_differ(call: &[Vec<u8>], ours: &Value, redis: &Value) -> bool {
    match (&call[0][..], &call[1..], ours, redis) {
        (b"BF.SCANDUMP", [_, cursor], ..) => cursor == b"0" && is_same_header(ours, redis),
        // In a script, the keys of this map are tables, which Redis orders by address. The golden script pins the order outside.
        (b"BF.INFO", [_], Value::Map(_), _) => ours.clone().sorted() == redis.clone().sorted(),
        (b"BF.INFO", [_], Value::Array(ours), Value::Array(redis)) => {
            ours.len() == redis.len()
                && redis
                    .chunks(2)
                    .all(|pair| ours.chunks(2).any(|it| it == pair))
        }
        // Redis declares no arity for it, so a script gets the handler's wording.
        (b"BF.DEBUG", [] | [_, _, ..], Value::Error(_), Value::Error(_)) => true,
        _ => false,
    }
}

/// Redis takes the logarithm from the system's library, so the bits per item of a layer may differ in the last place.
fn is_same_header(ours: &Value, redis: &Value) -> bool {
    let (Value::Array(ours), Value::Array(redis)) = (ours, redis) else {
        return false;
    };
    let ([Value::Integer(1), Value::Bulk(ours)], [Value::Integer(1), Value::Bulk(redis)]) =
        (&ours[..], &redis[..])
    else {
        return false;
    };
    let mut ours = ours.clone();
    for at in (52..ours.len().min(redis.len())).step_by(53) {
        let [a, b] = [&ours, redis].map(|it| u64::from_le_bytes(*it[at..].first_chunk().unwrap()));
        if a.abs_diff(b) <= 2 {
            ours[at..at + 8].copy_from_slice(&b.to_le_bytes());
        }
    }
    ours == *redis
}

const TEMPLATES: &[&str] = &[
    "BF.RESERVE key rate capacity",
    "BF.RESERVE key rate capacity options",
    "BF.RESERVE key rate capacity EXPANSION factor",
    "BF.ADD key item",
    "BF.ADD key item",
    "BF.MADD key items",
    "BF.INSERT key options ITEMS items",
    "BF.EXISTS key item",
    "BF.MEXISTS key items",
    "BF.CARD key",
    "BF.INFO key",
    "BF.INFO key field",
    "BF.DEBUG key",
    "BF.SCANDUMP key cursor",
    "BF.LOADCHUNK key cursor item",
    "BF.LOADCHUNK key 1 header",
    "BF.LOADCHUNK key 1 header",
    // Parameters and headers matter only for a new key.
    "DEL key",
];

const OPTIONS: &[&str] = &[
    "CAPACITY capacity",
    "cap capacity",
    "ERROR rate",
    "error rate",
    "EXPANSION factor",
    "expansion",
    "NONSCALING",
    "nonscaling",
    "NOCREATE",
    "nxc",
    "unknown",
];

const EDGES: &[&str] = &[
    "",
    "x",
    "0",
    "-1",
    "1",
    "01",
    "nan",
    "inf",
    "5e-324",
    "1e-323",
    "1e-400",
    "0x0.1",
    "1073741825",
    "9223372036854775807",
    "-9223372036854775808",
];

fn call(random: &mut Random) -> Call {
    let template = random.pick(TEMPLATES);
    let mut call = expand(random, template);
    match random.below(50) {
        0 => call.push(b"extra".to_vec()),
        1 => drop(call.pop()),
        _ => {}
    }
    call
}

fn expand(random: &mut Random, template: &str) -> Call {
    let mut call = Call::new();
    for word in template.split(' ') {
        call.extend(match word {
            "key" => words(key(random)),
            "rate" | "capacity" | "factor" | "cursor" if random.one_in(10) => {
                words(random.pick(EDGES))
            }
            "rate" => words(&match random.below(3) {
                0 => format!("0x1p-{}", 1 + random.below(60)),
                _ => format!("0.{}e-{}", 1 + random.below(9999), random.below(7)),
            }),
            "capacity" | "cursor" => {
                let end = random.pick(&[4, 30, 200, 10_000]);
                words(&random.below(end).to_string())
            }
            "factor" => words(random.pick(&["0", "1", "2", "3", "7", "32769"])),
            "field" => {
                words(random.pick(&["CAPACITY", "size", "FILTERS", "items", "EXPANSION", "cap"]))
            }
            "item" => vec![item(random)],
            "items" => (0..=random.below(40)).map(|_| item(random)).collect(),
            "options" => (0..random.below(4))
                .flat_map(|_| {
                    let option = random.pick(OPTIONS);
                    expand(random, option)
                })
                .collect(),
            "header" => vec![header(random)],
            word => words(word),
        });
    }
    call
}

/// One of 600 items, with any bytes and lengths around the word sizes of the hashes.
fn item(random: &mut Random) -> Vec<u8> {
    let mut random = Random::new(random.below(600) as u64);
    (0..random.below(26)).map(|_| random.next() as u8).collect()
}

/// The header of a filter with one layer, often as old versions of Redis made them, and sometimes inconsistent.
fn header(random: &mut Random) -> Vec<u8> {
    let (items, bytes) = (random.below(5) as u64, random.pick(&[8, 13, 64]));
    let fields = [
        (items + u64::from(random.one_in(20)), 8),
        (1 + u64::from(random.one_in(20)), 4),
        (random.pick(&[0, 0, 1, 4, 4, 5, 13, 16]), 4),
        (random.below(4) as u64, 4),
        (bytes, 8),
        (bytes * 8 - u64::from(random.one_in(20)), 8),
        (items, 8),
        (
            random
                .pick(&[0.01, 0.003, 0.2, 0.9, 0.999_999_9, 1.0_f64])
                .to_bits(),
            8,
        ),
        (9.5_f64.to_bits(), 8),
        (7 + u64::from(random.one_in(20)), 4),
        (random.below(30) as u64, 8),
        (random.pick(&[0, 0, 5, 6, 9]), 1),
    ];
    fields
        .into_iter()
        .flat_map(|(number, len)| number.to_le_bytes().into_iter().take(len))
        .collect()
}

#[test]
fn replies_match_redis_with_modules() {
    compare_in_process(Redis::start_with_modules(), Workload::Of(&CALLS));
}

#[test]
fn replies_of_five_nodes_match_redis_with_modules() {
    compare_on_cluster(Redis::start_with_modules(), Workload::Of(&CALLS));
}
