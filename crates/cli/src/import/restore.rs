//! `piccolo restore`: turns a point of an archive into an RDB file, and imports that.
//!
//! The target is changed only after the whole point has been read.

use std::cell::RefCell;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base::Timestamp;
use clap::Args;
use platform::temporary::TemporaryFile;
use resp::Value;

use super::files::Files;
use super::source::Source;
use super::{Report, Side, config, databases};
use crate::admin::{Ended, NodeToAsk, interrupt};
use crate::backup::{self, Archive, ArchiveArgs, Open, shown};
use crate::control::Target;
use crate::link::Link;
use crate::progress::{self, Progress};
use crate::tally::size;

/// Restore a continuous backup into a cluster with any number of shards, or into an RDB file.
///
/// It restores keys, functions, search indexes, users and settings; with --match, only keys. A target that has keys is refused, unless --flush,
/// --replace or --keep says what becomes of them.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Restore the last point before this time: RFC 3339, or such as "10m ago". A time in a gap gives exit code 3 [default: the newest point]
    #[arg(long, value_name = "TIME", value_parser = backup::parse_time)]
    at: Option<Timestamp>,
    /// Restore only the keys that match this glob pattern
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Write an RDB file instead of restoring into a cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["flush", "keep", "address"])]
    to: Option<PathBuf>,
    /// Delete all keys, functions and search indexes of the target first
    #[arg(long, conflicts_with_all = ["replace", "keep", "pattern"])]
    flush: bool,
    /// Overwrite existing keys, and keep those that the backup lacks. With --to: overwrite the file
    #[arg(long, conflicts_with = "keep")]
    replace: bool,
    /// Keep existing keys, and add the others; exits with 3 if some have other values than in the backup
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    node: NodeToAsk,
}

/// Restores, and prints what became of it.
///
/// # Errors
/// The archive has no such point, an object of it is missing or damaged, or the target has keys or fails.
pub fn restore(args: &RestoreArgs, open: Open<'_>) -> Result<Ended> {
    let (start, mut archive) = (Instant::now(), open(&args.archive)?);
    let Some((time, bytes)) = archive.select(args.at)? else {
        let oldest = archive.points()?.first().map(|it| shown(it.time));
        let oldest = oldest.with_context(|| backup::no_points(&args.archive))?;
        bail!("the archive has no point before that time: its oldest is {oldest}");
    };
    let mut is_in_gap = false;
    if let Some(at) = args.at.filter(|at| at.since(time) > backup::SPACING_MAX) {
        let distance = humantime::format_duration(Duration::from_secs(at.since(time).as_secs()));
        ensure!(
            at.since(backup::now()) <= backup::SPACING_MAX,
            "{} is in the future, so nothing was restored: check its time zone. Without --at, the newest point is restored, which is of {}",
            shown(at),
            shown(time)
        );
        is_in_gap = backup::is_in_gap(&archive.points()?, time, at);
        if is_in_gap {
            eprintln!(
                "warning: the last point before that time is {distance} older, so the writes in between are missing and the exit code is 3"
            );
        }
    }
    let or_incomplete = |ended| if is_in_gap { Ended::NotOk } else { ended };
    let name = format!("{} at {}", args.archive.url, shown(time));
    let export = |file: &mut dyn Write| {
        progress::note(&format!("reading {name}"));
        write_file(&*archive, args, bytes, file)
    };
    if let Some(path) = &args.to {
        let bytes = save(path, args.replace, export)?;
        match args.node.json {
            true => println!(
                "{}",
                serde_json::json!({ "source": name, "time": shown(time), "bytes": bytes })
            ),
            false => println!("wrote {} of {name} to {}", size(bytes), path.display()),
        }
        return Ok(or_incomplete(Ended::Well));
    }
    let target = Side::Target.of(args.node.target())?;
    check_target(&target, args)?;
    let mut file = TemporaryFile::create()?;
    Side::Source.of(export(&mut file))?;
    let files = Side::Source.of(Files::of_rdb(name.clone(), file.into_file()?))?;
    let has_config = args.pattern.is_none();
    let select =
        |field: &Option<Vec<u8>>, name| config::select(field.as_deref(), field.is_some(), name);
    let users = select(&files.fields.users, "users")?;
    let settings = select(&files.fields.settings, "settings")?;
    // Applications may have begun to write meanwhile.
    check_target(&target, args)?;
    let settings = Side::Target.of(config::raise_databases(&target, settings))?;
    let again = format!(
        "run it again with {} --at {}",
        if args.keep { "--keep" } else { "--replace" },
        shown(Timestamp::from_millis(time.millis() + 1))
    );
    interrupt::say(format!("the restore stopped: to finish it, {again}"))?;
    if args.flush {
        Side::Target.of(flush(&target))?;
    }
    let mut report = Report {
        source: name,
        ..Report::default()
    };
    report.load(
        &Source::File(files),
        &target,
        (users, settings),
        args.replace,
        &again,
    )?;
    report
        .print(args.node.json, has_config, start)
        .map(or_incomplete)
}

fn write_file(
    archive: &dyn Archive,
    args: &RestoreArgs,
    bytes: u64,
    file: &mut dyn Write,
) -> Result<()> {
    let state = RefCell::new((Progress::new(bytes), 0));
    let show = |bytes| {
        let (progress, read) = &mut *state.borrow_mut();
        *read += bytes as u64;
        progress.read(*read);
        progress.show_text(|_| format!("{} replayed", size(*read)));
    };
    let (pattern, mut out) = (args.pattern.as_ref(), BufWriter::new(file));
    archive.export(pattern.map(String::as_bytes), &mut out, &show)?;
    Ok(out.flush()?)
}

/// Has the file appear whole or not at all. Returns its size.
fn save(
    path: &Path,
    replaces: bool,
    write: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<u64> {
    let shown = path.display();
    ensure!(
        replaces || !path.exists(),
        "{shown} exists; --replace overwrites it"
    );
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    let unwritable = || format!("cannot write {shown}");
    let file = tempfile::NamedTempFile::new_in(directory).with_context(unwritable)?;
    write(&mut file.as_file())?;
    file.as_file().sync_all().with_context(unwritable)?;
    let file = file.persist(path).with_context(unwritable)?;
    File::open(directory)?.sync_all()?;
    Ok(file.metadata()?.len())
}

/// Also shows that the target can be reached, before the archive is read.
fn check_target(target: &Target, args: &RestoreArgs) -> Result<()> {
    let stop = AtomicBool::new(false);
    let count = || {
        let (mut link, mut keys) = (Link::new(target, &stop)?, 0);
        for db in 0..databases::count(&mut link)? {
            match link.call(db, &[b"DBSIZE"])? {
                Value::Integer(count) => keys += count,
                _ => bail!("unexpected reply to DBSIZE"),
            }
        }
        Ok(keys)
    };
    let keys = Side::Target.of(count())?;
    ensure!(
        keys == 0 || args.flush || args.replace || args.keep,
        "{target} has {keys} keys, so nothing was restored. --flush deletes them first, --replace overwrites those that \
         the backup has too, and --keep keeps them"
    );
    Ok(())
}

pub(super) fn flush(target: &Target) -> Result<()> {
    let stop = AtomicBool::new(false);
    let mut link = Link::new(target, &stop)?;
    link.call(0, &[b"FLUSHALL"])?;
    link.call(0, &[b"FUNCTION", b"FLUSH"]).map(drop)
}
