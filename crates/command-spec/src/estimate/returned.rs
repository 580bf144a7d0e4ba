//! The memory of the reply to a write, by its record's [`Returns`]. That reply cannot be dropped, so the write must wait or be refused.

use base::Db;
use keyspace::{Entry, Keyspace, Kind, View};

use crate::argument::{is, parse_integer};
use crate::reply::ELEMENT_BYTES;
use crate::spec::{Command, KeyFlags, Returns, runs_script};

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

/// The expected memory of the reply to a write that returns a string or pops several elements, or to a transaction of such writes.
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

/// The expected memory of the reply to a pop of several elements; 0 for other calls.
pub fn by_pop(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> usize {
    let count @ 2.. = pop_count(command, args) else {
        return 0;
    };
    let mut keys = command.spec.key_positions(args);
    let first = keys.find_map(|key| keyspace.entry(db, args[key]));
    first.map_or(0, |entry| of_elements(keyspace, entry, count))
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

/// Whether the call is a write that returns the string at its first argument.
#[inline]
pub fn returns_string(command: &Command, args: &[&[u8]]) -> bool {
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
