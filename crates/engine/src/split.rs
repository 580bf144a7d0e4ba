//! Routes calls whose data may be in several shards.
//!
//! A command's record ([`Split`]) states how it may be split. A call that must act on all its keys atomically is never split, and is
//! refused here if its keys are in several shards. A cluster with a single shard does not use this module.
//!
//! A SCAN visits the shards one after another. Its cursor is a slot and a part of a hash. All shards hash with the same seed and own ranges
//! of slots, so the cursor alone determines the shard, on any node and under any leader. A full scan returns every key that exists
//! throughout it.

use base::{ShardId, SlotMap, SlotRange};
use command_spec::routing::{by_key, has_fixed_tag};
use command_spec::{Reply, Spec};
use handlers::keys::scan::parse_cursor;
use handlers::sort;
use keyspace::Keyspace;

pub use command_spec::routing::{Part, only_owner};
pub use command_spec::split::{Gather, Split};

/// The shards that a call is sent to.
#[derive(Debug, PartialEq)]
pub enum Route<'a> {
    /// The call goes to this shard unchanged.
    One(ShardId),
    /// A SCAN continues in this shard.
    Walk(ShardId),
    /// The parts go to their shards, and their replies are merged.
    Several(Vec<Part<'a>>, Gather),
    /// The call is refused with this error.
    Refused(Reply<'static>),
}

/// The refusal of a call that cannot be split.
const CROSSSLOT: Reply<'static> = Reply::refusal(
    "CROSSSLOT Keys in request don't hash to the same slot, and their slots are in different shards: nothing was \
     done; give related keys the same {tag}, or bootstrap the cluster with cluster.shards = 1",
);

/// The error for a SORT whose patterns may expand to keys of other shards.
const PATTERNS: Reply<'static> = Reply::refusal(
    "CROSSSLOT BY and GET patterns may refer to keys in other shards: nothing was done; put the same {tag} in the \
     sorted key and before the * of each pattern, or bootstrap the cluster with cluster.shards = 1",
);

/// Routes a call that [`Spec::check`] has accepted, by the map `slots`.
pub fn route<'a>(spec: &'static Spec, args: &'a [&'a [u8]], slots: &SlotMap) -> Route<'a> {
    match spec.split {
        Split::Everywhere(gather) => {
            let part = |shard| Part {
                shard: ShardId(shard),
                args: args.to_vec(),
                places: Vec::new(),
            };
            Route::Several((0..slots.shards()).map(part).collect(), gather)
        }
        Split::ByCommand => Route::Several(
            crate::internal::import::parts(args, slots, base::Format::LATEST),
            Gather::Append,
        ),
        Split::ByCursor => Route::Walk(match parse_cursor(args[1]) {
            // A cursor beyond the last slot goes to the last shard, which ends the scan.
            Some(cursor) => {
                slots.owner(Keyspace::slot_of_cursor(cursor).unwrap_or(SlotRange::ALL.last))
            }
            None => ShardId(0),
        }),
        Split::Never | Split::ByPattern | Split::ByKey(_) => {
            if let Some(first) = only_owner(spec, args, slots) {
                let stays =
                    |(_, pattern)| has_fixed_tag(pattern) && slots.owner_of_key(pattern) == first;
                return if spec.split == Split::ByPattern && !sort::patterns(args).all(stays) {
                    Route::Refused(PATTERNS)
                } else {
                    Route::One(first)
                };
            }
            match spec.split {
                Split::ByKey(gather) => Route::Several(by_key(args, 1, slots), gather),
                _ => Route::Refused(CROSSSLOT),
            }
        }
    }
}

#[cfg(test)]
mod tests;
