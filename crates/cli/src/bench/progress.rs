//! The current rate of a load, shown only on a terminal.

use std::time::{Duration, Instant};

use super::summary::thousands;
use crate::progress::Status;

/// How often the rate is measured.
const INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Progress {
    label: String,
    status: Status,
    /// When the rate was last measured, and the count at that time.
    last: (Instant, u64),
}

impl Progress {
    pub(crate) fn new(label: String) -> Progress {
        Progress {
            label,
            status: Status::every(Duration::MAX),
            last: (Instant::now(), 0),
        }
    }

    /// When [`Progress::show`] has something to do.
    pub(crate) fn next(&self) -> Instant {
        self.last.0 + INTERVAL
    }

    /// Shows the rate if that is due. `commands` is a count that grows; a smaller one than before starts anew.
    pub(crate) fn show(&mut self, now: Instant, commands: u64) {
        if now < self.next() {
            return;
        }
        let (since, before) = std::mem::replace(&mut self.last, (now, commands));
        if let Some(done) = commands.checked_sub(before) {
            let rate = thousands((done as f64 / (now - since).as_secs_f64()) as u64);
            self.status
                .show(&format!("{}: {rate} commands/s", self.label));
        }
    }

    /// Removes the line.
    pub(crate) fn clear(&mut self) {
        self.status.clear();
    }
}
