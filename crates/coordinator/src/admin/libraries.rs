//! Keeps function libraries equal on all shards.
//!
//! A change runs on shard 0 alone, and the same log entry starts a new generation. Every other shard then adopts the complete
//! set of that generation, unless it has a later one. So concurrent changes end in shard 0's order everywhere. After FUNCTION
//! LOAD or DELETE, a shard that has the previous generation gets only that change. [`Repair`]
//! finishes the work of a node that died halfway, or that could not reach a shard. If shard 0 has lost the end of its log, it takes
//! the newest copy back.
//!
//! A transaction that changes the libraries locks all of shard 0, and from format 3 on `FUNCTION` commands wait for that lock.

use std::ops::Range;
use std::time::Duration;

use base::field::Fields;
use base::{Db, Feature, ShardId, SlotRange};
use commands::cross::Halt;
use commands::cross::protocol::{self, AWAIT};
use commands::libraries::{ADOPT, ADVANCE, DELETE, GENERATION, STATE};
use commands::{Command, Reply};
use shard::{Commands, Refusal};

use crate::cross::Context;
use crate::host::{META, call, join_all};
use crate::{Freshness, Host, Replicas, moves, refusals};

/// After this many halts, the client gets `TRYAGAIN`.
const HALTS_MAX: u32 = 32;

/// Runs a client's command that changes the libraries.
pub(crate) async fn change<H: Host>(
    context: &mut Context<'_, H>,
    (command, db, args): (&Command, Db, &[&[u8]]),
) -> Result<Reply<'static>, Refusal> {
    let (host, mut halts) = (context.host, 0);
    let replies = loop {
        let mut commands = Commands::at_once(command, db, args);
        context.client().attach(&mut commands, true);
        // They return the generations before and after the change.
        commands.prepend(&ADVANCE);
        commands.push(&ADVANCE, Db::default(), &[ADVANCE.spec.name.as_bytes()]);
        commands.guard(true);
        let mut replies = host.submit(META, commands).await.outcome?;
        match Halt::split_off(&mut replies) {
            None => break replies,
            Some(_) if halts == HALTS_MAX => return Err(Refusal::Busy),
            Some(halt) => context.follow(META, &halt).await?,
        };
        halts += 1;
    };
    let Ok([_, before, reply, after]) = <[_; 4]>::try_from(replies) else {
        return Err(Refusal::Uncertain);
    };
    let send = async |shards: Range<u32>| {
        let others = || shards.clone().map(ShardId).filter(|shard| *shard != META);
        if let (Reply::Integer(before), Reply::Integer(after)) = (&before, &after) {
            let [before, after] = [before, after].map(|generation| generation.to_le_bytes());
            let is = |verb: &[u8]| args[1].eq_ignore_ascii_case(verb);
            let last = args[args.len() - 1];
            let one: Option<[&[u8]; 4]> = match &reply {
                Reply::Bulk(name) if is(b"load") => Some([&before, &after, name, last]),
                Reply::Ok if is(b"delete") => Some([DELETE, &before, &after, last]),
                _ => None,
            };
            if let Some(one) = one {
                let replies = join_all(others().map(|shard| call(host, shard, &ADOPT, &one))).await;
                if replies.iter().all(|reply| *reply == Reply::Ok) {
                    return true;
                }
            }
        }
        distribute(host, others()).await
    };
    let is_complete = reach_owners(host, send).await;
    Ok(match is_complete || reply.is_error() {
        true => reply,
        false => refusals::LIBRARIES_PENDING,
    })
}

/// `FUNCTION DUMP` for a caller without a session.
///
/// # Errors
/// The error reply.
pub async fn dump(node: &(impl Host + Replicas)) -> Result<Vec<u8>, Reply<'static>> {
    let function = commands::by_name(b"function").expect("FUNCTION is a command");
    for _ in 0..HALTS_MAX {
        let mut commands = Commands::at_once(function, Db::default(), &[b"function", b"dump"]);
        commands.guard(node.format().has(Feature::SharedLibraries));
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

/// Brings a change that a transaction has made on shard 0 to the other shards. Returns whether all have it.
pub(crate) async fn spread(host: &impl Host) -> bool {
    let send = async |shards: Range<u32>| {
        distribute(host, shards.map(ShardId).filter(|shard| *shard != META)).await
    };
    reach_owners(host, send).await
}

/// Has `send` bring a change to all shards that own slots, including those that this node does not know yet. Returns whether all have it.
///
/// A shard that has the change names the targets of its moves so far. Later moves bring it to their targets themselves.
async fn reach_owners(host: &impl Host, send: impl AsyncFn(Range<u32>) -> bool) -> bool {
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
                .map(|shard| moves::survey(host, shard, SlotRange::ALL, 1));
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

/// Has shard 0 adopt any later copy of its libraries from the shards below `shards`. Returns its generation then, if all answered.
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

/// That of shard 0.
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

    /// `None` if there is nothing to compare.
    pub fn prepare(replicas: &impl Replicas) -> Option<Repair> {
        if replicas.shards() < 2 || replicas.format().lacks(Feature::SharedLibraries) {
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
        // Libraries of format 1 have no generation and may differ between shards. A shard is still ahead if a node that
        // used format 1 changed it directly, and may lack a concurrent change then. In both cases shard 0 wins.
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
