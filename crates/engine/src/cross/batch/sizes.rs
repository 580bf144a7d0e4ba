//! Bounds the replies to the units of a batch, regardless of which earlier units are skipped. Replies are not limited once the batch runs.

use std::collections::BTreeMap;

use base::Db;
use command_spec::estimate::{returned, transient};
use command_spec::reply::ELEMENT_BYTES;
use command_spec::{Command, Flags, Handler, Meter, Reach, ReadContext, Returns};
use keyspace::{KeyMark, Kind, NoTouch, ShardState};

use crate::cross::keys_of;

/// If a `fast` read of a collection has keys larger than this, its reply is measured by running it, because their whole size would be a
/// poor bound.
const SMALL_BYTES: usize = 4 << 10;

/// An upper bound on the data that the writes so far add to each key, measured as reply memory.
#[derive(Default)]
pub(super) struct Added {
    /// Additions not yet merged into `by_key`. A batch without reads never needs the map.
    recent: Vec<(KeyMark, usize)>,
    by_key: BTreeMap<u64, usize>,
}

impl Added {
    #[inline]
    pub(super) fn note(&mut self, key: KeyMark, bytes: usize) {
        self.recent.push((key, bytes));
    }

    /// The bytes added to `key`; `None` if it is not written.
    pub(super) fn of(&mut self, key: KeyMark) -> Option<usize> {
        for (key, bytes) in self.recent.drain(..) {
            let sum = self.by_key.entry(key.hash()).or_default();
            *sum = sum.saturating_add(bytes);
        }
        self.by_key.get(&key.hash()).copied()
    }
}

/// The reply memory that a write can add to a key by storing its arguments.
#[inline]
pub(super) fn of_arguments(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len() + ELEMENT_BYTES).sum()
}

/// The most memory that the reply to a call can take, after writes have `added` that much to its keys. For a pop, the average element size
/// is used: a pop removes what it returns, so its reply adds little to the memory in use.
pub(super) fn of_reply(
    state: &ShardState,
    (command, db, args): (&'static Command, Db, &[&[u8]]),
    added: usize,
) -> usize {
    let spec = &command.spec;
    if matches!(spec.reach, Reach::Sample) && args.len() > 2 {
        return usize::MAX;
    }
    let is_pop = matches!(spec.returns, Returns::Popped | Returns::Counted);
    let elements = match is_pop {
        true => returned::pop_count(command, args).max(1),
        false => usize::MAX,
    };
    let (mut stored, mut has_collection) = (0_usize, false);
    for entry in keys_of(spec, db, args).filter_map(|(db, key)| state.entry(db, key)) {
        stored = stored.saturating_add(returned::of_elements(state, entry, elements));
        has_collection |= entry.kind() != Kind::String;
    }
    // Each argument after the first key may name the same field.
    let times = match is_pop || spec.group == "string" {
        true => 1,
        false => args.len().saturating_sub(2).max(1),
    };
    let of_stored = match command.handler {
        Handler::Read(read)
            if has_collection && stored > SMALL_BYTES && spec.flags.contains(Flags::FAST) =>
        {
            let (now, _no_touch) = (state.stamp(), NoTouch::begin());
            let reply = read(state, args, ReadContext::new(db, now, 0, &Meter::default()));
            if transient::is_too_large(&reply) {
                usize::MAX
            } else {
                reply.memory_bytes()
            }
        }
        _ => stored.saturating_mul(times),
    };
    let of_added = added.saturating_mul(times);
    of_stored
        .saturating_add(of_added)
        .saturating_add(ELEMENT_BYTES * (args.len() + (spec.padding)(args)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nulls_of_a_range_count() {
        let args: &[&[u8]] = &[b"argetrange", b"absent", b"0", b"999"];
        let (command, state) = (crate::by_name(args[0]).unwrap(), ShardState::new(1));
        assert!(of_reply(&state, (command, Db::default(), args), 0) >= 1000 * ELEMENT_BYTES);
    }
}
