//! Tests of CLIENT TRACKING: which clients get which invalidations.

use super::data::DataNode;
use super::{TestClient, check};

/// The words of the messages that are queued for a client.
fn pushes(connection: &TestClient) -> String {
    let mut bytes = Vec::new();
    connection.client.take_pushes(&mut bytes);
    String::from_utf8(bytes).unwrap().replace("\r\n", " ")
}

const OF_A: &str = ">2 $10 invalidate *1 $1 a ";

/// A node, a client that tracks with the options `how`, and a second client.
fn tracking(how: &str) -> (DataNode, TestClient, TestClient) {
    let node = DataNode::of_shards(1);
    let (mut reader, writer) = (node.node.connect(), node.node.connect());
    let replies = node.run(&mut reader, &format!("HELLO 3\nCLIENT TRACKING ON {how}"));
    assert!(replies.ends_with("+OK\r\n"), "{replies}");
    (node, reader, writer)
}

/// Simulates that all replies of a client have been sent.
fn wait_for_input(connection: &TestClient) {
    connection.session.note_answered();
}

#[test]
fn a_reader_is_notified_once_when_its_key_changes() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(&mut writer, "SET a 1\nSET b 1");
    assert_eq!(pushes(&reader), "", "it has read nothing");
    node.run(&mut reader, "GET a");
    wait_for_input(&reader);
    node.run(&mut writer, "SET b 2\nSET a 2\nSET a 3");
    assert_eq!(pushes(&reader), OF_A);
    node.run(&mut reader, "MGET a b\nCLIENT TRACKING OFF");
    node.run(&mut writer, "SET a 4");
    assert_eq!(pushes(&reader), "");
}

#[test]
fn a_reader_in_flight_is_notified_of_each_change() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(&mut reader, "GET a");
    node.run(&mut writer, "SET a 1");
    node.run(&mut writer, "SET a 2");
    assert_eq!(pushes(&reader), format!("{OF_A}{OF_A}"));
}

#[test]
fn a_transaction_tracks_keys_that_changed_before_exec() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(&mut reader, "MULTI\nGET a");
    wait_for_input(&reader);
    node.run(&mut writer, "SET a 1");
    pushes(&reader);
    node.run(&mut reader, "EXEC");
    wait_for_input(&reader);
    node.run(&mut writer, "SET a 2");
    assert_eq!(pushes(&reader), OF_A);
}

#[test]
fn keys_stay_tracked_when_tracking_is_turned_on_again() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(&mut reader, "GET a\nCLIENT TRACKING ON");
    wait_for_input(&reader);
    node.run(&mut writer, "SET a 1");
    assert_eq!(pushes(&reader), OF_A);
}

#[test]
fn keys_removed_in_other_ways_are_invalidated() {
    let (node, mut reader, mut writer) = tracking("");
    for change in ["DEL a", "RENAME b a", "EXPIRE a 0", "HSET a f v"] {
        node.run(&mut writer, "FLUSHALL\nSET b 1\nSET a 1");
        wait_for_input(&reader);
        pushes(&reader);
        node.run(&mut reader, "EXISTS a");
        wait_for_input(&reader);
        let change = change.replace("HSET a f v", "DEL a\nHSET a f v");
        node.run(&mut writer, &change);
        assert_eq!(pushes(&reader), OF_A, "{change}");
    }
    node.run(&mut writer, "SET a 1\nFLUSHALL");
    assert_eq!(pushes(&reader), ">2 $10 invalidate _ ");
}

#[test]
fn only_opted_in_reads_are_tracked() {
    let (node, mut reader, mut writer) = tracking("OPTIN");
    node.run(
        &mut reader,
        "GET a\nCLIENT CACHING YES\nCLIENT SETNAME me\nGET b\nGET c",
    );
    wait_for_input(&reader);
    node.run(&mut writer, "MSET a 1 b 1 c 1");
    assert_eq!(pushes(&reader), OF_A.replace("$1 a", "$1 b"));
    let (node, mut reader, mut writer) = tracking("OPTOUT");
    node.run(&mut reader, "GET a\nCLIENT CACHING NO\nGET b");
    wait_for_input(&reader);
    node.run(&mut writer, "MSET a 1 b 1");
    assert_eq!(pushes(&reader), OF_A);
}

#[test]
fn prefixes_need_no_reads() {
    let (node, reader, mut writer) = tracking("BCAST PREFIX a PREFIX x");
    node.run(&mut writer, "SET b 1\nSET a 1");
    assert_eq!(pushes(&reader), OF_A);
    node.run(&mut writer, "MSET a 1 b 1 ab 1 x 1");
    let of_both = ">2 $10 invalidate *2 $1 a $2 ab ";
    assert_eq!(
        pushes(&reader),
        format!("{of_both}{}", OF_A.replace("$1 a", "$1 x"))
    );
}

#[test]
fn invalidations_can_be_redirected() {
    let node = DataNode::of_shards(1);
    let (mut reader, mut listener) = (node.node.connect(), node.node.connect());
    node.run(&mut listener, "SUBSCRIBE __redis__:invalidate");
    let id = listener.client.id;
    node.run(
        &mut reader,
        &format!("CLIENT TRACKING ON REDIRECT {id}\nGET a"),
    );
    wait_for_input(&reader);
    assert_eq!(
        node.run(&mut reader, "CLIENT GETREDIR"),
        format!(":{id}\r\n")
    );
    node.run(&mut reader, "SET a 1");
    assert_eq!(
        pushes(&listener),
        "*3 $7 message $20 __redis__:invalidate *1 $1 a "
    );
    assert_eq!(pushes(&reader), "");
}

#[test]
fn contradictions_are_refused() {
    check(&[
        (
            "CLIENT TRACKING ON BCAST\nCLIENT TRACKING ON",
            "+OK\r\n-ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
             re-enabling it with a different mode.\r\n",
        ),
        (
            "CLIENT TRACKING ON BCAST PREFIX ab PREFIX a",
            "-ERR Prefix 'ab' overlaps with another provided prefix 'a'. Prefixes for a single client must not \
             overlap.\r\n",
        ),
        (
            "CLIENT TRACKING ON\nCLIENT CACHING YES",
            "+OK\r\n-ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.\r\n",
        ),
    ]);
}

#[test]
fn a_closed_client_is_no_longer_tracked() {
    let (node, reader, mut writer) = tracking("BCAST");
    let trackers = |node: &DataNode| node.node.server.shared().tracking.metrics().clients;
    assert_eq!(trackers(&node), 1);
    drop(reader);
    assert_eq!(trackers(&node), 0);
    node.run(&mut writer, "SET a 1");
}

#[test]
fn the_reads_of_a_script_are_tracked_for_its_caller() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(
        &mut reader,
        "EVAL \"return redis.call('get', KEYS[1])\" 1 a",
    );
    wait_for_input(&reader);
    node.run(&mut writer, "SET a 2");
    assert_eq!(pushes(&reader), OF_A);
}

#[test]
fn only_the_keys_that_a_script_reads_are_tracked() {
    for eval in ["EVAL", "EVAL_RO"] {
        let (node, mut reader, mut writer) = tracking("");
        node.run(
            &mut reader,
            &format!("{eval} \"return redis.call('get', 'a')\" 1 b"),
        );
        wait_for_input(&reader);
        node.run(&mut writer, "MSET a 1 b 1");
        assert_eq!(pushes(&reader), OF_A, "{eval}");
    }
}

#[test]
fn noloop_leaves_out_own_writes() {
    for how in ["NOLOOP", "BCAST NOLOOP"] {
        let (node, mut reader, mut writer) = tracking(how);
        node.run(&mut reader, "MGET a b c");
        wait_for_input(&reader);
        node.run(&mut reader, "SET b 1\nMULTI\nINCR c\nEXEC");
        node.run(&mut reader, "SET a 0");
        node.run(&mut writer, "SET a 1");
        assert_eq!(pushes(&reader), OF_A, "{how}");
    }
}

#[test]
fn a_flush_of_nothing_invalidates_and_a_published_message_does_not() {
    let (node, reader, mut writer) = tracking("BCAST");
    node.run(&mut writer, "EVAL \"redis.call('publish', 'a', 'b')\" 0");
    assert_eq!(pushes(&reader), "");
    node.run(&mut writer, "FLUSHALL");
    assert_eq!(pushes(&reader), ">2 $10 invalidate _ ");
}

#[test]
fn the_limit_of_tracked_keys_is_a_setting() {
    let (node, mut reader, _) = tracking("");
    node.run(
        &mut reader,
        "MGET a b c\nCONFIG SET tracking-table-max-keys 1",
    );
    wait_for_input(&reader);
    assert_eq!(pushes(&reader).matches("invalidate").count(), 2);
}

#[test]
fn the_limit_evicts_only_keys_without_a_read_in_flight() {
    let (node, mut reader, _) = tracking("");
    let shared = node.node.server.shared();
    let forget = || shared.tracking.evict_beyond(2);
    node.run(&mut reader, "MGET a b c d e");
    forget();
    assert_eq!(
        (shared.tracking.metrics().keys, pushes(&reader).len()),
        (5, 0)
    );
    wait_for_input(&reader);
    forget();
    forget();
    assert_eq!(shared.tracking.metrics().keys, 2);
    assert_eq!(pushes(&reader).matches("invalidate").count(), 3);
}

#[test]
fn a_flush_before_exec_does_not_untrack_what_the_transaction_reads() {
    let (node, mut reader, mut writer) = tracking("");
    node.run(&mut reader, "MULTI\nGET a");
    node.run(&mut writer, "FLUSHALL");
    pushes(&reader);
    node.run(&mut reader, "EXEC");
    wait_for_input(&reader);
    node.run(&mut writer, "SET a 1");
    assert_eq!(pushes(&reader), OF_A);
}

#[test]
fn a_key_that_changes_during_a_forwarded_script_is_invalidated() {
    let (node, reader, mut writer) = tracking("");
    let shared = node.node.server.shared();
    shared.tracking.record_changes(&reader.client, true);
    node.run(&mut writer, "SET a 1");
    let keys: &[&[u8]] = &[b"a", b"b"];
    shared.tracking.note_late(&reader.client, Some(keys));
    assert_eq!(pushes(&reader), OF_A);
}
