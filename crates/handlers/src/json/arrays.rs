//! Changes the arrays in a document.

use std::ops::Range;

use command_spec::argument::{Outcome, is, parse_integer, wrong_arity};
use command_spec::{Reply, WriteContext};
use json::{Kind, Path, Style};
use keyspace::Keyspace;

use super::access::{Allowance, Checked, NO_ARRAY, ROOT, clamp, integer};
use super::change::{Change, Results, Update};
use super::output::Format;

pub(super) fn append(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    if args.len() < 4 {
        return Err(wrong_arity("json.arrappend"));
    }
    let update = Update::of(args[1], args[2], Kind::Array, "json.arrappend");
    let mut results = add(keyspace, context, update, &args[3..], Some)?;
    results.last = results.all.iter().rposition(Option::is_some);
    results.reply(args[2], NO_ARRAY)
}

pub(super) fn insert(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let index = integer(args[3])?;
    let position = |len: usize| match index {
        0.. => Some(index as usize).filter(|at| *at <= len),
        _ => len.checked_sub(index.unsigned_abs() as usize),
    };
    let update = Update::of(args[1], args[2], Kind::Array, "json.arrinsert");
    add(keyspace, context, update, &args[4..], position)?.reply(args[2], NO_ARRAY)
}

/// Inserts values into each matched array. `position` maps the array's length to the index to insert at, or to `None` if that is out of
/// bounds.
fn add(
    keyspace: &mut Keyspace,
    context: WriteContext,
    mut update: Update<'_>,
    values: &[&[u8]],
    position: impl Fn(usize) -> Option<usize>,
) -> Checked<Results<Reply<'static>>> {
    let (allowance, mut new) = (&mut Allowance::new(keyspace, context.meter), Vec::new());
    for json in values {
        let value = allowance.value(json)?;
        update.depth = update.depth.max(1 + value.depth);
        new.push(value.node);
    }
    update.run(keyspace, context, allowance, |array, _| {
        let len = array.len();
        let at = position(len).ok_or(Reply::refusal("ERR index out of bounds"))?;
        Ok((Change::Splice(at..at, &new), (len + new.len()).into()))
    })
}

/// The format, the path and the index of JSON.ARRPOP. As in Redis, a malformed index stands for the last element.
pub(super) fn pop_arguments<'a>(args: &[&'a [u8]]) -> Checked<(Format, &'a [u8], i64)> {
    let (format, rest) = match &args[2..] {
        [option, name, rest @ ..] if is(option, "format") => {
            (Format::parse(name, b"STRINGS")?, rest)
        }
        rest => (Format::Text, rest),
    };
    let index = rest.get(1).and_then(|it| parse_integer(it));
    Ok((
        format,
        rest.first().copied().unwrap_or(ROOT),
        index.unwrap_or(-1),
    ))
}

pub(super) fn pop(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (format, path, index) = pop_arguments(args)?;
    if format != Format::Text && Path::is_legacy(path) {
        return Err(Reply::refusal(
            "Legacy paths are supported only with FORMAT STRINGS",
        ));
    }
    let allowance = &mut Allowance::new(keyspace, context.meter);
    let update = Update::of(args[1], path, Kind::Array, "json.arrpop");
    let results = update.run(keyspace, context, allowance, |array, allowance| {
        let at = clamp(index, array.len());
        let Some(element) = array.children_from(at).next() else {
            return Ok((Change::Keep, Reply::Null));
        };
        Ok((
            Change::Splice(at..at + 1, &[]),
            format.reply(element.value, Style::default(), allowance)?,
        ))
    })?;
    results.reply(path, NO_ARRAY)
}

/// The elements that JSON.ARRTRIM keeps.
pub(super) fn kept(start: i64, stop: i64, len: usize) -> Range<usize> {
    let range = clamp(start, len)..clamp(stop, len) + 1;
    if len == 0 || start >= len as i64 || range.is_empty() {
        0..0
    } else {
        range
    }
}

pub(super) fn trim(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (start, stop) = (integer(args[3])?, integer(args[4])?);
    let allowance = &mut Allowance::new(keyspace, context.meter);
    let update = Update::of(args[1], args[2], Kind::Array, "json.arrtrim");
    let results = update.run(keyspace, context, allowance, |array, _| {
        let len = array.len();
        let kept = kept(start, stop, len);
        if kept.len() == len {
            return Ok((Change::Keep, Reply::from(len)));
        }
        let mut new = array.to_node();
        new.splice(kept.end..len, &[]);
        new.splice(0..kept.start, &[]);
        Ok((Change::Replace(new), kept.len().into()))
    })?;
    results.reply(args[2], NO_ARRAY)
}
