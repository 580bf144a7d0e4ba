//! Blocking commands of local clients that are *parked*: queued at a leader on another node. When there is data for one, the leader sends a
//! *wake-up*, and pops nothing until this node accepts it.

use std::time::Duration;

use base::NodeId;
use shard::{Response, Ticket};

use super::{Outstanding, Routes, Waiting, answered, requeue, take};
use crate::wire::{Outbox, WaitUpdate};

/// The result of cancelling a blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::turn) enum CancelStatus {
    /// The command is answered.
    Done,
    /// The outcome depends on a response that has yet to arrive.
    Later,
    /// No request has that ticket.
    Unknown,
}

impl Routes {
    /// Takes back a command that was blocked at the local replica. It has found no data, so it waits for a leader without a deadline.
    pub(in crate::turn) fn wait_on(&mut self, request: shard::Request) {
        self.wait(request, Duration::MAX, Duration::MAX);
    }

    /// Handles [`WaitUpdate::Begun`]: the leader has queued the command and has no data for it.
    pub(in crate::turn) fn begun(&mut self, from: NodeId, id: u64, outbox: &mut Outbox) {
        self.park(from, id);
        match self.parked.get_mut(&id).filter(|parked| parked.to == from) {
            Some(parked) => {
                parked.waiting.until = Duration::MAX;
                self.undecided.remove(&id);
            }
            None => outbox.put_waiting(from, self.shard, id, WaitUpdate::Over),
        }
        self.leave_if_deposed(from, id, outbox);
    }

    /// Handles [`WaitUpdate::Queued`]: the leader has queued the command, and earlier waiters may leave data for it.
    pub(in crate::turn) fn queued(
        &mut self,
        from: NodeId,
        id: u64,
        now: Duration,
        outbox: &mut Outbox,
    ) {
        if self.park(from, id) {
            self.undecided.insert(id);
            if let Some(parked) = self.parked.get_mut(&id) {
                parked.waiting.until = now + self.request_timeout;
            }
        } else {
            outbox.put_waiting(from, self.shard, id, WaitUpdate::Over);
        }
        self.leave_if_deposed(from, id, outbox);
    }

    /// If the command was just parked at a node that no longer leads, moves it to the current leader. `set_leader` moves only the
    /// commands that are parked when the leader changes, and a former leader that hangs would never give this one back.
    fn leave_if_deposed(&mut self, from: NodeId, id: u64, outbox: &mut Outbox) {
        let leads = self.followed.is_some_and(|it| it.0 == Some(self.node));
        if (leads || self.leader.is_some_and(|leader| leader != from))
            && let Some(parked) = self.take_parked(id, from)
        {
            outbox.put_waiting(from, self.shard, id, WaitUpdate::Over);
            self.resend(parked.waiting);
        }
    }

    /// Handles [`WaitUpdate::Dropped`]: the leader has removed the command from its queues.
    pub(in crate::turn) fn dropped(&mut self, from: NodeId, id: u64) {
        let dropped = take(&mut self.outstanding, id, from).or_else(|| self.take_parked(id, from));
        if let Some(Outstanding { waiting, .. }) = dropped {
            self.resend(waiting);
        }
    }

    pub(super) fn resend(&mut self, mut waiting: Waiting) {
        waiting.hops = 0;
        requeue(&mut self.waiting, waiting);
        self.is_due = true;
    }

    /// Parks a command. Returns whether it was outstanding at that node.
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

    /// Extends the deadlines of the parked commands for which there may be data. So if their leader is lost, they have a full request
    /// timeout to reach the next one.
    pub(super) fn extend_undecided(&mut self, now: Duration) {
        for id in &self.undecided {
            if let Some(parked) = self.parked.get_mut(id) {
                parked.waiting.until = now + self.request_timeout;
            }
        }
    }

    /// Handles [`WaitUpdate::Called`]: accepts the leader's wake-up if the client still waits.
    pub(in crate::turn) fn called(
        &mut self,
        from: NodeId,
        of: u64,
        now: Duration,
        (term, has_replica): (u64, bool),
        outbox: &mut Outbox,
    ) {
        let (Some(mut waiting), Some(id)) = (self.take_parked(of, from), self.next_id) else {
            outbox.put_waiting(from, self.shard, of, WaitUpdate::Over);
            return;
        };
        if !has_replica
            && !waiting.is_kept()
            && self.position().is_some()
            && waiting.waiting.request.commands.has_writes()
        {
            // After the command blocked, the local replica was removed, or the cluster upgraded to a format with inquiries. Send the
            // command afresh, this time asking the replicas to keep its reply for an inquiry.
            outbox.put_waiting(from, self.shard, of, WaitUpdate::Over);
            return self.resend(waiting.waiting);
        }
        self.next_id = Some(id + 1);
        waiting.sent = now;
        // If this attempt is lost, another leader must check the keys before the client gets a timeout reply.
        waiting.waiting.until = now + self.request_timeout;
        waiting.may_write = waiting.waiting.request.commands.has_writes();
        let term = (has_replica || waiting.is_kept()).then_some(term);
        (waiting.last_term, waiting.asking) = (term, self.asking(now));
        self.outstanding.insert(id, waiting);
        let last_term = term.unwrap_or(u64::MAX);
        outbox.put_waiting(from, self.shard, id, WaitUpdate::Accepted { of, last_term });
    }

    /// The ticket of the command that is parked at that node under that id.
    pub(in crate::turn) fn parked_as(&self, at: NodeId, id: u64) -> Option<Ticket> {
        let parked = self.parked.get(&id).filter(|parked| parked.to == at)?;
        Some(parked.waiting.request.ticket)
    }

    pub(super) fn take_parked(&mut self, id: u64, at: NodeId) -> Option<Outstanding> {
        let parked = take(&mut self.parked, id, at)?;
        self.parked_ids.remove(&parked.waiting.request.ticket.0);
        self.undecided.remove(&id);
        Some(parked)
    }

    /// Queues the commands again that are parked at the selected nodes, in arrival order.
    pub(super) fn unpark(&mut self, is_there: impl Fn(NodeId) -> bool) {
        let there = |_: &u64, parked: &mut Outstanding| is_there(parked.to);
        let unparked: Vec<_> = self.parked.extract_if(.., there).collect();
        for (id, Outstanding { waiting, .. }) in unparked {
            self.undecided.remove(&id);
            self.parked_ids.remove(&waiting.request.ticket.0);
            self.resend(waiting);
        }
    }

    /// Cancels a blocking command. If its client is still connected and there may be data for it, the cancellation waits until the
    /// leader reports whether there is. If no report arrives for a long time, it may have been lost, so the command is sent again.
    pub(in crate::turn) fn cancel(
        &mut self,
        ticket: Ticket,
        is_gone: bool,
        now: Duration,
        outbox: &mut Outbox,
        responses: &mut Vec<Response>,
    ) -> CancelStatus {
        if let Some(&id) = self.parked_ids.get(&ticket.0) {
            let parked = self.parked.get(&id).map(|parked| (parked.to, parked.sent));
            let Some((to, sent)) = parked else {
                return CancelStatus::Unknown;
            };
            let is_undecided = !is_gone && self.undecided.contains(&id);
            if is_undecided && now < sent + self.silence {
                return CancelStatus::Later;
            }
            if let Some(parked) = self.take_parked(id, to) {
                outbox.put_waiting(to, self.shard, id, WaitUpdate::Over);
                match is_undecided {
                    true => self.resend(parked.waiting),
                    false => self.end(parked.waiting.request, responses),
                }
            }
            return match is_undecided {
                true => CancelStatus::Later,
                false => CancelStatus::Done,
            };
        }
        let mut waiting = self.waiting.iter();
        if let Some(at) = waiting.position(|waiting| waiting.request.ticket == ticket) {
            // No leader has checked the keys yet, so a timeout reply could be wrong.
            if !is_gone && !self.waiting[at].has_waited() {
                return CancelStatus::Later;
            }
            if let Some(waiting) = self.waiting.remove(at) {
                self.end(waiting.request, responses);
            }
            return CancelStatus::Done;
        }
        let mut all = self.outstanding.iter_mut();
        let Some((id, sent)) = all.find(|(_, it)| it.waiting.request.ticket == ticket) else {
            return CancelStatus::Unknown;
        };
        if is_gone && !std::mem::replace(&mut sent.is_withdrawn, true) {
            outbox.put_waiting(sent.to, self.shard, *id, WaitUpdate::Withdrawn);
        }
        CancelStatus::Later
    }

    fn end(&mut self, request: shard::Request, responses: &mut Vec<Response>) {
        self.bytes -= request.commands.size_bytes();
        responses.push(answered(request, Ok(Vec::new())));
    }
}
