//! Splits the commands of a transaction into work for each shard, and assembles their replies from those of the shards.
//!
//! A command whose data flows between shards is *speculated*: it runs without effect in *steps* from shard to shard, which yields its reply
//! and the single-shard writes to commit.
//!
//! Speculation takes no locks of its own. The commit *validates* it: each shard checks that the keys that were read are unchanged.

mod bulk;
mod import;
mod steps;
mod stretch;
mod terms;

use std::collections::BTreeMap;
use std::rc::Rc;

use base::spare::Reservation;
use base::{Db, Feature, ShardId, SlotMap, Timestamp};
use engine::cross::step::{BYTES_MAX, Mode, Progress, STEP, Step, Stop};
use engine::cross::{self, Halt, SOURCE, STRETCH, Work};
use engine::libraries::ADVANCE;
use engine::split::Gather;
use engine::transient::stops_pipeline;
use engine::{Command, Flags, Reply, Role, Traits, by_name, transaction};
use shard::{Confirmation, Refusal};

pub(super) use self::bulk::only_shard;
pub(super) use self::import::import_reply;
pub(super) use self::steps::is_on_keys;

use self::steps::Chain;
use super::{Call, Context, request, send_all};
use crate::host::{Host, META};
use crate::refusals::{self, text};

/// The size limit of the replies to a *stretch*: consecutive commands of a pipeline that commit together. Each shard gets an equal part.
const STRETCH_REPLY_BYTES: u64 = 256 << 20;

const TOO_LARGE: Reply<'static> = cross::step::MOVES_TOO_MUCH;
const NO_MEMORY: Reply<'static> = text(
    "OOM the command needs more memory than a node has for copies between shards; nothing was written; split it up, or give its keys one {tag}",
);
const CALL_AFTER_CHANGE: Reply<'static> = text(
    "ERR with several shards, a transaction cannot call a function after it has changed the libraries; nothing was written; send the change by itself",
);
pub(super) const NOSCRIPT: Reply<'static> = text("NOSCRIPT No matching script. Please use EVAL.");

/// Speculation that adds commands of this size is [large](SplitRequest::is_large).
const LARGE_BYTES: usize = 1 << 20;

/// Why an attempt has failed. The attempt had no effect, unless its replies were lost or the refusal is `Uncertain`.
pub(super) enum Failure {
    /// The attempt conflicted with another transaction. A retry may succeed.
    Conflict,
    /// A retry may succeed, and no lock conflict was involved.
    Again,
    /// A participant has halted the attempt, usually because its slots have moved.
    Halted(Halt),
    /// A watched key has changed.
    Watched,
    /// The error for the client.
    Error(Reply<'static>),
    Refused(Refusal),
    /// The transaction has committed, but only these replies have arrived.
    RepliesLost(Vec<Option<Reply<'static>>>),
}

impl From<Refusal> for Failure {
    /// Converts the refusal of a request that precedes the commit decision.
    fn from(refusal: Refusal) -> Failure {
        match refusal {
            Refusal::OtherTerm => Failure::Again,
            refusal => Failure::Refused(refusals::without_effect(refusal)),
        }
    }
}

/// Where the reply to a command comes from.
enum Source {
    Known(Reply<'static>),
    /// The command was split into parts. For each: its shard, its position among that shard's commands, and the positions of its keys.
    Parts(Option<Gather>, Vec<(ShardId, usize, Vec<u32>)>),
}

/// The commands of one attempt, divided by shard.
#[derive(Default)]
pub(super) struct SplitRequest {
    seed: u64,
    /// The slot map by which the commands are routed.
    pub(super) slots: Rc<SlotMap>,
    pub(super) work: BTreeMap<ShardId, Work>,
    /// The commands with which each shard's `work` begins: for a stretch, the one that limits the size of its replies.
    first_work: Work,
    /// The time at which speculation runs, once that is fixed.
    pub(super) time: Option<Timestamp>,
    /// The latest time that a shard has reported.
    pub(super) until: Timestamp,
    /// The first expiry among the keys that the prepared shards have locked only for reading, or an earlier limit while a shard's clock is
    /// being corrected. The transaction's time must be earlier, since removing an expired key needs an exclusive lock.
    pub(super) expires_at: Option<Timestamp>,
    /// The transaction changes the function libraries of shard 0, and the other shards must get them after the commit.
    pub(super) changes_libraries: bool,
    /// The replies to each shard's commands.
    pub(super) replies: BTreeMap<ShardId, Vec<Reply<'static>>>,
    sources: Vec<Source>,
    /// A reply may depend on the time to the millisecond, as a TTL does.
    shows_time: bool,
    /// The number of steps so far, and whether the last one read only keys of its own shard that were neither locked nor about to expire.
    steps: (usize, bool),
    /// The scripts of EVAL and SCRIPT LOAD calls, for an EVALSHA later in the transaction.
    scripts: Vec<Vec<u8>>,
    /// The commands that the transaction's scripts have called, concatenated. They are reported to the client's script observer after the
    /// commit.
    pub(super) trace: Vec<u8>,
    /// The transaction has flushed the script cache, so only `scripts` can be found.
    has_flushed_scripts: bool,
    /// The memory of the keys that speculation has read.
    read_bytes: usize,
    /// The size of the commands that speculation has added.
    staged_bytes: usize,
    chain: Chain,
    /// Commands before this position are speculated one by one, without trying `speculate_in_bulk`.
    bulk_from: usize,
    /// [`Confirmation::Later`] if leaders may answer steps without confirming their leadership, because the commit will confirm it.
    pub(super) confirmation_of_steps: Confirmation,
    /// For each shard whose leader has answered a step in that way, the leader's Raft term.
    unconfirmed: BTreeMap<ShardId, u64>,
}

impl SplitRequest {
    /// `locked_at` is a time after the transaction got its locks, if it has any.
    pub(super) fn new(
        seed: u64,
        watched: &[u8],
        slots: &Rc<SlotMap>,
        locked_at: Option<Timestamp>,
    ) -> SplitRequest {
        let mut split = SplitRequest {
            seed,
            slots: Rc::clone(slots),
            until: locked_at.unwrap_or_default(),
            ..SplitRequest::default()
        };
        for (db, version, key) in transaction::watched(watched) {
            split
                .work
                .entry(slots.owner_of_key(key))
                .or_default()
                .watch(db, key, version);
        }
        split
    }

    pub(super) fn has_writes(&self) -> bool {
        self.work.values().any(Work::has_writes)
    }

    /// The shards that it writes to.
    pub(super) fn written(&self) -> impl Iterator<Item = ShardId> {
        let writing = self.work.iter().filter(|(_, work)| work.has_writes());
        writing.map(|(shard, _)| *shard)
    }

    fn work_at(&self, shard: ShardId) -> &Work {
        self.work.get(&shard).unwrap_or(&self.first_work)
    }

    fn work_mut(&mut self, shard: ShardId) -> &mut Work {
        (self.work.entry(shard)).or_insert_with(|| self.first_work.clone())
    }

    fn size_bytes(&self) -> usize {
        self.work.values().map(Work::size_bytes).sum()
    }

    /// Reserves the memory for a request that carries the speculated commands and `more_bytes`. The request holds one copy, and the log or
    /// a peer connection another. The front end has already reserved memory for the client's own commands.
    pub(super) fn reserve(
        &self,
        host: &impl Host,
        more_bytes: usize,
    ) -> Result<Reservation, Refusal> {
        let (mut reserved, bytes) = (Reservation::default(), 2 * (self.staged_bytes + more_bytes));
        match bytes == 0 || (host.spare()).is_none_or(|it| it.reserve(&mut reserved, bytes)) {
            true => Ok(reserved),
            false => Err(Refusal::Busy),
        }
    }

    /// Whether speculation has added so many bytes of commands that the shards will take about as long to vote as the speculation took.
    pub(super) fn is_large(&self) -> bool {
        self.staged_bytes >= LARGE_BYTES
    }

    /// Whether the reads need no validation, because a single step has read all that the transaction needs, at one moment.
    pub(super) fn is_valid(&self) -> bool {
        self.steps == (1, true)
    }

    /// Adds the commands, and speculates those whose data flows between shards.
    pub(super) async fn build<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
    ) -> Result<(), Failure> {
        if context.is_stretch {
            let limit = STRETCH_REPLY_BYTES / u64::from(context.slots.shards());
            let args = [STRETCH.spec.name.as_bytes(), &limit.to_le_bytes()];
            self.first_work.push(&STRETCH, Db::default(), &args);
            self.first_work.set_savepoint();
        }
        let added = self.add(context, calls).await;
        let ended = self.end_chain(context).await;
        added.and(ended)
    }

    async fn add<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
    ) -> Result<(), Failure> {
        let mut known_bytes = 0;
        while let rest @ [call, ..] = &calls[self.sources.len()..] {
            let spec = &call.command.spec;
            if call.command.id == engine::import::IMPORT.id {
                self.add_import(context, call).await?;
                continue;
            }
            self.shows_time |= !context.is_stretch && spec.has(Traits::SHOWS_TIME);
            match spec.called(&call.args) {
                Some(sub)
                    if spec.role == Role::Libraries
                        && (self.changes_libraries || sub.flags.contains(Flags::WRITE)) =>
                {
                    self.use_libraries(call, &ADVANCE);
                    self.changes_libraries = true;
                    continue;
                }
                // Libraries have no lock of their own: a transaction that changes them locks all of shard 0. Adding `DBSIZE`, which locks
                // the whole shard too, makes this read wait for such a transaction.
                Some(sub) if matches!(sub.role, Role::ReadLibraries | Role::FunctionStats) => {
                    self.use_libraries(call, by_name(b"dbsize").expect("DBSIZE is a command"));
                    continue;
                }
                None if self.changes_libraries && calls_function(call) => {
                    return Err(Failure::Error(CALL_AFTER_CHANGE));
                }
                Some(sub) if sub.role == Role::LoadScript => {
                    self.scripts.push(call.args[2].to_vec());
                }
                Some(sub) if sub.role == Role::FlushScripts && is_flush_mode(&call.args[2..]) => {
                    self.scripts.clear();
                    self.has_flushed_scripts = true;
                }
                _ => {}
            }
            let failing = cross::without_missing_dbs(spec, &call.args, || context.host.db_count());
            let args = failing.as_deref().unwrap_or(&call.args);
            if let Some(route) = cross::route(spec, args, &context.slots) {
                let (parts, gather) = cross::parts_of(route, args);
                let parts = parts.into_iter().map(|part| {
                    let position =
                        self.work_mut(part.shard)
                            .push(call.command, call.db, &part.args);
                    (part.shard, position, part.places)
                });
                let source = Source::Parts(gather, parts.collect());
                self.sources.push(source);
                continue;
            }
            let spans = |call| only_shard(call, &context.slots).is_none();
            let is_stretch = context.is_stretch && cross::runs_script(spec);
            let mut replies = match is_stretch && rest.iter().any(spans) {
                true => Box::pin(self.speculate_stretch(context, rest)).await?,
                false => self.speculate_in_bulk(context, rest).await?,
            };
            if replies.is_empty() {
                replies = self.speculate(context, rest).await?;
            }
            if let Some(error) = stopping_error(context, rest, &replies) {
                return Err(Failure::Error(error.clone()));
            }
            known_bytes += replies.iter().map(Reply::size_bytes).sum::<usize>();
            if known_bytes > BYTES_MAX && calls.len() > 1 {
                return Err(Failure::Error(TOO_LARGE));
            }
            self.sources.extend(replies.into_iter().map(Source::Known));
        }
        match self.size_bytes() > BYTES_MAX {
            true => Err(Failure::Error(TOO_LARGE)),
            false => Ok(()),
        }
    }

    /// Adds a `FUNCTION` command for shard 0 alone, followed by `locking`, a command that locks all of that shard. See
    /// [`crate::libraries`].
    fn use_libraries(&mut self, call: &Call<'_>, locking: &Command) {
        let work = self.work.entry(META).or_default();
        let position = work.push(call.command, call.db, &call.args);
        work.push(locking, call.db, &[locking.spec.name.as_bytes()]);
        let parts = vec![(META, position, Vec::new())];
        self.sources.push(Source::Parts(None, parts));
    }

    /// Builds a speculation step for a shard. It carries the transaction's commands for that shard, and `adjust` adds the call to run.
    fn step<'s, H>(
        &'s self,
        context: &Context<'_, H>,
        shard: ShardId,
        adjust: impl FnOnce(&mut Step<'s>),
    ) -> shard::Commands {
        let mut step = Step {
            time: self.time,
            not_before: self.until,
            seed: self.seed,
            position: self.sources.len() as u32,
            ops: self.work_at(shard).ops(),
            call: &[],
            record: &[],
            script: &[],
            shows_calls: context.client().caller.shows_calls,
            copies_claim_order: true,
            copies_parts: true,
            has_extensions: true,
            slots: &[],
            mode: Mode::Alone,
        };
        adjust(&mut step);
        let mut slots = Vec::new();
        if self.slots.epoch() > 0 {
            self.slots.encode(&mut slots);
        }
        let step = Step {
            slots: &slots,
            ..step
        };
        let mut commands = context.request(&STEP, &step.encode());
        commands.set_caller(&context.client().caller);
        if context.client().no_touch {
            commands.set_no_touch();
        }
        commands
    }

    fn note(&mut self, reply: Reply<'static>) -> Result<Progress, Failure> {
        let mut progress = Progress::of(reply).map_err(failure_of_step)?;
        match progress.outcome {
            Err(Stop::TooLarge) => return Err(Failure::Error(TOO_LARGE)),
            Err(Stop::NoMemory) => return Err(Failure::Error(NO_MEMORY)),
            _ => {}
        }
        self.until = self.until.max(progress.now).max(progress.time);
        self.steps = (self.steps.0 + 1, progress.is_valid);
        if progress.is_rolled_back {
            self.work.values_mut().for_each(Work::roll_back);
            self.chain.roll_back();
        }
        for (shard, work) in std::mem::take(&mut progress.work) {
            self.staged_bytes += work.size_bytes();
            self.read_bytes += self.work_mut(shard).extend(work);
        }
        self.trace.append(&mut progress.trace);
        Ok(progress)
    }

    /// Keeps the script of an EVAL for an EVALSHA later in the transaction.
    fn note_script(&mut self, call: &Call<'_>) {
        if let Some((called, text)) = cross::script_of(call.command, &call.args)
            && called.spec.role == Role::Eval
            && called.handler.is_write()
            && self.scripts.last().is_none_or(|last| last != text)
        {
            self.scripts.push(text.to_vec());
        }
    }

    /// Finds a script in this transaction or at any shard. EVAL caches a script only at the shard of its first key.
    async fn find_script<H: Host>(
        &self,
        context: &Context<'_, H>,
        digest: &[u8],
    ) -> Result<Option<Vec<u8>>, Refusal> {
        if let Some(script) = self
            .scripts
            .iter()
            .find(|script| cross::has_digest(script, digest))
        {
            return Ok(Some(script.clone()).filter(|script| !script.is_empty()));
        }
        let requests =
            (0..context.slots.shards()).map(|shard| (ShardId(shard), request(&SOURCE, digest)));
        let found = send_all(context.host, requests.collect())
            .await
            .into_iter()
            .find_map(|(_, outcome)| match outcome {
                Ok(Reply::Bulk(script)) if !script.is_empty() => Some(script.into_owned()),
                _ => None,
            });
        Ok(found)
    }

    /// Gets the replies to the commands that `build` did not speculate, by running them without effect, on all their shards at once.
    pub(super) async fn evaluate<H: Host>(
        &mut self,
        context: &Context<'_, H>,
    ) -> Result<(), Failure> {
        let mut shards: Vec<ShardId> = self.sources.iter().flat_map(Source::shards).collect();
        shards.sort_unstable();
        shards.dedup();
        // If a reply depends on the current time, as a TTL does, one shard goes first, and the others then use its time.
        let fixes_time = self.shows_time && self.time.is_none() && shards.len() > 1;
        let (first, rest) = shards.split_at(usize::from(fixes_time));
        for shards in [first, rest] {
            let requests = shards
                .iter()
                .map(|shard| (*shard, self.step(context, *shard, |_| {})));
            for (shard, outcome) in self.take_steps(context.host, requests.collect()).await {
                let progress = self.note(outcome?)?;
                self.time = self.time.or(fixes_time.then_some(progress.time));
                let Ok(Reply::Array(replies)) = progress.outcome else {
                    return Err(Failure::Conflict);
                };
                // A dry run does not change the libraries, so in that case shard 0's replies must come from the commit.
                if shard != META || !self.changes_libraries {
                    self.replies.insert(shard, replies);
                }
            }
        }
        Ok(())
    }

    /// The replies to the commands.
    pub(super) fn into_replies(mut self) -> Result<Vec<Reply<'static>>, Failure> {
        let has_writes = self.has_writes();
        let reply = |source| match source {
            Source::Known(reply) => Some(reply),
            Source::Parts(gather, parts) => {
                let parts = parts.into_iter().map(|(shard, position, places)| {
                    let reply = self.replies.get_mut(&shard)?.get_mut(position)?;
                    Some((places, std::mem::replace(reply, Reply::Null)))
                });
                Some(cross::merge(
                    gather,
                    parts.collect::<Option<_>>()?,
                    self.seed,
                ))
            }
        };
        let replies: Vec<_> = self.sources.into_iter().map(reply).collect();
        match replies.iter().all(Option::is_some) {
            true => Ok(replies.into_iter().flatten().collect()),
            false if has_writes => Err(Failure::RepliesLost(replies)),
            // A transaction without writes can run again.
            false => Err(Failure::Conflict),
        }
    }
}

pub(super) fn has<H>(context: &Context<'_, H>, feature: Feature) -> bool {
    context.client().format.is_some_and(|it| it.has(feature))
}

/// Converts a step's reply that is not a [`Progress`].
fn failure_of_step(reply: Reply<'static>) -> Failure {
    Halt::of(&reply).map_or(Failure::Error(reply), Failure::Halted)
}

/// Finds an error among `replies`, the replies to the first `calls`, that must fail the whole attempt. That is an error that
/// [stops](stops_pipeline) a pipeline, if a write comes after it or the calls are in a MULTI.
fn stopping_error<'r, H>(
    context: &Context<'_, H>,
    calls: &[Call<'_>],
    replies: &'r [Reply<'static>],
) -> Option<&'r Reply<'static>> {
    let aborts = context.is_exec && has(context, Feature::StoppedPipelines);
    let stops = |(call, reply): (&Call<'_>, _)| {
        // Before format 5, such an error does not abort a MULTI if it comes from a script, or from a command without key arguments such as
        // KEYS.
        let spec = &call.command.spec;
        stops_pipeline(call.command, reply)
            && (context.is_stretch || aborts || !spec.keys.is_empty() && !cross::runs_script(spec))
    };
    let at = calls.iter().zip(replies).position(stops)?;
    let mut later = calls[at + 1..].iter();
    (aborts || later.any(|call| call.command.handler.is_write())).then(|| &replies[at])
}

fn calls_function(call: &Call<'_>) -> bool {
    cross::script_of(call.command, &call.args)
        .is_some_and(|(called, _)| called.spec.role == Role::Fcall)
}

/// Whether SCRIPT FLUSH accepts these options.
fn is_flush_mode(options: &[&[u8]]) -> bool {
    match options {
        [] => true,
        [mode] => mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync"),
        _ => false,
    }
}

impl Source {
    fn shards(&self) -> impl Iterator<Item = ShardId> {
        let parts = match self {
            Source::Known(_) => &[][..],
            Source::Parts(_, parts) => parts,
        };
        parts.iter().map(|(shard, _, _)| *shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_too_large_stops_its_pipeline() {
        let copy = by_name(b"copy").unwrap();
        assert!(stops_pipeline(copy, &NO_MEMORY) && stops_pipeline(copy, &TOO_LARGE));
    }
}
