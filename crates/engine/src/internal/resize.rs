//! Internal commands of a resize (format 2). Each has one argument, whose numbers are varints.

use std::collections::BTreeMap;

use base::layout::{Layout, List, Plain};
use base::usage::StemSizes;
use base::{Feature, Prefix, SlotMap, SlotRange, varint};
use command_spec::argument::{Outcome, SYNTAX, owned};
use command_spec::{Command, Handler, Loads, Reply, WriteContext, internal, writes};
use keyspace::{Holder, ShardLimit, ShardState};

/// One call of [`SIZES`] visits about this many entries.
const VISITS: usize = 8192;

/// Keeps transactions off the shards that a resize removes. Takes the fields of a [`ShardLimit`], which are the resize task's number and a
/// count of shards, and sets that limit unless a later task has set one. Returns 1 if none of the shard's state involves a shard beyond the
/// limit, and otherwise 0.
///
/// From format 4 on, a slot map may follow for the shard to [adopt](keyspace::SlotOwnership::adopt). The reply is 0 until the shard has
/// adopted it.
pub static LIMIT: Command =
    internal(480, "shard-limit", -1, writes!(limit)).loading(Loads::Nothing);
/// Takes a slot. Returns the memory in use, and then the sizes of some slots from that one on, at least one.
///
/// From format 3 on, a [`List`] of prefixes may follow. The reply is then a pair: those sizes, and the [`StemSizes`] of the same slots. The
/// latter groups keys by their *stem*, the start of a key without what looks like an id. If a key has one of the listed prefixes and that
/// is longer than its stem, the key counts for that prefix instead.
pub static SIZES: Command = internal(
    481,
    "slot-sizes",
    -1,
    Handler::Read(|state, args, _| sizes(state, args).unwrap_or(SYNTAX)),
);

fn limit(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Outcome<'static> {
    let decode = |mut bytes: &[u8]| {
        let limit = ShardLimit {
            number: varint::take(&mut bytes).ok()?,
            shards: varint::take(&mut bytes).ok()?.try_into().ok()?,
        };
        Some((limit, SlotMap::decode(&mut bytes)))
    };
    let (limit, map) = args.get(1).and_then(|bytes| decode(bytes)).ok_or(SYNTAX)?;
    if state.format().lacks(Feature::Resize) {
        return Err(Reply::refusal("TRYAGAIN the shard still uses format 1"));
    }
    let present = &mut state.locks.limit;
    if present.is_none_or(|present| present.number <= limit.number) {
        *present = Some(limit);
    }
    if map
        .is_some_and(|map| state.format().lacks(Feature::PrunedFamilies) || !state.slots.adopt(map))
    {
        return Ok(Reply::Integer(0));
    }
    let (own, locks) = (state.slots.shard(), &state.locks);
    let mut involved = locks
        .holders()
        .map(Holder::last_shard)
        .chain((locks.decisions.values()).flat_map(|decision| decision.shards.iter().copied()));
    let is_clear = match own.0 < limit.shards {
        true => involved.all(|shard| shard.0 < limit.shards),
        false => involved.next().is_none() && !state.slots.map().owners().contains(&own),
    };
    Ok(Reply::Integer(is_clear.into()))
}

fn sizes(state: &ShardState, args: &[&[u8]]) -> Option<Reply<'static>> {
    let first = varint::take(&mut { *args.get(1)? }).ok()?.try_into().ok()?;
    let known: Option<BTreeMap<Prefix, ()>> = match args.get(2) {
        Some(bytes) => {
            let prefixes: Vec<Prefix> = <List>::decode(bytes, "prefixes").ok()?;
            Some(prefixes.into_iter().map(|prefix| (prefix, ())).collect())
        }
        None => None,
    };
    let (mut out, mut visited, mut stems) = (Vec::new(), 0, StemSizes::default());
    varint::put(
        &mut out,
        (state.memory_used() + state.tier_sizes().saved) as u64,
    );
    for slot in SlotRange::new(first, SlotRange::ALL.last.number())?.slots() {
        let (bytes, visits) = state.slot_bytes(slot, |key, bytes| {
            if let Some(known) = &known {
                let family = Prefix::start_of(key).longest_in(known).map(|(it, ())| *it);
                // One prefix starts with the other, so `max` picks the longer one.
                let stem = Prefix::stem_of(key).max(family.unwrap_or_default());
                stems.add(stem, bytes as u64);
            }
        });
        varint::put(&mut out, bytes as u64);
        visited += visits;
        if visited >= VISITS {
            break;
        }
    }
    Some(match known {
        Some(_) => Reply::Array(vec![owned(out), owned(Plain::encode(&stems))]),
        None => owned(out),
    })
}

#[cfg(test)]
mod tests {

    use base::{Db, Format, ShardId, Timestamp};
    use keyspace::{Claim, TransactionId};

    use super::*;
    use crate::cross::Outcome;
    use crate::cross::protocol::{LOCK, RELEASE, ids_argument, lock_argument};

    fn call(
        keyspace: &mut ShardState,
        command: &'static Command,
        argument: &[u8],
    ) -> Reply<'static> {
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(Db::default(), Timestamp::ZERO, 1, &meter);
        command_spec::apply::apply(keyspace, command, &[b"name", argument], context).reply
    }

    fn id(nonce: u64, home: u32) -> TransactionId {
        let (home, epoch) = (ShardId(home), 0);
        TransactionId { nonce, home, epoch }
    }

    fn enters(keyspace: &mut ShardState, id: TransactionId) -> bool {
        let vote = call(keyspace, &LOCK, &lock_argument(id, 100, &Claim::default()));
        matches!(Outcome::of(&LOCK, vote), Outcome::Yes(..))
    }

    #[test]
    fn a_limit_waits_for_old_transactions_and_refuses_new_ones() {
        let keyspace = &mut ShardState::new(1);
        keyspace.set_format(Format::V2);
        keyspace.slots.set_initial(ShardId(0), 3);
        assert!(enters(keyspace, id(1, 2)));
        assert_eq!(call(keyspace, &LIMIT, &[5, 2]), Reply::Integer(0));
        assert!(!enters(keyspace, id(2, 2)) && enters(keyspace, id(3, 1)));
        call(keyspace, &RELEASE, &ids_argument([id(1, 2)]));
        assert_eq!(call(keyspace, &LIMIT, &[5, 2]), Reply::Integer(1));
        call(keyspace, &LIMIT, &[4, 3]);
        assert!(!enters(keyspace, id(4, 2)), "an older limit is ignored");
        call(keyspace, &LIMIT, &[6, 3]);
        assert!(enters(keyspace, id(5, 2)));
    }

    #[test]
    fn a_shard_with_slots_does_not_consent_to_its_removal() {
        let keyspace = &mut ShardState::new(1);
        keyspace.set_format(Format::V2);
        keyspace.slots.set_initial(ShardId(2), 3);
        assert_eq!(call(keyspace, &LIMIT, &[1, 2]), Reply::Integer(0));
        keyspace.slots.set_empty(ShardId(2));
        assert_eq!(call(keyspace, &LIMIT, &[1, 2]), Reply::Integer(1));
        assert!(!enters(keyspace, id(1, 0)));
    }
}
