//! `piccolo export`: a backup of a cluster as an RDB file, which `piccolo import` restores and Redis loads.
//!
//! - `snapshot`: each shard at one log index. `scan`: key by key, where the cluster cannot give a snapshot.

mod scan;
pub(crate) mod snapshot;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use rdb::auxiliary::Definitions;
use rdb::{Flavor, Loss};

use self::snapshot::Download;
use crate::admin::{Ended, NodeToAsk, interrupt};
use crate::import::source::Source;
use crate::progress::Progress;
use crate::tally::{Tally, per_second, size};

const BUFFER_BYTES: usize = 1 << 20;

/// Back up a cluster into an RDB file.
///
/// Each shard is captured at one point of its log, while writes continue. The file holds all databases, function
/// libraries, search indexes, users and settings. `piccolo import` restores it into any cluster. Redis 7.0 and later and
/// Valkey load its keys too, unless it has hash field expiry, XNACK or IDMP state, arrays or module types such as JSON: then see --flavor.
/// If the cluster cannot take a snapshot, the keys are read one by one and the exit code is 3.
#[derive(Args, Clone, Debug)]
pub struct ExportArgs {
    /// The RDB file to write; - for standard output
    #[arg(value_name = "FILE")]
    file: String,
    /// Overwrite an existing file
    #[arg(long)]
    replace: bool,
    /// Read the keys one by one: inconsistent if clients write meanwhile, and without users and settings
    #[arg(long)]
    no_snapshot: bool,
    /// Exit 0 even if this user may not read the users or the settings, so that the file lacks them
    #[arg(long)]
    allow_omitted: bool,
    /// The server that must load the file. What it cannot hold is dropped and listed, and the exit code is 3
    #[arg(long, alias = "flavour", value_enum, default_value_t = FlavorName::Piccolo)]
    flavor: FlavorName,
    #[command(flatten)]
    node: NodeToAsk,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FlavorName {
    /// A lossless backup
    Piccolo,
    /// Redis 7.0 or later, or any Valkey; without field expiry, XNACK and IDMP state, arrays and module types
    #[value(name = "redis-7")]
    Redis7,
    /// Redis 8.8 with its modules; lossless but for search indexes
    #[value(name = "redis-8")]
    Redis8,
    /// Valkey 9.1; without XNACK and IDMP state, arrays and module types
    #[value(name = "valkey-9")]
    Valkey9,
}

impl From<FlavorName> for Flavor {
    fn from(name: FlavorName) -> Flavor {
        match name {
            FlavorName::Piccolo => Flavor::Backup,
            FlavorName::Redis7 => Flavor::Redis7,
            FlavorName::Redis8 => Flavor::Redis8,
            FlavorName::Valkey9 => Flavor::Valkey9,
        }
    }
}

/// What the file holds.
#[derive(Default)]
struct Exported {
    tally: Tally,
    is_snapshot: bool,
    /// It has types that neither Redis 7.0 nor Valkey knows.
    needs_redis_8: bool,
    /// The log index of each shard, in a snapshot.
    indexes: Vec<u64>,
    /// How many; none if they are left out.
    users: Option<usize>,
    settings: Option<usize>,
    definitions: Definitions,
}

/// Counts a key that was converted with these losses.
fn count_key(tally: &mut Tally, key: &[u8], bytes: usize, losses: &[Loss]) {
    for loss in losses {
        tally.refuse(&loss.to_string(), key);
    }
    if !matches!(losses, [Loss::Key(_)]) {
        tally.add_key(bytes);
    }
}

/// Exports, and says how that went: on standard error if the file goes to standard output.
///
/// # Errors
/// The cluster does not answer for too long, or the file cannot be written: then there is none, or the former one.
pub fn export(args: &ExportArgs) -> Result<Ended> {
    let source = Source::of_cluster(args.node.target()?)?;
    let start = Instant::now();
    let flavor = args.flavor.into();
    let write = |out: &mut dyn Write| write_to(&source, args.no_snapshot, flavor, out);
    let exported = match args.file.as_str() {
        "-" => write(&mut io::stdout().lock())?,
        path => write_file(Path::new(path), args.replace, write)?,
    };
    let mut omitted = Vec::new();
    for (count, what, command) in [
        (exported.users, "users", "ACL LIST"),
        (exported.settings, "settings", "CONFIG GET"),
    ] {
        omitted.extend(count.is_none().then_some(what));
        if exported.is_snapshot && count.is_none() {
            eprintln!(
                "warning: the file has no {what}, because this user may not run {command}; grant that, or pass --allow-omitted"
            );
        }
    }
    // Other servers load neither users nor settings.
    let is_complete = match exported.is_snapshot {
        true => omitted.is_empty() || args.allow_omitted || flavor != Flavor::Backup,
        false => args.no_snapshot,
    };
    if exported.needs_redis_8 && flavor == Flavor::Backup {
        eprintln!(
            "note: the file has hash field expiry, XNACK or IDMP state, arrays or module types in the encodings of Redis 8.8; \
             for other servers, export with --flavor redis-7 or --flavor valkey-9"
        );
    }
    let (elapsed, mut tally) = (start.elapsed(), exported.tally);
    let Definitions { indexes, aliases } = exported.definitions;
    if flavor == Flavor::Backup {
        (tally.indexes, tally.aliases) = (indexes.len() as u64, aliases.len() as u64);
    } else {
        for name in indexes.keys() {
            tally.refuse("search indexes, which only Piccolo loads", name);
        }
    }
    if !tally.is_whole() {
        eprintln!("warning: dropped because this flavor cannot hold it:");
        tally.write_refused(&mut io::stderr())?;
    }
    let told = match args.node.json {
        true => {
            let mut json = tally.json(&source.to_string(), elapsed);
            json["snapshot"] = exported.is_snapshot.into();
            json["log_indexes"] = exported.indexes.into();
            json["users"] = exported.users.into();
            json["settings"] = exported.settings.into();
            json["omitted"] = omitted.into();
            json.to_string()
        }
        false => format!(
            "exported {} from {source} to {} in {:.1} s: {}/s{}",
            tally.told(),
            args.file,
            elapsed.as_secs_f64(),
            size(per_second(tally.bytes, elapsed)),
            match omitted.is_empty() {
                true => String::new(),
                false => format!("; the file has no {}", omitted.join(" or ")),
            }
        ),
    };
    match args.file.as_str() {
        "-" => writeln!(io::stderr(), "{told}")?,
        _ => writeln!(io::stdout(), "{told}")?,
    }
    Ok(match is_complete && tally.is_whole() {
        true => Ended::Well,
        false => Ended::NotOk,
    })
}

/// Writes a file beside the one that is wanted, which it becomes when it is whole and on disk.
fn write_file(
    path: &Path,
    replace: bool,
    write: impl FnOnce(&mut dyn Write) -> Result<Exported>,
) -> Result<Exported> {
    let shown = path.display();
    // What a link leads to is replaced, and not the link.
    let path = match fs::symlink_metadata(path) {
        Ok(_) => fs::canonicalize(path).with_context(|| format!("cannot write {shown}"))?,
        Err(_) => path.to_owned(),
    };
    match fs::metadata(&path) {
        Ok(there) if !there.is_file() => {
            bail!("{shown} is not a regular file: give a file name, or - for standard output")
        }
        Ok(_) if !replace => {
            bail!("{shown} already exists: choose another file, or overwrite it with --replace")
        }
        _ => {}
    }
    // Each run has its own.
    let mut part = path.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    let part = PathBuf::from(part);
    let left = part.clone();
    interrupt::then(move || {
        fs::remove_file(left).ok();
        "the export was interrupted: no RDB file was written".to_owned()
    })?;
    // The file holds all keys and the password hashes.
    let written = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&part)
        .map_err(anyhow::Error::from)
        .and_then(|mut file| {
            let exported = write(&mut file)?;
            file.sync_all()?;
            fs::rename(&part, &path)?;
            // A directory that may be written but not read cannot be synced.
            if let Ok(directory) = File::open(path.with_file_name(".")) {
                directory.sync_all()?;
            }
            Ok(exported)
        });
    if written.is_err() {
        // The first failure is the one to tell.
        fs::remove_file(&part).ok();
    }
    written.with_context(|| format!("cannot write {shown}"))
}

fn write_to(
    source: &Source,
    no_snapshot: bool,
    flavor: Flavor,
    out: &mut dyn Write,
) -> Result<Exported> {
    let warn = |reason: &String| {
        eprintln!(
            "warning: this export is not a snapshot: {reason}\nKeys are read one by one, so concurrent writes can make the \
             file inconsistent, and users and settings are left out. The exit code is 3 unless --no-snapshot is given."
        );
    };
    let download = match no_snapshot {
        true => None,
        false => Download::start(&source.servers()[0].target)?
            .inspect_err(warn)
            .ok(),
    };
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    let mut progress = Progress::new(source.size());
    let exported = match download {
        Some(download) => download.copy(&mut out, flavor, &mut progress),
        None => scan::write(source, &mut out, flavor, &mut progress),
    };
    progress.clear();
    let exported = exported?;
    out.flush()?;
    Ok(exported)
}
