//! Running ahead: a step guesses the replies of other shards, to find out which calls the command is going to make.
//!
//! 1. The step runs until it lacks a reply. What it has done by then counts. It goes on with guesses, and returns those calls.
//! 2. Their shards run them in that order, and return the results: the *forecast*.
//! 3. The next step repeats the command, and takes the replies from the forecast.
//!
//! A shard's reply depends only on the call and on the writes before it there. So a result is *exact* if the command has made just
//! the writes that precede it in the forecast. Any other result serves as a guess, which makes the next forecast better.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use base::{Db, ShardId, varint};
use command::argument::is;
use command::spec::spans_keyspace;
use command::{Command, Reply, codec};

use super::{Finished, Mode, Speculation, Step, Stop};
use crate::cross::protocol::number;
use crate::cross::work::Work;
use crate::cross::{decode, script_of};
use crate::scripts::speculation::Manner;
use crate::scripts::watch;
use crate::wire;

/// The limit of the calls that a step guesses, with the replies that it takes for them.
const GUESSED_BYTES_MAX: usize = 16 << 20;
/// A step goes on to the next command while the finished ones take no more, so that they do not use up the limits of that one.
const FINISHED_BYTES_MAX: usize = 4 << 20;
/// A script gets this many steps for each guess that it may make, beside a slice. A wrong guess may keep it from ending.
const STEPS_PER_GUESS: u64 = 1000;
/// A step returns its guesses only if it has used one in so many results of its forecast.
const RESULTS_PER_HIT: usize = 32;

/// Appends a shard's part of a forecast: the shard, then its guessed calls and their results, each behind their length.
pub fn put_forecast(out: &mut Vec<u8>, shard: ShardId, calls: &[u8], results: &[u8]) {
    varint::put(out, shard.0.into());
    varint::put_bytes(out, calls);
    varint::put_bytes(out, results);
}

/// The result of a call in a forecast. It is encoded as its steps, then its reads and its reply behind their lengths.
#[derive(Clone, Copy)]
struct Foreseen<'k> {
    /// The number of writes before it.
    position: usize,
    steps: u64,
    /// A [`Work`] without commands.
    reads: &'k [u8],
    reply: &'k [u8],
}

/// The forecast of one shard.
#[derive(Default)]
struct Forecast<'k> {
    by_call: BTreeMap<&'k [u8], VecDeque<Foreseen<'k>>>,
    /// The number of its writes that the command has made.
    position: usize,
}

/// The state of a step that runs ahead.
#[derive(Default)]
pub(super) struct Ahead<'k> {
    forecasts: BTreeMap<ShardId, Forecast<'k>>,
    /// The number of results in them, and of those that were used.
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

/// What a step has done before its first guess.
struct Confirmed {
    work: BTreeMap<ShardId, Work>,
    record: Vec<u8>,
    /// The shard of that call.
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
                    .push_back(Foreseen {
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
    fn foreseen(
        &mut self,
        shard: ShardId,
        command: &Command,
        call: &[u8],
    ) -> Option<(Foreseen<'k>, bool)> {
        let forecast = self.forecasts.get_mut(&shard)?;
        let results = forecast.by_call.get_mut(call)?;
        // The command has left out these reads.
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
        // Some commands exist only within a step.
        if decode(&mut &call[..], &mut Vec::new()).is_none_or(|(it, _)| it.id != command.id) {
            return Err(Stop::Next(shard));
        }
        if let Some((mut result, true)) = ahead.foreseen(shard, command, &call) {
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

/// [`Mode::RunAhead`] and [`Mode::Stretch`].
pub(super) fn run<'k>(
    mut run: Speculation<'k>,
    step: &Step<'k>,
    ahead: Ahead<'k>,
) -> Option<Finished> {
    let (mut calls, mut scripts) = (step.call, None);
    let steps = ahead.guesses_left.saturating_mul(STEPS_PER_GUESS);
    run.manner = Manner::Bounded(steps.saturating_add(watch::SLICE_STEPS));
    if let Mode::Stretch(..) = step.mode {
        (run.manner, scripts) = (
            Manner::Sliced(watch::SLICE_STEPS),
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

/// [`Mode::Forecast`].
pub(super) fn forecast(
    mut run: Speculation<'_>,
    mut calls: &[u8],
    limit_bytes: u64,
) -> Option<Finished> {
    if let Err(stop) = run.catch_up(None) {
        return Some(run.finish(Err(stop)));
    }
    // The transaction depends on the keys of a guessed call only if it makes that call.
    let of_staged = take(&mut run.work);
    let (mut results, mut args, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    // Nothing can kill a forecast, and the script may never make its calls.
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
