//! Plans a batch of an import in which data flows between shards. See [`commands::import::atomic`].
//!
//! No read is validated. Only the importer writes these keys, and a shard refuses the batch if it has applied another one meanwhile.

use std::collections::BTreeMap;

use base::{Db, Feature, ShardId};
use commands::import::atomic::{self, APPLIED, APPLY, OLDER, SPLIT};
use commands::split::Gather;
use commands::{Reply, by_name, cross};
use shard::Commands;

use super::{Failure, NO_MEMORY, Plan, Source, TOO_LARGE};
use crate::Host;
use crate::cross::{Call, Context, send_all};

/// The reply to a batch whose transaction ended with `reply`. `None` if it is to be sent to each shard instead: those that lack it count
/// the commands that span shards as not applied, and the import goes on.
pub(in crate::cross) fn import_reply(
    args: &[&[u8]],
    reply: Reply<'static>,
) -> Option<Reply<'static>> {
    match atomic::splittable(args) {
        Some(count) if reply == TOO_LARGE || count > 1 && reply == NO_MEMORY => Some(SPLIT),
        _ => (![APPLIED, TOO_LARGE].contains(&reply)).then_some(reply),
    }
}

impl Plan {
    pub(super) async fn add_import<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        call: &Call<'_>,
    ) -> Result<(), Failure> {
        let format = (context.client().format).unwrap_or(Feature::AtomicImport.first_format());
        let (on_keys, mut rest) = atomic::divide(&call.args, format);
        let calls = Vec::from_iter(Call::all(&on_keys));
        let mut speculated = Plan::new(self.seed, &[], &self.slots, None);
        speculated.time = Some(atomic::TIME);
        let hiding = speculated.hide_older_keys(context, call).await?;
        Box::pin(speculated.build(context, &calls)).await?;
        // The other commands are staged although they fail, and their shards count them.
        let flows =
            |call: &Call<'_>| cross::route(&call.command.spec, &call.args, &self.slots).is_none();
        let failed = (calls.iter().zip(&speculated.sources)).filter_map(|(call, it)| match it {
            Source::Known(Reply::Error(why)) if flows(call) => {
                Some(atomic::refusal(&call.args, why))
            }
            _ => None,
        });
        let guarded = (calls.iter()).filter(|it| format.has(Feature::ImportGuards) && flows(it));
        let uses = guarded.flat_map(|it| atomic::uses(it.command, it.db, &it.args));
        let added = Vec::from_iter(failed.chain(uses));
        rest.extend(added.iter().map(Vec::as_slice));
        let mut parts = Vec::new();
        for mut part in commands::import::parts(&rest, &self.slots, format) {
            let start = hiding.get(&part.shard).copied().unwrap_or(0);
            let writes = atomic::writes_of(&speculated.work_at(part.shard).ops()[start..]);
            part.args.extend(writes.iter().map(Vec::as_slice));
            let position = (self.work_mut(part.shard)).push(&APPLY, call.db, &part.args);
            parts.push((part.shard, position, Vec::new()));
        }
        (self.sources).push(Source::Parts(Some(Gather::Append), parts));
        Ok(())
    }

    /// Deletes the keys that the source does not have, for the speculation only. Returns the size of those commands on each shard.
    async fn hide_older_keys<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        call: &Call<'_>,
    ) -> Result<BTreeMap<ShardId, usize>, Failure> {
        let mut sizes = BTreeMap::new();
        if !atomic::merges(&call.args) {
            return Ok(sizes);
        }
        let delete = by_name(b"del").expect("DEL is a command");
        let ask = |shard| {
            (
                ShardId(shard),
                Commands::at_once(&OLDER, call.db, &call.args),
            )
        };
        let requests = (0..self.slots.shards()).map(ask).collect();
        for (shard, outcome) in send_all(context.host, requests).await {
            let keys = match outcome? {
                Reply::Array(keys) => keys,
                other => return Err(super::failure_of_step(other)),
            };
            let work = self.work_mut(shard);
            for key in &keys {
                if let Reply::Bulk(key) = key
                    && let Some((&db, key)) = key.split_first()
                {
                    work.push(delete, Db::new(db), &[b"del", key]);
                }
            }
            work.set_savepoint();
            sizes.insert(shard, work.ops().len());
        }
        Ok(sizes)
    }
}
