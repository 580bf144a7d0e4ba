//! Identifies the entry that is being applied, for crash reports. No result depends on this module.

use std::cell::Cell;

use base::ShardId;
use engine::log::decode_logged;

/// [`Applying::commands`] is built from at most `LOOKED_AT` commands, and has at most `NAMED` distinct names.
const LOOKED_AT: usize = 1000;
const NAMED: usize = 8;

thread_local! {
    static CURRENT: Cell<Option<(ShardId, u64)>> = const { Cell::new(None) };
}

/// An entry that is partly applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applying {
    /// The entry's shard.
    pub shard: ShardId,
    /// The entry's log index.
    pub index: u64,
    /// The names of the commands that are still to run, as far as they are known.
    pub commands: String,
}

impl Applying {
    /// `rest` holds the encoded commands that are still to run.
    pub(crate) fn new(shard: ShardId, index: u64, mut rest: &[u8]) -> Applying {
        let (mut names, mut args) = (Vec::new(), Vec::new());
        let calls = std::iter::from_fn(|| {
            args.clear();
            decode_logged(&mut rest, &mut args).ok()
        });
        for (command, _) in calls.take(LOOKED_AT) {
            if names.len() < NAMED && !names.contains(&command.spec.name) {
                names.push(command.spec.name);
            }
        }
        Applying {
            shard,
            index,
            commands: names.join(", ").to_uppercase(),
        }
    }

    /// The entry whose commands this thread is running, for a panic hook.
    pub fn on_this_thread() -> Option<Applying> {
        let (shard, index) = CURRENT.get()?;
        Some(Applying::new(shard, index, &[]))
    }
}

/// Runs commands of an entry, and meanwhile records the entry for [`Applying::on_this_thread`].
#[inline]
pub(crate) fn within<R>(shard: ShardId, index: u64, run: impl FnOnce() -> R) -> R {
    CURRENT.set(Some((shard, index)));
    let result = run();
    CURRENT.set(None);
    result
}
