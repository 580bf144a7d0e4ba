//! The tiering state that a keyspace holds.

use std::sync::Arc;

use super::fetch::{Damage, Fetch, Fetches, take_damage};
use super::hot_keys::HotKeys;
use super::segment::{Segments, Store};

/// A keyspace's access to its cold values. Not replicated.
#[derive(Default)]
pub struct Tier {
    /// The segment store; `None` if values never spill.
    pub store: Option<Arc<dyn Store>>,
    /// A sample of recently read keys, which a leader sends to its followers.
    pub hot_keys: HotKeys,
    /// The position at which the search for values to spill resumes.
    pub(crate) spill_cursor: Cursor,
    /// The memory that was in use when a blocking spill last failed to free enough; 0 if it succeeded. The next one is skipped until
    /// the memory has grown noticeably beyond this.
    pub(crate) floor_bytes: usize,
    /// The key of the one large value that must not spill for now, because each of a series of small commands would load and spill it
    /// again. Set by `ShardState::keep_in_memory`.
    pub(crate) kept: Option<(base::Db, Box<[u8]>)>,
    pub(crate) unspillable: Unspillable,
    /// The segments referenced by the last complete snapshot, whether taken or loaded. The `shard` crate takes them from here.
    pub snapshot_segments: Segments,
    /// Whether commands may block on disk reads. Set while a worker thread or a replay applies entries. Otherwise a command runs only
    /// if its values are in memory.
    pub may_block: bool,
    /// The first unreadable value that a logged command needed. After that, this replica has diverged from the others. The `shard`
    /// crate takes it from here.
    pub damage: Option<Damage>,
    /// Read-ahead fetches for values that later commands will probably need. The `shard` crate takes them from here and has them run.
    pub ahead: Fetches,
}

impl Tier {
    /// Whether some value may be cold.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.store.is_some()
    }

    /// Adds to [`Tier::ahead`], up to 2 MiB.
    #[inline]
    pub fn read_ahead(&mut self, fetches: &[Fetch]) {
        self.ahead.extend_within(fetches, 2 << 20);
    }

    /// Returns and clears the first failed or invalid disk read that this thread has had since its last `take_damage`. Call it after a
    /// logged command. Also stores the result in `damage`, unless that is already set.
    pub fn note_damage(&mut self) -> Option<Damage> {
        let damage = take_damage()?;
        self.damage.get_or_insert_with(|| damage.clone());
        Some(damage)
    }

    /// The memory of the loaded copies of cold values.
    #[inline]
    pub fn loaded_bytes(&self) -> usize {
        (self.store.as_ref()).map_or(0, |store| store.counters().loaded_bytes())
    }
}

/// A position in a walk over all keys: database, slot, key hash, and, if that key holds a list or stream, the index of one of its nodes.
/// The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(
    pub(crate) usize,
    pub(crate) usize,
    pub(crate) u64,
    pub(crate) usize,
);

/// Bytes that count as [hot](TierSizes::hot), which means spillable, although a spill pass over all keys could not spill them. An
/// example is the first and last part of a busy list. Until they do spill, they are treated as data that must stay in memory, so that
/// no write waits for a spill to free them.
#[derive(Default)]
pub(crate) struct Unspillable {
    pub(crate) bytes: usize,
    /// The lowest total of hot bytes seen during the current pass. `None` once the pass has found something to spill.
    least: Option<usize>,
}

impl Unspillable {
    /// Records one step of a spill pass, given the current total of `hot` bytes. If a whole pass ends without finding anything to
    /// spill, the bytes that were hot throughout it are unspillable.
    pub(crate) fn note(&mut self, hot: usize, has_found: bool, ends_pass: bool) {
        self.bytes = self.bytes.min(hot);
        self.least = self.least.filter(|_| !has_found).map(|it| it.min(hot));
        if ends_pass {
            self.bytes = self.least.replace(hot).unwrap_or(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_left_by_a_full_pass_are_unspillable() {
        let mut unspillable = Unspillable::default();
        let plans = [
            (50, false, true),
            (50, true, false),
            (30, false, true),
            (90, false, true),
            (10, true, false),
        ];
        let bytes = plans.map(|(hot, has_found, ends_pass)| {
            unspillable.note(hot, has_found, ends_pass);
            unspillable.bytes
        });
        assert_eq!(bytes, [0, 0, 0, 30, 10]);
    }
}
