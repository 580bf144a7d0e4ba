//! Running ahead: a step guesses the replies of other shards, to find out which calls the command is going to make.
//!
//! 1. The step runs until it needs a reply from another shard. Its work up to there is *confirmed*. It then continues with guessed replies,
//!    and returns the calls whose replies it has guessed.
//! 2. Their shards run them in that order, and return the results: the *forecast*.
//! 3. The next step repeats the command, and takes the replies from the forecast.
//!
//! A shard's reply depends only on the call and on the earlier writes to that shard. So a result from the forecast is *exact* if the
//! command has made exactly the writes that precede it in the forecast. Any other result serves as a guess, which makes the next forecast
//! better.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::{Db, ShardId, varint};
use command_spec::argument::is;
use command_spec::spec::spans_keyspace;
use command_spec::{Command, Reply, codec};

use super::{Finished, Mode, Speculation, Step, Stop};
use crate::cross::protocol::number;
use crate::cross::work::Work;
use crate::cross::{decode, script_of};
use crate::scripts::speculation::ScriptMode;
use crate::scripts::watch;
use crate::wire;

/// The size limit of the calls that a step guesses, including their guessed replies.
const GUESSED_BYTES_MAX: usize = 16 << 20;
/// A step continues with the next command only while the replies and recorded calls of its finished commands take at most this many bytes,
/// so that they do not use up the step's size limits.
const FINISHED_BYTES_MAX: usize = 4 << 20;
/// The interpreter steps that a script gets per allowed guess, in addition to `SLICE_STEPS`, the limit of a script in the log. Without this
/// limit, a wrong guess could make it loop forever.
const STEPS_PER_GUESS: u64 = 1000;
/// A step returns its guesses only if it has used at least one in this many results of its forecast. Otherwise guessing is not worth
/// another round.
const RESULTS_PER_HIT: usize = 32;

/// Appends a shard's part of a forecast: the shard, then its guessed calls and their results, both length-prefixed.
pub fn put_forecast(out: &mut Vec<u8>, shard: ShardId, calls: &[u8], results: &[u8]) {
    varint::put(out, shard.0.into());
    varint::put_bytes(out, calls);
    varint::put_bytes(out, results);
}

/// The result of a call in a forecast. It is encoded as its steps, then its reads and its reply with length prefixes.
#[derive(Clone, Copy)]
struct ForecastResult<'k> {
    /// The number of writes before the call.
    position: usize,
    steps: u64,
    /// The keys that the call read, as an encoded [`Work`] without commands.
    reads: &'k [u8],
    reply: &'k [u8],
}

/// The forecast of one shard.
#[derive(Default)]
struct Forecast<'k> {
    by_call: BTreeMap<&'k [u8], VecDeque<ForecastResult<'k>>>,
    /// The number of the forecast's writes that the command has made so far.
    position: usize,
}

/// The state of a step that runs ahead.
#[derive(Default)]
pub(super) struct Ahead<'k> {
    forecasts: BTreeMap<ShardId, Forecast<'k>>,
    /// The number of results in the forecasts, and how many were used.
    results: usize,
    hits: usize,
    /// The last reply to each command, by its id.
    examples: BTreeMap<u16, &'k [u8]>,
    /// Present from the first guess on.
    confirmed: Option<Confirmed>,
    guesses: BTreeMap<ShardId, Vec<u8>>,
    guesses_left: u64,
    guessed_bytes: usize,
}

/// The work that a step did before its first guess.
struct Confirmed {
    work: BTreeMap<ShardId, Work>,
    record: Vec<u8>,
    /// The shard of the first guessed call.
    next: ShardId,
}

impl<'k> Ahead<'k> {
    pub(super) fn new(guesses: u64, mut bytes: &'k [u8]) -> Option<Ahead<'k>> {
        let (mut ahead, mut args) = (Ahead::default(), Vec::new());
        ahead.guesses_left = guesses;
        while !bytes.is_empty() {
            let shard = ShardId(number(&mut bytes)?.try_into().ok()?);
            let mut calls = varint::take_bytes(&mut bytes).ok()?;
            let results = &mut varint::take_bytes(&mut bytes).ok()?;
            let (forecast, mut position) = (ahead.forecasts.entry(shard).or_default(), 0);
            while !results.is_empty() {
                let start = calls;
                let (command, _) = decode(&mut calls, &mut args)?;
                let call = &start[..start.len() - calls.len()];
                forecast
                    .by_call
                    .entry(call)
                    .or_default()
                    .push_back(ForecastResult {
                        position,
                        steps: number(results)?,
                        reads: varint::take_bytes(results).ok()?,
                        reply: varint::take_bytes(results).ok()?,
                    });
                position += usize::from(command.handler.is_write());
                ahead.results += 1;
            }
        }
        Some(ahead)
    }

    pub(super) fn is_guessing(&self) -> bool {
        self.confirmed.is_some()
    }

    /// Takes an encoded reply as the guess for later calls of that command.
    pub(super) fn learn(&mut self, command: &Command, reply: &'k [u8]) {
        self.examples.insert(command.id.0, reply);
    }

    /// Takes the result for a call, and whether it is exact.
    fn take_result(
        &mut self,
        shard: ShardId,
        command: &Command,
        call: &[u8],
    ) -> Option<(ForecastResult<'k>, bool)> {
        let forecast = self.forecasts.get_mut(&shard)?;
        let results = forecast.by_call.get_mut(call)?;
        // Drop the results of reads that the command skipped.
        while results.len() > 1 && results[0].position < forecast.position {
            results.pop_front();
        }
        let result = results.pop_front()?;
        let is_exact = self.confirmed.is_none() && result.position == forecast.position;
        forecast.position += usize::from(is_exact && command.handler.is_write());
        self.hits += 1;
        self.learn(command, result.reply);
        Some((result, is_exact))
    }
}

impl Speculation<'_> {
    /// Answers a call for another shard, if this step runs ahead.
    pub(super) fn call_ahead(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Result<Reply<'static>, Stop> {
        let Some(ahead) = self
            .ahead
            .as_mut()
            .filter(|_| !spans_keyspace(&command.spec))
        else {
            return Err(Stop::Next(shard));
        };
        let mut call = Vec::new();
        codec::encode(&mut call, command.id, db, &args[1..]);
        // Some internal commands exist only within a step. Another shard could not decode them, so they cannot be forecast.
        if decode(&mut &call[..], &mut Vec::new()).is_none_or(|(it, _)| it.id != command.id) {
            return Err(Stop::Next(shard));
        }
        if let Some((mut result, true)) = ahead.take_result(shard, command, &call) {
            let reply = wire::decode(&mut result.reply).map_err(|_| Stop::Diverged)?;
            let reads = Work::decode(&mut result.reads).ok_or(Stop::Diverged)?;
            self.bytes.0 += self.work.entry(shard).or_default().extend(reads);
            if command.handler.is_write() {
                self.push(shard, command, db, args);
            }
            self.note(command, args, result.steps, &reply)?;
            return Ok(reply);
        }
        ahead.confirmed.get_or_insert_with(|| Confirmed {
            work: take(&mut self.work),
            record: take(&mut self.record),
            next: shard,
        });
        let mut example = ahead
            .examples
            .get(&command.id.0)
            .copied()
            .unwrap_or_default();
        ahead.guessed_bytes += call.len() + example.len();
        if ahead.guesses_left == 0 || ahead.guessed_bytes > GUESSED_BYTES_MAX {
            return Err(Stop::Next(shard));
        }
        ahead.guesses_left -= 1;
        ahead.guesses.entry(shard).or_default().extend(call);
        Ok(wire::decode(&mut example).unwrap_or(Reply::Null))
    }
}

/// Runs a step in [`Mode::RunAhead`] or [`Mode::Stretch`].
pub(super) fn run<'k>(
    mut run: Speculation<'k>,
    step: &Step<'k>,
    ahead: Ahead<'k>,
) -> Option<Finished> {
    let (mut calls, mut scripts) = (step.call, None);
    let steps = ahead.guesses_left.saturating_mul(STEPS_PER_GUESS);
    run.script_mode = ScriptMode::Bounded(steps.saturating_add(watch::SLICE_STEPS));
    if let Mode::Stretch(..) = step.mode {
        (run.script_mode, scripts) = (
            ScriptMode::Sliced(watch::SLICE_STEPS),
            Some(by_digest(step.script)),
        );
    }
    run.ahead = Some(ahead);
    let (mut replies, mut traces, earlier_bytes) = (Vec::new(), Vec::new(), run.bytes.1);
    let (mut begun, mut args) = (0, Vec::new());
    let outcome = loop {
        if let Some(scripts) = &scripts {
            let (command, _) = decode(&mut { calls }, &mut args)?;
            let named = script_of(command, &args).map_or(&[][..], |it| it.1);
            let found = scripts.iter().find(|(digest, _)| is(named, digest));
            (run.script, run.command_seed) =
                (found.map_or(&[][..], |it| it.1), step.command_seed(begun));
            begun += 1;
        }
        match run.command(&mut calls)? {
            outcome if run.is_rolled_back => break outcome,
            Ok(_) if !calls.is_empty() && run.is_replaying() => break Err(Stop::Diverged),
            Ok(_) if !calls.is_empty() && run.ahead.as_ref()?.is_guessing() => {}
            Ok(reply)
                if !calls.is_empty()
                    && run.bytes.1 - earlier_bytes + run.record.len() <= FINISHED_BYTES_MAX =>
            {
                run.bytes.1 += take(&mut run.record).len() + reply.size_bytes();
                replies.push(reply);
                traces.append(&mut run.trace);
            }
            outcome => break outcome,
        }
    };
    let ahead = run.ahead.take()?;
    let outcome = match (outcome, ahead.confirmed) {
        (Ok(reply), _) if run.is_interrupted(&reply) => Ok(reply),
        (outcome, None) => outcome,
        (_, Some(confirmed)) => {
            (run.work, run.record) = (confirmed.work, confirmed.record);
            (run.trace, run.is_rolled_back) = (Vec::new(), false);
            Err(Stop::Next(confirmed.next))
        }
    };
    Some(run.finish(outcome).map(|mut progress| {
        progress.replies = replies;
        progress.trace.splice(..0, traces);
        if ahead.hits * RESULTS_PER_HIT >= ahead.results {
            progress.guesses = ahead.guesses;
        }
        progress
    }))
}

fn by_digest(mut scripts: &[u8]) -> Vec<(String, &[u8])> {
    let texts = std::iter::from_fn(|| varint::take_bytes(&mut scripts).ok());
    texts
        .map(|text| (script::hex(&script::sha1(text)), text))
        .collect()
}

/// Runs a step in [`Mode::Forecast`].
pub(super) fn forecast(
    mut run: Speculation<'_>,
    mut calls: &[u8],
    limit_bytes: u64,
) -> Option<Finished> {
    if let Err(stop) = run.catch_up(None) {
        return Some(run.finish(Err(stop)));
    }
    // The keys that the guessed calls read go into their results, not into the step's work. The transaction depends on those keys only if
    // it really makes the call.
    let of_staged = take(&mut run.work);
    let (mut results, mut args, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    // `SCRIPT KILL` cannot stop a forecast, and the script may never make these calls. So limit the work to `SLICE_STEPS`, the limit of one
    // logged script.
    let (meter, end) = (run.meter, run.meter.steps() + watch::SLICE_STEPS);
    while !calls.is_empty() && meter.steps() < end {
        let (command, db) = decode(&mut calls, &mut args)?;
        let context = run.context(command, db);
        let before = meter.steps();
        let fits = |reply: &Reply<'_>| (results.len() + reply.size_bytes()) as u64 <= limit_bytes;
        let Some(reply) = run.execute(command, &args, context).ok().filter(fits) else {
            break;
        };
        run.staged.position += usize::from(command.handler.is_write());
        varint::put(&mut results, meter.steps() - before);
        bytes.clear();
        run.work.pop_first()?.1.encode(&mut bytes);
        varint::put_bytes(&mut results, &bytes);
        bytes.clear();
        wire::encode(&reply, &mut bytes);
        varint::put_bytes(&mut results, &bytes);
    }
    (run.work, run.record) = (of_staged, results);
    Some(run.finish(Ok(Reply::Ok)))
}
