//! Converts replies to Lua values, and the return values of scripts to replies.

use std::borrow::Cow;

use base::{DoubleText, Feature, Format};
use command_spec::Reply;
use command_spec::estimate::transient;
use handlers::numbers::score;
use keyspace::Keyspace;
use script::{Error, Heap, TableRef, Value};

use crate::format1;

/// The maximum nesting depth of a returned table, so that the reply can be sent between nodes.
const MAX_DEPTH: usize = 150;
/// The maximum nesting depth in the formats before JSON documents.
const EARLIER_MAX_DEPTH: usize = 30;
/// The maximum size of a script's reply.
const MAX_BYTES: usize = 128 << 20;
/// The overhead counted for each value. An oversized reply rolls the script back, so all replicas must agree on this number, and changing
/// it needs a new format.
const VALUE_BYTES: usize = 32;

/// A table with one field.
fn field(heap: &mut Heap, name: &str, value: Value) -> Result<Value, Error> {
    let table = heap.table()?;
    heap.set_field(table, name, value)?;
    Ok(Value::Table(table))
}

fn text(heap: &mut Heap, name: &str, text: &[u8]) -> Result<Value, Error> {
    let text = heap.string(text)?;
    field(heap, name, text)
}

/// Converts a reply to a Lua value, by the rules of RESP2, or of RESP3 with `resp3`.
pub(super) fn to_value(
    reply: &Reply<'_>,
    resp3: bool,
    format: Format,
    heap: &mut Heap,
) -> Result<Value, Error> {
    let mut all = |replies: &mut dyn Iterator<Item = &Reply<'_>>| {
        let values: Result<Vec<Value>, Error> = replies
            .map(|reply| to_value(reply, resp3, format, heap))
            .collect();
        heap.array(values?)
    };
    match reply {
        Reply::ByProtocol(both) => to_value(&both[usize::from(resp3)], resp3, format, heap),
        Reply::Ok => text(heap, "ok", b"OK"),
        Reply::Queued => text(heap, "ok", b"QUEUED"),
        Reply::Simple(status) if format.lacks(Feature::ScriptsAsRedis8) => {
            text(heap, "ok", format1::text(status).as_bytes())
        }
        Reply::Simple(status) => text(heap, "ok", status.as_bytes()),
        Reply::Status(status) => text(heap, "ok", status.as_bytes()),
        Reply::Error(refusal) => text(heap, "err", refusal.as_bytes()),
        Reply::Null | Reply::NullArray if resp3 => Ok(Value::Nil),
        // A script never sees `Halted`: a call that must be sent again ends the script first.
        Reply::Null | Reply::NullArray | Reply::Halted(_) => Ok(Value::Boolean(false)),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Decimal(number) if format.lacks(Feature::ScriptsAsRedis8) => {
            let text = format1::coordinate(*number);
            match resp3 {
                true => field(
                    heap,
                    "double",
                    Value::Number(text.parse().unwrap_or(*number)),
                ),
                false => heap.string(text.as_bytes()),
            }
        }
        Reply::Double(number) | Reply::Decimal(number) if resp3 => {
            field(heap, "double", Value::Number(*number))
        }
        Reply::Double(number) if format.lacks(Feature::ScriptsAsRedis8) => {
            heap.string(score::with_17_digits(*number).as_bytes())
        }
        Reply::Double(number) | Reply::Decimal(number) => {
            heap.string(DoubleText::new(*number).as_bytes())
        }
        Reply::LongDouble(digits) if resp3 => field(
            heap,
            "double",
            Value::Number(digits.parse().unwrap_or(f64::NAN)),
        ),
        Reply::LongDouble(digits) => heap.string(digits.as_bytes()),
        Reply::Boolean(truth) if resp3 => Ok(Value::Boolean(*truth)),
        Reply::Boolean(truth) => Ok(Value::Number(f64::from(u8::from(*truth)))),
        Reply::BigNumber(digits) if resp3 => text(heap, "big_number", digits.as_bytes()),
        Reply::BigNumber(digits) => heap.string(digits.as_bytes()),
        Reply::Bulk(bytes) => heap.string(bytes),
        Reply::Verbatim { format, text } if resp3 => {
            let table = heap.table()?;
            let (text, format) = (heap.string(text.as_bytes())?, heap.string(format)?);
            heap.set_field(table, "string", text)?;
            heap.set_field(table, "format", format)?;
            field(heap, "verbatim_string", Value::Table(table))
        }
        Reply::Verbatim { text, .. } => heap.string(text.as_bytes()),
        Reply::Set(replies) if resp3 => {
            let table = heap.table()?;
            for reply in replies {
                let member = to_value(reply, resp3, format, heap)?;
                set(heap, table, member, Value::Boolean(true))?;
            }
            field(heap, "set", Value::Table(table))
        }
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
            all(&mut replies.iter())
        }
        Reply::Map(pairs) | Reply::ByKey(pairs) if resp3 => {
            let table = heap.table()?;
            for (key, value) in pairs {
                let key = to_value(key, resp3, format, heap)?;
                let value = to_value(value, resp3, format, heap)?;
                set(heap, table, key, value)?;
            }
            field(heap, "map", Value::Table(table))
        }
        Reply::Pairs(pairs) | Reply::ByKey(pairs) if resp3 || matches!(reply, Reply::ByKey(_)) => {
            let mut values = Vec::with_capacity(pairs.len());
            for (first, second) in pairs {
                let pair = vec![
                    to_value(first, resp3, format, heap)?,
                    to_value(second, resp3, format, heap)?,
                ];
                values.push(heap.array(pair)?);
            }
            heap.array(values)
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            all(&mut pairs.iter().flat_map(|(first, second)| [first, second]))
        }
    }
}

/// Sets a table field. A nil key is skipped; no reply has one.
fn set(heap: &mut Heap, table: TableRef, key: Value, value: Value) -> Result<(), Error> {
    match key {
        Value::Nil => Ok(()),
        key => heap.set(table, key, value),
    }
}

/// Converts a script's return value to a reply; `None` if it is too large. With `resp3`, Lua booleans become boolean replies.
pub(super) fn of_value(
    heap: &Heap,
    value: Value,
    resp3: bool,
    keyspace: &Keyspace,
    format: Format,
) -> Option<Reply<'static>> {
    let mut left = MAX_BYTES.min(transient::limit(keyspace));
    let levels = match format.has(Feature::ExtensionTypes) {
        true => MAX_DEPTH,
        false => EARLIER_MAX_DEPTH,
    };
    let reply = convert(heap, value, resp3, levels, &mut left);
    (left > 0).then_some(reply)
}

/// The error for a reply over [`MAX_BYTES`].
pub(crate) const TOO_LONG: &str = "ERR the script's reply exceeds 128 MiB. Its writes were rolled back; split the work into several calls";

/// The error for a reply that is too large.
pub(super) fn too_large(keyspace: &Keyspace) -> Reply<'static> {
    Reply::refusal(match keyspace.format() {
        _ if !transient::fits(keyspace, MAX_BYTES) => {
            "OOM the script's reply needs more memory than is free. Its writes were rolled back; split the work into several calls"
        }
        format if format.lacks(Feature::ResultBudgets) => {
            "ERR the script was run, but its reply exceeds 128 MiB and is left out"
        }
        _ => TOO_LONG,
    })
}

fn convert(
    heap: &Heap,
    value: Value,
    resp3: bool,
    levels: usize,
    left: &mut usize,
) -> Reply<'static> {
    *left = left.saturating_sub(VALUE_BYTES);
    match value {
        // The reply is already too large and will be discarded.
        _ if *left == 0 => Reply::Null,
        Value::String(string) => {
            let bytes = heap.bytes(string);
            *left = left.saturating_sub(bytes.len());
            Reply::Bulk(Cow::Owned(bytes.to_vec()))
        }
        Value::Number(number) => Reply::Integer(to_integer(number)),
        Value::Boolean(truth) if resp3 => Reply::Boolean(truth),
        Value::Boolean(true) => Reply::ONE,
        Value::Table(_) if levels == 0 => Reply::refusal("ERR reached lua stack limit"),
        Value::Table(table) => {
            let reply = of_table(heap, table, resp3, levels - 1, left);
            if !matches!(reply, Reply::Array(_) | Reply::Set(_) | Reply::Map(_)) {
                *left = left.saturating_sub(reply.size_bytes());
            }
            reply
        }
        _ => Reply::Null,
    }
}

fn of_table(
    heap: &Heap,
    table: TableRef,
    resp3: bool,
    levels: usize,
    left: &mut usize,
) -> Reply<'static> {
    let string = |name: &str| match heap.get_field(table, name) {
        Value::String(string) => Some(heap.bytes(string)),
        _ => None,
    };
    if let Some(refusal) = string("err") {
        return Reply::error(String::from_utf8_lossy(refusal));
    }
    match string("ok") {
        Some(b"OK") => return Reply::Ok,
        Some(status) => return Reply::status(String::from_utf8_lossy(status)),
        None => {}
    }
    if let Value::Number(number) = heap.get_field(table, "double") {
        return Reply::Double(number);
    }
    if let Some(digits) = string("big_number") {
        return big_number(digits);
    }
    if let Value::Table(verbatim) = heap.get_field(table, "verbatim_string")
        && let Value::String(text) = heap.get_field(verbatim, "string")
        && let Value::String(format) = heap.get_field(verbatim, "format")
    {
        return verbatim_string(heap.bytes(format), heap.bytes(text));
    }
    // Once the reply is too large, the other elements would only take memory.
    let mut one = |value| (*left > 0).then(|| convert(heap, value, resp3, levels, left));
    if let Value::Table(map) = heap.get_field(table, "map") {
        let pairs = heap.pairs(map);
        return Reply::Map(
            pairs
                .map_while(|(key, value)| one(key).zip(one(value)))
                .collect(),
        );
    }
    if let Value::Table(set) = heap.get_field(table, "set") {
        return Reply::Set(
            heap.pairs(set)
                .map_while(|(member, _)| one(member))
                .collect(),
        );
    }
    Reply::Array(heap.elements(table).map_while(one).collect())
}

/// A big number reply, or a bulk string if `digits` is not a valid integer.
fn big_number(digits: &[u8]) -> Reply<'static> {
    let magnitude = digits.strip_prefix(b"-").unwrap_or(digits);
    match String::from_utf8(digits.to_vec()) {
        Ok(digits) if !magnitude.is_empty() && magnitude.iter().all(u8::is_ascii_digit) => {
            Reply::BigNumber(digits)
        }
        _ => Reply::Bulk(Cow::Owned(digits.to_vec())),
    }
}

fn verbatim_string(format: &[u8], text: &[u8]) -> Reply<'static> {
    match (
        <[u8; 3]>::try_from(format),
        String::from_utf8(text.to_vec()),
    ) {
        (Ok(format), Ok(text)) if format.is_ascii() => Reply::Verbatim { format, text },
        _ => Reply::Bulk(Cow::Owned(text.to_vec())),
    }
}

/// Converts a Lua number to an integer as Redis does: a value out of range becomes `i64::MIN`.
fn to_integer(number: f64) -> i64 {
    // 2^63, the first double above all `i64` values.
    const ABOVE: f64 = 9_223_372_036_854_775_808.0;
    match (-ABOVE..ABOVE).contains(&number) {
        true => number as i64,
        false => i64::MIN,
    }
}
