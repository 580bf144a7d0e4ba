//! Measures the memory of a request, and its work in steps of a few nanoseconds. A handler gets the meter with its context. See ADR 65.
//!
//! Work is tracked in two ways. Work that grows only with the data, as in Redis, is [counted](Meter::add). That count limits scripts, and
//! ends a log entry that takes too long. Work that arguments can multiply, such as matching and hashing, is also [spent](Meter::spend) from
//! `request-max-steps`. Both numbers decide results, so all replicas must agree on them, and changing them needs a new format. Removing
//! elements is free: it takes no longer than adding them did.
//!
//! The keyspace counts the data that a command adds. [`transient`](crate::estimate::transient) limits the command's other memory, and
//! [records](Meter::hold) it here. `engine/tests/charges/main.rs` compares both numbers with the real allocations, for every command.

use std::cell::{Cell, OnceCell};

use base::Feature;
use keyspace::{Element, Keyspace};

use crate::reply::Reply;

/// The refusal of a request whose steps are used up.
pub const TOO_MUCH_WORK: Reply<'static> = Reply::refusal(
    "ERR the request needs more work than request-max-steps allows; ask for less at once, use simpler patterns, or raise that setting",
);

/// The work and the temporary memory of one command or transaction.
#[derive(Debug, Default)]
pub struct Meter {
    steps: Cell<u64>,
    spent: Cell<u64>,
    held_bytes: Cell<usize>,
    unlogged: OnceCell<Box<Meter>>,
    is_unlogged: bool,
}

impl Meter {
    /// The steps to read an element in sequence, or to look one up by its hash.
    pub const VISIT: u64 = 8;
    /// The steps to insert an element into a collection, or to sort it into place.
    pub const INSERT: u64 = 24;

    /// The counted steps so far.
    #[inline]
    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// The steps charged against `request-max-steps` so far.
    #[inline]
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// The larger of the counted and the spent steps.
    #[inline]
    pub fn work(&self) -> u64 {
        self.steps().max(self.spent())
    }

    /// The largest result or copy that a command was charged for.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    /// Records the size of a result or a copy that has passed its limit check. The meter keeps only the largest, because that memory is
    /// freed when its command ends, unless it is the reply.
    #[inline]
    pub fn hold(&self, bytes: usize) {
        self.held_bytes.update(|it| it.max(bytes));
    }

    /// The meter for those parts of a transaction that not all replicas run. No write may depend on it.
    pub fn unlogged(&self) -> &Meter {
        self.unlogged
            .get_or_init(|| Box::new(Meter::of_one_replica()))
    }

    /// A meter for a read between the writes of an entry, which not all replicas run.
    pub fn of_one_replica() -> Meter {
        Meter {
            is_unlogged: true,
            ..Meter::default()
        }
    }

    /// Whether all replicas must spend the same number of steps.
    pub fn is_logged(&self, keyspace: &Keyspace) -> bool {
        keyspace.is_applying() && !self.is_unlogged
    }

    /// Runs a command with a fresh meter, and so with the whole limit, then counts its steps in this meter.
    #[inline]
    pub fn apart<R>(&self, run: impl FnOnce(&Meter) -> R) -> R {
        let meter = Meter::default();
        let result = run(&meter);
        self.add(1, meter.work());
        result
    }

    /// The steps that the request may still spend. `None` in an entry of an older format, where each command has a limit of its own.
    #[inline]
    pub fn left(&self, keyspace: &Keyspace) -> Option<u64> {
        let limit = keyspace.limits().request_max_steps;
        (keyspace.format().has(Feature::WorkLimit)).then(|| limit.saturating_sub(self.spent()))
    }

    /// Spends steps before their work is done.
    ///
    /// # Errors
    /// [`TOO_MUCH_WORK`] if too few steps are left. No steps are spent in that case.
    #[inline]
    pub fn spend(&self, keyspace: &Keyspace, steps: u64) -> Result<(), Reply<'static>> {
        match self.left(keyspace) {
            Some(left) if steps > left => return Err(TOO_MUCH_WORK),
            Some(_) => self.settle(steps),
            None => {}
        }
        Ok(())
    }

    /// Charges steps against `request-max-steps` for completed work, which the caller has kept within [`Meter::left`].
    #[inline]
    pub fn settle(&self, steps: u64) {
        self.spent.update(|it| it.saturating_add(steps));
    }

    /// Counts `count` operations of `steps` each.
    #[inline]
    pub fn add(&self, count: usize, steps: u64) {
        self.steps.update(|it| it + count as u64 * steps);
    }

    /// Counts bytes that are scanned, hashed or copied in bulk.
    #[inline]
    pub fn bytes(&self, len: usize) {
        self.add(len / 64, 1);
    }

    /// Counts an operation that reads the whole of an element.
    #[inline]
    pub fn element(&self, element: Element<'_>, steps: u64) {
        self.add(1, steps);
        self.bytes(element.len());
    }
}
