//! The data directories of stopped Piccolo nodes as a source. The binary turns them into a temporary RDB file.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use base::ShardId;
use platform::temporary::TemporaryFile;

use super::ImportArgs;
use super::files::Files;

const NO_MAJORITY: &str = "any later writes of shards whose majority is not among the directories";

/// Writes the content of these directories as an RDB file, each shard in the map only up to that log index.
pub type Transcode<'t> =
    &'t dyn Fn(&[PathBuf], &BTreeMap<ShardId, u64>, &mut dyn Write) -> Result<Transcoded>;

/// The result of a [`Transcode`].
pub struct Transcoded {
    /// Where each shard came from, or `None` if no directory has it.
    pub shards: BTreeMap<ShardId, Option<Origin>>,
    /// Describes each set of keys whose newest owner was not read.
    pub gaps: Vec<String>,
}

/// The replica that a shard was read from.
pub struct Origin {
    /// The position of its directory.
    pub directory: usize,
    /// The log index of the oldest state that it has, and of the one that was read.
    pub indexes: (u64, u64),
    /// Whether the directories have a majority of the shard's voters.
    pub has_majority: bool,
}

/// Parses `[SHARD:]INDEX`.
pub(super) fn parse_index(text: &str) -> Result<(ShardId, u64), &'static str> {
    let (shard, index) = text.split_once(':').unwrap_or(("0", text));
    let parsed = shard.parse().ok().map(ShardId).zip(index.parse().ok());
    parsed.ok_or("expected a log index, or SHARD:INDEX")
}

/// That of a node, or those in a `node.data_dir`; or the snapshot files of replicas that were set aside. Empty for any other path.
fn directories_at(path: &Path) -> Vec<PathBuf> {
    let is_snapshot = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("snapshot-") && name.ends_with(".snap") && path.is_file()
    };
    let is_of_node = |path: &PathBuf| {
        path.join("snapshots").is_dir() || path.join("identity").is_file() || is_snapshot(path)
    };
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let mut inside: Vec<_> = entries
        .map(|entry| entry.path())
        .filter(is_of_node)
        .collect();
    inside.sort_unstable();
    Some(path.to_owned())
        .filter(is_of_node)
        .map_or(inside, |own| vec![own])
}

/// The nodes' directories that the arguments name; none if the source is of another kind.
///
/// # Errors
/// They are mixed with other sources, or `--index` is given without them.
pub(super) fn named(args: &ImportArgs) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for path in [&PathBuf::from(&args.source)]
        .into_iter()
        .chain(&args.directories)
    {
        let found = directories_at(path);
        if found.is_empty() && (!args.directories.is_empty() || !args.index.is_empty()) {
            bail!(
                "{} is not a readable data directory of a Piccolo node; only those can be given several at once, or with --index",
                path.display()
            );
        }
        all.extend(found);
    }
    Ok(all)
}

/// Transcodes them, and prints which replicas were read.
pub(super) fn read(
    paths: &[PathBuf],
    args: &ImportArgs,
    transcode: Transcode<'_>,
) -> Result<Files> {
    let indexes = BTreeMap::from_iter(args.index.iter().copied());
    ensure!(
        indexes.len() == args.index.len(),
        "--index is given twice for one shard"
    );
    let names = Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
    replay(paths, &names, &indexes, transcode)
}

/// The same, with a name for each directory.
pub(super) fn replay(
    paths: &[PathBuf],
    names: &[String],
    indexes: &BTreeMap<ShardId, u64>,
    transcode: Transcode<'_>,
) -> Result<Files> {
    let mut file = TemporaryFile::create()?;
    let Transcoded { shards, gaps } = transcode(paths, indexes, &mut BufWriter::new(&mut file))?;
    let name = match names {
        [name] => name.clone(),
        _ if paths.iter().all(|it| it.is_file()) => format!("{} files", paths.len()),
        _ => format!("{} data directories", paths.len()),
    };
    let mut files = Files::of_rdb(name, file.into_file()?)?;
    for (shard, origin) in &shards {
        let name = format!("shard {}", shard.0);
        let Some(origin) = origin else {
            files
                .gaps
                .push(("shards that none of the directories has", name));
            if shard.0 == 0 {
                eprintln!("warning: functions, users and settings are missing with shard 0");
                (files.fields.users, files.fields.settings) = (Some(Vec::new()), Some(Vec::new()));
            }
            continue;
        };
        let ((first, last), path) = (origin.indexes, &names[origin.directory]);
        eprintln!("{name}: log indexes {first} to {last} of {path}");
        if !origin.has_majority && !indexes.contains_key(shard) {
            files.gaps.push((NO_MAJORITY, name));
        }
    }
    for keys in gaps {
        eprintln!("warning: missing or outdated: the keys {keys}");
        files
            .gaps
            .push(("sets of keys whose newest owner was not read", keys));
    }
    if shards.len() > 1 && !indexes.is_empty() {
        eprintln!(
            "warning: with --index, shards can be at different moments, and transactions between them incomplete"
        );
    }
    Ok(files)
}
