//! What a library of functions finds while it is loaded: it can register them, and little else.

use base::Format;

use super::{redis, set_numbers};
use crate::error::Error;
use crate::host::Host;
use crate::interpreter::{FLAGS, Function};
use crate::machine::{Args, Machine};
use crate::value::{TableRef, Value};

/// Makes the globals of a library that is being loaded.
pub(super) fn open(machine: &mut Machine, missing: TableRef, format: Format) -> Result<(), Error> {
    let globals = machine.heap.table()?;
    let api = machine.heap.table()?;
    let register = Value::Native(super::internal("register_function"));
    machine.heap.set_field(api, "register_function", register)?;
    let full = super::library(machine, "redis");
    let log = machine.heap.get_field(full, "log");
    machine.heap.set_field(api, "log", log)?;
    set_numbers(machine, api, redis::LEVELS)?;
    redis::set_version(machine, api, format)?;
    machine
        .heap
        .set_field(globals, "redis", Value::Table(api))?;
    for table in [globals, api] {
        machine.heap.tables[table.0].metatable = Some(missing);
    }
    machine.loading_globals = globals;
    Ok(())
}

/// `redis.register_function`
pub(super) fn register_function(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    if !machine.is_loading {
        let text = "redis.register_function can only be called on FUNCTION LOAD command";
        return redis::raise(machine, text);
    }
    let function = match args.count {
        1 => named(machine, args),
        2 => positional(machine, args),
        _ => Err("wrong number of arguments to redis.register_function"),
    };
    let (function, callback) = match function {
        Ok(function) => function,
        Err(text) => return redis::raise(machine, text),
    };
    let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if function.name.is_empty() || !function.name.iter().all(is_part) {
        let text = "Library names can only contain letters, numbers, or underscores(_) and must be at \
                    least one character long";
        return redis::raise(machine, text);
    }
    machine.pay(machine.functions.len() as u64)?;
    if machine
        .functions
        .iter()
        .any(|(other, _)| other.name == function.name)
    {
        return redis::raise(machine, "Function already exists in the library");
    }
    machine.heap.take(256 + function.name.len())?;
    machine.functions.push((function, callback));
    Ok(())
}

fn text(machine: &Machine, value: Value) -> Option<Vec<u8>> {
    match value {
        Value::String(_) | Value::Number(_) => {
            let mut text = Vec::new();
            machine.show(value, &mut text);
            Some(text)
        }
        _ => None,
    }
}

fn is_function(value: Value) -> bool {
    matches!(value, Value::Closure(_) | Value::Native(_))
}

fn positional(machine: &Machine, args: Args) -> Result<(Function, Value), &'static str> {
    let name = text(machine, machine.arg(args, 0));
    let name = name.ok_or("first argument to redis.register_function must be a string")?;
    let callback = machine.arg(args, 1);
    if !is_function(callback) {
        return Err("second argument to redis.register_function must be a function");
    }
    let function = Function {
        name,
        description: None,
        flags: Vec::new(),
    };
    Ok((function, callback))
}

fn named(machine: &Machine, args: Args) -> Result<(Function, Value), &'static str> {
    let Value::Table(table) = machine.arg(args, 0) else {
        return Err(
            "calling redis.register_function with a single argument is only applicable to Lua table \
             (representing named arguments).",
        );
    };
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, Vec::new());
    for (key, value) in machine.heap.pairs(table) {
        let key = text(machine, key);
        let key =
            key.ok_or("named argument key given to redis.register_function is not a string")?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                let given = text(machine, value);
                name = Some(given.ok_or(
                    "function_name argument given to redis.register_function must be a string",
                )?);
            }
            b"description" => {
                let given = text(machine, value);
                description = Some(given.ok_or(
                    "description argument given to redis.register_function must be a string",
                )?);
            }
            b"callback" if is_function(value) => callback = Some(value),
            b"callback" => {
                return Err(
                    "callback argument given to redis.register_function must be a function",
                );
            }
            b"flags" => {
                let Value::Table(given) = value else {
                    return Err(
                        "flags argument to redis.register_function must be a table representing function flags",
                    );
                };
                for flag in machine.heap.elements(given) {
                    let flag = text(machine, flag).unwrap_or_default();
                    let is_it = |known: &&str| known.as_bytes().eq_ignore_ascii_case(&flag);
                    flags.push(FLAGS.iter().position(is_it).ok_or("unknown flag given")?);
                }
            }
            _ => return Err("unknown argument given to redis.register_function"),
        }
    }
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    let callback = callback.ok_or("redis.register_function must get a callback argument")?;
    let function = Function {
        name,
        description,
        flags,
    };
    Ok((function, callback))
}
