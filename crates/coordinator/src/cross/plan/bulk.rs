//! Speculates many scripts that each declare keys of one shard, and the commands between them, with one step per shard.

use std::collections::BTreeMap;

use base::{Feature, ShardId, SlotMap};
use commands::Reply;
use commands::cross;
use commands::cross::step::Mode;
use commands::split::{self, Route};

use super::steps::is_on_keys;
use super::{Failure, Plan, failure_of_step, has};
use crate::Host;
use crate::cross::{Call, Context};

/// Fewer commands take their own steps.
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

impl Plan {
    /// Speculates as many of the commands as stay on their shards, if that pays. Returns their replies.
    ///
    /// # Errors
    /// For a stretch of a pipeline, also if any is left.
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
            || !has(context, Feature::LinearSpeculation)
        {
            return Ok(replies);
        }
        let shards = calls
            .iter()
            .map_while(|call| only_shard(call, &context.slots));
        let shards: Vec<ShardId> = shards.collect();
        // A step in bulk resends the earlier commands, so it must be worth a part of them.
        if shards.len() < CALLS_MIN.max(position / 8) && !context.is_stretch {
            self.bulk_from = position + shards.len();
            return Ok(replies);
        }
        // The first command fixes the time for the others.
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

    /// Adds the commands up to the first one that its shard has not finished.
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
