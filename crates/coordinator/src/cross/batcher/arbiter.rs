//! Avoids conflicts on hot keys. The members of one batch never conflict, so under heavy contention all threads of all nodes forward their
//! members to one *arbiter*: the leader of shard 0. Nodes that disagree about the arbiter only see more conflicts.
//!
//!
//! A *member* is one connection's commands in a batch. A forwarded member with writes gets a *receipt*: an id under which the shards record
//! its outcome. If the arbiter does not answer, the sender *redeems* the receipt by asking the shards.
//! A slow node forwards all its writes too, because it would otherwise hold their locks during its own slow round trips.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use base::{NodeId, ShardId, varint};
use engine::cross::batch::Verdict;
use engine::cross::commit::not_kept;
use engine::wire;
use shard::Commands;

use super::member::{self, Progress};
use super::receipt::{self, PendingReceipt, routing_digest};
use crate::cross::scope::Scope;
use crate::cross::{Call, Context, TransactionHost};
use crate::futures::{Timers, until, within};
use crate::host::META;
use crate::message::{Message, REFUSED, take_shard};

/// How long a thread forwards its members before it tries a batch of its own again.
const FORWARDING: Duration = Duration::from_secs(1);

/// After this time without the arbiter's answer, reads run again, and the outcome of writes is taken from their receipt.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How much longer the answer is awaited if the receipt lacks replies. A working arbiter may wait this long for a shard.
const LAST_ANSWER_TIMEOUT: Duration = Commands::OUTAGE;
/// How long a thread runs its own batches after the arbiter has left a call unanswered.
const SILENT_FOR: Duration = Duration::from_secs(5);

/// The size limit of an answer. Replies beyond it count as lost.
const ANSWER_BYTES: usize = 768 << 20;

/// Measures how often a thread's batches conflict with other transactions.
#[derive(Default)]
pub(crate) struct Contention {
    /// The moving average of the share of units skipped for conflicts, in percent.
    skipped: Cell<usize>,
    forwards_until: Cell<Duration>,
    /// The last arbiter that left a call unanswered, and the time until which it gets no further calls.
    silent: Cell<Option<(NodeId, Duration)>>,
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

/// Whether the arbiter is faster than this node: this node is reported as slow, and the arbiter is not. A slow disk does not count, since a
/// coordinator does not wait for its own disk.
pub(crate) fn is_faster(host: &impl TransactionHost) -> bool {
    let link = host.leader_link(META);
    link.is_some_and(|(calls, arbiter)| {
        calls
            .slowness(calls.node)
            .is_some_and(|it| it.resource != node::Resource::Disk)
            && calls.slowness(arbiter).is_none()
    })
}

/// Like [`member::run`], but in the arbiter's batch of writes. Returns `None` if the commands must join a local batch instead.
pub(crate) async fn forward<H: TransactionHost>(
    context: &Context<'_, H>,
    commands: &[Call<'_>],
    writes: bool,
    (seed, client): (u64, Option<usize>),
) -> Option<Progress> {
    let (host, slots) = (context.host, &context.slots);
    let (calls, arbiter) = host.leader_link(META)?;
    let silent = &host.batcher().contention.silent;
    if (silent.get()).is_some_and(|(node, until)| node == arbiter && host.monotonic() < until) {
        return None;
    }
    let pending = match writes && arbiter != calls.node {
        true => Some(PendingReceipt::new(host, commands, slots, seed).await?),
        false => None,
    };
    let bytes = Vec::from_iter(commands.iter().map(|call| call.bytes)).concat();
    let client = client.map_or(0, |client| client as u64 + 1);
    let message = match &pending {
        Some(pending) => Message::BatchWithReceipt(
            seed,
            client,
            pending.id.epoch,
            routing_digest(commands, slots),
            &bytes,
        ),
        None => Message::Batch(seed, client, &bytes),
    };
    let has_answered = Cell::new(false);
    let answer = async {
        let answer = match calls.call_any(arbiter, &message.encode()) {
            Some(call) => call.await,
            None => Ok(REFUSED.to_vec()),
        };
        has_answered.set(true);
        decode(
            &answer.ok()?,
            pending.as_ref().map(|_| &host.batcher().epoch),
        )
    };
    let progress = match &pending {
        Some(pending) => {
            let receipt = async { Box::pin(pending.redeem(host, commands, slots)).await };
            outcome_of_writes(host, answer, receipt).await
        }
        // This node is the arbiter, so the answer cannot be lost, and giving up could drop the element of a pop.
        None if writes => answer.await,
        // Reads whose replies are lost run again.
        None => within(host, ANSWER_TIMEOUT, answer).await.flatten(),
    };
    if !has_answered.get() {
        silent.set(Some((arbiter, host.monotonic() + SILENT_FOR)));
    }
    if let Some(pending) = pending {
        let shards = progress.iter().flat_map(|it| &it.shards);
        host.batcher()
            .note_done(pending.id, shards.copied(), host.monotonic());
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

/// Combines the arbiter's `answer` with the `receipt`, which is redeemed only if the answer is late or incomplete. Redeeming is safe
/// while the arbiter still runs: the shards either report that the writes have run, or refuse them from then on.
async fn outcome_of_writes(
    host: &impl Timers,
    answer: impl Future<Output = Option<Progress>>,
    receipt: impl Future<Output = Option<Progress>>,
) -> Option<Progress> {
    let is_complete = |it: &Progress| !it.replies.contains(&None);
    let (mut receipt, mut redeemed) = (pin!(receipt), None);
    let deadline = async {
        host.sleep(ANSWER_TIMEOUT).await;
        let progress = redeemed.insert(receipt.as_mut().await);
        if !progress.as_ref().is_some_and(is_complete) {
            host.sleep(LAST_ANSWER_TIMEOUT).await;
        }
    };
    let answered = until(deadline, answer).await.flatten();
    if answered.as_ref().is_some_and(is_complete) {
        return answered;
    }
    let redeemed = match redeemed {
        Some(redeemed) => redeemed,
        None => receipt.await,
    };
    match (answered, redeemed) {
        (Some(mut known), Some(redeemed)) if known.replies.len() == redeemed.replies.len() => {
            for (reply, other) in known.replies.iter_mut().zip(redeemed.replies) {
                *reply = reply.take().or(other);
            }
            Some(known)
        }
        (known, redeemed) => redeemed.or(known),
    }
}

/// Serves [`Message::Batch`]. The answer is a 1 byte, then these varints, then the replies: the epoch of this thread's transaction ids
/// (only with a receipt), the `Verdict` on the first refused command plus 1 (0 for none), the number of commands that have run, the number
/// of shards, and the shard ids.
pub(super) async fn serve(
    host: &impl TransactionHost,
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

/// Decodes the answer of `serve`. If the call had a receipt, `epoch` must be given. It is the epoch of this thread's transaction ids, and
/// is raised to that of the arbiter.
fn decode(answer: &[u8], epoch: Option<&Cell<u64>>) -> Option<Progress> {
    let Some(mut bytes) = answer.strip_prefix(&[1]) else {
        // The arbiter has refused the call.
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
