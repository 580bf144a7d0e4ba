//! How a script wants its JSON. What one sets, the next one does not find.

use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::value::Value;

/// Whatever a script sets, nothing nests deeper: each level is one on the thread's own stack.
pub(super) const MAX_DEPTH: i64 = 1000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    pub(super) sparse_convert: bool,
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) encode_max_depth: i64,
    pub(super) decode_max_depth: i64,
    pub(super) encode_number_precision: i64,
    /// 0 refuses them, 1 writes them as they are, 2 as null.
    pub(super) encode_invalid_numbers: usize,
    pub(super) decode_invalid_numbers: bool,
    /// Decoded arrays get a metatable that marks them as arrays.
    pub(super) marks_arrays: bool,
    keep_buffer: bool,
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            encode_number_precision: 14,
            encode_invalid_numbers: 0,
            decode_invalid_numbers: true,
            marks_arrays: false,
            keep_buffer: true,
        }
    }
}

fn check_count(args: Args, most: usize) -> Result<(), Error> {
    match args.count > most {
        true => Err(Error::argument(most + 1, "found too many arguments")),
        false => Ok(()),
    }
}

/// Sets a number if an argument says so, and gives it.
fn number(
    machine: &mut Machine,
    args: Args,
    index: usize,
    range: std::ops::RangeInclusive<i64>,
    setting: fn(&mut JsonSettings) -> &mut i64,
) -> Result<(), Error> {
    if !machine.arg(args, index).is_nil() {
        let value = machine.integer_arg(args, index)?;
        if !range.contains(&value) {
            let (least, most) = (range.start(), range.end());
            let text = format!("expected integer between {least} and {most}");
            return Err(Error::argument(1, text));
        }
        *setting(&mut machine.json) = value;
    }
    let value = *setting(&mut machine.json);
    machine.give_number(value as f64)
}

/// The choice that an argument makes; none if it is left out.
fn choice(
    machine: &Machine,
    args: Args,
    index: usize,
    options: &[&str],
) -> Result<Option<usize>, Error> {
    match machine.arg(args, index) {
        Value::Nil => Ok(None),
        Value::Boolean(truth) => Ok(Some(usize::from(truth))),
        _ => {
            let text = machine.string_arg(args, index)?;
            let choice = options
                .iter()
                .position(|option| option.as_bytes() == &*text);
            choice.map(Some).ok_or_else(|| {
                let text = String::from_utf8_lossy(&text);
                Error::argument(index + 1, format!("invalid option '{text}'"))
            })
        }
    }
}

const SWITCH: &[&str] = &["off", "on"];

fn switch(
    machine: &mut Machine,
    args: Args,
    setting: fn(&mut JsonSettings) -> &mut bool,
) -> Result<(), Error> {
    if let Some(choice) = choice(machine, args, 0, SWITCH)? {
        *setting(&mut machine.json) = choice == 1;
    }
    let value = *setting(&mut machine.json);
    machine.out.push(Value::Boolean(value));
    Ok(())
}

pub(super) fn encode_sparse_array(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 3)?;
    switch(machine, args, |settings| &mut settings.sparse_convert)?;
    let range = 0..=i64::from(i32::MAX);
    number(machine, args, 1, range.clone(), |settings| {
        &mut settings.sparse_ratio
    })?;
    number(machine, args, 2, range, |settings| {
        &mut settings.sparse_safe
    })
}

pub(super) fn encode_max_depth(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    let range = 1..=i64::from(i32::MAX);
    number(machine, args, 0, range, |settings| {
        &mut settings.encode_max_depth
    })
}

pub(super) fn decode_max_depth(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    let range = 1..=i64::from(i32::MAX);
    number(machine, args, 0, range, |settings| {
        &mut settings.decode_max_depth
    })
}

pub(super) fn encode_number_precision(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    number(machine, args, 0, 1..=14, |settings| {
        &mut settings.encode_number_precision
    })
}

/// It has no effect, but is remembered.
pub(super) fn encode_keep_buffer(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    switch(machine, args, |settings| &mut settings.keep_buffer)
}

pub(super) fn encode_invalid_numbers(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    if let Some(choice) = choice(machine, args, 0, &["off", "on", "null"])? {
        machine.json.encode_invalid_numbers = choice;
    }
    match machine.json.encode_invalid_numbers {
        2 => machine.give_string(b"null"),
        choice => {
            machine.out.push(Value::Boolean(choice == 1));
            Ok(())
        }
    }
}

pub(super) fn decode_invalid_numbers(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    switch(machine, args, |settings| {
        &mut settings.decode_invalid_numbers
    })
}

pub(crate) fn decode_array_with_array_mt(
    machine: &mut Machine,
    _: &mut dyn Host,
    args: Args,
) -> Result<(), Error> {
    check_count(args, 1)?;
    switch(machine, args, |settings| &mut settings.marks_arrays)
}
