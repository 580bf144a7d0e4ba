//! Runs a client's change of the function libraries: first on shard 0, from where it is then copied to the other shards. See
//! [`crate::libraries`].

use std::ops::Range;

use base::{Db, ShardId};
use engine::cross::Halt;
use engine::libraries::{ADOPT, ADVANCE, DELETE};
use engine::{Command, Reply};
use shard::{Commands, Refusal};

use super::Context;
use crate::futures::join_all;
use crate::host::{Host, META, call};
use crate::libraries::{HALTS_MAX, distribute, reach_owners};
use crate::refusals;

/// Runs a client's command that changes the libraries.
pub(crate) async fn change<H: Host>(
    context: &mut Context<'_, H>,
    (command, db, args): (&Command, Db, &[&[u8]]),
) -> Result<Reply<'static>, Refusal> {
    let (host, mut halts) = (context.host, 0);
    let replies = loop {
        let mut commands = Commands::at_once(command, db, args);
        context.client().attach(&mut commands, true);
        // `ADVANCE` raises the libraries' version number (*generation*) and returns it. One runs before the change and one after it, so
        // that a shard that is at the generation `before` needs only this change, and not all libraries.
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
