//! The memory that a command may take while it runs: the copy of a result that it stores, or its reply.
//!
//! Both can be far larger than the arguments, and than the data too, since a call may name one value many times. [`growth`](crate::growth)
//! predicts only what is cheap to know, so handlers check the rest here, before they copy or change anything. The limit follows from the
//! entry's budget, which makes it the same on every replica, and part of format 3.

use base::Feature;
use keyspace::{Budget, Element, Keyspace};

use crate::eviction::NO_MEMORY;
use crate::{Command, Reply};

/// A command may always take this much, so that reads and deletes work on a full node.
pub(crate) const LEAST_BYTES: usize = 64 << 20;
/// What an element of a result takes beside its bytes.
const ELEMENT_BYTES: usize = 64;

/// Half of the free memory, because the result is copied once more: into the keyspace, a script's heap or a client's buffer.
pub(crate) fn limit(keyspace: &Keyspace) -> usize {
    match keyspace.format().lacks(Feature::ResultBudgets) {
        true => usize::MAX,
        false => LEAST_BYTES.max(keyspace.memory_headroom() / 2),
    }
}

/// The limit of a reply that is built piece by piece.
pub(crate) fn reply_limit(keyspace: &Keyspace) -> usize {
    limit(keyspace).min(Reply::OWNED_BYTES_MAX)
}

/// The limit of a read's reply that no replica's state depends on. It covers all data of the shard: a later command may remove it.
pub fn read_limit(keyspace: &Keyspace) -> usize {
    let free = keyspace.free_memory() / 3;
    free.max(keyspace.data_bytes().saturating_add(LEAST_BYTES))
}

/// Refuses a result of `count` elements that have `bytes` together.
pub(crate) fn check(keyspace: &Keyspace, count: usize, bytes: usize) -> Result<(), Reply<'static>> {
    let size = count.saturating_mul(ELEMENT_BYTES).saturating_add(bytes);
    match size <= LEAST_BYTES || size <= limit(keyspace) {
        true => Ok(()),
        false => Err(NO_MEMORY),
    }
}

/// Refuses a copy of these elements.
pub(crate) fn check_copy<'k>(
    keyspace: &Keyspace,
    elements: impl Iterator<Item = Element<'k>>,
) -> Result<(), Reply<'static>> {
    let sum = |(count, bytes), element: Element<'_>| (count + 1, bytes + element.len());
    let (count, bytes) = elements.fold((0, 0), sum);
    check(keyspace, count, bytes)
}

/// The budget of a command when its transaction across shards commits, given that of the entry; `None` if its memory is reserved.
///
/// A script may have seen the command's reply in advance. That run gets [`LEAST_BYTES`], so a command that succeeded then succeeds
/// now, and one that stops at its limit stops at the same point.
pub(crate) fn at_commit(command: &Command, entry: Budget) -> Option<Budget> {
    match command.spec.name {
        "sort" | "restore" | "restore-asking" | "hgetex" | "hgetdel" => Some(entry),
        "xclaim" | "xreadgroup" => Some(Budget {
            hard_bytes: 0,
            ..entry
        }),
        _ => None,
    }
}

/// As [`read_limit`], but the same on every replica.
pub(crate) fn logged_read_limit(keyspace: &Keyspace) -> usize {
    limit(keyspace).max(keyspace.data_bytes().saturating_add(LEAST_BYTES))
}

/// Sets the budget of a scratch keyspace so that it has that much free memory.
pub(crate) fn grant(scratch: &mut Keyspace, free_bytes: usize) {
    scratch.set_budget(Budget {
        hard_bytes: scratch.data_bytes().saturating_add(free_bytes),
        ..Budget::UNLIMITED
    });
}
