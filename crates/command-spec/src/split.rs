//! How a call is split among shards, and how their replies are merged.

pub mod histograms;

use crate::reply::Reply;

/// How a call is handled when its data is in several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// The call cannot be split, so it runs on copies of its keys, in a transaction. A call without keys may run on any shard.
    Never,
    /// Like `Never`, and also not split if a pattern may expand to keys of other shards.
    ByPattern,
    /// Each shard gets the keys that it owns. All arguments are keys.
    ByKey(Gather),
    /// The call goes to all shards unchanged.
    Everywhere(Gather),
    /// The call goes to the shard that its cursor, the first argument, points into.
    ByCursor,
    /// An import batch: each shard gets the contained commands for its own keys.
    ByCommand,
}

/// How the replies of several shards are merged. An error from any shard becomes the reply, except with `Found`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// Integers are summed.
    Sum,
    /// Arrays with one element per key are merged in the order of the original keys.
    InOrder,
    /// Arrays are concatenated.
    Append,
    /// The reply is `OK`.
    AllOk,
    /// Integer arrays are merged by their element-wise minimum. Other replies are the same on all shards.
    Common,
    /// Arrays of 0 and 1 are merged by their element-wise maximum. Otherwise a reply that is not an error is chosen, if there is one.
    Found,
    /// A random non-null reply. The choice is not weighted, so a small shard is chosen as often as a large one.
    AnyOne,
    /// The histograms of `INFO keysizes` are added.
    KeySizes,
}

impl Gather {
    /// Merges the replies to the parts of a call. Each comes with the key positions of its [`Part`](crate::routing::Part).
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
                    for (position, reply) in places.into_iter().zip(elements(reply)) {
                        all[position as usize] = reply;
                    }
                }
                Reply::Array(all)
            }
            Gather::Append => {
                let all = replies.into_iter().map(|(_, reply)| elements(reply));
                Reply::Array(all.flatten().collect())
            }
            Gather::AllOk => Reply::Ok,
            Gather::KeySizes => histograms::sum(replies.iter().map(|(_, reply)| reply)),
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

/// The elements of an array reply; empty for any other reply.
pub fn elements(reply: Reply<'static>) -> Vec<Reply<'static>> {
    match reply {
        Reply::Array(replies) => replies,
        _ => Vec::new(),
    }
}
