//! [`Mode::Keep`](super::Mode::Keep): a step continues where the last one at this shard has stopped. A *step* is one visit of a speculated
//! command to a shard, and the command's *record* holds the replies to its calls so far (see the parent module).
//!
//! The same step may run twice, or on two leaders, and the coordinator uses only one of the replies. The saved state may then come from the
//! other run. So each saved state is identified by a token, a hash of its steps' inputs and results, and only a step with that token
//! continues it.

use command_spec::Reply;
use keyspace::ShardState;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Environment, Finished, Progress, Speculation, Staged, Step, script};
use crate::cross::work::Work;
use crate::scripts::speculation;

/// The fixed memory of a saved state: an empty keyspace, and the libraries of an interpreter.
const BASE_BYTES: usize = 64 << 10;
/// The memory of a staged command per encoded byte: its arguments are allocated separately, and the overlay duplicates its keys and
/// deferred values.
const STAGED_FACTOR: usize = 4;

/// The memory limit for all saved states of a shard.
const HELD_BYTES_MAX: usize = 1 << 30;

/// The state of a speculation on one shard, between two steps.
struct Kept {
    token: u64,
    staged: Staged<()>,
    /// The current command, and all of its record and script so far.
    call: Vec<u8>,
    record: Vec<u8>,
    script: Vec<u8>,
    stopped: Option<Box<script::Stopped>>,
}

pub(super) fn run(step: &Step<'_>, env: Environment<'_>, token: u64) -> Option<Finished> {
    let (state, cache) = (env.state, &env.state.speculations);
    let found = cache
        .take(step.seed)
        .and_then(|it| it.downcast::<Kept>().ok());
    let mut kept = match found.filter(|kept| kept.token == token) {
        Some(kept) => *kept,
        None if token != 0 => return Some(Err(Reply::Null)),
        None => Kept {
            token,
            staged: Staged::new(env).over(()),
            call: Vec::new(),
            record: Vec::new(),
            script: Vec::new(),
            stopped: None,
        },
    };
    if !step.call.is_empty() {
        (kept.call, kept.script) = (step.call.to_vec(), step.script.to_vec());
        (kept.record, kept.stopped) = (Vec::new(), None);
    }
    kept.record.extend_from_slice(step.record);
    let staged = kept.staged.over(state);
    let mut run = Speculation::new(step, env, staged, &kept.record, &kept.script)?;
    // A dedicated interpreter is worthwhile only for a script that returns to this shard.
    if step.call.is_empty() {
        run.script_mode = speculation::ScriptMode::Resumable;
    }
    let outcome = match kept.stopped.and_then(|it| Some((it.resumes_at()?, it))) {
        Some((offset, script)) => {
            run.replayed = &kept.record[offset..];
            script::resume(&mut run, script)
        }
        None => run.command(&mut &kept.call[..])?,
    };
    let mut progress = match run.finish(outcome) {
        Ok(progress) if !keyspace::tier::has_missed(state) => progress,
        reply => {
            cache.remove(step.seed);
            return Some(reply);
        }
    };
    let own = progress.work.get(&state.slots.shard());
    run.staged.size_bytes += own.map_or(0, Work::size_bytes);
    (kept.staged, kept.stopped) = (run.staged.over(()), run.stopped);
    kept.record.extend_from_slice(&progress.record);
    kept.script.extend_from_slice(&progress.script);
    kept.token = token_after(token, step, &progress);
    let (token, size_bytes) = (kept.token, kept.size_bytes());
    let script = kept.stopped.as_ref().map(|it| it.shown(env.time));
    let limit = limit(state);
    if cache.store(
        step.seed,
        (Box::new(kept), size_bytes),
        script,
        env.now,
        limit,
    ) {
        progress.token = token;
    }
    Some(Ok(progress))
}

/// The memory limit for all saved states of a shard: an equal share of the node's free memory.
fn limit(state: &ShardState) -> usize {
    (state.free_memory() / state.slots.map().shards() as usize).min(HELD_BYTES_MAX)
}

/// The token of the state after this step. It is never 0.
fn token_after(token: u64, step: &Step<'_>, progress: &Progress) -> u64 {
    let mut work = progress.time.millis().to_le_bytes().to_vec();
    progress.work.values().for_each(|it| it.encode(&mut work));
    let parts = [step.ops, step.call, step.record, &progress.record, &work];
    let hash = |seed, part: &&[u8]| xxh3_64_with_seed(part, seed);
    parts.iter().fold(token, hash) | 1
}

impl Kept {
    fn size_bytes(&self) -> usize {
        BASE_BYTES
            + self.staged.overlay.size_bytes()
            + self.staged.size_bytes * STAGED_FACTOR
            + self.call.len()
            + self.record.capacity()
            + self.script.len()
            + self.stopped.as_ref().map_or(0, |it| it.size_bytes())
    }
}

impl<B> Staged<B> {
    fn over<N>(self, base: N) -> Staged<N> {
        Staged {
            overlay: self.overlay.over(base),
            pending: self.pending,
            position: self.position,
            size_bytes: self.size_bytes,
            has_script_command: self.has_script_command,
        }
    }
}
