//! The byte layout of [`Resizing`] and [`ResizeChange`].

use base::layout::{List, Omitted, Optional, Pair, Record};
use base::{layout, tagged};

use super::{AddedShard, Resize, ResizeChange, Resizing, SlotMove, Task, Work};

layout!(Resizing { version, routed_at, floor: Pair, added: List, current: Record<Optional>, rules: Omitted });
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
tagged!(Work, "task of a resize", { 1 => Equip, 2 => Move(slots), 3 => Retire { keep } });

tagged!(ResizeChange, "step of a resize", {
    1 => Start { shards, moves: List, rules: Omitted },
    2 => AddShards(voters: List<List>),
    3 => Begin(work),
    4 => Fail(reason),
    5 => End,
    6 => RemoveShards { keep, reached: Pair },
    7 => Finish,
    8 => Prune(families: List),
});
