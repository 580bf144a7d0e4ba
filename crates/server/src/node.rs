//! Facts and callbacks that the binary supplies about the node on which this front end runs.

pub(crate) mod loading;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;

use base::{ClusterId, NodeId, Timestamp};
use coordinator::sentinel::Endpoints;
use runtime::AdminCommand;

/// The node's identity, addresses and files, for `INFO` and `CONFIG GET`.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    /// Piccolo's version.
    pub version: &'static str,
    /// The node's identity.
    pub node_id: NodeId,
    /// The node's name.
    pub node_name: String,
    /// 40 hexadecimal digits that stay the same for the life of the data directory.
    pub run_id: String,
    /// Where peers connect.
    pub peer_address: String,
    /// Where clients connect.
    pub redis_address: SocketAddr,
    /// The master name and the addresses that this node gives to Sentinel clients.
    pub sentinel: SentinelFacts,
    /// The TLS port. It equals `redis_address` if plaintext is off.
    pub tls_address: Option<SocketAddr>,
    /// The path of the Unix socket.
    pub unix_socket: Option<PathBuf>,
    /// The HTTP listener, unless it is disabled.
    pub http_address: Option<SocketAddr>,
    /// The configuration file, if there is one.
    pub config_file: String,
    /// The path of the log file; empty for standard error.
    pub log_file: String,
    /// When the node started.
    pub started: Timestamp,
}

/// The state of one peer, for `INFO`.
#[derive(Clone, Debug)]
pub struct PeerFacts {
    /// The peer's node name.
    pub name: String,
    /// The address at which this node dials the peer.
    pub address: String,
    /// The state as one word, such as `alive` or `lost`.
    pub state: String,
    /// Whether the peer is reachable.
    pub alive: bool,
    /// The round trip in microseconds, once known.
    pub rtt_micros: Option<u64>,
}

/// The state of the cluster, for `INFO`, `WAIT` and readiness checks.
#[derive(Clone, Debug)]
pub struct ClusterFacts {
    /// The cluster's id, once the node belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// A word: `forming`, `ok`, `degraded` (a replica is missing, or a disk is full) or `no_quorum`.
    pub state: &'static str,
    /// The voters of the shard that has the fewest.
    pub voters: usize,
    /// The number of nodes in the cluster map.
    pub members: usize,
    /// Whether this node is shutting down.
    pub is_stopping: bool,
    /// Whether this node should get traffic, or why not.
    pub readiness: Result<(), &'static str>,
    /// Whether the node is ready except for shards without a quorum, and some shards have one.
    pub can_serve: bool,
}

/// The result of an admin request: JSON, or a refusal that starts with a word in capitals, such as `ERR`.
pub type AdminAnswer = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// Callbacks from sessions into the binary that runs the node.
pub struct Links {
    /// Returns the current peers.
    pub peers: Box<dyn Fn() -> Vec<PeerFacts> + Send + Sync>,
    /// Returns the state of the cluster.
    pub cluster: Box<dyn Fn() -> ClusterFacts + Send + Sync>,
    /// Executes a `PICCOLO` admin request.
    pub admin: Box<dyn Fn(AdminCommand) -> AdminAnswer + Send + Sync>,
}

/// How a node presents itself to Sentinel clients.
#[derive(Clone, Debug, Default)]
pub struct SentinelFacts {
    /// The master name.
    pub name: String,
    /// The advertised addresses.
    pub endpoints: Endpoints,
    /// Whether clients reach the node through NAT. Nodes may then see different addresses for one client, so the record of the hosts that
    /// Sentinel lookups have sent to this node treats all hosts as one.
    pub is_behind_nat: bool,
}
