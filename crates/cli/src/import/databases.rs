//! How many databases a server has, and what becomes of the keys of further ones.

use std::sync::Once;

use anyhow::Result;
use base::Db;
use resp::Value;
use resp::client::request;

use crate::link::Link;
use crate::progress;

/// The reason under which skipped keys are listed.
pub(super) const MISSING: &str = "keys of databases that the target does not have";

/// The number of databases of a server.
pub(super) fn count(link: &mut Link<'_>) -> Result<u64> {
    let mut bytes = Vec::new();
    request(&mut bytes, &[b"CONFIG", b"GET", b"databases"]);
    if let [Value::Array(pair)] = &link.ask(0, &bytes, 1)?.replies[..]
        && let [_, Value::Bulk(digits)] = &pair[..]
        && let Ok(count) = String::from_utf8_lossy(digits).parse()
    {
        return Ok(count);
    }
    // The user may not read settings. Assuming the default would hide keys.
    for db in Db::COUNT_MIN..Db::COUNT_MAX {
        bytes.clear();
        request(&mut bytes, &[b"SELECT", db.to_string().as_bytes()]);
        request(&mut bytes, &[b"SELECT", b"0"]);
        if let [Value::Error(_), _] = link.ask(0, &bytes, 2)?.replies[..] {
            return Ok(db as u64);
        }
    }
    Ok(Db::COUNT_MAX as u64)
}

/// What to do about a database that a target with `count` of them lacks.
pub(super) fn advice(count: u64) -> String {
    format!(
        "the target has only the databases 0 to {}; `CONFIG SET databases N` raises their number, up to {}",
        count.saturating_sub(1),
        Db::COUNT_MAX
    )
}

/// Warns once that keys are skipped, and returns [`MISSING`].
pub(super) fn warn_of_missing(count: u64) -> &'static str {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| progress::note(&format!("warning: keys are skipped: {}", advice(count))));
    MISSING
}
