//! The round trips between nodes that a pipeline takes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{ShardId, SlotMap};
use engine::cross::runs_script;
use engine::{Flags, Reply};
use sim::network::Machine;
use sim::op::Words;
use sim::plan::Plan;
use sim::table::{self, Request};
use sim::workload::Work;
use sim::world::round_trips::Cluster;

const INCREMENT: &str =
    "local~sum=0~for~_,key~in~ipairs(KEYS)~do~sum=sum+redis.call('incr',key)~end~return~sum";
const TRANSFER: &str = "local~a,b=redis.call('get',KEYS[1]),redis.call('get',KEYS[2])~\
    redis.call('set',KEYS[1],a-1)~return~redis.call('set',KEYS[2],b+1)";

/// Calls end with `;`, `~` is a space within an argument, and `#` is the number of the repetition.
fn repeated(count: usize, calls: &str) -> Vec<Words> {
    let all = String::from_iter((0..count).map(|at| calls.replace('#', &at.to_string())));
    let words = |call: &str| {
        call.split(' ')
            .map(|it| it.replace('~', " ").into())
            .collect()
    };
    all.split_terminator(';').map(words).collect()
}

/// The most round trips from any of these machines, once they know how fast the shards answer.
fn most(cluster: &mut Cluster, machines: &[Machine], commands: &[Words]) -> u32 {
    let counts = machines.iter().map(|machine| {
        let [_, (count, replies)] =
            [(); 2].map(|()| cluster.send(*machine, commands).expect("it is answered"));
        assert_eq!(
            (replies.len(), replies.iter().find(|it| it.is_error())),
            (commands.len(), None)
        );
        count
    });
    counts.max().expect("there are machines")
}

#[test]
fn a_read_takes_one_round_trip_through_any_of_three_nodes() {
    for shards in [1, 4] {
        let cluster = &mut Cluster::new(3, shards).unwrap();
        let machines = [0, 1, 2].map(Machine);
        most(cluster, &machines, &repeated(8, "set k# v;"));
        for (count, calls) in [
            (1, "get k0;"),
            (1, "get k1;"),
            (50, "get k#;"),
            (1, "mget k0 k1 k2 k3;"),
            (1, "eval_ro return~redis.call('get',KEYS[1]) 1 k0;"),
            (1, "multi;get k0;strlen k0;exec;"),
        ] {
            let counts = machines.map(|it| most(cluster, &[it], &repeated(count, calls)));
            assert_eq!(counts, [1; 3], "{count} of {calls} on {shards} shards");
        }
    }
}

/// The steps of a script across shards take no round of their own, so the end of the transaction must confirm their leader.
#[test]
fn a_deposed_leader_answers_no_script_from_its_old_state() {
    let keys = Vec::from_iter((0..8).map(|at| format!("k{at}")));
    let is_of_shard_0 = |key: &&String| SlotMap::even(2).owner_of_key(key.as_bytes()) == ShardId(0);
    let (own, all) = (keys.iter().find(is_of_shard_0).unwrap(), keys.join(" "));
    for call in ["eval_ro", "eval"] {
        let cluster = &mut Cluster::new(3, 2).unwrap();
        let [old, other] = [true, false].map(|lead| cluster.machines(lead)[0]);
        let script = format!("{call} return~redis.call('get',KEYS[1]) 9 {own} {all};");
        let ask = |cluster: &mut Cluster, machine, calls: &str| {
            let (_, mut replies) = cluster.send(machine, &repeated(1, calls)).unwrap();
            replies.remove(0)
        };
        ask(cluster, old, &format!("set {own} old;"));
        assert_eq!(ask(cluster, old, &script), Reply::Bulk(b"old".into()));
        cluster.freeze(old, Duration::from_secs(8));
        assert!((0..3).any(|_| ask(cluster, other, &format!("set {own} new;")) == Reply::Ok));
        let reply = ask(cluster, old, &script);
        assert!(reply.is_error(), "{call}: {reply:?}");
    }
}

#[test]
fn a_deposed_leader_sends_no_reply_that_it_has_read_early() {
    let cluster = &mut Cluster::new(3, 1).unwrap();
    let [old, other] = [true, false].map(|lead| cluster.machines(lead)[0]);
    let ask = |cluster: &mut Cluster, machine, calls: &str| {
        cluster.send(machine, &repeated(1, calls)).unwrap().1
    };
    ask(cluster, old, "set k old;");
    cluster.freeze(old, Duration::from_secs(8));
    assert!((0..3).any(|_| ask(cluster, other, "set k new;") == [Reply::Ok]));
    let replies = ask(cluster, old, "get k;strlen k;");
    assert!(replies.iter().all(Reply::is_error), "{replies:?}");
}

#[test]
fn messages_share_the_commit_of_their_pipeline() {
    let cluster = &mut Cluster::new(3, 1).unwrap();
    for calls in [
        "set k# v;publish c #;",
        "rpush l x;blpop l 0;publish c #;",
        "multi;set k# v;publish c #;exec;",
    ] {
        let counts =
            [true, false].map(|lead| most(cluster, &cluster.machines(lead), &repeated(50, calls)));
        assert_eq!(counts, [1, 2], "{calls}");
    }
}

#[test]
fn pipelines_across_shards_take_few_round_trips() {
    let cluster = &mut Cluster::new(6, 4).unwrap();
    let keys = String::from_iter((0..40).map(|at| format!(" n{at}")));
    let counts = [
        repeated(50, "set k# v;publish c #;"),
        repeated(50, "multi;set k# v;publish c #;exec;"),
        repeated(1, &format!("eval {INCREMENT} 40{keys};")),
        repeated(50, &format!("eval {INCREMENT} 2 a# b#;")),
        repeated(50, &format!("eval {TRANSFER} 2 a# b#;")),
        repeated(20, "script load return~#;"),
    ]
    .map(|commands| most(cluster, &[0, 1, 2, 3, 4, 5].map(Machine), &commands));
    assert_eq!(counts, [6, 6, 8, 9, 9, 2]);
}

#[test]
fn other_commands_between_scripts_take_no_round_trips_of_their_own() {
    let cluster = &mut Cluster::new(6, 4).unwrap();
    let counts = [
        "hset h# f v;publish c #;hgetall h#;",
        "multi;zadd z# 1 m;sadd s #;publish c #;exec;get g#;",
    ]
    .map(|others| {
        let unit = format!("{others}{others}eval {INCREMENT} 2 a# b#;");
        [20, 120].map(|count| most(cluster, &[Machine(0)], &repeated(count, &unit)))
    });
    assert_eq!(counts, [[12; 2]; 2]);
}

#[test]
fn unknown_scripts_take_no_round_trips_of_their_own() {
    let cluster = &mut Cluster::new(6, 4).unwrap();
    for (keys, write) in [
        ("1 a#", ""),
        ("1 a#", "set a# v;"),
        ("2 a# b#", "set a# v;"),
    ] {
        let unit = format!("evalsha {} {keys};{write}", "f".repeat(40));
        let [_, short, long] = [20, 20, 40].map(|count| {
            let commands = repeated(count, &unit);
            let (trips, replies) = cluster.send(Machine(0), &commands).expect("it is answered");
            let errors = replies.iter().map(Reply::is_error);
            assert!(errors.eq(commands.iter().map(|it| it[0] == b"evalsha")));
            trips
        });
        assert!(long <= short, "{unit}: {short}, {long}");
    }
}

/// Calls that find what they need, and scripts that stay with their own keys. `#` is the number of the repetition.
const OWN_KEYS: [&str; 21] = [
    "rpush l# x;blpop l# 0;",
    "rpush l# x;brpop l# 0;",
    "rpush l# x;blmpop 0 1 l# left;",
    "rpush l# x;blmove l# l# left right 0;",
    "rpush l# x;brpoplpush l# l# 0;",
    "zadd z# 1 x;bzpopmin z# 0;",
    "zadd z# 1 x;bzpopmax z# 0;",
    "zadd z# 1 x;bzmpop 0 1 z# min;",
    "xadd s# * f v;xread count 1 block 0 streams s# 0;",
    "xgroup create g# g $ mkstream;xadd g# * f v;xreadgroup group g c block 0 streams g# >;",
    "watch w#;",
    "watch v#;watch u#;multi;incr v#;exec;",
    "set j# 1;eval $run 1 j# 2 incr j#;",
    "set {c#}a 1;copy {c#}a {c#}b;",
    "eval $run 1 k# 2 incr k#;",
    "evalsha $digest 1 k# 2 incr k#;",
    "fcall run 1 k# 2 incr k#;",
    "eval_ro $run 1 k# 2 get k#;",
    "evalsha_ro $digest 1 k# 2 get k#;",
    "fcall_ro read 1 k# 2 get k#;",
    "scan 0 count 1#;",
];

/// One call of each other data command.
fn calls() -> BTreeMap<&'static str, Words> {
    let work = (1..=60).flat_map(|seed| table::generate(&Plan::of(seed), base::Format::LATEST));
    let requests = work.flat_map(|planned| match planned.work {
        Work::Table(session) => session.requests,
        _ => Vec::new(),
    });
    let named = requests
        .flat_map(|it| Request::commands(&it))
        .filter_map(|words| {
            let spec = &engine::by_name(&words[0])?.spec;
            let is_listed = spec.flags.contains(Flags::BLOCKING) || runs_script(spec);
            (!is_listed).then_some((spec.name, words))
        });
    named.collect()
}

/// The commands of which a pipeline takes more round trips when it is longer: repeated, and alternating with a write.
fn growing(nodes: u8, shards: u32, lead: bool) -> [String; 2] {
    let mut cluster = Cluster::new(nodes, shards).expect("it forms");
    let (machine, calls) = (cluster.machines(lead)[0], calls());
    assert!(calls.len() > 170, "{}", calls.len());
    let mut send = |commands: &[Words]| cluster.send(machine, commands).expect("it is answered");
    ["", "set k v;"].map(|write| {
        let mut names = BTreeSet::new();
        send(&repeated(1, "flushall;"));
        let (_, loaded) = send(&table::loads().map(|it| table::words(&it)));
        assert!(!loaded.iter().any(Reply::is_error));
        for unit in OWN_KEYS {
            // Blocking commands of one shard. Across shards, each depends on whether the one before has found something.
            let tag = if unit.contains(" 0") && !unit.starts_with("scan") {
                "{k}"
            } else {
                ""
            };
            let [short, long] = [16, 32].map(|count| {
                let call = |at| format!("{unit}{write}").replace('#', &format!("{tag}{count}{at}"));
                let all = String::from_iter((0..count).map(call));
                let (trips, replies) =
                    send(&Vec::from_iter(all.split_terminator(';').map(table::words)));
                assert_eq!(replies.iter().find(|it| it.is_error()), None, "{unit}");
                trips
            });
            let name = unit
                .split_terminator(';')
                .next_back()
                .and_then(|it| it.split(' ').next());
            names.extend(name.filter(|_| long >= short + 4));
        }
        for (name, call) in &calls {
            let unit = [vec![call.clone()], repeated(1, write)].concat();
            let [short, long] = [8, 16].map(|count| send(&vec![unit.clone(); count].concat()).0);
            names.extend((long >= short + 4).then_some(*name));
        }
        Vec::from_iter(names).join(" ")
    })
}

#[test]
fn no_command_takes_round_trips_of_its_own_on_a_leader() {
    assert_eq!(growing(3, 1, true), ["", ""]);
}

#[test]
fn no_command_takes_round_trips_of_its_own_on_a_follower() {
    assert_eq!(growing(3, 1, false), ["", ""]);
}

/// They are administrative, or read all shards and so depend on the write before them.
#[test]
fn only_commands_on_all_shards_take_round_trips_of_their_own_with_shards() {
    assert_eq!(
        growing(6, 4, false),
        [
            "flushall flushdb function keys swapdb",
            "dbsize flushall flushdb function keys randomkey scan script swapdb"
        ]
    );
}

#[test]
fn a_write_without_effect_takes_no_commit() {
    let cluster = &mut Cluster::new(3, 1).unwrap();
    most(
        cluster,
        &cluster.machines(true),
        &repeated(1, "set lock a;"),
    );
    for calls in ["lpop q;", "set lock b nx px 100;", "zpopmin z;spop s 2;"] {
        let counts =
            [true, false].map(|lead| most(cluster, &cluster.machines(lead), &repeated(1, calls)));
        assert_eq!(counts, [1, 1], "{calls}");
    }
}

#[test]
fn workers_that_pop_from_several_shards_let_pushes_through() {
    for (workers, pause) in [(10, 10), (50, 30), (50, 4)] {
        let call = |text: &str| repeated(1, text).remove(0);
        let producers = (0..4).map(|at| {
            let pause = pause + u32::from(at) * pause / 8;
            (Machine(at), call(&format!("rpush q{at} x;")), pause)
        });
        let workers = (0..workers).map(|at| (Machine(at % 5), call("blpop q0 q1 q2 q3 0;"), 0));
        let clients = Vec::from_iter(producers.chain(workers));
        let counts = Cluster::new(5, 4).unwrap().repeat(&clients, 1000).unwrap();
        let (pushes, workers) = (counts[..4].concat(), &counts[4..]);
        let mean = pushes.iter().sum::<u32>() as usize / pushes.len();
        let pops = workers.concat().len() - workers.len();
        assert!(mean <= 20 && 2 * pops > pushes.len(), "{mean}, {pops}");
    }
}

/// The longer pipeline takes several batches, and each of them wakes workers whose pops then lock the queues.
#[test]
fn ten_times_the_jobs_take_about_ten_times_the_log_entries() {
    let queues = ["b", "c", "d"];
    let shards = queues.map(|key| SlotMap::even(8).owner_of_key(key.as_bytes()));
    assert_eq!(BTreeSet::from(shards).len(), queues.len());
    let call = |text: &str| repeated(1, text).remove(0);
    let workers = Vec::from_iter((0..200).map(|at| (Machine(at % 4), call("brpop b c d 0;"))));
    let [few, many] = [1000, 10_000].map(|jobs| {
        let push = |job: usize| call(&format!("lpush {} {job};", queues[job % 3]));
        let mut cluster = Cluster::with_round_trip(4, 8, Duration::from_millis(1)).unwrap();
        let pushes = Vec::from_iter((0..jobs).map(push));
        cluster.run_jobs(&pushes, &workers).unwrap()
    });
    assert!(many <= 12 * few, "{few} and {many} entries");
}
