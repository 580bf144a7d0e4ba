//! Five real nodes with 16 shards, so that calls with several keys span shards and nodes.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use golden::socket::Client;

const NODES: usize = 5;
const FORMING: Duration = Duration::from_secs(60);

/// The nodes, killed when it is dropped.
pub(crate) struct Cluster {
    /// Where each node serves clients.
    pub(crate) addresses: Vec<SocketAddr>,
    nodes: Vec<Child>,
    directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts the binary that `PICCOLO_BIN` names. None, with a line that says so, without that variable.
    pub(crate) fn start() -> Option<Cluster> {
        let Some(binary) = std::env::var_os("PICCOLO_BIN") else {
            println!("SKIPPED random calls on a cluster: PICCOLO_BIN is not set");
            return None;
        };
        Some(Cluster::spawn(binary.as_ref()).formed())
    }

    fn spawn(binary: &std::path::Path) -> Cluster {
        let free = [(); 2 * NODES].map(|()| free_address());
        let (clients, peers) = free.split_at(NODES);
        let hosts: Vec<String> = peers.iter().map(SocketAddr::to_string).collect();
        let mut cluster = Cluster {
            addresses: clients.to_vec(),
            nodes: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        };
        for (client, peer) in clients.iter().zip(peers) {
            let settings = [
                &format!("discovery.hosts={hosts:?}"),
                &format!("discovery.bind_port={}", peer.port()),
                &format!("redis.bind_port={}", client.port()),
                "discovery.bind_host=127.0.0.1",
                "redis.bind_host=127.0.0.1",
                "http.enabled=false",
                "node.data_dir=data",
                "storage.fsync=never",
                "cluster.shards=16",
            ];
            let node = Command::new(binary)
                .args(settings.iter().flat_map(|setting| ["--set", setting]))
                .current_dir(cluster.directory.path())
                .env("RUST_LOG", "error")
                .stdout(Stdio::null())
                .spawn();
            cluster.nodes.push(node.unwrap());
        }
        cluster
    }

    /// Waits until every node reports a healthy cluster.
    fn formed(mut self) -> Cluster {
        let start = Instant::now();
        let is_ok = |address: &SocketAddr| {
            let info = Client::connect(*address).and_then(|mut it| it.call(&["INFO", "piccolo"]));
            info.is_ok_and(|info| info.to_string().contains("cluster_state:ok"))
        };
        while !self.addresses.iter().all(is_ok) {
            assert!(start.elapsed() < FORMING, "the cluster does not form");
            for node in &mut self.nodes {
                assert_eq!(node.try_wait().unwrap(), None, "a node has exited");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self
    }
}

/// A free port below those that the system gives out, so that no client takes it before its node does. No two calls
/// return the same one.
fn free_address() -> SocketAddr {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    // The Python tests use the ports from 20,000 on. Other runs of this test start elsewhere.
    let first = 10_000 + (std::process::id() % 90) as u16 * 100;
    let ports = (0..1000).map(|_| first + TAKEN.fetch_add(1, Ordering::Relaxed));
    ports
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .find(|address| TcpListener::bind(address).is_ok())
        .expect("a port is free")
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // It may have exited already.
            node.kill().ok();
            node.wait().ok();
        }
    }
}
