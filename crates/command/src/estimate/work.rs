//! The work of a command that neither its arguments nor its reply show, in interpreter steps of a few nanoseconds.
//!
//! Removing elements is free: it takes no longer than adding them did.

use std::cell::Cell;

use keyspace::Element;

/// Reading an element in sequence, or looking one up by its hash.
pub const VISIT: u64 = 8;
/// Inserting an element into a collection, or sorting it into place.
pub const INSERT: u64 = 24;

thread_local! {
    /// Per thread, as reads share the keyspace. Only differences within one command mean anything.
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Measures the work of the calling thread.
pub struct Meter(u64);

impl Meter {
    /// Starts at zero.
    #[inline]
    pub fn start() -> Meter {
        Meter(STEPS.get())
    }

    /// The steps counted since the start.
    #[inline]
    pub fn steps(&self) -> u64 {
        STEPS.get().wrapping_sub(self.0)
    }
}

/// Counts `count` operations of `steps` each.
#[inline]
pub fn add(count: usize, steps: u64) {
    STEPS.set(STEPS.get().wrapping_add(count as u64 * steps));
}

/// Counts bytes that are scanned, hashed or copied in bulk.
#[inline]
pub fn bytes(len: usize) {
    add(len / 64, 1);
}

/// Counts an operation that reads the whole of an element.
#[inline]
pub fn element(element: Element<'_>, steps: u64) {
    add(1, steps);
    bytes(element.len());
}
