use super::check;
use super::data::DataNode;

/// Takes the messages that are queued for a client.
fn waiting(connection: &super::TestClient) -> String {
    let mut out = Vec::new();
    connection.client.take_pushes(&mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn a_message_reaches_all_subscribers() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut one, mut two, mut three) = (node.connect(), node.connect(), node.connect());
    assert_eq!(
        one.run("SUBSCRIBE a b"),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n"
    );
    assert_eq!(
        one.run("PSUBSCRIBE a*"),
        "*3\r\n$10\r\npsubscribe\r\n$2\r\na*\r\n:3\r\n"
    );
    two.run("HELLO 3");
    assert_eq!(
        two.run("SUBSCRIBE a"),
        ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"
    );
    assert_eq!(
        three.run("PUBLISH a hi\nPUBLISH c hi\nSPUBLISH a hi\nPING"),
        ":3\r\n:0\r\n:0\r\n+PONG\r\n"
    );
    assert_eq!(
        waiting(&one),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n\
         *4\r\n$8\r\npmessage\r\n$2\r\na*\r\n$1\r\na\r\n$2\r\nhi\r\n"
    );
    assert_eq!(
        waiting(&two),
        ">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n"
    );
    assert_eq!(waiting(&three), "");
    two.run("SSUBSCRIBE a");
    assert_eq!(three.run("SPUBLISH a hi"), ":1\r\n");
    assert_eq!(
        waiting(&two),
        ">3\r\n$8\r\nsmessage\r\n$1\r\na\r\n$2\r\nhi\r\n"
    );
}

#[test]
fn a_pipeline_of_messages_arrives_as_if_they_were_published_one_by_one() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut listener, mut publisher) = (node.connect(), node.connect());
    listener.run("SUBSCRIBE a b\nPSUBSCRIBE b*\nSSUBSCRIBE a");
    let lines = "PUBLISH a 1\nPUBLISH a 2\nSPUBLISH a 3\nPUBLISH b 4\nPUBLISH b 5\nPUBLISH c 6\nPUBLISH bb 7\nPUBLISH bb 8";
    let replies: String = lines.lines().map(|line| publisher.run(line)).collect();
    let messages = waiting(&listener);
    assert_eq!(messages.matches("message").count(), 9);
    assert_eq!(publisher.run(lines), replies);
    assert_eq!(waiting(&listener), messages);
}

#[test]
fn a_subscription_is_confirmed_before_its_messages() {
    let data = DataNode::new();
    let node = &data.node;
    let mut one = node.connect();
    let shared = std::sync::Arc::clone(node.server.shared());
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let publisher = std::thread::spawn(move || {
        let message = crate::messaging::pubsub::Message {
            sharded: false,
            channel: b"a",
            text: b"hi",
        };
        while let Err(std::sync::mpsc::TryRecvError::Empty) = stopped.try_recv() {
            shared.pubsub.deliver(message);
        }
    });
    for _ in 0..3_000 {
        waiting(&one);
        let said = one.run("SUBSCRIBE a");
        assert!(said.starts_with("*3\r\n$9\r\nsubscribe"), "{said}");
        one.run("UNSUBSCRIBE a");
    }
    drop(stop);
    publisher.join().unwrap();
}

#[test]
fn an_unsubscribe_is_confirmed_after_its_messages() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut one, mut other) = (node.connect(), node.connect());
    one.run("SUBSCRIBE a b");
    other.run("PUBLISH b last");
    assert_eq!(
        one.run("UNSUBSCRIBE b none"),
        "*3\r\n$7\r\nmessage\r\n$1\r\nb\r\n$4\r\nlast\r\n\
         *3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$4\r\nnone\r\n:1\r\n"
    );
    assert_eq!(other.run("PUBLISH b more\nPUBLISH a more"), ":0\r\n:1\r\n");
    assert_eq!(
        one.run("UNSUBSCRIBE\nUNSUBSCRIBE\nPUNSUBSCRIBE"),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$4\r\nmore\r\n\
         *3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n\
         *3\r\n$12\r\npunsubscribe\r\n$-1\r\n:0\r\n"
    );
}

#[test]
fn a_resp2_subscriber_cannot_run_other_commands() {
    let data = DataNode::new();
    let node = &data.node;
    let mut one = node.connect();
    one.run("SUBSCRIBE a");
    assert_eq!(
        one.run("GET a"),
        "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context\r\n"
    );
    assert_eq!(
        one.run("PUBLISH a b").split_once(':').unwrap().0,
        "-ERR Can't execute 'publish'"
    );
    assert_eq!(one.run("PING"), "*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    assert_eq!(one.run("PING hi"), "*2\r\n$4\r\npong\r\n$2\r\nhi\r\n");
    assert_eq!(
        one.run("RESET\nPING\nECHO hi"),
        "+RESET\r\n+PONG\r\n$2\r\nhi\r\n"
    );
    one.run("HELLO 3");
    one.run("SUBSCRIBE a");
    assert_eq!(one.run("ECHO hi\nPUBLISH a x"), "$2\r\nhi\r\n:1\r\n");
}

#[test]
fn pubsub_reports_subscriptions() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut one, mut two, mut other) = (node.connect(), node.connect(), node.connect());
    one.run("SUBSCRIBE ab b\nPSUBSCRIBE x* y*");
    two.run("SUBSCRIBE b\nPSUBSCRIBE x*\nSSUBSCRIBE s");
    assert_eq!(
        other.run("PUBSUB CHANNELS"),
        "*2\r\n$2\r\nab\r\n$1\r\nb\r\n"
    );
    assert_eq!(other.run("PUBSUB CHANNELS a*"), "*1\r\n$2\r\nab\r\n");
    assert_eq!(
        other.run("PUBSUB NUMSUB b none"),
        "*4\r\n$1\r\nb\r\n:2\r\n$4\r\nnone\r\n:0\r\n"
    );
    assert_eq!(other.run("PUBSUB NUMPAT"), ":2\r\n");
    assert_eq!(other.run("PUBSUB SHARDCHANNELS"), "*1\r\n$1\r\ns\r\n");
    assert_eq!(other.run("PUBSUB SHARDNUMSUB s"), "*2\r\n$1\r\ns\r\n:1\r\n");
    let list = other.run("CLIENT LIST TYPE pubsub");
    assert!(list.contains("flags=P db=0 sub=2 psub=2 ssub=0"), "{list}");
    assert!(list.contains("flags=P db=0 sub=1 psub=1 ssub=1"), "{list}");
    drop((one, two));
    assert_eq!(other.run("PUBSUB CHANNELS\nPUBSUB NUMPAT"), "*0\r\n:0\r\n");
}

#[test]
fn a_slow_subscriber_is_disconnected() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut one, mut other) = (node.connect(), node.connect());
    one.run("SUBSCRIBE a");
    let message = format!("PUBLISH a {}", "x".repeat(1000));
    for _ in 0..100 {
        assert_eq!(other.run(&message), ":1\r\n");
    }
    assert!(waiting(&one).len() <= 1 << 16);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let killed = std::pin::pin!(one.client.killed());
    assert!(killed.poll(&mut context).is_ready());
}

#[test]
fn calls_that_are_wrong_are_refused() {
    check(&[
        (
            "SUBSCRIBE",
            "-ERR wrong number of arguments for 'subscribe' command\r\n",
        ),
        (
            "PUBLISH a",
            "-ERR wrong number of arguments for 'publish' command\r\n",
        ),
        (
            "PUBSUB CHANNELS a b",
            "-ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.\r\n",
        ),
        (
            "PUBSUB NUMPAT a",
            "-ERR wrong number of arguments for 'pubsub|numpat' command\r\n",
        ),
    ]);
    let data = DataNode::new();
    let replies = data
        .node
        .connect()
        .run("CLIENT REPLY SKIP\nPUBLISH a b\nPUBLISH a b");
    assert_eq!(replies, ":0\r\n");
}

#[test]
fn a_transaction_may_publish_and_does_not_listen() {
    let data = DataNode::new();
    let node = &data.node;
    let (mut one, mut other) = (node.connect(), node.connect());
    one.run("SUBSCRIBE a");
    assert_eq!(
        data.run(
            &mut other,
            "MULTI\nPING\nPUBLISH a x\nPUBLISH b x\nPUBLISH a y\nEXEC"
        ),
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n+PONG\r\n:1\r\n:0\r\n:1\r\n"
    );
    assert_eq!(waiting(&one).matches("message").count(), 2);
    assert_eq!(
        other
            .run("MULTI\nSUBSCRIBE a b\nPUBSUB NUMPAT\nEXEC")
            .replace("\r\n", " "),
        "+OK +QUEUED +QUEUED *2 *3 $9 subscribe $1 a :1 :0 *3 $9 subscribe $1 b :2 "
    );
}

#[test]
fn subscriptions_count_towards_maxmemory() {
    let node = DataNode::new();
    let (mut first, mut second) = (node.node.connect(), node.node.connect());
    node.run(&mut first, "CONFIG SET maxmemory 1mb");
    let subscribe = |connection: &mut _| {
        format!(
            "{:?}",
            node.call(connection, &["SUBSCRIBE", &"a".repeat(300_000)])
        )
    };
    assert!(!subscribe(&mut first).contains("OOM"));
    assert!(subscribe(&mut second).contains("OOM command not allowed"));
    drop(first);
    assert!(!subscribe(&mut second).contains("OOM"));
}

#[test]
fn replacing_a_value_is_published() {
    let node = DataNode::new();
    let (mut listener, mut writer) = (node.node.connect(), node.node.connect());
    let (shared, wanted) = (
        node.node.server.shared(),
        crate::settings::events::Wanted::parse(b"Kg$oc"),
    );
    shared.key_events.set_wanted(wanted.unwrap());
    node.run(&mut listener, "SUBSCRIBE __keyspace@0__:k");
    for (lines, expected) in [
        ("SET k 1\nINCR k\nAPPEND k 1", "set incrby append"),
        ("SET k 2", "overwritten set"),
        ("DEL k\nSET k 1", "del set"),
        ("SADD s a\nSUNIONSTORE k s", "overwritten type_changed"),
        ("COPY s k REPLACE", "copy_to overwritten"),
        (
            "ZADD z 1 a\nRENAME z k",
            "rename_to overwritten type_changed",
        ),
        ("SUNIONSTORE k none", "del"),
    ] {
        node.run(&mut writer, lines);
        let messages = waiting(&listener);
        let events: Vec<&str> = messages.lines().skip(6).step_by(7).collect();
        assert_eq!(events.join(" "), expected, "{lines}");
    }
}
