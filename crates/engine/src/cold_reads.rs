//! Running reads outside the log on a keyspace whose values may be [on disk](keyspace::tier).

use base::Db;
use command_spec::estimate::reach::effort;
use command_spec::{Command, Flags, Reply};
use handlers::sort;
use keyspace::ShardState;
use keyspace::tier::{self, Miss};

pub use command_spec::estimate::cold::{read_ahead, with_other_keys};

/// Runs `read`, which executes the given call, without touching the disk. On success, adds the call's keys to the sample of recently read
/// keys, whose values the followers keep in memory.
#[inline]
pub fn try_read<R>(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    read: impl FnOnce() -> R,
) -> Result<R, Miss> {
    if !state.tier.is_on() {
        return Ok(read());
    }
    let result = tier::try_read(read)?;
    if state.tier.hot_keys.is_open() {
        (state.tier.hot_keys).add(db, command.spec.key_positions(args).map(|key| args[key]));
    }
    Ok(result)
}

/// An upper bound on the bytes that a read visits, or 0 if it is certainly short; `None` if that depends on a cold value.
#[inline(always)]
pub fn known_effort(
    command: &Command,
    args: &[&[u8]],
    state: &ShardState,
    db: Db,
) -> Option<usize> {
    match command.spec.flags.contains(Flags::FAST) {
        true => Some(0),
        false if state.tier.is_on() => tier::peek(|| effort(&command.spec, args, state, db)),
        false => Some(effort(&command.spec, args, state, db)),
    }
}

/// Runs one read of a script, or of a cross-shard command that is being speculated (run without effect, before its commit). Once earlier
/// calls have loaded a lot of data from disk, further values are loaded only for the call, and are not cached.
///
/// Replicas reach that point at different times, so no logged result may depend on the reply.
#[inline]
pub(crate) fn read_nested(
    state: &ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    read: impl Fn(&ShardState) -> Reply<'static>,
) -> Reply<'static> {
    if !tier::keeps_no_copies(state)
        || state.is_applying() && !state.tier.may_block
        || sort::has_patterns(&command.spec, args)
    {
        return read(state);
    }
    tier::try_read(|| read(state)).unwrap_or_else(|_| {
        let keys = Vec::from_iter(command.spec.key_positions(args).map(|key| args[key]));
        read(tier::detached(state, db, &keys).as_deref().unwrap_or(state))
    })
}
