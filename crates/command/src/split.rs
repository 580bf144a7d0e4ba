//! How a call is split among shards, and how their replies are merged.

pub mod histograms;

use crate::reply::Reply;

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
    /// It goes to all shards, each with the commands in it that are its own; for imports.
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
    /// The histograms of `INFO keysizes` are added.
    KeySizes,
}

impl Gather {
    /// One reply of those of the parts, each with the places of [`Part`](crate::routing::Part).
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

/// The replies in an array.
pub fn elements(reply: Reply<'static>) -> Vec<Reply<'static>> {
    match reply {
        Reply::Array(replies) => replies,
        _ => Vec::new(),
    }
}
