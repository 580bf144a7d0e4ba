//! What the log here tells of writes that were forwarded.
//!
//! A write is sent with the term in which its leader is thought to lead, and in a later one nobody takes it
//! ([`FromPeer::Forward`](crate::FromPeer::Forward)). So once an entry of a later term is applied here, it was in one
//! before, whose replies are then its answer, or never will be in any. Before that its answer is the leader's to give: the
//! leader may have the entry committed and not yet applied, and be reading.

use std::time::Duration;

use commands::blocking::found_nothing;
use shard::{Commands, Effects};

use super::{Outstanding, Routes, answered, give_back};

impl Routes {
    /// The commands of a write that is outstanding under that id, and of which the log here may tell.
    pub(in crate::turn) fn commands_of(&self, id: u64) -> Option<&Commands> {
        let outstanding = self.outstanding.get(&id);
        let told = outstanding.filter(|outstanding| outstanding.is_told_by_log());
        told.map(|outstanding| &outstanding.waiting.request.commands)
            .or_else(|| self.unapplied.get(&id))
    }

    /// The replica here is in a long apply. Writes whose outcome its log will show do not time out meanwhile.
    pub(in crate::turn) fn wait_for_apply(&mut self, now: Duration) {
        for outstanding in self.outstanding.values_mut() {
            if outstanding.is_told_by_log() {
                outstanding.sent = now;
            }
        }
    }

    /// The replica here has applied entries, the last one of that term.
    pub(in crate::turn) fn learn(&mut self, applied_term: u64, effects: &mut Effects) {
        for (id, replies) in effects.learnt.drain(..) {
            self.unapplied.remove(&id);
            if let Some(outstanding) = self.outstanding.get_mut(&id) {
                let waits = outstanding.waiting.request.commands.waits();
                // One that found nothing waits on, for the next leader if this one is lost.
                let has_effect = !(waits && replies.first().is_some_and(found_nothing));
                outstanding.learnt = has_effect.then_some(replies);
            }
        }
        if std::mem::take(&mut effects.passed_over) {
            let all = self.outstanding.values_mut();
            for outstanding in all.filter(|outstanding| outstanding.learnt.is_none()) {
                outstanding.last_term = None;
            }
        }
        if self.applied_term >= applied_term {
            return;
        }
        self.applied_term = applied_term;
        let is_decided = |_: &u64, outstanding: &mut Outstanding| {
            let last_term = outstanding.last_term;
            outstanding.may_write && last_term.is_some_and(|last| last < applied_term)
        };
        for (_, decided) in self.outstanding.extract_if(.., is_decided) {
            let mut waiting = decided.waiting;
            if let Some(replies) = decided.learnt {
                self.bytes -= waiting.request.commands.size_bytes();
                let response = answered(waiting.request, Ok(replies));
                effects.responses.push(response);
            } else {
                waiting.hops = 0;
                give_back(&mut self.waiting, waiting);
                self.is_due = true;
            }
        }
    }
}

impl Outstanding {
    /// Whether the log here tells, sooner or later, what became of what it writes.
    pub(super) fn is_told_by_log(&self) -> bool {
        self.may_write && self.last_term.is_some()
    }

    /// Whether it is certain that nobody has taken what it writes, nor ever will: the log here was in a later term when it was sent.
    pub(super) fn is_void(&self, applied_term: u64) -> bool {
        self.last_term.is_some_and(|last| last < applied_term)
    }
}
