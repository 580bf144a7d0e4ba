//! Determines the outcome of forwarded writes from the local replica's log.
//!
//! A forwarded write carries `last_term`, the presumed term of its leader, and no leader accepts it in a later term
//! ([`FromPeer::Forward`](crate::FromPeer::Forward)). So once the local replica applies an entry of a later term, there are two cases.
//! If the write was in an earlier entry, the replies that the replica computed become its response. Otherwise it will never be
//! committed.
//!
//! Before that point, the locally computed replies must not be used. The leader may have committed the entry without applying it yet,
//! and so still serve reads that do not show the write.

use std::time::Duration;

use engine::blocking::found_nothing;
use engine::pops::stored_pops;
use engine::{Reply, ScriptEvent};
use shard::{Commands, Effects, Response, Shard};

use super::{Outstanding, Routes, answered};

impl Routes {
    /// [Marks the forwarded writes that may pop an element](Commands::find_pops). They wait longer for their outcome, so that the
    /// element is not lost.
    pub(in crate::turn) fn find_pops(&mut self, state: &keyspace::ShardState) {
        let stored = |name: &[u8]| stored_pops(state, name).or_else(|| self.scripts.pops(name));
        for write in self.outstanding.values_mut().filter(|it| it.may_write) {
            write.waiting.request.commands.find_pops(stored);
        }
    }

    /// Notes that the local replica begins to apply the write that this node forwarded as `id`. Returns its commands if this node needs
    /// something from that apply: the replies, or events that are marked with the client's id.
    pub(in crate::turn) fn commands_of(&self, id: u64) -> Option<&Commands> {
        let outstanding = self.outstanding.get(&id);
        let decided_here = outstanding.filter(|outstanding| outstanding.is_decided_by_log());
        decided_here
            .inspect(|outstanding| outstanding.is_begun_here.set(true))
            .map(|outstanding| &outstanding.waiting.request.commands)
            .or_else(|| self.unapplied.get(&id))
    }

    /// Called while the local replica is slow to apply entries. Restarts the timeouts of the writes whose outcome its log will show.
    pub(in crate::turn) fn wait_for_apply(&mut self, now: Duration) {
        for outstanding in self.outstanding.values_mut() {
            if outstanding.is_decided_by_log() {
                outstanding.sent = now;
            }
        }
    }

    /// Resets the applied term and index for a new local replica. Its terms can be lower than the old one's, if a resize has removed the
    /// shard and added it again.
    pub(in crate::turn) fn begin_log(&mut self) {
        (self.applied_term, self.applied, self.followed) = (0, 0, None);
    }

    /// Records the replies of forwarded writes that the local replica has just applied.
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

    /// Answers or resends the forwarded writes whose outcome is now certain, because no entry after the applied ones can contain them.
    pub(super) fn conclude_from_log(&mut self, responses: &mut Vec<Response>) {
        let (term, index) = (self.applied_term, self.applied);
        let is_decided = |_: &u64, it: &mut Outstanding| {
            it.is_void(term)
                || it.is_decided_by_log()
                    && (it.asking.final_at <= index
                        || it.asking.final_at < u64::MAX && it.learnt.is_some())
        };
        for (_, mut decided) in Vec::from_iter(self.outstanding.extract_if(.., is_decided)) {
            let replies = decided.learnt.take();
            self.conclude(decided, replies, responses);
        }
    }

    /// Handles the leader's report of the commands that a request's scripts called.
    pub(in crate::turn) fn take_trace(&mut self, id: u64, trace: &[u8]) {
        if let Some(outstanding) = self.outstanding.get_mut(&id) {
            outstanding.trace = None;
            outstanding.report(trace);
        }
    }

    /// Answers a write with `replies`. `None` means that the write had no effect, and it is sent again.
    pub(super) fn conclude(
        &mut self,
        write: Outstanding,
        replies: Option<Vec<Reply<'static>>>,
        responses: &mut Vec<Response>,
    ) {
        let Some(replies) = replies else {
            return self.resend(write.waiting);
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

    /// Tells the client's connection which commands the request's scripts called, as learnt from the local log or an inquiry, because the
    /// leader's report will not arrive.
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

    /// Whether the local log or an inquiry can show the outcome of the write.
    pub(super) fn can_be_learnt(&self) -> bool {
        self.may_write && self.last_term.is_some()
    }

    /// Whether the write keeps waiting through an outage of the majority.
    pub(super) fn outlasts_outage(&self) -> bool {
        self.can_be_learnt()
            && self.asking.is_open()
            && self.waiting.request.commands.outlast_outage()
    }

    /// Whether the replicas keep the write's replies for inquiries.
    pub(super) fn is_kept(&self) -> bool {
        self.waiting.request.commands.confirmed().is_some()
    }

    /// Whether the local log will eventually show the outcome of the write.
    pub(super) fn is_decided_by_log(&self) -> bool {
        self.can_be_learnt() && !self.is_kept()
    }

    /// Whether no leader can accept the write any more, because the local log has reached a later term.
    pub(super) fn is_void(&self, applied_term: u64) -> bool {
        self.is_decided_by_log() && self.last_term.is_some_and(|last| last < applied_term)
    }

    /// Whether these replies end the request. A blocking command that has found no data keeps waiting, at the next leader if necessary.
    pub(super) fn is_ended_by(&self, replies: &[Reply<'_>]) -> bool {
        !(self.waiting.request.commands.waits() && replies.first().is_some_and(found_nothing))
    }
}
