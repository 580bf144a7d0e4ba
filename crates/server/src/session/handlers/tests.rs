//! Sessions without sockets: bytes in, bytes out, on a node that holds no data yet.

mod authentication;
mod client;

mod command;
mod config;
mod connection;
mod data;
mod documentation;
mod info;
mod observing;
mod operation;
mod piccolo;
mod pubsub;
mod records;
mod replicas;
mod rules;
mod scripts;
mod shards;
mod tracking;
mod transactions;

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::{ClusterId, NodeId, Timestamp};
use runtime::{Core, Fsync, Store};

use crate::clients::Client;
use crate::session::{Session, Step};
use crate::shared::CoreServer;
use crate::{ClusterFacts, Config, Links, NodeFacts, PeerFacts, Server};

/// A node with only its Redis front end.
struct Node {
    server: Server,
    core: Rc<CoreServer>,
}

/// A client of a [`Node`].
struct TestClient {
    core: Rc<CoreServer>,
    client: Arc<Client>,
    session: Session,
    closed: Option<&'static str>,
}

const RUN_ID: &str = "0123456789abcdef0123456789abcdef01234567";

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

impl Node {
    fn new(password: Option<&str>) -> Node {
        let peer = |name: &str, rtt_micros: Option<u64>| PeerFacts {
            name: name.into(),
            address: "127.0.0.1:19920".into(),
            state: "connected".into(),
            alive: rtt_micros.is_some(),
            rtt_micros,
        };
        let peers = vec![peer("b", Some(120)), peer("c,d\r\nrole:slave", None)];
        let config = Config {
            max_clients: 100,
            password: password.map(Into::into),
            protected: true,
            initial_settings: crate::InitialSettings::default(),
            io_uring: false,
            query_limit_bytes: 1 << 30,
            output_limit_bytes: 1 << 20,
            pubsub_limit_bytes: 1 << 16,
            process_bytes: 0,
        };
        let facts = NodeFacts {
            version: "1.2.3",
            // The bits that client ids take from this id are zero.
            node_id: NodeId(0xabc << 20),
            node_name: "a".into(),
            run_id: RUN_ID.into(),
            peer_address: "127.0.0.1:19919".into(),
            redis_address: address(6379),
            tls_address: None,
            sentinel: crate::SentinelFacts::default(),
            unix_socket: None,
            http_address: Some(address(8379)),
            log_file: String::new(),
            config_file: String::new(),
            started: Timestamp::ZERO,
        };
        let store = Store::new(runtime::Config {
            cores: 1,
            fsync: Fsync::EverySec,
            segment_size_bytes: 1 << 20,
            snapshot_every_bytes: None,
            tiering: runtime::tiering::Settings::default(),
            node: NodeId(1),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            patience: Duration::from_secs(2),
            lease: true,
            forward_limit_bytes: 64 << 20,
            catch_up_bytes: 16 << 20,
            transfer: runtime::TransferSettings::default(),
            random_seed: 1,
        });
        store.set_forming("no founder was met".into());
        let state = Arc::clone(&store);
        let links = Links {
            peers: Box::new(move || peers.clone()),
            cluster: Box::new(move || ClusterFacts {
                cluster_id: (state.shards() > 0).then_some(ClusterId(0xdef)),
                state: if state.shards() > 0 { "ok" } else { "forming" },
                voters: 3,
                members: 3,
                is_stopping: false,
                readiness: Ok(()),
                can_serve: true,
            }),
            admin: Box::new(|request| {
                Box::pin(async move { Err(format!("ERR asked: {request:?}")) })
            }),
        };
        let server = Server::new(config, facts, Arc::clone(&store), links);
        let core = CoreServer::new(Core::new(0, store), server.shared());
        Node { server, core }
    }

    fn connect(&self) -> TestClient {
        let shared = self.server.shared();
        let client = shared
            .clients
            .add(address(50_000), address(6379), 9, shared.now(), 100)
            .unwrap();
        let stats = Arc::clone(&self.core.stats);
        TestClient {
            core: Rc::clone(&self.core),
            client: Arc::clone(&client),
            session: Session::new(Arc::clone(shared), client, stats),
            closed: None,
        }
    }
}

impl TestClient {
    /// Sends inline commands, one per line, and returns the output.
    fn run(&mut self, lines: &str) -> String {
        let input = lines.trim_start().replace('\n', "\r\n") + "\r\n";
        self.send(input.as_bytes())
    }

    fn send(&mut self, mut input: &[u8]) -> String {
        let mut output = Vec::new();
        while self.closed.is_none() {
            let mut consumed = 0;
            let step = self
                .session
                .dispatch(input, &mut consumed, &mut output, &self.core);
            let (taken, rest) = input.split_at(consumed);
            input = rest;
            match step {
                Step::NeedsInput => break,
                Step::Flush | Step::AwaitBudget { .. } => {}
                Step::Confirm => unreachable!("early reads were not allowed"),
                // The test must end the pause first.
                Step::Pause => break,
                Step::Close(why) => self.closed = Some(why),
                Step::Submit(_) | Step::Wait { .. } | Step::Join(_) | Step::Prepare => {
                    panic!("there is no shard")
                }
                // No other node is involved, so the reply is immediate.
                Step::Defer(deferred) => {
                    let reply = at_once(self.session.execute(deferred, &self.core));
                    self.session.answer_deferred(&reply, taken, &mut output);
                }
                Step::Publish(publications) => {
                    let counts = at_once(self.core.publish(&publications));
                    self.session
                        .answer_publications(&publications, &counts, taken, &mut output);
                }
            }
        }
        String::from_utf8(output).unwrap()
    }
}

/// The result of a future that is ready at once.
fn at_once<T>(future: impl Future<Output = T>) -> T {
    let mut context = Context::from_waker(Waker::noop());
    match pin!(future).poll(&mut context) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("it waits"),
    }
}

/// The output for these lines, on a node without a password.
fn run(lines: &str) -> String {
    Node::new(None).connect().run(lines)
}

/// Runs each line on a new client, and compares the output with the expected one.
fn check(cases: &[(&str, &str)]) {
    for (lines, expected) in cases {
        assert_eq!(run(lines), *expected, "{lines}");
    }
}
