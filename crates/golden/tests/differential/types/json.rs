//! Random calls on JSON documents. The exemptions are among the differences in `docs/json.md`.

use golden::Value;

use super::{Generator, key};
use crate::differential::steps::Call;
use crate::differential::{Workload, compare_in_process, compare_on_cluster};
use crate::random_calls::Random;
use crate::redis::Redis;

static CALLS: Generator = Generator {
    call,
    reads: &["JSON.GET KEY"],
    is_comparable,
    may_differ,
};

/// Words in lower case are placeholders, and `?` makes a word optional.
const TEMPLATES: &str = "SET $ document, SET . document condition?, SET path value, SET path value condition?, SET $ document precision, \
    GET path?, GET path, GET style path? NOESCAPE?, GET path path path?, GET format path? path?, MGET key key? path, MSET path value, \
    MSET path value key path value key $ document, MERGE path value, MERGE path document, DEL path, FORGET path, CLEAR path?, TYPE path?, \
    RESP path?, TOGGLE path, NUMINCRBY path index, NUMINCRBY path value, NUMMULTBY path number, NUMPOWBY path index, STRLEN path?, \
    STRAPPEND path? string, STRAPPEND path value, OBJLEN path?, OBJKEYS path?, ARRLEN path?, ARRINDEX path value index? index?, \
    ARRAPPEND path value value?, ARRINSERT path index value value?, ARRINSERT path 0 value, ARRPOP path? index?, ARRTRIM path index index";

/// Arrays get only these: Redis would store others of few bits with less precision.
const SMALL: &str = "0 1 2 3 -1 0.5 2.0 -1.5 0.1 2.7";
const NUMBERS: &str = "0 1 2 -7 0.5 1e2 -0 1E-7 1.5e300 0.1234567890123456789 123456.78901234567 9223372036854775807 18446744073709551615";
const STRINGS: &str = r#""" "a" "ab" "B" "é\u00e9" "\"\\\/\n\u0001" "],{:" "\ud83d\ude00""#;
const MALFORMED: &str = r#"x [1, {"a"} 01 "a [1,] 1e999 "\ud800" {a:1} 1]"#;

fn one_of(random: &mut Random, words: &str) -> String {
    random.pick(&Vec::from_iter(words.split(' '))).into()
}

fn container(random: &mut Random, depth: usize) -> String {
    let (is_array, len) = (
        random.one_in(if depth == 3 { 5 } else { 2 }),
        random.below(5) + depth - 1,
    );
    let separator = random.pick(&[",", ", "]);
    let child = |_| match is_array {
        true => value(random, depth - 1),
        false => format!(
            "\"{}\":{}",
            one_of(random, r#"a a b b c c d e q\""#),
            value(random, depth - 1)
        ),
    };
    let children = Vec::from_iter((0..len).map(child)).join(separator);
    if is_array {
        format!("[{children}]")
    } else {
        format!("{{{children}}}")
    }
}

fn value(random: &mut Random, depth: usize) -> String {
    match random.below(if depth == 0 { 20 } else { 40 }) {
        // A few of these make their container a tree.
        0 => format!("\"{}\"", "long".repeat(150 + random.below(250))),
        1..6 => one_of(random, STRINGS),
        6..10 => one_of(random, "true false null"),
        10..20 => one_of(random, SMALL),
        20 => format!("{{\"a\":{}}}", one_of(random, NUMBERS)),
        _ => container(random, depth),
    }
}

fn filter(random: &mut Random) -> String {
    const PATHS: &str = "@ @ @ @.a @.b @[0] @.* @..a $.a $.b[*]";
    let (left, comparison) = (one_of(random, PATHS), one_of(random, "== != < <= > >="));
    match random.below(10) {
        0 => left,
        1 => format!(
            "{} {} {}",
            filter(random),
            one_of(random, "&& ||"),
            filter(random)
        ),
        2 => format!("({})", filter(random)),
        3 => format!(
            "{left} =~ {}",
            one_of(random, r#""^a" "(?i)b$" '[aé]{2}' "(" @.c 1"#)
        ),
        4 => format!("{left}{comparison}{}", one_of(random, PATHS)),
        _ => format!(
            "{left}{comparison}{}",
            one_of(random, r#"0 1 2 0.5 -1.0 "a" 'ab' true false null"#)
        ),
    }
}

fn path(random: &mut Random) -> String {
    let mut path = String::from(random.pick(&["$", "$", ""]));
    for _ in 0..random.pick(&[0, 1, 1, 1, 1, 1, 2, 2, 2, 3]) {
        path += &match random.below(100) {
            0 => one_of(random, "[ ] [?( [::0] [a]"),
            1..45 => one_of(random, r#".a .a .b .b .c .d ["a"] ['b'] ["q\""]"#),
            45..55 => format!("[{}]", index(random)),
            55..80 => one_of(random, ".* [*] ..* ..a ..b ..[0]"),
            80..90 => one_of(
                random,
                r#"[1,0] [0,-1,2] ["c","a"] ['a','b','a'] [1:] [:-1] [::2] [-3:3]"#,
            ),
            _ => format!("[?({})]", filter(random)),
        };
    }
    match path.strip_prefix(".a") {
        Some(rest) if random.one_in(2) => format!("a{rest}"),
        _ if path.is_empty() => ".".into(),
        _ => path,
    }
}

fn index(random: &mut Random) -> String {
    one_of(random, "0 0 1 1 2 3 -1 -1 -2 9 -9")
}

fn call(random: &mut Random) -> Call {
    let (name, template) = random
        .pick(&Vec::from_iter(TEMPLATES.split(", ")))
        .split_once(' ')
        .unwrap();
    let mut call = vec![format!("JSON.{name}"), key(random).into()];
    for word in template.split(' ') {
        let text = match word.trim_end_matches('?') {
            _ if word.ends_with('?') && random.one_in(3) => continue,
            "value" | "index" | "number" if random.one_in(50) => one_of(random, MALFORMED),
            "document" => container(random, 3),
            "value" => value(random, 1),
            "string" => one_of(random, STRINGS),
            "number" => one_of(random, NUMBERS),
            "index" => index(random),
            "path" => path(random),
            "key" => key(random).into(),
            "condition" => one_of(random, "NX XX nx\0XX FORMAT\0JSON FORMAT\0x FPHA"),
            "precision" => one_of(random, "FPHA\0FP16 FPHA\0BF16 FPHA\0fp32 FPHA\0FP64"),
            "style" => one_of(
                random,
                "INDENT\0\t\0NEWLINE\0\n\0SPACE\0_ indent\0-- SPACE\0_ NEWLINE\0|",
            ),
            "format" => one_of(
                random,
                "FORMAT\0EXPAND FORMAT\0EXPAND1 FORMAT\0STRING FORMAT\0STRINGS",
            ),
            word => word.into(),
        };
        call.extend(text.split('\0').map(String::from));
    }
    call.into_iter().map(String::into_bytes).collect()
}

fn is_comparable(call: &[Vec<u8>]) -> bool {
    let arg = |at: usize| call.get(at).map_or("", |it| str::from_utf8(it).unwrap());
    let (path, is_definite) = (
        arg(2),
        !["*", "..", ",", ":", "?"]
            .iter()
            .any(|it| arg(2).contains(it)),
    );
    let names_no_element = |path: &str| {
        path.trim_end_matches(']')
            .ends_with(['a', 'b', 'c', 'd', '"', '\'', '$', '.'])
            || path.is_empty()
    };
    let is_no_element = names_no_element(path);
    match arg(0) {
        // Redis crashes when the only element of an array of numbers becomes a value of another type.
        "JSON.SET" | "JSON.MSET" => (2..call.len() - 1).step_by(3).all(|at| {
            names_no_element(arg(at))
                || arg(at).ends_with("[1]")
                || arg(at).ends_with("[1:]")
                || arg(at + 1).parse::<f64>().is_ok()
        }),
        // Redis fails on an element of an array of numbers, and on a value within one that it has cleared.
        "JSON.MERGE" => is_no_element,
        "JSON.CLEAR" => is_no_element && !path.contains(".."),
        // For an element that a path matches twice, Redis deletes its neighbour too.
        "JSON.DEL" | "JSON.FORGET" => {
            is_no_element
                || path.matches("..").count() < 2
                    && !path.contains(",'a']")
                    && !path.contains(",-1,")
        }
        // When a later match fails, Redis keeps the changes of the earlier ones.
        "JSON.ARRINSERT" => is_definite || arg(3) == "0",
        // It also rounds a result to the precision that it has chosen for the array.
        "JSON.NUMINCRBY" if ["0", "-1", "-2"].contains(&arg(3)) => true,
        "JSON.NUMINCRBY" | "JSON.NUMMULTBY" | "JSON.NUMPOWBY" => is_definite && is_no_element,
        _ => true,
    }
}

fn may_differ(call: &[Vec<u8>], ours: &Value, redis: &Value) -> bool {
    match (ours, redis) {
        (Value::Error(ours), Value::Error(redis)) => {
            ours.contains("invalid JSON path") && redis.contains("Error occurred at position")
        }
        // The parent of the new member is an element of an array of numbers. Neither side writes.
        (Value::Null, Value::Error(redis)) => {
            matches!(&call[0][..], b"JSON.SET" | b"JSON.MERGE") && redis == "ERR bad object type"
        }
        // Redis lists several paths, and the members of an expanded object, in random order.
        (Value::Bulk(ours), Value::Bulk(redis)) if call[0] == b"JSON.GET" && call.len() > 3 => {
            let is_path = |member: &&[u8]| {
                call[2..].iter().any(|path| {
                    member.starts_with(format!("{:?}:", String::from_utf8_lossy(path)).as_bytes())
                })
            };
            ours.starts_with(b"{")
                && members(ours).iter().all(is_path)
                && members(ours) == members(redis)
        }
        _ => {
            call.iter().any(|it| it == b"EXPAND")
                && with_sorted_maps(ours) == with_sorted_maps(redis)
        }
    }
}

/// The texts of the members of an object, sorted.
fn members(text: &[u8]) -> Vec<&[u8]> {
    let (mut depth, mut is_quoted, mut is_escaped) = (0, false, false);
    let separates = |byte: &u8| {
        match byte {
            _ if std::mem::take(&mut is_escaped) => {}
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            b'[' | b'{' if !is_quoted => depth += 1,
            b']' | b'}' if !is_quoted => depth -= 1,
            _ => {}
        }
        *byte == b',' && depth == 0 && !is_quoted
    };
    let mut members = Vec::from_iter(text[1..text.len().max(2) - 1].split(separates));
    members.sort();
    members
}

fn with_sorted_maps(value: &Value) -> Value {
    match value {
        // A map that a script returns in RESP2.
        Value::Array(values) if values.chunks(2).all(|it| matches!(it, [Value::Bulk(_), _])) => {
            let pairs = values.chunks(2).map(|it| (it[0].clone(), it[1].clone()));
            Value::Set(vec![with_sorted_maps(&Value::Map(pairs.collect()))])
        }
        Value::Array(values) => Value::Array(values.iter().map(with_sorted_maps).collect()),
        Value::Map(pairs) => {
            let mut pairs = Vec::from_iter(
                pairs
                    .iter()
                    .map(|(name, it)| (name.clone(), with_sorted_maps(it))),
            );
            pairs.sort_by_key(|(name, _)| name.to_string());
            Value::Map(pairs)
        }
        other => other.clone(),
    }
}

#[test]
fn replies_match_redis_with_modules() {
    compare_in_process(Redis::start_with_modules(), Workload::Of(&CALLS));
}

#[test]
fn replies_of_five_nodes_match_redis_with_modules() {
    compare_on_cluster(Redis::start_with_modules(), Workload::Of(&CALLS));
}
