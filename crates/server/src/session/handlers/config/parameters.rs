//! The `CONFIG` parameters of this node only. [`crate::settings`] has the cluster-wide ones.

use std::str::FromStr;

use resp::Limits;
use runtime::Fsync;

use crate::ports::open_files::allow_clients;
use crate::shared::Shared;

/// One parameter of a node.
pub(crate) struct Parameter {
    /// Redis's name.
    pub(crate) name: &'static str,
    /// Returns the current value.
    pub(crate) get: fn(&Shared) -> String,
    pub(crate) set: Set,
}

/// How `CONFIG SET` handles a parameter.
pub(crate) enum Set {
    /// `maxclients`, the only parameter that can change at run time.
    MaxClients,
    /// Fixed at startup by this configuration key.
    AtStart(&'static str),
    /// Immutable, for this reason.
    Never(&'static str),
}

impl Parameter {
    /// Whether `value` differs from the current one. Setting the current value is always accepted.
    pub(super) fn differs(&self, shared: &Shared, value: &[u8]) -> bool {
        !(self.get)(shared)
            .as_bytes()
            .eq_ignore_ascii_case(value.trim_ascii())
    }
}

/// All parameters, sorted by name.
pub(crate) const PARAMETERS: &[Parameter] = &[
    Parameter {
        name: "appendfsync",
        get: |shared| match shared.store().fsync() {
            Fsync::Always => "always".into(),
            Fsync::EverySec => "everysec".into(),
            Fsync::Never => "no".into(),
        },
        set: Set::AtStart("storage.fsync"),
    },
    Parameter {
        name: "appendonly",
        get: |_| "yes".into(),
        set: Set::Never("the write-ahead log cannot be disabled"),
    },
    Parameter {
        name: "bind",
        get: |shared| shared.facts.redis_address.ip().to_string(),
        set: Set::AtStart("redis.bind_host"),
    },
    Parameter {
        name: "client-query-buffer-limit",
        get: |shared| shared.config.query_limit_bytes.to_string(),
        set: Set::AtStart("redis.query_buffer_limit"),
    },
    Parameter {
        name: "cluster-enabled",
        get: |_| "no".into(),
        set: Set::Never("clients see the cluster as one standalone Redis"),
    },
    Parameter {
        name: "daemonize",
        get: |_| "no".into(),
        set: Set::Never("can't set immutable config: a node runs in the foreground"),
    },
    Parameter {
        name: "io-threads",
        get: |shared| shared.store().cores().to_string(),
        set: Set::Never("it is set at startup with --threads"),
    },
    Parameter {
        name: "logfile",
        get: |shared| shared.facts.log_file.clone(),
        set: Set::AtStart("log.file"),
    },
    Parameter {
        name: "masterauth",
        get: |_| String::new(),
        set: Set::Never(FOLLOWS),
    },
    Parameter {
        name: "maxclients",
        get: |shared| shared.max_clients().to_string(),
        set: Set::MaxClients,
    },
    Parameter {
        name: "port",
        get: |shared| match shared.facts.redis_address {
            address if shared.facts.tls_address == Some(address) => "0".into(),
            address => address.port().to_string(),
        },
        set: Set::AtStart("redis.bind_port"),
    },
    Parameter {
        name: "protected-mode",
        get: |shared| {
            if shared.config.protected {
                "yes".into()
            } else {
                "no".into()
            }
        },
        set: Set::Never(
            "it is determined by redis.bind_host and redis.protected_mode in the configuration",
        ),
    },
    Parameter {
        name: "proto-max-bulk-len",
        get: |_| Limits::default().bulk_bytes.to_string(),
        set: Set::Never("the length of a string is limited to 512 MiB"),
    },
    Parameter {
        name: "rdbchecksum",
        get: |_| "yes".into(),
        set: Set::Never("checksums are always enabled"),
    },
    Parameter {
        name: "replicaof",
        get: |_| String::new(),
        set: Set::Never(FOLLOWS),
    },
    Parameter {
        name: "slaveof",
        get: |_| String::new(),
        set: Set::Never(FOLLOWS),
    },
    Parameter {
        name: "tls-port",
        get: |shared| {
            shared
                .facts
                .tls_address
                .map_or(0, |address| address.port())
                .to_string()
        },
        set: Set::AtStart("redis.tls_port"),
    },
    Parameter {
        name: "unixsocket",
        get: |shared| {
            shared
                .facts
                .unix_socket
                .clone()
                .unwrap_or_default()
                .display()
                .to_string()
        },
        set: Set::AtStart("redis.unix_socket"),
    },
];

const FOLLOWS: &str = "replication uses Raft; see the `cluster` section of the configuration";

/// Reads a value of `maxclients`, and raises the open file limit for it.
pub(super) fn max_clients(shared: &Shared, value: &[u8]) -> Result<usize, String> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    let most = i128::from_str(text).map_err(|_| "argument couldn't be parsed into an integer")?;
    let most = u32::try_from(most)
        .ok()
        .filter(|most| *most > 0)
        .ok_or("argument must be between 1 and 4294967295 inclusive")?;
    match allow_clients(most, shared.store().cores()) {
        allowed if allowed < most => Err(format!(
            "the open file limit allows {allowed} clients; raise it (ulimit -n) and restart the node"
        )),
        _ => Ok(most as usize),
    }
}
