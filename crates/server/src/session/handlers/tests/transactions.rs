//! MULTI, EXEC and WATCH as clients see them.

use std::path::Path;
use std::time::Duration;

use golden::{Action, Value, parse};

use super::data::DataNode;

/// The golden scripts of this crate; a real Redis answers the same.
#[test]
fn scripts_give_what_they_expect() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut failures = String::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let script = std::fs::read_to_string(&path).unwrap();
        let node = DataNode::new();
        let mut connection = node.node.connect();
        for step in parse(&script).unwrap() {
            match step.action {
                Action::Wait(time) => assert_eq!(time, Duration::ZERO, "these scripts do not wait"),
                Action::Protocol(version) => {
                    node.call(&mut connection, &["HELLO", &version.to_string()]);
                }
                Action::Call(call) => {
                    if let Some(actual) = call.mismatch(&node.call(&mut connection, &call.args)) {
                        failures.push_str(&format!(
                            "{} line {}\n--- expected\n{}\n--- actual\n{actual}\n\n",
                            path.display(),
                            step.line,
                            call.expected
                        ));
                    }
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

fn words(replies: &str) -> String {
    replies.replace("\r\n", " ")
}

#[test]
fn pipelined_transactions_answer_in_order() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let replies = node.run(
        &mut connection,
        "INCR a\nMULTI\nINCR a\nGET a\nEXEC\nGET a\nMULTI\nPING\nINCR a\nSELECT 1\nINCR a\nEXEC\nGET a\n\
         MULTI\nEXEC\nEXEC\nMULTI\nINCR b\nDISCARD\nINCR b",
    );
    assert_eq!(
        words(&replies),
        ":1 +OK +QUEUED +QUEUED *2 :2 $1 2 $1 2 \
         +OK +QUEUED +QUEUED +QUEUED +QUEUED *4 +PONG :3 +OK :1 $1 1 \
         +OK *0 -ERR EXEC without MULTI +OK +QUEUED +OK :1 "
    );
}

#[test]
fn the_reply_mode_covers_queued_commands() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let replies = node.run(
        &mut connection,
        "INCR a\nMULTI\nINCR a\nEXEC\nCLIENT REPLY SKIP\nINCR a\nMULTI\nINCR a\nEXEC",
    );
    assert_eq!(words(&replies), ":1 +OK +QUEUED *1 :2 +OK +QUEUED *1 :4 ");
}

#[test]
fn another_client_is_noticed() {
    let node = DataNode::new();
    let (mut one, mut other) = (node.node.connect(), node.node.connect());
    for (change, runs) in [
        ("SET b 1", true),
        ("SET a 1", false),
        ("DEL a", false),
        ("DEL a", true),
        ("FLUSHALL", true),
        ("SET a 1\nDEL a", false),
        ("SET a 1\nFLUSHALL", false),
        ("SET a 1\nRENAME a b", false),
        ("PING", true),
    ] {
        assert_eq!(node.run(&mut one, "WATCH a"), "+OK\r\n");
        node.run(&mut other, change);
        let replies = node.run(&mut one, "MULTI\nSELECT 1\nEXEC\nCLIENT INFO");
        let expected = if runs { "*1 +OK " } else { "*-1 " };
        assert!(
            words(&replies).starts_with(&format!("+OK +QUEUED {expected}")),
            "{change}: {replies}"
        );
        let db = if runs { "db=1" } else { "db=0" };
        assert!(replies.contains(db), "{change}: {replies}");
        node.run(&mut one, "SELECT 0");
        // Nothing is watched any more.
        let again = node.run(&mut one, "MULTI\nPING\nEXEC");
        assert_eq!(words(&again), "+OK +QUEUED *1 +PONG ");
    }
}

#[test]
fn watched_keys_have_a_limit() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let mut call = vec!["WATCH".to_owned()];
    call.extend((0..65_536).map(|number| format!("k{number}")));
    assert_eq!(
        node.call(&mut connection, &call),
        Value::Simple("OK".into())
    );
    let reply = node.call(&mut connection, &["WATCH", "one more"]);
    assert!(matches!(reply, Value::Error(text) if text.contains("65536")));
}
