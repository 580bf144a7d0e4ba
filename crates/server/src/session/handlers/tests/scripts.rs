//! What scripts do beside the data.

use super::data::DataNode;

/// What waits for a client, which is taken.
fn waiting(talk: &super::Talk) -> String {
    let mut out = Vec::new();
    talk.client.take_pushes(&mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn messages_of_a_script_reach_those_who_listen() {
    let node = DataNode::new();
    let (mut one, mut two) = (node.node.connect(), node.node.connect());
    node.say(&mut one, "SUBSCRIBE a");
    node.say(&mut one, "SSUBSCRIBE b");
    let publish = r#"EVAL "redis.call('publish', 'a', 'x') redis.call('spublish', 'b', 'y') return redis.call('publish', 'c', 'z')" 0"#;
    assert_eq!(node.say(&mut two, publish), ":0\r\n");
    assert_eq!(
        waiting(&one),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n\
         *3\r\n$8\r\nsmessage\r\n$1\r\nb\r\n$1\r\ny\r\n"
    );
    let refused = node.say(
        &mut two,
        r#"EVAL_RO "return redis.pcall('publish', 'a', 'x')['err']" 0"#,
    );
    assert!(refused.contains("not allowed from read-only scripts"));
    let flood =
        r#"EVAL "for i = 1, 40 do redis.call('publish', 'a', string.rep('x', 1048576)) end" 0"#;
    assert!(
        node.say(&mut two, flood)
            .starts_with("-ERR a script can publish at most 32 MiB")
    );
}

#[test]
fn a_monitor_sees_what_scripts_call() {
    let node = DataNode::new();
    let (mut seer, mut talk) = (node.node.connect(), node.node.connect());
    let script = r#"EVAL "redis.call('set', KEYS[1], ARGV[1]) return redis.call('ping')" 1 a b"#;
    node.say(&mut seer, "MONITOR");
    node.say(&mut talk, script);
    let seen = waiting(&seer);
    let calls: Vec<&str> = seen
        .lines()
        .map(|line| line.split_once(" [").unwrap().1)
        .collect();
    assert!(calls[0].contains("\"EVAL\""), "{seen}");
    assert_eq!(calls[1..], [r#"0 lua] "set" "a" "b""#, r#"0 lua] "ping""#]);
    node.say(&mut seer, "RESET");
    node.say(&mut talk, script);
    assert_eq!(waiting(&seer), "");
}

#[test]
fn a_queued_script_is_held_to_the_rules_at_its_end() {
    let node = DataNode::new();
    let (mut admin, mut talk) = (node.node.connect(), node.node.connect());
    node.say(&mut admin, "ACL SETUSER bob on nopass +@all ~*");
    node.say(
        &mut talk,
        "AUTH bob x\nMULTI\nEVAL \"return redis.call('set', 'a', '1')\" 0",
    );
    node.say(&mut admin, "ACL SETUSER bob resetkeys ~b");
    let ran = node.say(&mut talk, "EXEC");
    assert!(
        ran.contains("can't access at least one of the keys"),
        "{ran}"
    );
}
