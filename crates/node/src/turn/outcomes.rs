//! A replica's answers to [inquiries](Inquiry) about forwarded writes. None of this is replicated state. See ADR 18.
//!
//! Invariant: a write is reported as having no effect only if it is in no committed entry, and never will be.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::spare::Spare;
use base::{NodeId, varint};
use commands::Reply;
use shard::{Origin, Refusal};

use super::{Outputs, Turn};
use crate::wire::{Inquiry, outcome};

/// The limit of the kept replies of a shard, on a node with ample memory.
const KEPT_BYTES: usize = 64 << 20;
/// The memory of a kept outcome without its replies.
const OVERHEAD_BYTES: usize = 96;

/// The node and the high bits of an id. The ids of a process count up from a random number.
type Process = (NodeId, u64);
const COUNT_BITS: u32 = 32;

fn process_of(origin: Origin) -> Process {
    (origin.node, origin.id >> COUNT_BITS)
}

/// For each process, all ids up to one.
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
    /// The time of the first tick that has seen them.
    since: Option<Duration>,
}

/// The replies that nodes without a replica have not confirmed yet.
#[derive(Default)]
pub(super) struct Outcomes {
    /// Ascending by id. They nearly always arrive in that order, and are confirmed in it.
    kept: BTreeMap<Process, VecDeque<Kept>>,
    bytes: usize,
    /// Their replies may have been dropped unconfirmed.
    dropped: Watermarks,
    /// Their outcome is final, so they are refused if they still arrive.
    fenced: Watermarks,
    /// Those of this turn.
    pub(super) questions: Vec<(Origin, Inquiry)>,
}

impl Outcomes {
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
        // A blocking command has an outcome for each attempt.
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

    /// Drops the replies that were kept for that long.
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

    /// Fences a request, and returns its encoded outcome. `has_seen_all`: this replica has applied each entry that can hold it.
    fn conclude(&mut self, origin: Origin, has_seen_all: bool) -> Vec<u8> {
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

impl Turn {
    pub(super) fn keep_replies(
        &mut self,
        origin: Origin,
        confirmed: u64,
        replies: &[Reply<'_>],
        trace: &[u8],
    ) {
        self.outcomes.keep(
            origin,
            confirmed,
            (replies, trace),
            (
                self.memory.buffer_bytes(KEPT_BYTES),
                &self.memory.node.spare,
            ),
        );
    }

    /// A leader answers once it has applied all that earlier leaders can have committed. Unanswered questions are repeated.
    pub(super) fn answer_inquiries(&mut self, now: Duration, out: &mut Outputs) {
        let questions = std::mem::take(&mut self.outcomes.questions);
        let Some(shard) = self.shard.as_ref().filter(|it| !it.is_quarantined()) else {
            return;
        };
        let (pending, term, index) = (self.guests.origins(), shard.term(), shard.applied());
        let leads = shard.is_leader();
        let (is_current, is_applying, skipped) = (
            shard.applied_term() == term,
            shard.is_applying(),
            shard.skipped(),
        );
        for (origin, question) in questions {
            let Inquiry::Question {
                last_term,
                after_term,
                after_index,
                final_at,
            } = question
            else {
                continue;
            };
            if !leads && index < final_at {
                continue;
            }
            // The message that it has begun to wait may be lost.
            if let Some(ticket) = self.waits.ticket_of(origin.node, origin.id) {
                self.lose_wait(ticket, out);
            }
            let answer = if pending.contains(&origin) || is_applying && !is_current {
                Inquiry::Pending
            } else if is_current && last_term <= term || final_at <= index {
                let outcome = self
                    .outcomes
                    .conclude(origin, skipped.0 <= after_term && skipped.1 <= after_index);
                Inquiry::Final { index, outcome }
            } else {
                continue;
            };
            match origin.node == self.config.node {
                true => self
                    .routes
                    .take_answer(origin.id, answer, now, &mut out.responses),
                false => out
                    .outbox
                    .put_inquiry(origin.node, self.config.shard, origin.id, &answer),
            }
        }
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
