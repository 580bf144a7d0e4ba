//! From the start of the process to the first answer, with many keys on disk.
//!
//! Each start has before it exactly what the load left: what a start itself writes (a snapshot, say) does not make
//! the next one faster. So Piccolo's folder is restored, and synced, before each of its starts; Redis writes
//! nothing while it loads. All files are in the page cache.

use std::fs::{self, File};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::Bench;
use super::comparison::Comparison;
use super::load::{self, VALUE_BYTES};
use super::results::{Metric, Role, Unit, select};
use super::sides::Program;
use super::table::thousands;
use crate::ask::{Answer, Connection};
use crate::servers::{Fsync, Recipe, Server, Stop};

const KEYS: u64 = 5_000_000;
/// How long Redis may take to rewrite its AOF.
const REWRITE: Duration = Duration::from_secs(300);
const PATIENCE: Duration = Duration::from_secs(10);

/// A program with two directories that hold the keys.
struct Subject {
    program: Program,
    /// Piccolo: stopped in order after the load, and killed. A peer: with an AOF of commands, and with a rewritten one.
    recipes: [Recipe; 2],
}

impl AsRef<Program> for Subject {
    fn as_ref(&self) -> &Program {
        &self.program
    }
}

impl Subject {
    fn prepare(bench: &Bench<'_>, program: &Program, home: &Path, keys: u64) -> Result<Subject> {
        eprintln!("restart: filling {}", program.name);
        let recipe =
            |name: &str| program.recipe(&home.join(&program.name).join(name), Fsync::EverySecond);
        let recipes = [recipe("first")?, recipe("second")?];
        for (recipe, is_second) in recipes.iter().zip([false, true]) {
            let server = recipe.start(0)?;
            load::fill(bench, &server, keys, VALUE_BYTES)?;
            match (program.role, is_second) {
                (_, false) => server.stop(Stop::Term)?,
                (Role::Peer, true) => rewrite(&server).and_then(|()| server.stop(Stop::Term))?,
                (_, true) => server.stop(Stop::Kill)?,
            }
        }
        let program = program.clone();
        Ok(Subject { program, recipes })
    }

    /// The seconds of one start.
    fn start(&self, recipe: &Recipe, keys: u64) -> Result<f64> {
        let server = if self.program.role == Role::Peer {
            recipe.start(keys)?
        } else {
            let (from, to) = (&recipe.folder, recipe.folder.with_extension("copy"));
            if to.exists() {
                fs::remove_dir_all(&to)?;
            }
            copy(from, &to)
                .with_context(|| format!("copying {} to {}", from.display(), to.display()))?;
            recipe.with_folder(to).start(keys)?
        };
        let seconds = server.started_in.as_secs_f64();
        server.stop(Stop::Kill)?;
        Ok(seconds)
    }
}

/// Each of Piccolo's starts against each of the peers'.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "From the start of the process until PING and DBSIZE show all {} keys; fsync everysec.",
        thousands(keys)
    );
    let home = bench.folder()?;
    let programs = comparison.programs.iter();
    let subjects = programs.map(|program| Subject::prepare(bench, program, home.path(), keys));
    let subjects: Vec<Subject> = subjects.collect::<Result<_>>()?;
    let series = comparison.rounds(&subjects, |subject| {
        let [first, second] = &subject.recipes;
        let (first, second) = (subject.start(first, keys)?, subject.start(second, keys)?);
        Ok(match subject.program.role {
            Role::Peer => [first, first, second, second],
            _ => [first, second, first, second],
        })
    })?;
    let names = [
        "after SIGTERM, against an AOF of commands",
        "after `kill -9`, against an AOF of commands",
        "after SIGTERM, against a rewritten AOF",
        "after `kill -9`, against a rewritten AOF",
    ];
    for (index, name) in names.into_iter().enumerate() {
        comparison.add(
            Metric::new(name, Unit::Seconds).aiming_at(1.0),
            select(&series, index),
        );
    }
    Ok(())
}

fn rewrite(server: &Server) -> Result<()> {
    let mut connection = Connection::open(server.port, PATIENCE)?;
    if let Answer::Error(error) = connection.ask("BGREWRITEAOF")? {
        bail!("redis does not rewrite its AOF: {error}");
    }
    let deadline = Instant::now() + REWRITE;
    while connection.info("persistence", "aof_rewrite_in_progress")? != "0"
        || connection.info("persistence", "aof_rewrite_scheduled")? != "0"
    {
        if Instant::now() > deadline {
            bail!(
                "redis is not done with its AOF after {} s",
                REWRITE.as_secs()
            );
        }
        thread::sleep(Duration::from_millis(50));
    }
    let status = connection.info("persistence", "aof_last_bgrewrite_status")?;
    if status != "ok" {
        bail!("redis could not rewrite its AOF: {status}");
    }
    Ok(())
}

/// Copies a folder with all that is in it, and syncs the files: what is still to be written would be written while
/// the start is measured.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
            File::options().write(true).open(&target)?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_holds_everything() {
        let home = tempfile::tempdir().unwrap();
        let from = home.path().join("from");
        fs::create_dir_all(from.join("a/b")).unwrap();
        fs::write(from.join("a/b/c"), "deep").unwrap();
        let to = home.path().join("to");
        copy(&from, &to).unwrap();
        assert_eq!(fs::read_to_string(to.join("a/b/c")).unwrap(), "deep");
    }
}
