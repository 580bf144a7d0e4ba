//! [`Mode::Bulk`](super::Mode::Bulk): one step runs many commands that stay on its shard.

use command::Reply;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Speculation;
use crate::scripts::speculation::Manner;
use crate::scripts::watch;

/// With replies and commands of this size, a step takes no further command.
const BYTES_MAX: usize = 4 << 20;

pub(super) fn run(
    mut run: Speculation<'_>,
    mut calls: &[u8],
    number: u64,
) -> Option<Reply<'static>> {
    // Together they get what one script gets in the log, so none needs to be killed.
    run.manner = Manner::Sliced(watch::SLICE_STEPS);
    let (mut each, mut bytes) = (Vec::new(), 0);
    while !calls.is_empty() && bytes < BYTES_MAX {
        // As on one shard, each command draws other random numbers.
        let place = [number, run.base.slots.shard().0.into(), each.len() as u64];
        let place = place.map(u64::to_le_bytes);
        run.command_seed = xxh3_64_with_seed(place.as_flattened(), run.seed);
        let outcome = run.command(&mut calls)?;
        if outcome.is_err() || run.is_rolled_back {
            break;
        }
        // No step continues it.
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
