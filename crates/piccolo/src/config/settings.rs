//! The `[settings]` table: initial values for what `CONFIG SET` changes.

use server::ClusterSetting;
use toml::Value;

use super::{ByteSize, keys, spelling};

pub(super) const TABLE: &str = "settings";

/// Words may be joined by `_`, as in environment variables.
pub(super) fn by_name(name: &str) -> Option<ClusterSetting> {
    ClusterSetting::by_name(&name.replace('_', "-"))
}

pub(super) fn by_key(key: &str) -> Option<ClusterSetting> {
    by_name(key.strip_prefix(TABLE)?.strip_prefix('.')?)
}

pub(super) fn key(name: &str) -> String {
    format!("{TABLE}.{name}")
}

/// The key of the setting that a misspelt name means.
pub(super) fn nearest(name: &str) -> Option<String> {
    let names = ClusterSetting::all().map(ClusterSetting::name);
    keys::nearest(&name.replace('_', "-"), names, |name| name).map(key)
}

/// The value in its stored form.
pub(super) fn parse(setting: ClusterSetting, value: &Value) -> Result<String, String> {
    let text = match value {
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        value => text(value),
    };
    if setting.is_size() {
        let size: ByteSize = text.parse().map_err(|reason| {
            format!("invalid value: {text:?} ({reason}), expected a size such as \"64MiB\"")
        })?;
        return setting.parse(&size.bytes().to_string());
    }
    setting.parse(&text).or_else(|error| {
        let word = spelling::boolean(value).map(|is_on| if is_on { "yes" } else { "no" });
        word.and_then(|word| setting.parse(word).ok())
            .ok_or_else(|| format!("invalid value: {text:?}: {error}"))
    })
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), |text| text.trim().to_owned())
}
