//! `redis`: commands, replies, the log.

use base::{DoubleText, Feature, Format};

use super::Named;
use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::number;
use crate::sha1::{hex, sha1};
use crate::value::{TableRef, Value};

pub(super) const FUNCTIONS: &[Named] = &[
    ("call", call),
    ("pcall", pcall),
    ("log", log),
    ("setresp", setresp),
    ("sha1hex", sha1hex),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
    // Scripts are not debugged here.
    ("breakpoint", |machine, _, _| {
        machine.out.push(Value::Boolean(false));
        Ok(())
    }),
    ("debug", |_, _, _| Ok(())),
    // It is the only way there is.
    ("replicate_commands", |machine, _, _| {
        machine.out.push(Value::Boolean(true));
        Ok(())
    }),
];

/// What the text and the table of a refusal take.
const REFUSAL_STEPS: u64 = 100;

/// The field that makes a table an error.
pub(crate) const ERROR_FIELD: &str = "err";

/// The version of Redis whose commands a cluster of that format has. Clients and scripts choose commands by it.
pub const fn redis_version(format: Format) -> &'static str {
    match format.lacks(Feature::ScriptsAsRedis8) {
        true => "7.2.5",
        false => "8.8.0",
    }
}

/// The same for scripts that were written for Valkey; format 1 has none.
const VALKEY_VERSION: &str = "9.1.0";

pub(super) const LEVELS: &[(&str, f64)] = &[
    ("LOG_DEBUG", 0.0),
    ("LOG_VERBOSE", 1.0),
    ("LOG_NOTICE", 2.0),
    ("LOG_WARNING", 3.0),
];

const REPLICATION: &[(&str, f64)] = &[
    ("REPL_NONE", 0.0),
    ("REPL_AOF", 1.0),
    ("REPL_SLAVE", 2.0),
    ("REPL_REPLICA", 2.0),
    ("REPL_ALL", 3.0),
];

pub(super) fn open(machine: &mut Machine, format: Format) -> Result<(), Error> {
    let redis = super::library(machine, "redis");
    super::set_numbers(machine, redis, LEVELS)?;
    super::set_numbers(machine, redis, REPLICATION)?;
    set_version(machine, redis, format)
}

/// Sets the constants that name the server and its version.
pub(super) fn set_version(
    machine: &mut Machine,
    table: TableRef,
    format: Format,
) -> Result<(), Error> {
    let version = redis_version(format);
    super::set_numbers(machine, table, &[("REDIS_VERSION_NUM", number_of(version))])?;
    super::set_texts(machine, table, &[("REDIS_VERSION", version)])?;
    if format.has(Feature::ScriptsAsRedis8) {
        super::set_numbers(
            machine,
            table,
            &[("VALKEY_VERSION_NUM", number_of(VALKEY_VERSION))],
        )?;
        let texts = [
            ("VALKEY_VERSION", VALKEY_VERSION),
            ("SERVER_NAME", "piccolo"),
        ];
        super::set_texts(machine, table, &texts)?;
    }
    Ok(())
}

/// A version as a number with one byte for each part.
fn number_of(version: &str) -> f64 {
    let parts = version
        .split('.')
        .filter_map(|part| part.parse::<u8>().ok());
    parts.fold(0.0, |number, part| number * 256.0 + f64::from(part))
}

/// A table that stands for an error; the text has its prefix.
pub(crate) fn error_table(machine: &mut Machine, text: &str) -> Result<Value, Error> {
    let table = machine.heap.table()?;
    let text = machine.heap.string(text.as_bytes())?;
    machine.heap.set_field(table, ERROR_FIELD, text)?;
    Ok(Value::Table(table))
}

/// Raises an error that is a table.
pub(super) fn raise<T>(machine: &mut Machine, text: &str) -> Result<T, Error> {
    Err(Error::value(error_table(machine, &format!("ERR {text}"))?))
}

/// Makes strings of the arguments, in their places; what is wrong if one is neither that nor a number.
fn command_args(machine: &mut Machine, args: Args) -> Result<Option<&'static str>, Error> {
    if args.count == 0 {
        return Ok(Some(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    for at in args.start..args.start + args.count {
        match machine.thread.stack[at] {
            Value::String(_) => {}
            Value::Number(number) if machine.heap.is_format1 => {
                let mut text = Vec::new();
                number::write_general(number, 17, false, &mut text);
                machine.thread.stack[at] = machine.heap.string(&text)?;
            }
            Value::Number(number) => {
                // Adding zero turns -0 into 0, which commands accept as an integer.
                let text = DoubleText::new(number + 0.0);
                machine.thread.stack[at] = machine.heap.string(text.as_bytes())?;
            }
            _ => {
                return Ok(Some(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
    }
    Ok(None)
}

/// Has a look at the arguments that [`command_args`] has accepted.
fn with_args<T>(machine: &Machine, args: Args, look: impl FnOnce(&[&[u8]]) -> T) -> T {
    const FEW: usize = 8;
    let values = &machine.thread.stack[args.start..args.start + args.count];
    let bytes = |value: &Value| match value {
        Value::String(string) => machine.heap.bytes(*string),
        _ => unreachable!("all of them are strings by now"),
    };
    if values.len() > FEW {
        let all: Vec<&[u8]> = values.iter().map(bytes).collect();
        return look(&all);
    }
    let mut few: [&[u8]; FEW] = [&[]; FEW];
    for (place, value) in few.iter_mut().zip(values) {
        *place = bytes(value);
    }
    look(&few[..values.len()])
}

/// The reply to a command, or the refusal.
fn carry_out(
    machine: &mut Machine,
    host: &mut dyn Host,
    args: Args,
) -> Result<Result<Value, Value>, Error> {
    if let Some(wrong) = command_args(machine, args)? {
        return error_table(machine, wrong).map(Err);
    }
    let mut steps = args.count as u64;
    let called = with_args(machine, args, |args| host.call(args, &mut steps));
    if called.is_err() && host.suspends() {
        return Err(machine.suspend());
    }
    machine.pay(steps)?;
    match called {
        Ok(()) => host.reply(&mut machine.heap).map(Ok),
        Err(refusal) => {
            machine.pay(REFUSAL_STEPS)?;
            error_table(machine, &refusal).map(Err)
        }
    }
}

fn call(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    let reply = carry_out(machine, host, args)?;
    machine.out.push(reply.map_err(Error::value)?);
    Ok(())
}

fn pcall(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (Ok(value) | Err(value)) = carry_out(machine, host, args)?;
    machine.out.push(value);
    Ok(())
}

fn log(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count < 2 {
        return raise(machine, "redis.log() requires two arguments or more.");
    }
    let Some(level) = machine.to_number(machine.arg(args, 0)) else {
        return raise(machine, "First argument must be a number (log level).");
    };
    let level = match level as i64 {
        level @ 0..=3 => level as u8,
        _ => return raise(machine, "Invalid debug level."),
    };
    let mut text = Vec::new();
    for index in 1..args.count {
        if let Ok(part) = machine.string_arg(args, index) {
            if index > 1 {
                text.push(b' ');
            }
            machine.heap.may_append(text.len(), part.len())?;
            text.extend_from_slice(&part);
        }
    }
    machine.pay(1000 + text.len() as u64)?;
    host.log(level, &text);
    Ok(())
}

fn setresp(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count != 1 {
        return raise(machine, "redis.setresp() requires one argument.");
    }
    match machine
        .to_number(machine.arg(args, 0))
        .map(|version| version as i64)
    {
        Some(version @ (2 | 3)) => {
            host.set_resp3(version == 3);
            Ok(())
        }
        _ => raise(machine, "RESP version must be 2 or 3."),
    }
}

fn sha1hex(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count != 1 {
        return raise(machine, "wrong number of arguments");
    }
    let text = machine.string_arg(args, 0).unwrap_or_default();
    machine.pay(text.len() as u64)?;
    machine.give_string(hex(&sha1(&text)).as_bytes())
}

/// The only argument, if it is a string; otherwise the results have the error.
fn reply_text(machine: &mut Machine, args: Args) -> Result<Option<Value>, Error> {
    match machine.arg(args, 0) {
        text @ Value::String(_) if args.count == 1 => Ok(Some(text)),
        _ => {
            let table = error_table(machine, "ERR wrong number or type of arguments")?;
            machine.out.push(table);
            Ok(None)
        }
    }
}

fn status_reply(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if let Some(text) = reply_text(machine, args)? {
        let table = machine.heap.table()?;
        machine.heap.set_field(table, "ok", text)?;
        machine.out.push(Value::Table(table));
    }
    Ok(())
}

fn error_reply(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if reply_text(machine, args)?.is_some() {
        let text = machine.string_arg(args, 0)?;
        let text = text.strip_prefix(b"-").unwrap_or(&text);
        // What has no prefix gets the usual one.
        let prefix = if text.contains(&b' ') { "" } else { "ERR " };
        let text = String::from_utf8_lossy(text);
        let text = format!("{prefix}{}", text.trim_matches(['\r', '\n']));
        let table = error_table(machine, &text)?;
        machine.out.push(table);
    }
    Ok(())
}

/// A script is replicated as a whole, whatever it wishes.
fn set_repl(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    if args.count != 1 {
        return raise(machine, "redis.set_repl() requires two arguments.");
    }
    match machine
        .to_number(machine.arg(args, 0))
        .map(|flags| flags as i64)
    {
        None | Some(0..=3) => Ok(()),
        _ => raise(
            machine,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
    }
}

fn acl_check_cmd(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    if let Some(wrong) = command_args(machine, args)? {
        return Err(Error::value(error_table(machine, wrong)?));
    }
    match with_args(machine, args, |args| host.may_call(args)) {
        Ok(may) => {
            machine.out.push(Value::Boolean(may));
            Ok(())
        }
        Err(why) => raise(machine, why),
    }
}
