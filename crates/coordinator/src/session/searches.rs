//! Decides which `FT` commands a transaction may queue, and which of them must be *prepared* before `EXEC`. Preparing a search registers it
//! at the shards, so that the transaction can run it. Preparing any other `FT` command runs it.

use engine::{Reply, Role, Spec};

use super::Session;
use super::transaction::LocalCall;
use crate::refusals::text;

/// The most searches in one transaction.
const SEARCHES_MAX: usize = 4096;

fn is_search(call: &LocalCall) -> bool {
    call.spec.role == Role::SearchIndex
}

fn is_definition(call: &LocalCall) -> bool {
    matches!(call.spec.role, Role::DefineIndex | Role::DropIndex)
}

impl Session {
    /// The error for an `FT` command that the open transaction cannot queue, if any.
    pub fn refusal_to_queue_search(&self, spec: &Spec, args: &[&[u8]]) -> Option<Reply<'static>> {
        let calls = self.queued_calls();
        if spec.role == Role::DropIndex && args.get(2).is_some_and(|it| !it.is_empty()) {
            return Some(text(
                "ERR FT.DROPINDEX with DD is not allowed inside a transaction",
            ));
        }
        if spec.role != Role::SearchIndex {
            return None;
        }
        if calls.iter().filter(|it| is_search(it)).count() >= SEARCHES_MAX {
            return Some(text(
                "ERR a transaction may have 4096 searches; split it up",
            ));
        }
        let before = &calls[..calls.iter().rposition(is_definition)?];
        let depends = |it: &LocalCall| is_search(it) || it.spec.role == Role::Select;
        (self.watched() > 0 || self.awaits_watch() || before.iter().any(depends)).then_some(text(
        "ERR a search cannot follow a change of indexes that follows WATCH, SELECT or another search; send that change before MULTI",
    ))
    }

    /// The positions of the queued calls that must be [prepared](crate::searching::Searcher::prepare) before `EXEC`, in order: all
    /// searches, and all `FT` commands up to the last change of an index that precedes a search.
    pub fn unprepared_searches(&self) -> Vec<usize> {
        let calls = self.queued_calls();
        let Some(last) = calls.iter().rposition(is_search) else {
            return Vec::new();
        };
        let defined = calls[..last].iter().rposition(is_definition);
        let is_early = |at: usize| calls[at].spec.group == "search" && Some(at) <= defined;
        let early = (0..=last).filter(|&at| is_search(&calls[at]) || is_early(at));
        early.filter(|&at| calls[at].prepared.is_none()).collect()
    }
}
