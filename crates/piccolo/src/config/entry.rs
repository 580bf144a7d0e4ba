//! One key with its value and the place where it was set.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use serde::Deserialize;
use toml::{Table, Value};

use super::spelling::Kind;
use super::{Config, PEER_PORT, keys, settings};

const NOT_EXPANDED: &str = "variables are not expanded";

/// What a message points at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// Both count from 1; columns are characters.
    File {
        path: PathBuf,
        line: usize,
        column: usize,
    },
    /// The name of an environment variable.
    Variable(String),
    /// The option as it was given, without the value of a secret.
    Option(String),
    /// None of the keys concerned was set.
    Default,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File { path, line, column } => write!(f, "{}:{line}:{column}", path.display()),
            Place::Variable(text) | Place::Option(text) => f.write_str(text),
            Place::Default => f.write_str("the defaults"),
        }
    }
}

impl Place {
    pub(super) fn finding(&self, message: impl Into<String>) -> Finding {
        Finding {
            place: self.clone(),
            message: message.into(),
        }
    }
}

/// An error or a warning.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {message}")]
pub(crate) struct Finding {
    place: Place,
    message: String,
}

/// A known key with a value of the right type.
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) kind: Kind,
    /// As it was written.
    pub(super) value: Value,
    pub(super) place: Place,
}

impl Entry {
    pub(super) fn new(key: &str, value: Value, place: Place) -> Result<Entry, Finding> {
        let kind = keys::kind(key).ok_or_else(|| place.finding(keys::unknown(key)))?;
        let entry = Entry {
            key: key.to_owned(),
            kind,
            value,
            place,
        };
        let Err(error) = entry.validate() else {
            return Ok(entry);
        };
        Err(match entry.has_variable() {
            true => entry.unexpanded(),
            false => entry.finding(error),
        })
    }

    fn validate(&self) -> Result<(), String> {
        if let Some(setting) = settings::by_key(&self.key) {
            return settings::parse(setting, &self.value).map(drop);
        }
        let mut alone = Table::new();
        self.put_into(&mut alone, PEER_PORT);
        Config::deserialize(alone)
            .map(drop)
            .map_err(|error| one_line(&error))
    }

    /// Parses the `KEY=VALUE` of `--set`. The value is TOML; if it is not, or has the wrong type, it
    /// is a string.
    pub(super) fn from_option(option: &str) -> Result<Entry, Finding> {
        let Some((key, raw)) = option.split_once('=') else {
            let key = option.split([' ', ':']).next().unwrap_or_default();
            return Err(Place::Option(format!("--set {key}")).finding("no `=`, expected KEY=VALUE"));
        };
        let place = Place::Option(format!(
            "--set {key}={}",
            if keys::is_secret(key) {
                "<redacted>"
            } else {
                raw
            }
        ));
        let (key, raw) = (key.trim(), raw.trim());
        let entry = |value| Entry::new(key, value, place.clone());
        let is_bare = !raw.starts_with(['"', '\'', '[', '{']) || is_ipv6(raw);
        match raw.parse() {
            Ok(value) if is_bare => {
                entry(value).or_else(|error| entry(raw.into()).map_err(|_| error))
            }
            Ok(value) => entry(value),
            Err(_) if is_bare => entry(raw.into()),
            Err(error) => Err(place.finding(format!("{key}: {}", one_line(&error)))),
        }
    }

    pub(super) fn finding(&self, message: impl fmt::Display) -> Finding {
        self.place.finding(format!("{}: {message}", self.key))
    }

    /// Refuses a value whose author expected a shell to expand it. Taken literally, it would be a well-known password, or
    /// the wrong place for data.
    pub(super) fn check_expanded(&self) -> Result<(), Finding> {
        match self.has_variable() {
            true => Err(self.unexpanded()),
            false => Ok(()),
        }
    }

    fn unexpanded(&self) -> Finding {
        let name = variable(&self.key);
        self.finding(match self.kind {
            Kind::Secret => format!("{NOT_EXPANDED}; give the secret itself, or put one that looks like a variable in the file that {name}_FILE names"),
            _ => format!("{NOT_EXPANDED}; set {name} to the value itself"),
        })
    }

    /// A warning if a secret ends in a line break, as after `echo secret | base64`.
    pub(super) fn trailing_newline(&self) -> Option<Finding> {
        (self.kind == Kind::Secret && self.value.as_str()?.ends_with(['\n', '\r'])).then(|| {
            self.finding("ends in a newline, which is part of the secret; if that is not intended, create it with `printf` or `echo -n`")
        })
    }

    /// A warning if it is a setting that exists only for compatibility.
    pub(super) fn without_effect(&self) -> Option<Finding> {
        let reason = settings::by_key(&self.key)?.why_ignored()?;
        Some(self.finding(format!("has no effect: {reason}")))
    }

    fn has_variable(&self) -> bool {
        let is_path_variable = self.kind == Kind::Path
            && self
                .value
                .as_str()
                .is_some_and(|path| path.starts_with('$'));
        let is_reference = |rest: &str| {
            rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && rest.contains('}')
        };
        is_path_variable || self.value.to_string().split("${").skip(1).any(is_reference)
    }

    pub(super) fn put_into(&self, document: &mut Table, peer_port: u16) {
        let (table, name) = keys::split(&self.key);
        let table = document.entry(table).or_insert(Table::new().into());
        let table = table.as_table_mut().expect("only tables are inserted");
        table.insert(name.to_owned(), self.kind.normalize(&self.value, peer_port));
    }
}

/// The environment variable for a key.
pub(super) fn variable(key: &str) -> String {
    format!(
        "PICCOLO_{}",
        key.to_ascii_uppercase().replace(['.', '-'], "_")
    )
}

pub(super) fn one_line(error: &toml::de::Error) -> String {
    error.message().trim_end().replace('\n', ", ")
}

/// Whether the opening bracket belongs to an IPv6 address rather than to an array.
fn is_ipv6(raw: &str) -> bool {
    let inner = raw.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    inner.is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok())
}
