//! Tests of the commands that operate the server process.

use super::{check, run};

#[test]
fn a_node_without_data_answers_but_cannot_save() {
    check(&[
        ("SAVE", "-CLUSTERDOWN no founder was met\r\n"),
        ("BGSAVE SCHEDULE", "-CLUSTERDOWN no founder was met\r\n"),
        ("BGREWRITEAOF", "-CLUSTERDOWN no founder was met\r\n"),
        ("BGSAVE foo", "-ERR syntax error\r\n"),
        ("LASTSAVE", ":0\r\n"),
        ("ROLE", "*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n"),
        ("REPLICAOF no ONE", "+OK\r\n"),
        ("SHUTDOWN ABORT", "-ERR No shutdown in progress.\r\n"),
        ("SHUTDOWN SAVE NOSAVE", "-ERR syntax error\r\n"),
        ("SHUTDOWN now foo", "-ERR syntax error\r\n"),
        (
            "CLUSTER INFO",
            "-ERR This instance has cluster support disabled\r\n",
        ),
        (
            "CLUSTER KEYSLOT a",
            "-ERR This instance has cluster support disabled\r\n",
        ),
        (
            "ASKING",
            "-ERR This instance has cluster support disabled\r\n",
        ),
        ("DEBUG PROTOCOL integer", ":12345\r\n"),
    ]);
}

#[test]
fn unsupported_commands_are_refused_with_the_reason() {
    for (line, reason) in [
        ("REPLICAOF localhost 6379", "piccolo import"),
        ("SLAVEOF localhost 6379", "piccolo import"),
        ("FAILOVER", "PICCOLO"),
        ("MODULE LOAD x", "does not support Redis modules"),
        ("DEBUG JMAP", "DEBUG JMAP is not supported"),
        ("DEBUG SEGFAULT", "DEBUG SEGFAULT is not supported"),
        ("DEBUG PROTOCOL foo", "Wrong protocol type name"),
    ] {
        let reply = run(line);
        assert!(
            reply.starts_with("-ERR ") && reply.contains(reason),
            "{reply}"
        );
    }
}

#[test]
fn a_pause_suspends_all_commands_or_only_writes() {
    let data = super::data::DataNode::new();
    let node = &data.node;
    let mut connection = node.connect();
    for (line, reply) in [
        (
            "CLIENT PAUSE x",
            "-ERR timeout is not an integer or out of range\r\n",
        ),
        ("CLIENT PAUSE -1", "-ERR timeout is negative\r\n"),
        (
            "CLIENT PAUSE 1 foo",
            "-ERR CLIENT PAUSE mode must be WRITE or ALL\r\n",
        ),
        ("CLIENT PAUSE 100000 write", "+OK\r\n"),
        ("PING\nPUBLISH a b\nPING", "+PONG\r\n"),
        ("PING\nEVAL script 0\nPING", "+PONG\r\n"),
        ("CLIENT UNPAUSE", "+OK\r\n"),
        ("PUBLISH a b", ":0\r\n"),
        ("CLIENT PAUSE 100000\nPING", "+OK\r\n"),
        ("CLIENT UNPAUSE", ""),
    ] {
        assert_eq!(connection.run(line), reply, "{line}");
    }
    let shared = node.server.shared();
    let now = shared.now();
    shared.pause.change(now, |pauses| pauses.end(now));
    assert_eq!(connection.run("PING"), "+PONG\r\n");
}
