//! Learns from the shards what a lost arbiter has done with a member (format 4). [`commands::cross::receipts`] has their part.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use base::{Rng, ShardId, SlotMap};
use commands::cross::batch::Verdict;
use commands::cross::commit::{RUN, Run, Standing};
use commands::transaction::EXEC;
use keyspace::TransactionId;

use super::draft::Draft;
use super::member::{self, Joined, Progress};
use crate::Host;
use crate::cross::commit::{repeat, seal};
use crate::cross::pipeline::Scope;
use crate::cross::{Call, request};
use crate::host::{META, join_all};

/// An older generation is likely to have changed, which would leave an outcome unknown.
const GENERATION_TTL: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);

/// The [generation](Standing::Absent) of each shard's last ballot for this thread, and its time.
#[derive(Default)]
pub(super) struct Generations(RefCell<BTreeMap<ShardId, (u64, Duration)>>);

impl Generations {
    pub(super) fn note(&self, shard: ShardId, generation: u64, now: Duration) {
        self.0.borrow_mut().insert(shard, (generation, now));
    }
}

/// What a node holds while its member is at the arbiter.
pub(super) struct Stub {
    pub(super) id: TransactionId,
    /// A shard of the first unit, without which no other one runs, and its generation.
    first: (ShardId, u64),
}

pub(super) fn id(nonce: u64, epoch: u64) -> TransactionId {
    TransactionId {
        nonce,
        home: META,
        epoch,
    }
}

/// Visits the owner of each key of the commands.
fn for_each_owner(calls: &[Call<'_>], slots: &SlotMap, mut visit: impl FnMut(ShardId)) {
    let mut keys = |call: &Call<'_>| {
        (call.command.spec.key_positions(&call.args))
            .for_each(|at| visit(slots.owner_of_key(call.args[at])));
    };
    for call in calls {
        match call.command.id == EXEC.id {
            true => Call::all(call.args[2]).for_each(|queued| keys(&queued)),
            false => keys(call),
        }
    }
}

/// Equal for two slot maps if they divide the commands alike.
pub(super) fn routing_digest(calls: &[Call<'_>], slots: &SlotMap) -> u64 {
    let mut digest = 0;
    for_each_owner(calls, slots, |shard| {
        digest = Rng::of(digest, shard.0.into()).draw();
    });
    digest
}

impl Stub {
    /// `None` if the thread needs a ballot first, from a batch of its own.
    pub(super) fn new(
        host: &impl Host,
        calls: &[Call<'_>],
        slots: &SlotMap,
        seed: u64,
    ) -> Option<Stub> {
        let (batcher, mut first) = (host.batcher(), None);
        for_each_owner(calls.get(..1)?, slots, |shard| {
            first = first.or(Some(shard));
        });
        let shard = first?;
        let (generation, at) = *batcher.generations.0.borrow().get(&shard)?;
        (host.monotonic() < at + GENERATION_TTL).then_some(Stub {
            id: id(seed, batcher.epoch.get()),
            first: (shard, generation),
        })
    }

    /// What the arbiter would have answered; `None` if that stays unknown.
    pub(super) async fn redeem(
        &self,
        host: &impl Host,
        calls: &[Call<'_>],
        slots: &SlotMap,
    ) -> Option<Progress> {
        let deadline = host.monotonic() + shard::Commands::OUTAGE;
        let run: Run = match self.settled(host, self.first.0, deadline).await? {
            Standing::Decided(run) => run,
            Standing::Absent(generation) if generation == Some(self.first.1) => {
                return Some(Progress {
                    verdict: Some(Verdict::Conflict),
                    ..Progress::default()
                });
            }
            _ => return None,
        };
        // A draft of only the units that have run expects the replies that the shards have kept.
        let (calls, mut draft) = (
            calls.get(..run.skipped.first()?.start as usize)?,
            Draft::default(),
        );
        let mailbox = draft.add_member(calls.len(), self.id.nonce, None);
        let calls = calls
            .iter()
            .map(|it| (it, Scope::of(it.command, &it.args, slots).shard()));
        let joined = Joined::new(&mut draft, mailbox, calls, slots);
        let fetch = async |shard| {
            self.settled(host, shard, deadline).await?;
            Some((
                shard,
                repeat(
                    host,
                    shard,
                    || request(&RUN, &run.encode(true, &[])),
                    deadline,
                )
                .await?,
            ))
        };
        for fetched in join_all(joined.shards.iter().map(|it| fetch(it.0))).await {
            if let Some((shard, Standing::Applied(replies))) = fetched {
                draft.deliver(shard, replies.into_iter().map(member::unless_lost));
            }
        }
        draft.end(None);
        Some(joined.progress(self.id.nonce).await)
    }

    /// Its standing at a shard, once no batch with it is staged there.
    async fn settled(
        &self,
        host: &impl Host,
        shard: ShardId,
        deadline: Duration,
    ) -> Option<Standing> {
        loop {
            match seal(host, shard, self.id).await {
                None if shard.0 >= host.routing().shards() => return None,
                None | Some(Standing::Sealed) if host.monotonic() >= deadline => return None,
                None | Some(Standing::Sealed) => host.sleep(RETRY).await,
                standing => return standing,
            }
        }
    }
}
