//! Keeps commands away from slots that their shard does not own. See ADR 34.
//!
//! A coordinator routes by a cached slot map. A command with keys is checked by its keys. A command that covers whole shards is preceded by
//! an [`EXPECT`], which checks the coordinator's *belief*: its view of all of the shard's slots. If a check fails, the command *halts*: it
//! has no effect, and the coordinator sends it again. A shard that has never gained or lost a slot cannot be sent a wrong key, so it checks
//! none.

use base::{Feature, ShardId, Slot, SlotMap, SlotRange, varint};
use command_spec::split::Split;
use command_spec::{Command, Halt, Handler, Loads, Reply, internal};
use handlers::keys::scan::parse_cursor;
use keyspace::{Keyspace, ShardState, TransactionId};

use super::handover;
use super::protocol::number;
use super::scan::SCAN_PART;
use crate::blocking::{FINDS, READY, READY_IN_GROUP, TAKE, Wait, taken};
use crate::internal::eviction;
use crate::internal::import::IMPORT;
use crate::table::{self};
use crate::transaction::{self, EXEC};

/// Takes a [`belief`], and halts unless it matches the shard's slots.
pub static EXPECT: Command = internal(
    460,
    "expect",
    2,
    Handler::Read(|state, args, _| contradict(state, args[1]).unwrap_or(Reply::Ok)),
)
.loading(Loads::Nothing);

/// Encodes a coordinator's view of one shard's slots: the map's number of shards as a varint, then [`SlotMap::encode_share`].
pub fn belief(slots: &SlotMap, shard: ShardId) -> Vec<u8> {
    let mut out = Vec::new();
    varint::put(&mut out, slots.shards().into());
    slots.encode_share(shard, &mut out);
    out
}

/// Whether the shard owns exactly the keys of a [`belief`].
pub(super) fn is_true(state: &ShardState, belief: &[u8]) -> bool {
    agrees(state.slots.map(), state.slots.shard(), belief)
}

fn agrees(slots: &SlotMap, shard: ShardId, mut belief: &[u8]) -> bool {
    let mut share = Vec::new();
    slots.encode_share(shard, &mut share);
    number(&mut belief);
    share == belief
}

/// Whether `belief` already reflects a move of slots away from this shard, which this shard has not committed yet.
fn is_ahead(state: &ShardState, belief: &[u8], (range, id): (SlotRange, TransactionId)) -> bool {
    match handover::leaving_keys(state, id).filter(|keys| !keys.is_all()) {
        Some(keys) => {
            let after = state.slots.map().with_owner_of(range, &keys, id.home);
            agrees(&after, state.slots.shard(), belief)
        }
        None => !ranges_in(belief).any(|it| it.intersection(range) == Some(range)),
    }
}

fn ranges_in(mut belief: &[u8]) -> impl Iterator<Item = SlotRange> {
    number(&mut belief);
    std::iter::from_fn(move || SlotRange::decode(&mut belief))
}

/// The halt for a request that carries this [`belief`], if the belief is wrong or the request must first wait for a transaction.
pub(super) fn contradict(state: &ShardState, belief: &[u8]) -> Option<Reply<'static>> {
    let (shards, mut leaving) = (number(&mut { belief })?, state.locks.leaving());
    let awaited = match is_true(state, belief) {
        // The belief is right, but a move or a prepared write may involve a shard beyond the `shards` that the coordinator knows. That
        // shard may own the slots already, or may have committed the write before a resize emptied it, so the request must wait. If the
        // request also goes to a move's target, the target's own check detects the move.
        true => {
            let waits = state.format().has(Feature::WaitForCommit);
            let writers = (state.locks.holders()).filter(|it| waits && it.is_writing());
            let writers = writers.map(|it| (it.id, it.last_shard()));
            let mut all = leaving.map(|(_, id)| (id, id.home)).chain(writers);
            all.find(|(_, last)| u64::from(last.0) >= shards)?.0
        }
        // If the belief reflects a pending move, the coordinator has learnt of it from the move's target, and waits for the commit here.
        // Otherwise its map is stale, and waiting would not help: the next batch of slots would be locked by the time the request is
        // retried.
        false => match leaving.find(|leaving| is_ahead(state, belief, *leaving)) {
            Some((_, id)) => id,
            None => return Some(Halt::Moved(state.slots.map().clone()).reply()),
        },
    };
    Some(Halt::Locked(awaited).reply())
}

/// A key or slot that a call uses.
#[derive(Clone, Copy)]
enum Named<'a> {
    Key(&'a [u8]),
    /// The slot of a SCAN's cursor.
    Slot(Slot),
}

/// Whether anything that the call names passes `test`.
fn names(command: &Command, args: &[&[u8]], test: &mut dyn FnMut(Named<'_>) -> bool) -> bool {
    if command.id == EXEC.id {
        let (mut queued, mut call) = (args[2], Vec::new());
        while let Ok((command, _)) = table::decode_listed(&mut queued, &mut call) {
            if names(command, &call, test) {
                return true;
            }
        }
        transaction::watched(args[1]).any(|(_, _, key)| test(Named::Key(key)))
    } else if command.id == TAKE.id {
        taken(&args[1..]).is_some_and(|taken| names(taken, &args[1..], test))
    } else if [READY.id, READY_IN_GROUP.id].contains(&command.id) {
        let keys = Wait::of(command, args).map_or(0..0, |wait| wait.keys);
        args[keys].iter().any(|key| test(Named::Key(key)))
    } else if command.spec.split == Split::ByCursor {
        let slot = parse_cursor(args[1]).and_then(Keyspace::slot_of_cursor);
        slot.map(Named::Slot).is_some_and(test)
    } else {
        // The keys of `EVICT` need no check, because it skips keys that are absent or locked.
        command.id != eviction::EVICT.id
            && (command.spec.key_positions(args)).any(|key| test(Named::Key(args[key])))
    }
}

/// Whether the call names a key of another shard.
#[inline]
pub(super) fn is_misrouted(state: &ShardState, command: &Command, args: &[&[u8]]) -> bool {
    state.slots.checks_owners()
        && names(command, args, &mut |named| match named {
            Named::Key(key) => !state.slots.is_for(key),
            // `SCAN_PART` may name a slot that this shard only shares. The `EXPECT` before it has checked the routing.
            Named::Slot(slot) => command.id != SCAN_PART.id && !state.slots.owns(slot),
        })
}

/// The move that has locked a slot of the call. Its target may serve that slot already, so this stops even commands that
/// ignore the locks of keys.
pub(super) fn leaving(
    state: &ShardState,
    command: &Command,
    args: &[&[u8]],
) -> Option<TransactionId> {
    let mut leaving = state.locks.leaving();
    let named = leaving.find(|(range, _)| {
        names(command, args, &mut |named| match named {
            Named::Key(key) => range.contains(Slot::of_key(key)),
            Named::Slot(slot) => range.contains(slot),
        })
    });
    named.map(|(_, id)| id)
}

/// Whether a write that follows no [`GUARD`](super::GUARD) must halt.
///
/// A node that knows only one shard sends its requests to shard 0 without a `GUARD`, to save its cost. If only one command of such a
/// request halted, the later ones would run before it. So once shard 0 has given slots away or holds any lock, all unguarded writes halt,
/// and nodes that know several shards guard all their writes to shard 0. A blocking command is exempt, because it is either alone in its
/// request or follows a guard.
pub(super) fn lacks_guard(state: &ShardState, command: &Command, args: &[&[u8]]) -> bool {
    state.slots.shard() == ShardId(0)
        && (state.slots.checks_owners() || state.slots.is_whole() && !state.locks.is_empty())
        && is_batched(command, args)
}

/// Whether this is a client's call that can share a request with other calls.
pub fn is_batched(command: &Command, args: &[&[u8]]) -> bool {
    ([EXEC.id, IMPORT.id, FINDS.id].contains(&command.id)
        || table::called_by_id(command.id).is_some())
        && Wait::of(command, args).is_none()
}
