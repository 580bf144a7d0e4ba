//! `FT` commands in `MULTI`.
//!
//! 1. Before `EXEC`, each search is [prepared](Searcher::prepare): it is left at the shards' leaders once their indexes are ready.
//!    The definitions that precede a search take effect then too.
//! 2. The transaction has a [`SEARCH_HERE`](commands::searching::SEARCH_HERE) in the place of each search. That locks whole shards, and
//!    runs it between the transaction's other commands.
//! 3. Afterwards the answers are [merged](Searcher::finish), and the remaining `FT` commands run.

use base::ShardId;
use commands::searching::{Call, NOT_SEARCHED};
use commands::{Reply, Role, Spec};

use super::{Defaults, Outcome, Searcher, Stop, Target, Verb};
use crate::refusals::text;
use crate::{Host, LocalCall, Session};

/// The most searches in one transaction.
const SEARCHES_MAX: usize = 4096;

/// What has become of a queued command before `EXEC`.
pub enum Prepared {
    /// It has run, or failed.
    Answered(Reply<'static>),
    /// It waits at the shards.
    Waiting(Box<Waiting>),
}

/// A search that waits at the shards.
pub struct Waiting {
    pub(crate) id: u64,
    target: Target,
    call: Call,
}

fn is_search(call: &LocalCall) -> bool {
    call.spec.role == Role::SearchIndex
}

fn is_definition(call: &LocalCall) -> bool {
    matches!(call.spec.role, Role::DefineIndex | Role::DropIndex)
}

/// Why the open transaction cannot take this command, if that concerns indexes.
pub fn refusal_to_queue(session: &Session, spec: &Spec, args: &[&[u8]]) -> Option<Reply<'static>> {
    let calls = session.queued_calls();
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
    (session.watched() > 0 || session.awaits_watch() || before.iter().any(depends)).then_some(text(
        "ERR a search cannot follow a change of indexes that follows WATCH, SELECT or another search; send that change before MULTI",
    ))
}

/// The positions among the queued calls of those that must be [prepared](Searcher::prepare) before `EXEC`, in that order.
pub fn unprepared(calls: &[LocalCall]) -> Vec<usize> {
    let Some(last) = calls.iter().rposition(is_search) else {
        return Vec::new();
    };
    let defined = calls[..last].iter().rposition(is_definition);
    let is_early = |at: usize| calls[at].spec.group == "search" && Some(at) <= defined;
    let early = (0..=last).filter(|&at| is_search(&calls[at]) || is_early(at));
    early.filter(|&at| calls[at].prepared.is_none()).collect()
}

impl<H: Host> Searcher<'_, H> {
    /// Runs a call that is [unprepared], or leaves it at the shards if it is a search.
    pub async fn prepare(mut self, verb: Verb, args: &[&[u8]]) -> Prepared {
        if !matches!(verb, Verb::Search | Verb::Aggregate | Verb::TagVals) {
            return Prepared::Answered(self.run(verb, args).await);
        }
        let queue = async |it: &mut Self| {
            let (target, id) = (it.target(args[1])?, it.rng.draw());
            let defaults = Defaults::of(&it.known);
            let (call, args) = defaults.parse(args, &target.schema)?;
            it.queue(&target, &call, &args, id).await?;
            Ok(Box::new(Waiting { id, target, call }))
        };
        let waiting = self.with_definitions(false, queue).await;
        waiting.map_or_else(Prepared::Answered, Prepared::Waiting)
    }

    /// The reply to a search whose transaction has run. `place` is the reply in its place there.
    pub async fn finish(
        mut self,
        waiting: &Waiting,
        place: Reply<'static>,
        args: &[&[u8]],
    ) -> Reply<'static> {
        let Reply::Array(shards) = place else {
            return place;
        };
        let shards = shards.iter().filter_map(|it| match it {
            Reply::Integer(shard) => u32::try_from(*shard).ok().map(ShardId),
            _ => None,
        });
        let finish = async {
            let Waiting { id, target, call } = waiting;
            let found = self
                .collect(target, call, args, (*id, shards.collect()))
                .await?;
            self.reply(target, call, found).await
        };
        let outcome: Outcome = finish.await;
        match outcome {
            Ok(reply) | Err(Stop::Reply(reply)) => reply,
            Err(Stop::Unless(_)) => NOT_SEARCHED,
        }
    }
}
