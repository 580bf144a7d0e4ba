//! Bitmaps: SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP. Bit 0 is the most significant bit of the first byte.

mod bulk;
pub(crate) mod fields;

use std::collections::BTreeMap;

use base::{Feature, Format};
use command_spec::argument::{
    Outcome, STRING_BYTES_MAX, SYNTAX, integer, is, parse_integer, string_of,
};
use command_spec::estimate::growth;
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply,
    Shortcut, Spec, Steps, Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Keyspace};

use self::bulk::{fold, in_exactly_one, padded, union};
use crate::keys::{delete, read_string};

const BITMAP: Spec = Spec {
    categories: Categories::BITMAP,
    group: "bitmap",
    since: "2.2.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "setbit",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
        summary: "Sets or clears one bit of a string, padding with zero bytes, and returns the old bit.",
        syntax: "key bit-offset bit",
        cost: Cost::Padding,
        steps: Steps::Padding,
        growth: Growth::Extend(|args, _| Some(growth::number(args[2])? / 8 + 1)),
        shortcut: Shortcut::SetBit,
        ..BITMAP
    }
    .command(190, writes!(setbit)),
    Spec {
        name: "getbit",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Returns a bit of the string at a key.",
        syntax: "key bit-offset",
        shortcut: Shortcut::GetBit,
        ..BITMAP
    }
    .command(191, reads!(getbit)),
    Spec {
        name: "bitcount",
        arity: -2,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "2.6.0",
        summary: "Counts the bits that are set in the string at a key.",
        complexity: "O(N), N being the length of the range",
        syntax: "key [start [end [BYTE | BIT]]]",
        reach: Reach::Span,
        ..BITMAP
    }
    .command(192, reads!(bitcount)),
    Spec {
        name: "bitpos",
        arity: -3,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        since: "2.8.7",
        summary: "Returns the position of the first 1 or 0 bit in a string.",
        complexity: "O(N), N being the length of the range",
        syntax: "key bit [start [end [BYTE | BIT]]]",
        ..BITMAP
    }
    .command(193, reads!(bitpos)),
    Spec {
        name: "bitop",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(2, KeyFlags::REPLACE),
            KeySpec::range(3, -1, 1, KeyFlags::READ),
        ],
        since: "2.6.0",
        summary: "Combines strings bit by bit and stores the result.",
        complexity: "O(N), N being the total length of the strings",
        syntax: "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
        traits: Traits::COMPOUNDS,
        growth: Growth::Largest,
        ..BITMAP
    }
    .command(194, writes!(bitop)),
];

const BITS_MAX: u64 = STRING_BYTES_MAX as u64 * 8;
const NO_OFFSET: Reply<'static> =
    Reply::refusal("ERR bit offset is not an integer or out of range");

/// Parses a bit offset, which must lie within the maximum string length.
fn offset(argument: &[u8]) -> Result<u64, Reply<'static>> {
    let offset = parse_integer(argument).and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|&offset| offset < BITS_MAX).ok_or(NO_OFFSET)
}

/// The index of the byte that holds bit `offset`, that byte (0 past the end), and the bit's mask.
fn byte_with(string: &[u8], offset: u64) -> (usize, u8, u8) {
    let at = (offset / 8) as usize;
    (
        at,
        string.get(at).copied().unwrap_or(0),
        0x80 >> (offset % 8),
    )
}

fn setbit(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let offset = offset(args[2])?;
    let set = match parse_integer(args[3]) {
        Some(bit @ 0..=1) => bit == 1,
        _ => {
            return Err(Reply::refusal("ERR bit is not an integer or out of range"));
        }
    };
    let string = match keyspace.entry(context.db, args[1]) {
        Some(entry) => string_of(&entry)?,
        None => b"",
    };
    let (at, byte, bit) = byte_with(string, offset);
    let before = byte & bit != 0;
    if before != set || at >= string.len() {
        let byte = if set { byte | bit } else { byte & !bit };
        keyspace.set_range(context.db, args[1], at, &[byte])?;
        keyspace.notify(Class::String, "setbit", context.db, args[1]);
    }
    Ok(before.into())
}

fn getbit<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let offset = offset(args[2])?;
    let string = read_string(keyspace, args[1], context)?.unwrap_or_default();
    let (_, byte, bit) = byte_with(string, offset);
    Ok((byte & bit != 0).into())
}

/// A non-empty, inclusive range of bits in a string.
#[derive(Clone, Copy)]
struct Span {
    first: usize,
    last: usize,
}

impl Span {
    /// The inclusive range from `start` to `end` among `count` items. Negative indices count from the end.
    fn new(start: i64, end: i64, count: usize) -> Option<Span> {
        let count = i64::try_from(count).expect("no string is that long");
        let from_start = |index: i64| {
            if index < 0 {
                (count + index).max(0)
            } else {
                index
            }
        };
        let (first, last) = (from_start(start), from_start(end).min(count - 1));
        (first <= last).then_some(Span {
            first: first as usize,
            last: last as usize,
        })
    }

    fn of_bytes(self) -> Span {
        Span {
            first: self.first * 8,
            last: self.last * 8 + 7,
        }
    }

    /// The bytes that cover the span, and the masks of its bits in the first and the last byte.
    fn masked_bytes(self, string: &[u8]) -> (&[u8], u8, u8) {
        let bytes = &string[self.first / 8..=self.last / 8];
        (bytes, 0xff >> (self.first % 8), 0xff << (7 - self.last % 8))
    }
}

/// Whether indices count bits.
fn counts_bits(unit: &[u8]) -> Result<bool, Reply<'static>> {
    match unit {
        unit if is(unit, "BIT") => Ok(true),
        unit if is(unit, "BYTE") => Ok(false),
        _ => Err(SYNTAX),
    }
}

fn span(start: i64, end: i64, bits: bool, string: &[u8]) -> Option<Span> {
    if bits {
        Span::new(start, end, string.len() * 8)
    } else {
        Span::new(start, end, string.len()).map(Span::of_bytes)
    }
}

/// The range of BITCOUNT or BITPOS.
#[derive(Default)]
struct Range {
    start: i64,
    end: Option<i64>,
    counts_bits: bool,
}

fn bitcount<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let is_format1 = keyspace.format().lacks(Feature::CorrectedResults);
    let parse = || match args[2..] {
        [] => Ok(Range::default()),
        // Only Valkey accepts a start without an end.
        [start] if !is_format1 => Ok(Range {
            start: integer(start)?,
            ..Range::default()
        }),
        [start, end, ref unit @ ..] if unit.len() <= 1 => {
            let (start, end) = (integer(start)?, integer(end)?);
            let counts_bits = match unit {
                [unit] if !(is_format1 && is_reversed(start, end)) => counts_bits(unit)?,
                _ => false,
            };
            Ok(Range {
                start,
                end: Some(end),
                counts_bits,
            })
        }
        _ => Err(SYNTAX),
    };
    let Some((string, range)) = string_and_range(keyspace, args[1], parse(), context)? else {
        return Ok(Reply::ZERO);
    };
    let end = range.end.unwrap_or(-1);
    let span = span(range.start, end, range.counts_bits, string)
        .filter(|_| !is_reversed(range.start, end));
    Ok(span
        .map_or(0, |span| count(string, span, context.meter))
        .into())
}

/// Whether both indices are negative and in reverse order. Such a range is empty, although both may be clamped to the first index.
fn is_reversed(start: i64, end: i64) -> bool {
    start < 0 && end < 0 && start > end
}

/// The string at a key with the parsed range. Format 1 reports a malformed range only if the key holds a string.
fn string_and_range<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    range: Result<Range, Reply<'static>>,
    context: ReadContext,
) -> Result<Option<(&'k [u8], Range)>, Reply<'static>> {
    let range = match keyspace.format().lacks(Feature::CorrectedResults) {
        true => range,
        false => Ok(range?),
    };
    let string = read_string(keyspace, key, context)?;
    string.map(|string| Ok((string, range?))).transpose()
}

fn count(string: &[u8], span: Span, meter: &Meter) -> usize {
    let (bytes, of_first, of_last) = span.masked_bytes(string);
    meter.bytes(bytes.len());
    let outside =
        (bytes[0] & !of_first).count_ones() + (bytes[bytes.len() - 1] & !of_last).count_ones();
    bulk::count_ones(bytes) - outside as usize
}

fn bitpos<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    const NONE: Reply<'static> = Reply::Integer(-1);
    let set = match integer(args[2])? {
        bit @ 0..=1 => bit == 1,
        _ => return Err(Reply::refusal("ERR The bit argument must be 1 or 0.")),
    };
    let parse = || {
        let mut range = Range::default();
        match args[3..] {
            [] => {}
            [start, ref rest @ ..] if rest.len() <= 2 => {
                range.start = integer(start)?;
                range.counts_bits = rest.get(1).map_or(Ok(false), |unit| counts_bits(unit))?;
                range.end = rest.first().map(|end| integer(end)).transpose()?;
            }
            _ => return Err(SYNTAX),
        }
        Ok(range)
    };
    let Some((string, range)) = string_and_range(keyspace, args[1], parse(), context)? else {
        return Ok(if set { NONE } else { Reply::ZERO });
    };
    let Range {
        start,
        end,
        counts_bits,
    } = range;
    let Some(span) = span(start, end.unwrap_or(-1), counts_bits, string) else {
        return Ok(NONE);
    };
    let found = find(string, span, set);
    context
        .meter
        .bytes((found.unwrap_or(span.last) - span.first) / 8);
    Ok(match found {
        Some(at) => at.into(),
        // A string counts as padded with zeros, unless the call gives an end.
        None if !set && end.is_none() => (string.len() * 8).into(),
        None => NONE,
    })
}

/// The first bit in `span` that equals `set`.
fn find(string: &[u8], span: Span, set: bool) -> Option<usize> {
    let (bytes, of_first, of_last) = span.masked_bytes(string);
    let skipped = if set { 0 } else { 0xff };
    let last = bytes.len() - 1;
    let found = |at: usize| {
        let from = if at == 0 { of_first } else { 0xff };
        let to = if at == last { of_last } else { 0xff };
        let bits = (bytes[at] ^ skipped) & from & to;
        (bits != 0).then(|| (span.first / 8 + at) * 8 + bits.leading_zeros() as usize)
    };
    found(0).or_else(|| (1 + bulk::skip(&bytes[1..], skipped)..bytes.len()).find_map(found))
}

/// An operator of BITOP, applied to the first source and the other sources.
type Operator = fn(&[u8], &[&[u8]]) -> Vec<u8>;

fn operator(name: &[u8], sources: usize, format: Format) -> Result<Operator, Reply<'static>> {
    let name = name.to_ascii_uppercase();
    Ok(match &name[..] {
        b"AND" => |first, others| fold(&[&[first], others].concat(), |one, other| one & other),
        b"OR" => |first, others| union(&[&[first], others].concat()),
        b"XOR" => |first, others| fold(&[&[first], others].concat(), |one, other| one ^ other),
        b"NOT" if sources > 1 => {
            return Err(Reply::refusal(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        b"NOT" => |first, _| first.iter().map(|byte| !byte).collect(),
        _ if format.lacks(Feature::CommandOptions) => return Err(SYNTAX),
        b"DIFF" | b"DIFF1" | b"ANDOR" if sources < 2 => {
            return Err(Reply::error(format_args!(
                "ERR BITOP {} must be called with at least two source keys.",
                name.escape_ascii()
            )));
        }
        b"DIFF" => |first, others| padded(first, union(others), |first, any| first & !any),
        b"DIFF1" => |first, others| padded(first, union(others), |first, any| !first & any),
        b"ANDOR" => |first, others| padded(first, union(others), |first, any| first & any),
        b"ONE" => |first, others| in_exactly_one(&[&[first], others].concat()),
        _ => return Err(SYNTAX),
    })
}

fn bitop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (destination, sources) = (args[2], &args[3..]);
    let combine = operator(args[1], sources.len(), keyspace.format())?;
    let string_at = |key: &[u8]| {
        let entry = keyspace.entry(context.db, key);
        let entry = entry.inspect(|entry| entry.touch(context.stamp));
        entry.map_or(Ok(&b""[..]), |entry| string_of(&entry))
    };
    let first = string_at(sources[0])?;
    // Combine each further source at most three times, however often the call names it. For every operator, naming a source four times
    // gives the same result as naming it twice.
    let mut named = BTreeMap::new();
    for key in &sources[1..] {
        let (_, times) = named.entry(key).or_insert((string_at(key)?, 0));
        *times = if *times == 3 { 2 } else { *times + 1 };
    }
    let others = named.into_values();
    let others = others.flat_map(|(string, times)| std::iter::repeat_n(string, times));
    let others = others.inspect(|string| context.meter.bytes(string.len()));
    let result = combine(first, &others.collect::<Vec<_>>());
    context.meter.bytes(first.len());
    let len = result.len();
    context.meter.bytes(len);
    if len > 0 {
        keyspace.set_owned(context.db, destination, result);
        keyspace.notify(Class::String, "set", context.db, destination);
    } else {
        delete(keyspace, context.db, destination);
    }
    Ok(len.into())
}
