//! Removes values, and changes booleans, numbers and strings.

use base::Feature;
use command_spec::argument::{Outcome, owned, wrong_arity};
use command_spec::reply::NO_MEMORY;
use command_spec::{Reply, WriteContext};
use json::{Kind, Location, Node, Number, Numeral, Operator, Path, Step, View};
use keyspace::{Class, Keyspace};

use super::access::{Allowance, NO_KEY, NOT_A_STRING, ROOT, by_protocol, path_of, refusal};
use super::change::{Change, Plan, Update, by_location};
use super::output::number_reply;

/// Drops duplicate targets and targets nested in other targets. Also sorts the elements of an array from the last to the first, so that
/// removing one target does not shift the index of those that remain.
fn keep_outermost(targets: &mut Vec<(Location, View<'_>)>) {
    targets
        .sort_by(|(one, _), (other, _)| by_location(one, other).then(one.len().cmp(&other.len())));
    targets.dedup_by(|(inner, _), (outer, _)| inner.starts_with(outer));
}

/// JSON.DEL. As in Redis, removing the last child of the root deletes the key.
pub(super) fn delete(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (key, allowance) = (args[1], &mut Allowance::new(keyspace, context.meter));
    let Some(root) = allowance.open(keyspace, context.db, key, context.stamp)? else {
        return Ok(Reply::ZERO);
    };
    let path = allowance.path(path_of(args))?;
    let mut targets = allowance.locate(root, &path)?;
    keep_outermost(&mut targets);
    let count = targets.len();
    let of_root = targets
        .iter()
        .filter(|(location, _)| location.len() == 1)
        .count();
    if Path::is_root(path_of(args)) || of_root > 0 && of_root == root.view().len() {
        keyspace.remove(context.db, key);
        keyspace.notify(Class::Module, "json.del", context.db, key);
        return Ok(count.into());
    }
    let steps: Vec<Step> = targets
        .iter_mut()
        .filter_map(|(location, _)| location.pop())
        .collect();
    let remove =
        |number: usize, _: View<'_>, _: &mut Allowance| Ok(Change::Remove(steps[number].clone()));
    if let Some(plan) = Plan::new(root, targets, allowance, remove)? {
        plan.commit(keyspace, key, context, "json.del");
    }
    Ok(count.into())
}

pub(super) fn clear(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    if args.len() > 3 {
        return Err(wrong_arity("json.clear"));
    }
    let cleared = |view: View<'_>| match view.kind() {
        Kind::Array if !view.is_empty() => Some(Node::EMPTY_ARRAY),
        Kind::Object if !view.is_empty() => Some(Node::EMPTY_OBJECT),
        _ => (view.number()?.to_f64() != 0.0).then(|| Number::Integer(0).into()),
    };
    let allowance = &mut Allowance::new(keyspace, context.meter);
    let root = allowance
        .open(keyspace, context.db, args[1], context.stamp)?
        .ok_or(NO_KEY)?;
    let path = allowance.path(path_of(args))?;
    let mut targets = allowance.locate(root, &path)?;
    targets.retain(|(_, view)| cleared(*view).is_some());
    let count = targets.len();
    keep_outermost(&mut targets);
    let plan = Plan::new(root, targets, allowance, |_, view, _| {
        Ok(cleared(view).map_or(Change::Keep, Change::Replace))
    })?;
    if let Some(plan) = plan {
        plan.commit(keyspace, args[1], context, "json.clear");
    }
    Ok(count.into())
}

pub(super) fn toggle(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (path, allowance) = (args[2], &mut Allowance::new(keyspace, context.meter));
    let update = Update::of(args[1], path, Kind::Boolean, "json.toggle");
    let results = update.run(keyspace, context, allowance, |old, _| {
        let new = old.boolean() == Some(false);
        let reply = if Path::is_legacy(path) {
            owned(new.to_string())
        } else {
            new.into()
        };
        Ok((Change::Replace(new.into()), reply))
    })?;
    results.reply(
        path,
        Reply::refusal("ERR Path does not exist or not a bool"),
    )
}

pub(super) fn calculate(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    operator: Operator,
    event: &'static str,
) -> Outcome<'static> {
    const NO_NUMBER: Reply<'static> =
        Reply::refusal("ERR Path does not exist or does not contains a number");
    // As in Redis, this command is allowed when `maxmemory` is reached. But it can make a number longer, so refuse it above `hard_bytes`,
    // the limit that keeps the process from running out of memory.
    if keyspace.format().has(Feature::MemoryCharges)
        && keyspace.data_bytes() > keyspace.budget().hard_bytes
    {
        return Err(NO_MEMORY);
    }
    let allowance = &mut Allowance::new(keyspace, context.meter);
    // An invalid operand is reported only if the path matches a number, so keep the error for later.
    let operand = allowance
        .operand(args[3])
        .and_then(|it| it.view().number().ok_or(Reply::refusal("bad input number")));
    let update = Update::of(args[1], args[2], Kind::Number, event);
    let numbers = allowance.work.numbers;
    let results = update.run(keyspace, context, allowance, |old, _| {
        let new = old
            .number()
            .ok_or(NO_NUMBER)?
            .apply(operator, operand.clone()?, numbers);
        let new = match new.map_err(refusal)? {
            Number::Float(float) => Number::Float(old.precision().round(float).unwrap_or(float)),
            integer => integer,
        };
        let new = Numeral::from(new);
        Ok((Change::Number(new.clone()), new))
    })?;
    let text = |at: usize| results.all[at].as_ref().map_or("null", Numeral::as_str);
    let as_text = match Path::is_legacy(args[2]) {
        true => results
            .last
            .map_or(NO_NUMBER, |at| owned(text(at).to_owned())),
        false => {
            let texts = Vec::from_iter((0..results.all.len()).map(text));
            owned(["[", &texts.join(","), "]"].concat())
        }
    };
    let reply = |result: &Option<Numeral>| match result {
        Some(it) => number_reply(it.number(), numbers),
        None => Reply::Null,
    };
    let replies = results.all.iter().map(reply).collect();
    Ok(by_protocol(as_text, Reply::Array(replies)))
}

pub(super) fn append_string(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (path, json) = args.get(3).map_or((ROOT, args[2]), |json| (args[2], json));
    let allowance = &mut Allowance::new(keyspace, context.meter);
    let suffix = allowance.operand(json);
    let update = Update::of(args[1], path, Kind::String, "json.strappend");
    let results = update.run(keyspace, context, allowance, |old, allowance| {
        let suffix = suffix.as_ref().map_err(Reply::clone)?.view();
        let len =
            suffix.string_len().ok_or(NOT_A_STRING)? + old.string_len().ok_or(NOT_A_STRING)?;
        allowance.spend(suffix.scan_steps())?;
        Ok((
            Change::Append(old.size().text_bytes, suffix),
            Reply::from(len),
        ))
    })?;
    results.reply(
        path,
        Reply::refusal("ERR Path does not exist or not a string"),
    )
}
