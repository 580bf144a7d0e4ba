//! The import with which a new node loads the RDB file or AOF of a Redis, within its own process and before it serves.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, Command, FromArgMatches};
use rdb::auxiliary::Pairs;
use resp::Value;

use super::files::Files;
use super::source::Source;
use super::{ImportArgs, Report, aof, restore};
pub use crate::control::Connect;
use crate::control::{Control, Target};
use crate::link::Link;
use crate::progress;

/// A file that was read to its end.
pub struct RedisFile(Files);

/// A setting that would disturb the load.
pub struct Suspended {
    /// As for `CONFIG SET`.
    pub name: &'static str,
    /// Its value during the load.
    pub during: &'static str,
    /// Its value afterwards.
    pub after: String,
}

impl RedisFile {
    /// Validates an RDB file, an AOF, or the files of a manifest. From now on, progress and warnings go to `log`.
    ///
    /// # Errors
    /// Something is missing or damaged. As in Redis, an AOF may end inside a command, which a crash leaves behind.
    pub fn open(path: &Path, log: fn(&str)) -> Result<RedisFile> {
        progress::redirect(log);
        let name = path.to_str().context("its path is not UTF-8")?;
        Files::open(name, true).map(RedisFile)
    }

    /// Whether it has keys or commands.
    pub fn has_data(&self) -> bool {
        self.0.databases.first().is_some()
    }

    /// Replaces the node's keys, functions and indexes with those of the file, and has the node sync them. Returns a summary.
    ///
    /// # Errors
    /// The node does not have all of the file.
    pub fn load(self, connect: Connect, settings: &[Suspended]) -> Result<String> {
        let (target, mut report) = (Target::in_process(connect), Report::default());
        let pair = |name: &str, value: &str| (name.into(), value.into());
        let during = settings.iter().map(|it| pair(it.name, it.during));
        report.configure(&target, Pairs::new(), &during.collect())?;
        // An interrupted load starts over, because the file may have changed.
        restore::flush(&target)?;
        let fields = &self.0.fields;
        for (flag, field) in [("users", &fields.users), ("settings", &fields.settings)] {
            if field.as_ref().is_some_and(|it| !it.is_empty()) {
                progress::note(&format!(
                    "warning: the {flag} in the file are not loaded; `piccolo import --{flag}` restores them"
                ));
            }
        }
        let source = Source::File(self.0);
        match &source {
            Source::File(files) if files.has_commands => {
                let command = ImportArgs::augment_args(Command::new("import"));
                let matches = command.try_get_matches_from(["import", "-", "--flush"])?;
                let args = ImportArgs::from_arg_matches(&matches)?;
                aof::replay(files, &target, &args, Pairs::new(), &mut report)?;
                report.create_indexes(&source, &target, true)?;
                source.report_gaps(report.tally())?;
            }
            _ => {
                let again = "the next start loads the file again";
                report.load(&source, &target, Default::default(), true, again)?;
            }
        }
        let after = settings.iter().map(|it| pair(it.name, &it.after));
        report.configure(&target, Pairs::new(), &after.collect())?;
        let (tally, mut missing) = (report.tally(), Vec::new());
        tally.write_refused(&mut missing)?;
        if !tally.is_whole() {
            let missing = String::from_utf8_lossy(&missing);
            let missing = Vec::from_iter(missing.lines().map(str::trim)).join("; ");
            return Err(anyhow!("this would be missing: {missing}"));
        }
        sync(&target)?;
        let told = tally.told();
        Ok(match tally.commands {
            0 => told.trim_end_matches(',').to_owned(),
            commands => format!("{told} and {commands} commands"),
        })
    }
}

/// Whether the node has any key.
///
/// # Errors
/// It does not answer.
pub fn has_keys(connect: &Connect) -> Result<bool> {
    let target = Target::in_process(Connect::clone(connect));
    Ok(!Control::connect(&target)?.info("keyspace")?.is_empty())
}

/// The caller records the load as complete, which must not outlast the data in a power cut.
fn sync(target: &Target) -> Result<()> {
    let stop = AtomicBool::new(false);
    let reply = Link::new(target, &stop)?.call(0, &[b"WAITAOF", b"1", b"0", b"0"])?;
    ensure!(
        matches!(&reply, Value::Array(counts) if counts.first() == Some(&Value::Integer(1))),
        "the node cannot sync its log"
    );
    Ok(())
}
