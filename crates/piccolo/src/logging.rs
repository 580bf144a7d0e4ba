//! The log: `tracing` events to standard error or a file, as text or as one JSON object a line.

mod queue;

use std::fs::{DirBuilder, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::thread;

use anyhow::{Context, anyhow};
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::MakeWriter;

use self::queue::Priority;
pub(crate) use self::queue::{FLUSH_TIMEOUT, Output, flush};
use crate::config::{Log, LogFormat};

/// `RUST_LOG` does not read as a filter.
#[derive(Debug, thiserror::Error)]
#[error(
    "RUST_LOG={value}: {source}, expected levels such as `debug` or `info,peer=debug`, or nothing"
)]
pub(crate) struct FilterError {
    value: String,
    source: ParseError,
}

/// Logs events from now on. To be called once, before the first event.
///
/// # Errors
/// [`FilterError`] if `RUST_LOG` is set to something that is no filter, or the file cannot be opened.
pub(crate) fn start(log: &Log) -> anyhow::Result<()> {
    let filter = filter(log, std::env::var("RUST_LOG").ok())?;
    if let Some(path) = &log.file {
        // It may be in the data directory, which does not exist yet.
        let directory = path.parent().unwrap_or(path);
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        created.and_then(|()| append_to(path)).map_err(|error| {
            anyhow!(
                "cannot open the log file {}: {error}; change log.file or logfile",
                path.display()
            )
        })?;
    }
    let file = log.file.clone();
    // The file is opened for each write, so that rotating it needs no signal.
    let write = move |output, line: &[u8]| match output {
        Output::Log => match file.as_deref().map(append_to) {
            Some(Ok(mut file)) => file.write_all(line),
            _ => io::stderr().write_all(line),
        },
        Output::Stdout => io::stdout().write_all(line),
        Output::Stderr => io::stderr().write_all(line),
    };
    thread::Builder::new()
        .name("logging".to_owned())
        .spawn(move || queue::drain(write))
        .context("cannot start the logging thread")?;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Queued::default())
        // They would bypass the queue.
        .log_internal_errors(false);
    match log.format {
        LogFormat::Text => {
            let colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
            subscriber.with_ansi(colours && log.file.is_none()).init();
        }
        LogFormat::Json => subscriber.json().flatten_event(true).init(),
    }
    Ok(())
}

/// Prints a plain line in order with the log, without blocking.
pub(crate) fn print(output: Output, line: &str) {
    queue::push(output, format!("{line}\n").as_bytes(), Priority::Important);
}

/// Queues each write, which is one whole event.
#[derive(Default)]
struct Queued {
    priority: Priority,
}

impl MakeWriter<'_> for Queued {
    type Writer = Queued;

    fn make_writer(&self) -> Queued {
        Queued::default()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Queued {
        // The audit log's other levels are failures that anybody can cause.
        let is_admin_command =
            event.target() == server::AUDIT_TARGET && *event.level() == Level::INFO;
        let is_change = || event.fields().field(server::AUDIT_CHANGES_FIELD).is_some();
        let priority = match is_admin_command {
            true if is_change() => Priority::Essential,
            false if *event.level() != Level::ERROR => Priority::Normal,
            _ => Priority::Important,
        };
        Queued { priority }
    }
}

impl Write for Queued {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        queue::push(Output::Log, line, self.priority);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

fn filter(log: &Log, variable: Option<String>) -> Result<EnvFilter, FilterError> {
    match variable.filter(|value| !value.trim().is_empty()) {
        Some(value) => EnvFilter::builder()
            .parse(&value)
            .map_err(|source| FilterError { value, source }),
        None => Ok(EnvFilter::new(log.level.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogLevel;

    fn shown(level: LogLevel, variable: Option<&str>) -> Result<String, String> {
        let log = Log {
            level,
            ..Log::default()
        };
        filter(&log, variable.map(str::to_owned))
            .map(|filter| filter.to_string())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_environment_goes_over_the_configuration() {
        assert_eq!(shown(LogLevel::Debug, None).unwrap(), "debug");
        assert_eq!(shown(LogLevel::Debug, Some("")).unwrap(), "debug");
        assert_eq!(shown(LogLevel::Debug, Some("warn")).unwrap(), "warn");
    }

    #[test]
    fn a_filter_that_makes_no_sense_is_refused() {
        let error = shown(LogLevel::Info, Some("peer=loud")).unwrap_err();
        assert!(error.starts_with("RUST_LOG=peer=loud: "), "{error}");
    }
}
