//! Keeps function libraries equal on all shards.
//!
//! A change runs on shard 0 alone, and the same log entry raises the libraries' version number, their *generation*. Every other shard then
//! adopts the complete set of that generation, unless it has a later one. So concurrent changes end in shard 0's order everywhere. After
//! FUNCTION LOAD or DELETE, a shard that has the previous generation gets only that change. [`Repair`] finishes the work of a node that
//! died halfway, or that could not reach a shard. If shard 0 has lost the end of its log, `Repair` restores the newest copy from another
//! shard.
//!
//! A transaction that changes the libraries locks all of shard 0, and `FUNCTION` commands wait for that lock.

use std::ops::Range;
use std::time::Duration;

use base::field::Fields;
use base::{Db, ShardId, SlotRange};
use engine::Reply;
use engine::cross::Halt;
use engine::cross::protocol::{self, AWAIT};
use engine::libraries::{ADOPT, ADVANCE, GENERATION, STATE};
use shard::{Commands, Refusal};

use crate::futures::join_all;
use crate::host::{Host, META, call, survey};
use crate::refusals;
use crate::replicas::{Freshness, Replicas};

/// After a command has been halted (returned unrun, as for a lock) this many times, the client gets `TRYAGAIN`.
pub(crate) const HALTS_MAX: u32 = 32;

/// `FUNCTION DUMP` for a caller without a session.
///
/// # Errors
/// Shard 0 is unavailable or stays locked, or the libraries are too large.
pub async fn dump(node: &(impl Host + Replicas)) -> Result<Vec<u8>, Reply<'static>> {
    let function = engine::by_name(b"function").expect("FUNCTION is a command");
    for _ in 0..HALTS_MAX {
        let mut commands = Commands::at_once(function, Db::default(), &[b"function", b"dump"]);
        commands.guard(true);
        let outcome = node.submit(META, commands).await.outcome;
        match Halt::or_last(outcome.map_err(refusals::reply)?) {
            Err(Halt::Locked(id)) => {
                call(node, META, &AWAIT, &[&protocol::await_argument(id, false)]).await;
            }
            Err(_) => {}
            Ok(Reply::Bulk(payload)) => return Ok(payload.into_owned()),
            Ok(error @ Reply::Error(_)) => return Err(error),
            Ok(_) => return Err(refusals::text("ERR the function libraries are too large")),
        }
    }
    Err(refusals::reply(Refusal::Busy))
}

/// Copies a transaction's library change from shard 0 to the other shards. Returns whether all have it.
pub(crate) async fn spread(host: &impl Host) -> bool {
    let send = async |shards: Range<u32>| {
        distribute(host, shards.map(ShardId).filter(|shard| *shard != META)).await
    };
    reach_owners(host, send).await
}

/// Uses `send` to copy a change to all shards that own slots, including those that this node does not know yet. Returns whether all have
/// it.
///
/// A resize may be moving slots to new shards. So each shard that has got the change is asked for the targets of its moves so far, and
/// those get the change too. Moves that begin later copy the libraries to their targets themselves.
pub(crate) async fn reach_owners(host: &impl Host, send: impl AsyncFn(Range<u32>) -> bool) -> bool {
    let (mut reached, mut targets) = (0, 0);
    loop {
        let shards = host.routing().shards().max(targets);
        if shards <= reached {
            return true;
        }
        let mut is_complete = send(reached..shards).await;
        if is_complete {
            let surveys = (reached..shards)
                .map(ShardId)
                .map(|shard| survey(host, shard, SlotRange::ALL, 1));
            for survey in join_all(surveys).await {
                is_complete &= survey.is_ok();
                let leaving = survey.iter().flat_map(|survey| &survey.leaving);
                targets = leaving.fold(targets, |most, id| most.max(id.home.0 + 1));
            }
        }
        if is_complete {
            reached = shards;
        } else if host.routing().shards().max(targets) >= shards {
            return false;
        }
    }
}

/// Sends shard 0's libraries to those of these shards that lack them. Returns whether all have them.
pub(crate) async fn distribute(host: &impl Host, shards: impl Iterator<Item = ShardId>) -> bool {
    let Reply::Bulk(state) = &call(host, META, &STATE, &[]).await else {
        return false;
    };
    let wanted = Fields(state).u64("generation").unwrap_or(u64::MAX);
    let update = async |shard| match call(host, shard, &GENERATION, &[]).await {
        Reply::Integer(generation) if generation as u64 >= wanted => Reply::Ok,
        Reply::Integer(_) => call(host, shard, &ADOPT, &[state]).await,
        refusal => refusal,
    };
    let replies = join_all(shards.map(&update)).await;
    replies.iter().all(|reply| *reply == Reply::Ok)
}

/// Has shard 0 adopt any newer copy of the libraries from the shards below `shards`. Returns the resulting generation, if all answered.
pub(crate) async fn reclaim(host: &impl Host, shards: u32) -> Option<u64> {
    let known = generation(host).await?.to_le_bytes();
    let take = async |shard| match call(host, ShardId(shard), &GENERATION, &[&known]).await {
        Reply::Bulk(state) => call(host, META, &ADOPT, &[&state]).await,
        other => other,
    };
    match join_all((1..shards).map(&take))
        .await
        .iter()
        .any(Reply::is_error)
    {
        true => None,
        false => generation(host).await,
    }
}

/// The generation of shard 0's libraries.
async fn generation(host: &impl Host) -> Option<u64> {
    match call(host, META, &GENERATION, &[]).await {
        Reply::Integer(generation) => Some(generation.cast_unsigned()),
        _ => None,
    }
}

/// A comparison of the shards that this node leads with shard 0.
pub struct Repair {
    shards: u32,
    generations: Vec<(ShardId, u64)>,
    has_libraries: bool,
}

impl Repair {
    /// The pause between two runs.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// Reads the generations of the shards that this node leads. Returns `None` if there is nothing to compare.
    pub fn prepare(replicas: &impl Replicas) -> Option<Repair> {
        if replicas.shards() < 2 {
            return None;
        }
        let mut repair = Repair {
            shards: replicas.shards(),
            generations: Vec::new(),
            has_libraries: false,
        };
        for shard in (0..replicas.shards())
            .map(ShardId)
            .filter(|shard| replicas.leads(*shard))
        {
            if let Some(view) = replicas.read(shard, Freshness::Estimate) {
                repair.generations.push((shard, view.scripts.generation()));
                repair.has_libraries |= !view.scripts.libraries().is_empty();
            }
        }
        (!repair.generations.is_empty()).then_some(repair)
    }

    /// Updates the shards that differ. After a failure the next run tries again.
    pub async fn run(mut self, host: &impl Host) {
        let Some(mut current) = generation(host).await else {
            return;
        };
        let highest = self
            .generations
            .iter()
            .map(|(_, generation)| *generation)
            .max()
            .unwrap_or(0);
        let is_behind = |current| highest > current || current == 0 && self.has_libraries;
        if is_behind(current) {
            let Some(reclaimed) = reclaim(host, self.shards).await else {
                return;
            };
            current = reclaimed;
        }
        // Shard 0 can still look behind in two cases. Libraries of format 1 have no generation, and may differ between shards. Or a node
        // that used format 1 has changed a shard directly, which may then lack a concurrent change. In both cases shard 0's libraries win:
        // raise their generation above all others.
        if is_behind(current) {
            call(host, META, &ADVANCE, &[&highest.to_le_bytes()]).await;
        } else {
            self.generations
                .retain(|(_, generation)| *generation < current);
            if self.generations.is_empty() {
                return;
            }
        }
        let shards = self.generations.iter().map(|(shard, _)| *shard);
        distribute(host, shards.filter(|shard| *shard != META)).await;
    }
}
