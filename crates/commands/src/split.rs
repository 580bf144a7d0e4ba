//! Calls whose data lies in several shards: which shards they go to, and how one reply is made of
//! those of the shards.
//!
//! Each command says in its record ([`Split`]) what may be done with it. What must happen to all its
//! keys at one moment is never split: such a call is refused where its keys lie in several shards.
//! With a single shard nothing here is asked.
//!
//! A SCAN goes through the shards one after another. Its cursor is a slot and a part of a hash, all
//! shards of a cluster hash with the same seed, and shards own ranges of slots: so the cursor alone
//! tells the shards, on any node and whoever leads, and a walk meets each key that is there throughout.

use base::{ShardId, SlotMap, SlotRange};
use command::routing::{by_key, has_fixed_tag};
use command::{Reply, Spec};
use datatypes::keys::scan::parse_cursor;
use datatypes::sort;
use keyspace::Keyspace;

pub use command::routing::{Part, only_owner};
pub use command::split::{Gather, Split};

/// Where a call goes.
#[derive(Debug, PartialEq)]
pub enum Route<'a> {
    /// To that shard, as it is.
    One(ShardId),
    /// To that shard, as it is; the cursor in the reply is then what [`crate::format1::next_cursor`] makes of it.
    Walk(ShardId),
    /// To several, and their replies are gathered.
    Several(Vec<Part<'a>>, Gather),
    /// Nowhere.
    Refused(Reply<'static>),
}

/// The refusal of a call that cannot be split.
const CROSSSLOT: Reply<'static> = Reply::refusal(
    "CROSSSLOT Keys in request don't hash to the same slot, and their slots are in different shards: nothing was \
     done; give related keys the same {tag}, or bootstrap the cluster with cluster.shards = 1",
);

/// The refusal of a call whose patterns may lead to other shards.
const PATTERNS: Reply<'static> = Reply::refusal(
    "CROSSSLOT BY and GET patterns may refer to keys in other shards: nothing was done; put the same {tag} in the \
     sorted key and before the * of each pattern, or bootstrap the cluster with cluster.shards = 1",
);

/// Where a call that [`Spec::check`] has accepted goes, by this map.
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
            // Where a walk ends, a cursor that none gives ends.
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
