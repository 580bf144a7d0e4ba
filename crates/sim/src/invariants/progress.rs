//! A healthy majority serves at its own speed *while* the other machines are slow or hung.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Invariant, Violation, violated};
use crate::fault::Machines;
use crate::network::Machine;

/// The service that a plan demands during its faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Their clients are exempt.
    pub faulty: Machines,
    /// From this time until the faults end, no request fails.
    pub from: Duration,
    /// Nor does a single command take longer than this.
    pub latency: Duration,
}

impl Progress {
    /// Checks a request that has ended now, and that may take as long as so many single commands.
    pub fn check(
        &self,
        machine: Machine,
        (called, now): (Duration, Duration),
        commands: u32,
        has_failed: bool,
    ) -> Result<(), Violation> {
        let is_late = now > called.max(self.from) + self.latency * commands;
        if self.faulty.has(machine) || !(is_late || has_failed && called >= self.from) {
            return Ok(());
        }
        let verb = if has_failed { "failed" } else { "was answered" };
        let (m, took) = (machine.0, now - called);
        violated(
            Invariant::Progress,
            format!("a request to the healthy m{m} at {called:.4?} {verb} after {took:.4?}"),
        )
    }
}
