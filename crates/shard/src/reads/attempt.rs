//! One attempt to run a read-only request, whose values may be cold (on the disk).
//!
//! All replies come from the same attempt, so they show one state. After the first cold value, the later commands run only to find their
//! own cold values, which are then fetched in parallel. A long pipeline is answered in parts: its coordinator sends the rest again.
//!
//! A command runs in a job that blocks on the disk if it cannot be repeated (it consumes a saved state), needs too many values at once, or
//! keeps finding more cold values.

use base::{Db, Feature, Timestamp};
use engine::cold_reads::{read_ahead, try_read, with_other_keys};
use engine::transient::{self, NO_MEMORY, SHORT_OF_MEMORY};
use engine::watch::Watch;
use engine::{Command, Meter, ReadContext, Reply, Scripting, cross};
use keyspace::tier::{self, Fetch, Miss};
use keyspace::{Lookups, ShardState};

use super::cold::{Cold, charged_bytes};
use crate::apply::{
    UNLIMITED, charge_read, decode_read, exceeds_step_limit, read_all, run_uncounted,
};
use crate::request::{Commands, Response};

/// The later commands of a pipeline add fetches up to this size.
const PIPELINE_BYTES: usize = 4 << 20;
/// The most bytes of fetches that one command may hold. Half the limit on the memory of its reply applies if that is lower.
const COMMAND_BYTES: usize = 256 << 20;
/// After this many rounds of fetches, a pipeline is answered with the replies that are complete.
const PIPELINE_ROUNDS: u8 = 3;
/// After this many rounds of fetches, a command runs in a blocking job.
const ROUNDS_MAX: u8 = 12;

/// The outcome of an attempt.
#[derive(Debug)]
pub(crate) enum Attempted {
    /// The replies, and fetches for the data that a consumer of a list or stream will need next.
    Done(Vec<Reply<'static>>, Vec<Fetch>),
    /// The replies, of which one is the error for a value that cannot be read from the disk.
    Damaged(Vec<Reply<'static>>),
    /// The request needs these values from the disk first.
    Cold(Vec<Fetch>),
    /// The request must run in a job that blocks on the disk.
    Blocks,
    /// The request takes too long for a turn.
    Long,
    /// The node has no spare memory for the request's cold values.
    NoMemory,
}

impl Attempted {
    /// The outcome for a request that needs `fetches`, and already holds `held_bytes` of values. Each value counts twice, because it is
    /// decoded into a copy.
    fn cold(fetches: Vec<Fetch>, held_bytes: usize, state: &ShardState) -> Attempted {
        match state.has_spare(2 * (held_bytes + charged_bytes(&fetches))) {
            true => Attempted::Cold(fetches),
            false => Attempted::NoMemory,
        }
    }
}

/// Where an attempt runs.
pub(crate) enum Runner<'r> {
    /// In a shard's turn. Holds the number of bytes that the turn's reads may still examine, as for [`read_all`].
    Turn(&'r mut usize),
    Job(&'r Watch),
}

#[inline]
pub(crate) fn attempt(
    commands: &mut Commands,
    state: &ShardState,
    (now, random): (Timestamp, u64),
    runner: Runner<'_>,
) -> Attempted {
    let (short_bytes, watch) = match runner {
        Runner::Turn(short_bytes) => (short_bytes, None),
        Runner::Job(watch) => (&mut { UNLIMITED }, Some(watch)),
    };
    if !state.tier.is_on() {
        let replies = read_all(commands, state, now, random, short_bytes, watch);
        return replies.map_or(Attempted::Long, |it| Attempted::Done(it, Vec::new()));
    }
    if commands.is_empty() {
        let cold = commands.cold.get_or_insert_default();
        return match cold.rounds == 0 && !cold.fetches.is_empty() {
            true => Attempted::cold(std::mem::take(&mut cold.fetches), 0, state),
            false => Attempted::Done(Vec::new(), std::mem::take(&mut cold.ahead)),
        };
    }
    let first = Cold::default();
    let attempt = Attempt {
        commands,
        state,
        cold: commands.cold.as_deref().unwrap_or(&first),
        db: Db::default(),
        now,
        random,
        is_job: watch.is_some(),
        scripting: Watch::scripting(watch, commands.caller.scripts.as_ref()),
        short_bytes,
        replies: Vec::with_capacity(commands.len()),
        reply_bytes: 0,
        steps: 0,
        counted: Lookups::of_thread(),
        misses: Vec::new(),
        miss_bytes: 0,
        ahead: Vec::new(),
        has_served: false,
        has_run_script: false,
        is_damaged: false,
        may_end: false,
    };
    attempt.run()
}

struct Attempt<'a> {
    commands: &'a Commands,
    state: &'a ShardState,
    cold: &'a Cold,
    /// The database of the current command.
    db: Db,
    now: Timestamp,
    random: u64,
    is_job: bool,
    scripting: Scripting<'a>,
    short_bytes: &'a mut usize,
    /// The replies to the commands before the first cold value.
    replies: Vec<Reply<'static>>,
    reply_bytes: usize,
    steps: u64,
    /// This thread's lookup counters after the last of those replies.
    counted: Lookups,
    misses: Vec<Fetch>,
    miss_bytes: usize,
    ahead: Vec<Fetch>,
    /// Whether one of the replies is to a client's command, as opposed to an internal one.
    has_served: bool,
    /// Whether one of the replies is from a script. Another attempt would rerun that script, and count its calls twice in the statistics.
    has_run_script: bool,
    is_damaged: bool,
    /// Whether the replies so far may be returned without those of the remaining commands.
    may_end: bool,
}

impl Attempt<'_> {
    #[inline(never)]
    fn run(mut self) -> Attempted {
        let (state, cold, before) = (self.state, self.cold, self.counted);
        if let Some(early) = self.run_commands() {
            return early;
        }
        if !self.misses.is_empty() {
            let limit = COMMAND_BYTES.min(transient::limit(state) / 2);
            let bytes = cold.held_bytes() + self.miss_bytes;
            // One value is fetched whatever its size.
            let is_too_large = bytes > limit && cold.fetches.len() + self.misses.len() > 1;
            let wants_end = is_too_large
                || self.has_run_script
                || cold.rounds >= PIPELINE_ROUNDS
                || cold.rounds > 0 && bytes > PIPELINE_BYTES;
            match self.may_end && wants_end {
                true => {}
                false if is_too_large || cold.rounds >= ROUNDS_MAX => return Attempted::Blocks,
                false => return Attempted::cold(self.misses, cold.held_bytes(), state),
            }
        }
        *self.short_bytes = self.short_bytes.saturating_sub(self.reply_bytes / 4);
        state.metrics.note_lookups(self.counted.since(before));
        match self.is_damaged {
            true => Attempted::Damaged(self.replies),
            false => Attempted::Done(self.replies, self.ahead),
        }
    }

    /// Runs the commands. Returns an outcome only if it replaces the replies so far.
    fn run_commands(&mut self) -> Option<Attempted> {
        let (commands, state) = (self.commands, self.state);
        let (mut reads, mut args) = (&commands.reads[..], Vec::new());
        while !reads.is_empty()
            && transient::fits(state, self.reply_bytes)
            && self.reply_bytes <= Response::LIMIT_BYTES
        {
            let (command, db) = decode_read(&mut reads, &mut args);
            if exceeds_step_limit(self.steps, command, state) {
                break;
            }
            self.db = db;
            let is_script = cross::runs_script(&command.spec);
            let is_of_client = is_script || engine::by_id(command.id).is_some();
            let blocks = self.cold.blocks || !cross::step::may_repeat(command, &args);
            if !self.misses.is_empty() {
                match !blocks && self.look_ahead(command, &args) {
                    true => continue,
                    false => break,
                }
            }
            self.may_end =
                self.has_served && is_of_client && state.logged_format().has(Feature::CrossShard);
            let read = || self.read(command, &args);
            let result = match (blocks, commands.cold.is_some()) {
                (true, _) => self.read_blocking(command, &args)?,
                (false, true) => tier::try_read(read),
                (false, false) => try_read(state, (command, db, &args), read),
            };
            let reply = match result {
                Ok(None) => return Some(Attempted::Long),
                Ok(Some(reply)) if reply.is_error() && reply == SHORT_OF_MEMORY => {
                    return Some(Attempted::Done(vec![reply], Vec::new()));
                }
                Ok(Some(reply)) => reply,
                Err(Miss::Damaged(damage)) => {
                    self.is_damaged = true;
                    let key = command.spec.key_positions(&args).next();
                    engine::damaged(&damage, key.map(|key| args[key]))
                }
                Err(Miss::Cold(_)) if blocks => NO_MEMORY,
                Err(Miss::Cold(fetches)) => {
                    let fetches = with_other_keys(fetches, command, &args, state, db);
                    (self.miss_bytes, self.misses) = (charged_bytes(&fetches), fetches);
                    if is_script {
                        self.look_ahead(command, &args);
                    }
                    continue;
                }
            };
            self.replies.push(reply);
            self.counted = Lookups::of_thread();
            self.ahead.extend(read_ahead(command, &args, state, db));
            self.has_served |= is_of_client;
            self.has_run_script |= is_script;
        }
        None
    }

    /// Runs one read. Returns `None` if it exceeds the turn's allowance.
    fn read(&mut self, command: &Command, args: &[&[u8]]) -> Option<Reply<'static>> {
        let (state, meter) = (self.state, Meter::default());
        let context =
            ReadContext::new(self.db, self.now, self.random, &meter).with(&self.scripting);
        charge_read(self.short_bytes, command, args, state, context.db)?;
        // If the cost estimate has hit a cold value, it is not valid.
        (!tier::has_missed(state)).then_some(())?;
        let reply = run_uncounted(command, args, state, context, self.commands.no_touch, true);
        self.reply_bytes += reply.memory_bytes();
        self.steps += meter.work();
        Some(reply)
    }

    /// Runs a read that blocks on the disk, which only a job may do. Returns `None` if the replies so far should be sent first, so that
    /// the job ends and the rest of the pipeline need not block.
    fn read_blocking(
        &mut self,
        command: &Command,
        args: &[&[u8]],
    ) -> Option<Result<Option<Reply<'static>>, Miss>> {
        let (state, limit) = (self.state, transient::limit(self.state));
        match self.is_job {
            false => Some(Ok(None)),
            true if self.may_end => None,
            true => Some(tier::read_within(state, limit, || self.read(command, args))),
        }
    }

    /// Adds fetches for a command that follows the first cold value. For a script, only its declared keys are fetched. Returns whether to
    /// continue.
    fn look_ahead(&mut self, command: &Command, args: &[&[u8]]) -> bool {
        let (state, db) = (self.state, self.db);
        let result = tier::try_read(|| {
            if !cross::runs_script(&command.spec) {
                return self.read(command, args).is_some();
            }
            let keys = command.spec.key_positions(args);
            for entry in keys.filter_map(|key| state.entry(db, args[key])) {
                entry.warm();
            }
            true
        });
        let Err(Miss::Cold(fetches)) = result else {
            return result.unwrap_or(true);
        };
        let fetches = with_other_keys(fetches, command, args, state, db);
        let bytes = self.miss_bytes + charged_bytes(&fetches);
        if bytes <= PIPELINE_BYTES {
            self.miss_bytes = bytes;
            self.misses.extend(fetches);
        }
        bytes <= PIPELINE_BYTES
    }
}
