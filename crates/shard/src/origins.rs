//! The origins of the forwarded requests in an entry. They let a node learn the outcome of a write whose reply is lost (ADR 18).
//!
//! # Layout
//! Up to two lists precede the batch, in this order:
//!
//! | byte | requests | content |
//! | --- | --- | --- |
//! | 0xB2 | those whose replies all replicas [keep](Commands::keep_replies) for the forwarding node; format 4 | the list's length in bytes as a varint, and a [`Kept`] for each request |
//! | 0xB1 | the other forwarded requests | their count, u32; for each, the number of commands before it, u32, its node, u64, and its id, u64; all little-endian |

use base::layout::{Layout, Plain, Repeated};
use base::{NodeId, layout, varint};
use engine::log::decode;

use crate::request::{Access, Commands};

const FORWARDED: u8 = 0xB1;
const KEPT: u8 = 0xB2;
const ONE_BYTES: usize = 20;

/// Identifies a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The node that forwarded the request.
    pub node: NodeId,
    /// The request's id, which is unique within that node's process.
    pub id: u64,
}

/// A request of an entry, with the number of commands before it.
pub(crate) type Forwarded<C> = (u32, Origin, C);

/// The data, besides the writes, that a replica needs to compute the replies to a request up to its last write.
struct Kept<'e> {
    before: u32,
    node: NodeId,
    id: u64,
    confirmed: u64,
    no_touch: bool,
    /// 1 for each write, 0 for each read.
    order: &'e [u8],
    reads: &'e [u8],
}

layout!(Kept<'a> { before, node, id, confirmed, no_touch, order, reads });

/// The encoded origins of an entry. Both lists are empty if it has no forwarded requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origins<'e> {
    kept: &'e [u8],
    others: &'e [[u8; ONE_BYTES]],
}

impl<'e> Origins<'e> {
    /// Encodes the origins for an entry with these requests.
    pub(crate) fn encode<'c>(
        requests: impl Iterator<Item = (Option<Origin>, &'c Commands)>,
    ) -> Vec<u8> {
        let (mut kept, mut others, mut before) = (Vec::new(), Vec::new(), 0);
        let mut order = Vec::new();
        for (origin, commands) in requests {
            match (origin, commands.confirmed) {
                (Some(Origin { node, id }), Some(confirmed)) => {
                    let reads = up_to_last_write(commands, &mut order);
                    Plain::put(
                        &Kept {
                            before,
                            node,
                            id,
                            confirmed,
                            no_touch: commands.no_touch,
                            order: &order,
                            reads,
                        },
                        &mut kept,
                    );
                }
                (Some(Origin { node, id }), None) => {
                    others.extend(before.to_le_bytes());
                    others.extend(node.0.to_le_bytes());
                    others.extend(id.to_le_bytes());
                }
                (None, _) => {}
            }
            before += commands.count_writes();
        }
        let mut out = Vec::new();
        if !kept.is_empty() {
            out.push(KEPT);
            varint::put_bytes(&mut out, &kept);
        }
        if !others.is_empty() {
            out.push(FORWARDED);
            out.extend(((others.len() / ONE_BYTES) as u32).to_le_bytes());
            out.append(&mut others);
        }
        out
    }

    /// Splits a payload into its origins and its batch.
    pub(crate) fn split(mut bytes: &'e [u8]) -> Option<(Origins<'e>, &'e [u8])> {
        let mut origins = Origins::default();
        if let [KEPT, rest @ ..] = bytes {
            bytes = rest;
            origins.kept = varint::take_bytes(&mut bytes).ok()?;
        }
        if let [FORWARDED, rest @ ..] = bytes {
            let (count, rest) = rest.split_first_chunk()?;
            let size = (u32::from_le_bytes(*count) as usize).checked_mul(ONE_BYTES)?;
            let (all, rest) = rest.split_at_checked(size)?;
            (origins.others, bytes) = (all.as_chunks().0, rest);
        }
        Some((origins, bytes))
    }

    /// The requests whose replies all replicas keep, without their writes.
    ///
    /// # Panics
    /// If the list is malformed.
    pub(crate) fn kept(self) -> Vec<Forwarded<Commands>> {
        let all: Vec<Kept<'_>> =
            <Repeated>::decode(self.kept, "origin").expect("a log entry has a malformed origin");
        let request = |Kept {
                           before,
                           node,
                           id,
                           confirmed,
                           no_touch,
                           order,
                           reads,
                       }: Kept<'_>| {
            let mut commands = Commands::default();
            let access = |it: &u8| {
                if *it == 0 {
                    Access::Read
                } else {
                    Access::Write
                }
            };
            commands.no_touch = no_touch;
            commands.order = order.iter().map(access).collect();
            (commands.reads, commands.confirmed) = (reads.to_vec(), Some(confirmed));
            (before, Origin { node, id }, commands)
        };
        all.into_iter().map(request).collect()
    }

    /// The requests of this entry whose replies a follower on `node` must compute, in entry order. Those are all the `kept` requests (every
    /// replica keeps their replies), and the requests that `node` forwarded itself if `own` still returns their commands.
    pub(crate) fn awaited<'k, 'c: 'k>(
        self,
        kept: &'k [Forwarded<Commands>],
        node: NodeId,
        own: impl Fn(u64) -> Option<&'c Commands>,
    ) -> Vec<Forwarded<&'k Commands>> {
        let (mut all, mut kept) = (
            Vec::new(),
            kept.iter().map(|it| (it.0, it.1, &it.2)).peekable(),
        );
        for one in self.others {
            let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| one[at + byte]));
            let (before, id) = (number(0) as u32, number(12));
            if NodeId(number(4)) == node
                && let Some(commands) = own(id)
            {
                all.extend(std::iter::from_fn(|| kept.next_if(|it| it.0 < before)));
                all.push((before, Origin { node, id }, commands));
            }
        }
        all.extend(kept);
        all
    }
}

/// Returns the encoded reads that precede the last write, and stores the order bytes up to that write in `encoded`. Later reads are left
/// out, because they can be sent again.
fn up_to_last_write<'c>(commands: &'c Commands, encoded: &mut Vec<u8>) -> &'c [u8] {
    let last = commands.order.iter().rposition(|it| *it == Access::Write);
    let order = &commands.order[..last.map_or(0, |at| at + 1)];
    let (mut rest, mut args) = (&commands.reads[..], Vec::new());
    for _ in order.iter().filter(|it| **it == Access::Read) {
        decode(&mut rest, &mut args).expect("it was checked when it came");
    }
    encoded.clear();
    encoded.extend(order.iter().map(|it| u8::from(*it == Access::Write)));
    &commands.reads[..commands.reads.len() - rest.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(names: &[&str], confirmed: Option<u64>) -> Commands {
        let mut commands = Commands::default();
        for name in names.iter().map(|it| it.as_bytes()) {
            commands.push(
                engine::by_name(name).unwrap(),
                base::Db::default(),
                &[name, b"k"],
            );
        }
        commands.keep_replies(confirmed);
        commands
    }

    #[test]
    fn each_node_finds_its_own() {
        let of = |node, id| {
            Some(Origin {
                node: NodeId(node),
                id,
            })
        };
        let (plain, mixed) = (
            request(&["incr"], None),
            request(&["incr", "get", "del", "ttl"], Some(2)),
        );
        let requests = [
            (of(7, 1 << 40), &plain),
            (of(8, 5), &plain),
            (None, &plain),
            (of(6, 4), &mixed),
            (of(7, 3), &plain),
        ];
        let bytes = [&Origins::encode(requests.into_iter()), &b"batch"[..]].concat();
        let (origins, rest) = Origins::split(&bytes).unwrap();
        assert_eq!(rest, b"batch");
        let kept = origins.kept();
        let found = |node| {
            Vec::from_iter(
                origins
                    .awaited(&kept, NodeId(node), |_| Some(&plain))
                    .iter()
                    .map(|it| (it.0, it.1.id)),
            )
        };
        assert_eq!(found(7), [(0, 1 << 40), (3, 4), (5, 3)]);
        assert_eq!(found(8), [(1, 5), (3, 4)]);
        assert_eq!(found(9), [(3, 4)]);
        let (read, expected) = (&kept[0].2, request(&["incr", "get", "del"], None));
        assert_eq!(
            (&read.order, &read.reads, read.confirmed),
            (&expected.order, &expected.reads, Some(2))
        );
        for request in requests {
            let bytes = Origins::encode([request].into_iter());
            assert!((1..bytes.len()).all(|cut| Origins::split(&bytes[..cut]).is_none()));
        }
    }
}
