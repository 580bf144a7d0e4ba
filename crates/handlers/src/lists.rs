//! Lists: LPUSH, LPOP, LRANGE and related commands.

pub(crate) mod blocking;
mod cold;
pub(crate) mod moving;

use std::ops::{ControlFlow, Range};

use base::{Db, Feature};
use command_spec::argument::{
    NO_SUCH_KEY, Outcome, SYNTAX, integer, is, length, negatable, non_negative, owned,
    parse_integer, wrong_arity,
};
use command_spec::estimate::{cost, reach, transient};
use command_spec::reply::LEAST_BYTES;
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, Loads, Meter, NoOp, Reach, ReadContext,
    Reply, Returns, Shortcut, Spec, WriteContext, reads, writes,
};
use keyspace::{Absent, Class, End, Keyspace, List, NoTouch, WrongKind};

const LIST: Spec = Spec {
    categories: Categories::LIST,
    group: "list",
    since: "1.0.0",
    ..Spec::EMPTY
};

/// The base record of commands that push elements.
const PUSHING: Spec = Spec {
    arity: -3,
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
    complexity: "O(N), N being the number of elements pushed",
    syntax: "key element [element ...]",
    ..LIST
};

/// The base record of commands that pop elements.
const POPPING: Spec = Spec {
    no_op: |args| NoOp::of_pop(args, || Reply::Null, || Reply::NullArray),
    arity: -2,
    flags: Flags::WRITE.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::TAKE)],
    complexity: "O(N), N being the number of elements popped",
    syntax: "key [count]",
    cost: Cost::Popping,
    returns: Returns::Popped,
    ..LIST
};

/// The base record of commands that read elements.
const RETURNING: Spec = Spec {
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    ..LIST
};

/// The base record of commands that remove elements at any position.
const REMOVING: Spec = Spec {
    arity: 4,
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
    ..LIST
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "lpush",
        summary: "Pushes elements onto the head of a list.",
        shortcut: Shortcut::Push(End::Head),
        loads: Loads::Parts(|args, state, db| cold::push(args, state, db, End::Head)),
        ..PUSHING
    }
    .command(90, writes!(push, End::Head, Absent::Create)),
    Spec {
        name: "rpush",
        summary: "Pushes elements onto the tail of a list.",
        shortcut: Shortcut::Push(End::Tail),
        loads: Loads::Parts(|args, state, db| cold::push(args, state, db, End::Tail)),
        ..PUSHING
    }
    .command(91, writes!(push, End::Tail, Absent::Create)),
    Spec {
        name: "lpushx",
        since: "2.2.0",
        summary: "Pushes elements onto the head of an existing list.",
        shortcut: Shortcut::Push(End::Head),
        loads: Loads::Parts(|args, state, db| cold::push(args, state, db, End::Head)),
        ..PUSHING
    }
    .command(92, writes!(push, End::Head, Absent::Skip)),
    Spec {
        name: "rpushx",
        since: "2.2.0",
        summary: "Pushes elements onto the tail of an existing list.",
        shortcut: Shortcut::Push(End::Tail),
        loads: Loads::Parts(|args, state, db| cold::push(args, state, db, End::Tail)),
        ..PUSHING
    }
    .command(93, writes!(push, End::Tail, Absent::Skip)),
    Spec {
        name: "lpop",
        summary: "Pops elements from the head of a list.",
        shortcut: Shortcut::Pop(End::Head),
        loads: Loads::Parts(|args, state, db| cold::pop(args, state, db, End::Head)),
        ..POPPING
    }
    .command(94, writes!(pop, End::Head, "lpop")),
    Spec {
        name: "rpop",
        summary: "Pops elements from the tail of a list.",
        shortcut: Shortcut::Pop(End::Tail),
        loads: Loads::Parts(|args, state, db| cold::pop(args, state, db, End::Tail)),
        ..POPPING
    }
    .command(95, writes!(pop, End::Tail, "rpop")),
    Spec {
        name: "llen",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        summary: "Counts the elements of a list.",
        complexity: "O(1)",
        syntax: "key",
        shortcut: Shortcut::ListLen,
        loads: Loads::Parts(|_, _, _| true),
        ..LIST
    }
    .command(96, reads!(llen)),
    Spec {
        name: "lrange",
        arity: 4,
        summary: "Returns a range of a list.",
        complexity: "O(S+N), S being the number of list nodes from the nearer end and N the length of the range",
        syntax: "key start stop",
        reach: Reach::Span,
        loads: Loads::Parts(|args, state, db| cold::span(args, state, db, false)),
        ..RETURNING
    }
    .command(97, reads!(lrange)),
    Spec {
        name: "lindex",
        arity: 3,
        summary: "Returns the element of a list at an index.",
        complexity: "O(N), N being the number of list nodes from the nearer end",
        syntax: "key index",
        reach: Reach::Small,
        loads: Loads::Parts(cold::index),
        ..RETURNING
    }
    .command(98, reads!(lindex)),
    Spec {
        name: "lset",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Sets the element of a list at an index.",
        complexity: "O(N), N being the number of list nodes from the nearer end",
        syntax: "key index element",
        cost: Cost::Arguments,
        loads: Loads::Parts(cold::index),
        ..LIST
    }
    .command(99, writes!(lset)),
    Spec {
        name: "linsert",
        arity: 5,
        since: "2.2.0",
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
        summary: "Inserts an element into a list next to a pivot element.",
        complexity: "O(N), N being the number of elements before the pivot",
        syntax: "key <BEFORE | AFTER> pivot element",
        cost: Cost::Freeing,
        loads: Loads::Parts(cold::linsert),
        ..LIST
    }
    .command(100, writes!(linsert)),
    Spec {
        name: "lrem",
        summary: "Removes occurrences of a value from a list.",
        complexity: "O(N), N being the length of the list",
        syntax: "key count element",
        cost: Cost::Of(cold::lrem_cost),
        loads: Loads::Parts(cold::lrem),
        ..REMOVING
    }
    .command(101, writes!(lrem)),
    Spec {
        name: "ltrim",
        summary: "Keeps only a range of a list.",
        complexity: "O(N), N being the number of elements removed",
        syntax: "key start stop",
        cost: Cost::Of(|args, keyspace, db| {
            trimmed(args, keyspace, db).unwrap_or(0) * cost::TRIMMED
        }),
        loads: Loads::Parts(|args, state, db| cold::span(args, state, db, true)),
        ..REMOVING
    }
    .command(102, writes!(ltrim)),
    Spec {
        name: "lpos",
        arity: -3,
        since: "6.0.6",
        summary: "Returns the positions of a value in a list.",
        complexity: "O(N), N being the number of elements scanned",
        syntax: "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        reach: Reach::SmallIf(|args| {
            reach::value_of(args, 1, "maxlen").is_some_and(|at| reach::is_few(args, at))
        }),
        loads: Loads::Parts(cold::all),
        ..RETURNING
    }
    .command(103, reads!(lpos)),
];

/// The list at the first argument, for a read.
fn list<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<List<'k>>, Reply<'static>> {
    Ok(keyspace.list(context.db, args[1], context.now)?)
}

/// The list at the first argument, for a write that may find nothing to change.
fn present<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Result<Option<List<'k>>, Reply<'static>> {
    Ok(keyspace.list(context.db, args[1], context.stamp)?)
}

fn push(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    end: End,
    absent: Absent,
) -> Outcome<'static> {
    let len = keyspace.change_list(context.db, args[1], absent, |list| {
        list.push(end, &args[2..]);
        list.len()
    })?;
    if len.is_some() {
        keyspace.notify(Class::List, push_event(end), context.db, args[1]);
    }
    Ok(len.unwrap_or(0).into())
}

/// Takes up to `count` elements from an end, outermost first. None if there is no list.
fn pop_several(
    keyspace: &mut Keyspace,
    key: &[u8],
    context: WriteContext,
    end: End,
    count: usize,
) -> Result<Option<Vec<Reply<'static>>>, Reply<'static>> {
    let Some(list) = keyspace.list(context.db, key, context.stamp)? else {
        return Ok(None);
    };
    let (len, count) = (list.len(), count.min(list.len()));
    let range = match end {
        End::Head => 0..count,
        End::Tail => len - count..len,
    };
    transient::charge_pop(keyspace, context.meter, count, || {
        let least_bytes = list.least_bytes(range.clone(), LEAST_BYTES);
        if !transient::fits(keyspace, least_bytes) {
            return least_bytes;
        }
        let mut bytes = 0;
        list.range(range.clone(), &mut |element| bytes += element.len());
        bytes
    })?;
    let mut popped = Vec::with_capacity(count);
    list.range(range.clone(), &mut |element| {
        popped.push(Reply::from(element).into_owned());
    });
    if popped.len() < count {
        // A part of the list is on disk and could not be loaded.
        return Err(WrongKind.into());
    }
    if end == End::Tail {
        popped.reverse();
    }
    if count == len {
        keyspace.remove(context.db, key);
    } else if count > 0 {
        keyspace.change_list(context.db, key, Absent::Skip, |list| list.remove(range))?;
    }
    if count > 0 {
        keyspace.notify_change(Class::List, pop_event(end), context.db, key);
    }
    Ok(Some(popped))
}

/// The keyspace event of a push at `end`.
fn push_event(end: End) -> &'static str {
    match end {
        End::Head => "lpush",
        End::Tail => "rpush",
    }
}

/// The keyspace event of a pop from `end`.
fn pop_event(end: End) -> &'static str {
    match end {
        End::Head => "lpop",
        End::Tail => "rpop",
    }
}

/// Pops one element without emitting an event. `None` if the list does not exist.
fn pop_one(
    keyspace: &mut Keyspace,
    key: &[u8],
    context: WriteContext,
    end: End,
) -> Result<Option<Vec<u8>>, Reply<'static>> {
    let popped = keyspace.change_list(context.db, key, Absent::Skip, |list| list.pop(end))?;
    Ok(popped.flatten())
}

fn pop(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    end: End,
    name: &str,
) -> Outcome<'static> {
    match args {
        [_, key] => {
            let popped = pop_one(keyspace, key, context, end)?;
            if popped.is_some() {
                keyspace.notify_change(Class::List, pop_event(end), context.db, key);
            }
            Ok(popped.map_or(Reply::Null, owned))
        }
        [_, key, count] => {
            let popped = pop_several(keyspace, key, context, end, length(count)?)?;
            Ok(popped.map_or(Reply::NullArray, Reply::Array))
        }
        _ => Err(wrong_arity(name)),
    }
}

fn llen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let list = list(keyspace, args, context)?;
    Ok(list.map_or(0, |list| list.len()).into())
}

/// The inclusive range from `start` to `stop`. Negative indices count from the end.
fn range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).expect("no length reaches 2^63");
    let from_head = |index: i64| if index < 0 { index + len } else { index };
    let (start, stop) = (from_head(start).max(0), from_head(stop).min(len - 1));
    if start > stop {
        return 0..0;
    }
    start as usize..stop as usize + 1
}

/// Resolves an index that may count from the end; `None` if it is out of range.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let from_head = usize::try_from(index).ok();
    let position =
        from_head.or_else(|| len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?));
    position.filter(|&position| position < len)
}

/// Counts the steps of seeking to `index` from the nearer end. A list is stored in blocks, here assumed to hold 256 elements: the seek
/// skips whole blocks, and then single elements.
fn count_seek(index: usize, len: usize, meter: &Meter) {
    let distance = index.min(len - index);
    meter.add(distance / 256 + distance.min(256), 1);
}

/// [`List::positions`], counting the elements that are compared.
fn search(
    list: List<'_>,
    sought: &[u8],
    from: End,
    most: usize,
    meter: &Meter,
    mut visit: impl FnMut(usize) -> ControlFlow<()>,
) {
    let mut compared = most.min(list.len());
    list.positions(sought, from, most, &mut |index| {
        let next = visit(index);
        if next.is_break() {
            compared = match from {
                End::Head => index + 1,
                End::Tail => list.len() - index,
            };
        }
        next
    });
    meter.add(compared, 1 + sought.len() as u64 / 256);
}

fn lrange<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let (start, stop) = (integer(args[2])?, integer(args[3])?);
    let mut elements = Vec::new();
    if let Some(list) = list(keyspace, args, context)? {
        let range = range(start, stop, list.len());
        count_seek(range.start, list.len(), context.meter);
        transient::charge(keyspace, context.meter, range.len(), 0)?;
        transient::charge_loaded(keyspace, context.meter, || {
            list.least_bytes(range.clone(), LEAST_BYTES)
        })?;
        // `note_consumer` lets the following elements be prefetched from disk. Most clients read only the first page of a list, so call it
        // only for later pages.
        if start > 0 && range.len() > 1 {
            list.note_consumer(range.end);
        }
        elements.reserve(range.len());
        list.range(range, &mut |element| elements.push(element.into()));
    }
    Ok(Reply::Array(elements))
}

fn lindex<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let Some(list) = list(keyspace, args, context)? else {
        return Ok(Reply::Null);
    };
    let position = resolve_index(integer(args[2])?, list.len());
    count_seek(position.unwrap_or(0), list.len(), context.meter);
    let element = position.and_then(|position| list.get(position));
    Ok(element.map_or(Reply::Null, Reply::from))
}

fn lset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let list = present(keyspace, args, context)?.ok_or(NO_SUCH_KEY)?;
    let position = resolve_index(integer(args[2])?, list.len());
    let position = position.ok_or(Reply::refusal("ERR index out of range"))?;
    count_seek(position, list.len(), context.meter);
    keyspace.change_list(context.db, args[1], Absent::Skip, |list| {
        list.set(position, args[3]);
    })?;
    keyspace.notify(Class::List, "lset", context.db, args[1]);
    Ok(Reply::Ok)
}

fn linsert(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let behind = if is(args[2], "AFTER") {
        1
    } else if is(args[2], "BEFORE") {
        0
    } else {
        return Err(SYNTAX);
    };
    let Some(list) = present(keyspace, args, context)? else {
        return Ok(Reply::ZERO);
    };
    let mut pivot = None;
    search(
        list,
        args[3],
        End::Head,
        usize::MAX,
        context.meter,
        |index| {
            pivot = Some(index);
            ControlFlow::Break(())
        },
    );
    let Some(pivot) = pivot else {
        return Ok(Reply::Integer(-1));
    };
    let len = keyspace.change_list(context.db, args[1], Absent::Skip, |list| {
        list.insert(pivot + behind, args[4]);
        list.len()
    })?;
    keyspace.notify(Class::List, "linsert", context.db, args[1]);
    Ok(len.unwrap_or(0).into())
}

/// If LREM finds at most this many matches, it removes them by index, without rebuilding the list.
const REMOVED_BY_INDEX_MAX: usize = 8;

/// The end at which an LREM with this count begins, and the most that it removes.
fn removal(count: i64) -> (End, usize) {
    let from = if count < 0 { End::Tail } else { End::Head };
    let most = match usize::try_from(count.unsigned_abs()) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(most) => most,
    };
    (from, most)
}

fn lrem(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (from, most) = removal(integer(args[2])?);
    let Some(list) = present(keyspace, args, context)? else {
        return Ok(Reply::ZERO);
    };
    let (mut found, mut first_few) = (0, [0; REMOVED_BY_INDEX_MAX]);
    search(list, args[3], from, usize::MAX, context.meter, |index| {
        if let Some(slot) = first_few.get_mut(found) {
            *slot = index;
        }
        found += 1;
        match found == most {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    if found == 0 {
        return Ok(Reply::ZERO);
    }
    // Remove a few matches by index, because `remove_equal` rebuilds the whole list even if the search ended early.
    let by_index = found <= first_few.len() && keyspace.format().has(Feature::CorrectedResults);
    let store = keyspace
        .tier
        .store
        .clone()
        .filter(|_| keyspace.tier.may_block);
    keyspace.change_list(context.db, args[1], Absent::Skip, |list| {
        if by_index {
            first_few[..found].sort_unstable();
            for &index in first_few[..found].iter().rev() {
                list.remove(index..index + 1);
            }
        } else {
            context.meter.add(list.len() / 256, 1);
            list.remove_equal(args[3], from, found, store.as_deref());
        }
    })?;
    keyspace.notify_change(Class::List, "lrem", context.db, args[1]);
    Ok(found.into())
}

/// How many elements an LTRIM would remove.
fn trimmed(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> Option<usize> {
    let _no_touch = NoTouch::begin();
    let len = keyspace.list(db, args[1], keyspace.stamp()).ok()??.len() as i64;
    let index = |arg| parse_integer(arg).map(|at| if at < 0 { at + len } else { at }.clamp(0, len));
    let kept = (index(args[3])? - index(args[2])?).max(0);
    Some((len - kept) as usize)
}

fn ltrim(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (start, stop) = (integer(args[2])?, integer(args[3])?);
    let Some(list) = present(keyspace, args, context)? else {
        return Ok(Reply::Ok);
    };
    let len = list.len();
    let kept = range(start, stop, len);
    if kept.is_empty() {
        keyspace.remove(context.db, args[1]);
    } else if kept.len() < len {
        keyspace.change_list(context.db, args[1], Absent::Skip, |list| {
            list.remove(kept.end..len);
            list.remove(0..kept.start);
        })?;
    }
    keyspace.notify_change(Class::List, "ltrim", context.db, args[1]);
    Ok(Reply::Ok)
}

fn lpos<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let (mut rank, mut count, mut most) = (1, None, usize::MAX);
    let mut options = &args[3..];
    while let [option, value, rest @ ..] = options {
        options = rest;
        if is(option, "RANK") {
            rank = negatable(value)?;
            if rank == 0 {
                return Err(Reply::refusal(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
        } else if is(option, "COUNT") {
            count = Some(non_negative(value, "ERR COUNT can't be negative")?);
        } else if is(option, "MAXLEN") {
            most = non_negative(value, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(SYNTAX);
        }
    }
    if !options.is_empty() {
        return Err(SYNTAX);
    }
    // For both `COUNT` and `MAXLEN`, 0 means unlimited.
    let all = |limit: usize| if limit == 0 { usize::MAX } else { limit };
    let wanted = count.map_or(1, all);
    let mut found = transient::Elements::new(keyspace, context.meter);
    if let Some(list) = list(keyspace, args, context)? {
        let from = if rank < 0 { End::Tail } else { End::Head };
        let mut passed = rank.unsigned_abs() - 1;
        search(list, args[2], from, all(most), context.meter, |index| {
            if passed > 0 {
                passed -= 1;
                return ControlFlow::Continue(());
            }
            found.push(Reply::from(index));
            if found.len() == wanted || found.is_full() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
    }
    let mut found = found.finish()?;
    Ok(match count {
        Some(_) => Reply::Array(found),
        None => found.pop().unwrap_or(Reply::Null),
    })
}
