//! Tests of SLOWLOG, LATENCY, MONITOR and MEMORY.

use super::data::DataNode;
use super::{Node, check, run};

/// The words of a reply, without RESP's length headers.
fn words(reply: &str) -> String {
    let lines = reply.split("\r\n");
    let words = lines.filter(|line| !line.starts_with(['*', '$', '%']) && !line.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

/// The arguments of all slow calls, oldest first.
fn slow_calls(node: &Node) -> Vec<String> {
    let calls = node.server.shared().slowlog.newest(100).into_iter().rev();
    calls
        .map(|call| String::from_utf8(Vec::from_iter(call.args()).join(&b' ')).unwrap())
        .collect()
}

#[test]
fn slow_calls_are_kept_whichever_way_they_went() {
    let node = DataNode::of_shards(1);
    let mut connection = node.node.connect();
    node.run(&mut connection, "CONFIG SET slowlog-log-slower-than 0");
    node.run(
        &mut connection,
        "PING\nGET a\nSET a 1\nGET a\nFOO\nGET\nCLIENT GETNAME\nAUTH me secret\nMEMORY USAGE a",
    );
    let expected = [
        "CONFIG SET slowlog-log-slower-than 0",
        "PING",
        "GET a",
        "SET a 1",
        "GET a",
        "CLIENT GETNAME",
        "AUTH (redacted) (redacted)",
        "MEMORY USAGE a",
    ];
    let mut calls = slow_calls(&node.node);
    calls.sort();
    let mut sorted = expected;
    sorted.sort_unstable();
    assert_eq!(calls, sorted);
    node.run(
        &mut connection,
        "SLOWLOG RESET\nCONFIG SET slowlog-log-slower-than -1\nPING",
    );
    assert_eq!(
        slow_calls(&node.node),
        ["SLOWLOG RESET"],
        "what turns it off is judged by what it said"
    );
}

#[test]
fn a_slow_transaction_is_kept_as_a_whole() {
    let node = DataNode::of_shards(1);
    let mut connection = node.node.connect();
    node.run(
        &mut connection,
        "CONFIG SET slowlog-log-slower-than 0\nSLOWLOG RESET",
    );
    node.run(&mut connection, "MULTI\nSET a 1");
    node.run(&mut connection, "EXEC");
    assert_eq!(
        slow_calls(&node.node).last().map(String::as_str),
        Some("EXEC")
    );
}

#[test]
fn the_slow_log_is_reported_and_limited() {
    let node = DataNode::of_shards(1);
    let mut connection = node.node.connect();
    node.run(
        &mut connection,
        "CLIENT SETNAME me\nCONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3",
    );
    node.run(&mut connection, "PING 1\nPING 2\nPING 3\nPING 4");
    let newest = words(&node.run(&mut connection, "SLOWLOG GET 1"));
    assert!(newest.ends_with("PING 4 127.0.0.1:50000 me"), "{newest}");
    for (line, reply) in [
        ("SLOWLOG LEN", ":3\r\n"),
        ("SLOWLOG GET 0", "*0\r\n"),
        (
            "SLOWLOG GET -2",
            "-ERR count should be greater than or equal to -1\r\n",
        ),
        (
            "SLOWLOG GET x",
            "-ERR count should be greater than or equal to -1\r\n",
        ),
    ] {
        assert_eq!(node.run(&mut connection, line), reply, "{line}");
    }
}

#[test]
fn a_slow_call_is_a_latency_event() {
    let node = DataNode::of_shards(1);
    let mut connection = node.node.connect();
    assert!(
        node.run(&mut connection, "LATENCY DOCTOR")
            .contains("Latency monitoring is off")
    );
    node.run(
        &mut connection,
        "CONFIG SET latency-monitor-threshold 5\nDEBUG SLEEP 0.01",
    );
    let latest = node.run(&mut connection, "LATENCY LATEST");
    assert!(
        latest.starts_with("*1\r\n*4\r\n$7\r\ncommand\r\n:"),
        "{latest}"
    );
    let history = node.run(&mut connection, "LATENCY HISTORY command");
    assert!(history.starts_with("*1\r\n*2\r\n:"), "{history}");
    assert!(
        node.run(&mut connection, "LATENCY GRAPH command")
            .contains("\n#\n")
    );
    assert!(
        node.run(&mut connection, "LATENCY DOCTOR")
            .contains("command: 1 times")
    );
    for (line, reply) in [
        ("LATENCY HISTORY foo", "*0\r\n"),
        (
            "LATENCY GRAPH foo",
            "-ERR No samples available for event 'foo'\r\n",
        ),
        ("LATENCY RESET foo", ":0\r\n"),
        ("LATENCY RESET", ":1\r\n"),
        ("LATENCY LATEST", "*0\r\n"),
        (
            "DEBUG SLEEP -1",
            "-ERR the time to sleep must be between 0 and 3600 seconds\r\n",
        ),
    ] {
        assert_eq!(node.run(&mut connection, line), reply, "{line}");
    }
}

#[test]
fn histograms_are_of_the_commands_that_are_named() {
    let node = Node::new(None);
    let mut connection = node.connect();
    connection.run("CONFIG RESETSTAT\nPING\nPING\nCLIENT ID\nCLIENT GETNAME");
    let mut names = |line: &str| -> Vec<String> {
        let reply = connection.run(line);
        let words = reply
            .split("\r\n")
            .filter(|word| word.starts_with(|first: char| first.is_ascii_lowercase()));
        let names = words.filter(|word| !["calls", "histogram_usec"].contains(word));
        names.map(Into::into).collect()
    };
    assert_eq!(names("LATENCY HISTOGRAM ping foo"), ["ping"]);
    assert_eq!(
        names("LATENCY HISTOGRAM client"),
        ["client|getname", "client|id"]
    );
    assert_eq!(names("LATENCY HISTOGRAM CLIENT|ID"), ["client|id"]);
    assert_eq!(names("LATENCY HISTOGRAM foo"), [""; 0]);
    assert!(names("LATENCY HISTOGRAM").len() >= 5);
    assert!(
        connection
            .run("LATENCY HISTOGRAM ping")
            .starts_with("*2\r\n$4\r\nping\r\n*4\r\n$5\r\ncalls\r\n:2\r\n")
    );
}

#[test]
fn a_monitor_sees_the_calls_of_all_clients_but_no_secret() {
    let node = DataNode::of_shards(1);
    let (mut seer, mut connection) = (node.node.connect(), node.node.connect());
    assert_eq!(node.run(&mut seer, "MONITOR"), "+OK\r\n");
    let mut seen = |lines: &str| -> Vec<String> {
        node.run(&mut connection, lines);
        let mut bytes = Vec::new();
        seer.client.take_pushes(&mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        let calls = text.lines().map(|line| line.split_once("] ").unwrap().1);
        calls.map(Into::into).collect()
    };
    assert_eq!(
        seen("SET a \"x y\"\nget a\nMULTI\nINCR a\nEXEC\nFOO\nGET\nAUTH secret\nCONFIG GET save"),
        [
            r#""SET" "a" "x y""#,
            r#""get" "a""#,
            r#""MULTI""#,
            r#""INCR" "a""#,
            r#""EXEC""#,
            r#""AUTH" "(redacted)""#,
        ]
    );
    node.run(&mut seer, "RESET");
    assert!(!node.node.server.shared().monitors.any());
}

#[test]
fn memory_is_reported_for_keys_and_the_node() {
    let node = DataNode::of_shards(4);
    let mut connection = node.node.connect();
    node.run(&mut connection, "SET a 1");
    let usage = node.run(&mut connection, "MEMORY USAGE a");
    let bytes: usize = usage.trim().trim_start_matches(':').parse().unwrap();
    assert!((2..100).contains(&bytes), "{usage}");
    let queued = node.run(
        &mut connection,
        "MULTI\nMEMORY USAGE a\nMEMORY USAGE {a}b\nEXEC",
    );
    assert!(
        queued.ends_with(&format!("+QUEUED\r\n*2\r\n{usage}$-1\r\n")),
        "{queued}"
    );
    assert_eq!(node.run(&mut connection, "MEMORY USAGE b"), "$-1\r\n");
    assert_eq!(
        node.run(&mut connection, "MEMORY USAGE a SAMPLES"),
        "-ERR syntax error\r\n"
    );
    assert!(words(&node.run(&mut connection, "MEMORY STATS")).contains("keys.count :1 "));
    check(&[(
        "MEMORY USAGE",
        "-ERR wrong number of arguments for 'memory|usage' command\r\n",
    )]);
    assert!(run("MEMORY DOCTOR").contains("No memory problems"));
}
