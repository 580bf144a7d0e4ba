//! Keys set by `PICCOLO_<TABLE>_<KEY>`.
//!
//! Values are literal, not TOML, so a password needs no escaping. Other programs use the same
//! prefix, so an unknown variable is an error only if it resembles a key that protects data and is not set.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::entry::{Entry, Finding, Place, variable};
use super::keys;
use super::spelling::Kind;

/// The password that subcommands send to a node.
pub(super) const CLIENT_PASSWORD: &str = "PICCOLO_PASSWORD";
/// Variables of the subcommands and of `cargo xtask` that resemble keys.
const NOT_KEYS: &[&str] = &[
    CLIENT_PASSWORD,
    crate::tiering::TEST_MODE,
    crate::tiering::TEST_READ_DELAY,
    "PICCOLO_NODE_MODULES",
    "PICCOLO_REDIS_BENCHMARK",
    "PICCOLO_REDIS_CLI",
    "PICCOLO_REDIS_RS",
];

/// The keys whose default can expose or lose data, without any suffix `_file`.
const PROTECTIONS: &[&str] = &[
    "backup.key",
    "backup.url",
    "discovery.hosts",
    "discovery.secret",
    "discovery.tls",
    "http.tls",
    "node.data_dir",
    "redis.password",
    "redis.plaintext",
    "tls.client_auth",
];

/// Names without a table that can only mean one of those.
const CLEAR_NAMES: &[&str] = &["requirepass", "data_dir"];

pub(super) type Variables = BTreeMap<OsString, OsString>;

/// The variables that may be meant for a node: their place, their name in lower case without the prefix, and their value.
fn own(variables: &Variables) -> impl Iterator<Item = (Place, String, &OsString)> {
    variables.iter().filter_map(|(name, value)| {
        let name = name.to_string_lossy();
        let bare = name.strip_prefix("PICCOLO_")?.to_ascii_lowercase();
        let is_foreign =
            NOT_KEYS.contains(&&*name) || is_service_link(&name, &value.to_string_lossy());
        (!is_foreign).then(|| (Place::Variable(name.to_string()), bare, value))
    })
}

pub(super) fn entries(variables: &Variables) -> Vec<Result<Entry, Finding>> {
    let mut entries = Vec::new();
    for (place, bare, value) in own(variables) {
        let key = bare.replacen('_', ".", 1);
        match (keys::kind(&key), value.to_str()) {
            (None, _) => {}
            (_, None) => entries.push(Err(place.finding("the value is not valid UTF-8"))),
            (_, Some("")) if is_essential(&key, variables) => entries.push(Err(
                place.finding("the value is empty; set one or remove the variable")
            )),
            // Templates leave unused variables empty.
            (_, Some("")) => {}
            (_, Some(value)) => entries.push(Entry::new(&key, value.into(), place)),
        }
    }
    entries
}

/// Whether ignoring the key could start the node unprotected, or as a cluster of its own.
fn is_essential(key: &str, variables: &Variables) -> bool {
    let key = key.trim_end_matches("_file");
    let is_empty = |key: &str| {
        variables
            .get(&OsString::from(variable(key)))
            .is_none_or(|value| value.is_empty())
    };
    let encrypts = key == "backup.key" && !is_empty("backup.url");
    (encrypts || matches!(keys::kind(key), Some(Kind::Secret | Kind::Peers)))
        && is_empty(key)
        && is_empty(&format!("{key}_file"))
}

/// Whether Kubernetes injected it for a service. One named `piccolo-redis-tls` even yields the
/// variable of a key: `PICCOLO_REDIS_TLS_PORT=tcp://10.0.0.1:6380`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let names_a_port = name
        .split("_PORT_")
        .skip(1)
        .any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    name.ends_with("_PORT") && is_url
        || names_a_port
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
}

/// The warnings for variables that were probably meant as keys. `entries` are those of all sources.
///
/// # Errors
/// Ignoring one would leave the node without a secret, its hosts, its data directory, its backup, the backup's key or TLS.
pub(super) fn check_unknown(
    variables: &Variables,
    entries: &[Entry],
) -> Result<Vec<Finding>, Finding> {
    let is_missing = |key: &str| {
        let base = |key| str::trim_end_matches(key, "_file");
        PROTECTIONS.contains(&base(key)) && entries.iter().all(|it| base(&it.key) != base(key))
    };
    let mut warnings = Vec::new();
    for (place, bare, value) in own(variables) {
        let key = bare.replacen('_', ".", 1);
        if keys::kind(&key).is_some() {
            continue;
        }
        let has_table = keys::tables().contains(&keys::split(&key).0);
        let meant = match has_table {
            true => keys::suggestion(&key),
            false => keys::synonym(&bare).or_else(|| {
                keys::names()
                    .find(|key| keys::split(key).1 == bare)
                    .map(str::to_owned)
            }),
        };
        // Applications that share the environment have variables such as `PICCOLO_URL` and `PICCOLO_REDIS_URL`.
        let is_clear = |meant: &str| {
            keys::split(meant).0 == keys::split(&key).0 || CLEAR_NAMES.contains(&&*bare)
        };
        let ignored = "not a configuration key, so it is ignored";
        match meant {
            Some(meant) if is_clear(&meant) && is_missing(&meant) && !value.is_empty() => {
                return Err(place.finding(format!(
                    "not a configuration key, and {meant} is not set; rename it to {}, or remove it",
                    variable(&meant)
                )));
            }
            Some(meant) => warnings
                .push(place.finding(format!("{ignored}; did you mean {}?", variable(&meant)))),
            None => warnings.extend(has_table.then(|| place.finding(ignored))),
        }
    }
    Ok(warnings)
}
