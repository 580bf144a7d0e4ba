//! `string`.

use std::rc::Rc;

use super::Named;
use super::format::format;
use super::patterns::{Capture, Matcher};
use crate::error::Error;
use crate::host::Host;
use crate::machine::{Args, Machine};
use crate::number;
use crate::value::{Closure, Value};

pub(super) const FUNCTIONS: &[Named] = &[
    ("byte", byte),
    ("char", char),
    ("dump", dump),
    ("find", find),
    ("format", format),
    ("gfind", gfind),
    ("gmatch", gmatch),
    ("gsub", gsub),
    ("len", len),
    ("lower", lower),
    ("match", match_once),
    ("rep", rep),
    ("reverse", reverse),
    ("sub", sub),
    ("upper", upper),
];

/// A place that may be counted from the end, as one from 1 on.
fn place(index: i64, length: usize) -> i64 {
    match index {
        index if index < 0 => (index + length as i64 + 1).max(0),
        index => index,
    }
}

/// The bytes from one place to another.
fn range(first: i64, last: i64, length: usize) -> std::ops::Range<usize> {
    let first = place(first, length).max(1) as usize;
    let last = (place(last, length) as usize).min(length);
    match first <= last {
        true => first - 1..last,
        false => 0..0,
    }
}

fn byte(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let text = machine.string_arg(args, 0)?;
    let first = machine.integer_or(args, 1, 1)?;
    let last = machine.integer_or(args, 2, place(first, text.len()))?;
    let bytes = &text[range(first, last, text.len())];
    if bytes.len() > 8000 {
        return Err(Error::text("string slice too long"));
    }
    machine
        .out
        .extend(bytes.iter().map(|byte| Value::Number(f64::from(*byte))));
    Ok(())
}

fn char(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let mut text = Vec::with_capacity(args.count);
    for index in 0..args.count {
        let byte = u8::try_from(machine.integer_arg(args, index)?);
        text.push(byte.map_err(|_| Error::argument(index + 1, "invalid value"))?);
    }
    machine.give_string(&text)
}

/// There is no compiled form that could be loaded again; what this gives, nothing loads.
fn dump(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    machine.function_arg(args, 0)?;
    machine.give_string(b"\x1bLua")
}

fn len(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let length = machine.string_arg(args, 0)?.len();
    machine.give_number(length as f64)
}

fn lower(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let text = machine.string_arg(args, 0)?.to_ascii_lowercase();
    machine.give_string(&text)
}

fn upper(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let text = machine.string_arg(args, 0)?.to_ascii_uppercase();
    machine.give_string(&text)
}

fn reverse(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let mut text = machine.string_arg(args, 0)?.to_vec();
    text.reverse();
    machine.give_string(&text)
}

fn rep(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let text = machine.string_arg(args, 0)?;
    let times = machine.integer_arg(args, 1)?.max(0) as usize;
    machine.heap.may_take(text.len().saturating_mul(times))?;
    machine.give_string(&text.repeat(if text.is_empty() { 0 } else { times }))
}

fn sub(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let text = machine.string_arg(args, 0)?;
    let (first, last) = (
        machine.integer_arg(args, 1)?,
        machine.integer_or(args, 2, -1)?,
    );
    machine.give_string(&text[range(first, last, text.len())])
}

fn find(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (text, pattern) = (machine.string_arg(args, 0)?, machine.string_arg(args, 1)?);
    machine.pay(pattern.len() as u64 / 4)?;
    let is_plain =
        machine.arg(args, 3).is_true() || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
    if !is_plain {
        return search(machine, args, &text, &pattern, true);
    }
    let start = start_arg(machine, args, text.len())?;
    let found = memchr::memmem::find(&text[start..], &pattern);
    let searched = match found {
        Some(at) if !machine.heap.is_format1 => at,
        _ => text.len() - start,
    };
    machine.pay(searched as u64 / 16)?;
    match found {
        Some(at) => {
            machine.give_number((start + at + 1) as f64)?;
            machine.give_number((start + at + pattern.len()) as f64)
        }
        None => {
            machine.out.push(Value::Nil);
            Ok(())
        }
    }
}

fn match_once(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (text, pattern) = (machine.string_arg(args, 0)?, machine.string_arg(args, 1)?);
    search(machine, args, &text, &pattern, false)
}

fn start_arg(machine: &Machine, args: Args, length: usize) -> Result<usize, Error> {
    let start = place(machine.integer_or(args, 2, 1)?, length) - 1;
    Ok((start.max(0) as usize).min(length))
}

/// Tries a pattern at a place, and pays for that even if the pattern turns out to be wrong.
fn tried(
    machine: &mut Machine,
    matcher: &mut Matcher<'_>,
    at: usize,
) -> Result<Option<usize>, Error> {
    let before = matcher.steps;
    let found = matcher.match_at(at);
    machine.pay(matcher.steps - before)?;
    found
}

fn search(
    machine: &mut Machine,
    args: Args,
    text: &[u8],
    pattern: &[u8],
    tells_place: bool,
) -> Result<(), Error> {
    machine.pay(pattern.len() as u64 / 16)?;
    let start = start_arg(machine, args, text.len())?;
    let (is_anchored, pattern) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, pattern),
    };
    let mut matcher = Matcher::of_script(text, pattern, machine);
    for at in start..=text.len() {
        if let Some(end) = tried(machine, &mut matcher, at)? {
            if tells_place {
                machine.give_number((at + 1) as f64)?;
                machine.give_number(end as f64)?;
            }
            return give_captures(machine, &matcher, text, at..end, !tells_place);
        }
        if is_anchored {
            break;
        }
    }
    machine.out.push(Value::Nil);
    Ok(())
}

/// Adds what was captured to the results; with `or_all`, the whole match where nothing was.
fn give_captures(
    machine: &mut Machine,
    matcher: &Matcher<'_>,
    text: &[u8],
    found: std::ops::Range<usize>,
    or_all: bool,
) -> Result<(), Error> {
    if matcher.captures.is_empty() && or_all {
        return machine.give_string(&text[found]);
    }
    for capture in &matcher.captures {
        let value = captured(machine, *capture, text)?;
        machine.out.push(value);
    }
    Ok(())
}

fn captured(machine: &mut Machine, capture: Capture, text: &[u8]) -> Result<Value, Error> {
    match capture {
        Capture::Text(start, end) => machine.heap.string(&text[start..end]),
        Capture::Place(at) => Ok(Value::Number((at + 1) as f64)),
        Capture::Open(_) => Err(Error::text("unfinished capture")),
    }
}

fn gfind(_: &mut Machine, _: &mut dyn Host, _: Args) -> Result<(), Error> {
    Err(Error::text("'string.gfind' was renamed to 'string.gmatch'"))
}

fn gmatch(machine: &mut Machine, _: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (text, pattern) = (machine.string_arg(args, 0)?, machine.string_arg(args, 1)?);
    let text = machine.heap.string(&text)?;
    let text = machine.heap.add_cell(text)?;
    let pattern = machine.heap.string(&pattern)?;
    let pattern = machine.heap.add_cell(pattern)?;
    let start = machine.heap.add_cell(Value::Number(0.0))?;
    let closure = Closure {
        program: None,
        native: super::internal("next_match"),
        captures: [text, pattern, start].into(),
    };
    let closure = machine.heap.add_closure(closure)?;
    machine.out.push(Value::Closure(closure));
    Ok(())
}

/// What `gmatch` returns.
pub(super) fn next_match(machine: &mut Machine, _: &mut dyn Host, _: Args) -> Result<(), Error> {
    let (Some(Value::String(text)), Some(Value::String(pattern)), Some(Value::Number(start))) =
        (machine.capture(0), machine.capture(1), machine.capture(2))
    else {
        return Err(Error::text("a search is called as what began it"));
    };
    let text = machine.heap.strings.shared(text);
    let pattern = machine.heap.strings.shared(pattern);
    machine.pay(pattern.len() as u64 / 16)?;
    let mut matcher = Matcher::of_script(&text, &pattern, machine);
    for at in start as usize..=text.len() {
        if let Some(end) = tried(machine, &mut matcher, at)? {
            let next = if end == at { end + 1 } else { end };
            machine.set_capture(2, Value::Number(next as f64));
            return give_captures(machine, &matcher, &text, at..end, true);
        }
    }
    machine.set_capture(2, Value::Number((text.len() + 1) as f64));
    machine.out.push(Value::Nil);
    Ok(())
}

fn gsub(machine: &mut Machine, host: &mut dyn Host, args: Args) -> Result<(), Error> {
    let (text, pattern) = (machine.string_arg(args, 0)?, machine.string_arg(args, 1)?);
    let replacement = match machine.arg(args, 2) {
        Value::Number(_) => {
            let text = machine.string_arg(args, 2)?;
            machine.heap.string(&text)?
        }
        value @ (Value::String(_) | Value::Table(_) | Value::Closure(_) | Value::Native(_)) => {
            value
        }
        _ => return Err(Error::argument(3, "string/function/table expected")),
    };
    let most = machine.integer_or(args, 3, text.len() as i64 + 1)?;
    let (is_anchored, pattern) = match &*pattern {
        [b'^', rest @ ..] => (true, rest),
        pattern => (false, pattern),
    };
    machine.pay(pattern.len() as u64 / 16)?;
    let (mut result, mut at, mut count) = (Vec::new(), 0, 0);
    while count < most {
        let mut matcher = Matcher::of_script(&text, pattern, machine);
        let found = tried(machine, &mut matcher, at)?;
        if let Some(end) = found {
            count += 1;
            let (before, place) = (result.len(), at..end);
            let replaced = replace(
                machine,
                host,
                replacement,
                &matcher,
                &text,
                place,
                &mut result,
            );
            machine.heap.may_append(before, result.len() - before)?;
            replaced?;
        }
        match found {
            Some(end) if end > at => at = end,
            _ if at < text.len() => {
                result.push(text[at]);
                at += 1;
            }
            _ => break,
        }
        if is_anchored {
            break;
        }
    }
    result.extend_from_slice(text.get(at..).unwrap_or_default());
    machine.give_string(&result)?;
    machine.give_number(count as f64)
}

/// Appends what comes in the place of a match.
fn replace(
    machine: &mut Machine,
    host: &mut dyn Host,
    replacement: Value,
    matcher: &Matcher<'_>,
    text: &[u8],
    found: std::ops::Range<usize>,
    result: &mut Vec<u8>,
) -> Result<(), Error> {
    let value = match replacement {
        Value::String(template) => {
            let template = machine.heap.strings.shared(template);
            return expand(machine, &template, matcher, text, found, result);
        }
        Value::Table(_) => {
            let mark = machine.out.len();
            give_captures(machine, matcher, text, found.clone(), true)?;
            let key = machine.out[mark];
            machine.out.truncate(mark);
            machine.index(host, replacement, key)?
        }
        _ => {
            let mark = machine.out.len();
            give_captures(machine, matcher, text, found.clone(), true)?;
            let captures = machine.out.split_off(mark);
            machine.call_for_one(host, replacement, &captures)?
        }
    };
    match value {
        Value::Nil | Value::Boolean(false) => result.extend_from_slice(&text[found]),
        Value::String(string) => result.extend_from_slice(machine.heap.bytes(string)),
        Value::Number(number) => number::write(number, result),
        other => {
            let kind = other.type_name();
            return Err(Error::text(format!("invalid replacement value (a {kind})")));
        }
    }
    Ok(())
}

/// Appends a replacement in which `%1` stands for the first capture and `%0` for all.
fn expand(
    machine: &mut Machine,
    template: &Rc<[u8]>,
    matcher: &Matcher<'_>,
    text: &[u8],
    found: std::ops::Range<usize>,
    result: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut bytes = template.iter();
    while let Some(byte) = bytes.next() {
        match (byte, if *byte == b'%' { bytes.next() } else { None }) {
            (b'%', Some(b'0')) => result.extend_from_slice(&text[found.clone()]),
            (b'%', Some(digit @ b'1'..=b'9')) => {
                let number = usize::from(digit - b'1');
                match matcher.captures.get(number) {
                    Some(Capture::Text(start, end)) => {
                        result.extend_from_slice(&text[*start..*end]);
                    }
                    Some(Capture::Place(at)) => number::write((at + 1) as f64, result),
                    Some(Capture::Open(_)) => return Err(Error::text("unfinished capture")),
                    None if number == 0 => result.extend_from_slice(&text[found.clone()]),
                    None => return Err(Error::text("invalid capture index")),
                }
            }
            (b'%', Some(other)) => result.push(*other),
            (b'%', None) => return Err(Error::text("invalid use of '%' in replacement string")),
            (byte, _) => result.push(*byte),
        }
        if result.len() > 1 << 20 {
            machine.heap.may_take(result.len())?;
        }
    }
    Ok(())
}
