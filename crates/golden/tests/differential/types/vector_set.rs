//! Random calls on vector sets. The graphs differ, so searches are exact and return all matches.

use golden::Value;

use super::{Generator, key};
use crate::differential::steps::{Call, words};
use crate::differential::{Workload, compare_in_process, compare_on_cluster};
use crate::random_calls::Random;
use crate::redis::Redis;

static CALLS: Generator = Generator {
    call,
    reads: &[
        "VINFO KEY",
        "VRANGE KEY - +",
        "VEMB KEY e1 RAW",
        "VSIM KEY ELE e2 COUNT 99 TRUTH WITHSCORES WITHATTRIBS",
    ],
    // Redis cannot copy a set.
    is_comparable: |call| call[0] != b"COPY",
    may_differ,
};

fn may_differ(call: &[Vec<u8>], ours: &Value, redis: &Value) -> bool {
    match (&call[0][..], ours, redis) {
        // Redis names these commands in capitals.
        (_, Value::Error(ours), Value::Error(redis)) => {
            ours.contains("wrong number of arguments") && ours.eq_ignore_ascii_case(redis)
        }
        (b"VLINKS", Value::Array(_), Value::Array(_)) => true,
        // Equal scores may be in any order, and sums of floats depend on Redis's processor.
        (b"VSIM" | b"VRANDMEMBER" | b"VINFO", ..) => {
            let [ours, redis] = [ours, redis].map(rows);
            let is_close = |(a, b): (&String, &String)| match (a.parse::<f64>(), b.parse::<f64>()) {
                (Ok(a), Ok(b)) => (a - b).abs() < 1e-6,
                _ => a == b,
            };
            ours.len() == redis.len() && ours.iter().zip(&redis).all(is_close)
        }
        _ => false,
    }
}

/// The words of a reply, sorted by the element or field that each follows. Fields that describe the graph are left out.
fn rows(reply: &Value) -> Vec<String> {
    fn leaves(value: &Value) -> Vec<String> {
        match value {
            Value::Array(items) => items.iter().flat_map(leaves).collect(),
            Value::Map(pairs) => pairs
                .iter()
                .flat_map(|(a, b)| [a, b])
                .flat_map(leaves)
                .collect(),
            Value::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
            other => vec![other.to_string().replace("(double) ", "")],
        }
    }
    let is_name = |word: &str| {
        word == "size"
            || word.starts_with('e')
            || word.starts_with(char::is_alphabetic) && word.contains('-')
    };
    let leaves = leaves(reply);
    let mut rows = Vec::from_iter(leaves.chunk_by(|_, next| !is_name(next)));
    rows.retain(|row| !["max-level", "vset-uid", "hnsw-max-node-uid"].contains(&&*row[0]));
    rows.sort();
    rows.concat()
}

const TEMPLATES: &[&str] = &[
    "VADD key input name form",
    "VADD key input name form SETATTR attribute",
    "VADD key input name SETATTR attribute form",
    "VADD key input name form option",
    "VREM key name",
    "VSETATTR key name attribute",
    "VSETATTR key name empty",
    "VSIM key query COUNT 99 TRUTH output",
    "VSIM key query COUNT 99 TRUTH output output",
    "VSIM key query COUNT 99 TRUTH FILTER expression",
    "VSIM key ELE name COUNT 99 TRUTH FILTER expression",
    "VCARD key",
    "VDIM key",
    "VINFO key",
    "VEMB key name",
    "VEMB key name RAW",
    "VGETATTR key name",
    "VLINKS key name",
    "VISMEMBER key name",
    "VRANDMEMBER key 99",
    "VRANGE key bound bound",
    "VRANGE key bound bound number",
];

/// The arguments before a key's vectors, their dimensions, and the options of its `VADD`.
fn parameters(key: &str) -> (&'static str, usize, &'static str) {
    match key {
        "a" => ("", 37, "Q8"),
        "b" => ("", 70, "BIN M 4"),
        "c" => ("", 6, "NOQUANT"),
        _ => ("REDUCE 3", 9, "M 600"),
    }
}

fn call(random: &mut Random) -> Call {
    let (template, key) = (random.pick(TEMPLATES), key(random));
    let other = if random.one_in(12) {
        super::key(random)
    } else {
        key
    };
    let (reduction, dimensions, form) = parameters(other);
    let mut call = Call::new();
    for word in template.split(' ') {
        call.extend(match word {
            "key" => words(key),
            "name" => words(&format!("e{}", random.below(12))),
            "input" if !reduction.is_empty() => {
                [words(reduction), vector(random, dimensions)].concat()
            }
            "input" | "query" => vector(random, dimensions),
            "form" => words(form),
            "option" => {
                words(random.pick(&["CAS", "EF 1", "EF 0", "EF", "M 3", "M 16", "bin", "x"]))
            }
            "output" => words(random.pick(&[
                "WITHSCORES",
                "withscores",
                "WITHATTRIBS",
                "NOTHREAD",
                "EPSILON 0.4321",
                "EPSILON 0",
                "EF 1000001",
                "FILTER-EF 0",
                "COUNT 0",
                "x",
            ])),
            "attribute" => vec![attribute(random).into()],
            "empty" => vec![Vec::new()],
            "expression" => vec![expression(random, 3).into()],
            "bound" => {
                words(random.pick(&["-", "+", "[e1", "(e1", "[e5", "(e55", "(e9", "[", "e"]))
            }
            "number" => words(random.pick(&["0", "1", "3", "-1", "x"])),
            word => words(word),
        });
    }
    if random.one_in(50) {
        call.push(b"extra".to_vec());
    }
    call
}

/// Some are zero, and some repeat.
fn vector(random: &mut Random, dimensions: usize) -> Call {
    let seed = if random.one_in(5) {
        random.below(3) as u64
    } else {
        random.next()
    };
    let mut source = Random::new(seed);
    let mut element = || (source.below(2001) as f32 / 100.0 - 10.0) * f32::from(seed > 0);
    let elements = (0..dimensions).map(|_| element());
    match random.one_in(2) {
        true => vec![
            b"FP32".to_vec(),
            elements.flat_map(f32::to_le_bytes).collect(),
        ],
        false => {
            let values = elements.map(|it| it.to_string().into_bytes());
            words(&format!("VALUES {dimensions}"))
                .into_iter()
                .chain(values)
                .collect()
        }
    }
}

fn attribute(random: &mut Random) -> String {
    const VALUES: &[&str] = &[
        "0",
        "1",
        "2",
        "-3",
        "2.5",
        "1e1",
        "true",
        "false",
        "null",
        "\"\"",
        "\"2\"",
        "\"ab\"",
        "\"abc\"",
        "[]",
        "[1, \"ab\", null]",
        "[[2]]",
        "{\"y\": 1}",
    ];
    let [x, y, z] = [(); 3].map(|()| random.pick(VALUES));
    match random.below(12) {
        0 => format!("{{\"x\": {x} broken"),
        1 => format!("[{x}]"),
        _ => format!(" {{ \"x\":{x},\"y\" : {y} , \"z-1\": {z}}}"),
    }
}

fn expression(random: &mut Random, depth: usize) -> String {
    const OPERANDS: &[&str] = &[
        ".x",
        ".x",
        ".y",
        ".y",
        ".z-1",
        "0",
        "1",
        "2",
        "-3",
        "2.5",
        "null",
        "''",
        "'2'",
        "\"ab\"",
        "[]",
        "[2, 'ab', -3]",
    ];
    const OPERATORS: &[&str] = &[
        "or", "||", "and", "&&", "<", "<=", ">", ">=", "==", "!=", "in", "in", "+", "-", "*", "/",
        "%", "**",
    ];
    match if depth == 0 { 0 } else { random.below(8) } {
        0 if random.one_in(40) => random
            .pick(&[".missing", "$", "word", "1.2.3", "[x]"])
            .to_owned(),
        0 | 1 => random.pick(OPERANDS).to_owned(),
        2 => format!(
            "{} ( {} )",
            random.pick(&["", "!", "not"]),
            expression(random, depth - 1)
        ),
        _ => {
            let [left, right] = [(); 2].map(|()| expression(random, depth - 1));
            format!("{left} {} {right}", random.pick(OPERATORS))
        }
    }
}

#[test]
fn replies_match_redis() {
    compare_in_process(Redis::start_8(), Workload::Of(&CALLS));
}

#[test]
fn replies_of_five_nodes_match_redis() {
    compare_on_cluster(Redis::start_8(), Workload::Of(&CALLS));
}
