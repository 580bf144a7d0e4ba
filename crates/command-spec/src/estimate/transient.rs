//! The memory that a command may take while it runs: the copy of a result that it stores, or its reply.
//!
//! Both can be far larger than the arguments and the data, since a call may name one value many times. Handlers check them before they copy
//! or change anything. In an entry, the limits follow from its budget. Reads outside the log are limited by the node's free memory.

use base::{Db, Feature};
use keyspace::{Budget, Element, Keyspace, ShardState};

use crate::estimate::cold;
use crate::meter::Meter;
use crate::reply::{ELEMENT_BYTES, LEAST_BYTES, NO_MEMORY, Reply, TOO_LONG};
use crate::spec::{Command, Traits};

/// The reply to a read that the process has no [spare](base::spare) memory for. The later writes of its pipeline must not run.
pub const SHORT_OF_MEMORY: Reply<'static> = Reply::refusal(
    "TRYAGAIN the node is near its memory limit; nothing was done; retry with backoff, or ask for less at once",
);

/// The memory limit of one command's result.
///
/// In an entry it is half of the free memory, because the result is copied once more: into the keyspace, a script's heap or a client's
/// buffer. Outside an entry it is also at most a third of the free or the spare memory, whichever is larger, because other reads run
/// concurrently.
pub fn limit(keyspace: &Keyspace) -> usize {
    let half = keyspace.memory_headroom() / 2;
    LEAST_BYTES.max(match keyspace.format() {
        format if format.lacks(Feature::ResultBudgets) => usize::MAX,
        _ if keyspace.is_applying() => half,
        _ => half.min(
            keyspace
                .free_memory()
                .max(keyspace.spare_bytes().unwrap_or(0))
                / 3,
        ),
    })
}

/// Whether a result that takes this much memory is within the limit of one command.
#[inline]
pub fn fits(keyspace: &Keyspace, bytes: usize) -> bool {
    bytes <= LEAST_BYTES || bytes <= limit(keyspace)
}

/// Whether replies of `bytes` in total exhaust an entry's memory. Data that the commands have removed counts as free.
#[inline]
pub fn is_exhausted(keyspace: &Keyspace, bytes: usize) -> bool {
    bytes > LEAST_BYTES
        && keyspace.format().has(Feature::ResultBudgets)
        && bytes - LEAST_BYTES > keyspace.memory_headroom()
}

/// The limit of a reply that is built piece by piece.
pub fn reply_limit(keyspace: &Keyspace) -> usize {
    limit(keyspace).min(Reply::OWNED_BYTES_MAX)
}

/// The memory limit for the replies to reads that cannot be repeated, because a later write may remove their data. It is all of the node's
/// free memory. That differs between replicas, so no write may depend on it.
pub fn last_resort_bytes(keyspace: &Keyspace) -> usize {
    let free = keyspace.memory_headroom().max(keyspace.free_memory());
    free.saturating_add(LEAST_BYTES)
}

/// The limit of [`read_again`]. It covers half of the node's free memory, or all data that the shard has in memory.
pub fn limit_again(keyspace: &Keyspace, free_bytes: usize) -> usize {
    (free_bytes / 2).max(keyspace.resident_data_bytes()) + LEAST_BYTES
}

/// Retries a read that was refused for lack of memory during an entry, with a higher limit, because a later write may remove its data.
#[cold]
pub fn read_again<R>(state: &mut ShardState, read: impl FnOnce(&mut ShardState) -> R) -> R {
    let free_bytes = state.memory_headroom().max(state.free_memory());
    within(state, limit_again(state, free_bytes), read)
}

/// The memory that the replies of a transaction may take.
pub fn transaction_limit(keyspace: &Keyspace) -> usize {
    keyspace.memory_headroom().saturating_add(LEAST_BYTES)
}

/// The memory limit for a read in a cross-shard transaction that this shard has voted to commit. Such a read must succeed unless it would
/// exhaust the process's memory.
pub fn admitted_limit(keyspace: &Keyspace) -> usize {
    last_resort_bytes(keyspace).max(keyspace.resident_data_bytes() + LEAST_BYTES)
}

/// Runs `work` with a [`limit`] of that many bytes.
pub fn within<R>(
    state: &mut ShardState,
    bytes: usize,
    work: impl FnOnce(&mut ShardState) -> R,
) -> R {
    state.with_headroom(bytes.saturating_mul(2), work)
}

/// Whether a read was refused because of its size. A later write must not run: it may remove the data that the read was to return.
pub fn is_too_large(reply: &Reply<'_>) -> bool {
    is_refusal(reply) || reply.is_error() && *reply == TOO_LONG
}

/// Whether `reply` is the error for a read that exceeds its memory limit.
#[inline]
pub fn is_refusal(reply: &Reply<'_>) -> bool {
    reply.is_error() && *reply == NO_MEMORY
}

/// Charges a result of `count` elements with `bytes` in total, or returns `OOM`.
#[inline]
pub fn charge(
    keyspace: &Keyspace,
    meter: &Meter,
    count: usize,
    bytes: usize,
) -> Result<(), Reply<'static>> {
    let size = count.saturating_mul(ELEMENT_BYTES).saturating_add(bytes);
    if !fits(keyspace, size) {
        return Err(NO_MEMORY);
    }
    meter.hold(size);
    Ok(())
}

/// Like [`charge`], for memory that entries before format 5 did not limit.
#[inline]
pub fn charge_in_format5(
    keyspace: &Keyspace,
    meter: &Meter,
    count: usize,
    bytes: usize,
) -> Result<(), Reply<'static>> {
    match keyspace.format().has(Feature::MemoryCharges) {
        true => charge(keyspace, meter, count, bytes),
        false => Ok(()),
    }
}

/// Whether values may be on disk. In an entry, the result does not depend on where this replica actually keeps them.
#[inline]
fn may_be_cold(keyspace: &Keyspace) -> bool {
    keyspace.budget().tier.is_some() || !keyspace.is_applying() && keyspace.tier.is_on()
}

/// Charges a call that borrows at least `bytes` from possibly cold values. Call this before loading them.
#[inline]
pub fn charge_loaded(
    keyspace: &Keyspace,
    meter: &Meter,
    bytes: impl FnOnce() -> usize,
) -> Result<(), Reply<'static>> {
    match may_be_cold(keyspace) {
        true => charge(keyspace, meter, 0, bytes()),
        false => Ok(()),
    }
}

/// Whether [`charge_loaded`] would succeed.
#[inline]
pub fn can_load(keyspace: &Keyspace, bytes: impl FnOnce() -> usize) -> bool {
    !may_be_cold(keyspace) || fits(keyspace, bytes())
}

/// Whether a call in an entry must be refused, because it needs several values at once that may be cold and do not fit together.
#[inline]
pub fn loads_too_much(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> bool {
    keyspace.budget().tier.is_some() && has_large_sources(keyspace, command, db, args)
}

#[inline(never)]
fn has_large_sources(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> bool {
    // Skip this check for a write that keeps a memory budget during a cross-shard commit (see `at_commit`). Otherwise it could be refused
    // in the middle of that commit.
    let has_budget_at_commit =
        command.handler.is_write() && at_commit(command, Budget::UNLIMITED).is_some();
    if has_budget_at_commit {
        return false;
    }
    let sources = cold::sources(command, args, keyspace, db);
    let bytes = || sources.iter().filter_map(|it| it.spillable_bytes()).sum();
    // A single value is always loaded, regardless of its size.
    sources.len() > 1 && !can_load(keyspace, bytes)
}

/// Charges a copy of these elements.
pub fn charge_copy<'k>(
    keyspace: &Keyspace,
    meter: &Meter,
    elements: impl Iterator<Item = Element<'k>>,
) -> Result<(), Reply<'static>> {
    let sum = |(count, bytes), element: Element<'_>| (count + 1, bytes + element.len());
    let (count, bytes) = elements.fold((0, 0), sum);
    charge(keyspace, meter, count, bytes)
}

/// Charges the reply to a pop of `count` elements. One element can always be popped.
pub fn charge_pop(
    keyspace: &Keyspace,
    meter: &Meter,
    count: usize,
    bytes: impl FnOnce() -> usize,
) -> Result<(), Reply<'static>> {
    if count > 1 {
        charge(keyspace, meter, count, 0)?;
        charge(keyspace, meter, count, bytes())?;
    }
    Ok(())
}

/// Collects the elements of a reply whose length is not known beforehand.
pub struct Elements<'k, 'm> {
    replies: Vec<Reply<'k>>,
    bytes: usize,
    limit_bytes: usize,
    meter: &'m Meter,
}

impl<'k, 'm> Elements<'k, 'm> {
    /// An empty collection with the [`limit`] of one command.
    pub fn new(keyspace: &Keyspace, meter: &'m Meter) -> Elements<'k, 'm> {
        Elements {
            replies: Vec::new(),
            bytes: 0,
            limit_bytes: limit(keyspace),
            meter,
        }
    }

    /// All of `replies`, or `OOM`.
    pub fn collect(
        keyspace: &Keyspace,
        meter: &'m Meter,
        replies: impl Iterator<Item = Reply<'k>>,
    ) -> Result<Vec<Reply<'k>>, Reply<'static>> {
        let mut all = Elements::new(keyspace, meter);
        for reply in replies {
            if all.is_full() {
                return Err(NO_MEMORY);
            }
            all.push(reply);
        }
        Ok(all.replies)
    }

    /// Adds an element. Beyond the limit, the element is dropped and [`Elements::finish`] fails.
    #[inline]
    pub fn push(&mut self, reply: Reply<'k>) {
        if !self.is_full() {
            self.bytes += reply.memory_bytes();
            self.meter.hold(self.bytes);
            self.replies.push(reply);
        }
    }

    /// The number of elements collected.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> usize {
        self.replies.len()
    }

    /// Whether the limit is reached.
    pub fn is_full(&self) -> bool {
        self.bytes >= self.limit_bytes
    }

    /// The elements, or `OOM`.
    pub fn finish(self) -> Result<Vec<Reply<'k>>, Reply<'static>> {
        match self.is_full() {
            true => Err(NO_MEMORY),
            false => Ok(self.replies),
        }
    }

    /// The elements up to the limit, for a command that may return fewer than it was asked for.
    pub fn into_taken(self) -> Vec<Reply<'k>> {
        self.replies
    }
}

/// The budget of a command when its cross-shard transaction commits, given the entry's budget; `None` if its memory is reserved.
///
/// A script may have seen the command's reply when the transaction was speculated, so the commit must give the same reply. The speculative
/// run gets only [`LEAST_BYTES`], which the commit always has too. So a command that succeeded then succeeds now, and a command that
/// shortens its reply at the limit stops at the same point.
pub fn at_commit(command: &Command, entry: Budget) -> Option<Budget> {
    match command.spec.has(Traits::TRUNCATES) {
        true => Some(Budget {
            hard_bytes: 0,
            ..entry
        }),
        false => command.spec.has(Traits::UNRESERVED).then_some(entry),
    }
}

/// Sets the budget of a scratch keyspace so that it has `free_bytes` of free memory.
pub fn grant(scratch: &mut Keyspace, free_bytes: usize) {
    scratch.set_budget(Budget {
        hard_bytes: scratch.data_bytes().saturating_add(free_bytes),
        ..Budget::UNLIMITED
    });
}
