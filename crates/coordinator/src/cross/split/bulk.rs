//! Speculates many scripts that each declare keys of one shard, and the commands between them, with one step per shard.
//!
//! To *speculate* is to run commands without effect, which yields their replies and the writes to commit. A *step* is one such request to a
//! shard.

use std::collections::BTreeMap;

use base::{ShardId, SlotMap};
use engine::Reply;
use engine::cross;
use engine::cross::step::Mode;
use engine::split::{self, Route};

use super::steps::is_on_keys;
use super::{Failure, SplitRequest, failure_of_step};
use crate::cross::{Call, Context};
use crate::host::Host;

/// Shorter runs of commands are speculated one by one.
const CALLS_MIN: usize = 4;

/// The shard of a command on keys of one shard, or of a script that declares such keys.
pub(in crate::cross) fn only_shard(call: &Call<'_>, slots: &SlotMap) -> Option<ShardId> {
    let spec = &call.command.spec;
    let route = match cross::runs_script(spec) {
        true => split::route(spec, &call.args, slots),
        false => cross::route(spec, &call.args, slots).filter(|_| is_on_keys(call))?,
    };
    match route {
        Route::One(shard) => Some(shard),
        _ => None,
    }
}

impl SplitRequest {
    /// Speculates the leading commands that stay on their shards, if there are enough of them. Returns their replies.
    ///
    /// # Errors
    /// A step fails, or the commands are a stretch (part of a pipeline that commits together) and not all of them could run in bulk.
    pub(super) async fn speculate_in_bulk<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
    ) -> Result<Vec<Reply<'static>>, Failure> {
        let (position, mut replies) = (self.sources.len(), Vec::new());
        if position < self.bulk_from
            || context.is_stretch && !cross::runs_script(&calls[0].command.spec)
            || self.has_flushed_scripts
            || self.changes_libraries
        {
            return Ok(replies);
        }
        let shards = calls
            .iter()
            .map_while(|call| only_shard(call, &context.slots));
        let shards: Vec<ShardId> = shards.collect();
        // Each step resends the transaction's earlier commands for its shard. To keep the total linear, it must add at least an eighth as
        // many.
        if shards.len() < CALLS_MIN.max(position / 8) && !context.is_stretch {
            self.bulk_from = position + shards.len();
            return Ok(replies);
        }
        // If the transaction has no timestamp yet, the first command runs alone, and the others then use its time.
        let first = usize::from(self.time.is_none()).min(shards.len());
        for range in [0..first, first..shards.len()] {
            if replies.len() == range.start {
                let (calls, shards) = (&calls[range.clone()], &shards[range]);
                self.step_in_bulk(context, calls, shards, &mut replies)
                    .await?;
            }
        }
        if context.is_stretch && replies.len() < calls.len() {
            return Err(Failure::Again);
        }
        let end = position + replies.len();
        self.bulk_from = end + 1 + end / 8;
        Ok(replies)
    }

    /// Sends each shard its commands in one step. Appends their replies in order, up to the first command that its shard has not finished.
    async fn step_in_bulk<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
        shards: &[ShardId],
        replies: &mut Vec<Reply<'static>>,
    ) -> Result<(), Failure> {
        let mut by_shard: BTreeMap<ShardId, Vec<u8>> = BTreeMap::new();
        for (call, shard) in calls.iter().zip(shards) {
            by_shard.entry(*shard).or_default().extend(call.bytes);
        }
        let requests = by_shard.iter().map(|(shard, calls)| {
            let step = self.step(context, *shard, |step| {
                (step.mode, step.call) = (Mode::Bulk(self.steps.0 as u64), calls);
            });
            (*shard, step)
        });
        let mut finished = BTreeMap::new();
        for (shard, outcome) in self.take_steps(context.host, requests.collect()).await {
            match outcome? {
                Reply::Array(each) => finished.insert(shard, each.into_iter()),
                reply => return Err(failure_of_step(reply)),
            };
        }
        for (call, shard) in calls.iter().zip(shards) {
            let Some(reply) = finished.get_mut(shard).and_then(Iterator::next) else {
                break;
            };
            let progress = self.note(reply)?;
            self.time = Some(progress.time);
            self.note_script(call);
            replies.push(progress.outcome.map_err(|_| Failure::Conflict)?);
        }
        Ok(())
    }
}
