//! Handles calls of EVALSHA whose script no shard has, as after `SCRIPT FLUSH`. Consecutive scripts of a pipeline commit together, as a
//! *stretch*. Each such call would make its stretch fail, and then take several round trips by itself.

use std::collections::BTreeSet;

use base::ShardId;
use engine::cross::{SOURCE, has_digest, script_of};
use engine::{Reply, Role};

use crate::cross::split::{Failure, NOSCRIPT};
use crate::cross::{Call, Context, TransactionHost, request, send_all, transaction};
use crate::futures::join_all;

/// The most scripts that are looked up for one stretch.
const DIGESTS_MAX: usize = 16;

/// The script text or digest that a call names, if its command has this `role`.
fn named<'c>(call: &'c Call<'_>, role: Role) -> Option<&'c [u8]> {
    let (called, name) = script_of(call.command, &call.args)?;
    (called.spec.role == role).then_some(name)
}

/// After a stretch has failed, tries it once more without the EVALSHA calls of unknown scripts, and answers those with `NOSCRIPT`. Returns
/// `None` if the stretch has no such call.
pub(super) async fn run_without<H: TransactionHost>(
    context: &mut Context<'_, H>,
    calls: &[Call<'_>],
    queue_waits: u32,
) -> Option<Result<Vec<Reply<'static>>, Failure>> {
    let all = |role| BTreeSet::from_iter(calls.iter().filter_map(|it| named(it, role)));
    let (host, shards, sent) = (context.host, context.slots.shards(), all(Role::Eval));
    let digests = all(Role::EvalSha).into_iter().take(DIGESTS_MAX);
    let digests = digests.filter(|digest| !sent.iter().any(|it| has_digest(it, digest)));
    let lookups = digests.map(|digest| async move {
        let requests = (0..shards).map(|shard| (ShardId(shard), request(&SOURCE, digest)));
        let outcomes = send_all(host, requests.collect()).await;
        outcomes
            .iter()
            .all(|it| it.1 == Ok(Reply::Null))
            .then_some(digest)
    });
    let unknown = Vec::from_iter(join_all(lookups).await.into_iter().flatten());
    if unknown.is_empty() {
        return None;
    }
    let is_unknown =
        |call: &Call<'_>| named(call, Role::EvalSha).is_some_and(|it| unknown.contains(&it));
    let others = calls.iter().filter(|it| !is_unknown(it));
    let others = Vec::from_iter(others.flat_map(|it| Call::all(it.bytes)));
    let outcome = match others.is_empty() {
        true => Ok(Vec::new()),
        false => transaction::run_stretch(context, &others, queue_waits).await,
    };
    let merged = |replies: Vec<Option<Reply<'static>>>| {
        let mut replies = replies.into_iter();
        Vec::from_iter(calls.iter().map(|call| match is_unknown(call) {
            true => Some(NOSCRIPT),
            false => replies.next().flatten(),
        }))
    };
    Some(match outcome {
        Ok(replies) => {
            let all = merged(replies.into_iter().map(Some).collect());
            Ok(all.into_iter().map_while(|it| it).collect())
        }
        Err(Failure::RepliesLost(replies)) => Err(Failure::RepliesLost(merged(replies))),
        failure => failure,
    })
}
