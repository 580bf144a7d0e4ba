use super::data::DataNode;
use super::{Node, check, run};

#[test]
fn a_client_can_be_named() {
    let refused = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n";
    check(&[
        ("CLIENT ID", ":1\r\n"),
        ("CLIENT GETNAME", "$-1\r\n"),
        ("CLIENT SETNAME me\nCLIENT GETNAME", "+OK\r\n$2\r\nme\r\n"),
        ("CLIENT SETNAME \"a b\"", refused),
        ("CLIENT SETNAME \"a\\nb\"", refused),
        ("CLIENT SETNAME \"\\x7f\"", refused),
        (
            "CLIENT SETINFO lib-foo x",
            "-ERR Unrecognized option 'lib-foo'\r\n",
        ),
        (
            "CLIENT SETINFO lib-name \"a b\"",
            "-ERR lib-name cannot contain spaces, newlines or special characters.\r\n",
        ),
        ("CLIENT NO-EVICT maybe", "-ERR syntax error\r\n"),
        ("CLIENT NO-TOUCH on", "+OK\r\n"),
        (
            "CLIENT",
            "-ERR wrong number of arguments for 'client' command\r\n",
        ),
        (
            "CLIENT ID 1",
            "-ERR wrong number of arguments for 'client|id' command\r\n",
        ),
    ]);
}

#[test]
fn client_names_have_a_length_limit() {
    let (fits, too_long) = ("n".repeat(1024), "n".repeat(1025));
    let refused = "-ERR Client names are limited to 1024 bytes.\r\n";
    check(&[
        (&format!("CLIENT SETNAME {fits}"), "+OK\r\n"),
        (&format!("CLIENT SETNAME {too_long}"), refused),
        (&format!("HELLO 2 SETNAME {too_long}"), refused),
        (&format!("CLIENT SETINFO lib-ver {fits}"), "+OK\r\n"),
        (
            &format!("CLIENT SETINFO lib-ver {too_long}"),
            "-ERR lib-ver is limited to 1024 bytes.\r\n",
        ),
    ]);
}

#[test]
fn the_line_of_a_client_is_that_of_redis() {
    let mut connection = Node::new(None).connect();
    connection.run(
        "HELLO 3 SETNAME me\nSELECT 2\nCLIENT SETINFO LIB-NAME jedis\nCLIENT SETINFO LIB-VER 5.1\n\
         CLIENT NO-TOUCH on",
    );
    let line = "id=1 addr=127.0.0.1:50000 laddr=127.0.0.1:6379 fd=9 name=me age=0 idle=0 flags=T \
                db=2 sub=0 psub=0 ssub=0 multi=-1 watch=0 qbuf=13 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 \
                rbp=0 obl=0 oll=0 omem=0 tot-mem=13 events=r cmd=client|info user=default redir=-1 \
                resp=3 lib-name=jedis lib-ver=5.1 io-thread=0 tot-net-in=0 tot-net-out=0 tot-cmds=5 read-events=0 \
                avg-pipeline-len-sum=5 avg-pipeline-len-cnt=1 omem-shared=0 omem-unshared=0\n";
    let verbatim = |line: &str| format!("={}\r\ntxt:{line}\r\n", line.len() + 4);
    assert_eq!(connection.run("CLIENT INFO"), verbatim(line));
    let line = line
        .replace("client|info", "client|list")
        .replace("cmds=5", "cmds=6")
        .replace(
            "sum=5 avg-pipeline-len-cnt=1",
            "sum=6 avg-pipeline-len-cnt=2",
        )
        .replace('\n', " capa= node=a\n");
    assert_eq!(connection.run("CLIENT LIST"), verbatim(&line));
}

#[test]
fn lists_are_filtered() {
    let node = Node::new(None);
    let mut connection = node.connect();
    let mut others = [node.connect(), node.connect()];
    others[0].run("CLIENT SETNAME two\nSELECT 2\nCLIENT SETINFO LIB-NAME lib\nCLIENT CAPA other redirect\nMULTI");
    others[1].run(
        "CLIENT SETINFO LIB-VER 1.0\nCLIENT SETNAME three\nRESET\nREADONLY\nCLIENT NO-TOUCH on",
    );
    let ids = |reply: String| -> Vec<String> {
        let words = reply.split([' ', '\n']);
        words
            .filter_map(|word| word.strip_prefix("id=").map(Into::into))
            .collect()
    };
    assert_eq!(ids(connection.run("CLIENT LIST")), ["1", "2", "3"]);
    assert_eq!(ids(connection.run("CLIENT LIST ID 3 1 9 -4")), ["1", "3"]);
    assert_eq!(
        ids(connection.run("CLIENT LIST TYPE normal")),
        ["1", "2", "3"]
    );
    for (filters, expected) in [
        ("TYPE normal ID 1 ID 3", "13"),
        ("NOT-ID 1 2", "3"),
        ("NAME two", "2"),
        ("NAME three", ""),
        ("not-name two", "13"),
        ("DB 0 DB 2", "2"),
        ("LIB-NAME lib CAPA r FLAGS x", "2"),
        ("LIB-VER 1.0 FLAGS Tr", "3"),
        ("FLAGS N", "1"),
        ("NOT-FLAGS xT", "123"),
        ("IP 127.0.0.1 NODE a USER default SKIPME yes", "23"),
        ("IP 127.0.0.", ""),
        ("NOT-NODE a", ""),
        ("NOT-TYPE primary NOT-CAPA r", "13"),
        ("IDLE 1000", ""),
    ] {
        let listed = ids(connection.run(&format!("CLIENT LIST {filters}")));
        assert_eq!(listed.concat(), expected, "{filters}");
    }
    for (line, reply) in [
        (
            "CLIENT LIST DB 16",
            "-ERR DB number should be between 0 and 15\r\n",
        ),
        (
            "CLIENT LIST FLAGS Q",
            "-ERR Unknown flags found in the provided filter: Q\r\n",
        ),
        ("CLIENT LIST NOT-USER foo", "-ERR No such user 'foo'\r\n"),
        ("CLIENT LIST NOT-IDLE 1", "-ERR syntax error\r\n"),
        ("CLIENT LIST TYPE pubsub", "$0\r\n\r\n"),
        ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'\r\n"),
        ("CLIENT LIST TYPE", "-ERR syntax error\r\n"),
        ("CLIENT LIST ID", "-ERR syntax error\r\n"),
        ("CLIENT LIST ID 1 x", "-ERR Invalid client ID\r\n"),
    ] {
        assert_eq!(connection.run(line), reply, "{line}");
    }
}

#[test]
fn clients_are_killed() {
    let node = Node::new(None);
    let mut connection = node.connect();
    let others = [node.connect(), node.connect()];
    for (line, reply) in [
        ("CLIENT KILL 1.2.3.4:5", "-ERR No such client\r\n"),
        ("CLIENT KILL ID", "-ERR No such client\r\n"),
        (
            "CLIENT KILL ID x",
            "-ERR client-id should be greater than 0\r\n",
        ),
        (
            "CLIENT KILL ID 0",
            "-ERR client-id should be greater than 0\r\n",
        ),
        ("CLIENT KILL TYPE foo", "-ERR Unknown client type 'foo'\r\n"),
        ("CLIENT KILL USER foo", "-ERR No such user 'foo'\r\n"),
        ("CLIENT KILL ID 1 SKIPME maybe", "-ERR syntax error\r\n"),
        ("CLIENT KILL ID 1 TYPE", "-ERR syntax error\r\n"),
        ("CLIENT KILL ID 9 ADDR 1.2.3.4:5", ":0\r\n"),
        ("CLIENT KILL MAXAGE 1000 USER default", ":0\r\n"),
        (
            "CLIENT KILL MAXAGE 0 ID 1",
            "-ERR maxage should be greater than 0\r\n",
        ),
        ("CLIENT KILL TYPE pubsub SKIPME no", ":0\r\n"),
        ("CLIENT KILL ID 1 USER default", ":0\r\n"),
        ("CLIENT KILL ID 2 FOO", "-ERR syntax error\r\n"),
        ("CLIENT KILL ID 2 SKIPME yes", ":1\r\n"),
    ] {
        assert_eq!(connection.run(line), reply, "{line}");
    }
    assert_eq!(node.server.connected(), 2, "at once");
    assert_eq!(others[0].client.id, 2);
    assert_eq!(connection.run("CLIENT KILL LADDR 127.0.0.1:6379"), ":1\r\n");
    assert_eq!(connection.closed, None);
    assert_eq!(
        connection.run("CLIENT KILL 127.0.0.1:50000\nPING"),
        "+OK\r\n",
        "its own connection, after the reply"
    );
    assert!(connection.closed.is_some());
}

#[test]
fn commands_of_transactions_and_scripts_are_counted() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let script = "EVAL \"redis.call('ping') redis.call('get', 'a')\" 0";
    node.run(
        &mut connection,
        &format!("MULTI\nSET a 1\nPING\nEXEC\n{script}\nWATCH a b"),
    );
    let line = node.run(&mut connection, "CLIENT INFO");
    assert!(
        line.contains(" watch=2 ") && line.contains(" tot-cmds=8 "),
        "{line}"
    );
}

#[test]
fn a_write_pause_lets_scripts_without_writes_run() {
    let node = DataNode::new();
    let mut admin = node.node.connect();
    let library = "#!lua name=l\\nredis.register_function{function_name='r', callback=function() end, flags={'no-writes'}} \
                   redis.register_function('w', function() end)";
    node.run(
        &mut admin,
        &format!("FUNCTION LOAD \"{library}\"\nCLIENT PAUSE 600000 WRITE"),
    );
    let reads = "\"#!lua flags=no-writes\\nreturn 1\"";
    let loaded = node.run(&mut admin, &format!("SCRIPT LOAD {reads}"));
    let sha = loaded.lines().nth(1).unwrap();
    for (lines, is_held) in [
        (format!("EVAL {reads} 0\nEVALSHA {sha} 0\nFCALL r 0"), false),
        (format!("MULTI\nEVAL {reads} 0\nGET a\nEXEC"), false),
        ("EVAL \"return 1\" 0".into(), true),
        ("FCALL w 0".into(), true),
        ("MULTI\nPUBLISH a b\nEXEC".into(), true),
    ] {
        let input = lines.replace('\n', "\r\n") + "\r\n";
        let (mut connection, mut consumed) = (node.node.connect(), 0);
        connection.session.dispatch(
            input.as_bytes(),
            &mut consumed,
            &mut Vec::new(),
            &connection.core,
        );
        assert_eq!(consumed < input.len(), is_held, "{lines}");
    }
}

#[test]
fn a_synchronous_flush_returns_once_its_values_are_freed() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let info = node.run(&mut connection, "MSET a 1 b 2 c 3\nFLUSHALL\nINFO memory");
    assert!(
        info.contains("lazyfree_pending_objects:0\r\nlazyfreed_objects:3\r\n"),
        "{info}"
    );
    let info = node.run(&mut connection, "CONFIG RESETSTAT\nINFO memory");
    assert!(info.contains("lazyfreed_objects:0\r\n"), "{info}");
}

#[test]
fn replies_can_be_turned_off() {
    check(&[
        ("CLIENT REPLY ON", "+OK\r\n"),
        ("CLIENT REPLY maybe", "-ERR syntax error\r\n"),
        (
            "CLIENT REPLY OFF\nPING\nGET\nFOO\nCLIENT REPLY ON\nPING",
            "+OK\r\n+PONG\r\n",
        ),
        ("CLIENT REPLY OFF\nQUIT", ""),
        ("CLIENT REPLY OFF\nRESET\nPING", "+RESET\r\n+PONG\r\n"),
        ("CLIENT REPLY SKIP\nRESET\nPING", "+PONG\r\n"),
        (
            "CLIENT SETNAME me\nCLIENT SETNAME \"\"\nCLIENT GETNAME",
            "+OK\r\n+OK\r\n$-1\r\n",
        ),
        ("CLIENT REPLY SKIP\nPING\nPING a", "$1\r\na\r\n"),
        ("CLIENT REPLY SKIP\n\nPING\nPING a", "$1\r\na\r\n"),
        (
            "CLIENT REPLY SKIP\nCLIENT REPLY SKIP\nPING\nPING a",
            "$1\r\na\r\n",
        ),
        (
            "CLIENT REPLY SKIP\nCLIENT REPLY ON\nPING",
            "+OK\r\n+PONG\r\n",
        ),
        (
            "CLIENT REPLY OFF\nCLIENT REPLY SKIP\nPING\nPING\nCLIENT REPLY ON",
            "+OK\r\n",
        ),
    ]);
}

#[test]
fn help_lists_every_subcommand() {
    let reply = run("CLIENT HELP");
    assert!(reply.starts_with(
        "*41\r\n+CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:\r\n+CACHING YES | NO\r\n"
    ));
    assert!(reply.contains("\r\n+SETNAME name\r\n+    Names this connection.\r\n"));
    assert!(run("config help").starts_with("*11\r\n+CONFIG <subcommand>"));
    assert!(run("COMMAND HELP").starts_with("*15\r\n+COMMAND <subcommand>"));
}
