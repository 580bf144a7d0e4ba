//! Commands that wait for a key, at a leader on another node.

use std::time::Duration;

use base::{Feature, NodeId};
use shard::{Response, Ticket};

use super::{Outstanding, Routes, Waiting, answered, give_back, take};
use crate::wire::{Outbox, WaitNews};

/// What becomes of a session's wish to wait no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::turn) enum Leaving {
    /// It has its answer.
    Done,
    /// That hangs on an answer that is still to come.
    Later,
    /// Nobody waits here under that ticket.
    Unknown,
}

impl Routes {
    /// Takes a command back that has waited at the replica here. It was seen to have nothing, so it waits on however
    /// long there is no leader.
    pub(in crate::turn) fn wait_on(&mut self, request: shard::Request) {
        self.wait(request, Duration::MAX, Duration::MAX);
    }

    /// The leader has put a command into its queues and there is nothing for it.
    pub(in crate::turn) fn begun(&mut self, from: NodeId, id: u64, outbox: &mut Outbox) {
        self.park(from, id);
        match self.parked.get_mut(&id).filter(|parked| parked.to == from) {
            Some(parked) => {
                parked.waiting.until = Duration::MAX;
                self.hopeful.remove(&id);
            }
            None => outbox.put_waiting(from, self.shard, id, WaitNews::Over),
        }
    }

    /// The leader has put a command into its queues, where others may leave something for it.
    pub(in crate::turn) fn queued(
        &mut self,
        from: NodeId,
        id: u64,
        now: Duration,
        outbox: &mut Outbox,
    ) {
        if self.park(from, id) {
            self.hopeful.insert(id);
            if let Some(parked) = self.parked.get_mut(&id) {
                parked.waiting.until = now + self.patience;
            }
        } else {
            outbox.put_waiting(from, self.shard, id, WaitNews::Over);
        }
    }

    /// The leader has taken a command out of its queues.
    pub(in crate::turn) fn dropped(&mut self, from: NodeId, id: u64) {
        let dropped = take(&mut self.outstanding, id, from).or_else(|| self.take_parked(id, from));
        if let Some(Outstanding { waiting, .. }) = dropped {
            self.ask_anew(waiting);
        }
    }

    pub(super) fn ask_anew(&mut self, mut waiting: Waiting) {
        waiting.hops = 0;
        give_back(&mut self.waiting, waiting);
        self.is_due = true;
    }

    /// Whether it was outstanding there.
    fn park(&mut self, from: NodeId, id: u64) -> bool {
        let Some(mut parked) = take(&mut self.outstanding, id, from) else {
            return false;
        };
        parked.may_write = false;
        parked.is_cut_off = false;
        let ticket = parked.waiting.request.ticket;
        self.parked_ids.insert(ticket.0, id);
        self.parked.insert(id, parked);
        true
    }

    /// The patience of those who may have something counts from when their leader is lost.
    pub(super) fn keep_patience(&mut self, now: Duration) {
        for id in &self.hopeful {
            if let Some(parked) = self.parked.get_mut(id) {
                parked.waiting.until = now + self.patience;
            }
        }
    }

    /// The leader has something for a command that waits there.
    pub(in crate::turn) fn called(
        &mut self,
        from: NodeId,
        of: u64,
        now: Duration,
        (term, has_replica): (u64, bool),
        outbox: &mut Outbox,
    ) {
        let (Some(mut waiting), Some(id)) = (self.take_parked(of, from), self.next_id) else {
            outbox.put_waiting(from, self.shard, of, WaitNews::Over);
            return;
        };
        if !has_replica
            && !waiting.is_kept()
            && self.position().is_some()
            && waiting.waiting.request.commands.has_writes()
        {
            // Since it began to wait, the replica here has left or the format has risen. Now its reply must be kept.
            outbox.put_waiting(from, self.shard, of, WaitNews::Over);
            return self.ask_anew(waiting.waiting);
        }
        self.next_id = Some(id + 1);
        waiting.sent = now;
        // If nobody takes it there now, another leader must look before its session is told that there is nothing.
        waiting.waiting.until = now + self.patience;
        waiting.may_write = waiting.waiting.request.commands.has_writes();
        let term = (has_replica || waiting.is_kept()).then_some(term);
        (waiting.last_term, waiting.asking) = (term, self.asking(now));
        self.outstanding.insert(id, waiting);
        let last_term = term.unwrap_or(u64::MAX);
        outbox.put_waiting(from, self.shard, id, WaitNews::Accepted { of, last_term });
    }

    /// Who waits at that node under that id.
    pub(in crate::turn) fn parked_as(&self, at: NodeId, id: u64) -> Option<Ticket> {
        let parked = self.parked.get(&id).filter(|parked| parked.to == at)?;
        Some(parked.waiting.request.ticket)
    }

    pub(super) fn take_parked(&mut self, id: u64, at: NodeId) -> Option<Outstanding> {
        let parked = take(&mut self.parked, id, at)?;
        self.parked_ids.remove(&parked.waiting.request.ticket.0);
        self.hopeful.remove(&id);
        Some(parked)
    }

    /// Those that are parked at such nodes have to ask anew, in the order in which they came.
    pub(super) fn unpark(&mut self, is_there: impl Fn(NodeId) -> bool) {
        let there = |_: &u64, parked: &mut Outstanding| is_there(parked.to);
        let unparked: Vec<_> = self.parked.extract_if(.., there).collect();
        for (id, Outstanding { waiting, .. }) in unparked {
            self.hopeful.remove(&id);
            self.parked_ids.remove(&waiting.request.ticket.0);
            self.ask_anew(waiting);
        }
    }

    /// A session wants to wait no longer for a key. One who may have something is told when that is decided; if nothing is
    /// heard of it for long, word of it may have got lost.
    pub(in crate::turn) fn leave(
        &mut self,
        ticket: Ticket,
        is_gone: bool,
        now: Duration,
        outbox: &mut Outbox,
        responses: &mut Vec<Response>,
    ) -> Leaving {
        if let Some(&id) = self.parked_ids.get(&ticket.0) {
            let parked = self.parked.get(&id).map(|parked| (parked.to, parked.sent));
            let Some((to, sent)) = parked else {
                return Leaving::Unknown;
            };
            let hopes = !is_gone && self.hopeful.contains(&id);
            if hopes && now < sent + self.silence {
                return Leaving::Later;
            }
            if let Some(parked) = self.take_parked(id, to) {
                outbox.put_waiting(to, self.shard, id, WaitNews::Over);
                match hopes {
                    true => self.ask_anew(parked.waiting),
                    false => self.end(parked.waiting.request, responses),
                }
            }
            return match hopes {
                true => Leaving::Later,
                false => Leaving::Done,
            };
        }
        let mut waiting = self.waiting.iter();
        if let Some(at) = waiting.position(|waiting| waiting.request.ticket == ticket) {
            // Whether there was something for one that no leader has seen, nobody can say yet.
            if !is_gone && !self.waiting[at].has_waited() {
                return Leaving::Later;
            }
            if let Some(waiting) = self.waiting.remove(at) {
                self.end(waiting.request, responses);
            }
            return Leaving::Done;
        }
        let mut all = self.outstanding.iter_mut();
        let Some((id, sent)) = all.find(|(_, it)| it.waiting.request.ticket == ticket) else {
            return Leaving::Unknown;
        };
        if is_gone
            && self.format.has(Feature::Inquiries)
            && !std::mem::replace(&mut sent.is_withdrawn, true)
        {
            outbox.put_waiting(sent.to, self.shard, *id, WaitNews::Withdrawn);
        }
        Leaving::Later
    }

    fn end(&mut self, request: shard::Request, responses: &mut Vec<Response>) {
        self.bytes -= request.commands.size_bytes();
        responses.push(answered(request, Ok(Vec::new())));
    }
}
