//! Known differences from one version of Redis, with their reasons. The other version checks these replies.

use golden::Value;

use super::allowed::{self, called};
use super::steps::Call;

/// [`allowed::alike`] for a Redis of that major version.
pub(crate) fn alike(major: u8, call: &Call, ours: &Value, redis: &Value) -> bool {
    allowed::alike(call, ours, redis)
        || match major {
            7 => alike_in_7(call, ours, redis),
            _ => alike_in_8(call, ours, redis),
        }
}

/// Redis 7.0 prints scores with 17 digits, and coordinates with 17 decimals.
fn alike_in_7(call: &Call, ours: &Value, redis: &Value) -> bool {
    let print: fn(f64) -> String =
        match commands::by_name(&called(call)[0]).map(|command| command.spec.group) {
            Some("sorted-set") => |score| format!("{score:.16e}"),
            Some("geo") => |coordinate| format!("{coordinate:.17}"),
            _ => return false,
        };
    allowed::alike(call, &reprinted(ours, print), &reprinted(redis, print))
}

fn reprinted(value: &Value, print: fn(f64) -> String) -> Value {
    let text = |bytes: &[u8]| str::from_utf8(bytes).ok()?.parse().ok().map(print);
    let changed = match value {
        Value::Bulk(bytes) => text(bytes).map(Value::bulk),
        Value::Double(digits) => text(digits.as_bytes()).map(Value::Double),
        Value::Array(values) => Some(Value::Array(
            values.iter().map(|value| reprinted(value, print)).collect(),
        )),
        _ => None,
    };
    changed.unwrap_or_else(|| value.clone())
}

fn alike_in_8(call: &Call, ours: &Value, redis: &Value) -> bool {
    let name = called(call)[0].to_ascii_uppercase();
    let refuses =
        |reply: &Value, start: &str| matches!(reply, Value::Error(text) if text.starts_with(start));
    match name.as_slice() {
        // It has an error of its own for a timeout that overflows.
        _ if refuses(redis, "ERR timeout is out of range") => true,
        // It checks the arguments before it looks at the key.
        b"BITCOUNT" | b"BITPOS" => refuses(redis, "ERR"),
        // The error has another text.
        b"XREAD" | b"XREADGROUP" => {
            refuses(ours, "ERR Unbalanced") && refuses(redis, "ERR Unbalanced")
        }
        // It calls a small list `listpack`.
        b"OBJECT" => *ours == Value::bulk("quicklist") && *redis == Value::bulk("listpack"),
        // It has fields for idempotent XADD and for XNACK.
        b"XINFO" => allowed::alike(call, ours, &without_new_fields(redis)),
        _ => false,
    }
}

fn without_new_fields(value: &Value) -> Value {
    let is_new = |name: &Value| {
        let starts = ["idmp-", "pids-", "iids-", "nacked-"];
        matches!(name, Value::Bulk(name) if starts.iter().any(|start| name.starts_with(start.as_bytes())))
    };
    match value {
        Value::Array(values) => {
            let pairs = values.chunks(2).filter(|pair| !is_new(&pair[0]));
            Value::Array(pairs.flatten().map(without_new_fields).collect())
        }
        Value::Map(pairs) => {
            let pairs = pairs.iter().filter(|(name, _)| !is_new(name));
            Value::Map(
                pairs
                    .map(|(name, value)| (name.clone(), without_new_fields(value)))
                    .collect(),
            )
        }
        other => other.clone(),
    }
}

/// A reply to DUMP, converted as `piccolo import` does: RESTORE refuses RDB versions after that of Redis 7.2. None for
/// a type that cannot be converted, such as the streams of Redis 8.8.
pub(crate) fn readable(dumped: Value) -> Option<Value> {
    match dumped {
        Value::Bulk(payload) => rdb::adopt(payload).unwrap().ok().map(Value::Bulk),
        other => Some(other),
    }
}
