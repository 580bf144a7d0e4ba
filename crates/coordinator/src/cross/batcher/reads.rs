//! Serves a batch that only reads, with one request to each shard and no locks. Each shard refuses the commands whose keys have changed
//! since its answer to the previous batch, so the other replies show one moment. See `engine::cross::batch::READ`.

use base::ShardId;
use engine::cross::Halt;
use engine::cross::batch::{READ, Reading, Verdict};
use engine::{Reply, wire};
use shard::Refusal;

use super::draft::Draft;
use super::fail_fast;
use crate::cross::{TransactionHost, request};
use crate::futures::{InFlight, join, within};

pub(super) async fn run(host: &impl TransactionHost, mut draft: Draft) {
    let (tokens, lane) = (&host.batcher().tokens, &host.batcher().reads);
    let shards: Vec<ShardId> = draft.parts.keys().copied().collect();
    let mut awaited = shards.clone();
    let token = |shard: &ShardId| tokens.borrow().get(shard).copied().unwrap_or_default();
    let now = awaited.iter().map(|shard| token(shard).now).max();
    let (timeout, followers) = (lane.silence.timeout(&awaited), &host.batcher().followers);
    followers.turn.update(|it| it.wrapping_add(1));
    let read = |&shard: &ShardId| {
        let part = &draft.parts[&shard];
        let argument = (part.units).read_argument(token(&shard), now.unwrap_or_default());
        let count = part.len();
        async move {
            // A follower gets half of the timeout, which leaves the other half for asking the leader instead.
            if let Some(reply) = followers
                .read(host, shard, (&argument, count), timeout / 2)
                .await
            {
                lane.silence.set(shard, false);
                return (shard, Ok(reply));
            }
            let mut commands = request(&READ, &argument);
            fail_fast(&mut commands);
            lane.silence.ask(host, shard, commands).await
        }
    };
    let (start, members) = (host.monotonic(), draft.members.len());
    let mut requests: InFlight<_> = awaited.iter().map(read).collect();
    let mut take_all = async |awaited: &mut Vec<ShardId>| {
        while !requests.is_empty() {
            for (shard, answer) in requests.next().await {
                awaited.retain(|other| *other != shard);
                take(host, &mut draft, shard, answer);
            }
        }
    };
    within(host, timeout, take_all(&mut awaited)).await;
    let round = host.monotonic().saturating_sub(start);
    let next = lane.end_round(host, members, lane.wait_after(&shards, round, round / 2));
    (awaited.iter()).for_each(|shard| lane.silence.set(*shard, true));
    join(take_all(&mut awaited), next).await;
    draft.end(None);
}

fn take(
    host: &impl TransactionHost,
    draft: &mut Draft,
    shard: ShardId,
    answer: Result<Reply<'static>, Refusal>,
) {
    let halt = answer.as_ref().ok().and_then(Halt::of);
    let mut bytes = Vec::new();
    match (answer.ok().and_then(Reading::of), halt) {
        (Some(reading), _) => {
            host.batcher()
                .tokens
                .borrow_mut()
                .insert(shard, reading.token);
            (reading.refused.into_iter()).for_each(|(unit, why)| draft.refuse(unit, why));
            bytes = reading.replies;
        }
        (None, Some(Halt::Moved(slots))) => {
            host.adopt_slots(&slots);
            draft.refuse_part(shard, Verdict::Conflict);
        }
        (None, _) => draft.refuse_part(shard, Verdict::Alone),
    }
    let mut rest = &bytes[..];
    draft.deliver(
        shard,
        std::iter::from_fn(|| wire::decode(&mut rest).ok().map(Some)),
    );
}
