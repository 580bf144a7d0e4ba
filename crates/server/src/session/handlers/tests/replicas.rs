use super::check;
use super::data::DataNode;

#[test]
fn wait_checks_its_arguments_and_counts_real_replicas() {
    check(&[
        ("WAIT 2 100", "-CLUSTERDOWN no founder was met\r\n"),
        (
            "WAIT x 0",
            "-ERR value is not an integer or out of range\r\n",
        ),
        ("WAIT 1 -1", "-ERR timeout is negative\r\n"),
        (
            "WAITAOF 2 0 0",
            "-ERR value is out of range, must be between 0 and 1\r\n",
        ),
        (
            "WAITAOF 1 -1 0",
            "-ERR value is out of range, must be positive\r\n",
        ),
        ("WAITAOF 1 0 -1", "-ERR timeout is negative\r\n"),
    ]);
    let node = DataNode::new();
    let mut connection = node.node.connect();
    assert_eq!(
        node.run(&mut connection, "SET a 1\nWAIT 1 5"),
        "+OK\r\n:0\r\n"
    );
    assert_eq!(
        node.run(&mut connection, "WAITAOF 1 0 0"),
        "*2\r\n:1\r\n:0\r\n"
    );
}

#[test]
fn a_connection_may_accept_stale_reads() {
    let node = DataNode::of_shards(3);
    let mut connection = node.node.connect();
    let lines = "READONLY\nSET a 1\nGET a\nGET b\nMGET a b\nREADWRITE\nGET a";
    let replies = "+OK\r\n+OK\r\n$1\r\n1\r\n$-1\r\n*2\r\n$1\r\n1\r\n$-1\r\n+OK\r\n$1\r\n1\r\n";
    assert_eq!(node.run(&mut connection, lines), replies);
    node.run(&mut connection, "READONLY");
    assert!(connection.session.state.stale);
    node.run(&mut connection, "RESET");
    assert!(!connection.session.state.stale);
}

#[test]
fn no_client_has_a_node_connect_elsewhere() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let said = node.run(
        &mut connection,
        "SET a 1\nMIGRATE 127.0.0.1 1 a 0 1000\nGET a",
    );
    assert!(
        said.starts_with("+OK\r\n-ERR MIGRATE is not supported:"),
        "{said}"
    );
    assert!(said.ends_with("\r\n$1\r\n1\r\n"), "{said}");
}
