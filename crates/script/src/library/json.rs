//! `cjson`.

mod reading;
mod settings;

use super::Named;
use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::number;
use crate::value::{TableRef, Value};

pub(crate) use settings::JsonSettings;
pub(super) use settings::decode_array_with_array_mt;

/// A table whose metatable has this field is encoded as an array, even if it is empty. Not in format 1.
pub(super) const ARRAY_MARKER: &str = "__is_cjson_array";

pub(super) const FUNCTIONS: &[Named] = &[
    ("encode", encode),
    ("decode", reading::decode),
    ("encode_sparse_array", settings::encode_sparse_array),
    ("encode_max_depth", settings::encode_max_depth),
    ("decode_max_depth", settings::decode_max_depth),
    ("encode_number_precision", settings::encode_number_precision),
    ("encode_keep_buffer", settings::encode_keep_buffer),
    ("encode_invalid_numbers", settings::encode_invalid_numbers),
    ("decode_invalid_numbers", settings::decode_invalid_numbers),
    ("new", new),
];

/// What it takes to show a number, in steps.
const SHOWN_NUMBER: u64 = 30;

pub(super) fn open(machine: &mut Machine) -> Result<(), Error> {
    let library = super::library(machine, "cjson");
    machine.heap.set_field(library, "null", Value::Null)?;
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        let text = machine.heap.string(text.as_bytes())?;
        machine.heap.set_field(library, name, text)?;
    }
    Ok(())
}

/// A table like this library's; the settings are those of the script.
fn new(machine: &mut Machine, _: &mut dyn Host, _: Args) -> Result<(), Error> {
    let (library, table) = (super::library(machine, "cjson"), machine.heap.table()?);
    let mut key = Value::Nil;
    while let Some((next, value)) = machine.heap.next(library, key)? {
        machine.heap.set(table, next, value)?;
        key = next;
    }
    machine.out.push(Value::Table(table));
    Ok(())
}

fn encode(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count != 1 {
        return Err(Error::argument(1, "expected 1 argument"));
    }
    let mut text = Vec::new();
    let value = machine.arg(args, 0);
    write(machine, value, 0, &mut text)?;
    machine.give_string(&text)
}

fn refuse<T>(value: Value, why: &str) -> Result<T, Error> {
    let kind = value.type_name();
    Err(Error::text(format!("Cannot serialise {kind}: {why}")))
}

fn write(machine: &mut Machine, value: Value, depth: i64, text: &mut Vec<u8>) -> Result<(), Error> {
    machine.pay(1)?;
    match value {
        Value::String(string) => {
            let bytes = machine.heap.strings.shared(string);
            machine
                .heap
                .may_append(text.len(), escaped_length(&bytes))?;
            write_string(&bytes, text);
        }
        Value::Number(number) => write_number(machine, number, text)?,
        Value::Boolean(truth) => text.extend_from_slice(if truth { b"true" } else { b"false" }),
        Value::Nil | Value::Null => text.extend_from_slice(b"null"),
        Value::Table(table) => {
            let depth = depth + 1;
            if depth > machine.json.encode_max_depth.min(settings::MAX_DEPTH) {
                return Err(Error::text(format!(
                    "Cannot serialise, excessive nesting ({depth})"
                )));
            }
            let is_marked =
                !machine.heap.is_format1 && machine.metamethod(value, ARRAY_MARKER).is_true();
            let length = match is_marked {
                true => Some(machine.heap.tables[table.0].length(&machine.heap.strings) as u64),
                false => array_length(machine, table)?.filter(|length| *length > 0),
            };
            match length {
                Some(length) => write_array(machine, table, length, depth, text)?,
                None => write_object(machine, table, depth, text)?,
            }
        }
        _ => return refuse(value, "type not supported"),
    }
    machine.heap.may_take(text.len())
}

/// The greatest index of a table that has nothing but such; none if it is to be an object.
fn array_length(machine: &mut Machine, table: TableRef) -> Result<Option<u64>, Error> {
    let (mut greatest, mut items, mut key) = (0.0_f64, 0.0, Value::Nil);
    while let Some((next, _)) = machine.heap.next(table, key)? {
        machine.pay(1)?;
        match next {
            Value::Number(number) if number >= 1.0 && number.fract() == 0.0 => {
                greatest = greatest.max(number);
                items += 1.0;
            }
            _ => return Ok(None),
        }
        key = next;
    }
    let JsonSettings {
        sparse_ratio,
        sparse_safe,
        sparse_convert,
        ..
    } = machine.json;
    let is_sparse =
        sparse_ratio > 0 && greatest > items * sparse_ratio as f64 && greatest > sparse_safe as f64;
    match is_sparse {
        true if sparse_convert => Ok(None),
        true => refuse(Value::Table(table), "excessively sparse array"),
        false => Ok(Some(greatest as u64)),
    }
}

fn write_array(
    machine: &mut Machine,
    table: TableRef,
    length: u64,
    depth: i64,
    text: &mut Vec<u8>,
) -> Result<(), Error> {
    text.push(b'[');
    for index in 1..=length {
        if index > 1 {
            text.push(b',');
        }
        let value = machine.heap.get(table, Value::Number(index as f64));
        write(machine, value, depth, text)?;
    }
    text.push(b']');
    Ok(())
}

fn write_object(
    machine: &mut Machine,
    table: TableRef,
    depth: i64,
    text: &mut Vec<u8>,
) -> Result<(), Error> {
    text.push(b'{');
    let mut key = Value::Nil;
    while let Some((next, value)) = machine.heap.next(table, key)? {
        if !key.is_nil() {
            text.push(b',');
        }
        match next {
            Value::String(string) => {
                let bytes = machine.heap.strings.shared(string);
                machine
                    .heap
                    .may_append(text.len(), escaped_length(&bytes))?;
                write_string(&bytes, text);
            }
            Value::Number(number) => {
                text.push(b'"');
                write_number(machine, number, text)?;
                text.push(b'"');
            }
            _ => return refuse(next, "table key must be a number or string"),
        }
        text.push(b':');
        write(machine, value, depth, text)?;
        key = next;
    }
    text.push(b'}');
    Ok(())
}

fn write_number(machine: &mut Machine, number: f64, text: &mut Vec<u8>) -> Result<(), Error> {
    machine.pay(SHOWN_NUMBER)?;
    if !number.is_finite() {
        match machine.json.encode_invalid_numbers {
            0 => return refuse(Value::Number(number), "must not be NaN or Inf"),
            1 => {}
            _ => {
                text.extend_from_slice(b"null");
                return Ok(());
            }
        }
    }
    match machine.json.encode_number_precision as usize {
        number::SHOWN_DIGITS => number::write(number, text),
        precision => number::write_general(number, precision, false, text),
    }
    Ok(())
}

/// How long a string gets at the most.
fn escaped_length(bytes: &[u8]) -> usize {
    let controls = bytes.iter().filter(|byte| byte.is_ascii_control()).count();
    let others = bytes
        .iter()
        .filter(|byte| matches!(byte, b'"' | b'\\' | b'/'));
    bytes.len() + 2 + 5 * controls + others.count()
}

fn write_string(bytes: &[u8], text: &mut Vec<u8>) {
    text.reserve(bytes.len() + 2);
    text.push(b'"');
    for byte in bytes {
        let escape: &[u8] = match byte {
            b'"' => b"\\\"",
            b'\\' => b"\\\\",
            b'/' => b"\\/",
            0x08 => b"\\b",
            b'\t' => b"\\t",
            b'\n' => b"\\n",
            0x0c => b"\\f",
            b'\r' => b"\\r",
            0..=0x1f | 0x7f => {
                text.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                continue;
            }
            _ => {
                text.push(*byte);
                continue;
            }
        };
        text.extend_from_slice(escape);
    }
    text.push(b'"');
}
