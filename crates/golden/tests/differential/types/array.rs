//! Random calls on arrays.

use golden::Value;

use super::{Generator, key};
use crate::differential::steps::Call;
use crate::differential::{Workload, compare_in_process, compare_on_cluster};
use crate::random_calls::Random;
use crate::redis::Redis;

static CALLS: Generator = Generator {
    call,
    reads: &["ARSCAN KEY 0 18446744073709551614", "ARNEXT KEY"],
    is_comparable: |_| true,
    may_differ: |call, ours, redis| {
        call[0] == b"ARINFO" && without_capacities(ours) == without_capacities(redis)
    },
};

/// Words in lower case are placeholders, and `?` makes a word optional.
const TEMPLATES: &str = "ARSET index values, ARSET index values, ARMSET index value, ARMSET index value index value index value, \
    ARINSERT values, ARRING count values, ARRING 12 values, ARSEEK index, ARDEL index index? index?, ARDELRANGE near, \
    ARDELRANGE near index index, ARGET index, ARMGET index index? index?, ARGETRANGE near, ARGETRANGE index index, ARLEN, ARCOUNT, \
    ARNEXT, ARINFO FULL?, ARLASTITEMS count REV?, ARSCAN index index limit?, AROP near operation, AROP index index operation, \
    AROP index index MATCH value, ARGREP - + RE regex NOCASE?, \
    ARGREP bound bound OR? predicate NOCASE? predicate? AND? predicate? limit? WITHVALUES?";

/// In Redis, these fields of ARINFO depend on the order of earlier writes.
const CAPACITIES: &str = "directory-size super-dir-entries dense-slices sparse-slices avg-dense-size avg-dense-fill avg-sparse-size";

fn without_capacities(reply: &Value) -> Value {
    let field = |name: &Value, value: &Value| match CAPACITIES
        .split(' ')
        .any(|it| *name == Value::bulk(it))
    {
        true => (name.clone(), Value::Null),
        false => (name.clone(), value.clone()),
    };
    let mut fields: Vec<_> = match reply {
        Value::Map(pairs) => pairs
            .iter()
            .map(|(name, value)| field(name, value))
            .collect(),
        Value::Array(flat) => flat
            .chunks(2)
            .map(|pair| field(&pair[0], &pair[1]))
            .collect(),
        other => return other.clone(),
    };
    // A script's table has no order.
    fields.sort_by_key(|(name, _)| name.to_string());
    Value::Map(fields)
}

fn one_of(random: &mut Random, words: &str) -> String {
    random.pick(&Vec::from_iter(words.split(' '))).to_owned()
}

fn some_of(random: &mut Random, most: usize, words: &str) -> String {
    (0..=random.below(most))
        .map(|_| one_of(random, words))
        .collect()
}

fn index(random: &mut Random) -> u64 {
    let near = random.below(16) as u64;
    match random.below(30) {
        0 => u64::MAX - near,
        1 => random.pick(&[1 << 12, 1 << 23, 1 << 63]) - 8 + near,
        2 => random.next(),
        3..7 => random.below(300) as u64,
        _ => near,
    }
}

fn value(random: &mut Random) -> String {
    let number = random.next() as i64 >> random.below(64);
    match random.below(20) {
        0 => one_of(
            random,
            "inf -inf nan -0 0 -0.0 1.0 01 +1 .5 5. 0x1f 1e400 -1e-400 1.1e4932 1e5000 9223372036854775807.5 \
                             -9223372036854775808 99999999999999999.9 0.0001 1.5e-7",
        ),
        1 | 2 => number.to_string(),
        3 => format!("{number}.{}", random.below(10)),
        4 => format!("{}.{}e{:+}", number % 10, random.below(100), number % 30),
        5..9 => format!("{}.{}", number % 100, random.below(1000)),
        9 if random.one_in(10) => "ab".repeat(random.below(3000)),
        _ => some_of(random, 4, " a a b A B c 1 _ - \n \t é ]"),
    }
}

fn regex(random: &mut Random, depth: usize) -> String {
    let mut text = one_of(random, r"^ ^ \< \b      ");
    for position in 0..=random.below(3) {
        text += &match random.below(6) {
            0 if depth > 0 => {
                let open = one_of(random, "( ( (?: (?i: (?-i:");
                format!(
                    "{open}{}|{})",
                    regex(random, depth - 1),
                    regex(random, depth - 1)
                )
            }
            1 => format!(
                "[{}{}]",
                one_of(random, "^ ] "),
                one_of(
                    random,
                    r"ab a-c A 0-5_ \d a- [:alpha:] [:upper:] [:punct:] [:space:]1"
                )
            ),
            _ => one_of(
                random,
                r"a a b A B 1 . . é \. \d \D \w \W \s \S \n \t \x31 \x{2d} \Q.\E1 a\Bb",
            ),
        };
        // Redis misses matches if a branch with an anchor can be empty inside a group, as in `(^a?)*b`.
        if random.one_in(3) && (position > 0 || depth > 0) {
            text += &one_of(random, "* + ? *? +? {2} {1,2} {2,} {0,1}");
        }
    }
    text + &one_of(random, r"$ $ \> \b |c     ")
}

fn expand(random: &mut Random, template: &str, call: &mut Call) {
    for word in template.split(' ') {
        if word.ends_with('?') && random.one_in(2) {
            continue;
        }
        let arg = match word.trim_end_matches('?') {
            "bound" if !random.one_in(3) => one_of(random, "- +"),
            "index" | "bound" => index(random).to_string(),
            "near" => {
                let from = index(random);
                call.push(from.to_string().into());
                from.wrapping_add_signed(random.below(9) as i64 - 3)
                    .to_string()
            }
            "count" if random.one_in(4) => one_of(random, "100 200 9223372036854775807"),
            "count" => random.below(20).to_string(),
            "value" => value(random),
            "values" => {
                let most = random.pick(&[1, 1, 4, 4, 4, 20, 150]);
                (0..random.below(most)).for_each(|_| call.push(value(random).into()));
                value(random)
            }
            "limit" => {
                expand(random, "LIMIT count", call);
                continue;
            }
            "predicate" => {
                let predicate =
                    random.pick(&["EXACT value", "MATCH value", "GLOB glob", "RE regex"]);
                expand(random, predicate, call);
                continue;
            }
            "glob" => some_of(random, 4, r"* * ? a B 1 [a-c] [^A] \-"),
            "regex" if random.one_in(10) => one_of(
                random,
                r" ( a) [a [b-a] [a-c-e] [[:x:]] [[.a.]] a** *a a{ a{} a{2,1} a{256} \ \1 (a)\1 (?=a) (?#x)a",
            ),
            // Inside a group, bare flags make Redis misplace its end.
            "regex" => one_of(random, "(?i) (?n)    ") + &regex(random, 1),
            "operation" => one_of(random, "SUM sum MIN MAX AND OR XOR USED"),
            word => word.to_owned(),
        };
        call.push(arg.into());
    }
}

fn call(random: &mut Random) -> Call {
    let (template, mut call) = (
        random.pick(&Vec::from_iter(TEMPLATES.split(", "))),
        Call::new(),
    );
    expand(random, template, &mut call);
    let odd = one_of(random, " x -1 -0 +2 03 \t4 1.0 18446744073709551616 LIMIT").into();
    match (random.below(30), 1 + random.below(call.len())) {
        (0, at) => call.insert(at, odd),
        (1, at) => call.truncate(at),
        (2, at) if at < call.len() => call[at] = odd,
        _ => {}
    }
    call.insert(1, key(random).into());
    call
}

#[test]
fn replies_match_redis() {
    compare_in_process(Redis::start_8(), Workload::Of(&CALLS));
}

#[test]
fn replies_of_five_nodes_match_redis() {
    compare_on_cluster(Redis::start_8(), Workload::Of(&CALLS));
}
