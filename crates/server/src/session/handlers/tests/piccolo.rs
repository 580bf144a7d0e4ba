use super::check;
use super::data::DataNode;

#[test]
fn malformed_admin_requests_are_refused_here() {
    let long = format!("PICCOLO NODE DRAIN {}", "x".repeat(1025));
    for (line, reply) in [
        ("PICCOLO NODE STOP a", "-ERR syntax error\r\n"),
        ("PICCOLO SHARD MOVE 1 a", "-ERR syntax error\r\n"),
        ("PICCOLO SHARD LEAD 1 a b", "-ERR syntax error\r\n"),
        (
            "PICCOLO SHARD LEAD -1 a",
            "-ERR invalid shard: expected a non-negative integer\r\n",
        ),
        (
            "PICCOLO NODE DRAIN \"\"",
            "-ERR invalid node: expected a name or an id\r\n",
        ),
        (&long, "-ERR invalid node: expected a name or an id\r\n"),
        (
            "PICCOLO NODE DRAIN",
            "-ERR wrong number of arguments for 'piccolo|node' command\r\n",
        ),
        (
            "PICCOLO HURRY",
            "-ERR unknown subcommand 'HURRY'. Try PICCOLO HELP.\r\n",
        ),
    ] {
        check(&[(line, reply)]);
    }
}

#[test]
fn admin_requests_are_executed_in_order() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    for (line, request) in [
        ("piccolo status", "Status"),
        ("PICCOLO NODE REMOVE a", "NodeRemove(\"a\")"),
        ("PICCOLO REPLICAS 5", "Replicas(5)"),
        ("PICCOLO NODE drain a", "NodeDrain(\"a\")"),
        ("PICCOLO NODE UNDRAIN a", "NodeUndrain(\"a\")"),
        (
            "PICCOLO SHARD MOVE 7 a b",
            "ShardMove { shard: ShardId(7), from: \"a\", to: \"b\" }",
        ),
        (
            "PICCOLO SHARD LEAD 7 a",
            "ShardLead { shard: ShardId(7), node: \"a\" }",
        ),
    ] {
        let replies = node.run(&mut connection, &format!("INCR a\n{line}\nINCR a"));
        let (_, replies) = replies.split_once("\r\n").unwrap();
        let (deferred, after) = replies.split_once("\r\n").unwrap();
        assert_eq!(deferred, format!("-ERR asked: {request}"));
        assert!(after.starts_with(':'), "{after}");
    }
    let silent = "CLIENT REPLY SKIP\nPICCOLO STATUS\nPING";
    assert_eq!(node.run(&mut connection, silent), "+PONG\r\n");
}
