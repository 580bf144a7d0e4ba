//! The golden scripts, in this process. The crate `golden` runs them against a real Redis.

use std::path::Path;

use base::{Format, ShardId, Timestamp};
use golden::{Action, parse};

use crate::in_process::InProcess;

/// Where the time of a script starts: 2025-06-15T15:06:40Z.
const START: Timestamp = Timestamp::from_millis(1_750_000_000_000);

fn run(script: &str, format: Format) -> String {
    let mut session = InProcess::new(START);
    session.keyspace.set_format(format);
    let mut failures = String::new();
    for step in parse(script).unwrap() {
        match step.action {
            Action::Wait(time) => {
                let millis = session.now.millis() + time.as_millis() as u64;
                session.now = Timestamp::from_millis(millis);
            }
            Action::Protocol(version) => session.protocol = version,
            Action::Call(call) => {
                if let Some(actual) = call.mismatch(&session.call(&call.args)) {
                    let line = step.line;
                    let expected = &call.expected;
                    failures.push_str(&format!(
                        "line {line}\n--- expected\n{expected}\n--- actual\n{actual}\n\n"
                    ));
                }
            }
        }
    }
    failures
}

#[test]
fn scripts_give_what_they_expect() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut failures = String::new();
    let mut scripts = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let failed = run(&std::fs::read_to_string(&path).unwrap(), Format::LATEST);
        if !failed.is_empty() {
            failures.push_str(&format!("{}\n{failed}", path.display()));
        }
        scripts += 1;
    }
    assert!(scripts > 0, "there are scripts to run");
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn format_1_keeps_its_step_counts_and_numbers() {
    let failures = run(include_str!("format1.txt"), Format::V1);
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn a_script_that_leaves_its_shard_fails_in_format_1() {
    let caught = |format, call: &str| {
        let mut session = InProcess::new(START);
        session.keyspace.set_format(format);
        session.keyspace.slots.set_initial(ShardId(0), 1024);
        session
            .call(&["EVAL", &format!("return redis.pcall({call})"), "0"])
            .to_string()
    };
    assert_eq!(
        caught(Format::V1, "'dbsize'"),
        "(error) ERR a script cannot look at all keys where there are several shards"
    );
    assert_eq!(
        caught(Format::V1, "'get', 'a'"),
        "(error) ERR Script attempted to access a non local key in a cluster node: it is in another shard than \
         the keys that the call names; give keys that belong together one {tag}, or found the cluster with \
         cluster.shards = 1"
    );
    // In format 2 the script cannot catch anything: it halts, and the coordinator runs it across shards.
    let halt = golden::Value::Simple("halted: Foreign".into()).to_string();
    assert_eq!(
        [
            caught(Format::V2, "'dbsize'"),
            caught(Format::V2, "'get', 'a'")
        ],
        [halt.as_str(); 2]
    );
}
