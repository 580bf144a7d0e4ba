//! Lets a replica answer [inquiries](Inquiry): questions from a forwarding node about a write whose response may have been lost. For
//! that, the replica keeps the write's replies until the node *confirms* that it no longer needs them. None of this is replicated state.
//! See ADR 18.
//!
//! Invariant: a write is reported as having no effect only if it is in no committed entry, and never will be.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::spare::Spare;
use base::{NodeId, varint};
use engine::Reply;
use shard::{Origin, Refusal};

use super::memory::Memory;
use crate::wire::{Inquiry, outcome};

/// The limit of the kept replies of a shard, on a node with ample memory.
const KEPT_BYTES: usize = 64 << 20;
/// The memory of a kept outcome without its replies.
const OVERHEAD_BYTES: usize = 96;

/// Identifies one run of a forwarding node, by the node and the high bits of its request ids. Each run counts its ids up from a random
/// number, so the high bits differ after a restart.
type Process = (NodeId, u64);
const COUNT_BITS: u32 = 32;

fn process_of(origin: Origin) -> Process {
    (origin.node, origin.id >> COUNT_BITS)
}

/// A set of requests, stored as the highest id for each process. It also contains all lower ids of that process.
#[derive(Default)]
struct Watermarks(BTreeMap<Process, u64>);

impl Watermarks {
    fn raise(&mut self, origin: Origin) {
        let id = self.0.entry(process_of(origin)).or_default();
        *id = origin.id.max(*id);
    }

    fn covers(&self, origin: Origin) -> bool {
        self.0
            .get(&process_of(origin))
            .is_some_and(|id| origin.id <= *id)
    }
}

/// The encoded replies to one request.
struct Kept {
    id: u64,
    bytes: Vec<u8>,
    /// The time of the first tick after the replies were stored.
    since: Option<Duration>,
}

/// The replies that nodes without a replica have not confirmed yet.
#[derive(Default)]
pub(super) struct Outcomes {
    /// Ascending by id. Replies nearly always arrive and are confirmed in that order.
    kept: BTreeMap<Process, VecDeque<Kept>>,
    bytes: usize,
    /// The requests whose replies may have been dropped unconfirmed.
    dropped: Watermarks,
    /// The requests for which an inquiry got a final answer. If such a request arrives late, it is refused, so that the answer stays
    /// true.
    fenced: Watermarks,
    /// The inquiries that arrived in this turn.
    questions: Vec<(Origin, Inquiry)>,
}

impl Outcomes {
    /// Queues a question for the end of the turn.
    pub(super) fn ask(&mut self, origin: Origin, question: Inquiry) {
        self.questions.push((origin, question));
    }

    #[inline]
    pub(super) fn has_questions(&self) -> bool {
        !self.questions.is_empty()
    }

    pub(super) fn take_questions(&mut self) -> Vec<(Origin, Inquiry)> {
        std::mem::take(&mut self.questions)
    }

    /// Keeps the replies to the request `origin` if memory allows. Also drops the kept replies to its sender's requests with ids below
    /// `confirmed`.
    pub(super) fn keep_replies(
        &mut self,
        origin: Origin,
        confirmed: u64,
        replies: &[Reply<'_>],
        trace: &[u8],
        memory: &Memory,
    ) {
        let limits = (memory.buffer_bytes(KEPT_BYTES), memory.spare());
        self.keep(origin, confirmed, (replies, trace), limits);
    }

    fn keep(
        &mut self,
        origin: Origin,
        confirmed: u64,
        (replies, trace): (&[Reply<'_>], &[u8]),
        (limit_bytes, spare): (usize, &Spare),
    ) {
        let kept = self.kept.entry(process_of(origin)).or_default();
        while let Some(old) = kept.pop_front_if(|it| it.id < confirmed.min(origin.id)) {
            self.bytes -= OVERHEAD_BYTES + old.bytes.len();
        }
        let at = match kept.back() {
            Some(last) if last.id >= origin.id => kept.partition_point(|it| it.id < origin.id),
            _ => kept.len(),
        };
        // A blocking command may run several times under one id. Keep only the replies of its latest attempt.
        if let Some(earlier) = kept.get(at).filter(|it| it.id == origin.id) {
            self.bytes -= OVERHEAD_BYTES + earlier.bytes.len();
            kept.remove(at);
        }
        let size = trace.len() + replies.iter().map(Reply::size_bytes).sum::<usize>();
        if self.bytes + size > limit_bytes || !spare.covers(2 * size) {
            return self.dropped.raise(origin);
        }
        let mut bytes = Vec::new();
        varint::put_bytes(&mut bytes, trace);
        outcome::encode_replies(replies, &mut bytes);
        self.bytes += OVERHEAD_BYTES + bytes.len();
        kept.insert(
            at,
            Kept {
                id: origin.id,
                bytes,
                since: None,
            },
        );
    }

    /// Drops the replies that are older than `ttl`.
    pub(super) fn expire(&mut self, now: Duration, ttl: Duration) {
        self.kept.retain(|&(node, _), kept| {
            kept.retain_mut(|it| {
                let has_expired = now >= *it.since.get_or_insert(now) + ttl;
                if has_expired {
                    self.bytes -= OVERHEAD_BYTES + it.bytes.len();
                    self.dropped.raise(Origin { node, id: it.id });
                }
                !has_expired
            });
            kept.shrink_to(4 * kept.len());
            !kept.is_empty()
        });
    }

    fn get(&self, origin: Origin) -> Option<&Kept> {
        let kept = self.kept.get(&process_of(origin))?;
        kept.get(kept.binary_search_by_key(&origin.id, |it| it.id).ok()?)
    }

    pub(super) fn is_fenced(&self, origin: Origin) -> bool {
        self.fenced.covers(origin)
    }

    /// Returns the encoded final outcome of a request, and adds the request to `fenced`. `has_seen_all` means that this replica has
    /// itself applied every entry that could contain the request, and skipped none by loading a snapshot.
    pub(super) fn conclude(&mut self, origin: Origin, has_seen_all: bool) -> Vec<u8> {
        self.fenced.raise(origin);
        let refusal = match self.get(origin) {
            _ if !has_seen_all => Refusal::Uncertain,
            Some(kept) => return kept.bytes.clone(),
            None if self.dropped.covers(origin) => Refusal::Uncertain,
            None => Refusal::NotLeader { leader: None },
        };
        let mut bytes = Vec::new();
        varint::put_bytes(&mut bytes, &[]);
        outcome::encode(&Err(refusal), &mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_kept_until_they_are_confirmed_and_any_other_loss_is_remembered() {
        let of = |id| Origin {
            node: NodeId(1),
            id,
        };
        let ask = |outcomes: &mut Outcomes, id| {
            outcome::decode(&outcomes.conclude(of(id), true)[1..]).unwrap()
        };
        let (mut outcomes, spare) = (Outcomes::default(), Spare::default());
        let limits = (1000, &spare);
        for id in 10..1000 {
            outcomes.keep(of(id), id - 1, (&[Reply::ONE], &[]), limits);
        }
        assert_eq!(outcomes.kept.values().flatten().count(), 2);
        outcomes.keep(of(1001), 999, (&[Reply::bulk(&[0; 1000])], &[]), limits);
        outcomes.keep(of(1003), 999, (&[Reply::Ok], &[]), limits);
        assert_eq!(ask(&mut outcomes, 999), Ok(vec![Reply::ONE]));
        assert_eq!(ask(&mut outcomes, 1001), Err(Refusal::Uncertain));
        assert_eq!(
            ask(&mut outcomes, 1002),
            Err(Refusal::NotLeader { leader: None })
        );
        assert_eq!(
            outcome::decode(&outcomes.conclude(of(1002), false)[1..]),
            Ok(Err(Refusal::Uncertain))
        );
        outcomes.expire(Duration::ZERO, Duration::ZERO);
        assert_eq!(
            (ask(&mut outcomes, 1003), outcomes.bytes),
            (Err(Refusal::Uncertain), 0)
        );
    }
}
