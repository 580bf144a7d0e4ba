//! Tests of scripts with Pub/Sub, MONITOR and ACL rules.

use super::data::DataNode;

/// Takes the messages that are queued for a client.
fn waiting(connection: &super::TestClient) -> String {
    let mut out = Vec::new();
    connection.client.take_pushes(&mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn messages_of_a_script_reach_subscribers() {
    let node = DataNode::new();
    let (mut one, mut two) = (node.node.connect(), node.node.connect());
    node.run(&mut one, "SUBSCRIBE a");
    node.run(&mut one, "SSUBSCRIBE b");
    let publish = r#"EVAL "redis.call('publish', 'a', 'x') redis.call('spublish', 'b', 'y') return redis.call('publish', 'c', 'z')" 0"#;
    assert_eq!(node.run(&mut two, publish), ":0\r\n");
    assert_eq!(
        waiting(&one),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n\
         *3\r\n$8\r\nsmessage\r\n$1\r\nb\r\n$1\r\ny\r\n"
    );
    let refused = node.run(
        &mut two,
        r#"EVAL_RO "return redis.pcall('publish', 'a', 'x')['err']" 0"#,
    );
    assert!(refused.contains("not allowed from read-only scripts"));
    let flood =
        r#"EVAL "for i = 1, 40 do redis.call('publish', 'a', string.rep('x', 1048576)) end" 0"#;
    assert!(
        node.run(&mut two, flood)
            .starts_with("-ERR a script can publish at most 32 MiB")
    );
}

#[test]
fn a_monitor_sees_what_scripts_call() {
    let node = DataNode::new();
    let (mut seer, mut connection) = (node.node.connect(), node.node.connect());
    let script = r#"EVAL "redis.call('set', KEYS[1], ARGV[1]) return redis.call('ping')" 1 a b"#;
    node.run(&mut seer, "MONITOR");
    node.run(&mut connection, script);
    let seen = waiting(&seer);
    let calls: Vec<&str> = seen
        .lines()
        .map(|line| line.split_once(" [").unwrap().1)
        .collect();
    assert!(calls[0].contains("\"EVAL\""), "{seen}");
    assert_eq!(calls[1..], [r#"0 lua] "set" "a" "b""#, r#"0 lua] "ping""#]);
    node.run(&mut seer, "RESET");
    node.run(&mut connection, script);
    assert_eq!(waiting(&seer), "");
}

#[test]
fn a_queued_script_is_held_to_the_rules_at_its_end() {
    let node = DataNode::new();
    let (mut admin, mut connection) = (node.node.connect(), node.node.connect());
    node.run(&mut admin, "ACL SETUSER bob on nopass +@all ~*");
    node.run(
        &mut connection,
        "AUTH bob x\nMULTI\nEVAL \"return redis.call('set', 'a', '1')\" 0",
    );
    node.run(&mut admin, "ACL SETUSER bob resetkeys ~b");
    let ran = node.run(&mut connection, "EXEC");
    assert!(
        ran.contains("can't access at least one of the keys"),
        "{ran}"
    );
}
