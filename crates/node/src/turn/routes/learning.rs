//! What the log here tells of writes that were forwarded.
//!
//! A write is sent with the term in which its leader is thought to lead, and in a later one nobody takes it
//! ([`FromPeer::Forward`](crate::FromPeer::Forward)). So once an entry of a later term is applied here, it was in one
//! before, whose replies are then its answer, or never will be in any. Before that its answer is the leader's to give: the
//! leader may have the entry committed and not yet applied, and be reading.

use std::time::Duration;

use commands::blocking::found_nothing;
use commands::pops::stored_pops;
use commands::{Reply, ScriptEvent};
use shard::{Commands, Effects, Response, Shard};

use super::{Outstanding, Routes, answered};

impl Routes {
    /// [Finds the pops](Commands::find_pops) among the forwarded writes.
    pub(in crate::turn) fn find_pops(&mut self, state: &keyspace::ShardState) {
        let stored = |name: &[u8]| stored_pops(state, name).or_else(|| self.scripts.pops(name));
        for write in self.outstanding.values_mut().filter(|it| it.may_write) {
            write.waiting.request.commands.find_pops(stored);
        }
    }

    /// The replica here begins to apply a write. Returns its commands if it is outstanding, and the log here may tell of it.
    pub(in crate::turn) fn commands_of(&self, id: u64) -> Option<&Commands> {
        let outstanding = self.outstanding.get(&id);
        let told = outstanding.filter(|outstanding| outstanding.is_told_by_log());
        told.inspect(|outstanding| outstanding.is_begun_here.set(true))
            .map(|outstanding| &outstanding.waiting.request.commands)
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

    /// Another replica is here. Its terms are lower if a resize has removed the shard and added it again.
    pub(in crate::turn) fn begin_log(&mut self) {
        (self.applied_term, self.applied) = (0, 0);
    }

    /// The replica here has applied entries.
    pub(in crate::turn) fn learn(&mut self, shard: &Shard, effects: &mut Effects) {
        for (id, replies, trace) in effects.learnt.drain(..) {
            self.unapplied.remove(&id);
            if let Some(outstanding) = self.outstanding.get_mut(&id) {
                outstanding.learnt = outstanding.is_ended_by(&replies).then_some(replies);
                outstanding.note_trace(trace);
            }
        }
        if std::mem::take(&mut effects.passed_over) {
            let all = self.outstanding.values_mut();
            for outstanding in all.filter(|it| it.learnt.is_none() && !it.is_kept()) {
                outstanding.last_term = None;
            }
        }
        self.applied = shard.applied();
        if self.applied_term != shard.applied_term() {
            self.applied_term = shard.applied_term();
            self.conclude_from_log(&mut effects.responses);
        }
    }

    /// Ends the writes that cannot be in any later entry than those that are applied here.
    pub(super) fn conclude_from_log(&mut self, responses: &mut Vec<Response>) {
        let (term, index) = (self.applied_term, self.applied);
        let is_decided = |_: &u64, it: &mut Outstanding| {
            it.is_void(term)
                || it.is_told_by_log()
                    && (it.asking.final_at <= index
                        || it.asking.final_at < u64::MAX && it.learnt.is_some())
        };
        for (_, mut decided) in Vec::from_iter(self.outstanding.extract_if(.., is_decided)) {
            let replies = decided.learnt.take();
            self.conclude(decided, replies, responses);
        }
    }

    /// The leader has sent the trace of a request's scripts.
    pub(in crate::turn) fn take_trace(&mut self, id: u64, trace: &[u8]) {
        if let Some(outstanding) = self.outstanding.get_mut(&id) {
            outstanding.trace = None;
            outstanding.report(trace);
        }
    }

    /// Answers a write. Without replies it has had no effect, and is sent again.
    pub(super) fn conclude(
        &mut self,
        write: Outstanding,
        replies: Option<Vec<Reply<'static>>>,
        responses: &mut Vec<Response>,
    ) {
        let Some(replies) = replies else {
            return self.ask_anew(write.waiting);
        };
        write.report_own_trace();
        self.bytes -= write.waiting.request.commands.size_bytes();
        responses.push(answered(write.waiting.request, Ok(replies)));
    }
}

impl Outstanding {
    pub(super) fn note_trace(&mut self, trace: Vec<u8>) {
        self.trace = self.trace.take().and(Some(trace));
    }

    /// No report of the leader will come.
    pub(super) fn report_own_trace(&self) {
        if let Some(trace) = self.trace.as_ref().filter(|it| !it.is_empty()) {
            self.report(trace);
        }
    }

    fn report(&self, trace: &[u8]) {
        if let Some(observer) = &self.waiting.request.commands.caller().scripts {
            observer.report(ScriptEvent::Committed(trace));
        }
    }

    /// Whether the log here or a leader will show what became of its writes.
    pub(super) fn can_be_learnt(&self) -> bool {
        self.may_write && self.last_term.is_some()
    }

    /// Whether it is worth waiting for a majority that is slow to return.
    pub(super) fn outlasts_outage(&self) -> bool {
        self.can_be_learnt()
            && self.asking.is_open()
            && self.waiting.request.commands.outlast_outage()
    }

    /// Whether the replicas keep its replies.
    pub(super) fn is_kept(&self) -> bool {
        self.waiting.request.commands.confirmed().is_some()
    }

    /// Whether the log here tells, sooner or later, what became of what it writes.
    pub(super) fn is_told_by_log(&self) -> bool {
        self.can_be_learnt() && !self.is_kept()
    }

    /// Whether it is certain that nobody will take what it writes: the log here is in a later term.
    pub(super) fn is_void(&self, applied_term: u64) -> bool {
        self.is_told_by_log() && self.last_term.is_some_and(|last| last < applied_term)
    }

    /// A blocking command that has found nothing waits on, for the next leader if this one is lost.
    pub(super) fn is_ended_by(&self, replies: &[Reply<'_>]) -> bool {
        !(self.waiting.request.commands.waits() && replies.first().is_some_and(found_nothing))
    }
}
