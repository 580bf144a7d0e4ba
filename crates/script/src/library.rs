//! The functions that scripts find: those of Lua 5.1 that are safe, and those of Redis.
//!
//! What a function does takes time in proportion to what was paid for ([`Machine::pay`]) or to the memory that was
//! taken, so that no single call takes long. None of them knows a clock, an address or what the collector did.

mod args;
mod base;
mod bit;
mod coroutines;
mod format;
mod functions;
mod json;
mod math;
mod msgpack;
mod packing;
mod patterns;
mod redis;
mod strings;
mod tables;

use ::base::{Feature, Format};

use crate::error::Error;
use crate::machine::{Machine, Native};
use crate::value::{TableRef, Value};

pub(crate) use json::JsonSettings;
pub(crate) use redis::ERROR_FIELD;
pub use redis::redis_version;

/// A function and its name.
type Named = (&'static str, Native);

/// Each library with its functions; the first one's are global.
const LIBRARIES: &[(&str, &[Named])] = &[
    ("_G", base::FUNCTIONS),
    ("coroutine", coroutines::FUNCTIONS),
    ("table", tables::FUNCTIONS),
    ("string", strings::FUNCTIONS),
    ("math", math::FUNCTIONS),
    ("cjson", json::FUNCTIONS),
    ("struct", packing::FUNCTIONS),
    ("cmsgpack", msgpack::FUNCTIONS),
    ("bit", bit::FUNCTIONS),
    ("os", math::CLOCK),
    ("redis", redis::FUNCTIONS),
    ("", INTERNAL),
];

/// Functions that others return, or that only some tables or formats have. Scripts can see a function's number, so
/// new ones go at the end.
const INTERNAL: &[Named] = &[
    ("next_match", strings::next_match),
    ("wrapped", coroutines::wrapped),
    ("next_index", base::next_index),
    ("missing_global", base::missing_global),
    ("register_function", functions::register_function),
    (
        "decode_array_with_array_mt",
        json::decode_array_with_array_mt,
    ),
];

const COUNT: usize = {
    let (mut count, mut library) = (0, 0);
    while library < LIBRARIES.len() {
        count += LIBRARIES[library].1.len();
        library += 1;
    }
    count
};

/// All functions, by the number that [`Value::Native`] has.
pub(crate) static NATIVES: [Named; COUNT] = {
    let mut all = [LIBRARIES[0].1[0]; COUNT];
    let (mut at, mut library) = (0, 0);
    while library < LIBRARIES.len() {
        let mut index = 0;
        while index < LIBRARIES[library].1.len() {
            all[at] = LIBRARIES[library].1[index];
            at += 1;
            index += 1;
        }
        library += 1;
    }
    all
};

/// The number of a function that no table has.
pub(crate) fn internal(name: &str) -> u16 {
    let first = COUNT - INTERNAL.len();
    let place = INTERNAL.iter().position(|(internal, _)| *internal == name);
    (first + place.expect("the name stands in the list above")) as u16
}

/// Makes the tables that all scripts of a format share, and protects them. Scripts can see the number of a table and
/// the order of its fields, so those of format 1 never change.
pub(crate) fn open(machine: &mut Machine, format: Format) -> Result<(), Error> {
    machine.globals = machine.heap.table()?;
    let globals = machine.globals;
    let mut number = 0;
    for (name, functions) in LIBRARIES {
        if name.is_empty() {
            break;
        }
        let table = if *name == "_G" {
            globals
        } else {
            machine.heap.table()?
        };
        for (function, _) in *functions {
            machine
                .heap
                .set_field(table, function, Value::Native(number))?;
            number += 1;
        }
        machine.heap.set_field(globals, name, Value::Table(table))?;
    }
    let version = machine.heap.string(b"Lua 5.1")?;
    machine.heap.set_field(globals, "_VERSION", version)?;
    math::open(machine)?;
    json::open(machine)?;
    redis::open(machine, format)?;
    // Scripts set these no more than any other global, but each finds its own.
    machine.heap.set_field(globals, "KEYS", Value::Nil)?;
    machine.heap.set_field(globals, "ARGV", Value::Nil)?;
    let of_strings = machine.heap.table()?;
    let strings = machine.heap.get_field(globals, "string");
    machine.heap.set_field(of_strings, "__index", strings)?;
    machine.string_metatable = of_strings;
    let of_globals = machine.heap.table()?;
    let missing = Value::Native(internal("missing_global"));
    machine.heap.set_field(of_globals, "__index", missing)?;
    machine.heap.tables[globals.0].metatable = Some(of_globals);
    functions::open(machine, of_globals, format)?;
    if format.has(Feature::ScriptsAsRedis8) {
        add_format2(machine)?;
    }
    for table in 0..machine.heap.tables.len() {
        machine.heap.tables[table as u32].is_protected = true;
    }
    Ok(())
}

/// Adds the names that Redis 8.8 or Valkey 9.1 has and format 1 lacks.
fn add_format2(machine: &mut Machine) -> Result<(), Error> {
    for globals in [machine.globals, machine.loading_globals] {
        let api = machine.heap.get_field(globals, "redis");
        machine.heap.set_field(globals, "server", api)?;
    }
    let strings = library(machine, "string");
    let gmatch = machine.heap.get_field(strings, "gmatch");
    machine.heap.set_field(strings, "gfind", gmatch)?;
    let name = "decode_array_with_array_mt";
    let (cjson, function) = (library(machine, "cjson"), Value::Native(internal(name)));
    machine.heap.set_field(cjson, name, function)?;
    machine.array_metatable = machine.heap.table()?;
    let (marker, yes) = (json::ARRAY_MARKER, Value::Boolean(true));
    machine
        .heap
        .set_field(machine.array_metatable, marker, yes)?;
    let metadata = [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        (
            "_DESCRIPTION",
            "MessagePack for Lua, compatible with lua-cmsgpack",
        ),
        ("_COPYRIGHT", "The Piccolo authors"),
    ];
    set_texts(machine, library(machine, "cmsgpack"), &metadata)
}

fn set_texts(machine: &mut Machine, table: TableRef, fields: &[(&str, &str)]) -> Result<(), Error> {
    for (name, text) in fields {
        let text = machine.heap.string(text.as_bytes())?;
        machine.heap.set_field(table, name, text)?;
    }
    Ok(())
}

/// A table with these fields, for what has more than functions.
fn set_numbers(
    machine: &mut Machine,
    table: TableRef,
    fields: &[(&str, f64)],
) -> Result<(), Error> {
    for (name, number) in fields {
        machine
            .heap
            .set_field(table, name, Value::Number(*number))?;
    }
    Ok(())
}

/// The table of a library.
fn library(machine: &Machine, name: &str) -> TableRef {
    match machine.heap.get_field(machine.globals, name) {
        Value::Table(table) => table,
        _ => unreachable!("libraries are tables"),
    }
}
