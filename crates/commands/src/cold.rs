//! Whether logged commands can run without the disk, alone and in transactions. [`command::estimate::cold`] has the rules for one call.

use std::collections::BTreeMap;

use base::{Db, Timestamp};
use command::apply::{keep_value, relieve};
pub(crate) use command::estimate::cold::is_blind;
use command::estimate::cold::{may_rewrite, warm};
use command::estimate::{returned, transient};
use command::reply::{LEAST_BYTES, NO_MEMORY, damaged};
use command::spec::{Decode, runs_script, spans_keyspace};
use command::{Command, Flags, Reply, Shortcut, Steps, Traits};
use keyspace::tier::{Fetch, WARM_BYTES, attempt, peek};
use keyspace::{Entry, Kind, ShardState};

/// A transaction that changes more lists and streams with cold parts is a job.
const CHANGED_MAX: usize = 16;

/// Whether a call may run now: it needs no disk, or this thread may block. A script asks for each of its calls instead.
#[inline(never)]
pub fn is_ready(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    state.tier.may_block
        || is_blind(command, args)
        || command::estimate::cost::is_script(command)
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

/// About the cold data that a write may bring into memory and change while the disk is full. It may record damage.
pub fn thawed_bytes(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    if is_blind(command, args) || is_refused_if_full(command, args) {
        return 0;
    }
    let mut is_bounded = true;
    let missed = attempt(|| is_bounded = anticipate(command, args, state, db)).err();
    let missed = missed.iter().flatten().map(Fetch::size_bytes).sum();
    // The budget bounds a script.
    let takes_all_parts = !is_bounded && !runs_script(&command.spec);
    let whole = entries(command, args, state, db)
        .filter(|it| it.extent().is_some() || takes_all_parts && it.has_cold_parts());
    whole.map(|it| it.data_bytes()).sum::<usize>().max(missed)
}

/// Whether a full shard refuses the call before it loads anything.
fn is_refused_if_full(command: &Command, args: &[&[u8]]) -> bool {
    let grows = |command: &Command| command.spec.flags.contains(Flags::DENYOOM);
    let Some(decode) = command.spec.queued else {
        return grows(command);
    };
    let (mut queued, mut call) = (args[2], Vec::new());
    std::iter::from_fn(|| decode(&mut queued, &mut call)).any(|(command, _)| grows(command))
}

/// As [`warm`], but it also loads what is known of a script.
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

/// Loads values that have spilled whole. False if one is too large for a turn.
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

/// Runs a read between the writes of an entry. It cannot be repeated on another replica, so damage counts as that of a write.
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

/// Refuses encoded commands whose `wanted` values may be cold and do not fit into memory together. The same on all replicas.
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

/// Refuses a transaction that may change more values than can be spilled again.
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
    /// It runs at the time of its entry.
    Now,
    /// It runs at another time, perhaps without some of its commands.
    Staged,
    /// The same, and its replies are estimated first.
    Voted,
}

/// Loads the values of commands that run without a pause, before the first of them.
pub(crate) struct Sequence<'s> {
    state: &'s ShardState,
    run: Run,
    /// The keys with cold parts that earlier commands change, each with whether those only push.
    changed: Vec<(&'s [u8], bool)>,
    has_written: bool,
    /// An earlier command may put a value that is not loaded under any key.
    has_moved_cold: bool,
    /// As the result of [`warm`].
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

    /// [`warm`] for encoded commands.
    pub(crate) fn warm(mut self, mut commands: &[u8], decode: Decode) -> bool {
        let mut args = Vec::new();
        while let Some((command, db)) = decode(&mut commands, &mut args) {
            self.add(command, &args, db);
        }
        self.is_bounded
    }

    /// Takes the next call. It loads even if the sequence needs a job, so that the job finds its values fetched.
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
                self.is_bounded &= self.is_as_now(command, args, entry);
            }
        }
        if is_write {
            self.has_written = true;
            self.has_moved_cold |= spans_keyspace(spec)
                || matches!(spec.steps, Steps::Moving(_) | Steps::Copying)
                    && entries().any(is_cold);
        }
    }

    /// Whether the call will read the same parts of a list or stream as it would now.
    fn is_as_now(&mut self, command: &Command, args: &[&[u8]], entry: Entry<'s>) -> bool {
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
