//! Transactions that span shards: the part that runs on a shard. The `coordinator` crate drives it. See ADR 31.
//!
//! A transaction becomes a list of single-shard commands for each shard, its [`Work`].
//! 1. Commands without data flow between shards are split by key ([`route`]).
//! 2. Others, and scripts, run speculatively: [`step`] executes them on one shard after another, without changing any, and records the
//!    version of each key that they saw. `flows` has the multi-key commands.
//! 3. [`protocol`] validates these versions, and takes the locks. The first participant that applies the coordinator's [`commit`] decides
//!    the outcome. In format 2, one designated participant, the *home*, decides instead.
//!
//! Requests without data flow share a transaction: see [`batch`].
//!
//! Ordinary commands never wait inside a shard. A command on a locked key, or on a slot that has moved (`owner`), has no effect and returns
//! a [`Halt`]. [`handover`] moves slots.

pub mod atomic_import;
pub mod batch;
pub mod commit;
mod deferred;
mod extra_dbs;
mod flows;
mod halt;
pub mod handover;
pub(crate) mod logged;
pub mod mark;
mod ops;
mod outcome;
mod overlay;
mod owner;
pub mod protocol;
pub mod receipts;
pub mod reconcile;
mod replies;
mod scan;
mod staged;
pub mod step;
mod trial;
mod work;

use base::{ShardId, SlotMap};
use command_spec::routing::{Part, by_key};
use command_spec::split::{Gather, Split};
use command_spec::{Command, CommandId, Flags, Reply, Role, Spec, Traits};
use handlers::geo;
use handlers::sort::has_patterns;

use crate::split::{self, Route};

pub use command_spec::Halt;
pub use command_spec::spec::{runs_script, spans_keyspace};
pub use extra_dbs::{NO_DB, without_missing_dbs};
pub(crate) use halt::keys_of;
pub use halt::{GUARD, Guard, blocked, halts_local_read, needs_all_slots};
pub use ops::{SOURCE, decode, decode_appending};
pub use outcome::Outcome;
pub use owner::{EXPECT, belief, is_batched};
pub use replies::STRETCH;
pub use scan::{SCAN_PART, Scan};
pub use work::Work;

/// Whether the call is `SCRIPT LOAD` or `SCRIPT EXISTS`. These need not reach every shard, because `EVALSHA` finds a script at any shard.
pub fn suffices_at_any_shard(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.called(args)
        .is_some_and(|it| matches!(it.role, Role::LoadScript | Role::FindScripts))
}

/// Looks up a cross-shard internal command by id.
pub(crate) fn by_id(id: CommandId) -> Option<&'static Command> {
    internal().find(|command| command.id == id)
}

fn internal() -> impl Iterator<Item = &'static Command> {
    [&GUARD, &step::STEP, &SOURCE, &mark::MARK, &EXPECT]
        .into_iter()
        .chain([&SCAN_PART])
        .chain(batch::COMMANDS)
        .chain(commit::COMMANDS)
        .chain(handover::COMMANDS)
        .chain(protocol::COMMANDS)
}

/// For a call that runs a script: the command that the client called, and its script, digest or function name.
pub fn script_of<'a>(
    command: &'static Command,
    args: &[&'a [u8]],
) -> Option<(&'static Command, &'a [u8])> {
    match command.spec.role {
        Role::Guarded => Some((crate::table::by_name(args[2])?, args[3])),
        _ => runs_script(&command.spec).then(|| (command, args[1])),
    }
}

/// Whether the digits are the SHA-1 digest of the script.
pub fn has_digest(script: &[u8], digits: &[u8]) -> bool {
    command_spec::argument::is(digits, &script::hex(&script::sha1(script)))
}

/// Whether a transaction can split a call whose keys are in several shards into a part for each.
#[inline]
pub fn splits_by_key(spec: &Spec, args: &[&[u8]]) -> bool {
    matches!(spec.split, Split::ByKey(_))
        || spec.has(Traits::SPLIT_IN_TRANSACTION)
            && (args.len() - 1).is_multiple_of(spec.keys[0].step())
}

/// As [`split::route`], in a transaction. `None` if data flows between shards, so that the call needs [`step`].
pub fn route<'a>(spec: &'static Spec, args: &'a [&'a [u8]], slots: &SlotMap) -> Option<Route<'a>> {
    if runs_script(spec)
        || geo::with_one_destination(spec, args).is_some()
        || has_patterns(spec, args)
    {
        return None;
    }
    match split::route(spec, args, slots) {
        Route::Refused(_) if spec.has(Traits::SPLIT_IN_TRANSACTION) => {
            let step = spec.keys[0].step();
            let gather = match spec.flags.contains(Flags::WRITE) {
                true => Gather::AllOk,
                false => Gather::InOrder,
            };
            splits_by_key(spec, args).then(|| Route::Several(by_key(args, step, slots), gather))
        }
        // `EVAL` caches a script on one shard only, and `EVALSHA` finds it on any shard. So a script exists if any shard has it.
        Route::Several(parts, _)
            if spec
                .called(args)
                .is_some_and(|it| matches!(it.role, Role::FindScripts | Role::ShowScript)) =>
        {
            Some(Route::Several(parts, Gather::Found))
        }
        Route::Refused(_) | Route::Walk(_) => None,
        route => Some(route),
    }
}

/// The shard of the call's first key; shard 0 without one.
pub fn first_shard(spec: &Spec, args: &[&[u8]], slots: &SlotMap) -> ShardId {
    let first = spec.key_positions(args).next();
    first.map_or(ShardId(0), |key| slots.owner_of_key(args[key]))
}

/// The parts of a route, and how their replies are merged. A single-shard route has one part, the call itself.
pub fn parts_of<'a>(route: Route<'a>, args: &[&'a [u8]]) -> (Vec<Part<'a>>, Option<Gather>) {
    match route {
        Route::One(shard) => (
            vec![Part {
                shard,
                args: args.to_vec(),
                places: Vec::new(),
            }],
            None,
        ),
        Route::Several(parts, gather) => (parts, Some(gather)),
        Route::Walk(_) | Route::Refused(_) => unreachable!("`route` returns neither"),
    }
}

/// Merges the replies to the parts of a call. Each reply comes with the positions of its keys.
pub fn merge(
    gather: Option<Gather>,
    mut replies: Vec<(Vec<u32>, Reply<'static>)>,
    random: u64,
) -> Reply<'static> {
    match gather {
        Some(gather) => gather.gather(replies, random),
        None => replies.swap_remove(0).1,
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn no_other_command_has_the_id_of_an_internal_one() {
        for command in internal().chain([&crate::blocking::READY, &crate::blocking::READY_IN_GROUP])
        {
            let mut bytes = Vec::new();
            command_spec::codec::encode(
                &mut bytes,
                command.id,
                base::Db::default(),
                &vec![&b""[..]; usize::from(command.spec.arity.unsigned_abs()) - 1],
            );
            let (decoded, _) =
                crate::cross::logged::decode(&mut &bytes[..], &mut Vec::new()).unwrap();
            assert_eq!(decoded.spec.name, command.spec.name);
        }
    }
}
