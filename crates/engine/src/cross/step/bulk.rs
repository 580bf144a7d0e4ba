//! [`Mode::Bulk`](super::Mode::Bulk): one *step*, a visit of a speculated transaction to a shard (see the parent module), runs many
//! commands that use only that shard.

use command_spec::Reply;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Speculation;
use crate::scripts::speculation::ScriptMode;
use crate::scripts::watch;

/// A step starts no further command once its replies and staged commands reach this size.
const BYTES_MAX: usize = 4 << 20;

pub(super) fn run(
    mut run: Speculation<'_>,
    mut calls: &[u8],
    number: u64,
) -> Option<Reply<'static>> {
    // All scripts of the step together get as many interpreter steps as one script in the log. That is so short that none of them needs to
    // be killable.
    run.script_mode = ScriptMode::Sliced(watch::SLICE_STEPS);
    let (mut each, mut bytes) = (Vec::new(), 0);
    while !calls.is_empty() && bytes < BYTES_MAX {
        // As on a single shard, each command gets a different random seed.
        let position = [number, run.base.slots.shard().0.into(), each.len() as u64];
        let position = position.map(u64::to_le_bytes);
        run.command_seed = xxh3_64_with_seed(position.as_flattened(), run.seed);
        let outcome = run.command(&mut calls)?;
        if outcome.is_err() || run.is_rolled_back {
            break;
        }
        // No later step continues this command, so the record of its calls and their replies is not needed.
        run.record.clear();
        run.found_script.clear();
        match run.finish(outcome) {
            Ok(progress) => each.push(progress.reply(false)),
            Err(reply) => return Some(reply),
        }
        bytes += each.last().map_or(0, Reply::size_bytes);
    }
    Some(Reply::Array(each))
}
