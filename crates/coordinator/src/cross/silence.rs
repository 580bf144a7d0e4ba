//! Detects unresponsive (*silent*) shards, so that no transaction holds locks elsewhere while it waits for them.
//!
//! This only chooses how long to wait: wrongly marking a shard as silent costs an extra request, and never changes a reply.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::ShardId;
use engine::Reply;
use shard::{Commands, Refusal};

use super::send;
use crate::host::Host;

/// A shard counts as silent after this time plus twice its usual latency.
const TIMEOUT: Duration = Duration::from_millis(100);
/// The longest timeout. Locks expire soon after it.
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// A shard's recorded minimum latency drifts up to its current latency over about this many answers, because its leader may have moved.
const FASTEST_ANSWERS: u32 = 1024;

/// The responsiveness of each shard for one kind of request.
#[derive(Default)]
pub(super) struct Silence {
    silent: RefCell<BTreeSet<ShardId>>,
    latencies: RefCell<BTreeMap<ShardId, Latency>>,
}

/// The recent latencies of one shard.
struct Latency {
    /// The last two latencies. The lower one is used, so that a single outlier is ignored.
    last: [Duration; 2],
    fastest: Duration,
}

impl Silence {
    #[inline]
    pub(super) fn has_silent(&self) -> bool {
        !self.silent.borrow().is_empty()
    }

    #[inline]
    pub(super) fn is_silent(&self, shard: ShardId) -> bool {
        self.silent.borrow().contains(&shard)
    }

    #[inline]
    pub(super) fn set(&self, shard: ShardId, is_silent: bool) {
        match is_silent {
            true => self.silent.borrow_mut().insert(shard),
            false => self.silent.borrow_mut().remove(&shard),
        };
    }

    /// How long to wait for these shards.
    pub(super) fn timeout(&self, shards: &[ShardId]) -> Duration {
        let latencies = self.latencies.borrow();
        let known = shards.iter().filter_map(|shard| latencies.get(shard));
        let usual = known.map(|it| it.last[0].min(it.last[1])).max();
        TIMEOUT_MAX.min(TIMEOUT + 2 * usual.unwrap_or_default())
    }

    /// Takes each shard's minimum latency, and returns the highest of these; `None` if no shard has answered yet.
    pub(super) fn fastest(&self, shards: &[ShardId]) -> Option<Duration> {
        let latencies = self.latencies.borrow();
        let known = shards.iter().filter_map(|shard| latencies.get(shard));
        known.map(|it| it.fastest).max()
    }

    pub(super) fn note_latency(&self, shard: ShardId, took: Duration) {
        let mut latencies = self.latencies.borrow_mut();
        let Latency { last, fastest } = latencies.entry(shard).or_insert(Latency {
            last: [Duration::ZERO; 2],
            fastest: took,
        });
        *last = [took, last[0]];
        *fastest = took.min(*fastest + took / FASTEST_ANSWERS);
    }

    /// Sends a request, and records its latency and whether it succeeded.
    pub(super) async fn ask(
        &self,
        host: &impl Host,
        shard: ShardId,
        commands: Commands,
    ) -> (ShardId, Result<Reply<'static>, Refusal>) {
        let start = host.monotonic();
        let outcome = send(host, shard, commands).await;
        self.set(shard, outcome.is_err());
        if outcome.is_ok() {
            self.note_latency(shard, host.monotonic().saturating_sub(start));
        }
        (shard, outcome)
    }
}
