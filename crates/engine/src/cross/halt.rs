//! Keeps ordinary commands away from locked keys, and from slots of other shards. Such a command *halts*: it has no effect and returns a
//! `Halt`, so that its coordinator sends it again.

use base::{Db, DbSet, Feature};
use command_spec::spec::spans_keyspace;
use command_spec::split::Split;
use command_spec::{Command, Flags, Halt, Handler, Reply, Spec, Traits};
use keyspace::{Mode, ShardState, TransactionId};

use super::{EXPECT, extra_dbs, logged, owner};
use crate::blocking::{ENDS, TAKE};
use crate::internal::eviction;
use crate::internal::import::IMPORT;
use crate::locks;
use crate::table::{self, by_name};
use crate::transaction::{self, EXEC, WATCH};

/// Whether a call may use any key of its shard without naming it, so that its request needs an [`EXPECT`]: a check that the shard owns
/// exactly the slots that the coordinator assumes.
#[inline]
pub fn needs_all_slots(spec: &Spec) -> bool {
    matches!(
        spec.split,
        Split::Everywhere(_) | Split::ByCursor | Split::ByCommand
    )
}

/// The keys of a call, each in the databases where the call may use it.
pub(crate) fn keys_of<'a>(
    spec: &Spec,
    db: Db,
    args: &'a [&'a [u8]],
) -> impl Iterator<Item = (Db, &'a [u8])> + use<'a> {
    let mut dbs = DbSet::from_iter([db]);
    if spec.has(Traits::OTHER_DB) {
        dbs.extend(Db::standard().chain(extra_dbs::named(spec, args).map(|(_, db)| db)));
    }
    spec.key_positions(args)
        .flat_map(move |key| dbs.iter().map(move |db| (db, args[key])))
}

/// The transaction whose locks keep a call from running. Unlike [`locks::blocker`], this also handles internal commands.
fn blocker(state: &ShardState, command: &Command, args: &[&[u8]]) -> Option<TransactionId> {
    let (locks, spec) = (&state.locks, &command.spec);
    if command.id == EXEC.id {
        let mut watched = transaction::watched(args[1]);
        let of_watched = watched.find_map(|(_, _, key)| locks.blocker(Some(key), Mode::Shared));
        return of_watched.or_else(|| blocker_of_any(state, args[2]));
    }
    if command.id == TAKE.id {
        let taken = by_name(args[1]).filter(|taken| taken.spec.check(&args[1..]).is_ok())?;
        return blocker(state, taken, &args[1..]);
    }
    if command.id == IMPORT.id {
        return locks.blocker(None, Mode::Exclusive);
    }
    // Eviction checks each key's lock itself. For `ENDS`, which reads the last ids of streams, the coordinator waits for the locks.
    if [eviction::EVICT.id, ENDS.id].contains(&command.id) {
        return None;
    }
    // `WATCH` only records versions for `EXEC`, so it normally ignores locks. But it must wait for a prepared write to its key, which may
    // have committed on another shard already.
    if command.id == WATCH.id {
        let mut keys = spec.key_positions(args).map(|key| args[key]);
        let waits = state.format().has(Feature::WaitForCommit);
        return keys.find_map(|key| locks.writer(key)).filter(|_| waits);
    }
    locks::blocker(state, command, args)
}

fn blocker_of_any(state: &ShardState, mut commands: &[u8]) -> Option<TransactionId> {
    let mut args = Vec::new();
    while let Ok((command, _)) = table::decode_listed(&mut commands, &mut args) {
        if let Some(id) = blocker(state, command, &args) {
            return Some(id);
        }
    }
    None
}

/// The halt for a call whose keys are locked or have moved; `None` if it may run.
#[inline]
pub fn blocked(state: &ShardState, command: &Command, args: &[&[u8]]) -> Option<Reply<'static>> {
    if state.locks.is_empty() && !state.slots.checks_owners() {
        return None;
    }
    halt(state, command, args)
}

fn halt(state: &ShardState, command: &Command, args: &[&[u8]]) -> Option<Reply<'static>> {
    if owner::is_misrouted(state, command, args) {
        return Some(Halt::Moved(state.slots.map().clone()).reply());
    }
    if state.locks.is_empty() {
        return None;
    }
    let id = blocker(state, command, args).or_else(|| owner::leaving(state, command, args));
    id.map(|id| Halt::Locked(id).reply())
}

/// Whether a read must go to the shard as a request, instead of running on a local view. A `stale` one ignores locks.
#[inline]
pub fn halts_local_read(
    state: &ShardState,
    command: &Command,
    args: &[&[u8]],
    stale: bool,
) -> bool {
    if state.locks.is_empty() && !state.slots.checks_owners() {
        return false;
    }
    // A read of the whole keyspace goes to the shard too. In format 2, a node runs one locally only if its slot map has a single shard, and
    // that map may be stale.
    spans_keyspace(&command.spec)
        || match stale {
            true => owner::is_misrouted(state, command, args),
            false => halt(state, command, args).is_some(),
        }
}

/// The halt of the first of these encoded reads that cannot run.
fn halt_of_reads(state: &ShardState, mut reads: &[u8]) -> Option<Reply<'static>> {
    let mut args = Vec::new();
    while (state.slots.has_moved() || !state.locks.is_empty())
        && let Ok((command, _)) = logged::decode(&mut reads, &mut args)
    {
        let reply = match command.id == EXPECT.id {
            true => owner::contradict(state, args[1]),
            false => blocked(state, command, &args),
        };
        if reply.is_some() {
            return reply;
        }
    }
    None
}

/// Starts a request of several commands, none of which may run after one of them halts. Its arguments are the number of
/// logged commands that follow (4 bytes, little-endian), and the reads between them that are not in the log themselves.
pub static GUARD: Command = Spec {
    name: "guard",
    arity: 3,
    flags: Flags::WRITE.with(Flags::FAST),
    ..Spec::EMPTY
}
.command(
    420,
    Handler::Write(|state, args, _| halt_of_reads(state, args[2]).unwrap_or(Reply::Ok)),
);

/// Tracks the [`GUARD`]s while an entry is applied.
#[derive(Default)]
pub struct Guard {
    /// The number of writes remaining in the current request.
    left: u32,
    is_halted: bool,
}

impl Guard {
    /// The reply to the entry's next command, if that command must not run.
    #[inline]
    pub fn check(
        &self,
        state: &ShardState,
        command: &Command,
        args: &[&[u8]],
    ) -> Option<Reply<'static>> {
        if self.is_halted && self.left > 0 {
            Some(Reply::Null)
        } else if state.locks.is_empty() && !state.slots.checks_owners() {
            None
        } else if self.left == 0 && owner::lacks_guard(state, command, args) {
            Some(Halt::Moved(state.slots.map().clone()).reply())
        } else {
            halt(state, command, args)
        }
    }

    /// Records a command's reply. Must be called for each command of the entry.
    #[inline]
    pub fn note(&mut self, command: &Command, args: &[&[u8]], reply: &Reply<'_>) {
        if command.id == GUARD.id {
            *self = Guard {
                left: args[1].try_into().map_or(0, u32::from_le_bytes),
                is_halted: false,
            };
        } else {
            self.left = self.left.saturating_sub(1);
        }
        self.is_halted |= reply.is_halted();
    }
}
