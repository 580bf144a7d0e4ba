//! Reads outside the log. They share the keyspace, so they cannot spill what they have loaded.

use std::cell::Cell;

use base::Db;

use super::fetch::{DAMAGE, MISSES};
use super::{Damage, Fetch, attempt, has_damage, peek};
use crate::{Budget, Keyspace, Lookups, ShardState};

/// Loaded copies of this size are no reason to wait or to keep no more.
const LOADED_BYTES_MIN: usize = 1 << 20;
/// A blocking read keeps copies up to this fraction of its limit.
const KEPT_DIVISOR: usize = 8;
/// A logged command that blocks keeps none beyond this total.
const LOGGED_BYTES: usize = 16 << 20;

thread_local! {
    /// Within [`read_within`]: the [loaded bytes](super::Counters::loaded_bytes) up to which copies are kept, and their limit.
    static LIMITS: Cell<(usize, usize)> = const { Cell::new((usize::MAX, usize::MAX)) };
}

/// Why a read has no result.
#[derive(Debug)]
pub enum Miss {
    /// It needs these, and perhaps more after them.
    Cold(Vec<Fetch>),
    /// It cannot succeed on this replica.
    Damaged(Damage),
}

/// An [`attempt`] that also fails for damage. A failed one does not count among the [`Lookups`].
#[inline]
pub fn try_read<R>(read: impl FnOnce() -> R) -> Result<R, Miss> {
    checked(|| attempt(read))
}

/// As [`try_read`], but it blocks, and misses only what would load more than `limit_bytes` in all.
pub fn read_within<R>(
    keyspace: &Keyspace,
    limit_bytes: usize,
    read: impl FnOnce() -> R,
) -> Result<R, Miss> {
    let total = |bytes| keyspace.tier.loaded_bytes().saturating_add(bytes);
    let outer = LIMITS.replace((total(limit_bytes / KEPT_DIVISOR), total(limit_bytes)));
    let result = checked(|| {
        let result = read();
        (MISSES.take().filter(|it| !it.is_empty())).map_or(Ok(result), Err)
    });
    LIMITS.set(outer);
    result
}

#[inline]
fn checked<R>(read: impl FnOnce() -> Result<R, Vec<Fetch>>) -> Result<R, Miss> {
    let (lookups, outer, result) = (Lookups::of_thread(), DAMAGE.take(), read());
    let miss = match (DAMAGE.replace(outer), result) {
        (None, Ok(result)) => return Ok(result),
        (None, Err(fetches)) => Miss::Cold(fetches),
        (Some(damage), _) => Miss::Damaged(damage),
    };
    lookups.restore();
    Err(miss)
}

/// Turns the rest of a [`read_within`] into an attempt if a load would bring the copies to more than its limit.
pub(super) fn enforce_limit(loaded_bytes: usize) {
    if loaded_bytes > LIMITS.get().1 {
        MISSES.with_borrow_mut(|misses| {
            misses.get_or_insert_default();
        });
    }
}

/// Whether the running read has met a missing or damaged value. It should end soon then, and leave no trace.
#[inline]
pub fn has_missed(keyspace: &Keyspace) -> bool {
    keyspace.tier.is_on()
        && (MISSES.with_borrow(|it| it.as_ref().is_some_and(|it| !it.is_empty())) || has_damage())
}

/// Whether loaded copies have outrun the spills, so that further loads should wait.
pub fn is_overloaded(state: &ShardState) -> bool {
    state.tier.loaded_bytes() > LOADED_BYTES_MIN
        && (state.tier.store.as_ref()).is_some_and(|it| it.excess_bytes(state.memory_used()) > 0)
}

/// Whether this thread blocks for values, has loaded much, and should go on with [`detached`] keys.
#[inline]
pub fn keeps_no_copies(keyspace: &Keyspace) -> bool {
    let tier = &keyspace.tier;
    tier.is_on()
        && tier.loaded_bytes()
            > if tier.may_block {
                LOGGED_BYTES
            } else {
                LIMITS.get().0
            }
}

/// A state with only these keys and the same headroom, unless all their values are in memory. What it loads is freed with it.
#[cold]
pub fn detached(keyspace: &Keyspace, db: Db, keys: &[&[u8]]) -> Option<Box<ShardState>> {
    let mut entries = keys
        .iter()
        .filter_map(|key| keyspace.live(db, key, base::Timestamp::ZERO));
    entries.find(|entry| entry.has_cold_parts() || peek(|| entry.warm()).is_none())?;
    let mut state = Box::new(ShardState::new(keyspace.hasher.seed));
    state.format = keyspace.format;
    (state.limits, state.eviction) = (keyspace.limits, keyspace.eviction);
    state.set_free_memory(keyspace.free_memory());
    state.spare = keyspace.spare.clone();
    // Before the stamp is set, so that expired keys are copied as they are.
    (keys.iter()).for_each(|key| state.copy_from(keyspace, db, db, key));
    state.stamp = keyspace.stamp;
    state.is_applying = keyspace.is_applying;
    let hard_bytes = state
        .data_bytes()
        .saturating_add(keyspace.memory_headroom());
    state.set_budget(Budget {
        hard_bytes,
        ..Budget::UNLIMITED
    });
    Some(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Expiry;
    use crate::tier::testing::MemoryStore;

    #[test]
    fn a_blocking_read_stops_loading_at_its_limit() {
        let (mut state, db) = (ShardState::new(1), Db::default());
        let store = MemoryStore::attach(&mut state);
        for key in 0..10 {
            state.set(db, &[key], &[key; 1000], Expiry::Clear);
        }
        state.relieve().unwrap();
        let warm = || {
            (0..10)
                .filter(|key| state.entry(db, &[*key]).unwrap().warm())
                .count()
        };
        assert!(matches!(
            read_within(&state, 3800, warm),
            Err(Miss::Cold(_))
        ));
        assert_eq!(store.reads(), 3);
        assert_eq!(warm(), 10, "the limit has ended with the read");
    }
}
