//! Hot keys. The members of one batch never conflict, so under heavy contention all threads of all nodes send theirs to one
//! *arbiter*: the leader of shard 0. Nodes that disagree about it only meet more conflicts.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, ShardId, varint};
use commands::cross::batch::Verdict;
use commands::cross::commit::NOT_KEPT;
use commands::wire;

use super::member::{self, Progress};
use crate::Host;
use crate::calls::Endpoint;
use crate::cross::Call;
use crate::cross::pipeline::Scope;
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

/// As [`member::run`], in the arbiter's batch of writes.
pub(crate) async fn forward(
    (calls, arbiter): (&Arc<Endpoint>, NodeId),
    commands: &[Call<'_>],
    (seed, client): (u64, Option<usize>),
) -> Progress {
    let bytes: Vec<&[u8]> = commands.iter().map(|call| call.bytes).collect();
    let client = client.map_or(0, |client| client as u64 + 1);
    let message = Message::Batch(seed, client, &bytes.concat()).encode();
    let answer = match calls.call_any(arbiter, &message) {
        Some(call) => call.await,
        None => Ok(REFUSED.to_vec()),
    };
    let progress = answer.ok().and_then(|answer| decode(&answer));
    progress
        .filter(|it| it.replies.len() <= commands.len())
        .unwrap_or_else(|| Progress {
            replies: vec![None; commands.len()],
            ..Progress::default()
        })
}

/// The answer to [`Message::Batch`]: 1, the verdict as its number plus 1 or 0, the number of commands, that of the shards and these,
/// as varints; then the replies.
pub(super) async fn serve(host: &impl Host, seed: u64, client: u64, commands: &[u8]) -> Vec<u8> {
    if host.batcher().is_closed.get() {
        return REFUSED.to_vec();
    }
    let (slots, calls) = (host.routing(), Vec::from_iter(Call::all(commands)));
    let admitted = calls.iter().map_while(|call| {
        let scope = Scope::of(call.command, &call.args, &slots);
        member::admit(call, scope, &slots).map(|_| (call, scope.shard()))
    });
    let client = client.checked_sub(1).and_then(|it| it.try_into().ok());
    let admitted = Vec::from_iter(admitted).into_iter();
    let progress = member::run(host, &slots, admitted, true, (seed, client)).await;
    let (verdict, mut out) = (progress.verdict.map_or(0, |it| it as u64 + 1), vec![1]);
    let head = [
        verdict,
        progress.commands as u64,
        progress.shards.len() as u64,
    ];
    for number in head
        .into_iter()
        .chain(progress.shards.iter().map(|it| it.0.into()))
    {
        varint::put(&mut out, number);
    }
    for reply in progress.replies {
        let reply = reply.filter(|reply| out.len() + reply.size_bytes() <= ANSWER_BYTES);
        wire::encode(&reply.unwrap_or(NOT_KEPT), &mut out);
    }
    out
}

fn decode(answer: &[u8]) -> Option<Progress> {
    let Some(mut bytes) = answer.strip_prefix(&[1]) else {
        // It has refused the call.
        return Some(Progress {
            verdict: Some(Verdict::Alone),
            ..Progress::default()
        });
    };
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
