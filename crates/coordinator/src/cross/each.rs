//! Commands that run on each of their shards without a transaction: WATCH, reads of the whole keyspace, the script cache,
//! imports, and reads of `READONLY` connections.

use std::rc::Rc;

use base::{Db, Rng, ShardId};
use engine::cross::{self, EXPECT, Halt, SCAN_PART, Scan};
use engine::import::{IMPORT, IMPORTED, atomic};
use engine::split::{Gather, Route, Split};
use engine::transaction::WATCH;
use engine::{Command, Reply, Role};
use shard::{Commands, Refusal};

use super::scope::Scope;
use super::{Call, Context, unlocked};
use crate::cross::TransactionHost;
use crate::futures::join_all;

/// How often a read is sent to its shards while one of them halts it (returns it unrun, for a lock or a moved slot). After that, it runs as
/// a transaction, whose locks stop slots from moving.
const READ_HALTS_MAX: u32 = 8;
/// How often a halted write or SCAN page is retried before it is refused.
const HALTS_MAX: u32 = 32;
/// The most commands that run [concurrently](run_side_by_side).
const SIDE_BY_SIDE_MAX: usize = 128;

/// Routes a call that needs no data flow between shards, and returns `None` for any other. A script gets a route only if its declared keys
/// are in one shard.
pub(super) fn route_of_parts<'c>(call: &'c Call<'_>, slots: &base::SlotMap) -> Option<Route<'c>> {
    let spec = &call.command.spec;
    match cross::runs_script(spec) {
        true => Some(engine::split::route(spec, &call.args, slots))
            .filter(|route| matches!(route, Route::One(_))),
        false => cross::route(spec, &call.args, slots),
    }
}

/// Runs a call on each of its shards. All parts are sent again if one of them halts, so a write must be idempotent.
pub(super) async fn run<H: TransactionHost>(
    context: &mut Context<'_, H>,
    call: &Call<'_>,
) -> Result<Reply<'static>, Refusal> {
    if call.command.spec.role == Role::ListKeys && !context.client().stale {
        return super::cut::read(context, call, Gather::Append).await;
    }
    if call.command.spec.split == Split::ByCursor {
        return scan(context, call).await;
    }
    // Refuse an import batch here if one of its commands names a database that does not exist. Otherwise only the shard that gets that
    // command would refuse the batch, and the others would apply their parts.
    if call.command.id == IMPORT.id
        && engine::import::exceeds_db_count(&call.args, context.host.db_count())
    {
        return Ok(crate::refusals::text("ERR syntax error"));
    }
    let (is_write, mut has_written) = (call.command.handler.is_write(), false);
    let import_format = (context.client().format).filter(|_| call.command.id == IMPORT.id);
    for _ in 0..if is_write { HALTS_MAX } else { READ_HALTS_MAX } {
        if let Some(format) = import_format
            && atomic::has_flows(&call.args, &context.slots, format)
        {
            let reply = Box::pin(super::transaction::run(context, call, (false, false))).await?;
            if let Some(reply) = super::split::import_reply(&call.args, reply) {
                return Ok(reply);
            }
        }
        let (parts, gather) = if let Some(format) = import_format {
            let parts = engine::import::parts(&call.args, &context.slots, format);
            (parts, Some(Gather::Append))
        } else if let Some(route) = route_of_parts(call, &context.slots) {
            cross::parts_of(route, &call.args)
        } else {
            break;
        };
        let (mut replies, mut halts, mut refusal) = (Vec::new(), Vec::new(), None);
        let sending = &*context;
        let sent = parts.into_iter().map(async |part| {
            let outcome = send_part(sending, (call.command, call.db), part.shard, &part.args).await;
            (part.shard, part.places, outcome)
        });
        let mut outcomes = join_all(sent).await;
        outcomes.sort_by_key(|(shard, ..)| *shard);
        for (shard, places, outcome) in outcomes {
            match outcome {
                Ok(Err(halt)) => halts.push((shard, halt)),
                Ok(Ok(reply)) => {
                    has_written |= is_write;
                    context.written.extend(is_write.then_some(shard));
                    replies.push((places, reply));
                }
                Err(new) => {
                    has_written |= is_write && new == Refusal::Uncertain;
                    refusal = refusal.or(Some(new));
                }
            }
        }
        // If `SCRIPT LOAD` or `SCRIPT EXISTS` has reached some shards, ignore a shard that is busy with a script. EVALSHA finds a script at
        // any shard.
        if !replies.is_empty() && cross::suffices_at_any_shard(&call.command.spec, &call.args) {
            refusal = refusal.filter(|it| *it != Refusal::ScriptBusy);
        }
        if refusal.is_none() && halts.is_empty() {
            let is_one_moment = replies.len() == 1 || context.client().stale;
            let reply = cross::merge(gather, replies, context.rng.draw());
            // A null reply to RANDOMKEY says that the database is empty. But a key may have moved to a shard that had already answered, so
            // ask again with a consistent cut.
            if reply == Reply::Null && call.command.spec.role == Role::PickKey && !is_one_moment {
                return Box::pin(super::cut::read(context, call, Gather::AnyOne)).await;
            }
            return Ok(reply);
        }
        refusal = refusal.filter(|_| !context.has_lost_shards());
        for (shard, halt) in halts {
            if refusal.is_none() {
                refusal = context.follow(shard, &halt).await.err();
            }
        }
        if let Some(refusal) = refusal {
            // The commands with subcommands are SCRIPT and FUNCTION. Here they only read or change a cache, so a partial effect needs no
            // `UNCERTAIN`.
            let is_cache =
                refusal == Refusal::ScriptBusy && !call.command.spec.subcommands.is_empty();
            return Err(if has_written && !is_cache {
                Refusal::Uncertain
            } else {
                refusal
            });
        }
    }
    match is_write || call.command.id == IMPORTED.id {
        true if has_written => Err(Refusal::Uncertain),
        true => Err(Refusal::Busy),
        false => Box::pin(super::transaction::run(context, call, (false, false))).await,
    }
}

/// The number of leading commands that are all `SCRIPT LOAD` or all `SCRIPT EXISTS`. Such a run can be retried as a whole.
pub(super) fn on_caches(calls: &[Call<'_>]) -> usize {
    let role = |call: &Call<'_>| call.command.spec.called(&call.args).map(|it| it.role);
    let is_same = |call: &&Call<'_>| {
        cross::suffices_at_any_shard(&call.command.spec, &call.args)
            && role(call) == role(&calls[0])
    };
    calls.iter().take_while(is_same).count()
}

/// Runs [script cache commands](on_caches) with one request to each shard. If no replies are returned, they must run one by one.
pub(super) async fn run_on_caches<H: TransactionHost>(
    context: &mut Context<'_, H>,
    calls: &[Call<'_>],
) -> Result<Vec<Reply<'static>>, Refusal> {
    let Some(Route::Several(parts, gather)) = route_of_parts(&calls[0], &context.slots) else {
        return Ok(Vec::new());
    };
    let sending = &*context;
    let sent = parts.iter().map(async |part| {
        let (mut commands, belief) = (
            Commands::default(),
            cross::belief(&sending.slots, part.shard),
        );
        commands.push(&EXPECT, Db::default(), &[b"expect", &belief]);
        calls
            .iter()
            .for_each(|call| commands.push_at_once(call.command, call.db, &call.args));
        let checks = 1 + usize::from(sending.attach(&mut commands, part.shard));
        let mut replies = sending.host.submit(part.shard, commands).await.outcome?;
        let is_whole =
            Halt::split_off(&mut replies).is_none() && replies.len() == checks + calls.len();
        Ok(is_whole.then(|| replies.into_iter().skip(checks)))
    });
    let outcomes: Vec<Result<_, Refusal>> = join_all(sent).await;
    let has_written = outcomes
        .iter()
        .any(|it| matches!(it, Ok(_) | Err(Refusal::Uncertain)));
    let mut shards = match outcomes.into_iter().collect::<Result<Option<Vec<_>>, _>>() {
        Ok(Some(shards)) => shards,
        Ok(None) | Err(Refusal::ScriptBusy) => return Ok(Vec::new()),
        Err(_) if context.has_lost_shards() => return Ok(Vec::new()),
        Err(refusal) => {
            return Err(if has_written {
                Refusal::Uncertain
            } else {
                refusal
            });
        }
    };
    context.written.extend(parts.iter().map(|part| part.shard));
    let merge = |_| {
        let replies = shards
            .iter_mut()
            .filter_map(|it| Some((Vec::new(), it.next()?)));
        gather.gather(replies.collect(), 0)
    };
    Ok(calls.iter().map(merge).collect())
}

/// The number of leading commands that can run [concurrently](run_side_by_side), or 0 if one request can carry them all.
pub(super) fn independent(calls: &[Call<'_>], scopes: &[Scope]) -> usize {
    // A read must not overtake the WATCH before it.
    let is_independent = |call: &&Call<'_>| match calls[0].command.id == WATCH.id {
        true => call.command.id == WATCH.id,
        false => {
            let (spec, is_read) = (&call.command.spec, !call.command.handler.is_write());
            is_read && cross::spans_keyspace(spec) && spec.role != Role::ListKeys
        }
    };
    let count = calls
        .iter()
        .take(SIDE_BY_SIDE_MAX)
        .take_while(is_independent)
        .count();
    let is_one_request = scopes[..count]
        .iter()
        .all(|it| it.shard().is_some() && *it == scopes[0]);
    if is_one_request { 0 } else { count }
}

/// Runs calls of WATCH, or of SCAN, DBSIZE and RANDOMKEY, concurrently. None of them promises a consistent view of all shards. Returns the
/// replies before the first refusal, and the refusal.
pub(super) async fn run_side_by_side<H: TransactionHost>(
    context: &mut Context<'_, H>,
    calls: &[Call<'_>],
) -> (Vec<Reply<'static>>, Option<Refusal>) {
    let (mut seeds, parent) = (Rng::new(context.rng.draw()), &*context);
    let each = calls.iter().enumerate().map(|(position, call)| {
        let rng = Rng::new(seeds.draw());
        async move {
            let mut own = Context {
                slots: Rc::clone(&parent.slots),
                rng,
                written: &mut Vec::new(),
                timed_out: parent.timed_out.clone(),
                ..*parent
            };
            (position, run(&mut own, call).await)
        }
    });
    let mut outcomes = join_all(each).await;
    outcomes.sort_by_key(|(position, _)| *position);
    context.refresh_slots();
    let refusal = outcomes.iter().find_map(|it| it.1.as_ref().err().copied());
    (
        outcomes.into_iter().map_while(|it| it.1.ok()).collect(),
        refusal,
    )
}

/// Sends one shard its part of a command. Returns the reply, or the halt of that part or of the slot map check that precedes it.
async fn send_part<H: TransactionHost>(
    context: &Context<'_, H>,
    (command, db): (&'static Command, Db),
    shard: ShardId,
    args: &[&[u8]],
) -> Result<Result<Reply<'static>, Halt>, Refusal> {
    let spec = &command.spec;
    let add = |commands: &mut Commands| {
        if cross::needs_all_slots(spec) && spec.split != Split::ByCursor
            || command.id == SCAN_PART.id
        {
            let belief = cross::belief(&context.slots, shard);
            commands.push(&EXPECT, Db::default(), &[b"expect", &belief]);
        }
        commands.push_at_once(command, db, args);
        context.attach(commands, shard);
    };
    let is_read = !command.handler.is_write();
    let replies = if is_read && cross::spans_keyspace(spec) && !context.client().stale {
        unlocked::read(context.host, shard, &[], add).await?
    } else {
        let mut commands = Commands::default();
        add(&mut commands);
        context.host.submit(shard, commands).await.outcome?
    };
    Ok(Halt::or_last(replies))
}

/// Runs one SCAN call. A shard checks that it owns the cursor's slot, and stops where its range ends. If key families (key prefixes with
/// owners of their own) give a slot several owners, each of them instead checks that it owns exactly the slots that this node's map gives
/// it.
async fn scan<H: TransactionHost>(
    context: &mut Context<'_, H>,
    call: &Call<'_>,
) -> Result<Reply<'static>, Refusal> {
    let (mut scan, mut halts) = (Scan::new(&call.args), 0);
    while halts < HALTS_MAX {
        let ((shards, command, args), sending) = (scan.call(&context.slots), &*context);
        let sent = shards.into_iter().map(async |shard| {
            (
                shard,
                send_part(sending, (command, call.db), shard, &args).await,
            )
        });
        let mut outcomes = join_all(sent).await;
        outcomes.sort_by_key(|(shard, _)| *shard);
        let (mut pages, parts) = (Vec::new(), outcomes.len());
        for (shard, outcome) in outcomes {
            match outcome {
                Ok(Ok(page)) => pages.push(page),
                Ok(Err(halt)) => drop(context.follow(shard, &halt).await?),
                Err(_) if context.has_lost_shards() => break,
                Err(refusal) => return Err(refusal),
            }
        }
        if pages.len() < parts {
            halts += 1;
        } else if let Some(reply) = scan.take(pages, &context.slots) {
            return Ok(reply);
        }
    }
    Err(Refusal::Busy)
}
