//! The names of the configuration keys, and suggestions for a name that is not one of them.

use super::settings;
use super::spelling::Kind;

/// Every key outside `[settings]`, in the order of the fields of `Config`.
pub(super) const KEYS: &[(&str, Kind)] = &[
    ("node.name", Kind::Text),
    ("node.zone", Kind::Text),
    ("node.data_dir", Kind::Path),
    ("node.strict_ports", Kind::Bool),
    ("node.pid_file", Kind::Path),
    ("discovery.hosts", Kind::Peers),
    ("discovery.bind_host", Kind::BindHost),
    ("discovery.bind_port", Kind::Integer),
    ("discovery.advertise", Kind::Text),
    ("discovery.secret", Kind::Secret),
    ("discovery.secret_file", Kind::Path),
    ("discovery.other_secret", Kind::Secret),
    ("discovery.other_secret_file", Kind::Path),
    ("discovery.tls", Kind::TlsMode),
    ("redis.bind_host", Kind::BindHosts),
    ("redis.bind_port", Kind::Integer),
    ("redis.tls_port", Kind::Integer),
    ("redis.plaintext", Kind::Bool),
    ("redis.unix_socket", Kind::Path),
    ("redis.unix_socket_mode", Kind::Text),
    ("redis.advertise", Kind::Text),
    ("redis.sentinel_name", Kind::Text),
    ("redis.sentinel_port", Kind::Integer),
    ("redis.cluster_port", Kind::Integer),
    ("redis.cluster_tls", Kind::Bool),
    ("redis.max_clients", Kind::Integer),
    ("redis.password", Kind::Secret),
    ("redis.password_file", Kind::Path),
    ("redis.reset_password", Kind::Bool),
    ("redis.protected_mode", Kind::Bool),
    ("redis.io_uring", Kind::Bool),
    ("redis.query_buffer_limit", Kind::Text),
    ("redis.output_buffer_limit", Kind::Text),
    ("redis.pubsub_buffer_limit", Kind::Text),
    ("http.enabled", Kind::Bool),
    ("http.bind_host", Kind::BindHosts),
    ("http.bind_port", Kind::Integer),
    ("http.tls", Kind::Bool),
    ("http.allowed_hosts", Kind::List),
    ("http.allowed_origins", Kind::List),
    ("http.metrics_auth", Kind::Bool),
    ("tls.cert_file", Kind::Path),
    ("tls.key_file", Kind::Path),
    ("tls.ca_file", Kind::Path),
    ("tls.peer_ca_file", Kind::Path),
    ("tls.client_auth", Kind::TlsMode),
    ("storage.fsync", Kind::Word),
    ("storage.segment_size", Kind::Text),
    ("storage.snapshot_every", Kind::Text),
    ("tiering.disk_limit", Kind::Text),
    ("tiering.skip_damaged_writes", Kind::Bool),
    ("cluster.shards", Kind::Integer),
    ("cluster.replicas", Kind::Integer),
    ("cluster.heartbeat_ms", Kind::Integer),
    ("cluster.election_ms", Kind::Integer),
    ("cluster.patience_ms", Kind::Integer),
    ("cluster.down_after_ms", Kind::Integer),
    ("cluster.verify_interval_ms", Kind::Integer),
    ("cluster.reads", Kind::Word),
    ("cluster.request_limit", Kind::Text),
    ("transfer.window", Kind::Text),
    ("transfer.rate_limit", Kind::Text),
    ("transfer.catch_up_log", Kind::Text),
    ("backup.url", Kind::Text),
    ("backup.endpoint", Kind::Text),
    ("backup.region", Kind::Text),
    ("backup.interval_seconds", Kind::Integer),
    ("backup.retention_hours", Kind::Integer),
    ("backup.key_file", Kind::Path),
    ("backup.other_key_file", Kind::Path),
    ("log.level", Kind::Word),
    ("log.format", Kind::Word),
    ("log.file", Kind::Path),
];

/// Directives of redis.conf and other common names, with the keys that replace them.
const SYNONYMS: &[(&str, &str)] = &[
    ("port", "redis.bind_port"),
    ("bind", "redis.bind_host"),
    ("host", "redis.bind_host"),
    ("requirepass", "redis.password"),
    ("protected_mode", "redis.protected_mode"),
    ("dir", "node.data_dir"),
    ("availability_zone", "node.zone"),
    ("rack", "node.zone"),
    ("dbfilename", "node.data_dir"),
    ("appendonly", "storage.fsync"),
    ("appendfsync", "storage.fsync"),
    ("save", "storage.snapshot_every"),
    ("maxclients", "redis.max_clients"),
    ("unixsocket", "redis.unix_socket"),
    ("loglevel", "log.level"),
    ("replicaof", "discovery.hosts"),
    ("slaveof", "discovery.hosts"),
    ("peers", "discovery.hosts"),
    ("seeds", "discovery.hosts"),
    ("masterauth", "discovery.secret"),
    ("tls_ca_cert_file", "tls.ca_file"),
    ("tls_auth_clients", "tls.client_auth"),
    ("tls_replication", "discovery.tls"),
    ("client_query_buffer_limit", "redis.query_buffer_limit"),
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|(name, _)| *name)
}

pub(super) fn kind(key: &str) -> Option<Kind> {
    KEYS.iter()
        .find(|(name, _)| *name == key)
        .map(|(_, kind)| *kind)
        .or_else(|| settings::by_key(key).map(|_| Kind::Text))
}

/// Whether the value of a key may be a secret. The name may be misspelt.
pub(crate) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_suspicious = ["pas", "sec", "auth"]
        .iter()
        .any(|part| name.contains(part));
    kind(&name).map_or(is_suspicious, |kind| kind == Kind::Secret)
}

pub(super) fn tables() -> Vec<&'static str> {
    let mut tables: Vec<&str> = names().map(|key| split(key).0).collect();
    tables.dedup();
    tables.push(settings::TABLE);
    tables
}

/// The table, which may be empty, and the name in it.
pub(super) fn split(key: &str) -> (&str, &str) {
    key.split_once('.').unwrap_or(("", key))
}

/// The key that does what a redis.conf directive does.
pub(super) fn synonym(directive: &str) -> Option<String> {
    let directive = directive.to_ascii_lowercase().replace('-', "_");
    let found = SYNONYMS.iter().find(|(name, _)| *name == directive);
    found
        .map(|(_, key)| (*key).to_owned())
        .or_else(|| settings::by_name(&directive).map(|setting| settings::key(setting.name())))
}

/// The key that was probably meant; `None` rather than a far-fetched one.
pub(super) fn suggestion(wanted: &str) -> Option<String> {
    let wanted = wanted.to_ascii_lowercase().replace('-', "_");
    let (table, name) = split(&wanted);
    let siblings = || names().filter(|key| split(key).0 == table);
    let has_word = |key: &&str| split(key).1.split('_').any(|word| word == name);
    let in_table =
        nearest(name, siblings(), |key| split(key).1).or_else(|| siblings().find(has_word));
    let elsewhere = || {
        let misplaced = nearest(name, names(), |key| split(key).1);
        nearest(&wanted, names(), |key| key)
            .or(misplaced)
            .map(str::to_owned)
    };
    in_table
        .map(str::to_owned)
        .or_else(|| synonym(name))
        .or_else(elsewhere)
        .or_else(|| settings::nearest(name))
}

/// The candidate whose `part` differs least from `wanted`, if a typo can explain the difference.
pub(super) fn nearest(
    wanted: &str,
    candidates: impl Iterator<Item = &'static str>,
    part: fn(&str) -> &str,
) -> Option<&'static str> {
    let edits_max = (wanted.len() / 3).min(2);
    candidates
        .filter(|candidate| part(candidate).len().abs_diff(wanted.len()) <= edits_max)
        .map(|candidate| {
            (
                strsim::damerau_levenshtein(wanted, part(candidate)),
                candidate,
            )
        })
        .filter(|(edits, _)| *edits <= edits_max)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}

/// The error message for a key or table that does not exist.
pub(super) fn unknown(key: &str) -> String {
    let siblings = names()
        .map(split)
        .filter(|(table, _)| *table == split(key).0);
    let siblings: Vec<&str> = siblings.map(|(_, name)| name).collect();
    let expected = match siblings.is_empty() {
        true if split(key).0 == settings::TABLE => {
            "the cluster settings in docs/configuration.md".to_owned()
        }
        true => format!("the tables {}", tables().join(", ")),
        false => siblings.join(", "),
    };
    let shown = key.escape_debug();
    match suggestion(key) {
        Some(meant) => {
            format!("unknown key `{shown}`, did you mean `{meant}`? expected one of {expected}")
        }
        None => format!("unknown key `{shown}`, expected one of {expected}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggestion_is_the_key_that_was_meant() {
        for (written, meant) in [
            ("discovery.bind_prot", "discovery.bind_port"),
            ("redis.bindport", "redis.bind_port"),
            ("hosts", "discovery.hosts"),
            ("fsync", "storage.fsync"),
            ("discovery.host", "discovery.hosts"),
            ("cluster.election", "cluster.election_ms"),
            ("http.port", "http.bind_port"),
            ("redis.requirepass", "redis.password"),
            ("storage.data-dir", "node.data_dir"),
            ("tls-cert-file", "tls.cert_file"),
        ] {
            assert_eq!(suggestion(written).as_deref(), Some(meant), "{written}");
        }
        assert_eq!(suggestion("redis.daemonize"), None);
        assert!(SYNONYMS.iter().all(|(_, key)| kind(key).is_some()));
    }

    #[test]
    fn an_unknown_key_is_reported_with_the_known_ones() {
        assert_eq!(
            unknown("log.levle"),
            "unknown key `log.levle`, did you mean `log.level`? expected one of level, format, file"
        );
        assert!(unknown("loging").contains("node, discovery, redis, http, tls, storage"));
    }
}
