//! Random calls, one by one, on a keyspace in this process and on a real Redis: the same replies. The latest format is
//! compared with Redis 8.8, and format 1 with Redis 7.0. The same calls also go to a real [`cluster`] with 16 shards.
//! Extension [`types`] have rounds of their own.
//!
//! `PICCOLO_CALLS` sets how many steps there are for each version of the protocol, `PICCOLO_SEED`
//! where they begin. They come in rounds that begin with nothing. Where replies differ, the shortest steps that show it are told,
//! as a golden script with the replies of Redis.

mod allowed;
mod cluster;
mod steps;
mod types;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::SystemTime;

use allowed::{called, definite, ends_round};
use base::{Format, Timestamp};
use cluster::Cluster;
use golden::Value;
use golden::socket::Client;
use steps::{Call, Step, Thresholds, round};
use types::Generator;

use crate::in_process::InProcess;
use crate::redis::Redis;

/// Deep enough for large values, short enough to be made shorter.
const ROUND: usize = 5000;
/// The same for a cluster, where each call takes round trips.
const CLUSTER_ROUND: usize = 1000;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn wall_clock() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap();
    Timestamp::from_millis(since.as_millis() as u64)
}

fn show(args: &[Vec<u8>]) -> String {
    let is_word = |arg: &Vec<u8>| {
        !arg.is_empty()
            && arg
                .iter()
                .all(|byte| byte.is_ascii_graphic() && !b"\"'".contains(byte))
    };
    let words: Vec<_> = args
        .iter()
        .map(|arg| match is_word(arg) {
            true => String::from_utf8_lossy(arg).into_owned(),
            false => Value::bulk(arg.clone()).to_string(),
        })
        .collect();
    words.join(" ")
}

/// A call whose replies differ.
struct Difference {
    /// The place of its step.
    at: usize,
    call: Call,
    ours: Value,
    redis: Value,
}

/// What is compared with Redis.
#[derive(Clone, Copy)]
enum Subject {
    InProcess,
    /// A node of a cluster, which gets so many steps in one pipeline.
    Node(SocketAddr, usize),
}

/// A [`Subject`] during a round.
enum Ours {
    InProcess(Box<InProcess>),
    Node(Client),
}

impl Ours {
    fn call(&mut self, call: &Call) -> Value {
        match self {
            Ours::InProcess(ours) => ours.call(call),
            Ours::Node(client) => client.call(call).unwrap(),
        }
    }

    /// As [`replies_of`].
    fn replies(&mut self, steps: &[Step]) -> Vec<Vec<Value>> {
        let ours = match self {
            Ours::InProcess(ours) => ours,
            Ours::Node(client) => return replies_of(client, steps),
        };
        ours.now = wall_clock();
        let replies = steps.iter().map(|step| {
            ours.keyspace.sweep(usize::MAX);
            match step {
                Step::Call(call) => vec![ours.call(call)],
                Step::Transaction(queued) => ours.exec(queued),
                Step::Exchange(_) => Vec::new(),
            }
        });
        replies.collect()
    }
}

/// Sends the steps as one pipeline, and returns the replies to the calls of each. It leaves exchanges out.
fn replies_of(server: &mut Client, steps: &[Step]) -> Vec<Vec<Value>> {
    let mut calls = Vec::new();
    for step in steps {
        match step {
            Step::Call(call) => calls.push(call.clone()),
            Step::Transaction(queued) => {
                calls.push(vec![b"MULTI".to_vec()]);
                calls.extend_from_slice(queued);
                calls.push(vec![b"EXEC".to_vec()]);
            }
            Step::Exchange(_) => {}
        }
    }
    let replies = server.pipeline(&calls);
    let replies = replies.unwrap_or_else(|error| panic!("{error}, after\n{}", script(steps)));
    let mut replies = replies.into_iter();
    let of_step = |step: &Step| match step {
        Step::Call(_) => vec![replies.next().unwrap()],
        Step::Transaction(queued) => match replies.nth(1 + queued.len()).unwrap() {
            Value::Array(replies) => replies,
            refusal => vec![refusal; queued.len()],
        },
        Step::Exchange(_) => Vec::new(),
    };
    steps.iter().map(of_step).collect()
}

/// A connection to an emptied server with these thresholds.
fn emptied(server: SocketAddr, protocol: u8, thresholds: &Thresholds) -> Client {
    let ok = Value::Simple("OK".to_owned());
    let mut client = Client::connect(server).unwrap();
    assert_eq!(client.call(&["FLUSHALL"]).unwrap(), ok);
    client.hello(protocol).unwrap();
    let mut call = vec!["CONFIG", "SET"];
    call.extend(thresholds.iter().flat_map(|&(name, value)| [name, value]));
    if !thresholds.is_empty() {
        assert_eq!(client.call(&call).unwrap(), ok);
    }
    client
}

/// An empty keyspace that keeps values as the Redis of that format does.
fn in_process(format: Format, protocol: u8, thresholds: &Thresholds) -> InProcess {
    let mut ours = InProcess::new(wall_clock());
    ours.protocol = protocol;
    ours.keyspace.set_format(format);
    for (name, value) in thresholds {
        let change = (*name, Some(value.as_bytes()));
        ours.keyspace.change_settings(&[change]).unwrap();
    }
    if format == Format::V1 {
        // Redis 7.0 packs no sets of strings.
        let sets = ("set-max-listpack-entries", Some(&b"0"[..]));
        ours.keyspace.change_settings(&[sets]).unwrap();
    }
    ours
}

/// Where the calls come from.
#[derive(Clone, Copy)]
enum Workload {
    Classic,
    Of(&'static Generator),
}

impl Workload {
    /// Whether Redis leaves nothing open that a call asks.
    fn is_definite(self, call: &[Vec<u8>]) -> bool {
        let called = called(call).to_vec();
        !called.is_empty()
            && match self {
                Workload::Classic => definite(called.clone()) == Some(called),
                Workload::Of(generator) => (generator.is_comparable)(&called),
            }
    }
}

/// A real Redis and Piccolo.
struct Both {
    redis: Client,
    format: Format,
    ours: Ours,
    /// How many steps are sent at once.
    batch: usize,
    thresholds: Thresholds,
    workload: Workload,
    /// How many calls were answered alike.
    compared: usize,
    /// What comes now cannot be compared.
    is_over: bool,
}

/// The format whose commands behave as that Redis's.
fn format_of(redis: &Redis) -> Format {
    match redis.major {
        7 => Format::V1,
        _ => Format::LATEST,
    }
}

impl Both {
    /// Both empty.
    fn new(
        redis: &Redis,
        workload: Workload,
        subject: Subject,
        protocol: u8,
        thresholds: &Thresholds,
    ) -> Both {
        let format = format_of(redis);
        let (ours, batch) = match subject {
            Subject::InProcess => (
                Ours::InProcess(Box::new(in_process(format, protocol, thresholds))),
                100,
            ),
            Subject::Node(node, batch) => (Ours::Node(emptied(node, protocol, thresholds)), batch),
        };
        Both {
            redis: emptied(redis.address, protocol, thresholds),
            format,
            ours,
            batch,
            thresholds: thresholds.clone(),
            workload,
            compared: 0,
            is_over: false,
        }
    }

    /// Does all steps up to the first one that shows a difference.
    fn run(&mut self, steps: &[Step]) -> Option<Difference> {
        let mut done = 0;
        for steps in steps.chunks(self.batch) {
            // What is exchanged is there once Redis has answered all before it.
            for steps in steps.split_inclusive(|step| matches!(step, Step::Exchange(_))) {
                if let Some(difference) = self.run_at_once(steps) {
                    let at = done + difference.at;
                    return Some(Difference { at, ..difference });
                }
                done += steps.len();
                if self.is_over {
                    return None;
                }
            }
        }
        None
    }

    /// Does steps of which none but the last one is an exchange.
    fn run_at_once(&mut self, steps: &[Step]) -> Option<Difference> {
        let replies = replies_of(&mut self.redis, steps)
            .into_iter()
            .zip(self.ours.replies(steps));
        for (at, (step, (redis, ours))) in steps.iter().zip(replies).enumerate() {
            let (calls, ours, redis) = match step {
                Step::Call(call) => (vec![call.clone()], ours, redis),
                Step::Transaction(queued) => (queued.clone(), ours, redis),
                Step::Exchange(key) => self.exchange(key),
            };
            assert_eq!(ours.len(), redis.len());
            for ((call, ours), redis) in calls.into_iter().zip(ours).zip(redis) {
                if ends_round(self.format, &ours, &redis) {
                    self.is_over = true;
                    return None;
                }
                self.compared += 1;
                let is_allowed = match self.workload {
                    Workload::Of(generator) => generator.alike(&call, &ours, &redis),
                    Workload::Classic => {
                        allowed::alike_in(self.format, &call, &ours, &redis)
                            || allowed::is_unpacked_set(&self.thresholds, &call, &ours, &redis)
                            || (matches!(self.ours, Ours::Node(_))
                                && allowed::is_idle_time_in_script(&call, &ours, &redis))
                    }
                };
                if !is_allowed {
                    return Some(Difference {
                        at,
                        call,
                        ours,
                        redis,
                    });
                }
            }
        }
        None
    }

    /// Has each side restore what the other one has at a key.
    fn exchange(&mut self, key: &[u8]) -> (Vec<Call>, Vec<Value>, Vec<Value>) {
        let restore = |payload: &Value| match payload {
            Value::Bulk(payload) => [&b"RESTORE"[..], key, b"0", payload, b"REPLACE"]
                .map(<[u8]>::to_vec)
                .to_vec(),
            _ => vec![b"PERSIST".to_vec(), key.to_vec()],
        };
        let dump = vec![b"DUMP".to_vec(), key.to_vec()];
        let (ours, redis) = (self.ours.call(&dump), self.redis.call(&dump).unwrap());
        let restored = (
            self.ours.call(&restore(&redis)),
            self.redis.call(&restore(&ours)).unwrap(),
        );
        let calls = vec![dump, restore(&ours)];
        (calls, vec![ours, restored.0], vec![redis, restored.1])
    }
}

/// The steps without those, and without those arguments, that a difference does not need.
fn shortened(
    workload: Workload,
    mut steps: Vec<Step>,
    differ: &dyn Fn(&[Step]) -> bool,
) -> Vec<Step> {
    steps = fewer(steps, differ);
    for at in 0..steps.len() {
        let (before, after) = (steps[..at].to_vec(), steps[at + 1..].to_vec());
        let differ_with = |step| differ(&[&before[..], &[step], &after].concat());
        steps[at] = match steps[at].clone() {
            Step::Call(call) => Step::Call(fewer(call, &|call| {
                workload.is_definite(call) && differ_with(Step::Call(call.to_vec()))
            })),
            Step::Transaction(calls) => Step::Transaction(fewer(calls, &|calls| {
                differ_with(Step::Transaction(calls.to_vec()))
            })),
            exchange => exchange,
        };
    }
    steps
}

/// As few of them as still are enough.
fn fewer<T: Clone>(mut all: Vec<T>, are_enough: &dyn Fn(&[T]) -> bool) -> Vec<T> {
    let mut size = all.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < all.len() {
            let mut left = all.clone();
            left.drain(at..(at + size).min(all.len()));
            if are_enough(&left) {
                all = left;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    all
}

/// Steps as a golden script, up to the replies.
fn script(steps: &[Step]) -> String {
    let mut lines = String::new();
    for step in steps {
        match step {
            Step::Call(call) => lines += &format!("> {}\n", show(call)),
            Step::Transaction(calls) => {
                lines += "> MULTI\n";
                lines.extend(calls.iter().map(|call| format!("> {}\n", show(call))));
                lines += "> EXEC\n";
            }
            Step::Exchange(key) => {
                lines += &format!(
                    "; Each restores what the other one dumps of {}\n",
                    show(std::slice::from_ref(key))
                );
            }
        }
    }
    lines
}

/// What a call that differs is named for.
fn name(call: &[Vec<u8>]) -> Vec<u8> {
    called(call)[0].to_ascii_uppercase()
}

/// Differences by the command whose replies differ.
type Differences = BTreeMap<Vec<u8>, String>;

/// Does a round, and tells how many calls were answered alike.
fn compare(
    redis: &Redis,
    workload: Workload,
    subject: Subject,
    protocol: u8,
    seed: u64,
    calls: usize,
    found: &mut Differences,
) -> usize {
    let (thresholds, mut steps) = match workload {
        Workload::Classic => round(format_of(redis), seed, calls),
        Workload::Of(generator) => (Vec::new(), generator.round(seed, calls)),
    };
    let run =
        |steps: &[Step]| Both::new(redis, workload, subject, protocol, &thresholds).run(steps);
    loop {
        // What is known to differ hides nothing else.
        steps.retain(|step| match step {
            Step::Call(call) => !found.contains_key(&name(call)),
            Step::Transaction(calls) => !calls.iter().any(|call| found.contains_key(&name(call))),
            Step::Exchange(_) => ![&b"DUMP"[..], b"RESTORE"]
                .iter()
                .any(|name| found.contains_key(*name)),
        });
        let mut both = Both::new(redis, workload, subject, protocol, &thresholds);
        let Some(difference) = both.run(&steps) else {
            return both.compared;
        };
        let of = name(&difference.call);
        let differs = |steps: &[Step]| run(steps).is_some_and(|other| name(&other.call) == of);
        let shortest = shortened(workload, steps[..=difference.at].to_vec(), &differs);
        let Difference {
            call, ours, redis, ..
        } = run(&shortest).unwrap_or(difference);
        let text = format!(
            "PICCOLO_SEED={seed} PICCOLO_CALLS={calls}, RESP{protocol}, {thresholds:?}\n{}--- Redis, to {}\n{redis}\n\
             --- ours\n{ours}\n",
            script(&shortest),
            show(&call),
        );
        // A long run shows it before its end.
        println!("{text}");
        found.insert(of, text);
    }
}

#[test]
fn random_calls_in_format_1_are_answered_as_redis_7_answers_them() {
    compare_in_process(Redis::start(), Workload::Classic);
}

#[test]
fn random_calls_are_answered_as_redis_8_answers_them() {
    compare_in_process(Redis::start_8(), Workload::Classic);
}

#[test]
fn random_calls_on_five_nodes_with_16_shards_are_answered_as_redis_8_answers_them() {
    compare_on_cluster(Redis::start_8(), Workload::Classic);
}

fn compare_on_cluster(redis: Option<Redis>, workload: Workload) {
    let Some(redis) = redis else { return };
    let Some(cluster) = Cluster::start() else {
        return;
    };
    // Each node takes its turn, and each protocol has rounds of lone calls and rounds of pipelines.
    let subject = |seed: u64, protocol: u8| {
        let turn = (seed % 1000) as usize + usize::from(protocol);
        Subject::Node(
            cluster.addresses[turn % cluster.addresses.len()],
            [1, 20][turn % 2],
        )
    };
    compare_rounds(
        &redis,
        workload,
        subject,
        setting("PICCOLO_CALLS", 2000),
        CLUSTER_ROUND,
    );
}

fn compare_in_process(redis: Option<Redis>, workload: Workload) {
    let Some(redis) = redis else { return };
    compare_rounds(
        &redis,
        workload,
        |_, _| Subject::InProcess,
        setting("PICCOLO_CALLS", 10_000),
        ROUND,
    );
}

fn compare_rounds(
    redis: &Redis,
    workload: Workload,
    subject: impl Fn(u64, u8) -> Subject,
    calls: u64,
    round: usize,
) {
    let (mut found, mut compared) = (Differences::new(), 0);
    for (first, seed) in (0..calls).step_by(round).zip(setting("PICCOLO_SEED", 1)..) {
        for protocol in [2, 3] {
            let calls = round.min((calls - first) as usize);
            compared += compare(
                redis,
                workload,
                subject(seed, protocol),
                protocol,
                seed,
                calls,
                &mut found,
            );
        }
    }
    println!("{compared} calls were answered alike");
    let found: Vec<String> = found.into_values().collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}
