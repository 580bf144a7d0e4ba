//! Recovers a member's outcome from the shards after its arbiter has failed. [`engine::cross::receipts`] has the shards' side.
//!
//! A *member* is one connection's commands in a batch, and the *arbiter* is the node to which they were forwarded. The member's *receipt*
//! is an id under which each shard records that it has run them. If a shard has no such record, the commands have not run, unless the shard
//! has dropped old records since. Each shard reports a *generation* in its votes, which changes when it does so.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use base::{Rng, ShardId, SlotMap, Timestamp};
use engine::cross::Outcome;
use engine::cross::batch::{STAGE, Units, Verdict};
use engine::cross::commit::{Ballot, RUN, Run, Standing};
use engine::cross::protocol::RELEASE;
use engine::transaction::EXEC;
use keyspace::TransactionId;

use super::draft::Draft;
use super::member::{self, Joined, Progress};
use crate::cross::commit::{repeat, seal, with_ids};
use crate::cross::scope::Scope;
use crate::cross::transaction::TIMEOUT_MS;
use crate::cross::{Call, TransactionHost, request, send};
use crate::futures::join_all;
use crate::host::META;

/// How long a cached generation is used. An older one is likely to have changed, which would leave an outcome unknown.
const GENERATION_TTL: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);

/// For each shard, the [generation](Standing::Absent) in its last vote for this thread, and when that vote arrived.
#[derive(Default)]
pub(super) struct Generations {
    known: RefCell<BTreeMap<ShardId, (u64, Duration)>>,
    /// The deadline of the running [`Generations::fetch`] for each shard.
    fetching: RefCell<BTreeMap<ShardId, Duration>>,
}

impl Generations {
    pub(super) fn note(&self, shard: ShardId, generation: u64, now: Duration) {
        self.known.borrow_mut().insert(shard, (generation, now));
    }

    fn recent(&self, shard: ShardId, now: Duration) -> Option<u64> {
        let (generation, at) = *self.known.borrow().get(&shard)?;
        (now < at + GENERATION_TTL).then_some(generation)
    }

    /// Learns a shard's generation by having it vote on an empty batch, which locks no key.
    async fn fetch(&self, host: &impl TransactionHost, shard: ShardId, nonce: u64) -> Option<u64> {
        let is_fetching = || {
            self.fetching
                .borrow()
                .get(&shard)
                .is_some_and(|until| host.monotonic() < *until)
        };
        if is_fetching() {
            while is_fetching() {
                host.sleep(RETRY).await;
            }
            return self.recent(shard, host.monotonic());
        }
        let (epoch, terms) = (&host.batcher().epoch, (TIMEOUT_MS, Timestamp::ZERO));
        let (id, vote) = loop {
            self.fetching
                .borrow_mut()
                .insert(shard, host.monotonic() + GENERATION_TTL);
            let id = TransactionId {
                nonce,
                home: shard,
                epoch: epoch.get(),
            };
            let mut stage = request(
                &STAGE,
                &Units::default().stage_argument(id, terms, &[shard]),
            );
            super::fail_fast(&mut stage);
            match send(host, shard, stage)
                .await
                .map(|it| Ballot::of(Outcome::of(&STAGE, it)))
            {
                Ok(Err(Outcome::Stale(newer))) if newer > id.epoch => {
                    epoch.set(epoch.get().max(newer));
                }
                vote => break (id, vote),
            }
        };
        self.fetching.borrow_mut().remove(&shard);
        // If the vote or the release is lost, recovery ends the batch.
        let generation = vote.ok()?.ok()?.generation;
        self.note(shard, generation, host.monotonic());
        send(host, shard, with_ids(&RELEASE, [id])).await.ok();
        Some(generation)
    }
}

/// The state that a node keeps to recover the outcome of a member that it has forwarded to the arbiter.
pub(super) struct PendingReceipt {
    pub(super) id: TransactionId,
    /// A shard of the member's first command, and that shard's generation before the member was forwarded. If the first command has not
    /// run, no later one has.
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

/// A hash that is equal for two slot maps if they route the commands' keys to the same shards.
pub(super) fn routing_digest(calls: &[Call<'_>], slots: &SlotMap) -> u64 {
    let mut digest = 0;
    for_each_owner(calls, slots, |shard| {
        digest = Rng::of(digest, shard.0.into()).draw();
    });
    digest
}

impl PendingReceipt {
    /// Returns `None` if no recent generation of the first key's shard is known. The commands must then run in a local batch, whose votes
    /// report the generations. A slow node asks the shard instead.
    pub(super) async fn new(
        host: &impl TransactionHost,
        calls: &[Call<'_>],
        slots: &SlotMap,
        seed: u64,
    ) -> Option<PendingReceipt> {
        let (batcher, mut first) = (host.batcher(), None);
        for_each_owner(calls.get(..1)?, slots, |shard| {
            first = first.or(Some(shard));
        });
        let shard = first?;
        let generation = match batcher.generations.recent(shard, host.monotonic()) {
            None if super::arbiter::is_faster(host) => {
                batcher.generations.fetch(host, shard, !seed).await?
            }
            recent => recent?,
        };
        Some(PendingReceipt {
            id: id(seed, batcher.epoch.get()),
            first: (shard, generation),
        })
    }

    /// Reconstructs the arbiter's answer from the shards. Returns `None` if the outcome stays unknown.
    pub(super) async fn redeem(
        &self,
        host: &impl TransactionHost,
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
        // Rebuild a draft from only the commands that have run. It splits them as the arbiter did, and so can assemble the shards' stored
        // replies.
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

    /// Sends `SEAL` for the receipt, so that the shard refuses its commands from now on. Waits until no batch with that receipt is staged
    /// there, and returns the receipt's state. Returns `None` at the deadline, or if the shard was removed.
    async fn settled(
        &self,
        host: &impl TransactionHost,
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
