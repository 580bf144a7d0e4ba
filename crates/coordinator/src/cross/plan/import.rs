//! Plans a batch of an import in which data flows between shards. See [`commands::import::atomic`].
//!
//! Nothing is validated. Only the importer writes these keys, and if an earlier attempt has committed meanwhile, the shards ignore this one.

use base::{Db, ShardId};
use commands::Reply;
use commands::cross::{self, EXPECT, Halt};
use commands::import::atomic::{self, ADMIT, APPLY};
use commands::split::Gather;
use shard::Commands;

use super::{Failure, Plan, Source, TOO_LARGE};
use crate::Host;
use crate::cross::{Call, Context};
use crate::host::join_all;

impl Plan {
    pub(super) async fn add_import<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        call: &Call<'_>,
    ) -> Result<(), Failure> {
        self.admit_import(context, call).await?;
        let (on_keys, mut rest) = atomic::divide(&call.args);
        let calls = Vec::from_iter(Call::all(&on_keys));
        let mut speculated = Plan::new(self.seed, &[], &self.slots, None);
        speculated.time = Some(atomic::TIME);
        match Box::pin(speculated.build(context, &calls)).await {
            // The shards then count the commands that span them as not applied, and the import goes on.
            Err(Failure::Error(error)) if error == TOO_LARGE => {
                (speculated, rest) = (Plan::default(), call.args.to_vec());
            }
            built => built?,
        }
        let failed = (calls.iter().zip(&speculated.sources)).filter_map(|(call, it)| match it {
            Source::Known(Reply::Error(why)) => Some(atomic::refusal(&call.args, why)),
            _ => None,
        });
        let failed = Vec::from_iter(failed);
        rest.extend(failed.iter().map(Vec::as_slice));
        let mut parts = Vec::new();
        for mut part in commands::import::parts(&rest, &self.slots) {
            let writes = atomic::writes_of(speculated.work_at(part.shard).ops());
            part.args.extend(writes.iter().map(Vec::as_slice));
            let position = (self.work_mut(part.shard)).push(&APPLY, call.db, &part.args);
            parts.push((part.shard, position, Vec::new()));
        }
        (self.sources).push(Source::Parts(Some(Gather::Append), parts));
        Ok(())
    }

    async fn admit_import<H: Host>(
        &self,
        context: &Context<'_, H>,
        call: &Call<'_>,
    ) -> Result<(), Failure> {
        let ask = async |shard: ShardId, args: Vec<&[u8]>| {
            let belief = cross::belief(&self.slots, shard);
            let mut commands = Commands::at_once(&EXPECT, Db::default(), &[b"expect", &belief]);
            commands.push_at_once(&ADMIT, call.db, &args);
            context.host.submit(shard, commands).await.outcome
        };
        let parts = commands::import::parts(&call.args, &self.slots).into_iter();
        for outcome in join_all(parts.map(|part| ask(part.shard, part.args))).await {
            match Halt::or_last(outcome?).map_err(Failure::Halted)? {
                Reply::Ok => {}
                refusal => return Err(Failure::Error(refusal)),
            }
        }
        Ok(())
    }
}
