//! Plans a batch of an import in which data flows between shards. See [`engine::import::atomic`].
//!
//! The commands are *speculated*: they first run without effect, which yields the writes for each shard. Unlike in other transactions, the
//! commit does not check that the keys read are unchanged. Only the importer writes these keys, and a shard refuses the batch if it has
//! applied another one meanwhile.

use std::collections::BTreeMap;

use base::{Db, Feature, Format, ShardId};
use engine::import::atomic::{self, APPLIED, APPLY, OLDER, SPLIT};
use engine::split::Gather;
use engine::{Reply, by_name, cross};
use shard::Commands;

use super::{Failure, NO_MEMORY, Source, SplitRequest, TOO_LARGE};
use crate::cross::{Call, Context, send_all};
use crate::host::Host;

/// The reply to an import batch whose transaction ended with `reply`. `None` means that the batch must be sent to each shard instead:
/// shards that have not applied it count its cross-shard commands as skipped, and the import continues.
pub(in crate::cross) fn import_reply(
    args: &[&[u8]],
    reply: Reply<'static>,
) -> Option<Reply<'static>> {
    match atomic::splittable(args) {
        Some(count) if reply == TOO_LARGE || count > 1 && reply == NO_MEMORY => Some(SPLIT),
        _ => (![APPLIED, TOO_LARGE].contains(&reply)).then_some(reply),
    }
}

impl SplitRequest {
    pub(super) async fn add_import<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        call: &Call<'_>,
    ) -> Result<(), Failure> {
        let format = (context.client().format).unwrap_or(Format::OLDEST_SERVED);
        let (on_keys, mut rest) = atomic::divide(&call.args, format);
        let calls = Vec::from_iter(Call::all(&on_keys));
        let mut speculated = SplitRequest::new(self.seed, &[], &self.slots, None);
        speculated.time = Some(atomic::TIME);
        let hiding = speculated.hide_older_keys(context, call).await?;
        Box::pin(speculated.build(context, &calls)).await?;
        // Record the failures of commands whose data flows between shards. Any other failing command is still sent to its shard, which
        // counts the failure itself.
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
        for mut part in engine::import::parts(&rest, &self.slots, format) {
            let start = hiding.get(&part.shard).copied().unwrap_or(0);
            let writes = atomic::writes_of(&speculated.work_at(part.shard).ops()[start..]);
            part.args.extend(writes.iter().map(Vec::as_slice));
            let position = (self.work_mut(part.shard)).push(&APPLY, call.db, &part.args);
            parts.push((part.shard, position, Vec::new()));
        }
        (self.sources).push(Source::Parts(Some(Gather::Append), parts));
        Ok(())
    }

    /// When an import merges into existing data, the target has older keys that the source lacks, and the batch must not see them. This
    /// adds a `DEL` for each, for the speculation only. Returns the size of those commands on each shard, so that the commit can skip them.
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
