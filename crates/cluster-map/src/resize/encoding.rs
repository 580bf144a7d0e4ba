//! The byte layout of [`Resizing`] and [`ResizeChange`].

use base::field::{DecodeError, Fields, put_record};
use base::layout::{Decoded, Layout, List, Omitted, Optional, Pair, Record};
use base::{Reconciled, SlotMap, layout, tagged};

use super::{AddedShard, Recoveries, Resize, ResizeChange, Resizing, SlotMove, Task, Work};

// The recoveries stand at the end of the map.
layout!(Resizing { version, routed_at, floor: Pair, added: List, current: Record<Optional>, rules: Omitted; recovery = Recoveries::default() });
layout!(Recoveries {
    count,
    missing: List,
    outdated: List
});
layout!(AddedShard {
    first_replica,
    term,
    index,
    is_unused,
    voters: List
});
layout!(Resize { shards, slots, bytes, is_equipped, is_retired, failure, remaining: List, task: Record<Optional>, moving_keys: Omitted<Record> });
layout!(SlotMove { first as "first slot", last as "last slot", from, to, bytes, family: Omitted }, where "range of slots": |it| it.first <= it.last);
layout!(Task {
    number,
    shards,
    work
});
tagged!(Work, "task of a resize", { 1 => Equip, 2 => Move(slots), 3 => Retire { keep }, 4 => Survey, 5 => Assign });

tagged!(ResizeChange, "step of a resize", {
    1 => Start { shards, moves: List, rules: Omitted },
    2 => AddShards(voters: List<List>),
    3 => Begin(work),
    4 => Fail(reason),
    5 => End,
    6 => RemoveShards { keep, reached: Pair },
    7 => Finish,
    8 => Prune(families: List),
    9 => Reconcile { found: Found, moves: List },
    10 => Recreate { shard, voters: List, reached: Pair },
});

struct Found;

layout!(Reconciled as Found { slots: Found, missing: List, outdated: List });

impl Layout<'_, SlotMap> for Found {
    fn put(slots: &SlotMap, out: &mut Vec<u8>) {
        put_record(out, |out| slots.encode(out));
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<SlotMap> {
        SlotMap::decode(&mut fields.read(name)?).ok_or(DecodeError::Value(name))
    }
}
