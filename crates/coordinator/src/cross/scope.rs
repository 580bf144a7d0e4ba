//! The shards that one command needs. The [planner](super::pipeline) groups commands into steps by their scopes.

use base::{ShardId, SlotMap};
use engine::blocking::Wait;
use engine::cross::{self, batch};
use engine::split::{self, Route, Split};
use engine::transaction::{self, EXEC, WATCH};
use engine::{Command, Flags, Role, growth};

use super::Call;

/// Where a command runs, and whether it can share a transaction with its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// On one shard, in a request or in a transaction with its neighbours.
    Shard(ShardId),
    /// On one shard, where it can share a request with its neighbours, but not a plain transaction. This applies to a script, which may
    /// turn out to need other shards; to EXEC and WATCH; and to a command that can add far more data than its arguments hold, since
    /// `maxmemory` must be able to refuse that command alone.
    Apart(ShardId),
    /// On several shards with no data flow between them, as in MSET. Its neighbours may share its transaction.
    Split,
    /// On several shards with data flow between them, as in RENAME.
    Transaction,
    /// On each of its shards, without a transaction: WATCH, reads of the whole keyspace, the script cache and imports.
    Each,
    /// A blocking command among others. It runs on its shard if it returns at once; otherwise the pipeline ends before it.
    Blocking(Option<ShardId>),
    /// On shard 0, and then on the others: a change of function libraries.
    Libraries,
}

impl Scope {
    pub(super) fn of(command: &'static Command, args: &[&[u8]], slots: &SlotMap) -> Scope {
        let (spec, is_write) = (&command.spec, command.handler.is_write());
        if command.id == EXEC.id {
            return Scope::of_transaction(args, slots);
        }
        // Most commands need no route, which would allocate a list of their parts.
        if batch::admits(command, args) && !growth::is_predicted(command, args) {
            match split::only_owner(spec, args, slots) {
                Some(shard) => return Scope::Shard(shard),
                None if cross::splits_by_key(spec, args) => return Scope::Split,
                None => {}
            }
        }
        match cross::route(spec, args, slots) {
            _ if spec.split == Split::ByCommand => Scope::Each,
            _ if spec.role == Role::Libraries
                && (spec.subcommand(args[1])).is_some_and(|it| it.flags.contains(Flags::WRITE)) =>
            {
                Scope::Libraries
            }
            Some(Route::One(shard))
                if command.id == WATCH.id || growth::is_predicted(command, args) =>
            {
                Scope::Apart(shard)
            }
            Some(Route::One(shard)) => Scope::Shard(shard),
            Some(_)
                if spec.split == Split::Never && command.id != WATCH.id
                    || matches!(spec.split, Split::ByKey(_)) =>
            {
                Scope::Split
            }
            Some(_) if is_write && spec.subcommands.is_empty() => Scope::Transaction,
            Some(_) => Scope::Each,
            None if spec.split == Split::ByCursor => Scope::Each,
            None if is_write && cross::runs_script(spec) => match split::route(spec, args, slots) {
                Route::One(shard) => Scope::Apart(shard),
                _ => Scope::Transaction,
            },
            None => Scope::Transaction,
        }
    }

    /// As [`Scope::of`], in a pipeline that may have blocking commands.
    #[inline]
    pub(super) fn in_pipeline(
        command: &'static Command,
        args: &[&[u8]],
        slots: &SlotMap,
        has_blocking: bool,
    ) -> Scope {
        match Scope::of(command, args, slots) {
            scope if has_blocking && Wait::of(command, args).is_some() => {
                Scope::Blocking(scope.shard())
            }
            scope => scope,
        }
    }

    fn of_transaction(args: &[&[u8]], slots: &SlotMap) -> Scope {
        let mut only = None;
        let mut is_same = |shard| *only.get_or_insert(shard) == shard;
        let mut watched = transaction::watched(args[1]).map(|(_, _, key)| slots.owner_of_key(key));
        let is_local = watched.all(&mut is_same)
            && Call::all(args[2]).all(|call| {
                match cross::route(&call.command.spec, &call.args, slots) {
                    Some(Route::One(shard)) => {
                        call.command.spec.key_positions(&call.args).next().is_none()
                            || is_same(shard)
                    }
                    _ => false,
                }
            });
        match is_local {
            true => Scope::Apart(only.unwrap_or(ShardId(0))),
            false => Scope::Transaction,
        }
    }

    /// Whether a transaction can commit the command as it is, without first running it on copies of its keys (*speculation*).
    pub(super) fn is_plain(self) -> bool {
        matches!(self, Scope::Shard(_) | Scope::Split)
    }

    pub(super) fn shard(self) -> Option<ShardId> {
        match self {
            Scope::Shard(shard) | Scope::Apart(shard) => Some(shard),
            _ => None,
        }
    }
}
