//! The [cold values](keyspace::tier) that a logged command reads, by its record's [`Loads`].

use base::Db;
use keyspace::tier::{Extent, Fetch, Fetches, Miss, WARM_BYTES, try_read};
use keyspace::{Entry, Keyspace, ShardState};

use crate::spec::{Command, KeyFlags, Loads, Shortcut, runs_script};
use crate::split::Split;

/// Whether a call reads no value. From format 4 on, command results depend on this, so all replicas must agree on it.
#[inline]
pub fn is_blind(command: &Command, args: &[&[u8]]) -> bool {
    match (command.spec.loads, command.spec.shortcut) {
        (Loads::Keys, Shortcut::IgnoresValue(holds)) => holds(args),
        (loads, _) => matches!(loads, Loads::Nothing),
    }
}

/// Whether a call may change a part of a value. The calls inside a script or transaction are checked individually.
#[inline]
pub fn may_rewrite(command: &Command, args: &[&[u8]]) -> bool {
    let spec = command.spec.called(args).unwrap_or(&command.spec);
    command.handler.is_write()
        && !is_blind(command, args)
        && !runs_script(&command.spec)
        && spec.keys.iter().any(|it| it.flags.contains(KeyFlags::RW))
}

/// Counts the values that a call may change in the shard's [`Rewrites`](keyspace::tier::Rewrites), the total of the data that must be
/// written to disk again.
#[inline(never)]
pub fn count_rewrites(state: &mut ShardState, command: &Command, db: Db, args: &[&[u8]]) {
    if may_rewrite(command, args) {
        for key in command.spec.key_positions(args) {
            state.count_rewrite(db, args[key]);
        }
    }
}

/// Loads the values that a call and its estimates would read if it ran next. The arity must be valid, and `args[0]` is the name.
///
/// Returns false if the values are unknown or too large; the call then needs a thread that may block. Cache misses and damage are recorded
/// as for any read, and do not affect the return value.
pub fn warm(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let spec = &command.spec;
    match (spec.loads, spec.shortcut) {
        (Loads::Nothing, _) => return true,
        (Loads::Unknown, _) => return false,
        (Loads::Of(load), _) => return load(args, state, db),
        (Loads::If(reads), _) if !reads(args) => return true,
        (Loads::Keys, Shortcut::IgnoresValue(holds)) if holds(args) => return true,
        _ if runs_script(spec) || spec.queued.is_some() => return false,
        _ if spec.split == Split::ByPattern && args[2..].iter().any(|it| it.contains(&b'*')) => {
            return false;
        }
        _ => {}
    }
    let rules = spec.called(args).unwrap_or(spec).keys;
    let entries = || {
        let read = rules.iter().filter(|it| !it.flags.contains(KeyFlags::OW));
        let keys = read.flat_map(|rule| rule.positions(args));
        keys.filter_map(|key| state.entry(db, args[key]))
    };
    let (mut bytes, mut has_cold_parts) = (0, false);
    for entry in entries() {
        // A cold value counts at least one byte, so that even an empty string is loaded below.
        bytes += entry
            .extent()
            .map(Extent::size_bytes)
            .map_or(0, |it| it.max(1));
        has_cold_parts |= entry.has_cold_parts();
    }
    let is_bounded = bytes <= WARM_BYTES
        && (!has_cold_parts || matches!(spec.loads, Loads::Parts(load) if load(args, state, db)));
    if is_bounded && bytes > 0 {
        for entry in entries() {
            entry.warm();
        }
    }
    is_bounded
}

/// The distinct values that a multi-key call combines, restricted to those that can spill to disk whole. The result is the same on all
/// replicas.
pub(super) fn sources<'k>(
    command: &Command,
    args: &[&[u8]],
    keyspace: &'k Keyspace,
    db: Db,
) -> Vec<Entry<'k>> {
    let spec = &command.spec;
    if !matches!(spec.loads, Loads::Keys)
        || spec.key_positions(args).nth(1).is_none()
        || runs_script(spec)
        || matches!(spec.shortcut, Shortcut::IgnoresValue(holds) if holds(args))
    {
        return Vec::new();
    }
    // Keys with the flag `DELETE` are left out, because a pop reads only one of its keys.
    let rules = (spec.called(args).unwrap_or(spec).keys.iter())
        .filter(|it| !it.flags.contains(KeyFlags::OW) && !it.flags.contains(KeyFlags::DELETE));
    let keys = rules.flat_map(|rule| rule.positions(args));
    let entries = keys.filter_map(|key| keyspace.entry(db, args[key]));
    let mut entries = Vec::from_iter(entries.filter(|it| it.spillable_bytes().is_some()));
    entries.sort_unstable_by_key(|it| it.key());
    entries.dedup_by_key(|it| it.key());
    entries
}

/// Adds the cache misses of a read's other keys to `misses`, because its handler may have stopped at the first miss.
pub fn with_other_keys(
    mut misses: Vec<Fetch>,
    command: &Command,
    args: &[&[u8]],
    state: &ShardState,
    db: Db,
) -> Vec<Fetch> {
    if command.spec.key_positions(args).nth(1).is_none() {
        return misses;
    }
    let result = try_read(|| {
        if let Loads::Parts(load) = command.spec.loads {
            load(args, state, db);
        }
        for entry in sources(command, args, state, db) {
            entry.warm();
        }
    });
    if let Err(Miss::Cold(others)) = result {
        let mut seen = Fetches::default();
        misses.extend(others);
        misses.retain(|it| seen.insert(it));
    }
    misses
}

/// The parts of a call's lists and streams that their consumers will need next. The caller should run these fetches and cache the results.
pub fn read_ahead(command: &Command, args: &[&[u8]], keyspace: &Keyspace, db: Db) -> Vec<Fetch> {
    if !matches!(command.spec.loads, Loads::Parts(_)) && !runs_script(&command.spec) {
        return Vec::new();
    }
    let keys = command.spec.key_positions(args);
    let entries = keys.filter_map(|key| keyspace.entry(db, args[key]));
    entries.flat_map(Entry::read_ahead).collect()
}
