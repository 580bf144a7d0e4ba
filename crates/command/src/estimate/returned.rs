//! The memory of the reply to a write, by its record's [`Returns`], or to a read before it. That reply cannot be dropped, so the write
//! must wait or be refused.

use base::Db;
use keyspace::{Entry, Keyspace, Kind, ShardState, View, tier};

use crate::argument::{is, parse_integer};
use crate::estimate::filled::Filled;
use crate::estimate::reach::{SHORT_BYTES, asked, is_bounded};
use crate::reply::ELEMENT_BYTES;
use crate::spec::{Command, Flags, KeyFlags, Reach, Returns, Spec, runs_script};
use crate::split::Split;

/// A smaller reply is not worth a closer estimate.
pub(super) const SMALL_BYTES: usize = 64 << 10;

/// Whether the reply to a call can hold stored data, or anything else that is far larger than its arguments.
pub fn may_hold_data(command: &Command, args: &[&[u8]]) -> bool {
    let mut keys = command.spec.keys.iter();
    match command.spec.returns {
        Returns::StringIfAsked => returns_string(command, args),
        Returns::Number => false,
        Returns::Data => true,
        _ if !command.handler.is_write() || runs_script(&command.spec) => true,
        _ => keys.any(|key| key.flags.contains(KeyFlags::ACCESS)),
    }
}

/// Whether [`predict`] can be other than 0 for this call, unless it is a transaction.
#[inline]
pub fn is_predicted(command: &Command, args: &[&[u8]]) -> bool {
    command.spec.returns != Returns::ByKeys
        && (returns_string(command, args) || pop_count(command, args) > 1)
}

/// The expected memory of the reply to a write that returns a string or pops several elements, or to a transaction of such.
pub fn predict(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> usize {
    if let Some(decode) = command.spec.queued {
        let (mut commands, mut args, mut bytes) = (args[2], Vec::new(), 0);
        while let Some((command, db)) = decode(&mut commands, &mut args) {
            bytes += predict(keyspace, command, db, &args);
        }
        bytes
    } else if returns_string(command, args) {
        let entry = keyspace.entry(db, args[1]);
        entry.and_then(|entry| entry.string_len()).unwrap_or(0)
    } else {
        by_pop(keyspace, command, db, args)
    }
}

/// The same for a pop of several elements; otherwise 0.
pub fn by_pop(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> usize {
    let count @ 2.. = pop_count(command, args) else {
        return 0;
    };
    let mut keys = command.spec.key_positions(args);
    let first = keys.find_map(|key| keyspace.entry(db, args[key]));
    first.map_or(0, |entry| of_elements(keyspace, entry, count))
}

/// The expected memory of the reply to a read, behind the writes that have `filled` keys; `usize::MAX` if nothing bounds it.
#[inline]
pub fn by_read(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    filled: &Filled,
) -> usize {
    if command.spec.returns != Returns::Strings {
        return of_keys(state, (&command.spec, db, args), filled);
    }
    args[1..].iter().fold(0, |sum: usize, key| {
        let stored = state.entry(db, key).and_then(|it| it.string_len());
        let bytes = match filled.is_empty() {
            true => stored.unwrap_or(0),
            false => stored.unwrap_or(0).max(filled.of_elements(key, 1)),
        };
        sum.saturating_add(bytes).saturating_add(ELEMENT_BYTES)
    })
}

fn of_keys(state: &ShardState, (spec, db, args): (&Spec, Db, &[&[u8]]), filled: &Filled) -> usize {
    let Some(last_key) = (spec.key_positions(args).last()).filter(|_| !runs_script(spec)) else {
        return 0;
    };
    if follows_patterns(spec, args) {
        return usize::MAX;
    }
    let is_fast = spec.flags.contains(Flags::FAST);
    let is_part = is_fast || is_bounded(spec.reach, args, last_key);
    let asked = (!is_fast).then(|| asked(spec.reach, args, last_key));
    let asked = (asked.flatten()).unwrap_or(if is_part { args.len() - 1 } else { usize::MAX });
    let repeats = matches!((spec.reach, args), (Reach::Sample, [_, _, [b'-', ..], ..]));
    let sum = |count, of_key: &dyn Fn(&[u8], usize) -> usize| {
        let (count, times) = if repeats { (1, count) } else { (count, 1) };
        let sizes = spec.key_positions(args).map(|at| of_key(args[at], count));
        sizes.fold(0, usize::saturating_add).saturating_mul(times)
    };
    let members = (!is_fast).then(|| tier::peek(|| (spec.members)(args, state, db)));
    let count = members.flatten().flatten().unwrap_or(asked);
    let mut bytes = sum(count, &|key, count| match state.entry(db, key) {
        None => 0,
        // These do not consist of elements that a read returns.
        Some(entry) if is_part && matches!(entry.kind(), Kind::String | Kind::Extension) => 0,
        Some(entry) => {
            let if_cold = entry.data_bytes() * usize::from(!is_part);
            tier::peek(|| of_elements(state, entry, count)).unwrap_or(if_cold)
        }
    });
    // A short effort bounds the reply. Text counts a quarter in it.
    if let Reach::Of(effort) = spec.reach
        && bytes > SMALL_BYTES
        && let Some(effort @ ..=SHORT_BYTES) = tier::peek(|| effort(args, state, db))
    {
        bytes = bytes.min(4 * effort);
    }
    match filled.is_empty() {
        true => bytes,
        false => bytes.max(sum(asked, &|key, count| filled.of_elements(key, count))),
    }
}

/// Whether it is a SORT whose result may have other values than those of its key, or these several times.
pub(super) fn follows_patterns(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.split == Split::ByPattern && args[2..].iter().any(|arg| is(arg, "get"))
}

/// The memory of a reply with up to `count` average elements of a value.
pub fn of_elements(keyspace: &Keyspace, entry: Entry<'_>, count: usize) -> usize {
    let view = match entry.kind() {
        Kind::String => View::String(b""),
        _ => keyspace.view(entry),
    };
    let (len, parts) = match view {
        View::String(_) => (1, 1),
        View::List(list) => (list.len(), 1),
        View::Set(set) => (set.len(), 1),
        View::SortedSet(set) => (set.len(), 2),
        View::Hash(hash) => (hash.len(), 2),
        View::Stream(stream) => (stream.len(), 5),
        View::Extension(value) => (value.count(), 1),
    };
    let len = len.max(1);
    count.min(len) * (entry.data_bytes().div_ceil(len) + parts * ELEMENT_BYTES)
}

#[inline]
fn returns_string(command: &Command, args: &[&[u8]]) -> bool {
    match command.spec.returns {
        Returns::StringIfAsked => args[3..].iter().any(|arg| is(arg, "get")),
        returns => returns == Returns::String,
    }
}

/// The number of elements that a pop asks for; 0 without a valid count.
#[inline]
pub fn pop_count(command: &Command, args: &[&[u8]]) -> usize {
    let count = match (command.spec.returns, args) {
        (Returns::Popped, [_, _, count]) => count,
        (Returns::Counted, [.., option, count]) if is(option, "count") => count,
        _ => return 0,
    };
    parse_integer(count).map_or(0, |count| usize::try_from(count).unwrap_or(0))
}
