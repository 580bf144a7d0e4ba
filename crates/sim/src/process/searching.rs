//! The `FT` commands of a connection, and their rounds as they pass between the coordinator and its host.

use std::convert::identity;

use base::Rng;
use base::layout::{Layout, Plain};
use coordinator::searching::{HeadStart, LocalSearcher, Prepared, Searcher, Verb};
use coordinator::{LocalCall, Replicas, refusals};
use engine::searching::{Answer, Question, Request, SEARCH};
use engine::{Reply, Role, Spec};
use shard::{Commands, Refusal, Response};

use super::connection::Task;
use super::host::Port;
use super::reads::Local;
use crate::invariants::indexes::SearchCounts;
use crate::op::Words;

/// The record of a search in MULTI.
pub(super) static QUEUED: Spec = Spec {
    role: Role::SearchIndex,
    ..Spec::EMPTY
};

fn verb(words: &Words) -> Option<Verb> {
    Some(match &words[0][..] {
        b"ft.create" => Verb::Create,
        b"ft.alter" => Verb::Alter,
        b"ft.dropindex" => Verb::DropIndex,
        b"ft.search" => Verb::Search,
        b"ft.aggregate" => Verb::Aggregate,
        _ => return None,
    })
}

/// The task of a command, if it is one of these.
pub(super) fn begin(words: &Words, port: &Port, local: &Local<'_>) -> Option<Task<Reply<'static>>> {
    let verb = verb(words)?;
    let searcher = LocalSearcher {
        may_use: &|_, _| true,
        is_resp3: false,
        spent_steps: &mut 0,
    };
    let args = Vec::from_iter(words.iter().map(Vec::as_slice));
    let tried = searcher.run(local, verb, &args);
    let run = async move |mut it: Searcher<'_, Port>, args: &[&[u8]]| match tried {
        Ok(reply) => reply,
        Err(head_start) => {
            it.head_start = head_start;
            it.run(verb, args).await
        }
    };
    Some(task((words, port, local), identity, run))
}

/// The task that prepares a queued search.
pub(super) fn prepare(words: &Words, port: &Port, local: &Local<'_>) -> Task<Prepared> {
    let verb = verb(words).expect("it was queued as a search");
    let run = async move |it: Searcher<'_, Port>, args: &[&[u8]]| it.prepare(verb, args).await;
    task((words, port, local), Prepared::Answered, run)
}

/// The task that completes the replies of a transaction with that of its only search.
pub(super) fn finish(
    call: LocalCall,
    mut replies: Vec<Reply<'static>>,
    port: &Port,
    local: &Local<'_>,
) -> Task<Reply<'static>> {
    let (position, place) = (call.position, replies[call.position].clone());
    let run = async move |it: Searcher<'_, Port>, args: &[&[u8]]| match call
        .prepared
        .expect("EXEC has waited for that")
    {
        Prepared::Answered(reply) => reply,
        Prepared::Waiting(waiting) => it.finish(&waiting, place, args).await,
    };
    let search = task((&call.args, port, local), identity, run);
    Box::pin(async move {
        replies[position] = search.await;
        Reply::Array(replies)
    })
}

fn task<T: 'static>(
    (words, port, local): (&Words, &Port, &Local<'_>),
    refused: fn(Reply<'static>) -> T,
    run: impl AsyncFnOnce(Searcher<'_, Port>, &[&[u8]]) -> T + 'static,
) -> Task<T> {
    let is_formed = local.shards() > 0;
    let (words, port, rng) = (words.clone(), port.clone(), Rng::new(local.random()));
    Box::pin(async move {
        if !is_formed {
            return refused(refusals::reply(Refusal::Unreachable));
        }
        let searcher = Searcher {
            host: &port,
            known: port.known.get(),
            may_use: &|_, _| true,
            is_resp3: false,
            rng,
            memory: coordinator::searching::Memory::default(),
            head_start: HeadStart::default(),
        };
        let args = Vec::from_iter(words.iter().map(Vec::as_slice));
        run(searcher, &args).await
    })
}

/// The round that these commands belong to, if they are a search's.
pub(super) fn round_of(commands: &Commands) -> Option<Request> {
    let mut request = None;
    commands.for_each(|command, _, args| {
        if command.id == SEARCH.id {
            request = Plain::decode(args[1], "request").ok();
        }
    });
    request
}

/// Counts the answer to a validation.
pub(super) fn count(response: &Response, counts: &mut SearchCounts) {
    if let Some(Question::Check { is_locked, .. }) =
        round_of(&response.commands).map(|it| it.question)
        && let Ok([.., Reply::Bulk(answer)]) = response.outcome.as_deref()
    {
        match Plain::decode(answer, "answer") {
            Ok(Answer::Changed) => counts.conflicts += 1,
            Ok(Answer::Contents(_)) if is_locked => counts.locked += 1,
            Ok(Answer::Contents(_)) => counts.confirmed += 1,
            _ => {}
        }
    }
}

/// For a planted bug: a validation claims to hold locks, so its shard does not look for changes.
pub(super) fn skip_validation(commands: &mut Commands) {
    let Some(mut request) = round_of(commands) else {
        return;
    };
    if let Question::Check { is_locked, .. } = &mut request.question {
        *is_locked = true;
    }
    let encoded = Plain::encode(&request);
    std::mem::take(commands).for_each(|command, db, args| match command.id == SEARCH.id {
        true => commands.push(command, db, &[&[args[0], &encoded], &args[2..]].concat()),
        false => commands.push(command, db, args),
    });
}
