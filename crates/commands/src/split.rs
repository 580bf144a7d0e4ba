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
use keyspace::Keyspace;

use crate::scan::parse_cursor;
use crate::{Reply, Spec, sort};

/// What becomes of a call whose data lies in several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// It is refused. Without keys, it may run at any shard.
    Never,
    /// It is refused as well where a pattern may lead to keys of other shards.
    ByPattern,
    /// Each shard gets the keys that are its own; all arguments are keys.
    ByKey(Gather),
    /// It goes to all shards as it is.
    Everywhere(Gather),
    /// It goes to the shard that the cursor, its first argument, tells.
    ByCursor,
    /// It goes to all shards, each with the commands in it that are its own; see [`crate::import`].
    ByCommand,
}

/// How one reply is made of those of several shards. A refusal of any of them is the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// Whole numbers are added.
    Sum,
    /// Arrays with a reply for each key: each goes to the place of its key.
    InOrder,
    /// Arrays, one after another.
    Append,
    /// All answered `OK`.
    AllOk,
    /// What holds in all of them: of arrays of whole numbers the least at each place; anything else is the same everywhere.
    Common,
    /// What any of them has: of arrays of 0 and 1 the greatest at each place; otherwise a reply that is no error, if there is one.
    Found,
    /// One that is not null, by chance. It is not weighted: where shards differ much in size, that
    /// of a small one is chosen as often.
    AnyOne,
    /// The histograms of [`crate::keysizes`] are added.
    KeySizes,
}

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

/// What one of several shards gets.
#[derive(Debug, PartialEq)]
pub struct Part<'a> {
    /// Which shard.
    pub shard: ShardId,
    /// The call.
    pub args: Vec<&'a [u8]>,
    /// The places of its keys among those of the whole call, for [`Gather::InOrder`].
    pub places: Vec<u32>,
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
        Split::ByCommand => Route::Several(crate::import::parts(args, slots), Gather::Append),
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

/// The shard of all keys that a call names; shard 0 if it names none.
#[inline]
pub fn only_owner(spec: &Spec, args: &[&[u8]], slots: &SlotMap) -> Option<ShardId> {
    let mut owners = spec
        .key_positions(args)
        .map(|at| slots.owner_of_key(args[at]));
    let first = owners.next().unwrap_or(ShardId(0));
    owners.all(|owner| owner == first).then_some(first)
}

/// Whether all keys that a pattern leads to have its hash tag, whatever takes the place of the `*`.
pub(crate) fn has_fixed_tag(pattern: &[u8]) -> bool {
    let before = pattern.iter().take_while(|byte| **byte != b'*');
    let mut tag = before.skip_while(|byte| **byte != b'{').skip(1);
    tag.position(|byte| *byte == b'}')
        .is_some_and(|len| len > 0)
}

/// Splits a call whose arguments come in groups of `step`, each starting with a key.
pub(crate) fn by_key<'a>(args: &[&'a [u8]], step: usize, slots: &SlotMap) -> Vec<Part<'a>> {
    // Sorted, so that no search for a shard's part is needed, however many there are.
    let mut keys: Vec<(ShardId, u32)> = args[1..]
        .iter()
        .step_by(step)
        .zip(0..)
        .map(|(key, place)| (slots.owner_of_key(key), place))
        .collect();
    keys.sort_unstable();
    keys.chunk_by(|(one, _), (other, _)| one == other)
        .map(|keys| {
            let key = |&(_, place): &(ShardId, u32)| &args[1 + place as usize * step..][..step];
            let mut own = Vec::with_capacity(1 + step * keys.len());
            own.push(args[0]);
            keys.iter().for_each(|it| own.extend_from_slice(key(it)));
            Part {
                shard: keys[0].0,
                args: own,
                places: keys.iter().map(|&(_, place)| place).collect(),
            }
        })
        .collect()
}

impl Gather {
    /// One reply of those of the parts, each with the places of [`Part`].
    pub fn gather(self, replies: Vec<(Vec<u32>, Reply<'static>)>, random: u64) -> Reply<'static> {
        if let Some((_, refusal)) = replies.iter().find(|(_, reply)| reply.is_error())
            && self != Gather::Found
        {
            return refusal.clone();
        }
        match self {
            Gather::Sum => Reply::Integer(
                replies
                    .iter()
                    .map(|(_, reply)| match reply {
                        Reply::Integer(number) => *number,
                        _ => 0,
                    })
                    .sum(),
            ),
            Gather::InOrder => {
                let count = replies.iter().map(|(places, _)| places.len()).sum();
                let mut all = vec![Reply::Null; count];
                for (places, reply) in replies {
                    for (place, reply) in places.into_iter().zip(elements(reply)) {
                        all[place as usize] = reply;
                    }
                }
                Reply::Array(all)
            }
            Gather::Append => {
                let all = replies.into_iter().map(|(_, reply)| elements(reply));
                Reply::Array(all.flatten().collect())
            }
            Gather::AllOk => Reply::Ok,
            Gather::KeySizes => crate::keysizes::sum(replies.iter().map(|(_, reply)| reply)),
            Gather::Common => {
                let replies = replies.into_iter().map(|(_, reply)| reply);
                let common = replies.reduce(|common, reply| match (common, reply) {
                    (Reply::Array(common), Reply::Array(here)) => {
                        let pairs = common.into_iter().zip(here);
                        Reply::Array(pairs.map(|(common, here)| least(common, here)).collect())
                    }
                    (common, _) => common,
                });
                common.unwrap_or(Reply::Null)
            }
            Gather::Found => {
                let replies = replies.into_iter().map(|(_, reply)| reply);
                let found = replies.reduce(|found, reply| match (found, reply) {
                    (Reply::Array(found), Reply::Array(here)) => {
                        let either =
                            |(found, here)| if found == Reply::ZERO { here } else { found };
                        Reply::Array(found.into_iter().zip(here).map(either).collect())
                    }
                    (Reply::Error(_), reply) | (reply, _) => reply,
                });
                found.unwrap_or(Reply::Null)
            }
            Gather::AnyOne => {
                let mut some: Vec<_> = replies
                    .into_iter()
                    .map(|(_, reply)| reply)
                    .filter(|reply| *reply != Reply::Null)
                    .collect();
                if some.is_empty() {
                    return Reply::Null;
                }
                let chosen = (u128::from(random) * some.len() as u128) >> 64;
                some.swap_remove(chosen as usize)
            }
        }
    }
}

fn least(one: Reply<'static>, other: Reply<'static>) -> Reply<'static> {
    match (one, other) {
        (Reply::Integer(one), Reply::Integer(other)) => Reply::Integer(one.min(other)),
        (one, _) => one,
    }
}

/// The replies in an array.
fn elements(reply: Reply<'static>) -> Vec<Reply<'static>> {
    match reply {
        Reply::Array(replies) => replies,
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
