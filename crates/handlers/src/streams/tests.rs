//! Stream behaviour that depends on the time, and so cannot be compared literally with a real Redis.

use base::{Db, Timestamp};
use command_spec::apply::apply;
use command_spec::{Command, Meter, Reply, WriteContext};
use keyspace::ShardState;

use super::blocking;
use super::replay::replayed;
use crate::tests::by_name;

/// Runs a call at that moment, in ms.
fn run(keyspace: &mut ShardState, now: u64, call: &str) -> String {
    run_as(keyspace, now, call, |command| command)
}

fn run_as(
    keyspace: &mut ShardState,
    now: u64,
    call: &str,
    variant: fn(&'static Command) -> &'static Command,
) -> String {
    let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    let stamp = Timestamp::from_millis(now);
    keyspace.set_stamp(stamp);
    let meter = Meter::default();
    let context = WriteContext::new(Db::default(), stamp, 0, &meter);
    let command = by_name(args[0]).expect("the command is known");
    show(&apply(keyspace, variant(command), &args, context).reply)
}

fn show(reply: &Reply<'_>) -> String {
    let all = |replies: Vec<String>| format!("[{}]", replies.join(" "));
    match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(replies) => all(replies.iter().map(show).collect()),
        Reply::Map(pairs) | Reply::ByKey(pairs) => {
            let pairs = pairs.iter();
            all(pairs
                .map(|(key, value)| format!("{}:{}", show(key), show(value)))
                .collect())
        }
        other => format!("{other:?}"),
    }
}

/// A stream of three entries, of which `ada` got one at 1000 and `bob` one at 3000.
fn delivered() -> ShardState {
    let mut keyspace = ShardState::new(1);
    for call in ["xadd s 1 n 1", "xadd s 2 n 2", "xadd s 3 n 3"] {
        run(&mut keyspace, 500, call);
    }
    run(&mut keyspace, 600, "xgroup create s g 0");
    run(&mut keyspace, 700, "xgroup createconsumer s g eve");
    for (at, consumer) in [(1000, "ada"), (3000, "bob")] {
        let call = format!("xreadgroup group g {consumer} count 1 streams s >");
        run(&mut keyspace, at, &call);
    }
    keyspace
}

#[test]
fn ids_of_the_clock_are_those_of_the_stamp() {
    let mut keyspace = ShardState::new(1);
    let mut add = |now| run(&mut keyspace, now, "xadd s * n 1");
    assert_eq!(add(7_000), "7000-0");
    assert_eq!(add(7_000), "7000-1");
    assert_eq!(add(7_005), "7005-0");
}

#[test]
fn what_is_pending_grows_old() {
    let mut keyspace = delivered();
    let mut run = |call: &str| run(&mut keyspace, 4_000, call);
    assert_eq!(
        run("xpending s g - + 10"),
        "[[1-0 ada 3000 1] [2-0 bob 1000 1]]"
    );
    assert_eq!(run("xpending s g idle 2000 - + 10"), "[[1-0 ada 3000 1]]");
    assert_eq!(run("xpending s g - + 10 bob"), "[[2-0 bob 1000 1]]");
    assert_eq!(run("xclaim s g eve 2000 1 2 justid"), "[1-0]");
    assert_eq!(run("xautoclaim s g eve 1000 0"), "[0-0 [[2-0 [n 2]]] []]");
    assert_eq!(run("xpending s g - + 10"), "[[1-0 eve 0 1] [2-0 eve 0 2]]");
    run("xclaim s g ada 0 2 idle 500 retrycount 9");
    run("xclaim s g ada 0 1 time 100");
    assert_eq!(
        run("xpending s g - + 10"),
        "[[1-0 ada 3900 2] [2-0 ada 500 9]]"
    );
}

#[test]
fn consumers_report_when_they_were_last_seen() {
    let mut keyspace = delivered();
    assert_eq!(
        run(&mut keyspace, 4_000, "xinfo consumers s g"),
        "[[name:ada pending:1 idle:3000 inactive:3000] \
         [name:bob pending:1 idle:1000 inactive:1000] \
         [name:eve pending:0 idle:3300 inactive:-1]]"
    );
    // The pending entries are delivered again, without any new ones.
    run(&mut keyspace, 5_000, "xreadgroup group g ada streams s 0");
    let full = run(&mut keyspace, 6_000, "xinfo stream s full");
    assert!(
        full.ends_with(
            "pel-count:2 nacked-count:0 pending:[[1-0 ada 5000 2] [2-0 bob 3000 1]] \
             consumers:[[name:ada seen-time:5000 active-time:1000 pel-count:1 pending:[[1-0 5000 2]]] \
             [name:bob seen-time:3000 active-time:3000 pel-count:1 pending:[[2-0 3000 1]]] \
             [name:eve seen-time:700 active-time:-1 pel-count:0 pending:[]]]]]]"
        ),
        "{full}"
    );
}

#[test]
fn who_waits_is_run_only_when_it_finds_something() {
    for deleted in ["", "1", "2", "3", "2 3", "1 2 3"] {
        for seen in 0..=4 {
            let mut keyspace = delivered();
            if !deleted.is_empty() {
                run(&mut keyspace, 4_000, &format!("xdel s {deleted}"));
            }
            run(&mut keyspace, 4_000, &format!("xgroup setid s g {seen}"));
            for call in [
                format!("xread block 0 streams s {seen}"),
                "xreadgroup group g ada block 0 streams s >".to_owned(),
            ] {
                let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
                let has_reply = blocking::has_reply(&keyspace, Db::default(), &args, b"s");
                let found = run(&mut keyspace, 4_000, &call);
                assert_eq!(
                    has_reply,
                    found != "NullArray",
                    "{call} without {deleted}: {found}"
                );
            }
        }
    }
}

#[test]
fn idempotent_ids_expire_by_the_stamp() {
    let mut keyspace = ShardState::new(1);
    let setting = ("stream-idmp-duration", Some(&b"2"[..]));
    keyspace.change_settings(&[setting]).unwrap();
    let mut run = |now, call: &str| run(&mut keyspace, now, call);
    assert_eq!(run(1_000, "xadd s idmp p a * n 1"), "1000-0");
    assert_eq!(run(2_000, "xadd s idmp q a * n 1"), "2000-0");
    assert_eq!(run(2_999, "xadd s idmp p a * n 1"), "1000-0");
    let info = run(3_000, "xinfo stream s");
    let expected = "idmp-duration:2 idmp-maxsize:100 pids-tracked:1 iids-tracked:1 iids-added:2 iids-duplicates:1";
    assert!(info.contains(expected), "{info}");
    assert_eq!(run(3_000, "xadd s idmp p a * n 1"), "3000-0");
    assert_eq!(run(4_999, "xadd s idmp p a * n 1"), "3000-0");
    run(5_000, "xadd s * n 1");
    let stream = keyspace.stream(Db::default(), b"s", Timestamp::ZERO);
    let left = stream.unwrap().unwrap().producers(Timestamp::ZERO).count();
    assert_eq!(left, 0, "any XADD frees expired records");
}

#[test]
fn claim_reports_idle_times_and_earlier_deliveries() {
    let mut keyspace = delivered();
    let mut run = |now, call: &str| run(&mut keyspace, now, call);
    let claim = "xreadgroup group g eve claim 2000 streams s >";
    assert_eq!(
        run(4_000, claim),
        "[s:[[1-0 [n 1] 3000 1] [3-0 [n 3] 0 0]]]"
    );
    assert_eq!(run(4_999, claim), "NullArray");
    let consumers = run(4_999, "xinfo consumers s g");
    assert!(consumers.ends_with("[name:eve pending:2 idle:0 inactive:999]]"));
    assert_eq!(run(5_000, claim), "[s:[[2-0 [n 2] 2000 1]]]");
}

#[test]
fn a_primary_decides_what_is_a_duplicate() {
    let mut keyspace = ShardState::new(1);
    let mut replay = |call: &str| run_as(&mut keyspace, 50, call, replayed);
    assert_eq!(replay("xadd s idmp p a 1-0 n 1"), "1-0");
    assert_eq!(replay("xadd s idmp p a 2-0 n 2"), "2-0");
    assert_eq!(replay("xadd s idmp p a * n 3"), "2-0");
    assert_eq!(replay("xadd s idmp p expired * n 4"), "Null");
    assert_eq!(
        replay("xadd s maxlen = 1 limit 1 idmpauto p 5-0 n 5"),
        "5-0"
    );
    assert_eq!(run(&mut keyspace, 50, "xadd s idmpauto p * n 5"), "5-0");
    let info = run(&mut keyspace, 50, "xinfo stream s full");
    let expected = "iids-tracked:2 iids-added:3 iids-duplicates:3 entries:[[5-0 [n 5]]]";
    assert!(info.contains(expected), "{info}");
}
