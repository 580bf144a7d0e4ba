//! The node that this front end runs on, as its owner describes it.

pub(crate) mod loading;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;

use base::{ClusterId, NodeId, Timestamp};
use coordinator::sentinel::Endpoints;
use runtime::AdminCommand;

/// What `INFO` reports about the node and its peers.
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
    /// For Sentinel discovery.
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

/// What `INFO` reports about one peer.
#[derive(Clone, Debug)]
pub struct PeerFacts {
    /// Its name.
    pub name: String,
    /// Where it is dialled.
    pub address: String,
    /// A word: `alive`, `lost`...
    pub state: String,
    /// Whether it can be talked to.
    pub alive: bool,
    /// The round trip in microseconds, once known.
    pub rtt_micros: Option<u64>,
}

/// What `INFO` and `WAIT` report about the cluster.
#[derive(Clone, Debug)]
pub struct ClusterFacts {
    /// Which it is, once the node belongs to one.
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
    /// Whether it would be ready but for shards without a quorum, and there are others.
    pub can_serve: bool,
}

/// The result of an admin request: JSON, or a refusal that starts with a word in capitals, such as `ERR`.
pub type AdminAnswer = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// The ways from sessions to what the node's owner knows and does.
pub struct Links {
    /// Returns the current peers.
    pub peers: Box<dyn Fn() -> Vec<PeerFacts> + Send + Sync>,
    /// Returns the state of the cluster.
    pub cluster: Box<dyn Fn() -> ClusterFacts + Send + Sync>,
    /// Does what `PICCOLO` asks for.
    pub admin: Box<dyn Fn(AdminCommand) -> AdminAnswer + Send + Sync>,
}

/// How a node presents itself to Sentinel clients.
#[derive(Clone, Debug, Default)]
pub struct SentinelFacts {
    /// The master name.
    pub name: String,
    /// The advertised addresses.
    pub endpoints: Endpoints,
    /// See [`coordinator::sentinel::Referrals::new`].
    pub is_behind_nat: bool,
}
