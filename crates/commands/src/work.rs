//! Counts the work of a command that neither its arguments nor its reply show, so that scripts can pay for it.
//!
//! The unit is a step of the interpreter, a few nanoseconds. The counts decide where a script is ended, so they are
//! part of the format, and must follow from logical state alone: numbers and lengths of elements, never capacities,
//! memory sizes or the shape of a tree.
//!
//! Removing elements is free: it takes no longer than adding them did.

use std::cell::Cell;

use keyspace::Element;

/// Reading an element in sequence, or looking one up by its hash.
pub(crate) const VISIT: u64 = 8;
/// Inserting an element into a collection, or sorting it into place.
pub(crate) const INSERT: u64 = 24;

thread_local! {
    /// Per thread, as reads share the keyspace. Only differences within one command mean anything.
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Measures the work of the calling thread.
pub(crate) struct Meter(u64);

impl Meter {
    pub(crate) fn start() -> Meter {
        Meter(STEPS.get())
    }

    /// The steps counted since the start.
    pub(crate) fn steps(&self) -> u64 {
        STEPS.get().wrapping_sub(self.0)
    }
}

/// Counts `count` operations of `steps` each.
#[inline]
pub(crate) fn add(count: usize, steps: u64) {
    STEPS.set(STEPS.get().wrapping_add(count as u64 * steps));
}

/// Counts bytes that are scanned, hashed or copied in bulk.
#[inline]
pub(crate) fn bytes(len: usize) {
    add(len / 64, 1);
}

/// Counts an operation that reads the whole of an element.
#[inline]
pub(crate) fn element(element: Element<'_>, steps: u64) {
    add(1, steps);
    bytes(element.len());
}
