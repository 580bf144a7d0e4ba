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

/// The expected memory of the reply to a read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Read {
    /// For what its keys hold now.
    pub own_bytes: usize,
    /// For other data that it may return or hold. That is a loose bound, so the reads of a request count it only once.
    pub shared_bytes: usize,
}

/// The prediction for a read behind the writes that have `filled` keys.
#[inline]
pub fn by_read(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    filled: &Filled,
) -> Read {
    if command.spec.returns != Returns::Strings {
        return of_keys(state, (&command.spec, db, args), filled);
    }
    let len = |key| state.entry(db, key).and_then(|it| it.string_len());
    let sizes = (args[1..].iter()).map(|key| len(key).unwrap_or(0) + ELEMENT_BYTES);
    Read {
        own_bytes: sizes.fold(0, usize::saturating_add),
        shared_bytes: filled.of_elements(args[1..].iter(), usize::MAX),
    }
}

fn of_keys(state: &ShardState, (spec, db, args): (&Spec, Db, &[&[u8]]), filled: &Filled) -> Read {
    let Some(last_key) = (spec.key_positions(args).last()).filter(|_| !runs_script(spec)) else {
        return Read::default();
    };
    let is_fast = spec.flags.contains(Flags::FAST);
    let is_part = is_fast || is_bounded(spec.reach, args, last_key);
    let asked = (!is_fast).then(|| asked(spec.reach, args, last_key));
    let asked = (asked.flatten()).unwrap_or(if is_part { args.len() - 1 } else { usize::MAX });
    let members = (!is_fast).then(|| tier::peek(|| (spec.members)(args, state, db)));
    let count = members.flatten().flatten().unwrap_or(asked);
    let (count, times) = match (spec.reach, args) {
        (Reach::Sample, [_, _, [b'-', ..], ..]) => (1, count),
        _ => (count, sort_gets(spec, args).count().max(1)),
    };
    let keys = || spec.key_positions(args).map(|at| args[at]);
    let of_key = |key| match state.entry(db, key) {
        None => 0,
        // These do not consist of elements that a read returns.
        Some(entry) if is_part && matches!(entry.kind(), Kind::String | Kind::Extension) => 0,
        Some(entry) => {
            let if_cold = entry.data_bytes() * usize::from(!is_part);
            let bytes = tier::peek(|| of_elements(state, entry, count));
            bytes.map_or(if_cold, |bytes| bytes.saturating_mul(times))
        }
    };
    let mut own_bytes = keys().map(of_key).fold(0, usize::saturating_add);
    // A short effort bounds the reply. Text counts a quarter in it.
    if let Reach::Of(effort) = spec.reach
        && own_bytes > SMALL_BYTES
        && let Some(effort @ ..=SHORT_BYTES) = tier::peek(|| effort(args, state, db))
    {
        own_bytes = own_bytes.min(4 * effort);
    }
    let shared_bytes = match spec.split {
        Split::ByPattern => {
            let filled_bytes = filled.of_elements(keys(), usize::MAX);
            by_sort(state, (spec, db, args), own_bytes).saturating_add(filled_bytes)
        }
        _ => filled.of_elements(keys(), asked),
    };
    Read {
        own_bytes,
        shared_bytes,
    }
}

/// A SORT holds all elements of its key, however few it returns. Its patterns may reach any of the shard's data.
fn by_sort(state: &ShardState, (spec, db, args): (&Spec, Db, &[&[u8]]), own_bytes: usize) -> usize {
    let all = (state.entry(db, args[1])).map_or(0, |entry| of_any(state, entry, usize::MAX));
    let reached = state.data_bytes() * usize::from(follows_patterns(spec, args));
    all.max(own_bytes).saturating_add(reached)
}

/// As [`of_elements`], but a cold value counts whole.
pub(super) fn of_any(keyspace: &Keyspace, entry: Entry<'_>, count: usize) -> usize {
    tier::peek(|| of_elements(keyspace, entry, count)).unwrap_or(entry.data_bytes())
}

/// The arguments of the `GET` options of a SORT.
fn sort_gets<'a>(spec: &Spec, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
    let options = if spec.split == Split::ByPattern {
        &args[2..]
    } else {
        &[]
    };
    let pairs = options.iter().zip(options.iter().skip(1));
    pairs.filter_map(|(option, value)| is(option, "get").then_some(*value))
}

/// Whether it is a SORT whose result has the values of other keys.
pub(super) fn follows_patterns(spec: &Spec, args: &[&[u8]]) -> bool {
    sort_gets(spec, args).any(|pattern| pattern.contains(&b'*'))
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
