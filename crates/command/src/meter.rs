//! Measures the work of a request that neither its arguments nor its reply show, in interpreter steps of a few nanoseconds.
//!
//! A handler gets the meter with its context. Scripts pay for the steps of their calls, so from format 2 on these counts are part of the
//! format. Removing elements is free: it takes no longer than adding them did.

use std::cell::Cell;

use keyspace::Element;

/// The work of one request.
#[derive(Debug, Default)]
pub struct Meter {
    steps: Cell<u64>,
}

impl Meter {
    /// Reading an element in sequence, or looking one up by its hash.
    pub const VISIT: u64 = 8;
    /// Inserting an element into a collection, or sorting it into place.
    pub const INSERT: u64 = 24;

    /// The steps so far.
    #[inline]
    pub fn steps(&self) -> u64 {
        self.steps.get()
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
