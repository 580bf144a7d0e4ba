//! Keys set by `PICCOLO_<TABLE>_<KEY>`.
//!
//! Values are literal, not TOML, so a password needs no escaping. Other programs use the same
//! prefix, so an unknown variable is at most a warning.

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
];

pub(super) type Variables = BTreeMap<OsString, OsString>;

pub(super) fn entries(
    variables: &Variables,
    warnings: &mut Vec<Finding>,
) -> Vec<Result<Entry, Finding>> {
    let mut entries = Vec::new();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        let Some(rest) = name.strip_prefix("PICCOLO_") else {
            continue;
        };
        if NOT_KEYS.contains(&&*name) || is_service_link(&name, &value.to_string_lossy()) {
            continue;
        }
        let place = Place::Variable(name.to_string());
        let rest = rest.to_ascii_lowercase();
        let key = rest.replacen('_', ".", 1);
        match (keys::kind(&key), value.to_str()) {
            (None, _) => {
                warnings.extend(unknown(&rest, &key).map(|message| place.finding(message)));
            }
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
    matches!(keys::kind(key), Some(Kind::Secret | Kind::Peers))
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

/// The warning for a variable that was probably meant as a key.
fn unknown(bare: &str, key: &str) -> Option<String> {
    let has_table = keys::tables().contains(&keys::split(key).0);
    let meant = match has_table {
        true => keys::suggestion(key),
        false => keys::synonym(bare).or_else(|| {
            keys::names()
                .find(|key| keys::split(key).1 == bare)
                .map(str::to_owned)
        }),
    };
    let message = "not a configuration key, so it is ignored";
    match meant {
        Some(meant) => Some(format!("{message}; did you mean {}?", variable(&meant))),
        None => has_table.then(|| message.to_owned()),
    }
}
