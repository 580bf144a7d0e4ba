//! Internal commands that give each slot one owner again after `piccolo recover` (format 4). See ADR 43.
//!
//! Each command has one argument, which starts with a *move number*: a varint from the rising sequence that also numbers the moves of slots
//! between shards. The shard then refuses all moves with lower numbers. If it has already seen a higher number, it refuses the command.

use std::collections::BTreeSet;

use base::{Feature, KeyFilter, Prefix, SlotMap, SlotRange, varint};
use command_spec::argument::{Outcome, SYNTAX, owned};
use command_spec::{Command, Reply, WriteContext, internal, writes};
use keyspace::{Claim, Holder, ShardLimit, ShardState, Staging, TransactionId};

use super::handover::{FREED_KEY, SUPERSEDED};

const PENDING: Reply<'static> = Reply::refusal("TRYAGAIN earlier transactions have not ended yet");

/// Locks all slots until [`ASSIGN`]. It is the first command of a recovered shard, whose state may be so old that it still claims slots
/// that have moved to other shards.
pub static SUSPEND: Command = internal(482, "slots-suspend", 2, writes!(suspend));
/// Takes the move number and the number of shards. Returns the shard's slot map once no move can change it.
pub static CLAIM: Command = internal(483, "slots-claim", 2, writes!(claim));
/// Takes the move number, the number of shards and a slot map, which replaces the shard's. Drops the keys of other shards, and ends
/// [`SUSPEND`].
pub static ASSIGN: Command =
    internal(484, "slots-assign", 2, writes!(assign)).costing(|_, state, _| {
        suspension(state).map_or(0, |_| state.keys_in(SlotRange::ALL) * FREED_KEY)
    });

/// The transaction that holds the lock of [`SUSPEND`]. Its id has this shard as `home`. That distinguishes it from a move of slots away
/// from this shard, whose `home` is the target shard.
pub fn suspension(state: &ShardState) -> Option<TransactionId> {
    let mut leaving = state.locks.leaving().map(|(_, id)| id);
    leaving.find(|id| id.home == state.slots.shard())
}

fn admit(state: &mut ShardState, bytes: &mut &[u8]) -> Result<u64, Reply<'static>> {
    let number = varint::take(bytes).map_err(|_| SYNTAX)?;
    if state.format().lacks(Feature::Reconciliation) {
        return Err(Reply::refusal("TRYAGAIN the shard still uses format 3"));
    }
    state
        .slots
        .note_move(number)
        .then_some(number)
        .ok_or(SUPERSEDED)
}

fn shard_count(bytes: &mut &[u8]) -> Result<u32, Reply<'static>> {
    varint::take(bytes)
        .ok()
        .and_then(|it| it.try_into().ok())
        .ok_or(SYNTAX)
}

fn suspend(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    admit(state, &mut { args[1] })?;
    state.lock(Holder {
        id: TransactionId {
            nonce: 0,
            home: state.slots.shard(),
            epoch: 0,
        },
        since: state.stamp(),
        timeout_ms: u64::MAX,
        renewals: 0,
        claim: Claim::of_slots(SlotRange::ALL),
        staged: [].into(),
        reserved_bytes: 0,
        vote: None,
    });
    Ok(Reply::Ok)
}

fn claim(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let bytes = &mut { args[1] };
    let (_, shards) = (admit(state, bytes)?, shard_count(bytes)?);
    // Drop the transactions that involve a shard which no longer exists, because that shard cannot be asked for their outcome.
    let orphans = state
        .locks
        .holders()
        .filter(|it| it.last_shard().0 >= shards);
    for id in Vec::from_iter(orphans.map(|it| it.id)) {
        state.unlock(id);
    }
    for decision in state.locks.decisions.values_mut() {
        decision.shards.retain(|it| it.0 < shards);
    }
    if state
        .locks
        .leaving()
        .any(|(_, id)| Some(id) != suspension(state))
    {
        return Err(PENDING);
    }
    let mut out = Vec::new();
    state.slots.map().encode(&mut out);
    Ok(owned(out))
}

fn assign(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let bytes = &mut { args[1] };
    let (number, shards) = (admit(state, bytes)?, shard_count(bytes)?);
    let map = SlotMap::decode(bytes).ok_or(SYNTAX)?;
    let (own, shard) = (state.slots.map().clone(), state.slots.shard());
    if map.generation() > own.generation() {
        let is_prepared = state.locks.holders().any(Holder::is_writing);
        let families =
            BTreeSet::from_iter(own.families().chain(map.families()).chain([Prefix::EMPTY]));
        for family in &families {
            let keys = KeyFilter::new(*family, families.iter().copied());
            let held = Vec::from_iter(own.ranges_in(family).filter(|it| it.1 == shard));
            for (theirs, owner) in map.ranges_in(family).filter(|it| it.1 != shard) {
                for range in held.iter().filter_map(|it| it.0.intersection(theirs)) {
                    // The commit of a prepared transaction could write to these slots.
                    if is_prepared {
                        return Err(PENDING);
                    }
                    state.drop_slots(range, &keys, owner);
                }
            }
        }
        state.slots.set_map(map);
        state.staging = Staging::default();
        state.locks.limit = Some(ShardLimit { number, shards });
    }
    if let Some(id) = suspension(state) {
        state.unlock(id);
    }
    Ok(Reply::Ok)
}
