//! Integers of any width at any bit offset of a string: BITFIELD, BITFIELD_RO.

use command_spec::argument::{
    Outcome, STRING_BYTES_MAX, SYNTAX, integer, is, parse_integer, string_of,
};
use command_spec::{
    Command, Cost, Flags, Growth, KeyFlags, KeySpec, ReadContext, Reply, Spec, Steps, WriteContext,
    reads, writes,
};
use keyspace::{Class, Keyspace};

use super::{BITMAP, BITS_MAX, NO_OFFSET};
use crate::keys::read_string;

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "bitfield",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(
            1,
            KeyFlags::CHANGE.with(KeyFlags::VARIABLE_FLAGS),
        )],
        since: "3.2.0",
        summary: "Reads and updates integer fields of up to 64 bits in a string.",
        complexity: "O(1) for each operation",
        syntax: "key [<GET encoding bit-offset | [OVERFLOW <WRAP | SAT | FAIL>] \
                     <SET encoding bit-offset number | INCRBY encoding bit-offset increment>> ...]",
        cost: Cost::Padding,
        steps: Steps::Padding,
        growth: Growth::Extend(|args, _| written_len(&args[2..])),
        key_flags: Some(|args| match args {
            [_, _, operations @ ..] if only_get(operations) => KeyFlags::READ,
            _ => KeyFlags::CHANGE,
        }),
        ..BITMAP
    }
    .command(195, writes!(bitfield)),
    Spec {
        name: "bitfield_ro",
        arity: -2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "6.0.0",
        summary: "Reads integer fields of up to 64 bits in a string.",
        complexity: "O(1) for each operation",
        syntax: "key [GET encoding bit-offset [GET encoding bit-offset ...]]",
        ..BITMAP
    }
    .command(196, reads!(bitfield_ro)),
];

/// An integer field in a string.
#[derive(Clone, Copy)]
struct Field {
    /// The offset of the field's first bit.
    offset: u64,
    /// The width in bits: 1 to 64, or at most 63 if unsigned.
    width: u32,
    is_signed: bool,
}

impl Field {
    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Field, Reply<'static>> {
        let (is_signed, width) = match encoding {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => (false, &b""[..]),
        };
        let widest = if is_signed { 64 } else { 63 };
        let width = parse_integer(width)
            .filter(|width| (1..=widest).contains(width))
            .ok_or(Reply::refusal(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                 supported but i64 is.",
            ))?;
        // An offset with `#` is in units of the field's width.
        let (offset, unit) = match offset {
            [b'#', index @ ..] => (index, width),
            _ => (offset, 1),
        };
        let offset = parse_integer(offset)
            .and_then(|offset| u64::try_from(offset.checked_mul(unit)?).ok())
            .filter(|&offset| offset < BITS_MAX)
            .ok_or(NO_OFFSET)?;
        Ok(Field {
            offset,
            width: width as u32,
            is_signed,
        })
    }

    /// The index of the byte that holds the field's last bit.
    fn last_byte(self) -> usize {
        ((self.offset + u64::from(self.width) - 1) / 8) as usize
    }

    /// The bytes from the field's first byte on, left-aligned in a u128. Bytes past the end of the string are zeros.
    fn window(self, string: &[u8]) -> u128 {
        let tail = string.get((self.offset / 8) as usize..).unwrap_or(b"");
        let mut window = [0; 16];
        let len = tail.len().min(9);
        window[..len].copy_from_slice(&tail[..len]);
        u128::from_be_bytes(window)
    }

    /// The position of the field's lowest bit in its [window](Field::window).
    fn shift(self) -> u32 {
        128 - (self.offset % 8) as u32 - self.width
    }

    fn get(self, string: &[u8]) -> i64 {
        self.fit((self.window(string) >> self.shift()) as i128)
    }

    /// Truncates `number` to the field's width, with sign extension if the field is signed.
    fn fit(self, number: i128) -> i64 {
        let above = 128 - self.width;
        if self.is_signed {
            (number << above >> above) as i64
        } else {
            ((number as u128) << above >> above) as i64
        }
    }

    /// The bytes that the field covers, after it is set to `number`.
    fn with(self, string: &[u8], number: i64) -> Vec<u8> {
        let mask = (u128::MAX >> (128 - self.width)) << self.shift();
        let number = (number as u128) << self.shift() & mask;
        let window = self.window(string) & !mask | number;
        let first = (self.offset / 8) as usize;
        window.to_be_bytes()[..=self.last_byte() - first].to_vec()
    }

    /// The minimum and the maximum value of the field.
    fn range(self) -> (i128, i128) {
        if self.is_signed {
            (-1 << (self.width - 1), (1 << (self.width - 1)) - 1)
        } else {
            (0, (1 << self.width) - 1)
        }
    }
}

/// The `OVERFLOW` policy for a number that does not fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    /// The lowest bits are kept.
    Wrap,
    /// The number is clamped to the field's range.
    Saturate,
    /// The field is left unchanged.
    Fail,
}

impl Overflow {
    fn fit(self, number: i128, field: Field) -> Option<i64> {
        let (least, most) = field.range();
        if (least..=most).contains(&number) {
            return Some(number as i64);
        }
        match self {
            Overflow::Wrap => Some(field.fit(number)),
            Overflow::Saturate => Some(number.clamp(least, most) as i64),
            Overflow::Fail => None,
        }
    }
}

struct Operation {
    field: Field,
    action: Action,
}

enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn last_written(operations: &[Operation]) -> Option<usize> {
    let written = operations
        .iter()
        .filter_map(|operation| match operation.action {
            Action::Get => None,
            Action::Set(..) | Action::Add(..) => Some(operation.field.last_byte()),
        });
    written.max()
}

/// The string length that these operations need; `None` if they are malformed or only read.
fn written_len(operations: &[&[u8]]) -> Option<usize> {
    Some(last_written(&parse(operations).ok()?)? + 1)
}

fn parse(mut args: &[&[u8]]) -> Result<Vec<Operation>, Reply<'static>> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let [name, rest @ ..] = args {
        let (field, action);
        (field, action, args) = match *rest {
            [encoding, offset, ref rest @ ..] if is(name, "GET") => {
                (Field::parse(encoding, offset)?, Action::Get, rest)
            }
            [encoding, offset, number, ref rest @ ..] if is(name, "SET") || is(name, "INCRBY") => {
                let field = Field::parse(encoding, offset)?;
                if field.last_byte() >= STRING_BYTES_MAX {
                    return Err(NO_OFFSET);
                }
                let number = integer(number)?;
                let action = match is(name, "SET") {
                    true => Action::Set(number, overflow),
                    false => Action::Add(number, overflow),
                };
                (field, action, rest)
            }
            [mode, ref rest @ ..] if is(name, "OVERFLOW") => {
                overflow = match mode {
                    mode if is(mode, "WRAP") => Overflow::Wrap,
                    mode if is(mode, "SAT") => Overflow::Saturate,
                    mode if is(mode, "FAIL") => Overflow::Fail,
                    _ => return Err(Reply::refusal("ERR Invalid OVERFLOW type specified")),
                };
                args = rest;
                continue;
            }
            _ => return Err(SYNTAX),
        };
        operations.push(Operation { field, action });
    }
    Ok(operations)
}

fn bitfield(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, operations) = (args[1], parse(&args[2..])?);
    let last = last_written(&operations);
    let len = string(keyspace, key, context)?.len();
    let grown_to = last.filter(|&last| last >= len);
    if let Some(last) = grown_to {
        // Extend the string to the last field that may be written, even if that write then fails.
        keyspace.set_range(context.db, key, last, &[0])?;
    }
    let mut has_changed = false;
    let mut run = |Operation { field, action }| {
        let string = string(keyspace, key, context)?;
        let before = field.get(string);
        let (after, reply) = match action {
            Action::Get => return Ok(Reply::Integer(before)),
            Action::Set(number, overflow) => {
                // An unsigned field reinterprets a negative number as a large one.
                let number = match field.is_signed {
                    true => i128::from(number),
                    false => i128::from(number as u64),
                };
                (overflow.fit(number, field), Some(before))
            }
            Action::Add(number, overflow) => {
                let sum = i128::from(before) + i128::from(number);
                (overflow.fit(sum, field), None)
            }
        };
        let Some(after) = after else {
            return Ok(Reply::Null);
        };
        if after != before {
            let bytes = field.with(string, after);
            keyspace.set_range(context.db, key, (field.offset / 8) as usize, &bytes)?;
        }
        has_changed |= after != before || grown_to.is_some();
        Ok(Reply::Integer(reply.unwrap_or(after)))
    };
    let replies = operations
        .into_iter()
        .map(&mut run)
        .collect::<Result<Vec<_>, Reply<'static>>>()?;
    if has_changed {
        keyspace.notify(Class::String, "setbit", context.db, key);
    }
    Ok(Reply::Array(replies))
}

/// The string at `key`, for a write; empty if the key is absent.
fn string<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    context: WriteContext,
) -> Result<&'k [u8], Reply<'static>> {
    keyspace
        .entry(context.db, key)
        .map_or(Ok(b""), |entry| string_of(&entry))
}

fn bitfield_ro<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let operations = parse(&args[2..])?;
    if operations
        .iter()
        .any(|operation| !matches!(operation.action, Action::Get))
    {
        return Err(Reply::refusal(
            "ERR BITFIELD_RO only supports the GET subcommand",
        ));
    }
    let string = read_string(keyspace, args[1], context)?.unwrap_or_default();
    let get = |operation: Operation| Reply::Integer(operation.field.get(string));
    Ok(Reply::Array(operations.into_iter().map(get).collect()))
}

/// Whether operations of BITFIELD change nothing.
fn only_get(mut operations: &[&[u8]]) -> bool {
    loop {
        operations = match operations {
            [] => return true,
            [get, _, _, rest @ ..] if is(get, "get") => rest,
            [overflow, _, rest @ ..] if is(overflow, "overflow") => rest,
            _ => return false,
        };
    }
}
