//! `piccolo status`, `node` and `shard` against a toy node.

use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use clap::Parser;
use cli::admin::{self, Ended, NodeArgs, ShardArgs, StatusArgs};
use resp::encode;

use crate::toy::toy;

#[derive(Parser)]
enum Command {
    Status(StatusArgs),
    Node(NodeArgs),
    Shard(ShardArgs),
}

fn run(line: &str) -> Result<(Ended, String), String> {
    let command = Command::try_parse_from(format!("piccolo {line}").split(' '))
        .expect("a valid command line");
    let mut out = Vec::new();
    let ended = match command {
        Command::Status(args) => admin::status(&args, &mut out),
        Command::Node(args) => admin::node(&args, &mut out),
        Command::Shard(args) => admin::shard(&args, &mut out),
    };
    match ended {
        Ok(ended) => Ok((ended, String::from_utf8(out).expect("text"))),
        Err(error) => Err(format!("{error:#}")),
    }
}

/// Answers each command with what is next, and the last of them for ever; checks what is asked. Who asks for the status beside
/// that gets one without nodes.
fn node(
    asked: &'static [&'static str],
    answers: &'static [&'static str],
) -> (String, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let address = toy(move |args, out| {
        let args: Vec<_> = args
            .iter()
            .map(|arg| String::from_utf8_lossy(arg))
            .collect();
        if args == ["PICCOLO", "STATUS"] && asked != args {
            encode::bulk(out, br#"{"cluster": {"state": "ok"}}"#);
            return true;
        }
        // Once its id is known, a node is called by that.
        let is_asked = |(word, asked): (&std::borrow::Cow<'_, str>, &&str)| {
            word == asked || (word == "a1" && *asked == "left")
        };
        assert!(
            args.len() == asked.len() && args.iter().zip(asked).all(is_asked),
            "{args:?}"
        );
        let number = counted.fetch_add(1, Ordering::Relaxed);
        match answers[number.min(answers.len() - 1)] {
            error if error.starts_with('-') => encode::error(out, &error[1..]),
            answer => encode::bulk(out, answer.as_bytes()),
        }
        true
    });
    (address.to_string(), count)
}

const STATUS: &str = r#"{
    "cluster": {"id": "00c0ffee", "state": "degraded", "forming": "who is missing", "epoch": 7},
    "nodes": [
        {"id": "a1", "name": "left", "address": "127.0.0.1:19919", "redis": "127.0.0.1:6379", "alive": true, "shards_led": 2,
         "zone": "east", "data_bytes": 3072,
         "disk_free_bytes": 1073741824, "disk_total_bytes": 4294967296, "memory_bytes": 1572864, "version": "0.1.0", "state": "member"},
        {"id": "b2", "name": "right", "address": "127.0.0.1:19920", "alive": false, "round_trip_us": 250, "state": "draining"}
    ],
    "shards": [
        {"shard": 0, "leader": "a1", "leader_name": "left", "term": 3, "commit": 120, "applied": 119, "data_bytes": 2048,
         "voters": [{"node": "a1", "name": "left", "lag": 0, "alive": true}, {"node": "b2", "name": "right", "lag": 20, "alive": false}],
         "learners": [{"node": "c3", "name": null, "lag": 100, "alive": true}]},
        {"shard": 1, "leader": null, "members_from": "plan", "voters": [{"node": "a1", "name": "left"}], "learners": []}
    ],
    "later": {"versions": "may say more"}
}"#;

#[test]
fn a_status_is_shown_as_tables() {
    let (address, _) = node(&["PICCOLO", "STATUS"], &[STATUS]);
    let (ended, text) = run(&format!("status --address {address}")).expect("a status");
    assert_eq!(ended, Ended::NotOk);
    let lines: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split_ascii_whitespace().collect())
        .collect();
    assert_eq!(lines[0].join(" "), "cluster 00c0ffee: degraded");
    assert_eq!(lines[1].join(" "), "who is missing");
    for line in [
        "node id zone state alive rtt leads data used memory resident disk free version peer address client address",
        "left a1 east member yes - 2 3.0 KiB - 1.5 MiB 1.0 GiB (25 %) 0.1.0 127.0.0.1:19919 127.0.0.1:6379",
        "right b2 - draining NO 250 µs - - - - - - 127.0.0.1:19920 -",
        "shard leader term commit applied data voters learners slots",
        "0 left 3 120 119 2.0 KiB left, right (down) c3 (100 behind) -",
        "1 NONE - - - - left (planned) - -",
    ] {
        assert!(
            lines.iter().any(|words| words.join(" ") == line),
            "{line} is not in:\n{text}"
        );
    }
}

/// The rows of the tables for that status, with one space between cells.
fn rows(status: &'static [&'static str]) -> Vec<String> {
    let (address, _) = node(&["PICCOLO", "STATUS"], status);
    let (_, text) = run(&format!("status --address {address}")).expect("a status");
    let row = |line: &str| Vec::from_iter(line.split_ascii_whitespace()).join(" ");
    text.lines().skip(3).map(row).collect()
}

#[test]
fn nodes_are_listed_by_name_and_number() {
    let rows = rows(&[r#"{"cluster": {"state": "ok"}, "nodes": [
        {"id": "a", "name": "db-10.east"}, {"id": "b", "name": "web"},
        {"id": "c", "name": "db-9.west"}, {"id": "d", "name": "db-9.east"}
    ]}"#]);
    let names = Vec::from_iter(rows.iter().filter_map(|row| row.split(' ').next()));
    assert_eq!(names, ["db-9.east", "db-9.west", "db-10.east", "web"]);
}

#[test]
fn a_leader_that_is_down_is_marked() {
    let rows = rows(&[r#"{"cluster": {"state": "degraded"}, "shards": [
        {"shard": 0, "leader": "a1", "leader_name": "left", "members_from": "plan", "learners": [],
         "voters": [{"node": "a1", "name": "left", "alive": false}, {"node": "b2", "name": "right", "alive": true}]}
    ]}"#]);
    assert_eq!(
        rows,
        ["0 left (down) - - - - left (down), right (planned) - -"]
    );
}

#[test]
fn json_is_printed_as_it_came() {
    let (address, _) = node(&["PICCOLO", "STATUS"], &[STATUS]);
    let (_, text) = run(&format!("status --json --address {address}")).expect("a status");
    assert_eq!(text, format!("{STATUS}\n"));
    let (address, _) = node(&["PICCOLO", "STATUS"], &[r#"{"cluster": {"state": "ok"}}"#]);
    let (ended, text) = run(&format!("status --address {address}")).expect("a status");
    assert_eq!(
        (ended, text.as_str()),
        (Ended::Well, "cluster none yet: ok\n")
    );
}

#[test]
fn a_wish_is_told_until_it_is_done() {
    const GOING: &str = r#"{"done": false, "node": "a1", "name": "left", "remaining_replicas": 2, "remaining_leaders": 1}"#;
    const DONE: &str = r#"{"done": true, "node": "a1", "name": "left"}"#;
    let (address, count) = node(
        &["PICCOLO", "NODE", "REMOVE", "left"],
        &[
            "-TRYAGAIN soon",
            GOING,
            "-CLUSTERDOWN no leader",
            GOING,
            DONE,
        ],
    );
    let (ended, text) = run(&format!(
        "node remove left --single-copy --address {address}"
    ))
    .expect("it is done");
    assert_eq!(
        (ended, text.as_str()),
        (Ended::Well, "node left has left the cluster\n")
    );
    assert_eq!(count.load(Ordering::Relaxed), 5);
    let (address, _) = node(&["PICCOLO", "SHARD", "MOVE", "3", "a", "b"], &[DONE]);
    let (_, text) =
        run(&format!("shard move 3 a b --json --address {address}")).expect("it is done");
    assert_eq!(text, format!("{DONE}\n"));
    for (line, asked) in [
        ("node drain a", &["PICCOLO", "NODE", "DRAIN", "a"][..]),
        ("node undrain a", &["PICCOLO", "NODE", "UNDRAIN", "a"]),
        ("shard lead 0 a", &["PICCOLO", "SHARD", "LEAD", "0", "a"]),
    ] {
        let (address, _) = node(asked, &[DONE]);
        run(&format!("{line} --address {address}")).expect("it is done");
    }
}

#[test]
fn a_node_that_leaves_may_be_asked_for_it_and_its_successor_stays() {
    // Another node, which knows the rest.
    let (other, _) = node(
        &["PICCOLO", "NODE", "REMOVE", "a1"],
        &[r#"{"done": true, "node": "a1", "name": "left"}"#],
    );
    let count = AtomicUsize::new(0);
    let leaving = toy(move |args, out| {
        let answer = match (args[1], count.fetch_add(1, Ordering::Relaxed)) {
            (b"STATUS", _) => {
                let nodes = format!(r#"[{{"id": "b2", "name": "right", "redis": "{other}"}}]"#);
                format!(r#"{{"cluster": {{"state": "ok"}}, "nodes": {nodes}}}"#)
            }
            (_, 0) => r#"{"done": false, "node": "a1", "name": "left"}"#.to_owned(),
            // It has left, and is gone.
            _ => return false,
        };
        encode::bulk(out, answer.as_bytes());
        true
    });
    let removed = run(&format!(
        "node remove left --single-copy --address {leaving}"
    ));
    let (ended, text) = removed.expect("it is done");
    assert_eq!(
        (ended, text.as_str()),
        (Ended::Well, "node left has left the cluster\n")
    );
}

#[test]
fn the_last_copies_but_one_are_not_given_up_unasked() {
    let (address, count) = node(&["PICCOLO", "STATUS"], &[STATUS]);
    let refused = run(&format!("node remove b2 --address {address}"));
    let refused = refused.expect_err("one would remain");
    let told = format!("{refused:#}");
    assert!(told.contains("left with one voter"), "{told}");
    assert_eq!(count.load(Ordering::Relaxed), 1);
}

#[test]
fn a_refusal_ends_it_at_once() {
    let (address, count) = node(
        &["PICCOLO", "NODE", "DRAIN", "nobody"],
        &["-ERR no node is called nobody"],
    );
    let error = run(&format!("node drain nobody --address {address}")).expect_err("refused");
    assert!(error.contains("no node is called nobody"), "{error}");
    assert_eq!(count.load(Ordering::Relaxed), 1);
    // The same when it comes later, and when it might have passed but never went well.
    let (address, count) = node(
        &["PICCOLO", "NODE", "DRAIN", "x"],
        &[r#"{"done": false}"#, "-ERR no node is called x"],
    );
    run(&format!("node drain x --address {address}")).expect_err("refused");
    assert_eq!(count.load(Ordering::Relaxed), 2);
    let (address, count) = node(
        &["PICCOLO", "NODE", "DRAIN", "x"],
        &["-CLUSTERDOWN no leader"],
    );
    let error = run(&format!("node drain x --address {address}")).expect_err("refused");
    assert!(error.contains("piccolo status"), "{error}");
    assert_eq!(count.load(Ordering::Relaxed), 4);
}

#[test]
fn who_is_no_node_is_told() {
    let (address, _) = node(
        &["PICCOLO", "STATUS"],
        &["-ERR unknown command 'PICCOLO', with args beginning with: 'STATUS' "],
    );
    let error = run(&format!("status --address {address}")).expect_err("not a Piccolo");
    assert!(
        error.contains("is not a Piccolo node") && error.contains("--address"),
        "{error}"
    );
    let (address, _) = node(
        &["PICCOLO", "STATUS"],
        &["-NOAUTH Authentication required."],
    );
    let error = run(&format!("status --address {address}")).expect_err("a password is needed");
    assert!(error.contains("--password"), "{error}");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    let web = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .expect("sent");
    });
    let error = run(&format!("status --address {address}")).expect_err("not RESP");
    assert!(error.contains("does not speak RESP"), "{error}");
    web.join().expect("it answered");
    let error = run(&format!("status --address {address}")).expect_err("gone");
    assert!(error.contains("nothing is listening there"), "{error}");
}
