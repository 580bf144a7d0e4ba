//! `FT` commands in `MULTI`.
//!
//! 1. Before `EXEC`, each search is [prepared](Searcher::prepare): it is registered at the shards' leaders once their indexes are ready.
//!    Any `FT` commands that define indexes and are queued before a search also run at this point.
//! 2. The transaction has a [`SEARCH_HERE`](engine::searching::SEARCH_HERE) in place of each search. That command locks whole shards, and
//!    runs the search between the transaction's other commands.
//! 3. Afterwards the answers are [merged](Searcher::finish), and the remaining `FT` commands run.

use base::ShardId;
use engine::Reply;
use engine::searching::{Call, NOT_SEARCHED};

use super::{Defaults, Outcome, Searcher, Stop, Target, Verb};
use crate::cross::TransactionHost;

/// The state of a queued `FT` command after its preparation for `EXEC`.
pub enum Prepared {
    /// The command has run or failed, with this reply.
    Answered(Reply<'static>),
    /// The search is registered at the shards.
    Waiting(Box<Waiting>),
}

/// A search that is registered at the shards, and runs with its transaction.
pub struct Waiting {
    pub(crate) id: u64,
    target: Target,
    call: Call,
}

impl<H: TransactionHost> Searcher<'_, H> {
    /// Step 1 for one queued `FT` call: registers a search at the shards, and runs any other call now. `Session::unprepared_searches` lists
    /// the calls that need this.
    pub async fn prepare(mut self, verb: Verb, args: &[&[u8]]) -> Prepared {
        if !matches!(verb, Verb::Search | Verb::Aggregate | Verb::TagVals) {
            return Prepared::Answered(self.run(verb, args).await);
        }
        let queue = async |it: &mut Self| {
            let (target, id) = (it.target(args[1])?, it.rng.draw());
            let defaults = Defaults::of(&it.known);
            let (call, args) = defaults.parse(args, &target.schema)?;
            it.queue(&target, &call, &args, id).await?;
            Ok(Box::new(Waiting { id, target, call }))
        };
        let waiting = self.with_definitions(false, queue).await;
        waiting.map_or_else(Prepared::Answered, Prepared::Waiting)
    }

    /// The reply to a search whose transaction has run. `place` is the transaction's reply to the search's placeholder.
    pub async fn finish(
        mut self,
        waiting: &Waiting,
        place: Reply<'static>,
        args: &[&[u8]],
    ) -> Reply<'static> {
        let Reply::Array(shards) = place else {
            return place;
        };
        let shards = shards.iter().filter_map(|it| match it {
            Reply::Integer(shard) => u32::try_from(*shard).ok().map(ShardId),
            _ => None,
        });
        let finish = async {
            let Waiting { id, target, call } = waiting;
            let found = self
                .collect(target, call, args, (*id, shards.collect()))
                .await?;
            self.reply(target, call, found).await
        };
        let outcome: Outcome = finish.await;
        match outcome {
            Ok(reply) | Err(Stop::Reply(reply)) => reply,
            Err(Stop::Unless(_)) => NOT_SEARCHED,
        }
    }
}
