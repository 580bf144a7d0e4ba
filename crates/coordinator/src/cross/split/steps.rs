//! Runs the steps of a speculation, from shard to shard. See ADR 41.
//!
//! A *speculation* runs a command that spans shards without effect, as a series of single-shard *calls*. A *step* is one request: its shard
//! repeats the earlier calls from a *record* of their replies, runs further ones, and stops at the first call for another shard.
//!
//! The first steps of a transaction are stateless. After that, shards keep their state, and a step sends only what is new to its shard.
//!
//! A *burst* saves round trips. Its steps stay on one shard, which guesses the replies to the calls for other shards and runs on. Between
//! two such steps, the other shards run the guessed calls, and their real results (the *forecast*) go into the next step. The burst lasts
//! for as long as it makes progress. Each of its steps repeats all earlier work, so a burst begins only when the number of steps has
//! doubled, which keeps the total linear. It also begins at once for a long run of commands whose data flows between shards, and for a
//! script that declares keys on many shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{ShardId, SlotMap};
use engine::cross::protocol::RENEW;
use engine::cross::step::{BYTES_MAX, Mode, Progress, Stop, put_forecast};
use engine::cross::{self, Work};
use engine::messages::QUEUED;
use engine::watch::KILLED;
use engine::{Reply, Role};
use keyspace::TransactionId;
use shard::Refusal;

use super::{Failure, NOSCRIPT, SplitRequest, TOO_LARGE, failure_of_step};
use crate::cross::{Call, Context};
use crate::host::Host;

/// The most steps for a client that has closed its side of the connection, but may still be reading.
const STEPS_MAX: u64 = 4096;
/// The limit of steps and bursts on a node that is stopping. Ordinary scripts take a few dozen.
const STOPPING_STEPS_MAX: u64 = 128;
/// Shards keep a transaction's state after this many steps.
const KEEP_AFTER: u64 = 8;
/// The first burst begins after this many steps.
const BURST_AFTER: u64 = 16;
/// The number of commands examined to decide whether a burst begins immediately.
const LOOKAHEAD: usize = 64;
/// A burst ends after this many forecasts that have not increased the number of calls by a quarter.
const IDLE_ROUNDS_MAX: u32 = 5;
/// A step may guess this many replies, and four for each call so far.
pub(super) const GUESSES: u64 = 1024;
/// The limit of the results in a forecast. Each of its shards gets an equal part.
const FORECAST_BYTES: u64 = 16 << 20;
/// A transaction is [long](SplitRequest::is_long) at this many calls.
const LONG_CALLS: u64 = 1000;
const RENEW_AFTER: Duration = Duration::from_millis(500);

/// The steps of a transaction so far.
#[derive(Default)]
pub(super) struct Chain {
    /// The number of steps, excluding those of bursts.
    steps: u64,
    /// The number of steps and bursts.
    rounds: u64,
    /// The value of `steps` when the last burst began.
    burst_at: u64,
    /// The number of calls, excluding those of stateless steps.
    calls: u64,
    /// The speculation state that each shard has kept.
    kept: BTreeMap<ShardId, Kept>,
    held: Option<Held>,
}

/// The parts of a transaction that a shard has already received.
#[derive(Clone, Copy, Default)]
struct Kept {
    /// Identifies the shard's state, or is 0 if everything must be sent again.
    token: u64,
    ops_bytes: usize,
    /// The position of the shard's last command, and how many bytes of that command's record it has.
    command: Option<(usize, usize)>,
}

/// The locks of a transaction.
struct Held {
    id: TransactionId,
    shards: Vec<ShardId>,
    renewed_at: Duration,
}

/// A burst in progress.
struct Burst {
    forecast: Vec<u8>,
    /// The number of calls when the burst last made enough progress. `idle_rounds` counts the rounds since.
    calls: u64,
    idle_rounds: u32,
}

/// The commands that are being speculated.
#[derive(Default)]
struct Cursor<'c> {
    /// The current command, and all after it.
    calls: &'c [Call<'c>],
    /// The current command's position in the transaction.
    position: usize,
    record: Vec<u8>,
    script: Vec<u8>,
}

impl Chain {
    /// Invalidates the state kept at all shards, after staged commands were dropped.
    pub(super) fn roll_back(&mut self) {
        (self.kept.values_mut()).for_each(|kept| *kept = Kept::default());
    }
}

impl SplitRequest {
    /// Has speculation renew the locks that the transaction has just got on these shards.
    pub(in crate::cross) fn hold(
        &mut self,
        host: &impl Host,
        id: TransactionId,
        shards: &[ShardId],
    ) {
        self.chain.held = (!shards.is_empty()).then(|| Held {
            id,
            shards: shards.to_vec(),
            renewed_at: host.monotonic(),
        });
    }

    /// Whether the transaction has made so many calls that other clients are likely to change one of its keys in any attempt.
    pub(in crate::cross) fn is_long(&self) -> bool {
        self.chain.calls >= LONG_CALLS
    }

    /// Speculates the first command, and perhaps some after it. Returns their replies.
    pub(super) async fn speculate<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
    ) -> Result<Vec<Reply<'static>>, Failure> {
        let call = &calls[0];
        let mut shard = cross::first_shard(&call.command.spec, &call.args, &context.slots);
        let mut cursor = Cursor {
            calls,
            position: self.sources.len(),
            ..Cursor::default()
        };
        let (called, named) =
            cross::script_of(call.command, &call.args).unwrap_or((call.command, b""));
        self.note_script(call);
        if self.has_flushed_scripts && called.spec.role == Role::EvalSha {
            match (self.scripts.iter()).find(|script| cross::has_digest(script, named)) {
                Some(found) => cursor.script.clone_from(found),
                None => return Ok(vec![NOSCRIPT]),
            }
        }
        self.work.values_mut().for_each(Work::set_savepoint);
        let (mut replies, mut burst, first_step) = (Vec::new(), None, self.chain.steps);
        loop {
            let chain = &mut self.chain;
            let is_due = chain.steps >= BURST_AFTER.max(2 * chain.burst_at)
                || (chain.steps, chain.burst_at) == (first_step, 0)
                    && has_many_flows(calls, &context.slots)
                // A script's burst begins after one ordinary step, whose real replies the guesses are based on.
                || (chain.steps, chain.burst_at) == (first_step + 1, 0) && declares_many_shards(call, &context.slots);
            if is_due {
                chain.burst_at = chain.steps.max(1);
                burst = Some(Burst {
                    forecast: Vec::new(),
                    calls: chain.calls,
                    idle_rounds: 0,
                });
            }
            let mut progress = match &burst {
                Some(burst) => self.run_ahead(context, shard, &cursor, burst).await?,
                None if chain.steps >= KEEP_AFTER => self.step_on(context, shard, &cursor).await?,
                None => {
                    let step = self.step(context, shard, |step| {
                        step.call = cursor.calls[0].bytes;
                        (step.record, step.script) = (&cursor.record, &cursor.script);
                    });
                    let reply = self.take_step(context.host, shard, step).await?;
                    self.note(reply)?
                }
            };
            self.time = Some(progress.time);
            self.chain.steps += u64::from(burst.is_none());
            self.chain.rounds += 1;
            self.chain.calls += progress.calls;
            if !progress.replies.is_empty() {
                cursor.calls = &cursor.calls[progress.replies.len()..];
                cursor.position += progress.replies.len();
                cursor.record.clear();
                replies.append(&mut progress.replies);
            }
            match cursor.record.is_empty() {
                true => cursor.record = progress.record,
                false => cursor.record.extend(progress.record),
            }
            cursor.script.append(&mut progress.script);
            if self.chain.steps > KEEP_AFTER || burst.is_some() {
                self.keep_alive(context).await?;
            }
            match progress.outcome {
                Ok(reply) => {
                    replies.push(reply);
                    return Ok(replies);
                }
                Err(Stop::TooLarge | Stop::NoMemory | Stop::NoSpare) => {
                    unreachable!("`note` has refused these")
                }
                Err(_) if self.size_bytes().max(self.read_bytes) > BYTES_MAX => {
                    return Err(Failure::Error(TOO_LARGE));
                }
                Err(Stop::Next(next)) => {
                    // Only check that the memory is available, and drop the reservation: the next step may run on this node and need that
                    // memory.
                    self.reserve(context.host, cursor.record.len())?;
                    if let Some(last) = burst.take() {
                        burst = self.forecast(context, last, &progress.guesses).await?;
                    }
                    // A burst stays at its shard: the forecast has results only from the other shards, so a step elsewhere would lack this
                    // shard's results.
                    shard = if burst.is_some() { shard } else { next };
                }
                Err(Stop::Diverged) => return Err(Failure::Conflict),
                Err(Stop::NoScript) => {
                    let Some(found) = self.find_script(context, named).await? else {
                        return Ok(vec![NOSCRIPT]);
                    };
                    cursor.script = found;
                    if let Some(kept) = self.chain.kept.get_mut(&shard) {
                        kept.command = None;
                    }
                }
            }
        }
    }

    /// A step that sends only what the shard lacks.
    async fn step_on<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        shard: ShardId,
        cursor: &Cursor<'_>,
    ) -> Result<Progress, Failure> {
        // Take the shard out of `kept` until it answers, so that `end_chain` sends no further request to a shard that has refused this
        // step.
        let mut kept = self.chain.kept.remove(&shard).unwrap_or_default();
        let reply = loop {
            let step = self.step(context, shard, |step| {
                (step.mode, step.ops) = (Mode::Keep(kept.token), &step.ops[kept.ops_bytes..]);
                match kept.command {
                    Some((position, bytes)) if position == cursor.position => {
                        step.record = &cursor.record[bytes..];
                    }
                    _ => {
                        step.call = cursor.calls[0].bytes;
                        (step.record, step.script) = (&cursor.record, &cursor.script);
                    }
                }
            });
            match self.take_step(context.host, shard, step).await? {
                Reply::Null if kept.token != 0 => kept = Kept::default(),
                reply => break reply,
            }
        };
        self.chain.kept.insert(shard, Kept::default());
        let progress = self.note(reply)?;
        if progress.token != 0 && !progress.is_rolled_back {
            let kept = Kept {
                token: progress.token,
                ops_bytes: self.work_at(shard).size_bytes(),
                command: Some((cursor.position, cursor.record.len() + progress.record.len())),
            };
            self.chain.kept.insert(shard, kept);
        }
        Ok(progress)
    }

    /// A step of a burst.
    async fn run_ahead<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        shard: ShardId,
        cursor: &Cursor<'_>,
        burst: &Burst,
    ) -> Result<Progress, Failure> {
        let guesses = GUESSES + 4 * self.chain.calls;
        // Send twice as many commands as the step may guess replies: enough for those that the last forecast covers, and as many new ones.
        let sequence = cursor.calls.iter().take(2 * guesses as usize);
        let count = sequence.take_while(|call| is_on_keys(call)).count();
        let calls = cursor.calls[..count.max(1)].iter().map(|call| call.bytes);
        let calls = calls.collect::<Vec<_>>().concat();
        let guesses = if burst.idle_rounds < IDLE_ROUNDS_MAX {
            guesses
        } else {
            0
        };
        let step = self.step(context, shard, |step| {
            (step.mode, step.call) = (Mode::RunAhead(guesses, &burst.forecast), &calls);
            (step.record, step.script) = (&cursor.record, &cursor.script);
        });
        let reply = self.take_step(context.host, shard, step).await?;
        self.note(reply)
    }

    /// Has all shards run the calls that a step has guessed. `None` ends the burst.
    async fn forecast<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        mut burst: Burst,
        guesses: &BTreeMap<ShardId, Vec<u8>>,
    ) -> Result<Option<Burst>, Failure> {
        if guesses.is_empty() {
            return Ok(None);
        }
        if self.chain.calls > burst.calls + burst.calls / 4 + GUESSES / 32 {
            (burst.calls, burst.idle_rounds) = (self.chain.calls, 0);
        }
        burst.idle_rounds += 1;
        // If a shard fails, only stop guessing. The command may not really need that shard, and if it does, its next step there fails.
        if self
            .run_guesses(context, guesses, &mut burst.forecast)
            .await?
            .is_some()
        {
            burst.idle_rounds = IDLE_ROUNDS_MAX;
        }
        Ok(Some(burst))
    }

    /// Has each shard run its guessed calls, and replaces `forecast` with the results. Returns `Ok(Some(_))` if a shard has given no
    /// results, and `Err` if the whole attempt must end.
    pub(super) async fn run_guesses<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        guesses: &BTreeMap<ShardId, Vec<u8>>,
        forecast: &mut Vec<u8>,
    ) -> Result<Option<Failure>, Failure> {
        forecast.clear();
        let requests = guesses.iter().map(|(shard, calls)| {
            let mode = Mode::Forecast(FORECAST_BYTES / guesses.len() as u64);
            let step = self.step(context, *shard, |step| {
                (step.mode, step.call) = (mode, calls);
            });
            (*shard, step)
        });
        let mut failure = None;
        for (shard, outcome) in self.take_steps(context.host, requests.collect()).await {
            match outcome {
                Ok(reply @ Reply::Array(_)) => {
                    let results = self.note(reply)?.record;
                    put_forecast(forecast, shard, &guesses[&shard], &results);
                }
                Ok(reply) if reply == KILLED => return Err(Failure::Error(reply)),
                Ok(reply) => failure = Some(failure_of_step(reply)),
                Err(refusal) => failure = Some(refusal.into()),
            }
        }
        Ok(failure)
    }

    /// Ends a long speculation whose client has given up or whose node is stopping, and otherwise renews its locks. A failed renewal is
    /// ignored here, since the shard's vote at the commit reports lost locks.
    async fn keep_alive<H: Host>(&mut self, context: &Context<'_, H>) -> Result<(), Refusal> {
        let hang_up = &context.client().hang_up;
        if hang_up.has_given_up()
            || hang_up.is_late() && self.chain.steps > STEPS_MAX
            || context.host.is_stopping() && self.chain.rounds > STOPPING_STEPS_MAX
        {
            return Err(Refusal::Unreachable);
        }
        let host = context.host;
        if let Some(held) = &mut self.chain.held
            && host.monotonic() >= held.renewed_at + RENEW_AFTER
        {
            held.renewed_at = host.monotonic();
            context.ask_each(&RENEW, held.id, &held.shards).await;
        }
        Ok(())
    }

    /// Has the shards drop their speculation state. Fails if one of them has meanwhile accepted a `SCRIPT KILL` for this script, which then
    /// must not commit.
    pub(super) async fn end_chain<H: Host>(
        &mut self,
        context: &Context<'_, H>,
    ) -> Result<(), Failure> {
        let requests = std::mem::take(&mut self.chain.kept)
            .into_keys()
            .map(|shard| {
                let step = self.step(context, shard, |step| {
                    (step.mode, step.ops) = (Mode::Forget, &[]);
                });
                (shard, step)
            });
        let outcomes = self.take_steps(context.host, requests.collect()).await;
        match outcomes.iter().any(|(_, outcome)| *outcome == Ok(KILLED)) {
            true => Err(Failure::Error(KILLED)),
            false => Ok(()),
        }
    }
}

/// Whether so many of the next commands have data flow that their steps would outnumber the requests of a burst.
fn has_many_flows(calls: &[Call<'_>], slots: &SlotMap) -> bool {
    let (mut flows, mut shards) = (0, BTreeSet::new());
    for call in calls.iter().take(LOOKAHEAD).take_while(|it| is_on_keys(it)) {
        let (spec, args) = (&call.command.spec, &call.args);
        flows += usize::from(cross::route(spec, args, slots).is_none());
        shards.extend(
            spec.key_positions(args)
                .map(|at| slots.owner_of_key(args[at])),
        );
    }
    flows >= (2 * shards.len()).clamp(4, BURST_AFTER as usize)
}

/// Whether the call is a script that would change shards more often than a burst takes round trips, if it used its declared keys in order.
fn declares_many_shards(call: &Call<'_>, slots: &SlotMap) -> bool {
    let (spec, mut last) = (&call.command.spec, None);
    let owners = spec
        .key_positions(&call.args)
        .map(|at| slots.owner_of_key(call.args[at]));
    cross::runs_script(spec)
        && owners
            .filter(|it| last.replace(*it) != last)
            .nth(4)
            .is_some()
}

/// Whether the call accesses only the keys that it names, or publishes a message.
pub(in crate::cross) fn is_on_keys(call: &Call<'_>) -> bool {
    let spec = &call.command.spec;
    !cross::runs_script(spec)
        && !cross::spans_keyspace(spec)
        && (spec.key_positions(&call.args).next().is_some() || call.command.id == QUEUED.id)
}
