//! Asks the leader for the outcome of forwarded writes whose replies may be lost (format 4). See ADR 18.
//!
//! A node with a replica needs only the log index by which the outcome is final, and finds the outcome in its own log. A node without a
//! replica gets the replies in the answer.

use std::time::Duration;

use base::{NodeId, varint};
use engine::ScriptEvent;
use engine::cross::Halt;
use shard::{Origin, Refusal, Response};

use super::Routes;
use crate::turn::outcomes::Outcomes;
use crate::wire::{Inquiry, Outbox, outcome};

/// The state of the inquiries about one write.
#[derive(Debug)]
pub(super) struct Asking {
    /// The term and index that the log had reached when the write was sent.
    after: (u64, u64),
    /// The earliest time of the next question.
    next: Duration,
    /// The number of questions so far.
    count: u32,
    /// The write is in the log up to this index, or never will be. `u64::MAX` until a leader has answered with [`Inquiry::Final`].
    pub(super) final_at: u64,
}

impl Asking {
    /// Whether no leader has answered yet, and one still may.
    pub(super) fn is_open(&self) -> bool {
        self.final_at == u64::MAX && self.next < Duration::MAX
    }
}

impl Routes {
    /// The term and commit index that a replica has reported.
    pub(super) fn position(&self) -> Option<(u64, u64)> {
        self.reported
    }

    /// The initial inquiry state of a write that is sent now.
    pub(super) fn asking(&self, now: Duration) -> Asking {
        Asking {
            after: self.reported.unwrap_or_default(),
            next: now,
            count: 0,
            final_at: u64::MAX,
        }
    }

    /// Whether [`Routes::inquire`] is due.
    pub(in crate::turn) fn may_inquire(&mut self) -> bool {
        std::mem::take(&mut self.is_inquiry_due) && !self.outstanding.is_empty()
    }

    /// Ends all inquiries: a shard that a resize adds again knows nothing of the removed shard's writes.
    pub(super) fn stop_inquiries(&mut self) {
        for write in self.outstanding.values_mut() {
            write.asking.next = Duration::MAX;
        }
    }

    /// Asks about the writes whose connection is lost, whose leader has changed, or that take long. Questions to this node go to `own`.
    pub(in crate::turn) fn inquire(
        &mut self,
        now: Duration,
        leader: Option<NodeId>,
        own: &mut Outcomes,
        outbox: &mut Outbox,
    ) {
        let answering = self
            .last_answer
            .filter(|(_, at)| now < *at + self.heartbeat)
            .map(|(node, _)| node);
        for (&id, write) in &mut self.outstanding {
            let final_at = write.asking.final_at;
            let asks_all = final_at < u64::MAX;
            let is_doubtful = write.is_cut_off
                || asks_all
                || write.is_kept() && leader.is_some_and(|it| it != write.to)
                || now
                    >= write.sent
                        + self.read_silence * (1 + u32::from(answering == Some(write.to)));
            let Some(last_term) = write
                .last_term
                .filter(|_| write.may_write && is_doubtful && now >= write.asking.next)
            else {
                continue;
            };
            // Back off, because each answer can be another copy of large replies.
            write.asking.count += 1;
            write.asking.next = now + self.heartbeat * (write.asking.count / 4).clamp(1, 4);
            let (after_term, after_index) = write.asking.after;
            let question = Inquiry::Question {
                last_term,
                after_term,
                after_index,
                final_at,
            };
            for &node in if leader.is_some() && !asks_all {
                leader.as_slice()
            } else {
                &self.placed
            } {
                match node == self.node {
                    true => own.ask(Origin { node, id }, question.clone()),
                    false => outbox.put_inquiry(node, self.shard, id, &question),
                }
            }
        }
    }

    /// Handles the answer to an inquiry.
    pub(in crate::turn) fn take_answer(
        &mut self,
        id: u64,
        answer: Inquiry,
        now: Duration,
        responses: &mut Vec<Response>,
    ) {
        let Some(write) = self
            .outstanding
            .get_mut(&id)
            .filter(|it| it.can_be_learnt())
        else {
            return;
        };
        let Inquiry::Final { index, outcome } = answer else {
            (write.is_cut_off, write.sent) = (false, now);
            return;
        };
        if write.outlasts_outage() {
            // A leader has answered, so the outage is over. Restart the timeout, so that a replica that knows the outcome has time to
            // catch up.
            write.sent = now;
        }
        write.asking.final_at = write.asking.final_at.min(index);
        let commands = &write.waiting.request.commands;
        let mut outcome = &outcome[..];
        let trace = varint::take_bytes(&mut outcome).unwrap_or_default();
        let replies = match outcome::decode(outcome) {
            _ if !write.is_kept() => return write.asking.next = Duration::MAX,
            Ok(Ok(mut replies)) if write.is_ended_by(&replies) => {
                // The replies end at the request's last write. Mark the reads after it as not run, so that they are sent again.
                replies.resize(commands.len(), Halt::Again.reply());
                if let Some(observer) = &commands.caller().scripts
                    && commands.caller().tracks
                {
                    observer.report(ScriptEvent::Read(None));
                }
                write.note_trace(trace.to_vec());
                Some(replies)
            }
            Ok(Ok(_) | Err(Refusal::NotLeader { .. })) => None,
            // Another replica may know the outcome, and the former leader's reply may still arrive.
            _ => return,
        };
        if let Some(write) = self.outstanding.remove(&id) {
            self.conclude(write, replies, responses);
        }
    }
}
