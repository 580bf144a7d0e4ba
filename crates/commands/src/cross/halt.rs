//! Keeps ordinary commands away from locked keys.

use base::Db;
use keyspace::{Keyspace, Mode, TransactionId};

use super::runs_script;
use crate::blocking::{ENDS, TAKE};
use crate::import::IMPORT;
use crate::spec::{Flags, Spec};
use crate::split::Split;
use crate::transaction::{self, EXEC, WATCH};
use crate::{Command, CommandId, Handler, Reply, by_name, eviction, log, sort};

/// Why a command had no effect and must be sent again. It travels as a push reply, which no command or script returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// That transaction holds one of its keys.
    Locked(TransactionId),
    /// A script needs other shards, and was rolled back.
    Foreign,
}

impl Halt {
    /// The halt that a reply stands for.
    #[inline]
    pub fn of(reply: &Reply<'_>) -> Option<Halt> {
        let Reply::Push(parts) = reply else {
            return None;
        };
        Some(match parts.first() {
            Some(Reply::Bulk(id)) => Halt::Locked(TransactionId::decode(&mut &id[..])?),
            _ => Halt::Foreign,
        })
    }

    pub(crate) fn reply(self) -> Reply<'static> {
        let Halt::Locked(holder) = self else {
            return Reply::Push(Vec::new());
        };
        let mut id = Vec::new();
        holder.encode(&mut id);
        Reply::Push(vec![Reply::Bulk(id.into())])
    }
}

/// Whether the command reads or writes all keys of a database. SCRIPT and FUNCTION go to all shards too, but use no key.
pub(crate) fn spans_keyspace(spec: &Spec) -> bool {
    matches!(spec.split, Split::Everywhere(_) | Split::ByCursor) && spec.subcommands.is_empty()
}

/// The keys of a call, each in the databases where the call may use it.
pub(crate) fn keys_of<'a>(
    spec: &Spec,
    db: Db,
    args: &'a [&'a [u8]],
) -> impl Iterator<Item = (Db, &'a [u8])> + use<'a> {
    let names_database = matches!(spec.name, "copy" | "move");
    let dbs = move || Db::all().filter(move |other| names_database || *other == db);
    spec.key_positions(args)
        .flat_map(move |key| dbs().map(move |db| (db, args[key])))
}

/// The transaction that keeps a call from running. Reads of the whole keyspace are never blocked.
pub(crate) fn blocker(
    keyspace: &Keyspace,
    command: &Command,
    args: &[&[u8]],
) -> Option<TransactionId> {
    let (locks, spec) = (keyspace.locks(), &command.spec);
    let mode = match command.handler.is_write() {
        true => Mode::Exclusive,
        false => Mode::Shared,
    };
    if command.id == EXEC.id {
        let mut watched = transaction::watched(args[1]);
        let of_watched = watched.find_map(|(_, _, key)| locks.blocker(Some(key), Mode::Shared));
        return of_watched.or_else(|| blocker_of_any(keyspace, args[2]));
    }
    if command.id == TAKE.id {
        let taken = by_name(args[1]).filter(|taken| taken.spec.check(&args[1..]).is_ok())?;
        return blocker(keyspace, taken, &args[1..]);
    }
    if (spans_keyspace(spec) || command.id == IMPORT.id) && mode == Mode::Exclusive
        || spec.split == Split::ByPattern && sort::patterns(args).next().is_some()
    {
        return locks.blocker(None, mode);
    }
    // Scripts check each of their calls, and eviction each key. The others only note where a later command starts from.
    if runs_script(spec) || [eviction::EVICT.id, WATCH.id, ENDS.id].contains(&command.id) {
        return None;
    }
    spec.key_positions(args)
        .find_map(|key| locks.blocker(Some(args[key]), mode))
}

fn blocker_of_any(keyspace: &Keyspace, mut commands: &[u8]) -> Option<TransactionId> {
    let mut args = Vec::new();
    while let Ok((command, _)) = log::decode_listed(&mut commands, &mut args) {
        if let Some(id) = blocker(keyspace, command, &args) {
            return Some(id);
        }
    }
    None
}

/// The reply to a call that must not run now.
#[inline]
pub fn blocked(keyspace: &Keyspace, command: &Command, args: &[&[u8]]) -> Option<Reply<'static>> {
    if keyspace.locks().is_empty() {
        return None;
    }
    blocker(keyspace, command, args).map(|id| Halt::Locked(id).reply())
}

/// Starts a request of several commands, none of which may run after one of them halts. Its arguments are the number of
/// writes that follow (4 bytes, little-endian), and the reads between them, which are not in the log themselves.
pub static GUARD: Command = Command {
    id: CommandId(420),
    spec: Spec {
        name: "guard",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        ..Spec::EMPTY
    },
    handler: Handler::Write(|keyspace, args, _| {
        let blocker = (!keyspace.locks().is_empty()).then(|| blocker_of_any(keyspace, args[2]));
        blocker
            .flatten()
            .map_or(Reply::Ok, |id| Halt::Locked(id).reply())
    }),
};

/// Follows the [`GUARD`]s while an entry is applied.
#[derive(Default)]
pub struct Guard {
    /// The writes of the current request that are still to come.
    left: u32,
    is_halted: bool,
}

impl Guard {
    /// The reply to the entry's next command, if that must not run.
    #[inline]
    pub fn check(
        &self,
        keyspace: &Keyspace,
        command: &Command,
        args: &[&[u8]],
    ) -> Option<Reply<'static>> {
        match self.is_halted && self.left > 0 {
            true => Some(Reply::Null),
            false => blocked(keyspace, command, args),
        }
    }

    /// Takes note of each command's reply.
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
        self.is_halted |= matches!(reply, Reply::Push(_));
    }
}
