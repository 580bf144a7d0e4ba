//! Reads the results of tests from their output.

use crate::report::Counts;

/// `SKIPPED name: reason`, as tests print it.
fn skip(line: &str) -> Option<(String, String)> {
    let (name, reason) = line
        .trim_start()
        .strip_prefix("SKIPPED ")?
        .split_once(": ")?;
    Some((name.to_owned(), reason.to_owned()))
}

/// What the test harness of Rust prints.
#[derive(Default)]
pub(super) struct CargoResults {
    counts: Counts,
}

impl CargoResults {
    pub(super) fn read(&mut self, line: &str) {
        if let Some(skip) = skip(line) {
            if !self.counts.skipped.contains(&skip) {
                self.counts.skipped.push(skip);
            }
        } else if let Some(result) = line.strip_prefix("test result: ") {
            self.counts.passed += count_before(result, " passed");
            let ignored = count_before(result, " ignored");
            if ignored > 0 {
                let reason = "marked as ignored".to_owned();
                self.counts
                    .skipped
                    .push((format!("{ignored} tests"), reason));
            }
        } else if let Some(rest) = line.strip_prefix("test ")
            && let Some(name) = rest.strip_suffix(" ... FAILED")
        {
            self.counts.failed.push(name.to_owned());
        }
    }

    /// A test that printed why it did nothing has passed for the harness, but not here.
    pub(super) fn counts(mut self, success: bool) -> Counts {
        self.counts.passed = self.counts.passed.saturating_sub(self.counts.skipped.len());
        if !success && self.counts.failed.is_empty() {
            self.counts
                .failed
                .push("cargo test (it did not build, or a test ended its process)".into());
        }
        self.counts
    }
}

fn count_before(text: &str, what: &str) -> usize {
    let number = text
        .split(';')
        .find_map(|part| part.trim().strip_suffix(what));
    number
        .and_then(|number| number.rsplit(' ').next()?.parse().ok())
        .unwrap_or(0)
}

/// What `tests/conftest.py` prints at the end of a run: `PASSED name`, `FAILED name: reason` and
/// `SKIPPED name: reason`, each at the start of a line. The reason of a failure stays with its name.
#[derive(Default)]
pub(super) struct PytestResults {
    counts: Counts,
}

impl PytestResults {
    pub(super) fn read(&mut self, line: &str) {
        if let Some(skip) = skip(line) {
            self.counts.skipped.push(skip);
        } else if line.starts_with("PASSED ") {
            self.counts.passed += 1;
        } else if let Some(name) = line.strip_prefix("FAILED ") {
            self.counts.failed.push(name.to_owned());
        }
    }

    pub(super) fn counts(mut self, success: bool) -> Counts {
        if !success && self.counts.failed.is_empty() {
            self.counts.failed.push("pytest (it could not run)".into());
        }
        self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_cargo_are_summed_and_skips_are_not_passes() {
        let mut results = CargoResults::default();
        for line in "\
test slot::tests::one ... ok
test slot::tests::two ... FAILED
test slot::tests::three ... ok
---- slot::tests::three stdout ----
SKIPPED oracle: PICCOLO_ORACLE is not set
test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s
test result: ok. 30 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s
SKIPPED oracle: PICCOLO_ORACLE is not set"
            .lines()
        {
            results.read(line);
        }
        let counts = results.counts(false);
        assert_eq!(counts.passed, 30);
        assert_eq!(counts.failed, ["slot::tests::two"]);
        let names: Vec<&str> = counts
            .skipped
            .iter()
            .map(|(name, _)| name.as_str())
            .collect();
        assert_eq!(names, ["oracle", "1 tests"]);
    }

    #[test]
    fn a_run_that_broke_off_has_failed() {
        assert_eq!(CargoResults::default().counts(false).failed.len(), 1);
        assert_eq!(PytestResults::default().counts(false).failed.len(), 1);
        assert_eq!(PytestResults::default().counts(true), Counts::default());
    }

    #[test]
    fn results_of_pytest_are_read_by_name() {
        let mut results = PytestResults::default();
        for line in [
            "PASSED tests/a.py::one",
            "FAILED tests/a.py::two: a.py:3: assert 1 == 2",
            "SKIPPED tests/a.py::three: no redis-cli",
            "== 1 failed, 1 passed ==",
        ] {
            results.read(line);
        }
        let counts = results.counts(false);
        assert_eq!((counts.passed, counts.failed.len()), (1, 1));
        assert_eq!(counts.skipped[0].1, "no redis-cli");
    }
}
