//! The configuration of a node.
//!
//! Values come from a TOML file, the environment, the directives of `redis-server` and `--set`, in rising
//! precedence. An unknown key,
//! an invalid value or a contradiction rejects the whole configuration. `docs/configuration.md`
//! describes the keys; their defaults are the `Default` implementations here.
//!
//! 1. [`document`], [`environment`], [`directives`] and [`entry`] turn each source into checked entries that know
//!    their place. [`keys`] lists the names, [`spelling`] the alternative ways to write a value.
//! 2. [`source`] merges the entries into a [`Config`], whose types are in [`values`].
//! 3. [`contradictions`] checks ranges and relations between keys.

mod bind_hosts;
mod contradictions;
mod directives;
mod document;
mod entry;
mod environment;
mod files;
mod keys;
mod settings;
mod source;
mod spelling;
mod values;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use peer::HostAddr;
use serde::Deserialize;

pub(crate) use bind_hosts::BindHosts;
pub(crate) use directives::{RedisArguments, RedisFileNames, RedisStart};
pub(crate) use keys::is_secret;
pub(crate) use source::load;
pub(crate) use values::{ByteSize, Endpoint, Host, Secret};
use values::{GIB, MIB};

/// The settings of a node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Config {
    pub(crate) node: Node,
    pub(crate) discovery: Discovery,
    pub(crate) redis: Redis,
    pub(crate) http: Http,
    pub(crate) tls: Tls,
    pub(crate) storage: Storage,
    pub(crate) tiering: Tiering,
    pub(crate) cluster: Cluster,
    pub(crate) transfer: Transfer,
    pub(crate) backup: Backup,
    pub(crate) log: Log,
    /// Initial values of cluster settings, in their stored form.
    #[serde(skip)]
    pub(crate) settings: BTreeMap<&'static str, String>,
    /// Set if the node was started like `redis-server`.
    #[serde(skip)]
    pub(crate) redis_start: Option<RedisStart>,
}

/// Who this node is to people, and where its files are.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Node {
    /// `None` stands for [`Config::node_name`]'s default.
    pub(crate) name: Option<String>,
    /// The nodes of one zone may fail together.
    pub(crate) zone: Option<String>,
    /// Holds a folder for each node that was started here; relative to the working directory.
    pub(crate) data_dir: PathBuf,
    /// Fail on a port that is in use, instead of trying the next one.
    pub(crate) strict_ports: bool,
    /// Holds the process id while the node runs.
    pub(crate) pid_file: Option<PathBuf>,
}

/// How nodes find each other.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Discovery {
    /// The founders, without repetition and never empty.
    #[serde(deserialize_with = "values::addresses")]
    pub(crate) hosts: Vec<HostAddr>,
    pub(crate) bind_host: Host,
    #[serde(deserialize_with = "values::port")]
    pub(crate) bind_port: u16,
    /// `None` stands for [`Config::advertise`]'s default.
    pub(crate) advertise: Option<Endpoint>,
    /// What a node must know to be one of the cluster; `None`: nothing.
    pub(crate) secret: Option<Secret>,
    /// [`load`] reads it into `secret`.
    secret_file: Option<PathBuf>,
    /// Also accepted from other nodes, while the secret is changed.
    pub(crate) other_secret: Option<Secret>,
    /// [`load`] reads it into `other_secret`.
    other_secret_file: Option<PathBuf>,
    /// Mutual TLS between nodes.
    pub(crate) tls: TlsMode,
}

/// Whether the other side of a connection must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TlsMode {
    #[default]
    Off,
    Optional,
    Required,
}

/// The PEM files that all TLS listeners share.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Tls {
    /// Set, with `key_file`, whenever a listener uses TLS.
    pub(crate) cert_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    /// Set whenever certificates of clients are verified, or those of peers without `peer_ca_file`.
    pub(crate) ca_file: Option<PathBuf>,
    /// Replaces `ca_file` for peers.
    pub(crate) peer_ca_file: Option<PathBuf>,
    pub(crate) client_auth: TlsMode,
}

/// The HTTP listener: probes, metrics, data API and dashboard.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Http {
    pub(crate) enabled: bool,
    pub(crate) bind_host: BindHosts,
    #[serde(deserialize_with = "values::port")]
    pub(crate) bind_port: u16,
    pub(crate) tls: bool,
    /// Further names that the `Host` header may carry.
    pub(crate) allowed_hosts: Vec<String>,
    /// Origins of web pages that may call the API.
    pub(crate) allowed_origins: Vec<String>,
    /// Whether `/metrics` needs credentials when clients do.
    pub(crate) metrics_auth: bool,
}

/// The listener for clients and its limits.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Redis {
    pub(crate) bind_host: BindHosts,
    #[serde(deserialize_with = "values::port")]
    pub(crate) bind_port: u16,
    #[serde(deserialize_with = "values::optional_port")]
    pub(crate) tls_port: Option<u16>,
    /// Whether `bind_port` is served. If not, `tls_port` or `unix_socket` is set.
    pub(crate) plaintext: bool,
    pub(crate) unix_socket: Option<PathBuf>,
    #[serde(deserialize_with = "values::file_mode")]
    pub(crate) unix_socket_mode: u32,
    /// See [`Config::advertise_redis`].
    pub(crate) advertise: Option<Endpoint>,
    pub(crate) sentinel_name: String,
    #[serde(deserialize_with = "values::optional_port")]
    pub(crate) sentinel_port: Option<u16>,
    #[serde(deserialize_with = "values::optional_port")]
    pub(crate) cluster_port: Option<u16>,
    /// Whether `cluster_port` uses TLS even if `plaintext` is on.
    pub(crate) cluster_tls: bool,
    #[serde(deserialize_with = "values::count")]
    pub(crate) max_clients: u32,
    pub(crate) password: Option<Secret>,
    /// [`load`] reads it into `password`.
    password_file: Option<PathBuf>,
    /// Whether this start gives the cluster's default user `password` and all rights.
    pub(crate) reset_password: bool,
    /// Whether clients on other machines are refused while there is no password.
    pub(crate) protected_mode: bool,
    /// Whether replies are sent in batches where the system allows it.
    pub(crate) io_uring: bool,
    /// How many bytes a connection may have sent that are not yet executed.
    pub(crate) query_buffer_limit: ByteSize,
    /// How many bytes of replies may wait for a connection to read them.
    pub(crate) output_buffer_limit: ByteSize,
    /// How many bytes of published messages may.
    pub(crate) pubsub_buffer_limit: ByteSize,
}

/// The log on disk.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Storage {
    pub(crate) fsync: Fsync,
    pub(crate) segment_size: ByteSize,
    /// How much log is written from one snapshot to the next; `None`: decided by the size of both.
    pub(crate) snapshot_every: Option<ByteSize>,
}

/// Values on disk.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Tiering {
    /// `None` turns tiering off.
    pub(crate) disk_limit: Option<ByteSize>,
    /// Logged writes that need a damaged value fail in the replay, instead of the start.
    pub(crate) skip_damaged_writes: bool,
}

/// When a write is forced to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Fsync {
    /// Before it is acknowledged.
    #[default]
    Always,
    /// Once a second: a power cut takes what was acknowledged since.
    Everysec,
    /// When the system sees fit.
    #[serde(alias = "no")]
    Never,
}

/// The shape of the cluster and its clock.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Cluster {
    /// Takes effect when the cluster is founded, and never again.
    #[serde(deserialize_with = "values::count")]
    pub(crate) shards: u32,
    /// The replication factor at bootstrap; odd.
    #[serde(deserialize_with = "values::count")]
    pub(crate) replicas: u32,
    #[serde(rename = "heartbeat_ms", deserialize_with = "values::millis")]
    pub(crate) heartbeat: Duration,
    /// The least election timeout; the greatest is twice that.
    #[serde(rename = "election_ms", deserialize_with = "values::millis")]
    pub(crate) election: Duration,
    /// How long a request waits for a leader while it is certain that none has taken it.
    #[serde(rename = "patience_ms", deserialize_with = "values::millis")]
    pub(crate) patience: Duration,
    /// How long a node is gone before its replicas are replaced.
    #[serde(rename = "down_after_ms", deserialize_with = "values::millis")]
    pub(crate) down_after: Duration,
    /// The time between consistency checks of a shard; zero turns them off.
    #[serde(rename = "verify_interval_ms", deserialize_with = "values::millis")]
    pub(crate) verify_interval: Duration,
    pub(crate) reads: Reads,
    /// What requests that wait for a leader may take, for each shard.
    pub(crate) request_limit: ByteSize,
}

/// How a leader makes sure that it still is one before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reads {
    /// By a lease: clocks may differ in speed by half at most, and must not stop.
    Lease,
    /// By the terms of a majority, which trusts no clock.
    #[default]
    Quorum,
}

/// How replicas that miss too much are filled by snapshots.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Transfer {
    /// How much of a snapshot may be on its way.
    pub(crate) window: ByteSize,
    /// What a node sends of snapshots in a second; `None` sets no limit.
    pub(crate) rate_limit: Option<ByteSize>,
    /// What leaders keep of their logs meanwhile, all shards of a node together.
    pub(crate) catch_up_log: ByteSize,
}

/// The continuous backup.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Backup {
    /// `None` turns it off.
    pub(crate) url: Option<String>,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    #[serde(deserialize_with = "values::count")]
    pub(crate) interval_seconds: u32,
    #[serde(deserialize_with = "values::count")]
    pub(crate) retention_hours: u32,
    pub(crate) key_file: Option<PathBuf>,
    /// Only decrypts.
    pub(crate) other_key_file: Option<PathBuf>,
}

/// What is logged and how it looks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Log {
    pub(crate) level: LogLevel,
    pub(crate) format: LogFormat,
    /// Replaces standard error.
    pub(crate) file: Option<PathBuf>,
}

/// The least important events that are still logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogLevel {
    Error,
    Warn,
    #[default]
    Info,
    Debug,
    Trace,
}

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One object a line, for programs.
    Json,
}

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const PEER_PORT: u16 = 19919;
const REDIS_PORT: u16 = 6379;
const HTTP_PORT: u16 = 8379;

impl Default for Node {
    fn default() -> Node {
        Node {
            name: None,
            zone: None,
            data_dir: PathBuf::from("piccolo-data"),
            strict_ports: false,
            pid_file: None,
        }
    }
}

impl Discovery {
    /// Whether `other_secret` admits nodes without a secret.
    pub(crate) fn accepts_no_secret(&self) -> bool {
        self.other_secret.is_some() && self.second_secret().is_none()
    }

    /// `other_secret`, unless it is the word for no secret.
    pub(crate) fn second_secret(&self) -> Option<&Secret> {
        (self.other_secret.as_ref()).filter(|it| it.reveal() != "none")
    }
}

impl Default for Discovery {
    fn default() -> Discovery {
        Discovery {
            hosts: vec![HostAddr::from(SocketAddr::from((LOCALHOST, PEER_PORT)))],
            bind_host: Host::Ip(LOCALHOST),
            bind_port: PEER_PORT,
            advertise: None,
            secret: None,
            secret_file: None,
            other_secret: None,
            other_secret_file: None,
            tls: TlsMode::Off,
        }
    }
}

impl Default for Redis {
    fn default() -> Redis {
        Redis {
            bind_host: BindHosts::default(),
            bind_port: REDIS_PORT,
            tls_port: None,
            plaintext: true,
            unix_socket: None,
            unix_socket_mode: 0o660,
            advertise: None,
            sentinel_name: "mymaster".to_owned(),
            sentinel_port: None,
            cluster_port: None,
            cluster_tls: false,
            max_clients: 10_000,
            password: None,
            password_file: None,
            reset_password: false,
            protected_mode: true,
            io_uring: true,
            query_buffer_limit: ByteSize::from_bytes(GIB),
            output_buffer_limit: ByteSize::from_bytes(GIB),
            pubsub_buffer_limit: ByteSize::from_bytes(32 * MIB),
        }
    }
}

impl Default for Http {
    fn default() -> Http {
        Http {
            enabled: true,
            bind_host: BindHosts::default(),
            bind_port: HTTP_PORT,
            tls: false,
            allowed_hosts: Vec::new(),
            allowed_origins: Vec::new(),
            metrics_auth: true,
        }
    }
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            fsync: Fsync::default(),
            segment_size: ByteSize::from_bytes(64 * MIB),
            snapshot_every: None,
        }
    }
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            shards: 1,
            replicas: 3,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            patience: Duration::from_secs(2),
            down_after: Duration::from_secs(300),
            verify_interval: Duration::from_secs(3600),
            reads: Reads::default(),
            request_limit: ByteSize::from_bytes(256 * MIB),
        }
    }
}

impl Default for Transfer {
    fn default() -> Transfer {
        Transfer {
            window: ByteSize::from_bytes(8 * MIB),
            rate_limit: None,
            catch_up_log: ByteSize::from_bytes(1024 * MIB),
        }
    }
}

impl Default for Backup {
    fn default() -> Backup {
        Backup {
            url: None,
            endpoint: None,
            region: None,
            interval_seconds: 5,
            retention_hours: 7 * 24,
            key_file: None,
            other_key_file: None,
        }
    }
}

impl LogLevel {
    /// The name that stands in a configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        }
    }
}

impl Config {
    /// How the node was started, if it stands alone.
    pub(crate) fn standalone(&self) -> Option<&RedisStart> {
        self.redis_start.as_ref().filter(|it| it.is_standalone)
    }

    /// Makes the node that listens at `peer` the only host, with a secret that no other node knows.
    pub(crate) fn isolate(&mut self, peer: SocketAddr, secret: String) {
        self.discovery.hosts = vec![peer.into()];
        self.discovery.secret = Some(Secret::new(secret));
    }

    /// The name of the node whose peer listener is bound to `peer`: what is configured, else the
    /// host's name and the port.
    pub(crate) fn node_name(&self, peer: SocketAddr) -> String {
        match &self.node.name {
            Some(name) => name.clone(),
            None => format!("{}-{}", host_name(), self.stable_port(peer)),
        }
    }

    /// What others dial to reach the peer listener that is bound to `peer`: what is configured, else
    /// that address. One that means every interface (`0.0.0.0`, `::`) cannot be dialled; the host's
    /// name stands for it.
    pub(crate) fn advertise(&self, peer: SocketAddr) -> HostAddr {
        let bound = HostAddr::from(peer);
        match &self.discovery.advertise {
            Some(endpoint) => endpoint.or_port(peer.port()).parse().unwrap_or(bound),
            None if peer.ip().is_unspecified() => format!("{}:{}", host_name(), peer.port())
                .parse()
                .unwrap_or(bound),
            None => bound,
        }
    }

    /// The address at which clients reach the listener bound to `redis`: `redis.advertise`, else the
    /// bound address, with the host of `peer` in place of a wildcard.
    pub(crate) fn advertise_redis(&self, redis: SocketAddr, peer: &HostAddr) -> String {
        if let Some(endpoint) = &self.redis.advertise {
            endpoint.or_port(redis.port())
        } else if redis.ip().is_unspecified() {
            format!("{}:{}", peer.host(), redis.port())
        } else {
            redis.to_string()
        }
    }

    /// True if clients from other machines are to be refused while there is no password: the listener
    /// for clients is open to them. Redis calls this the protected mode. A client can take the
    /// password away, so it is the server that looks whether there is one.
    pub(crate) fn protected_mode(redis: SocketAddr) -> bool {
        !redis.ip().is_loopback()
    }

    /// The folder of the node whose peer listener is bound to `peer`.
    pub(crate) fn node_dir(&self, peer: SocketAddr) -> PathBuf {
        let name = match self.standalone().and_then(|it| it.instance.as_ref()) {
            Some(instance) => format!("standalone-{instance}"),
            None => format!("node-{}", self.stable_port(peer)),
        };
        self.node.data_dir.join(name)
    }

    /// A standalone node has another peer port at each start. It is named after the default one, so that it keeps its
    /// name and its data when it becomes a member of a cluster.
    fn stable_port(&self, peer: SocketAddr) -> u16 {
        self.standalone().map_or(peer.port(), |_| PEER_PORT)
    }
}

/// The name of this machine, with `-` for whatever has a meaning in a line of `INFO`.
fn host_name() -> String {
    let name = rustix::system::uname();
    let name: String = name
        .nodename()
        .to_string_lossy()
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || ".-_".contains(c) {
                c
            } else {
                '-'
            }
        })
        .collect();
    if name.is_empty() {
        "localhost".to_owned()
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_node_is_called_by_its_host_and_port_unless_told_otherwise() {
        let mut config = Config::default();
        assert!(
            config
                .node_name(address("127.0.0.1:19920"))
                .ends_with("-19920")
        );
        config.node.name = Some("left".to_owned());
        assert_eq!(config.node_name(address("127.0.0.1:19920")), "left");
    }

    #[test]
    fn others_are_told_an_address_that_they_can_dial() {
        let mut config = Config::default();
        let advertised = |config: &Config, bound| config.advertise(address(bound)).to_string();
        assert_eq!(advertised(&config, "127.0.0.1:19920"), "127.0.0.1:19920");
        assert_eq!(advertised(&config, "[::1]:19920"), "[::1]:19920");
        let everywhere = advertised(&config, "0.0.0.0:19920");
        assert!(
            everywhere.ends_with(":19920") && !everywhere.starts_with("0.0"),
            "{everywhere}"
        );
        config.discovery.advertise = Some("node-1:7000".to_owned().try_into().unwrap());
        assert_eq!(advertised(&config, "0.0.0.0:19920"), "node-1:7000");
    }

    #[test]
    fn an_open_listener_is_protected() {
        for (bound, protected) in [
            ("127.0.0.1:6379", false),
            ("[::1]:6379", false),
            ("0.0.0.0:6379", true),
            ("192.0.2.1:6379", true),
        ] {
            assert_eq!(Config::protected_mode(address(bound)), protected, "{bound}");
        }
    }

    #[test]
    fn each_port_has_a_folder_of_its_own() {
        let folder = Config::default().node_dir(address("127.0.0.1:19921"));
        assert_eq!(folder, PathBuf::from("piccolo-data/node-19921"));
    }
}
