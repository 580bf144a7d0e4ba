//! Lists and streams that are mostly on disk.

use base::Db;
use command_spec::estimate::{cold, cost, reach};
use engine::by_name;
use keyspace::tier::Fetch;

use super::{Pair, converge};
use crate::in_process::InProcess;
use crate::rollback::process;

/// A list `l` and a stream `x` of that many numbers, each with a filler.
fn backlog(count: usize, filler_bytes: usize) -> Pair {
    let mut pair = Pair::new(|| {
        let (mut process, filler) = (InProcess::new(process().now), "f".repeat(filler_bytes));
        for number in (1..=count).map(|it| it.to_string()) {
            process.call(&["rpush", "l", &number, "mark", &filler]);
            process.call(&["xadd", "x", &number, "f", &filler]);
        }
        process.call(&["xgroup", "create", "x", "g", "0"]);
        process
    });
    pair.cold.keyspace.relieve().unwrap();
    pair
}

#[test]
fn queue_commands_run_in_a_turn_with_few_reads() {
    let mut pair = backlog(2000, 1000);
    let calls = "1 rpush l a, 1 lpop l, 1 brpop n l 0, 2 lmove l l left right, 2 ltrim l 1000 -1000, 3 lrem l -1 mark, 1 lindex l 999,
        2 xadd x maxlen 1900 * f v, 0 xtrim x maxlen ~ 1500, 1 xtrim x minid 1000, 2 xreadgroup group g c count 3 streams x >,
        0 xack x g 1000, 1 xclaim x g d 0 1001, 2 xautoclaim x g c 0 0, 1 xdel x 1500, 0 xinfo groups x, 0 xlen x";
    for (most, call) in calls.split(',').filter_map(|it| it.trim().split_once(' ')) {
        let (reply, reads) = pair.say(call);
        assert!(!reply.to_string().contains("error"), "{call}: {reply}");
        assert!(
            reads.is_some_and(|it| it <= most.parse().unwrap()),
            "{call}: {reads:?}"
        );
    }
    assert_eq!(pair.say("lrem l 1 absent").1, None);
    pair.compare(50_000);
}

#[test]
fn scans_keep_nothing() {
    let mut pair = backlog(8000, 1500);
    pair.cold.keyspace.tier.may_block = true;
    let before = pair.cold.keyspace.memory_used();
    assert!(before < pair.hot.keyspace.memory_used() / 15, "{before}");
    // The handlers run alone here, so that only they can spill.
    let calls = "lpos l absent, linsert l before 8000 a, lrem l 1 7999, dump l, dump x, xtrim x maxlen 10 delref, lrem l 0 mark";
    for call in calls.split(',') {
        let args: Vec<_> = call.split_whitespace().map(str::as_bytes).collect();
        let (db, stamp, state) = (Db::default(), pair.cold.now, &mut pair.cold.keyspace);
        let meter = engine::Meter::default();
        let context = engine::WriteContext::new(db, stamp, 0, &meter);
        let reply = match by_name(args[0]).unwrap().handler {
            engine::Handler::Read(run) => run(state, &args, context.for_read()),
            engine::Handler::Write(run) => run(state, &args, context),
            engine::Handler::Flush(_) => unreachable!(),
        };
        assert!(reply == pair.hot.reply(&args), "{call}");
        let allowed = if call.ends_with("mark") {
            5 << 20
        } else {
            100_000
        };
        assert!(
            state.memory_used() < before + allowed,
            "{call}: {}",
            state.memory_used()
        );
    }
    pair.compare(1 << 20);
}

#[test]
fn oversized_replies_are_refused_without_a_read() {
    let mut pair = backlog(70, 1 << 20);
    pair.cold.call(&["setrange", "s", "1048576", "x"]);
    pair.cold.keyspace.relieve().unwrap();
    pair.cold.keyspace.set_budget(keyspace::Budget {
        hard_bytes: 0,
        tier: Some(keyspace::TierBudget::UNLIMITED),
        ..keyspace::Budget::UNLIMITED
    });
    let mget = format!("mget{}", " s".repeat(70));
    let calls = "lrange l 0 -1, lpop l 999, sort_ro l alpha, dump l, dump x, xrange x - +, xrevrange x + -, xread streams x 0,
        xinfo stream x full count 0";
    for call in calls.split(',').chain([&*mget]) {
        let reply = pair.cold.call(&call.split_whitespace().collect::<Vec<_>>());
        assert_eq!(pair.store.reads(), 0, "{call}");
        assert!(reply.to_string().starts_with("(error) OOM"), "{call}");
    }
    let (state, args) = (
        &pair.cold.keyspace,
        ["lrem", "l", "1", "mark"].map(str::as_bytes),
    );
    let (lrem, db) = (by_name(b"lrem").unwrap(), Db::default());
    assert!(cost::of(lrem, &args, state, db) > reach::SHORT_BYTES);
    assert!(cold::warm(lrem, &args, state, db) && cost::of(lrem, &args, state, db) < 100_000);
}

#[test]
fn a_consumer_waits_only_for_its_first_part() {
    for call in [
        "lpop l",
        "rpop l 3",
        "xreadgroup group g c count 1 streams x >",
    ] {
        let (mut pair, mut held, mut waits) = (backlog(1000, 1000), Vec::new(), 0);
        let args: Vec<_> = call.split(' ').map(str::as_bytes).collect();
        let (command, db) = (by_name(args[0]).unwrap(), Db::default());
        for _ in 0..900 {
            waits += converge(&pair.store, || {
                cold::warm(command, &args, &pair.cold.keyspace, db)
            })
            .1;
            assert_eq!(pair.cold.call(&args), pair.hot.call(&args));
            let ahead = std::mem::take(&mut pair.cold.keyspace.tier.ahead);
            held.extend(ahead.iter().cloned().inspect(Fetch::run));
        }
        assert_eq!((waits, pair.store.reads()), (1, 1 + held.len()), "{call}");
    }
}
