//! Turns the next commands of a connection into units of a batch, and assembles their replies from those of the shards.
//!
//! A *unit* is an atomic command or MULTI. A connection's units in one batch form a *member*, and a `Draft` is a batch under construction.

use std::rc::Rc;

use base::{ShardId, SlotMap};
use engine::cross::batch::{self, Verdict};
use engine::messages::QUEUED;
use engine::split::{Gather, Route};
use engine::transaction::{self, EXEC, WATCH};
use engine::{Reply, Traits, cross};
use keyspace::TransactionId;

use super::Lane;
use super::draft::{Answer, Draft, Mailbox};
use crate::cross::scope::Scope;
use crate::cross::{Call, TransactionHost};

/// A larger command is worth a transaction of its own.
const UNIT_BYTES: usize = 256 << 10;
/// A MULTI with more watched keys also gets a transaction of its own.
const WATCHED_MAX: usize = 64;

/// The outcome of a connection's commands in a batch.
#[derive(Default)]
pub(crate) struct Progress {
    /// The replies to the commands that have run, or may have; `None` where one is lost.
    pub(crate) replies: Vec<Option<Reply<'static>>>,
    /// Why the next command has not run, unless the batch was merely full.
    pub(crate) verdict: Option<Verdict>,
    /// The number of commands that have run, counting those inside a MULTI. `shards` lists the shards on which they ran.
    pub(crate) commands: usize,
    pub(crate) shards: Vec<ShardId>,
}

/// Returns `None` if the reply is only a placeholder, which a replica sends for a reply that it has not kept.
#[inline]
pub(super) fn unless_lost(reply: Reply<'static>) -> Option<Reply<'static>> {
    (!reply.is_halted()).then_some(reply)
}

/// How the replies to a command's parts combine into its reply.
enum Shape {
    Whole,
    /// The command was split across shards. For each part, the positions of its keys among those of the command.
    Split(Gather, Vec<Vec<u32>>),
    Exec(Vec<Shape>),
}

/// Whether a command can be a unit, and if so whether it writes.
#[inline]
pub(crate) fn admit(call: &Call<'_>, scope: Scope, slots: &SlotMap) -> Option<bool> {
    if call.bytes.len() > UNIT_BYTES {
        return None;
    }
    // WATCH runs only in a batch of writes.
    if call.command.id == WATCH.id {
        return scope.shard().map(|_| true);
    }
    if call.command.id != EXEC.id {
        let has_route = scope.shard().is_some() || scope == Scope::Split;
        return (has_route && batch::admits(call.command, &call.args))
            .then(|| call.command.handler.is_write());
    }
    let (mut writes, mut shows_time) = (false, false);
    for queued in Call::all(call.args[2]) {
        let spec = &queued.command.spec;
        batch::admits(queued.command, &queued.args).then_some(())?;
        cross::route(spec, &queued.args, slots)?;
        writes |= queued.command.handler.is_write();
        shows_time |= spec.has(Traits::SHOWS_TIME);
    }
    let watched = transaction::watched(call.args[1]).count();
    // In a batch of reads, each shard uses its own clock. So a read-only MULTI whose replies depend on the time, as `TTL` does, cannot
    // join.
    let fits = match writes {
        true => watched <= WATCHED_MAX,
        false => watched == 0 && !shows_time && !call.args[2].is_empty(),
    };
    fits.then_some(writes)
}

/// Runs as many of these [admitted](admit) commands as the next batch takes. Each comes with its shard, if it has only one. `seed` is
/// random, and `client` is the client's number if the simulator traces its transactions.
pub(crate) async fn run<'c>(
    host: &impl TransactionHost,
    slots: &SlotMap,
    calls: impl ExactSizeIterator<Item = (&'c Call<'c>, Option<ShardId>)>,
    writes: bool,
    (seed, client): (u64, Option<usize>),
    receipt: Option<TransactionId>,
) -> Progress {
    let batcher = host.batcher();
    let lane = if writes {
        &batcher.writes
    } else {
        &batcher.reads
    };
    let (count, mut calls) = (calls.len(), calls.peekable());
    let is_silent =
        |(call, shard): &(&Call<'_>, Option<ShardId>)| uses_silent(lane, call, *shard, slots);
    if calls.peek().is_none_or(is_silent) {
        return Progress {
            verdict: Some(Verdict::Alone),
            ..Progress::default()
        };
    }
    let joined = {
        let mut drafts = lane.drafts.borrow_mut();
        if drafts.back().is_none_or(Draft::is_full) {
            drafts.push_back(Draft::default());
        }
        let draft = drafts.back_mut().expect("there is one");
        let mailbox = draft.add_member(count, seed, client);
        draft.last_member().receipt = receipt;
        Joined::new(draft, mailbox, calls.take_while(|it| !is_silent(it)), slots)
    };
    if lane.is_due() {
        batcher.wake();
    }
    joined.progress(seed).await
}

/// A member whose units are in a draft.
pub(super) struct Joined {
    mailbox: Rc<Mailbox<Answer>>,
    /// The shapes other than [`Shape::Whole`], each with the index of its unit.
    shapes: Vec<(usize, Shape)>,
    /// The shards used, each with the first unit that has a command there.
    pub(super) shards: Vec<(ShardId, usize)>,
}

impl Joined {
    /// Adds commands to the last member until the draft is full.
    #[inline]
    pub(super) fn new<'c>(
        draft: &mut Draft,
        mailbox: Rc<Mailbox<Answer>>,
        calls: impl Iterator<Item = (&'c Call<'c>, Option<ShardId>)>,
        slots: &SlotMap,
    ) -> Joined {
        let (mut shapes, mut shards) = (Vec::new(), Vec::new());
        for (unit, (call, shard)) in calls.enumerate() {
            let mut uses = |shard| {
                if !shards.iter().any(|(other, _)| *other == shard) {
                    shards.push((shard, unit));
                }
            };
            match add_unit(draft, call, shard, slots, &mut uses) {
                Shape::Whole => {}
                shape => shapes.push((unit, shape)),
            }
            if draft.is_full() {
                break;
            }
        }
        Joined {
            mailbox,
            shapes,
            shards,
        }
    }

    pub(super) async fn progress(self, seed: u64) -> Progress {
        let (answer, mut shapes, mut shards) =
            (self.mailbox.answer().await, self.shapes, self.shards);
        shapes.retain(|(unit, _)| *unit < answer.units);
        shards.retain(|(_, first_unit)| *first_unit < answer.units);
        let commands =
            answer.units - shapes.len() + shapes.iter().map(|it| it.1.commands()).sum::<usize>();
        let mut replies = answer.replies;
        if !shapes.is_empty() {
            let (mut parts, mut shapes) = (replies.into_iter(), shapes.into_iter().peekable());
            let reply = |unit| {
                let shape = shapes
                    .next_if(|it| it.0 == unit)
                    .map_or(Shape::Whole, |it| it.1);
                shape.reply(&mut parts, seed)
            };
            replies = (0..answer.units).map(reply).collect();
        }
        replies.truncate(answer.units);
        Progress {
            replies,
            verdict: answer.verdict,
            commands,
            shards: shards.into_iter().map(|(shard, _)| shard).collect(),
        }
    }
}

#[inline]
fn uses_silent(lane: &Lane, call: &Call<'_>, shard: Option<ShardId>, slots: &SlotMap) -> bool {
    let is_silent = |key| lane.silence.is_silent(slots.owner_of_key(key));
    let names_silent = |call: &Call<'_>| {
        let mut keys = call.command.spec.key_positions(&call.args);
        keys.any(|at| lane.silence.is_silent(slots.owner_of_key(call.args[at])))
            || call.command.id == QUEUED.id && lane.silence.is_silent(ShardId(0))
    };
    match shard {
        _ if !lane.silence.has_silent() => false,
        _ if call.command.id == EXEC.id => {
            transaction::watched(call.args[1]).any(|(_, _, key)| is_silent(key))
                || Call::all(call.args[2]).any(|queued| names_silent(&queued))
        }
        Some(shard) => lane.silence.is_silent(shard),
        None => names_silent(call),
    }
}

/// Adds a call to the draft as one unit. `uses` is called with the shard of each command.
#[inline]
fn add_unit(
    draft: &mut Draft,
    call: &Call<'_>,
    shard: Option<ShardId>,
    slots: &SlotMap,
    uses: &mut impl FnMut(ShardId),
) -> Shape {
    draft.add_unit(shard, call.bytes.len());
    let is_exec = call.command.id == EXEC.id;
    if let Some((_, units)) = &mut draft.last_member().trace {
        let bytes = if is_exec { call.args[2] } else { call.bytes };
        let writes = Call::all(bytes).any(|it| it.command.handler.is_write());
        units.push((bytes.to_vec(), writes));
    }
    if !is_exec {
        draft.publishes |= call.command.id == QUEUED.id;
        return add_command(draft, call, shard, slots, uses);
    }
    for watched in transaction::watched(call.args[1]) {
        draft.watch(slots.owner_of_key(watched.2), watched);
    }
    let queued = Call::all(call.args[2]).map(|it| {
        // A `PUBLISH` goes to shard 0 even if the keys are all on another shard: only shard 0 can keep the messages of all units in order.
        let publishes = it.command.id == QUEUED.id;
        draft.publishes |= publishes;
        add_command(draft, &it, shard.filter(|_| !publishes), slots, uses)
    });
    Shape::Exec(queued.collect())
}

#[inline]
fn add_command(
    draft: &mut Draft,
    call: &Call<'_>,
    shard: Option<ShardId>,
    slots: &SlotMap,
    uses: &mut impl FnMut(ShardId),
) -> Shape {
    let mut push = |shard, split: Option<&[&[u8]]>| {
        uses(shard);
        draft.push(shard, call, split);
    };
    let route = || cross::route(&call.command.spec, &call.args, slots);
    match shard.map(Route::One).or_else(route) {
        Some(Route::One(shard)) => {
            push(shard, None);
            Shape::Whole
        }
        Some(Route::Several(parts, gather)) => {
            let places = parts.into_iter().map(|part| {
                push(part.shard, Some(&part.args));
                part.places
            });
            Shape::Split(gather, places.collect())
        }
        _ => unreachable!("it was admitted by this map"),
    }
}

impl Shape {
    fn commands(&self) -> usize {
        match self {
            Shape::Exec(queued) => queued.len(),
            _ => 1,
        }
    }

    /// Combines the replies to the parts. It consumes all of them, even if one is lost.
    #[inline]
    fn reply(
        self,
        parts: &mut impl Iterator<Item = Option<Reply<'static>>>,
        seed: u64,
    ) -> Option<Reply<'static>> {
        match self {
            Shape::Whole => parts.next().flatten(),
            Shape::Split(gather, places) => {
                let part = |places| Some((places, parts.next().flatten()?));
                let replies: Vec<_> = places.into_iter().map(part).collect();
                Some(gather.gather(replies.into_iter().collect::<Option<_>>()?, seed))
            }
            Shape::Exec(queued) => {
                let replies: Vec<_> = queued.into_iter().map(|it| it.reply(parts, seed)).collect();
                replies.into_iter().collect::<Option<_>>().map(Reply::Array)
            }
        }
    }
}
