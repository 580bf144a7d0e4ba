//! Limits on the cold values (those on disk) that a read may load, and then keep in memory as *copies*. A read has only a shared
//! reference to the keyspace, so it cannot free memory by spilling other values.

use base::Db;

use super::Keyspace;
use crate::disk::fetch::{LIMITS, MISSES};
use crate::disk::miss::checked;
use crate::disk::{Miss, has_damage, peek};
use crate::memory::budget::Budget;

/// Once a blocking read has loaded its `limit_bytes` divided by this, it stops keeping copies of the values that it loads.
const KEPT_DIVISOR: usize = 8;

/// A logged command that may block on the disk stops keeping copies once the shard's copies exceed this total.
const LOGGED_BYTES: usize = 16 << 20;

/// Runs `read` as a *blocking read*: unlike `try_read`, it waits for the disk instead of failing on a cold value. Fails with `Miss::Cold`
/// only if the read would load more than `limit_bytes` in total, and with `Miss::Damaged` if a value is unreadable.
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

/// Whether the running read has hit a cold value that it may not load, or one that is damaged on disk. If so, it should end soon and have
/// no side effects.
#[inline]
pub fn has_missed(keyspace: &Keyspace) -> bool {
    keyspace.tier.is_on()
        && (MISSES.with_borrow(|it| it.as_ref().is_some_and(|it| !it.is_empty())) || has_damage())
}

/// Whether so many copies are in memory that this blocking read or command should keep no more. It should then read further keys
/// through a temporary `detached` state, which frees their values when it is dropped.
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

/// Whether any of these keys has a value or a part that is not in memory.
pub(crate) fn has_cold_values(keyspace: &Keyspace, db: Db, keys: &[&[u8]]) -> bool {
    let mut entries = keys
        .iter()
        .filter_map(|key| keyspace.live(db, key, base::Timestamp::ZERO));
    entries.any(|entry| entry.has_cold_parts() || peek(|| entry.warm()).is_none())
}

/// Copies these keys, the limits and the memory headroom into the empty keyspace `copy`.
pub(crate) fn detach(keyspace: &Keyspace, db: Db, keys: &[&[u8]], copy: &mut Keyspace) {
    copy.format = keyspace.format;
    (copy.limits, copy.eviction) = (keyspace.limits, keyspace.eviction);
    copy.set_free_memory(keyspace.free_memory());
    copy.spare = keyspace.spare.clone();
    // Copy before setting the time, so that expired keys are copied unchanged.
    (keys.iter()).for_each(|key| copy.copy_from(keyspace, db, db, key));
    copy.stamp = keyspace.stamp;
    copy.is_applying = keyspace.is_applying;
    let hard_bytes = copy.data_bytes().saturating_add(keyspace.memory_headroom());
    copy.set_budget(Budget {
        hard_bytes,
        ..Budget::UNLIMITED
    });
}
