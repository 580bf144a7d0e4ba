//! The data that a write adds, by its record's [`Growth`].
//!
//! Commands that store a *selection* of one key (`SORT`, `ZRANGESTORE`, `GEOSEARCHSTORE`) are predicted only in a cross-shard transaction,
//! which must reserve memory in advance. Elsewhere they are not, because the size of the source says too little about the result.

use std::collections::BTreeMap;

use base::Db;
use keyspace::Keyspace;
use keyspace::indexes::admission;

use crate::argument::{STRING_BYTES_MAX, is, parse_integer};
use crate::reply::LEAST_BYTES;
use crate::spec::{Categories, Command, Decode, Flags, Growth, Traits};

/// Whether the size of the destination follows from the arguments and the sizes of keys.
#[inline]
fn has_rule(command: &Command, args: &[&[u8]]) -> bool {
    use Growth::{Adds, Copy, Difference, Extend, Intersection, Largest, Union};
    matches!(
        command.spec.growth.of(args),
        Adds(_) | Extend(_) | Largest | Copy | Union | Intersection | Difference
    )
}

/// Whether [`predict`] can be other than 0 for this call.
#[inline]
pub fn is_predicted(command: &Command, args: &[&[u8]]) -> bool {
    has_rule(command, args) || matches!(command.spec.growth, Growth::Of(_))
}

/// The bytes that a call is expected to add; `usize::MAX` if it would make a longer string than the budget allows.
#[inline]
pub fn predict(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> usize {
    match is_predicted(command, args) {
        true => of_predicted(keyspace, command, db, args),
        false => 0,
    }
}

#[inline(never)]
fn of_predicted(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> usize {
    match command.spec.growth {
        Growth::Of(predict) => predict(args, keyspace),
        _ => of_call(keyspace, &Sizes::new(), command, db, args).map_or(0, |(_, bytes)| bytes),
    }
}

/// Parses an offset or a count.
pub fn number(arg: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(arg)?).ok()
}

/// The bytes that a command may add by storing its arguments.
#[inline]
pub fn of_arguments(command: &Command, args: &[&[u8]]) -> usize {
    /// The overhead of storing one argument.
    const ARGUMENT_BYTES: usize = 24;
    match command.spec.flags.contains(Flags::DENYOOM) {
        true => args[1..].iter().map(|arg| arg.len() + ARGUMENT_BYTES).sum(),
        false => 0,
    }
}

/// The expected sizes of the keys that earlier commands of a transaction write.
type Sizes<'a> = BTreeMap<(Db, &'a [u8]), usize>;

fn size_of_key(keyspace: &Keyspace, sizes: &Sizes<'_>, db: Db, key: &[u8]) -> usize {
    let stored = || {
        keyspace
            .entry(db, key)
            .map_or(0, |entry| entry.data_bytes())
    };
    sizes.get(&(db, key)).copied().unwrap_or_else(stored)
}

/// The peak growth expected from the staged commands of a transaction.
///
/// Prepared commands can no longer be refused. So, unlike [`of_transaction`], this tracks results that later commands use as sources, and
/// assumes that a selection is as large as its source.
pub fn of_staged(keyspace: &Keyspace, commands: &[u8], decode: Decode) -> usize {
    let (mut rest, mut args, mut plain, mut amplifies) = (commands, Vec::new(), 0, false);
    while let Some((command, _)) = decode(&mut rest, &mut args) {
        plain += of_arguments(command, &args);
        amplifies |=
            has_rule(command, &args) || matches!(command.spec.growth, Growth::Selection(_));
    }
    if !amplifies {
        return plain;
    }
    let (mut rest, mut sizes, mut added, mut most) = (commands, Sizes::new(), 0_usize, 0);
    // The bytes of the arguments that earlier commands store in each key.
    let mut written = Sizes::new();
    while let Some((command, db)) = decode(&mut rest, &mut args) {
        let size = |key: &[u8]| size_of_key(keyspace, &sizes, db, key);
        let mut keys = command.spec.key_positions(&args);
        let (key, mut bytes) = match command.spec.growth {
            Growth::Delete => {
                for key in keys.map(|key| args[key]) {
                    let freed = size_of_key(keyspace, &sizes, db, key);
                    // With tiering, a value that the transaction has not written may be on disk, so deleting it does not count as freeing
                    // memory.
                    if sizes.insert((db, key), 0).is_some() || keyspace.budget().tier.is_none() {
                        added = added.saturating_sub(freed);
                    }
                }
                continue;
            }
            Growth::Rename => {
                let moved = size(args[1]).max(size(args[2]));
                sizes.insert((db, args[1]), 0);
                sizes.insert((db, args[2]), moved);
                continue;
            }
            _ if has_rule(command, &args) => match of_call(keyspace, &sizes, command, db, &args) {
                Some(growth) => growth,
                None => continue,
            },
            Growth::Selection(source) => match keys.filter(|key| *key != source).last() {
                Some(key) => (
                    args[key],
                    size(args[source]).saturating_sub(size(args[key])),
                ),
                None => continue,
            },
            _ => match keys.next() {
                Some(key) => (args[key], of_arguments(command, &args)),
                None => continue,
            },
        };
        if command.spec.has(Traits::MULTIPLIES) {
            // This command may store its arguments once for each element of its key. The prediction misses the elements that earlier
            // commands have added. Each of those took at least two bytes of their arguments.
            let (earlier, own) = (
                written.entry((db, key)).or_default(),
                of_arguments(command, &args),
            );
            if has_rule(command, &args) {
                bytes = bytes.saturating_add(own.saturating_mul(*earlier / 2).min(LEAST_BYTES));
            }
            *earlier += own;
        }
        let grown = size(key).saturating_add(bytes);
        sizes.insert((db, key), grown);
        added = added.saturating_add(bytes);
        if added == usize::MAX {
            return added;
        }
        most = added.max(most);
    }
    most.max(plain)
}

/// The bytes that the commands of an EXEC are expected to add together.
pub fn of_transaction(keyspace: &Keyspace, mut commands: &[u8], decode: Decode) -> usize {
    let (mut args, mut plain, mut by_key) = (Vec::new(), 0, BTreeMap::new());
    while let Some((command, db)) = decode(&mut commands, &mut args) {
        plain += of_arguments(command, &args);
        if has_rule(command, &args)
            && let Some((key, bytes)) = of_call(keyspace, &Sizes::new(), command, db, &args)
        {
            let most = by_key.entry((db, key)).or_insert(0);
            *most = match command.spec.growth.of(&args) {
                Growth::Adds(_) if command.spec.has(Traits::MULTIPLIES) => {
                    bytes.saturating_add(*most)
                }
                _ => bytes.max(*most),
            };
        }
    }
    by_key.into_values().fold(plain, usize::saturating_add)
}

/// The destination key and its growth; `None` for arguments that the command will reject.
fn of_call<'a>(
    keyspace: &Keyspace,
    sizes: &Sizes<'_>,
    command: &Command,
    db: Db,
    args: &[&'a [u8]],
) -> Option<(&'a [u8], usize)> {
    let size = |key: &[u8]| size_of_key(keyspace, sizes, db, key);
    let extend = |end: fn(&[&[u8]], usize) -> Option<usize>| {
        let entry = keyspace.entry(db, args[1]);
        let stored = || entry.map_or(Some(0), |entry| entry.string_len());
        let len = sizes.get(&(db, args[1])).copied().or_else(stored)?;
        let end = end(args, len).filter(|&end| end <= STRING_BYTES_MAX)?;
        match end > len.max(keyspace.budget().string_bytes) {
            true => Some((args[1], usize::MAX)),
            false => Some((args[1], end.saturating_sub(len))),
        }
    };
    let sources = || {
        let keys = match command.spec.counts_keys() {
            true => args[3..].get(..number(args[2])?)?,
            false => &args[2..],
        };
        Some(keys.iter().map(|key| size(key)))
    };
    let replace = |key: &'a [u8], bytes: usize| Some((key, bytes.saturating_sub(size(key))));
    match command.spec.growth {
        Growth::Adds(bytes) | Growth::AddsIf(_, bytes) => {
            Some((args[1], bytes(args, keyspace, db)))
        }
        Growth::Extend(end) => extend(end),
        Growth::Largest => replace(args[2], args[3..].iter().map(|key| size(key)).max()?),
        Growth::Copy if args[3..].iter().any(|arg| is(arg, "DB")) => Some((args[2], size(args[1]))),
        Growth::Copy => replace(args[2], size(args[1])),
        Growth::Union => replace(args[1], sources()?.fold(0, usize::saturating_add)),
        Growth::Intersection => replace(args[1], sources()?.min()?),
        Growth::Difference => replace(args[1], sources()?.next()?),
        _ => None,
    }
}

/// Whether a call may be refused because a search index cannot accept its key once `added_bytes` have been written.
#[inline]
pub fn may_outgrow_index(
    keyspace: &Keyspace,
    (command, db, args): (&Command, Db, &[&[u8]]),
    added_bytes: impl Fn() -> usize,
) -> bool {
    let spec = &command.spec;
    admission::is_on(keyspace)
        && spec.flags.contains(Flags::DENYOOM)
        && (spec.categories.contains(Categories::HASH)
            || spec.categories.contains(Categories::JSON))
        && (spec.key_positions(args))
            .any(|at| admission::needs_check(keyspace, db, args[at], &added_bytes))
}
