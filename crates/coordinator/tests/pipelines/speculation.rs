//! Data flow between shards costs requests and bytes in proportion to its size, and has the results that it has on one shard.

use engine::watch::Question;

use super::*;

/// The traffic sent to the shards.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    requests: usize,
    bytes: usize,
}

/// Counts the traffic from now on. `before` sees each request with its number and the name of its command.
fn meter(
    cluster: &mut Cluster,
    before: impl Fn(&Cluster, usize, &str) + 'static,
) -> Rc<Cell<Traffic>> {
    let traffic = Rc::new(Cell::new(Traffic::default()));
    let counter = Rc::clone(&traffic);
    cluster.fault = Box::new(move |cluster, _, name, commands| {
        let Traffic { requests, bytes } = counter.get();
        counter.set(Traffic {
            requests: requests + 1,
            bytes: bytes + commands.size_bytes(),
        });
        before(cluster, requests, name);
        None
    });
    traffic
}

/// Runs `calls` after `setup`, and compares their replies and those to `check` with a run in which all keys have one tag.
fn compared(
    [setup, calls, check]: [&str; 3],
    before: impl Fn(&Cluster, usize, &str) + 'static,
) -> Traffic {
    let (mut cluster, whole) = (Cluster::new(), Cluster::new());
    let on_one = |calls: &str| whole.send(&calls.replace("{a}", "{b}a"));
    on_one(setup);
    cluster.send(setup);
    let traffic = meter(&mut cluster, before);
    let (replies, traffic) = (cluster.send(calls), traffic.get());
    cluster.fault = Box::new(|_, _, _, _| None);
    let end = &calls[calls.len().saturating_sub(200)..];
    assert_eq!(replies, on_one(calls), "{end}");
    assert_eq!(cluster.send(check), on_one(check), "{end}");
    for shard in cluster.shards.borrow().iter() {
        assert_eq!(shard.speculations.size_bytes(), 0);
    }
    traffic
}

fn count(cluster: &Cluster, name: &str) -> usize {
    let requests = cluster.requests.borrow();
    requests.iter().filter(|it| **it == name).count()
}

fn eval(script: &str) -> String {
    format!("eval {} 0;", script.replace(' ', "~"))
}

/// A key of each shard in turn.
fn key(number: usize) -> String {
    format!("{}{number}", ["{a}", "{b}"][number % 2])
}

/// The same in Lua.
const KEY: &str = "local function key(n) return (n%2==0 and '{a}' or '{b}')..n end";

fn each(count: usize, calls: impl Fn(usize) -> String) -> String {
    (0..count).map(calls).collect()
}

/// Checks that ten times the size costs at most 15 times as much, and returns the traffic of the larger run.
fn linear(size: usize, case: impl Fn(usize) -> [String; 3]) -> Traffic {
    let [small, large] = [size / 10, size].map(|size| {
        let case = case(size);
        compared([&case[0], &case[1], &case[2]], |_, _, _| {})
    });
    assert!(
        large.requests <= 15 * small.requests && large.bytes <= 15 * small.bytes,
        "{small:?} {large:?}"
    );
    large
}

/// Follows and changes a chain of keys, and pops from a large list meanwhile.
fn chase(size: usize) -> [String; 3] {
    let element = "x".repeat(40_000 / size);
    let setup = each(size, |at| {
        format!("set {} {};rpush {{b}}list {at}{element};", key(at), at + 1)
    });
    let script = format!(
        "{KEY} local at,sum=0,0 while at do local ok,after=pcall(function() return redis.call('getset',key(at),sum) end) \
         sum=sum+#(redis.call('lpop','{{b}}list') or '')+redis.call('incr','{{a}}count') at=tonumber(after) end return sum"
    );
    let check = each(size, |at| format!("get {};", key(at))) + "llen {b}list;get {a}count";
    [setup, eval(&script), check]
}

#[test]
fn a_script_that_follows_pointers_is_linear_and_has_no_limit_of_changes() {
    assert!(linear(5000, chase).requests > 4096);
}

#[test]
fn a_shard_that_loses_its_state_gets_everything_again() {
    let case = chase(200);
    compared([&case[0], &case[1], &case[2]], |cluster, number, _| {
        if number % 23 == 0 {
            let shards = cluster.shards.borrow();
            shards[number % 2].speculations.expire(Timestamp::ZERO);
        }
    });
}

#[test]
fn a_step_that_runs_twice_counts_once() {
    let (mut cluster, [setup, calls, _]) = (Cluster::new(), chase(100));
    let whole = Cluster::new();
    cluster.send(&setup);
    whole.send(&setup);
    cluster.fault = Box::new(|cluster, shard, name, commands| {
        if name == "step" && cluster.rng.borrow_mut().per_mille(100) {
            cluster.run(shard, commands);
        }
        None
    });
    assert_eq!(cluster.send(&calls), whole.send(&calls));
}

#[test]
fn scripts_with_predictable_calls_take_few_requests() {
    let drain = |size| {
        let parent = |at| if at % 50 == 7 { "parent" } else { "other" };
        let setup = each(size, |at| {
            format!("hset {} {} {at};rpush {{b}}list {at};", key(at), parent(at))
        });
        let script = format!(
            "{KEY} local n=0 for _,at in ipairs(redis.call('lrange','{{b}}list',0,-1)) do \
             local parent=redis.call('hget',key(at),'parent') if parent then redis.call('rpush','{{a}}orphans',parent) end \
             n=n+redis.call('del',key(at),key(at+1)..':logs') end return n"
        );
        [setup, eval(&script), "dbsize;lrange {a}orphans 0 -1".into()]
    };
    let fetch = |size| {
        let script = "local ids={} while true do local id=redis.call('lpop','{b}queue') if not id then break end \
                      ids[#ids+1]=id redis.call('sadd','{a}acks',id) end return ids";
        let setup = each(size, |at| format!("rpush {{b}}queue {at};"));
        [setup, eval(script), "scard {a}acks;exists {b}queue".into()]
    };
    for traffic in [linear(5000, drain), linear(5000, fetch)] {
        assert!(traffic.requests < 100, "{traffic:?}");
    }
}

#[test]
fn a_wrong_guess_has_no_effect() {
    // On a guess, the script would delete a key, fail, exceed its memory, or never end.
    for wrong in [
        "redis.call('del','{b}1')",
        "error('x')",
        "string.rep('x',2e9)",
        "while true do end",
    ] {
        let setup = each(100, |at| format!("set {} {at};", key(at)));
        let script =
            format!("{KEY} for at=0,99 do if redis.call('incr',key(at))<=at then {wrong} end end");
        let check = each(100, |at| format!("get {};", key(at)));
        compared([&setup, &eval(&script), &check], |_, _, _| {});
    }
}

#[test]
fn a_long_script_that_exceeds_its_memory_is_rolled_back_alone() {
    let count =
        format!("{KEY} local n=0 for at=0,40 do n=n+redis.call('incrby',key(n%7+at),at) end");
    let (kept, greedy) = (
        eval(&format!("{count} return n")),
        eval(&format!("{count} string.rep('x',2e9)")),
    );
    let check = each(50, |at| format!("get {};", key(at)));
    compared(
        ["", &format!("multi;{kept}{greedy}{kept}exec"), &check],
        |_, _, _| {},
    );
}

#[test]
fn a_transaction_with_data_flow_takes_few_requests() {
    let traffic = linear(2000, |size| {
        let test = |at| {
            format!(
                "copy {{b}}seen {0};pfadd {0} {1};unlink {0};",
                key(at),
                at % 5
            )
        };
        [
            "pfadd {b}seen 1 2 3".into(),
            format!("multi;{}exec", each(size, test)),
            "dbsize".into(),
        ]
    });
    assert!(traffic.requests < 100, "{traffic:?}");
}

#[test]
fn pipelined_commands_with_data_flow_commit_together() {
    let setup = each(300, |at| {
        format!(
            "set {} {at};sadd {}s {at} x;rpush {{b}}list {at};",
            key(at),
            key(at)
        )
    });
    let check =
        each(301, |at| format!("get {0}n;scard {0}n;", key(at))) + "dbsize;lrange {a}list 0 -1";
    for call in [
        "rename FROM TOn;",
        "copy FROM TOn;copy FROM FROMc;",
        "sunionstore TOn FROMs TOs;srem FROMs x;",
        "multi;lmove {b}list {a}list left right;incr FROM;exec;",
        "sort FROMs by {a}* get {b}* alpha store TOn;",
    ] {
        let calls = each(300, |at| {
            call.replace("FROM", &key(at)).replace("TO", &key(at + 1))
        });
        let commits = Rc::new(Cell::new(0));
        let seen = Rc::clone(&commits);
        compared([&setup, &calls, &check], move |_, _, name| {
            seen.update(|it| it + usize::from(name == "prepare"));
        });
        assert_eq!(commits.get(), 2, "{call}");
    }
}

#[test]
fn a_stretch_with_data_flow_removes_what_it_has_returned() {
    let cluster = Cluster::new();
    cluster.send(&format!(
        "sadd {{b}}set{}",
        each(200, |at| format!(" {at}"))
    ));
    let replies =
        cluster.send(&"copy {b}set {a}copy replace;spop {a}copy;spop {b}set;".repeat(100));
    assert_eq!(cluster.transactions.get(), 1);
    let popped = Vec::from_iter(replies.chunks(3).map(|it| it[2].clone())).join(" ");
    let left = cluster.send(&format!("smismember {{b}}set {popped};scard {{b}}set"));
    assert_eq!(left, [["0"; 100].join(" "), "100".into()]);
}

#[test]
fn pipelined_scripts_run_in_bulk() {
    let incr = |at| {
        format!(
            "eval return~redis.call('incr',KEYS[1]) 1 {};",
            key(at % 101)
        )
    };
    let check = each(101, |at| format!("get {};", key(at)));
    let in_multi = |at| {
        format!(
            "multi;{}append {} 0;exec;del {};",
            incr(at),
            key(at % 101),
            key(at % 103)
        )
    };
    for calls in [
        each(1000, incr),
        each(300, in_multi),
        format!("multi;{}exec", each(1000, incr)),
    ] {
        let traffic = compared(["", &calls, &check], |_, _, _| {});
        assert!(traffic.requests < 40, "{traffic:?}");
    }
    let leaves = "eval return~redis.call('incrby','{a}0',redis.call('get',KEYS[1])) 1 {b}1;";
    let calls = [each(400, incr), leaves.into(), each(400, incr)].concat();
    for calls in [format!("multi;{calls}exec"), calls] {
        let traffic = compared(["", &calls, &check], |_, _, _| {});
        assert!(traffic.requests < 200, "{traffic:?}");
    }
}

#[test]
fn scripts_in_bulk_draw_different_random_numbers() {
    let cluster = Cluster::new();
    let members = each(100, |at| format!(" {at}"));
    cluster.send(&format!(
        "sadd {}{members};sadd {}{members}",
        key(0),
        key(1)
    ));
    for (draw, least) in [
        ("math.random(1e9)", 50),
        ("redis.call('srandmember',KEYS[1])", 20),
    ] {
        let mut replies = cluster.send(&each(50, |at| {
            format!("eval return~{draw} 1 {};", key(at % 2))
        }));
        replies.sort();
        replies.dedup();
        assert!(replies.len() >= least, "{draw}: {replies:?}");
    }
}

#[test]
fn each_speculated_read_picks_anew() {
    let cluster = Cluster::new();
    let members = each(100, |at| format!(" {at}"));
    cluster.send(&format!(
        "sadd {{a}}set{members};sadd {{b}}set{members};set {{a}}x 1"
    ));
    let renames = "rename {a}x {b}x;rename {b}x {a}x;".repeat(10);
    for set in ["{a}set", "{b}set"] {
        let picks = format!("srandmember {set};").repeat(50);
        let script = format!(
            "local all={{}} redis.call('exists','{{a}}x','{{b}}x') \
             for n=1,50 do all[n]=redis.call('srandmember','{set}') end return all"
        );
        let in_multi = format!("multi;{renames}{picks}exec");
        for calls in [format!("{renames}{picks}"), in_multi, eval(&script)] {
            let replies = cluster.send(&calls).join(" ");
            let picked = std::collections::BTreeSet::from_iter(replies.rsplit(' ').take(50));
            assert!(picked.len() > 20, "{calls}: {picked:?}");
        }
    }
}

#[test]
fn a_script_draws_random_keys_of_all_shards() {
    let cluster = Cluster::new();
    cluster.send("set {a}x first;set {b}x second");
    let script = "local all={} for n=1,50 do all[n]=redis.call('get',redis.call('randomkey')) end return all";
    for values in cluster.send(&eval(script).repeat(3)) {
        let values = std::collections::BTreeSet::from_iter(values.split(' '));
        assert_eq!(values, ["first", "second"].into());
    }
}

#[test]
fn a_long_script_finishes_although_its_keys_change_in_every_attempt() {
    let mut cluster = Cluster::new();
    let script = format!(
        "{KEY} local hot=redis.call('incr','{{b}}'..math.random(1e9)) redis.call('get','{{a}}hot'..redis.call('get','{{a}}turn')) \
         for at=1,1500 do redis.call('set',key(at),1) end return hot"
    );
    // Another client writes the key that the attempt has read, unless it is locked, and points to the next one.
    let (turn, has_stepped) = (Cell::new(0), Cell::new(false));
    cluster.send("set {a}turn 0");
    meter(&mut cluster, move |cluster, _, name| {
        let write = |key: String, value: usize| {
            let (set, value) = (engine::by_name(b"set").unwrap(), value.to_string());
            let args = [b"set", key.as_bytes(), value.as_bytes()];
            cluster.run(
                ShardId(1),
                &Commands::at_once(set, base::Db::default(), &args),
            );
        };
        if name == "lock" && cluster.shards.borrow()[1].locks.is_empty() {
            turn.set(turn.get() + 1);
            write("{a}turn".into(), turn.get());
        }
        if has_stepped.replace(name == "step") && name != "step" {
            write(format!("{{a}}hot{}", turn.get()), 1);
        }
    });
    assert_eq!(cluster.send(&eval(&script)), ["1"]);
}

/// The replies to SCRIPT KILL at some requests of a script that never ends, each after a delay in ms and perhaps with `FORCE`.
fn kills(script: &str, at: &'static [(usize, u64, bool)]) -> Vec<String> {
    kills_with(script, at, false)
}

fn kills_with(script: &str, at: &'static [(usize, u64, bool)], objects: bool) -> Vec<String> {
    let (mut cluster, answers) = (Cluster::new(), Rc::new(RefCell::new(Vec::new())));
    let (seen, steps) = (Rc::clone(&answers), Cell::new(0));
    cluster.fault = Box::new(move |cluster, _, name, _| {
        steps.update(|it| it + usize::from(name == "step"));
        assert!(steps.get() < at[at.len() - 1].0 + 20, "the script goes on");
        let (_, after_ms, force) = *at.iter().find(|it| name == "step" && it.0 == steps.get())?;
        for shard in cluster.shards.borrow_mut().iter_mut() {
            shard.set_stamp(Timestamp::from_millis(NOW.millis() + after_ms));
        }
        cluster.objects_to_kill.set(objects && !force);
        let of_function = false;
        let kill = coordinator::scripts::ask(cluster, Question::Kill { of_function, force });
        seen.borrow_mut()
            .push(brief(&support::finish(cluster, kill).unwrap()));
        None
    });
    assert_eq!(cluster.send(&eval(script)), ["ERR"]);
    assert!(cluster.last_error.take().contains("killed"));
    cluster.fault = Box::new(|_, _, _, _| None);
    assert_eq!(cluster.send("dbsize"), ["0"]);
    answers.take()
}

#[test]
fn a_script_that_goes_from_shard_to_shard_can_be_killed() {
    let writes = "local n=0 while true do n=redis.call('incrby','{b}n',redis.call('incrby','{a}n',n%7+1)%7+1) end";
    let at = &[(100, 4000, true), (101, 5000, false), (102, 5000, true)];
    assert_eq!(kills(writes, at), ["NOTBUSY", "UNKILLABLE", "Ok"]);
    let reads = "while true do redis.call('echo',redis.call('exists','{a}n','{b}n')) end";
    assert_eq!(kills(reads, &[(12, 5000, false)]), ["Ok"]);
    let at = &[(12, 5000, false), (14, 5000, true)];
    assert_eq!(kills_with(reads, at, true), ["UNKILLABLE", "Ok"]);
}

#[test]
fn a_script_has_written_if_only_one_shard_knows_it() {
    // Its twelfth step writes, and the other shard has last seen it before that.
    for (first, second) in [("{a}", "{b}"), ("{b}", "{a}")] {
        let script = format!(
            "for n=1,1e9 do redis.call('get','{{b}}n') redis.call('get','{{a}}n') \
             if n==6 then redis.call('set','{first}',1) redis.call('set','{second}',1) end end"
        );
        let at: &[_] = match first {
            "{a}" => &[(13, 5000, false), (14, 5000, true)],
            _ => &[(14, 5000, false), (15, 5000, true)],
        };
        assert_eq!(kills(&script, at), ["UNKILLABLE", "Ok"]);
    }
}

#[test]
fn a_long_script_renews_its_locks() {
    let (mut cluster, [setup, calls, _]) = (Cluster::new(), chase(100));
    cluster.send(&setup);
    let (renewed_at, has_conflicted) = (Cell::new(None), Cell::new(false));
    meter(&mut cluster, move |cluster, _, name| match name {
        "prepare" if !has_conflicted.replace(true) => {
            let incr = engine::by_name(b"incr").unwrap();
            let incr = Commands::at_once(incr, base::Db::default(), &[b"incr", b"{a}count"]);
            cluster.run(ShardId(1), &incr);
        }
        "lock" | "renew" => renewed_at.set(Some(cluster.monotonic())),
        "step" => {
            cluster
                .monotonic
                .update(|it| it + Duration::from_millis(50));
            let held = renewed_at
                .get()
                .map(|at| cluster.monotonic().saturating_sub(at));
            assert!(held < Some(Duration::from_secs(1)), "{held:?}");
        }
        _ => {}
    });
    assert_ne!(cluster.send(&calls), ["ERR"]);
    assert_eq!(count(&cluster, "lock"), 2);
    assert!((10..count(&cluster, "step") / 5).contains(&count(&cluster, "renew")));
}

#[test]
fn only_a_long_script_keeps_its_locks_for_a_late_vote_and_only_if_that_shard_has_a_leader() {
    for (size, is_led, waits) in [(100, true, false), (500, true, true), (500, false, false)] {
        let (mut cluster, [setup, calls, _]) = (Cluster::new(), chase(size));
        cluster.send(&setup);
        // When the transaction first asked for votes, and when it released its locks.
        let times = Rc::new(RefCell::new(Vec::new()));
        let seen = Rc::clone(&times);
        meter(&mut cluster, move |cluster, _, name| {
            let mut times = seen.borrow_mut();
            match (name, times.len()) {
                ("step", 0) => cluster.monotonic.update(|it| it + Duration::from_millis(5)),
                ("prepare", 0) | ("release", 1) => {
                    cluster.silence.set(times.is_empty().then_some(is_led));
                    times.push(cluster.monotonic());
                }
                _ => {}
            }
        });
        cluster.send(&calls);
        let (ran, locked) = (times.borrow()[0], times.borrow()[1] - times.borrow()[0]);
        let expected = if waits {
            ran
        } else {
            Duration::from_millis(100)
        };
        assert!(ran > Duration::from_millis(500) || !waits);
        assert!(
            (expected..expected + Duration::from_millis(60)).contains(&locked),
            "{size}: {locked:?}"
        );
    }
}

#[test]
fn a_large_source_stays_on_its_shard() {
    let fill = |head: &str, count, element: &dyn Fn(usize) -> String| {
        format!("{head}{};", each(count, element))
    };
    let setup = [
        fill("sadd {a}set", 5000, &|at| format!(" m{at}")),
        fill("zadd {a}sorted", 5000, &|at| format!(" {at}.1 m{at}")),
        fill("zadd {a}more", 6000, &|at| format!(" 1e16 m{}", at + 2)),
        fill("geoadd {a}places", 5000, &|at| format!(" {} 1 m{at}", at as f64 / 100.0)),
        fill("rpush {a}list", 5000, &|at| format!(" {}", 9000 - at)),
        "sadd {b}few m1 m3 m4999 none;zadd {b}ranked 0.7 m1 -1e16 m3 inf m4 3 none;set {b}text x;set {b}out x ex 99".into(),
    ]
    .concat();
    let check = "type {b}out;ttl {b}out;sort_ro {b}out alpha;zmscore {b}out m1 m3 m4;exists {a}set";
    for call in [
        "sintercard 2 {a}set {b}few",
        "sinterstore {b}out {a}set {b}few",
        "sinterstore {b}out {a}set {b}absent",
        "sinterstore {b}out {a}sorted {b}few",
        "sinterstore {b}out {a}set {b}text",
        "sinterstore {a}set {a}set {b}absent",
        "sdiffstore {b}out {b}few {a}set",
        "zinterstore {b}out 4 {a}more {a}sorted {a}set {b}ranked weights 1 3 0.1 1",
        "zinter 2 {a}sorted {b}few aggregate max",
        "zintercard 2 {a}sorted {b}ranked limit 2",
        "zintercard 2 {a}sorted {b}ranked limit 9",
        "zdiffstore {b}out 3 {b}ranked {a}more {b}few",
        "zrangestore {b}out {a}sorted 0 9",
        "zrangestore {b}out {a}sorted 9 0",
        "zrangestore {b}out {a}sorted x 0",
        "zrangestore {b}out {a}set 0 9",
        "geosearchstore {b}out {a}places frommember m3 byradius 3 km storedist",
        "georadius {a}places 0 1 5 km store {b}out",
        "sort {a}list limit 0 10 store {b}out",
        "multi;zadd {a}sorted -1 new;zrangestore {b}out {a}sorted 0 2;exec",
    ] {
        let sent = compared([&setup, call, check], |_, _, _| {});
        assert!(sent.bytes < 4000, "{call}: {sent:?}");
    }
    // The replies of the steps are not larger either.
    let mut cluster = Cluster::new();
    cluster.send(&setup);
    cluster.fault = Box::new(|cluster, shard, name, commands| {
        assert!(name != "step" || cluster.run(shard, commands)[0].size_bytes() < 2000);
        None
    });
    let replies = cluster.send("sintercard 2 {b}few {a}set;zrangestore {b}out {a}sorted 0 9");
    assert_eq!(replies, ["3", "10"]);
}

/// Compares the call with one shard, and returns the size of the replies to its steps.
fn copied_bytes(setup: &str, call: &str, check: &str) -> usize {
    compared([setup, call, check], |_, _, _| {});
    let (mut cluster, bytes) = (Cluster::new(), Rc::new(Cell::new(0)));
    let sum = Rc::clone(&bytes);
    cluster.send(setup);
    cluster.fault = Box::new(move |cluster, shard, name, commands| {
        if name == "step" {
            sum.update(|it| it + cluster.run(shard, commands)[0].size_bytes());
        }
        None
    });
    cluster.send(call);
    bytes.get()
}

#[test]
fn a_count_with_a_limit_copies_only_a_sample() {
    let members =
        |from: usize, score: &str| each(20_000, |at| format!("{score} member{}", from + at));
    let setup = format!(
        "sadd {{a}}set{};sadd {{b}}set{};zadd {{b}}sorted{};sadd {{b}}rare{}",
        members(0, ""),
        members(5000, ""),
        members(5000, " 1"),
        members(19_997, ""),
    );
    for call in [
        "sintercard 2 {a}set {b}set limit 10",
        "sintercard 2 {a}set {b}set limit 0 limit 100",
        "zintercard 3 {b}sorted {a}set {b}set limit 10",
    ] {
        let bytes = copied_bytes(&setup, call, "");
        assert!(bytes < 20_000, "{call}: {bytes}");
    }
    let others = "sintercard 2 {a}set {b}rare limit 4;sintercard 2 {a}set {b}sorted limit 4;\
                  sintercard 2 {a}set {b}set limit 0;sintercard 2 {a}set {b}set what limit 4";
    for call in others.split(';') {
        compared([&setup, call, ""], |_, _, _| {});
    }
}

#[test]
fn sort_copies_only_what_its_patterns_need() {
    let long = "x".repeat(2000);
    let setup = each(100, |at| {
        format!(
            "rpush {{a}}ids {at};hset {{b}}h{at} rank {} text {long};set {{b}}s{at} {at}{long};",
            at * 37 % 100
        )
    }) + "del {b}h7;set {b}h8 8;del {b}s9;sadd {b}s9 x;sadd {a}set 3 1 2;set {b}out 5;sadd {a}names out s1";
    for call in [
        "sort {a}ids by {b}h*->rank",
        "sort {a}ids by {b}h*->rank desc limit 2 3 get # get {b}s* get {b}h*->text",
        "sort {a}ids by nosort by {b}h*->rank desc limit 90 4 get {b}s* store {b}out",
        "sort {a}ids by {b}h* alpha limit 0 0 get {b}s*",
        "sort {a}ids by {b}h*->rank get {b}h* get {b}h*->none",
        "sort {a}set by nosort limit 1 1 get {b}s*",
        "sort {a}set by {b}h*->text limit 0 1 get {b}s*",
        "sort {a}names alpha limit 0 1 get {b}* store {b}out",
    ] {
        let bytes = copied_bytes(&setup, call, "sort {b}out by nosort");
        assert!(bytes < 40_000, "{call}: {bytes}");
    }
}

/// A call of the script on two keys of different shards.
fn spanning(script: &str, at: usize) -> String {
    format!(
        "eval {} 2 {} {};",
        script.replace(' ', "~"),
        key(at),
        key(at + 1)
    )
}

const SWAP: &str = "local a,b=redis.call('get',KEYS[1]),redis.call('get',KEYS[2]) \
    redis.call('set',KEYS[1],b+1) redis.call('set',KEYS[2],a+2) return a";

#[test]
fn pipelined_scripts_that_span_shards_commit_together() {
    let setup = each(301, |at| format!("set {} {at};", key(at)));
    let check = each(301, |at| format!("get {};", key(at)));
    let digest = Cluster::new().send(&format!("script load {}", SWAP.replace(' ', "~")));
    let by_digest = |at| spanning(&digest[0], 3 * at).replace("eval", "evalsha");
    let among = |script| {
        [
            each(20, |at| spanning(SWAP, 3 * at)),
            spanning(script, 0),
            each(20, |at| spanning(SWAP, 3 * at)),
        ]
        .concat()
    };
    for (calls, most) in [
        (each(100, |at| spanning(SWAP, 3 * at)), 20),
        (spanning(SWAP, 1) + &each(100, by_digest), 30),
        (
            each(50, |at| {
                format!(
                    "multi;{}incr {};exec;publish c m;",
                    spanning(SWAP, 3 * at),
                    key(3 * at)
                )
            }),
            20,
        ),
        // Each needs the result of the one before.
        (each(100, |at| spanning(SWAP, at)), 300),
        (each(100, |_| spanning(SWAP, 0)), 300),
        (
            among("redis.call('incr',KEYS[1]) redis.call('incr',KEYS[2]) error('x')"),
            30,
        ),
        (
            among("redis.call('incr',KEYS[1]) redis.call('incr',KEYS[2]) string.rep('x',2e9)"),
            200,
        ),
        (
            among("return redis.call('incrby',KEYS[2],redis.call('dbsize'))"),
            200,
        ),
    ] {
        let traffic = compared(
            [&setup, &calls, &(check.clone() + &by_digest(1))],
            |_, _, _| {},
        );
        assert!(traffic.requests < most, "{traffic:?} {most}");
    }
}

#[test]
fn a_stretch_that_is_refused_once_goes_on_as_a_stretch() {
    let (mut cluster, has_refused) = (Cluster::new(), Cell::new(false));
    cluster.fault =
        Box::new(move |_, _, _, _| (!has_refused.replace(true)).then_some(Refusal::Busy));
    let replies = cluster.send(&each(2000, |at| format!("json.set {} $ 1;", key(at))));
    assert_eq!(replies, ["Ok"; 2000]);
    let requests = cluster.requests.borrow().len();
    assert!(requests < 100, "{requests}");
}

#[test]
fn such_scripts_keep_their_own_random_numbers_from_step_to_step() {
    let cluster = Cluster::new();
    let script =
        "local n=math.random(1e9) redis.call('set',KEYS[1],n) redis.call('set',KEYS[2],n) return n";
    let mut replies = cluster.send(&each(50, |at| spanning(script, 2 * at)));
    assert_eq!(cluster.transactions.get(), 1);
    for side in 0..2 {
        assert_eq!(
            cluster.send(&each(50, |at| format!("get {};", key(2 * at + side)))),
            replies
        );
    }
    replies.sort();
    replies.dedup();
    assert_eq!(replies.len(), 50);
}

#[test]
fn pipelined_scripts_are_loaded_together() {
    let (cluster, load) = (Cluster::new(), |at| format!("script load return~{at};"));
    let digests = cluster.send(&(each(20, load) + "script load return~(;"));
    assert_eq!((cluster.requests.take().len(), &*digests[20]), (2, "ERR"));
    let calls = each(20, |at| format!("script exists {} 00;", digests[at]));
    assert_eq!(cluster.send(&calls), ["1 0"; 20]);
    let calls = each(20, |at| format!("evalsha {} 1 {};", digests[at], key(at)));
    assert_eq!(cluster.send(&calls).concat(), each(20, |at| at.to_string()));
}
