//! A search inside a transaction. It runs at its position in the transaction, but only on a replica that [has queued
//! it](keyspace::indexes::QueuedSearches), and its answer is not among the transaction's replies. So the effect of the log does not depend
//! on any index.

use base::layout::{Layout, Plain};
use base::{ShardId, Timestamp};
use command_spec::argument::owned;
use command_spec::split::{Gather, Split};
use command_spec::{Command, Cost, Flags, Handler, Loads, Meter, Reply, Spec};
use keyspace::{ShardState, indexes, tier};

use super::{Answer, Request};

/// Stands for a search among a transaction's commands: runs the queued search, and stores its answer for `Question::Collect`. Takes the id
/// of the search as a little-endian u64. Returns an array of the shards whose answers make up the result.
pub static SEARCH_HERE: Command = Spec {
    name: "search-here",
    arity: 2,
    flags: Flags::WRITE,
    split: Split::Everywhere(Gather::Append),
    // A queued search always runs as a background job, which may also read the disk.
    cost: Cost::Of(|args, state, _| queued(state, args).map_or(0, |_| usize::MAX)),
    loads: Loads::Nothing,
    ..Spec::EMPTY
}
.command(
    889,
    Handler::Write(|state, args, context| run(state, args, context.meter)),
);

/// The reply to a search whose transaction has run without it.
pub const NOT_SEARCHED: Reply<'static> = Reply::refusal(
    "ERR the other commands of the transaction have run, but not this search: its index was flushed, changed or behind, a shard changed its leader, or the results exceed 256 MiB; repeat it by itself",
);

fn queued(state: &ShardState, args: &[&[u8]]) -> Option<(u64, Vec<Vec<u8>>)> {
    let id = u64::from_le_bytes(args[1].try_into().ok()?);
    Some((id, state.indexes.queued.args(id)?))
}

fn run(state: &mut ShardState, args: &[&[u8]], meter: &Meter) -> Reply<'static> {
    if let Some((id, args)) = queued(state, args)
        && let Ok(request) = Plain::decode(&args[0], "request")
    {
        indexes::follow_in_transaction(state);
        let call = Vec::from_iter(args[1..].iter().map(Vec::as_slice));
        let read = || super::answer(state, &request, &call, state.stamp(), meter.unlogged());
        let reply = match state.tier.may_block {
            true => tier::read_within(state, usize::MAX, read),
            false => tier::try_read(read),
        };
        let answer = match reply {
            Ok(Reply::Bulk(answer)) => Ok(answer.into_owned()),
            Ok(Reply::Error(text)) => Err(text.into_owned()),
            _ => Err("ERR a document of the result cannot be read from disk".to_owned()),
        };
        state.indexes.queued.set_answer(id, answer, state.stamp());
    }
    // A shard without slots leaves itself out of the reply, unless it is shard 0, because the coordinator has not queued the search there.
    let shard = state.slots.shard();
    let counts = shard == ShardId(0) || state.slots.map().owners().contains(&shard);
    Reply::Array(Vec::from_iter(
        counts.then_some(Reply::Integer(shard.0.into())),
    ))
}

/// Answers [`Question::Queue`](super::Question::Queue): keeps the request and the client's call under `id`, for `SEARCH_HERE` to run.
pub(super) fn add(
    state: &ShardState,
    (id, now): (u64, Timestamp),
    request: &Request,
    call: &[&[u8]],
) -> Reply<'static> {
    let mut args = vec![Plain::encode(request)];
    args.extend(call.iter().map(|it| it.to_vec()));
    match state.indexes.queued.add(id, args, now) {
        true => owned(Plain::encode(&Answer::Queued)),
        false => Reply::refusal(
            "ERR the searches of unfinished transactions take 256 MiB on a shard; try again later",
        ),
    }
}

/// Answers [`Question::Collect`](super::Question::Collect): returns the answer that `SEARCH_HERE` has stored under `id`.
pub(super) fn collect(state: &ShardState, id: u64, now: Timestamp) -> Reply<'static> {
    match state.indexes.queued.collect(id, now) {
        Some(answer) => answer.map_or_else(Reply::error, owned),
        None => NOT_SEARCHED,
    }
}
