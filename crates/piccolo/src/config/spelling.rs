//! The alternative spellings of values, rewritten to the one that `Config` deserializes.
//!
//! A value that is already in that spelling is never changed, and neither is one that is not
//! understood: deserialization then reports it.

use toml::Value;

use super::{Host, LOCALHOST};

/// Which spellings a key accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Only what its type parses.
    Text,
    /// Literal, and never shown.
    Secret,
    /// May start with `~`.
    Path,
    /// May be quoted.
    Integer,
    /// Also yes/no, on/off and 1/0.
    Bool,
    /// One of a few words, in any case.
    Word,
    /// A word, or a boolean for `required` and `off`.
    TlsMode,
    /// Empty for the default.
    BindHost,
    /// One string, or an array of its words.
    BindHosts,
    /// An array, or one comma-separated string.
    List,
    /// A list of addresses whose ports may be left out.
    Peers,
}

impl Kind {
    /// `peer_port` completes addresses that have no port.
    pub(super) fn normalize(self, value: &Value, peer_port: u16) -> Value {
        let text = value.as_str().map(str::trim);
        let normal = match self {
            Kind::Text | Kind::Secret | Kind::Path => None,
            Kind::Integer => text.and_then(|text| text.parse().ok()).map(Value::Integer),
            Kind::Bool => boolean(value).map(Value::Boolean),
            Kind::Word => text.map(word),
            Kind::TlsMode => match boolean(value) {
                Some(true) => Some("required".into()),
                Some(false) => Some("off".into()),
                None => text.map(word),
            },
            Kind::BindHost if text == Some("") => Some(LOCALHOST.to_string().into()),
            Kind::BindHost => text.map(Value::from),
            Kind::BindHosts => value.as_array().and_then(|items| {
                let words: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
                Some(words?.join(" ").into())
            }),
            Kind::List => list(value).map(Value::Array),
            Kind::Peers => list(value).map(|hosts| {
                Value::Array(
                    hosts
                        .into_iter()
                        .map(|host| with_port(host, peer_port))
                        .collect(),
                )
            }),
        };
        normal.unwrap_or_else(|| value.clone())
    }
}

pub(super) fn boolean(value: &Value) -> Option<bool> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_ascii_lowercase);
    match text.trim() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

fn word(text: &str) -> Value {
    text.to_ascii_lowercase().into()
}

fn list(value: &Value) -> Option<Vec<Value>> {
    let items = match value {
        Value::Array(items) => items.clone(),
        Value::String(text) => match text.trim().parse() {
            Ok(Value::Array(items)) => items,
            _ => return Some(split(text)),
        },
        _ => return None,
    };
    let parts = |item: Value| match item.as_str() {
        Some(text) if text.contains(',') => split(text),
        _ => vec![item],
    };
    Some(items.into_iter().flat_map(parts).collect())
}

fn split(text: &str) -> Vec<Value> {
    let items = text.split(',').map(str::trim);
    items
        .filter(|item| !item.is_empty())
        .map(Value::from)
        .collect()
}

fn with_port(address: Value, port: u16) -> Value {
    let Some(text) = address.as_str().map(str::trim) else {
        return address;
    };
    match text.parse::<Host>() {
        Ok(host) => format!("{host}:{port}").into(),
        Err(_) => text.into(),
    }
}
