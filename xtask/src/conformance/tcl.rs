//! Redis's own suite, in Tcl.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Result, ensure};

use super::{Interruption, Results};
use crate::run::{output, program, streamed_quietly};
use crate::servers::free_port;

/// The options that decide which tests run. The two tags mark tests of Redis's internals: its DEBUG subcommands, which
/// a default Redis refuses too, and the bytes of its replication stream. The skipped test does not use the server: it
/// points redis-cli at a fixed port.
pub(super) const ARGUMENTS: &[&str] = &[
    "--tags",
    "-needs:debug -needs:repl",
    "--skiptest",
    "/hinting - no server",
];
/// How long a file may take, and one test. The longest tests load 50,000 scripts into every shard.
const FILE_SECONDS: &str = "2400";
const TEST_SECONDS: &str = "600";

/// Gives the suite the redis-cli that came with `server`, and lists all its files.
pub(super) fn prepare(suite: &Path, server: &Path) -> Result<Vec<String>> {
    let (cli, link) = (
        server.with_file_name("redis-cli"),
        suite.join("src/redis-cli"),
    );
    ensure!(cli.exists(), "the suite needs {}", cli.display());
    if link.is_symlink() {
        fs::remove_file(&link)?;
    }
    symlink(cli, link)?;
    let files = output(program("./runtest").current_dir(suite).arg("--list-tests"))?;
    Ok(files.lines().map(str::to_owned).collect())
}

pub(super) fn run(suite: &Path, file: &str, port: u16, skipped: &[String]) -> Result<Results> {
    // Each run coordinates its processes through one of the 32 ports below its base port.
    let base_port = free_port()? + 32;
    let mut runtest = program("timeout");
    runtest
        .current_dir(suite)
        .env("TERM", "dumb")
        .args(["--kill-after=5", FILE_SECONDS, "./runtest"])
        .args(["--host", "127.0.0.1", "--port", &port.to_string()])
        .args(["--baseport", &base_port.to_string()])
        .args(["--single", file, "--timeout", TEST_SECONDS])
        .args(["--durable", "--clients", "1"])
        // Other files run in the same directory.
        .args(["--dont-clean", "--dont-pre-clean"])
        .args(ARGUMENTS);
    for test in skipped {
        runtest.args(["--skiptest", &skip_pattern(test)]);
    }
    let mut reading = Reading::default();
    // The exit status adds nothing to the output.
    streamed_quietly(&mut runtest, |line| reading.read(line))?;
    Ok(reading.finish())
}

/// The suite's regular expression for the test of that name or, if the name ends with `*`, for all that start with the rest.
fn skip_pattern(test: &str) -> String {
    // Some names end with a space, which is lost at the end of a line of output.
    let (start, end) = test.strip_suffix('*').map_or((test, " ?$"), |it| (it, ""));
    let mut pattern = "/^".to_owned();
    for character in start.chars() {
        pattern.extend(character.is_ascii_punctuation().then_some('\\'));
        pattern.push(character);
    }
    pattern + end
}

/// The state of parsing the output of a run.
#[derive(Default)]
struct Reading {
    results: Results,
    last_failed: Option<String>,
    /// The next line describes the failure of `last_failed`.
    awaits_failure: bool,
    has_ended: bool,
}

impl Reading {
    fn read(&mut self, line: &str) {
        let awaited_failure = std::mem::take(&mut self.awaits_failure);
        if let Some(rest) = line.strip_prefix("[ok]: ") {
            // Followed by the time, in parentheses.
            let name = rest.rsplit_once(" (").map_or(rest, |(name, _)| name);
            self.results.pass(name);
        } else if let Some(rest) = line.strip_prefix("[err]: ") {
            // An error outside a test ends the enclosing block of tests.
            let Some((name, _)) = rest.rsplit_once(" in tests/") else {
                return self.interrupt(line);
            };
            self.results.failed.insert(name.to_owned(), String::new());
            self.last_failed = Some(name.to_owned());
            self.awaits_failure = true;
        } else if line.starts_with("[exception]: ") {
            self.interrupt(line);
        } else if line.starts_with("sock")
            && let Some((_, state)) = line.split_once(" => (")
        {
            // The state of the test client, after a timeout.
            if let Some(name) = state.strip_prefix("IN PROGRESS) ") {
                self.last_failed = Some(name.to_owned());
            }
            self.interrupt(&format!("no progress in {TEST_SECONDS} s"));
        } else if line.trim() == "The End" {
            self.has_ended = true;
        } else if awaited_failure && let Some(name) = self.last_failed.clone() {
            self.results.failed.insert(name, line.trim().to_owned());
        }
    }

    fn interrupt(&mut self, message: &str) {
        self.results.interruption.get_or_insert(Interruption {
            message: message.to_owned(),
            culprit: self.last_failed.clone(),
        });
    }

    fn finish(mut self) -> Results {
        if !self.has_ended {
            self.interrupt("the run did not reach its end");
        }
        self.results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trailing_star_skips_by_prefix_and_other_punctuation_is_literal() {
        assert_eq!(skip_pattern("FUNCTION - kill*"), r"/^FUNCTION \- kill");
        assert_eq!(skip_pattern("KEYS * (a.b)"), r"/^KEYS \* \(a\.b\) ?$");
    }

    const LINES: [&str; 4] = [
        "[ok]: SET and GET (an item) (12 ms)",
        "[err]: DEL a in list in tests/unit/keyspace.tcl",
        "Expected '1' to be '2'",
        "[ignore]: needs more",
    ];

    fn read(ending: &[&str]) -> Results {
        let mut reading = Reading::default();
        LINES
            .iter()
            .chain(ending)
            .for_each(|line| reading.read(line));
        reading.finish()
    }

    #[test]
    fn lines_of_the_suite_are_read() {
        let results = read(&["     The End"]);
        assert!(results.passed.contains("SET and GET (an item)"));
        assert_eq!(results.failed["DEL a in list"], "Expected '1' to be '2'");
        assert_eq!((results.passed.len(), results.failed.len()), (1, 1));
        assert_eq!(results.interruption, None);
    }

    #[test]
    fn an_interruption_names_the_test_to_skip() {
        for (ending, culprit) in [
            (&["[err]: ading reply", "The End"][..], "DEL a in list"),
            (&["[exception]: Executing test client"], "DEL a in list"),
            (&["sock55 => (IN PROGRESS) BLPOP", "The End"], "BLPOP"),
            (&[], "DEL a in list"),
        ] {
            let interruption = read(ending).interruption.unwrap();
            assert_eq!(interruption.culprit.as_deref(), Some(culprit));
        }
    }
}
