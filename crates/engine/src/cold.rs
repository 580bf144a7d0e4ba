//! Whether logged commands can run without the disk, alone and in transactions. [`command_spec::estimate::cold`] has the rules for one call.
//!
//! A value is *cold* if it has been spilled to disk, either whole or, for a list or stream, in parts. A call is *blind* if it reads no
//! value. *Damage* is a failed disk read, which is recorded per thread until the caller collects it with `take_damage`.

use std::collections::BTreeMap;

use base::{Db, Timestamp};
use command_spec::apply::{keep_value, relieve};
pub(crate) use command_spec::estimate::cold::is_blind;
use command_spec::estimate::cold::{may_rewrite, warm};
use command_spec::estimate::{returned, transient};
use command_spec::reply::{LEAST_BYTES, NO_MEMORY, damaged};
use command_spec::spec::{Decode, runs_script, spans_keyspace};
use command_spec::{Command, Flags, Reply, Shortcut, Steps, Traits};
use keyspace::tier::{Fetch, WARM_BYTES, attempt, peek};
use keyspace::{Entry, Kind, ShardState};

/// A transaction that changes more than this many partly cold lists and streams runs as a background job.
const CHANGED_MAX: usize = 16;

/// Whether a call may run now: it needs no disk, or this thread may block. For a script, each of its calls is checked instead.
#[inline(never)]
pub fn is_ready(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    state.tier.may_block
        || is_blind(command, args)
        || command_spec::estimate::cost::is_script(command)
        || peek(|| warm(command, args, state, db)) == Some(true)
}

/// The fetches that a call will probably need; for a script, those of its declared keys. It may record damage.
#[inline]
pub fn misses(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> Vec<Fetch> {
    match is_blind(command, args) {
        true => Vec::new(),
        false => attempt(|| anticipate(command, args, state, db))
            .err()
            .unwrap_or_default(),
    }
}

/// The approximate size of the cold data that a write may load and change while the disk is full. It may record damage.
pub fn thawed_bytes(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    if is_blind(command, args) || is_refused_if_full(command, args) {
        return 0;
    }
    let mut is_bounded = true;
    let missed = attempt(|| is_bounded = anticipate(command, args, state, db)).err();
    let missed = missed.iter().flatten().map(Fetch::size_bytes).sum();
    // A call whose reads are unknown or too large is assumed to load all parts of its keys. A script is not, because the entry's memory
    // budget limits what it loads.
    let takes_all_parts = !is_bounded && !runs_script(&command.spec);
    let whole = entries(command, args, state, db)
        .filter(|it| it.extent().is_some() || takes_all_parts && it.has_cold_parts());
    whole.map(|it| it.data_bytes()).sum::<usize>().max(missed)
}

/// Whether a shard that is over its memory budget refuses the call before it loads anything.
fn is_refused_if_full(command: &Command, args: &[&[u8]]) -> bool {
    let grows = |command: &Command| command.spec.flags.contains(Flags::DENYOOM);
    let Some(decode) = command.spec.queued else {
        return grows(command);
    };
    let (mut queued, mut call) = (args[2], Vec::new());
    std::iter::from_fn(|| decode(&mut queued, &mut call)).any(|(command, _)| grows(command))
}

/// Loads the values that a call would read, as `warm` does, and also the declared keys of a script. Returns false if the values are unknown
/// or too large, so that the call needs a thread that may block.
fn anticipate(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    if runs_script(&command.spec) {
        load_whole(entries(command, args, state, db));
    }
    warm(command, args, state, db)
}

fn entries<'s>(
    command: &Command,
    args: &[&[u8]],
    state: &'s ShardState,
    db: Db,
) -> impl Iterator<Item = Entry<'s>> {
    (command.spec.key_positions(args)).filter_map(move |key| state.entry(db, args[key]))
}

/// Loads values that have spilled whole. Returns false if one is too large to load without a background job.
pub(crate) fn load_whole<'s>(mut entries: impl Iterator<Item = Entry<'s>>) -> bool {
    entries.all(|entry| {
        let fits = entry
            .extent()
            .is_none_or(|it| it.size_bytes() <= WARM_BYTES);
        if fits {
            entry.warm();
        }
        fits
    })
}

/// Runs a read that lies between the writes of an entry. It cannot be retried on another replica, so a damaged value is handled as for a
/// write: it is recorded in the state, and the reply is an error.
#[inline]
pub fn run_read(
    state: &mut ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    read: impl FnOnce(&ShardState) -> Reply<'static>,
) -> Reply<'static> {
    keep_value(state, command, db, args);
    if state.tier.may_block {
        state.tier.note_damage();
    }
    let mut reply = read(state);
    if state.tier.may_block {
        if let Some(damage) = state.tier.note_damage() {
            reply = damaged(&damage, first_key(command, args));
        }
        relieve(state);
    }
    reply
}

pub(crate) fn first_key<'a>(command: &Command, args: &[&'a [u8]]) -> Option<&'a [u8]> {
    Some(args[command.spec.key_positions(args).next()?])
}

/// Refuses encoded commands whose `wanted` values may be cold and do not fit into memory together. The result is the same on all replicas.
pub(crate) fn check_together(
    state: &ShardState,
    commands: (&[u8], Decode),
    wanted: impl Fn(&Command, &[&[u8]], Entry<'_>) -> bool,
) -> Result<(), Reply<'static>> {
    match transient::can_load(state, || spillable_bytes(state, commands, wanted)) {
        true => Ok(()),
        false => Err(NO_MEMORY),
    }
}

/// Refuses a transaction if the spillable values that it may change exceed `TierBudget::rewrite_bytes`. Each changed value stays in memory
/// until it is written to disk again, and a transaction cannot stop halfway to wait for that.
#[inline]
pub(crate) fn check_rewrites(
    state: &ShardState,
    commands: (&[u8], Decode),
) -> Result<(), Reply<'static>> {
    let Some(tier) = state
        .budget()
        .tier
        .as_ref()
        .filter(|_| state.rewrites.counts())
    else {
        return Ok(());
    };
    let bytes = spillable_bytes(state, commands, |command, args, _| {
        may_rewrite(command, args)
    });
    match bytes <= tier.rewrite_bytes.max(LEAST_BYTES) {
        true => Ok(()),
        false => Err(NO_MEMORY),
    }
}

/// The size of the `wanted` values of encoded commands, without the largest: one value is loaded whatever its size.
#[inline(never)]
fn spillable_bytes(
    state: &ShardState,
    (mut commands, decode): (&[u8], Decode),
    wanted: impl Fn(&Command, &[&[u8]], Entry<'_>) -> bool,
) -> usize {
    let (mut args, mut sizes) = (Vec::new(), BTreeMap::new());
    while let Some((command, db)) = decode(&mut commands, &mut args) {
        let found = entries(command, &args, state, db).filter(|it| wanted(command, &args, *it));
        sizes.extend(found.map(|it| ((db, it.key()), it.spillable_bytes().unwrap_or(0))));
    }
    sizes.values().sum::<usize>() - sizes.values().max().unwrap_or(&0)
}

/// How a [`Sequence`] is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Run {
    /// The commands run at the timestamp of the log entry that holds them.
    Now,
    /// The commands belong to a cross-shard transaction or an import. They run at a time other than their entry's, and some may be skipped.
    Staged,
    /// Like `Staged`, but the shard first votes on the commands, for which it estimates the size of their replies.
    Voted,
}

/// Preloads the values of a sequence of commands that must run without interruption.
pub(crate) struct Sequence<'s> {
    state: &'s ShardState,
    run: Run,
    /// The partly cold keys that earlier commands change, each with whether all those changes are pushes.
    changed: Vec<(&'s [u8], bool)>,
    has_written: bool,
    /// Whether an earlier command may have moved or copied a cold value to another key. The values that later commands read are then
    /// unknown.
    has_moved_cold: bool,
    /// False once the values that a call reads are unknown or too large to preload. The sequence then needs a thread that may block.
    pub(crate) is_bounded: bool,
}

impl<'s> Sequence<'s> {
    pub(crate) fn new(state: &'s ShardState, run: Run) -> Sequence<'s> {
        Sequence {
            state,
            run,
            changed: Vec::new(),
            has_written: false,
            has_moved_cold: false,
            is_bounded: true,
        }
    }

    /// Preloads the values of encoded commands. Returns false if they need a thread that may block.
    pub(crate) fn warm(mut self, mut commands: &[u8], decode: Decode) -> bool {
        let mut args = Vec::new();
        while let Some((command, db)) = decode(&mut commands, &mut args) {
            self.add(command, &args, db);
        }
        self.is_bounded
    }

    /// Adds the next call. Its values are loaded even if the sequence needs a background job, so that the job finds them fetched.
    pub(crate) fn add(&mut self, command: &Command, args: &[&[u8]], db: Db) {
        let (state, spec, is_write) = (self.state, &command.spec, command.handler.is_write());
        let entries = || entries(command, args, state, db);
        let is_cold = |it: Entry<'_>| it.extent().is_some() || it.has_cold_parts();
        if self.run != Run::Now {
            // A key that has expired by now may be alive at the time of the transaction.
            let mut keys = spec.key_positions(args).map(|at| args[at]);
            self.is_bounded &= !keys.any(|key| {
                state.live(db, key, Timestamp::ZERO).is_some_and(is_cold)
                    && state.entry(db, key).is_none()
            });
        }
        if self.run == Run::Voted && returned::may_hold_data(command, args) {
            self.is_bounded &= load_whole(entries()) && !spec.has(Traits::OTHER_DB);
        }
        if !is_blind(command, args) {
            self.is_bounded &= anticipate(command, args, state, db) && !self.has_moved_cold;
            for entry in entries().filter(Entry::has_cold_parts) {
                self.is_bounded &= self.reads_same_parts(command, args, entry);
            }
        }
        if is_write {
            self.has_written = true;
            self.has_moved_cold |= spans_keyspace(spec)
                || matches!(spec.steps, Steps::Moving(_) | Steps::Copying)
                    && entries().any(is_cold);
        }
    }

    /// Whether the call, when its turn in the sequence comes, will read the same parts of a list or stream as it would now.
    fn reads_same_parts(&mut self, command: &Command, args: &[&[u8]], entry: Entry<'s>) -> bool {
        let (spec, pushes) = (
            &command.spec,
            matches!(command.spec.shortcut, Shortcut::Push(_)),
        );
        let depends_on_time = entry.expires_at().is_some()
            || entry.kind() == Kind::Stream && !spec.flags.contains(Flags::DENYOOM);
        let depends_on_others = spec.key_positions(args).nth(1).is_some();
        if self.run != Run::Now && (depends_on_time || depends_on_others)
            || self.has_written && depends_on_others
        {
            return false;
        }
        match self.changed.iter().find(|it| it.0 == entry.key()) {
            Some((_, only_pushes)) => *only_pushes && pushes,
            None if self.changed.len() == CHANGED_MAX => false,
            None => {
                (self.changed).extend(command.handler.is_write().then_some((entry.key(), pushes)));
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use keyspace::Expiry;
    use keyspace::tier::testing::MemoryStore;

    use super::*;

    #[test]
    fn a_commit_may_need_a_value_that_has_expired_since_its_vote() {
        let (mut state, db) = (ShardState::new(1), Db::default());
        MemoryStore::attach(&mut state);
        state.set(db, b"n", b"1", Expiry::At(Timestamp::from_millis(5)));
        state.relieve().unwrap();
        state.catch_up(Timestamp::from_millis(9));
        for (run, is_bounded) in [(Run::Now, true), (Run::Staged, false)] {
            let mut sequence = Sequence::new(&state, run);
            sequence.add(crate::by_name(b"incr").unwrap(), &[b"incr", b"n"], db);
            assert_eq!(sequence.is_bounded, is_bounded);
        }
    }
}
