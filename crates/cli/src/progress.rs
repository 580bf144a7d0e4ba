//! Progress on standard error. `indicatif` draws it on a terminal; elsewhere a plain line is printed now and then.

use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::bench::thousands;
use crate::tally::{Tally, per_second, size};

/// The time between plain lines of a long operation.
pub(crate) const PLAIN_INTERVAL: Duration = Duration::from_secs(5);
const REDRAW: Duration = Duration::from_millis(200);

static DISPLAY: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

static LOG: OnceLock<fn(&str)> = OnceLock::new();

/// From now on nothing is drawn, and plain lines go to `log`.
pub(crate) fn redirect(log: fn(&str)) {
    DISPLAY.set_draw_target(ProgressDrawTarget::hidden());
    LOG.get_or_init(|| log);
}

/// Prints a line that stays, above whatever is being drawn.
pub(crate) fn note(text: &str) {
    use std::io::Write;
    if let Some(log) = LOG.get() {
        return log(text);
    }
    // A closed standard error must not end a long import.
    DISPLAY.suspend(|| writeln!(std::io::stderr(), "{text}").ok());
}

fn bar(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    let bar = length.map_or_else(ProgressBar::no_length, ProgressBar::new);
    DISPLAY.add(
        bar.with_style(style.progress_chars("#."))
            .with_finish(ProgressFinish::AndClear),
    )
}

/// A line of text that replaces itself. Dropping it removes the line.
pub(crate) struct Status {
    bar: Option<ProgressBar>,
    /// Without a terminal: the least time between lines, and when the next one is due.
    interval: Duration,
    due: Option<Instant>,
    last: String,
}

impl Status {
    /// Without a terminal, prints a line at most once per `interval`; with zero, each new text; with the maximum, none.
    pub(crate) fn every(interval: Duration) -> Status {
        Status {
            bar: None,
            interval,
            due: Instant::now().checked_add(interval),
            last: String::new(),
        }
    }

    pub(crate) fn show(&mut self, text: &str) {
        let is_repeated = self.interval.is_zero() && self.last == text;
        if !DISPLAY.is_hidden() {
            let bar = self.bar.get_or_insert_with(|| bar(None, "{wide_msg}"));
            bar.set_message(text.to_owned());
        } else if self.due.is_some_and(|due| due <= Instant::now()) && !is_repeated {
            self.due = Instant::now().checked_add(self.interval);
            note(text);
        }
        text.clone_into(&mut self.last);
    }

    /// Whether anything was shown.
    pub(crate) fn has_started(&self) -> bool {
        !self.last.is_empty()
    }

    /// Removes the line until the next [`Status::show`].
    pub(crate) fn clear(&mut self) {
        self.bar = None;
    }
}

/// The share of a source that was transferred, with rates.
pub(crate) struct Progress {
    bar: ProgressBar,
    due: Instant,
}

impl Progress {
    pub(crate) fn new(size: u64) -> Progress {
        let bar = bar(
            Some(size.max(1)),
            "{percent:>3} % [{bar:20}] {msg}, {eta} left",
        );
        let first = if DISPLAY.is_hidden() {
            PLAIN_INTERVAL
        } else {
            Duration::ZERO
        };
        Progress {
            bar,
            due: Instant::now() + first,
        }
    }

    /// So much of the source was read.
    pub(crate) fn read(&mut self, read: u64) {
        self.bar.set_position(read);
    }

    /// Updates the counts if that is due.
    pub(crate) fn show(&mut self, tally: &Tally) {
        self.show_text(|elapsed| counts(tally, elapsed));
    }

    /// The same with any text, which is given the time since the start.
    pub(crate) fn show_text(&mut self, text: impl FnOnce(Duration) -> String) {
        let now = Instant::now();
        if now < self.due {
            return;
        }
        let counts = text(self.bar.elapsed());
        if DISPLAY.is_hidden() {
            self.due = now + PLAIN_INTERVAL;
            // A server may have gained keys meanwhile.
            let percent = (self.bar.position() * 100 / self.bar.length().unwrap_or(1)).min(100);
            note(&format!(
                "{percent:3} % {counts}, {} s left",
                self.bar.eta().as_secs()
            ));
        } else {
            self.due = now + REDRAW;
            self.bar.set_message(counts);
        }
    }

    /// Removes the line.
    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

fn counts(tally: &Tally, elapsed: Duration) -> String {
    let keys = format!(
        "{} keys, {}/s, {}/s",
        thousands(tally.arrived()),
        thousands(per_second(tally.arrived(), elapsed)),
        size(per_second(tally.bytes, elapsed)),
    );
    match tally.commands {
        0 => keys,
        commands => format!("{keys}, {} commands", thousands(commands)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_come_with_rates() {
        let mut tally = Tally::default();
        (0..5000).for_each(|_| tally.add_key(2048));
        assert_eq!(
            counts(&tally, Duration::from_secs(50)),
            "5,000 keys, 100/s, 200.0 KiB/s"
        );
    }
}
