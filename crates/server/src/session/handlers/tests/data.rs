//! Sessions of a node that holds data, which mix session commands and data commands.

use std::rc::Rc;

use base::{ClusterId, Incarnation, Lineage, NodeId};
use coordinator::Batch;
use engine::Reply;
use golden::Value;
use golden::socket::{encode, read_reply};
use runtime::{ClusterMap, Dirs, Founder, ReadGuard, Store};
use tempfile::TempDir;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::task::yield_now;

use super::{Node, TestClient};
use crate::session::Step;

/// A node that holds data, in its own directory.
pub(super) struct DataNode {
    pub(super) node: Node,
    runtime: LocalRuntime,
    _folder: TempDir,
}

impl DataNode {
    pub(super) fn new() -> DataNode {
        DataNode::of_shards(1)
    }

    pub(super) fn of_shards(shards: u32) -> DataNode {
        let folder = TempDir::new().unwrap();
        let node = Node::new(None);
        let dirs = Dirs::of(folder.path());
        let store = node.core.core.store();
        let founder = Founder {
            node: NodeId(1),
            incarnation: Incarnation(1),
            lineage: Lineage::default(),
            name: "a".into(),
            address: "127.0.0.1:19919".into(),
            redis: "127.0.0.1:6379".into(),
            version: "1.2.3".into(),
            formats: runtime::FORMATS,
            zone: None,
        };
        let map = ClusterMap::founding(ClusterId(0xdef), &[founder], shards, 3, 1);
        Store::found(&dirs, 1 << 20, &map, NodeId(1)).unwrap();
        let opened = store.open(&dirs).unwrap();
        store
            .start(opened, &map, |failure| panic!("{failure}"))
            .unwrap();
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default())
            .unwrap();
        runtime.spawn_local(Rc::clone(&node.core.core).run());
        runtime.block_on(async {
            while !(0..shards).all(|shard| store.read(shard as usize).is_some()) {
                store.tick();
                yield_now().await;
            }
        });
        DataNode {
            node,
            runtime,
            _folder: folder,
        }
    }

    /// Sends inline commands, one per line, as a single read, and returns the output.
    pub(super) fn run(&self, connection: &mut TestClient, lines: &str) -> String {
        self.run_with(connection, lines, |guard| guard.still_valid())
    }

    /// As [`DataNode::run`], with a custom check of whether reads are still valid.
    pub(super) fn run_with(
        &self,
        connection: &mut TestClient,
        lines: &str,
        still_valid: fn(&ReadGuard<'_>) -> bool,
    ) -> String {
        let input = lines.replace('\n', "\r\n") + "\r\n";
        let output = self.send_if(connection, input.as_bytes(), still_valid);
        String::from_utf8(output).unwrap()
    }

    /// One command, and its reply.
    pub(super) fn call<A: AsRef<[u8]>>(&self, connection: &mut TestClient, args: &[A]) -> Value {
        let mut input = Vec::new();
        encode(&mut input, args);
        let output = self.send_if(connection, &input, |guard| guard.still_valid());
        read_reply(&mut output.as_slice()).unwrap()
    }

    fn send_if(
        &self,
        connection: &mut TestClient,
        mut input: &[u8],
        still_valid: fn(&ReadGuard<'_>) -> bool,
    ) -> Vec<u8> {
        let (mut sent, mut output) = (Vec::new(), Vec::new());
        self.runtime.block_on(async {
            while connection.closed.is_none() {
                let mut consumed = 0;
                sent.append(&mut output);
                let step = connection.session.dispatch_with(
                    input,
                    &mut consumed,
                    &mut output,
                    &connection.core,
                    still_valid,
                    None,
                );
                let (taken, rest) = input.split_at(consumed);
                input = rest;
                match step {
                    Step::NeedsInput => break,
                    Step::Join(with_events) => {
                        let joined = connection.session.join(with_events, &connection.core).await;
                        connection.session.note_joined(joined);
                    }
                    Step::Prepare => connection.session.prepare_searches(&connection.core).await,
                    Step::Flush | Step::AwaitBudget { .. } => {}
                    Step::Confirm => unreachable!("early reads were not allowed"),
                    Step::Pause => {
                        let shared = &connection.core.shared;
                        shared.pause.over(shared.now()).await;
                    }
                    Step::Close(why) => connection.closed = Some(why),
                    Step::Submit(mut batch) => {
                        batch.submit(&*connection.core.core).await;
                        connection
                            .session
                            .answer(batch, taken, &mut output, &connection.core);
                        connection
                            .session
                            .finish(&mut output, &connection.core)
                            .await;
                    }
                    Step::Wait { mut batch, timeout } => {
                        let over = async {
                            tokio::time::sleep(timeout.expect("no test waits for ever")).await;
                            Reply::NullArray
                        };
                        batch.wait(&*connection.core.core, over).await;
                        connection
                            .session
                            .answer(batch, taken, &mut output, &connection.core);
                    }
                    Step::Defer(deferred) => {
                        let reply = connection.session.execute(deferred, &connection.core).await;
                        connection
                            .session
                            .answer_deferred(&reply, taken, &mut output);
                    }
                    Step::Publish(publications) => {
                        let counts = connection.core.publish(&publications).await;
                        connection.session.answer_publications(
                            &publications,
                            &counts,
                            taken,
                            &mut output,
                        );
                    }
                }
            }
        });
        sent.append(&mut output);
        sent
    }
}

impl DataNode {
    /// Submits a batch to the shards, and appends its replies.
    pub(super) fn submit(
        &self,
        connection: &mut TestClient,
        mut batch: Box<Batch>,
        output: &mut Vec<u8>,
    ) {
        self.runtime.block_on(batch.submit(&*connection.core.core));
        connection
            .session
            .answer(batch, &[], output, &connection.core);
    }
}

impl Drop for DataNode {
    fn drop(&mut self) {
        self.node.core.core.store().stop();
    }
}

#[test]
fn silence_counts_replies_of_writes_and_of_reads() {
    let node = DataNode::new();
    for (lines, reply) in [
        (
            "CLIENT REPLY SKIP\nINCR a\nINCR a\nGET a",
            ":2\r\n$1\r\n2\r\n",
        ),
        (
            "CLIENT REPLY SKIP\nGET a\nINCR a\nGET a",
            ":3\r\n$1\r\n3\r\n",
        ),
        (
            "INCR a\nCLIENT REPLY OFF\nINCR a\nGET a\nINCR a\nFOO\nCLIENT REPLY ON\nINCR a",
            ":4\r\n+OK\r\n:7\r\n",
        ),
        (
            "INCR a\nCLIENT REPLY SKIP\nSET b x\nINCR b\nPING",
            ":8\r\n-ERR value is not an integer or out of range\r\n+PONG\r\n",
        ),
    ] {
        let mut connection = node.node.connect();
        assert_eq!(node.run(&mut connection, lines), reply, "{lines}");
    }
}

/// The commands, one a line, as RESP arrays: only those are parsed ahead.
fn arrays(lines: &str) -> Vec<u8> {
    let mut input = Vec::new();
    for line in lines.lines() {
        encode(&mut input, &line.split(' ').collect::<Vec<_>>());
    }
    input
}

#[test]
fn commands_that_are_parsed_ahead_get_the_replies_of_inline_ones() {
    let long = "v".repeat(10_000);
    let lines = format!(
        "GET a\nGET b\nSELECT 1\nGET a\nGET b\nSET a 1\nGET a\nSELECT 0\nSET b 2\nHSET h f 3\nTIME x\nDBSIZE\nECHO {long}\n\
         HGET h f\nMGET b a\nMULTI\nGET b\nDEL b\nEXEC\nPUBLISH c m\nGET b\nCLIENT REPLY SKIP\nGET a\nSET a 4\n"
    )
    .repeat(3);
    let (inline, ahead) = (DataNode::new(), DataNode::new());
    let expected = inline.run(&mut inline.node.connect(), &lines);
    assert!(expected.contains("$1\r\n4\r\n"), "{expected}");
    for is_valid in [|_: &ReadGuard<'_>| true, |_: &ReadGuard<'_>| false] {
        let mut connection = ahead.node.connect();
        let replies = ahead.send_if(&mut connection, &arrays(&lines), is_valid);
        assert_eq!(String::from_utf8(replies).unwrap(), expected);
        ahead.run(&mut connection, "FLUSHALL");
    }
}

#[test]
fn commands_behind_a_reset_are_parsed_with_the_limits_of_unauthenticated_clients() {
    let mut connection = Node::new(Some("secret")).connect();
    let input = arrays("AUTH secret\nPING\nRESET\nMGET 1 2 3 4 5 6 7 8 9 10");
    assert_eq!(
        connection.send(&input),
        "+OK\r\n+PONG\r\n+RESET\r\n-ERR Protocol error: unauthenticated multibulk length\r\n"
    );
}

#[test]
fn replies_keep_the_order_of_the_commands() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    let lines =
        "SET a 1\nSELECT 1\nSET a 2\nGET a\nFOO\nSELECT 0\nGET a\nHELLO 3\nGET none\nDBSIZE";
    let replies = node.run(&mut connection, lines);
    let (before, after) = replies.split_once("%7\r\n").unwrap();
    assert_eq!(
        before,
        "+OK\r\n+OK\r\n+OK\r\n$1\r\n2\r\n-ERR unknown command 'FOO', with args beginning with: \r\n\
         +OK\r\n$1\r\n1\r\n"
    );
    assert!(after.ends_with("*0\r\n_\r\n:1\r\n"), "{after}");
    let mut connection = node.node.connect();
    assert_eq!(
        node.run(&mut connection, "SET a 3\nPOST / HTTP/1.1\nGET a"),
        "+OK\r\n"
    );
    assert!(connection.closed.is_some());
}

#[test]
fn info_counts_keys_memory_and_errors() {
    let node = DataNode::new();
    let mut connection = node.node.connect();
    node.run(
        &mut connection,
        "MSET a 1 b 2\nEXPIRE a 1000\nSELECT 9\nSET c 3\nINCRBY c x\nSETRANGE c -1 x",
    );
    let info = node.run(&mut connection, "INFO");
    for part in [
        "\r\n# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=",
        "\r\ndb9:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n",
        "\r\ncluster_state:ok\r\n",
        "\r\nshards:1\r\nshards_led:1\r\n",
        "\r\nerrorstat_ERR:count=2\r\n",
        "\r\ntotal_error_replies:2\r\n",
    ] {
        assert!(info.contains(part), "{part} in {info}");
    }
    assert!(!info.contains("\r\nused_memory:0\r\n"), "{info}");
}

#[test]
fn the_last_command_of_a_client_is_shown_with_its_subcommand() {
    let node = DataNode::new();
    let mut first = node.node.connect();
    let mut second = node.node.connect();
    node.run(&mut first, "SELECT 4\nOBJECT ENCODING a");
    let list = node.run(&mut second, "CLIENT LIST ID 1");
    assert!(
        list.contains(" db=4 ") && list.contains(" cmd=object|encoding "),
        "{list}"
    );
}

#[test]
fn writes_share_an_entry_with_select_and_ping_between_them() {
    let data = DataNode::new();
    let mut connection = data.node.connect();
    let applied = || data.node.core.core.store().statuses()[0].applied;
    let before = applied();
    let lines = "INCR n\nSELECT 1\nINCR n\nPING\nSELECT 99\nECHO\nINCR n\nECHO e";
    assert_eq!(
        data.run(&mut connection, lines),
        ":1\r\n+OK\r\n:1\r\n+PONG\r\n-ERR DB index is out of range\r\n\
         -ERR wrong number of arguments for 'echo' command\r\n:2\r\n$1\r\ne\r\n"
    );
    assert_eq!(applied(), before + 1);
}
