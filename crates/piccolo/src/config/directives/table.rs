//! The directives of Redis 8.8 and Valkey 9.1 that are not cluster settings.

/// Those that set a key to their value.
pub(super) const KEYS: &[(&str, &str)] = &[
    ("appendfsync", "storage.fsync"),
    ("availability-zone", "node.zone"),
    ("bind", "redis.bind_host"),
    ("client-query-buffer-limit", "redis.query_buffer_limit"),
    ("dir", "node.data_dir"),
    ("logfile", "log.file"),
    ("maxclients", "redis.max_clients"),
    ("pidfile", "node.pid_file"),
    ("port", "redis.bind_port"),
    ("protected-mode", "redis.protected_mode"),
    ("requirepass", "redis.password"),
    ("tls-auth-clients", "tls.client_auth"),
    ("tls-ca-cert-file", "tls.ca_file"),
    ("tls-cert-file", "tls.cert_file"),
    ("tls-key-file", "tls.key_file"),
    ("tls-port", "redis.tls_port"),
    ("unixsocket", "redis.unix_socket"),
    ("unixsocketperm", "redis.unix_socket_mode"),
];

const USERS: &str = "remove it, and create users once with ACL SETUSER, which stores them with the data; `requirepass` sets the default user's password";
const CIPHERS: &str = "remove it; only AEAD ciphers with forward secrecy are offered";

/// Those that cannot be honoured: the values that ask for nothing, in lower case, and the remedy for any other.
pub(super) const REFUSED: &[(&str, &[&str], &str)] = &[
    ("aclfile", &[""], USERS),
    (
        "cluster-enabled",
        &["no"],
        "nodes with the same discovery.hosts form a cluster, and redis.cluster_port serves Redis Cluster clients",
    ),
    (
        "daemonize",
        &["no"],
        "a node runs in the foreground; add `--daemonize no`, and start it with `&` or a service manager",
    ),
    (
        "import-mode",
        &["no"],
        "copy the data with `piccolo import --follow`",
    ),
    (
        "loadmodule",
        &[],
        "modules cannot be loaded, but JSON, Bloom filters and vector sets are built in; remove it if the application needs no other",
    ),
    (
        "proto-max-bulk-len",
        &["512mb", "536870912"],
        "the limit is always 512mb; client-query-buffer-limit sets a lower one for requests",
    ),
    ("rdma-port", &["0"], "clients must use TCP or a Unix socket"),
    (
        "rename-command",
        &[],
        "deny the command instead, as with ACL SETUSER default -flushall",
    ),
    (
        "replicaof",
        &["", "no one"],
        "nodes with the same discovery.hosts replicate each other; to copy a Redis, run `piccolo import --follow`",
    ),
    (
        "sentinel",
        &[],
        "every node answers Sentinel clients itself; set redis.sentinel_name and redis.sentinel_port",
    ),
    (
        "tls-auth-clients-user",
        &["off"],
        "clients must choose their user with AUTH",
    ),
    (
        "tls-ca-cert-dir",
        &[""],
        "join the certificates into one tls-ca-cert-file",
    ),
    ("tls-ciphers", &[""], CIPHERS),
    ("tls-ciphersuites", &[""], CIPHERS),
    (
        "tls-key-file-pass",
        &[""],
        "remove the key's passphrase with `openssl pkey`",
    ),
    (
        "tls-protocols",
        &["", "tlsv1.2", "tlsv1.2 tlsv1.3", "tlsv1.3 tlsv1.2"],
        "remove it; TLS 1.2 and 1.3 are always offered",
    ),
    (
        "unixsocketgroup",
        &[""],
        "give the socket's directory that group and the setgid bit",
    ),
    // CONFIG REWRITE writes these.
    (
        "user",
        &[
            "default on nopass ~* &* +@all",
            "default on nopass sanitize-payload ~* &* +@all",
            "default on sanitize-payload nopass ~* &* +@all",
        ],
        USERS,
    ),
];

/// Those that tune a mechanism which Piccolo lacks. A `*` stands for any ending.
const WITHOUT_EFFECT: &str = "
    active-defrag-* always-show-logo aof-* aof_rewrite_cpulist appenddirname appendfilename array-*
    bgsave-cpulist bgsave_cpulist bind-source-addr bio-cpulist bio_cpulist cluster-* commandlog-* dbfilename
    disable-thp dual-channel-replication-enabled enable-debug-command enable-module-command enable-protected-configs
    events-per-io-thread extended-redis-compatibility hash-seed hide-user-data-from-log ignore-warnings io-threads*
    key-memory-histograms list-max-ziplist-* locale-collate log-format log-timestamp-format lookahead
    lua-replicate-commands masterauth max-new-* mptcp prefetch-batch-max-size primaryauth primaryuser rdb-*
    rdbchecksum rdma-* repl-* replica-* server-cpulist server_cpulist set-proc-title slot-migration-*
    slowlog-entry-* socket-mark-id supervised syslog-* tcp-backlog tls-auto-reload-interval tls-client-* tls-cluster
    tls-dh-params-file tls-prefer-server-ciphers tls-replication tls-session-* vset-*";

pub(super) fn is_without_effect(name: &str) -> bool {
    WITHOUT_EFFECT
        .split_whitespace()
        .any(|it| match it.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == it,
        })
}

/// The names to suggest for a misspelt one.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let named = KEYS
        .iter()
        .map(|it| it.0)
        .chain(REFUSED.iter().map(|it| it.0));
    named.chain(["appendonly", "include"])
}
