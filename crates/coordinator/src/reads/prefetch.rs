//! Fetches the cold (on-disk) values of a batch of reads on this node's replicas, those of all commands and shards in parallel.

use std::collections::BTreeMap;

use base::{ShardId, SlotMap};
use engine::cold_reads::{read_ahead, with_other_keys};
use engine::split::{self, Route};
use engine::{Meter, ReadContext, SHORT_BYTES, effort};
use keyspace::NoTouch;
use keyspace::tier::{self, Fetch, Miss};
use shard::Commands;

use super::local::Call;
use crate::futures::join_all;
use crate::host::Host;
use crate::read_index::execute;
use crate::replicas::{Freshness, Replicas};

/// The limits of one round: its commands, and the bytes of its fetches. A larger command is left to its shards.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;

/// One round of fetches. While this value exists, the fetched values load without blocking.
#[derive(Default)]
pub(super) struct Prefetch {
    /// For each shard, the fetches that the commands need, and those for read-ahead.
    fetches: BTreeMap<ShardId, (Vec<Fetch>, Vec<Fetch>)>,
    bytes: usize,
    effort: usize,
    is_submitted: bool,
}

impl Prefetch {
    /// Dry-runs the leading commands to find their cold values. The caller must hold no read lock on a shard, since this takes such locks.
    pub(super) fn plan<'c>(
        calls: impl Iterator<Item = Call<'c>>,
        slots: &SlotMap,
        replicas: &impl Replicas,
    ) -> Option<Box<Prefetch>> {
        let (mut plan, _no_touch) = (Prefetch::default(), NoTouch::begin());
        calls.take(COMMANDS_MAX).try_for_each(|call| {
            match split::route(&call.command.spec, call.args, slots) {
                Route::One(shard) => plan.add(call, shard, replicas),
                Route::Several(parts, _) => {
                    (parts.iter()).try_for_each(|it| plan.add(call.with(it), it.shard, replicas))
                }
                _ => None,
            }
        });
        (!plan.fetches.is_empty()).then(|| Box::new(plan))
    }

    /// Adds the fetches of one call. Returns `None` to end the plan.
    fn add(&mut self, call: Call<'_>, shard: ShardId, replicas: &impl Replicas) -> Option<()> {
        let (Call { command, db, args }, view) = (call, replicas.read(shard, Freshness::Stale)?);
        let (now, random) = (view.now(), 0);
        let result = tier::try_read(|| {
            self.effort = (self.effort).saturating_add(effort(&command.spec, args, &view, db));
            (self.effort <= SHORT_BYTES && !tier::has_missed(&view)).then_some(())?;
            execute(
                &view,
                command,
                args,
                ReadContext::new(db, now, random, &Meter::default()),
            )
            .map(drop)
        });
        let Err(Miss::Cold(misses)) = result else {
            return result.ok()?;
        };
        let misses = with_other_keys(misses, command, args, &view, db);
        self.bytes += misses.iter().map(Fetch::size_bytes).sum::<usize>();
        (self.bytes <= BYTES_MAX).then(|| {
            let (needed, ahead) = self.fetches.entry(shard).or_default();
            needed.extend(misses);
            ahead.extend(read_ahead(command, args, &view, db));
        })
    }

    pub(super) fn is_submitted(&self) -> bool {
        self.is_submitted
    }

    /// Starts the fetches and waits for them. A replica may refuse them, in which case the commands miss their values again, and are sent
    /// to their shards.
    pub(super) async fn submit(&mut self, host: &impl Host) {
        self.is_submitted = true;
        let requests = self.fetches.iter_mut().map(|(shard, (needed, ahead))| {
            host.submit(
                *shard,
                Commands::fetching(needed.clone(), std::mem::take(ahead)),
            )
        });
        join_all(requests).await;
    }
}
