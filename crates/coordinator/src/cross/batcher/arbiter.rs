//! Hot keys. The members of one batch never conflict, so under heavy contention all threads of all nodes send theirs to one
//! *arbiter*: the leader of shard 0. Nodes that disagree about it only meet more conflicts.
//!
//! A slow node sends all its writes there too. It would hold their locks for its own round trips.

use std::cell::Cell;
use std::time::Duration;

use base::{Feature, ShardId, varint};
use commands::cross::batch::Verdict;
use commands::cross::commit::not_kept;
use commands::wire;

use super::member::{self, Progress};
use super::receipt::{self, Stub, routing_digest};
use crate::Host;
use crate::cross::pipeline::Scope;
use crate::cross::{Call, Context};
use crate::host::META;
use crate::message::{Message, REFUSED};
use crate::read_index::take_shard;

/// How long a thread forwards its members before it tries a batch of its own again.
const FORWARDING: Duration = Duration::from_secs(1);

/// Further replies would not fit into a message, and count as lost.
const ANSWER_BYTES: usize = 768 << 20;

/// How a thread's batches have fared against those of others.
#[derive(Default)]
pub(crate) struct Contention {
    /// The moving average of the share of units that were skipped for it, in percent.
    skipped: Cell<usize>,
    forwards_until: Cell<Duration>,
}

impl Contention {
    pub(super) fn note(&self, skipped: usize, units: usize, now: Duration) {
        let average = (3 * self.skipped.get() + 100 * skipped / units.max(1)) / 4;
        self.skipped.set(average);
        if average > 50 && skipped > 0 {
            self.forwards_until.set(now + FORWARDING);
        }
    }

    pub(crate) fn is_heavy(&self, now: Duration) -> bool {
        now < self.forwards_until.get()
    }
}

/// Whether this node is slow, and the arbiter is not. A coordinator does not wait for its own disk.
pub(crate) fn is_faster(host: &impl Host) -> bool {
    let link = host.leader_link(META);
    link.is_some_and(|(calls, arbiter)| {
        calls
            .slowness(calls.node)
            .is_some_and(|it| it.resource != node::Resource::Disk)
            && calls.slowness(arbiter).is_none()
    })
}

/// As [`member::run`], in the arbiter's batch of writes. `None` if the commands are to join a batch of this thread instead.
pub(crate) async fn forward<H: Host>(
    context: &Context<'_, H>,
    commands: &[Call<'_>],
    writes: bool,
    (seed, client): (u64, Option<usize>),
) -> Option<Progress> {
    let (host, slots) = (context.host, &context.slots);
    let (calls, arbiter) = host.leader_link(META)?;
    let has_receipts = context
        .client()
        .format
        .is_some_and(|it| it.has(Feature::Receipts));
    let stub = match has_receipts && writes && arbiter != calls.node {
        true => Some(Stub::new(host, commands, slots, seed).await?),
        false => None,
    };
    let bytes = Vec::from_iter(commands.iter().map(|call| call.bytes)).concat();
    let client = client.map_or(0, |client| client as u64 + 1);
    let message = match &stub {
        Some(stub) => Message::BatchWithReceipt(
            seed,
            client,
            stub.id.epoch,
            routing_digest(commands, slots),
            &bytes,
        ),
        None => Message::Batch(seed, client, &bytes),
    };
    let answer = match calls.call_any(arbiter, &message.encode()) {
        Some(call) => call.await,
        None => Ok(REFUSED.to_vec()),
    };
    let epoch = stub.as_ref().map(|_| &host.batcher().epoch);
    let mut progress = answer.ok().and_then(|answer| decode(&answer, epoch));
    if let Some(stub) = stub {
        if progress
            .as_ref()
            .is_none_or(|it| it.replies.contains(&None))
        {
            let redeemed = Box::pin(stub.redeem(host, commands, slots)).await;
            progress = match (progress, redeemed) {
                (Some(mut known), Some(redeemed))
                    if known.replies.len() == redeemed.replies.len() =>
                {
                    for (reply, other) in known.replies.iter_mut().zip(redeemed.replies) {
                        *reply = reply.take().or(other);
                    }
                    Some(known)
                }
                (known, redeemed) => redeemed.or(known),
            };
        }
        let shards = progress.iter().flat_map(|it| &it.shards);
        host.batcher()
            .note_done(stub.id, shards.copied(), host.monotonic());
    }
    let lost = || Progress {
        replies: vec![None; commands.len()],
        ..Progress::default()
    };
    Some(
        progress
            .filter(|it| it.replies.len() <= commands.len())
            .unwrap_or_else(lost),
    )
}

/// The answer to [`Message::Batch`]: 1, with a receipt the thread's epoch, the verdict as its number plus 1 or 0, the number of
/// commands, that of the shards and these, as varints; then the replies.
pub(super) async fn serve(
    host: &impl Host,
    (seed, client): (u64, u64),
    receipt: Option<(u64, u64)>,
    commands: &[u8],
) -> Vec<u8> {
    let (slots, calls) = (host.routing(), Vec::from_iter(Call::all(commands)));
    // With another slot map, the sender would ask the wrong shards for its receipt.
    if host.batcher().is_closed.get()
        || receipt.is_some_and(|(_, digest)| digest != routing_digest(&calls, &slots))
    {
        return REFUSED.to_vec();
    }
    let receipt = receipt.map(|(epoch, _)| receipt::id(seed, epoch));
    let admitted = calls.iter().map_while(|call| {
        let scope = Scope::of(call.command, &call.args, &slots);
        member::admit(call, scope, &slots).map(|_| (call, scope.shard()))
    });
    let client = client.checked_sub(1).and_then(|it| it.try_into().ok());
    let admitted = Vec::from_iter(admitted).into_iter();
    let progress = member::run(host, &slots, admitted, true, (seed, client), receipt).await;
    let (verdict, mut out) = (progress.verdict.map_or(0, |it| it as u64 + 1), vec![1]);
    let head = [
        verdict,
        progress.commands as u64,
        progress.shards.len() as u64,
    ];
    let epoch = receipt.map(|_| host.batcher().epoch.get());
    for number in epoch
        .into_iter()
        .chain(head)
        .chain(progress.shards.iter().map(|it| it.0.into()))
    {
        varint::put(&mut out, number);
    }
    for reply in progress.replies {
        let reply = reply.filter(|reply| out.len() + reply.size_bytes() <= ANSWER_BYTES);
        wire::encode(&reply.unwrap_or_else(not_kept), &mut out);
    }
    out
}

/// Raises `epoch`, which is present if the call had a receipt.
fn decode(answer: &[u8], epoch: Option<&Cell<u64>>) -> Option<Progress> {
    let Some(mut bytes) = answer.strip_prefix(&[1]) else {
        // It has refused the call.
        return Some(Progress {
            verdict: Some(Verdict::Alone),
            ..Progress::default()
        });
    };
    if let Some(epoch) = epoch {
        epoch.set(epoch.get().max(varint::take(&mut bytes).ok()?));
    }
    let mut number = || usize::try_from(varint::take(&mut bytes).ok()?).ok();
    let (verdict, commands, count) = (number()?, number()?, number()?);
    let shards: Option<Vec<ShardId>> = (0..count).map(|_| take_shard(&mut bytes)).collect();
    let mut replies = Vec::new();
    while !bytes.is_empty() {
        replies.push(member::unless_lost(wire::decode(&mut bytes).ok()?));
    }
    Some(Progress {
        replies,
        verdict: verdict
            .checked_sub(1)
            .and_then(|it| Verdict::ALL.get(it).copied()),
        commands,
        shards: shards?,
    })
}
