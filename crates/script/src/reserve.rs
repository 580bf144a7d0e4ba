//! Lets another thread end a script, at no cost to the instruction loop.
//!
//! A script that can be interrupted gets its steps in portions, and the flag is read between two portions. Step counts and results
//! are those of a run with all steps at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Well under a millisecond.
pub(crate) const PORTION: u64 = 100_000;

/// Once it is set, a script ends as if it had run out of steps.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Sets or clears it.
    pub fn set(&self, is_set: bool) {
        self.0.store(is_set, Ordering::Relaxed);
    }

    /// Whether it is set.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The steps that a script has not been given yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserve {
    pub(crate) steps: u64,
    pub(crate) interrupt: Option<Interrupt>,
}

impl Reserve {
    /// Takes `needed` steps and a portion more, as far as there are any.
    #[cold]
    pub(crate) fn draw(&mut self, needed: u64) -> u64 {
        if self.interrupt.as_ref().is_some_and(Interrupt::is_set) {
            self.steps = 0;
        }
        let drawn = needed.saturating_add(PORTION).min(self.steps);
        self.steps -= drawn;
        drawn
    }
}
