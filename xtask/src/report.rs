//! What came of each check: passed, failed or skipped, and how long it took.

use std::fmt;
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// The rows of the table at the end.
pub(crate) struct Report {
    rows: Vec<Row>,
    started: Instant,
}

/// A step and what it counted. A plain check counts as one test.
#[derive(Debug)]
pub(crate) struct Row {
    name: String,
    counts: Counts,
    time: Duration,
}

/// What a step counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: usize,
    /// By name; never as passed.
    pub(crate) failed: Vec<String>,
    /// By name, with the reason.
    pub(crate) skipped: Vec<(String, String)>,
}

impl Counts {
    pub(crate) fn and(mut self, other: Counts) -> Counts {
        self.passed += other.passed;
        self.failed.extend(other.failed);
        self.skipped.extend(other.skipped);
        self
    }

    fn of(name: &str, passed: bool) -> Counts {
        match passed {
            true => Counts {
                passed: 1,
                ..Counts::default()
            },
            false => Counts {
                failed: vec![name.to_owned()],
                ..Counts::default()
            },
        }
    }

    fn skipped(name: &str, reason: &str) -> Counts {
        let skipped = vec![(name.to_owned(), reason.to_owned())];
        Counts {
            skipped,
            ..Counts::default()
        }
    }
}

impl Report {
    pub(crate) fn new() -> Report {
        Report {
            rows: Vec::new(),
            started: Instant::now(),
        }
    }

    /// Runs two sequences of steps at the same time, and returns the results of both.
    pub(crate) fn overlap<A, B: Send>(
        &mut self,
        first: impl FnOnce(&mut Report) -> A,
        second: impl FnOnce(&mut Report) -> B + Send,
    ) -> (A, B) {
        let mut other = Report::new();
        let results = thread::scope(|scope| {
            let second = scope.spawn(|| second(&mut other));
            (
                first(self),
                second.join().unwrap_or_else(|panic| resume_unwind(panic)),
            )
        });
        for row in other.rows {
            self.add(
                &format!("{} (meanwhile)", row.name.trim_end_matches(" (meanwhile)")),
                row.counts,
                row.time,
            );
        }
        results
    }

    /// Times a step that checks nothing.
    pub(crate) fn time<T>(&mut self, name: &str, step: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = step();
        self.add(name, Counts::default(), start.elapsed());
        result
    }

    /// Runs a check that passes or fails as a whole. An error is a failure, and is printed.
    pub(crate) fn check(&mut self, name: &str, check: impl FnOnce() -> Result<bool>) -> bool {
        let mut all_well = false;
        self.count(name, || {
            all_well = check()?;
            Ok(Counts::of(name, all_well))
        });
        all_well
    }

    /// Runs a step whose result later ones need. An error is a failure, and is printed.
    pub(crate) fn step<T>(&mut self, name: &str, step: impl FnOnce() -> Result<T>) -> Option<T> {
        let mut result = None;
        self.check(name, || {
            result = Some(step()?);
            Ok(true)
        });
        result
    }

    /// Runs a step that counts for itself. An error is a failure of the whole step, and is printed.
    pub(crate) fn count(&mut self, name: &str, step: impl FnOnce() -> Result<Counts>) {
        println!("\n=== {name}");
        let start = Instant::now();
        let counts = step().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Counts::of(name, false)
        });
        let time = start.elapsed();
        println!(
            "=== {name}: {}, {:.1} s",
            verdict(&counts),
            time.as_secs_f64()
        );
        self.add(name, counts, time);
    }

    fn add(&mut self, name: &str, counts: Counts, time: Duration) {
        let name = name.to_owned();
        self.rows.push(Row { name, counts, time });
    }

    /// Notes a step that cannot run.
    pub(crate) fn skip(&mut self, name: &str, reason: &str) {
        println!("\n=== {name}: SKIPPED: {reason}");
        self.add(name, Counts::skipped(name, reason), Duration::ZERO);
    }

    /// Turns each skip so far into a failure.
    pub(crate) fn forbid_skips(&mut self) {
        for Row { counts, .. } in &mut self.rows {
            let skipped = counts.skipped.drain(..);
            counts
                .failed
                .extend(skipped.map(|(name, reason)| format!("{name}: cannot run: {reason}")));
        }
    }

    /// How many tests and checks failed.
    pub(crate) fn failed(&self) -> usize {
        self.rows.iter().map(|row| row.counts.failed.len()).sum()
    }
}

fn verdict(counts: &Counts) -> &'static str {
    if !counts.failed.is_empty() {
        "FAILED"
    } else if counts.passed > 0 {
        "passed"
    } else if counts.skipped.is_empty() {
        "-"
    } else {
        "SKIPPED"
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .rows
            .iter()
            .map(|row| row.name.len())
            .max()
            .unwrap_or(0)
            .max(5);
        writeln!(
            f,
            "\n{:width$}  result   passed  failed  skipped     time",
            "check"
        )?;
        for Row { name, counts, time } in &self.rows {
            writeln!(
                f,
                "{name:width$}  {:7}  {:6}  {:6}  {:7}  {:5.1} s",
                verdict(counts),
                counts.passed,
                counts.failed.len(),
                counts.skipped.len(),
                time.as_secs_f64()
            )?;
        }
        let elapsed = self.started.elapsed().as_secs_f64();
        writeln!(f, "{:width$}  {elapsed:39.1} s", "total")?;
        for (name, reason) in self.rows.iter().flat_map(|row| &row.counts.skipped) {
            writeln!(f, "SKIPPED {name}: {reason}")?;
        }
        // Last, so that the end of a long log shows them.
        for name in self.rows.iter().flat_map(|row| &row.counts.failed) {
            writeln!(f, "FAILED {name}")?;
        }
        let passed: usize = self.rows.iter().map(|row| row.counts.passed).sum();
        let skipped: usize = self.rows.iter().map(|row| row.counts.skipped.len()).sum();
        write!(
            f,
            "{passed} passed, {} failed, {skipped} skipped",
            self.failed()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_in_an_overlapped_step_counts() {
        let mut report = Report::new();
        let step = |passed| {
            move |report: &mut Report| {
                report.add("step", Counts::of("step", passed), Duration::ZERO);
            }
        };
        report.overlap(step(true), step(false));
        assert!(
            report
                .to_string()
                .ends_with("1 passed, 1 failed, 0 skipped")
        );
    }

    #[test]
    fn the_last_line_counts_everything() {
        let mut report = Report::new();
        let tests = Counts {
            passed: 40,
            failed: vec!["a".into(), "b".into()],
            skipped: vec![("one".into(), "no tool".into())],
        };
        for (name, counts) in [
            ("good", Counts::of("good", true)),
            ("bad", Counts::of("bad", false)),
            ("oracle", Counts::skipped("oracle", "no network")),
            ("tests", tests),
        ] {
            report.add(name, counts, Duration::ZERO);
        }
        let text = report.to_string();
        assert_eq!(text.lines().last(), Some("41 passed, 3 failed, 2 skipped"));
        for line in [
            "FAILED bad",
            "FAILED a",
            "SKIPPED oracle: no network",
            "SKIPPED one: no tool",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} in\n{text}");
        }
        assert_eq!(report.failed(), 3);

        report.forbid_skips();
        let text = report.to_string();
        assert!(
            text.ends_with("FAILED one: cannot run: no tool\n41 passed, 5 failed, 0 skipped"),
            "{text}"
        );
    }
}
