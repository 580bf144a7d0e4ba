//! What is wrong with a configuration although each of its values can be read: values out of range,
//! and values that do not go together.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use peer::HostAddr;

use super::values::{GIB, KIB, MIB, TIB};
use super::{ByteSize, Config, Host, TlsMode};

/// One thing that is wrong.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contradiction {
    /// The keys that are at odds, the one to point at first.
    pub(super) keys: Vec<&'static str>,
    /// What is wrong with them and what is expected.
    pub(super) message: String,
}

/// Whoever listens in on one connection can try as many as it likes.
const LEAST_SECRET: usize = 16;
/// Heartbeats faster than this cost more than they tell.
const LEAST_HEARTBEAT: Duration = Duration::from_millis(10);
/// A cluster that takes longer than this to notice a dead leader is taken for a slip of the pen.
/// Clients give up before.
const GREATEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Everything that is wrong, in the order of the reference.
pub(super) fn find(config: &Config) -> Vec<Contradiction> {
    let mut found = Found(Vec::new());
    node(config, &mut found);
    discovery(config, &mut found);
    redis(config, &mut found);
    addresses(config, &mut found);
    tls(config, &mut found);
    storage(config, &mut found);
    cluster(config, &mut found);
    transfer(config, &mut found);
    backup(config, &mut found);
    found.0
}

struct Found(Vec<Contradiction>);

impl Found {
    fn add(&mut self, keys: &[&'static str], message: impl Into<String>) {
        self.0.push(Contradiction {
            keys: keys.to_vec(),
            message: message.into(),
        });
    }
}

fn node(config: &Config, found: &mut Found) {
    if let Some(text) = &config.node.name {
        name(found, "node.name", text);
    }
    if let Some(text) = &config.node.zone {
        name(found, "node.zone", text);
    }
    if config.node.data_dir.as_os_str().is_empty() {
        found.add(
            &["node.data_dir"],
            "an empty path, expected the path of a directory",
        );
    }
}

fn discovery(config: &Config, found: &mut Found) {
    let discovery = &config.discovery;
    if discovery.hosts.is_empty() {
        found.add(
            &["discovery.hosts"],
            "an empty list, expected at least one host: the nodes that bootstrap the cluster",
        );
    }
    if discovery.hosts.len() > 64 {
        found.add(
            &["discovery.hosts"],
            format!("{} hosts, expected at most 64", discovery.hosts.len()),
        );
    }
    for (index, host) in discovery.hosts.iter().enumerate() {
        if discovery.hosts[..index].contains(host) {
            found.add(
                &["discovery.hosts"],
                format!("{host} is listed twice, expected it once"),
            );
        }
        if is_unspecified(host) {
            found.add(
                &["discovery.hosts"],
                format!("{host} is a wildcard address, expected the address of a node"),
            );
        }
    }
    let secrets: [(&'static [&'static str], _); 2] = [
        (&["discovery.secret"], discovery.secret.as_ref()),
        (&["discovery.other_secret"], discovery.second_secret()),
    ];
    for (keys, secret) in secrets {
        if let Some(secret) = secret
            && secret.reveal().len() < LEAST_SECRET
        {
            found.add(
                keys,
                format!(
                    "{} bytes, expected at least {LEAST_SECRET}: a short secret can be guessed; generate one with \
                     `openssl rand -hex 32`",
                    secret.reveal().len()
                ),
            );
        }
    }
    if discovery.accepts_no_secret() && discovery.secret.is_none() {
        found.add(
            &["discovery.other_secret"],
            "has no effect without discovery.secret".to_owned(),
        );
    }
    let far = discovery.hosts.iter().find(|host| is_far(host));
    if let (Some(far), None) = (far, &discovery.advertise)
        && matches!(&discovery.bind_host, Host::Ip(ip) if ip.is_loopback())
    {
        found.add(
            &["discovery.bind_host", "discovery.hosts"],
            format!(
                "{} is only reachable from this machine, but discovery.hosts lists {far}, expected an address \
                 that other nodes can reach, or 0.0.0.0",
                discovery.bind_host
            ),
        );
    }
}

fn addresses(config: &Config, found: &mut Found) {
    let Config {
        discovery,
        redis,
        http,
        ..
    } = config;
    for (key, endpoint) in [
        ("discovery.advertise", &discovery.advertise),
        ("redis.advertise", &redis.advertise),
    ] {
        if let Some(endpoint) = endpoint
            && matches!(endpoint.host, Host::Ip(ip) if ip.is_unspecified())
        {
            found.add(
                &[key],
                format!(
                    "{} is a wildcard, expected an address that others can connect to",
                    endpoint.host
                ),
            );
        }
    }
    // HTTP is on by default, so without strict ports it yields its port to a configured listener.
    let http_port = (http.enabled && config.node.strict_ports).then_some(http.bind_port);
    let listeners = [
        (
            "discovery.bind_port",
            &discovery.bind_host,
            Some(discovery.bind_port),
        ),
        (
            "redis.bind_port",
            redis.bind_host.first(),
            redis.plaintext.then_some(redis.bind_port),
        ),
        ("redis.tls_port", redis.bind_host.first(), redis.tls_port),
        (
            "redis.sentinel_port",
            redis.bind_host.first(),
            redis.sentinel_port,
        ),
        (
            "redis.cluster_port",
            redis.bind_host.first(),
            redis.cluster_port,
        ),
        ("http.bind_port", http.bind_host.first(), http_port),
    ];
    for (index, &(key, host, port)) in listeners.iter().enumerate() {
        let same = listeners[..index]
            .iter()
            .find(|other| (other.1, other.2) == (host, port));
        if let (Some((other, ..)), Some(port @ 1..)) = (same, port) {
            found.add(
                &[key, other],
                format!("both {key} and {other} are {port}, expected two different ports"),
            );
        }
    }
}

fn tls(config: &Config, found: &mut Found) {
    let Config { tls, redis, .. } = config;
    let is_socket_enough =
        redis.unix_socket.is_some() && redis.sentinel_port.or(redis.cluster_port).is_none();
    if !redis.plaintext && redis.tls_port.is_none() && !is_socket_enough {
        found.add(
            &["redis.plaintext"],
            "false leaves no port for clients; set redis.tls_port (--tls-port) or redis.unix_socket (--unixsocket)",
        );
    }
    if redis.cluster_tls && redis.cluster_port.is_none() {
        found.add(&["redis.cluster_tls"], "needs redis.cluster_port");
    }
    let files = [
        ("tls.cert_file", &tls.cert_file),
        ("tls.key_file", &tls.key_file),
        ("tls.ca_file", &tls.ca_file),
    ];
    let (identity, authority) = files.split_at(2);
    for (key, is_on, needed) in [
        (
            "discovery.tls",
            config.discovery.tls != TlsMode::Off,
            if tls.peer_ca_file.is_some() {
                identity
            } else {
                &files[..]
            },
        ),
        ("redis.tls_port", redis.tls_port.is_some(), identity),
        ("redis.cluster_tls", redis.cluster_tls, identity),
        ("http.tls", config.http.enabled && config.http.tls, identity),
        (
            "tls.client_auth",
            tls.client_auth != TlsMode::Off,
            authority,
        ),
    ] {
        let missing = needed.iter().filter(|(_, path)| path.is_none());
        let missing: Vec<&str> = missing.map(|(key, _)| *key).collect();
        if is_on && !missing.is_empty() {
            found.add(&[key], format!("needs {}", missing.join(" and ")));
        }
    }
}

fn redis(config: &Config, found: &mut Found) {
    let redis = &config.redis;
    if redis.reset_password && redis.password.is_none() {
        found.add(
            &["redis.reset_password"],
            "needs the new password in redis.password",
        );
    }
    name(found, "redis.sentinel_name", &redis.sentinel_name);
    let clients = redis.max_clients.into();
    within(found, "redis.max_clients", clients, 1..=1_000_000);
    for (key, size) in [
        ("redis.query_buffer_limit", redis.query_buffer_limit),
        ("redis.output_buffer_limit", redis.output_buffer_limit),
        ("redis.pubsub_buffer_limit", redis.pubsub_buffer_limit),
    ] {
        size_within(found, key, size, MIB..=TIB);
    }
}

fn storage(config: &Config, found: &mut Found) {
    let segment = config.storage.segment_size;
    size_within(found, "storage.segment_size", segment, MIB..=GIB);
    if let Some(every) = config.storage.snapshot_every {
        size_within(found, "storage.snapshot_every", every, MIB..=TIB);
    }
    if let Some(limit) = config.tiering.disk_limit {
        size_within(found, "tiering.disk_limit", limit, MIB..=128 * TIB);
    }
}

fn cluster(config: &Config, found: &mut Found) {
    let cluster = &config.cluster;
    within(found, "cluster.shards", cluster.shards.into(), 1..=1024);
    if cluster.replicas.is_multiple_of(2) || cluster.replicas > 7 {
        found.add(
            &["cluster.replicas"],
            format!(
                "{}, expected 1, 3, 5 or 7: an even number of replicas tolerates no more failures than the odd \
                 number below it",
                cluster.replicas
            ),
        );
    }
    if cluster.heartbeat < LEAST_HEARTBEAT {
        found.add(
            &["cluster.heartbeat_ms"],
            format!(
                "{}, expected at least {}",
                cluster.heartbeat.as_millis(),
                LEAST_HEARTBEAT.as_millis()
            ),
        );
    }
    at_most(found, "cluster.election_ms", cluster.election);
    if cluster.heartbeat.saturating_mul(3) > cluster.election {
        found.add(
            &["cluster.election_ms", "cluster.heartbeat_ms"],
            format!(
                "cluster.election_ms = {} with cluster.heartbeat_ms = {}, expected an election timeout of at \
                 least 3 heartbeats ({}): one late heartbeat must not trigger an election",
                cluster.election.as_millis(),
                cluster.heartbeat.as_millis(),
                cluster.heartbeat.saturating_mul(3).as_millis(),
            ),
        );
    }
    at_most(found, "cluster.patience_ms", cluster.patience);
    if cluster.down_after < cluster.election.saturating_mul(2) {
        found.add(
            &["cluster.down_after_ms", "cluster.election_ms"],
            format!(
                "cluster.down_after_ms = {} with cluster.election_ms = {}, expected at least two \
                 election timeouts: a node that restarts must not lose its replicas",
                cluster.down_after.as_millis(),
                cluster.election.as_millis()
            ),
        );
    }
    // A batch of commands fits.
    let limit = cluster.request_limit.bytes();
    within(found, "cluster.request_limit", limit, MIB..=64 * GIB);
}

fn transfer(config: &Config, found: &mut Found) {
    let (window, log) = (config.transfer.window, config.transfer.catch_up_log);
    // Snapshots travel in pieces of 64 KiB.
    size_within(found, "transfer.window", window, 64 * KIB..=64 * MIB);
    if let Some(rate) = config.transfer.rate_limit {
        size_within(found, "transfer.rate_limit", rate, 64 * KIB..=TIB);
    }
    size_within(found, "transfer.catch_up_log", log, MIB..=64 * GIB);
}

fn backup(config: &Config, found: &mut Found) {
    let backup = &config.backup;
    let seconds = backup.interval_seconds.into();
    within(found, "backup.interval_seconds", seconds, 1..=300);
    let hours = backup.retention_hours.into();
    within(found, "backup.retention_hours", hours, 1..=100_000);
    let is_s3 = backup.url.as_ref().is_some_and(|it| it.starts_with("s3:"));
    for (key, is_unused) in [
        ("backup.endpoint", backup.endpoint.is_some() && !is_s3),
        ("backup.region", backup.region.is_some() && !is_s3),
    ] {
        if is_unused {
            found.add(
                &[key],
                "it has no effect, expected a backup.url that begins with s3://",
            );
        }
    }
    if backup.other_key_file.is_some() && backup.key_file.is_none() {
        found.add(
            &["backup.other_key_file"],
            "it only decrypts, expected backup.key_file too",
        );
    }
    if backup.key_file.is_some() && backup.url.is_none() {
        found.add(
            &["backup.key_file"],
            "it has no effect, expected backup.url too",
        );
    }
}

/// Names appear in the comma-separated fields of `INFO`.
fn name(found: &mut Found, key: &'static str, name: &str) {
    let allowed = |c: char| !c.is_control() && !c.is_whitespace() && !",=".contains(c);
    if !(1..=64).contains(&name.len()) || !name.chars().all(allowed) {
        found.add(
            &[key],
            format!("{name:?}, expected 1 to 64 bytes without spaces, commas and `=`"),
        );
    }
}

fn within(found: &mut Found, key: &'static str, value: u64, range: RangeInclusive<u64>) {
    if !range.contains(&value) {
        let (least, greatest) = range.into_inner();
        let message = format!("{value}, expected a number from {least} to {greatest}");
        found.add(&[key], message);
    }
}

fn size_within(found: &mut Found, key: &'static str, value: ByteSize, range: RangeInclusive<u64>) {
    if !range.contains(&value.bytes()) {
        let [least, greatest] = [*range.start(), *range.end()].map(ByteSize::from_bytes);
        let message = format!("{value}, expected a size from {least} to {greatest}");
        found.add(&[key], message);
    }
}

fn at_most(found: &mut Found, key: &'static str, timeout: Duration) {
    if timeout > GREATEST_TIMEOUT {
        let (millis, greatest) = (timeout.as_millis(), GREATEST_TIMEOUT.as_millis());
        found.add(&[key], format!("{millis}, expected at most {greatest}"));
    }
}

/// Whether it is certainly an address of a network.
fn is_far(address: &HostAddr) -> bool {
    let ip = address.host().parse();
    ip.is_ok_and(|ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified())
}

fn is_unspecified(address: &HostAddr) -> bool {
    address
        .host()
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_at_odds(text: &str) -> Vec<&'static str> {
        let config: Config = toml::from_str(text).unwrap();
        find(&config)
            .into_iter()
            .map(|contradiction| contradiction.keys[0])
            .collect()
    }

    #[test]
    fn the_defaults_agree_with_each_other() {
        assert_eq!(find(&Config::default()), []);
    }

    #[test]
    fn each_contradiction_is_found_by_its_key() {
        for (text, key) in [
            ("node.name = ''", "node.name"),
            ("node.name = 'a,b'", "node.name"),
            ("node.zone = ''", "node.zone"),
            ("node.zone = 'a b'", "node.zone"),
            ("node.data_dir = ''", "node.data_dir"),
            ("discovery.hosts = []", "discovery.hosts"),
            ("discovery.hosts = ['a:1', 'A:1']", "discovery.hosts"),
            ("discovery.hosts = ['0.0.0.0:1']", "discovery.hosts"),
            ("discovery.advertise = '[::]:1'", "discovery.advertise"),
            ("discovery.hosts = ['192.0.2.1:1']", "discovery.bind_host"),
            ("redis.reset_password = true", "redis.reset_password"),
            ("discovery.secret = '123456789012345'", "discovery.secret"),
            ("discovery.other_secret = 'none'", "discovery.other_secret"),
            ("discovery.other_secret = 'short'", "discovery.other_secret"),
            ("discovery.secret = 'none'", "discovery.secret"),
            ("redis.bind_port = 19919", "redis.bind_port"),
            ("redis.sentinel_port = 6379", "redis.sentinel_port"),
            ("redis.cluster_port = 6379", "redis.cluster_port"),
            ("redis.sentinel_name = 'a b'", "redis.sentinel_name"),
            ("redis.advertise = '0.0.0.0'", "redis.advertise"),
            ("redis.plaintext = false", "redis.plaintext"),
            ("redis.tls_port = 6380", "redis.tls_port"),
            ("http.tls = true", "http.tls"),
            ("discovery.tls = 'optional'", "discovery.tls"),
            ("tls.client_auth = 'required'", "tls.client_auth"),
            ("redis.max_clients = 0", "redis.max_clients"),
            (
                "redis.query_buffer_limit = '1KiB'",
                "redis.query_buffer_limit",
            ),
            ("redis.output_buffer_limit = 0", "redis.output_buffer_limit"),
            ("redis.pubsub_buffer_limit = 0", "redis.pubsub_buffer_limit"),
            ("storage.segment_size = '1023KiB'", "storage.segment_size"),
            ("storage.segment_size = '2GiB'", "storage.segment_size"),
            ("storage.snapshot_every = 1", "storage.snapshot_every"),
            ("cluster.shards = 0", "cluster.shards"),
            ("cluster.shards = 1025", "cluster.shards"),
            ("cluster.replicas = 0", "cluster.replicas"),
            ("cluster.replicas = 4", "cluster.replicas"),
            ("cluster.replicas = 9", "cluster.replicas"),
            ("cluster.heartbeat_ms = 1", "cluster.heartbeat_ms"),
            ("cluster.heartbeat_ms = 200", "cluster.election_ms"),
            ("cluster.election_ms = 299", "cluster.election_ms"),
            ("cluster.election_ms = 60001", "cluster.election_ms"),
            ("cluster.patience_ms = 60001", "cluster.patience_ms"),
            ("cluster.down_after_ms = 999", "cluster.down_after_ms"),
            ("cluster.request_limit = 1000", "cluster.request_limit"),
            ("transfer.window = '32KiB'", "transfer.window"),
            ("transfer.window = '65MiB'", "transfer.window"),
            ("transfer.rate_limit = 0", "transfer.rate_limit"),
            ("transfer.catch_up_log = '1023KiB'", "transfer.catch_up_log"),
        ] {
            assert_eq!(keys_at_odds(text), [key], "{text}");
        }
    }

    #[test]
    fn the_ends_of_each_range_are_within_it() {
        for text in [
            "cluster.shards = 1024",
            "redis.bind_port = 8379",
            "cluster.replicas = 7",
            "cluster.election_ms = 300",
            "cluster.heartbeat_ms = 166",
            "storage.segment_size = '1MiB'",
            "storage.segment_size = '1GiB'",
            "transfer.window = '64KiB'",
            "transfer.window = '64MiB'",
            "transfer.rate_limit = '64KiB'",
            "transfer.catch_up_log = '1MiB'",
            "redis.bind_port = 0\ndiscovery.bind_port = 0",
            "discovery.hosts = ['192.0.2.1:1']\ndiscovery.bind_host = '0.0.0.0'",
            "discovery.secret = '1234567890123456'",
            "discovery.hosts = ['192.0.2.1:1']\ndiscovery.advertise = '192.0.2.2:1'",
            "redis.bind_port = 19919\nredis.bind_host = '127.0.0.2'",
        ] {
            assert_eq!(keys_at_odds(text), [""; 0], "{text}");
        }
    }

    #[test]
    fn all_contradictions_are_told_at_once() {
        assert_eq!(
            keys_at_odds("cluster.shards = 0\ncluster.replicas = 2"),
            ["cluster.shards", "cluster.replicas"]
        );
    }
}
