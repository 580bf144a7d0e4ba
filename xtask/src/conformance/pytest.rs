//! The suite of redis-py, in pytest.

use std::path::Path;

use anyhow::Result;

use super::{Interruption, Results};
use crate::run::{program, streamed_quietly};

/// The files that talk to a server, rather than test the library by itself.
pub(super) const FILES: &[&str] = &[
    "tests/test_commands.py",
    "tests/test_connection.py",
    "tests/test_connection_pool.py",
    "tests/test_encoding.py",
    "tests/test_function.py",
    "tests/test_hash.py",
    "tests/test_keyspace_notifications.py",
    "tests/test_lock.py",
    "tests/test_monitor.py",
    "tests/test_multiprocessing.py",
    "tests/test_pipeline.py",
    "tests/test_pubsub.py",
    "tests/test_scripting.py",
    "tests/test_vsets.py",
    "tests/test_asyncio/test_commands.py",
    "tests/test_asyncio/test_lock.py",
    "tests/test_asyncio/test_pipeline.py",
    "tests/test_asyncio/test_pubsub.py",
    "tests/test_asyncio/test_scripting.py",
    "tests/test_asyncio/test_vsets.py",
];

/// The options that decide which tests run.
pub(super) const ARGUMENTS: &[&str] = &["-m", "not redismod and not ssl and not onlycluster"];

/// The files for RedisJSON and RedisBloom.
pub(super) const MODULE_FILES: &[&str] = &[
    "tests/test_bloom.py",
    "tests/test_json.py",
    "tests/test_asyncio/test_bloom.py",
    "tests/test_asyncio/test_json.py",
];

/// The options for those.
pub(super) const MODULE_ARGUMENTS: &[&str] = &["-m", "not onlycluster"];

/// How long a file may take.
const PATIENCE_SECONDS: &str = "600";

pub(super) fn run(
    python: &Path,
    suite: &Path,
    arguments: &[&str],
    file: &str,
    port: u16,
) -> Result<Results> {
    let mut pytest = program("timeout");
    pytest
        .current_dir(suite)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        // pytest shortens its summary of a failure to this width.
        .env("COLUMNS", "300")
        .args(["--kill-after=5", PATIENCE_SECONDS])
        .arg(python)
        .args(["-m", "pytest", "-p", "no:cacheprovider", "--color=no", "-v"])
        .args(["--timeout=30", "--tb=line", "-rfE"])
        .args(["-o", "console_output_style=classic"])
        .args(arguments)
        .arg(format!("--redis-url=redis://127.0.0.1:{port}/0"))
        .arg(format!("--redis-mod-url=redis://127.0.0.1:{port}/0"))
        .arg(file);
    let mut results = Results::default();
    let status = streamed_quietly(&mut pytest, |line| read(file, line, &mut results))?;
    // 1 means that tests failed, and 5 that none was selected.
    if !matches!(status.code(), Some(0 | 1 | 5)) {
        results.interruption = Some(Interruption {
            message: format!("pytest ended with {status}"),
            culprit: None,
        });
    }
    Ok(results)
}

fn read(file: &str, line: &str, results: &mut Results) {
    let of_file = |id: &str| {
        let name = id.strip_prefix(file)?.strip_prefix("::")?;
        Some(name.to_owned())
    };
    if let Some(name) = line.strip_suffix(" PASSED").and_then(of_file) {
        results.pass(&name);
    } else if let Some(rest) = line.strip_prefix("FAILED ").or(line.strip_prefix("ERROR ")) {
        let (id, told) = rest.split_once(" - ").unwrap_or((rest, ""));
        if let Some(name) = of_file(id) {
            results.failed.insert(name, told.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_pytest_are_read() {
        let mut results = Results::default();
        for line in [
            "tests/a.py::TestA::test_one[x y] PASSED",
            "tests/a.py::TestA::test_two FAILED",
            "FAILED tests/a.py::TestA::test_two - assert 1 == 2",
        ] {
            read("tests/a.py", line, &mut results);
        }
        assert!(results.passed.contains("TestA::test_one[x y]"));
        assert_eq!(results.failed["TestA::test_two"], "assert 1 == 2");
    }
}
