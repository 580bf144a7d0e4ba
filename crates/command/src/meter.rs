//! Measures the memory of a request, and its work in steps of a few nanoseconds. A handler gets the meter with its context. See ADR 65.
//!
//! Work that grows with the data, as in Redis, is only [counted](Meter::add), which limits scripts and ends long entries. Work that arguments can multiply,
//! such as matching and hashing, is also [spent](Meter::spend) from `request-max-steps`. Both decide results, so both are part of the format.
//! Removing elements is free: it takes no longer than adding them did.
//!
//! The keyspace counts the data that a command adds. [`transient`](crate::estimate::transient) limits its other memory, and
//! [records](Meter::hold) it here. `commands/tests/charges/main.rs` compares both with the allocator, for every command.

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
    /// Reading an element in sequence, or looking one up by its hash.
    pub const VISIT: u64 = 8;
    /// Inserting an element into a collection, or sorting it into place.
    pub const INSERT: u64 = 24;

    /// The counted steps so far.
    #[inline]
    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// The spent ones.
    #[inline]
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// The larger of both.
    #[inline]
    pub fn work(&self) -> u64 {
        self.steps().max(self.spent())
    }

    /// The largest result or copy that a command was charged for.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    /// Charges a result or a copy that is within its limit. It is freed when its command ends, unless it is the reply.
    #[inline]
    pub fn hold(&self, bytes: usize) {
        self.held_bytes.update(|it| it.max(bytes));
    }

    /// The meter for those parts of a transaction that not all replicas run. No write may depend on it.
    pub fn unlogged(&self) -> &Meter {
        self.unlogged
            .get_or_init(|| Box::new(Meter::of_one_replica()))
    }

    /// For a read between the writes of an entry, which not all replicas run.
    pub fn of_one_replica() -> Meter {
        Meter {
            is_unlogged: true,
            ..Meter::default()
        }
    }

    /// Whether all replicas must spend the same.
    pub fn is_logged(&self, keyspace: &Keyspace) -> bool {
        keyspace.is_applying() && !self.is_unlogged
    }

    /// Runs a command that has the whole limit for itself, and counts its steps here.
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
    /// [`TOO_MUCH_WORK`], and nothing is spent then.
    #[inline]
    pub fn spend(&self, keyspace: &Keyspace, steps: u64) -> Result<(), Reply<'static>> {
        match self.left(keyspace) {
            Some(left) if steps > left => return Err(TOO_MUCH_WORK),
            Some(_) => self.settle(steps),
            None => {}
        }
        Ok(())
    }

    /// Spends the steps of work that was done within what was [left](Meter::left).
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
