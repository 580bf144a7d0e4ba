//! What is done on both sides: random calls, alone, in transactions and in scripts, and values that change places.

use base::Format;

use super::allowed::{definite, is_comparable, is_known, waits};
use crate::random_calls::{Random, RandomCalls};

/// A command with its arguments.
pub(crate) type Call = Vec<Vec<u8>>;

/// Something that is done on both sides.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// One call.
    Call(Call),
    /// Several in a transaction.
    Transaction(Vec<Call>),
    /// Each side restores what the other one dumps of that key.
    Exchange(Vec<u8>),
}

/// How both sides keep values: the names of Redis's configuration.
pub(crate) type Thresholds = Vec<(&'static str, &'static str)>;

/// Small ones have collections leave their packed form early, so that more calls meet both forms.
const THRESHOLDS: &[(&str, &[&str])] = &[
    ("hash-max-listpack-entries", &["512", "5"]),
    ("hash-max-listpack-value", &["64", "8"]),
    ("set-max-intset-entries", &["512", "5"]),
    ("zset-max-listpack-entries", &["128", "5"]),
    ("zset-max-listpack-value", &["64", "8"]),
    ("list-max-listpack-size", &["-2", "5"]),
    ("stream-node-max-entries", &["100", "5"]),
];

/// The groups whose keys hold values of their own kind.
const GROUPS: &[&str] = &[
    "string",
    "hash",
    "set",
    "list",
    "sorted-set",
    "stream",
    "geo",
    "hyperloglog",
];

/// Read a value whole, whatever it is.
const READS: &[&str] = &[
    "TYPE KEY",
    "OBJECT ENCODING KEY",
    "GET KEY",
    "HGETALL KEY",
    "LRANGE KEY 0 -1",
    "SMEMBERS KEY",
    "ZRANGE KEY 0 -1 WITHSCORES",
    "XINFO STREAM KEY FULL COUNT 0",
];

const SCRIPTS: &[&str] = &[
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
];

pub(super) fn words(text: &str) -> Call {
    text.split(' ')
        .map(|word| word.as_bytes().to_vec())
        .collect()
}

/// The thresholds and steps of a round that begins with nothing.
pub(crate) fn round(format: Format, seed: u64, calls: usize) -> (Thresholds, Vec<Step>) {
    let mut random = Random::new(seed);
    let thresholds = THRESHOLDS
        .iter()
        .map(|(name, values)| (*name, random.pick(values)));
    let thresholds = thresholds.collect();
    let mut source = RandomCalls::new(random.next());
    let mut steps = Vec::new();
    for _ in 0..calls {
        steps.extend(step(format, &mut source));
    }
    for (group, number) in GROUPS
        .iter()
        .flat_map(|group| [0, 1, 2].map(|number| (group, number)))
    {
        let key = format!("{group}:{number}");
        steps.extend(
            READS
                .iter()
                .map(|read| Step::Call(words(&read.replace("KEY", &key)))),
        );
    }
    (thresholds, steps)
}

fn step(format: Format, source: &mut RandomCalls) -> Vec<Step> {
    let key = format!("{}:{}", source.random.pick(GROUPS), source.random.below(3));
    match source.random.below(100) {
        0 => return vec![Step::Exchange(key.into_bytes())],
        1 => return vec![Step::Call(words(&format!("OBJECT ENCODING {key}")))],
        2..6 => {
            let calls = (0..=source.random.below(4)).filter_map(|_| call(format, source));
            return vec![Step::Transaction(calls.filter(may_queue).collect())];
        }
        _ => {}
    }
    let Some(mut call) = call(format, source).filter(|call| !waits(call)) else {
        return Vec::new();
    };
    let mut steps = Vec::new();
    let name = call[0].to_ascii_uppercase();
    if name == b"DBSIZE" {
        // Redis counts expired keys until it meets them.
        steps.push(Step::Call(words("SCAN 0 COUNT 1000000")));
    }
    if name.starts_with(b"SORT") {
        // It takes numbers for wrong while the last error was that of one which is too large; this ends that.
        steps.push(Step::Call(words("ZADD errno 1 m")));
    }
    if source.random.one_in(12) && name != b"SELECT" {
        call = in_script(&mut source.random, call);
    }
    steps.push(Step::Call(call));
    steps
}

/// The call of a script that makes this call.
pub(super) fn in_script(random: &mut Random, call: Call) -> Call {
    let script = random.pick(SCRIPTS).as_bytes().to_vec();
    [vec![b"EVAL".to_vec(), script, b"0".to_vec()], call].concat()
}

fn call(format: Format, source: &mut RandomCalls) -> Option<Call> {
    definite(if source.random.one_in(3) {
        source.next()
    } else {
        source.generated(|spec| is_comparable(format, spec))
    })
    .filter(|call| is_known(format, call))
}

/// Whether a transaction takes a call, rather than being refused as a whole, and nothing has to be done right before it.
pub(super) fn may_queue(call: &Call) -> bool {
    let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let command = engine::by_name(args[0]);
    command.is_some_and(|command| {
        let alone = ["dbsize", "sort", "sort_ro"].contains(&command.spec.name);
        !alone && command.spec.check(&args).is_ok()
    })
}
