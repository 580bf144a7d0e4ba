//! The data of a Redis that ran in the directory of a new node (ADR 63).
//!
//! A node that bootstraps a cluster alone loads it before it serves. Until its [`RedisLoad`] is over,
//! the node has served no client and admitted no other node, so a restart may discard what it has and begin again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use base::shell_word;
use cli::import::startup::{self, Connect, RedisFile, Suspended};
use runtime::{MemoryLimit, data_limit_bytes};
use server::Loader;
use tokio::sync::oneshot;
use tracing::{info, warn};
use wal::{DataDir, Identity, RealDisk, RedisLoad};

use crate::config::{Config, Node, RedisFileNames};
use crate::logging::{self, Output};

/// As in Redis, these do not apply to a load. Each has its value meanwhile.
const SUSPENDED: [(&str, &str); 4] = [
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("maxmemory-clients", "0"),
    ("notify-keyspace-events", ""),
];

/// The files of a Redis, until the node has loaded them or has found that it belongs to a larger cluster.
pub(crate) struct RedisFiles {
    folder: Arc<DataDir>,
    rdb: Option<PathBuf>,
    /// A manifest, or a single file.
    aof: Option<PathBuf>,
    is_append_only: Option<bool>,
    /// An earlier start may have loaded a part.
    has_begun: bool,
    suspended: Vec<Suspended>,
}

impl RedisFiles {
    /// `None` unless the node is new and has such files, or an earlier start has not finished with them.
    ///
    /// # Errors
    /// The node's directory cannot be read or written.
    pub(crate) fn find(
        config: &Config,
        folder: &Arc<DataDir>,
        identity: &Identity,
        cores: usize,
    ) -> Result<Option<RedisFiles>> {
        let state = RedisLoad::load(&RealDisk, folder.path())?;
        let is_unfinished = matches!(state, Some(RedisLoad::Found | RedisLoad::Begun));
        if identity.cluster.is_some() && !is_unfinished {
            return Ok(None);
        }
        let (names, data_dir) = (config.redis_file_names(), &*config.node.data_dir);
        // Redis's default is the working directory.
        let working = (data_dir == Node::default().data_dir).then_some(Path::new("."));
        let mut directories = working.into_iter().chain([data_dir, folder.path()]);
        let found = directories.find_map(|directory| {
            let directory = absolute(directory).ok()?;
            let rdb = Some(directory.join(&names.dump)).filter(|it| may_exist(it));
            Some((rdb, aof_in(&directory, &names))).filter(|it| *it != (None, None))
        });
        if found.is_none() && !is_unfinished {
            return Ok(None);
        }
        let (rdb, aof) = found.unwrap_or_default();
        let keeps_maxmemory = keeps_maxmemory(config, cores)?;
        let suspended = SUSPENDED
            .into_iter()
            .filter(|it| !keeps_maxmemory || it.0 != "maxmemory");
        let suspended = suspended.filter_map(|(name, during)| {
            let after = config.settings.get(name)?.clone();
            Some(Suspended {
                name,
                during,
                after,
            })
        });
        let files = RedisFiles {
            folder: Arc::clone(folder),
            rdb,
            aof,
            is_append_only: names.is_append_only,
            has_begun: state == Some(RedisLoad::Begun),
            suspended: suspended.collect(),
        };
        if !is_unfinished {
            files.record(&RedisLoad::Found)?;
        }
        Ok(Some(files))
    }

    fn record(&self, state: &RedisLoad) -> Result<()> {
        Ok(state.store(&RealDisk, self.folder.path())?)
    }

    /// For the only node of a cluster. If the future is dropped, the load counts as interrupted.
    ///
    /// # Errors
    /// The node would serve without some of Redis's data.
    pub(crate) async fn load(self, loader: Loader) -> Result<()> {
        let (done, loaded) = oneshot::channel();
        let thread = std::thread::Builder::new().name("redis-load".into());
        let spawned = thread.spawn(move || drop(done.send(self.import(loader).map(|()| self))));
        spawned.context("cannot start a thread")?;
        let files = loaded.await.context("the loading thread panicked")??;
        let aof = files.aof.iter().flat_map(|it| parts_of(it));
        files.record(&RedisLoad::Over(aof.chain(files.rdb.clone()).collect()))
    }

    /// Opens the file that Redis would load, or else the only one. Refuses if that would probably lose the data of the other.
    fn open(&self) -> Result<Option<(RedisFile, &Path)>> {
        let (rdb, aof) = (self.rdb.as_deref(), self.aof.as_deref());
        let takes_aof = aof.is_some() && self.is_append_only.unwrap_or(rdb.is_none());
        let (chosen, other, instead) = match takes_aof {
            true => (aof, rdb, "no"),
            false => (rdb, aof, "yes"),
        };
        if let (Some(rdb), Some(aof), None) = (rdb, aof, self.is_append_only)
            && written_at(aof) > written_at(rdb)
        {
            bail!(
                "{} is newer than {}: start with `--appendonly yes` to load the first, or with `--appendonly no` to load the second",
                aof.display(),
                rdb.display()
            );
        }
        let file = chosen.map(|path| {
            info!(file = %path.display(), "loading Redis's data");
            RedisFile::open(path, log).with_context(|| failed(path, self.folder.path()))
        });
        let file = file.transpose()?;
        if let Some(other) = other {
            if !file.as_ref().is_some_and(RedisFile::has_data)
                && RedisFile::open(other, log).map_or(true, |it| it.has_data())
            {
                bail!(
                    "this node would start empty beside {}: start it with `--appendonly {instead}` to load that file, or move the \
                     file away",
                    other.display()
                );
            }
            info!(file = %other.display(), "not loaded: as in Redis, that needs `appendonly {instead}`");
        }
        Ok(file.zip(chosen))
    }

    fn import(&self, loader: Loader) -> Result<()> {
        let Some((file, path)) = self.open()? else {
            let own = self.folder.path().display();
            if self.has_begun {
                bail!(
                    "{own} holds a part of Redis's data, whose file is gone: put the file back, or delete that directory to start empty"
                );
            }
            return Ok(());
        };
        let connect: Connect = Arc::new(move || loader.connect());
        // As after `piccolo recover` on a node that had joined a cluster and never became ready.
        if !self.has_begun && startup::has_keys(&connect)? {
            bail!(
                "this node has keys of its own, which a load of {} would delete: move that file away",
                path.display()
            );
        }
        self.record(&RedisLoad::Begun)?;
        let summary = file.load(connect, &self.suspended);
        let summary = summary.with_context(|| failed(path, self.folder.path()))?;
        info!(file = %path.display(), "loaded Redis's data: {summary}; later starts do not read the file");
        Ok(())
    }

    /// For a node that shares its cluster with others: logs each file with the command that imports it at `address`.
    ///
    /// # Errors
    /// The node's directory cannot be written.
    pub(crate) fn report(self, config: &Config, address: &str) -> Result<()> {
        for path in self.aof.iter().chain(&self.rdb) {
            let message = format!(
                "found Redis data in {}, which a node of a larger cluster does not load; to import it, run: piccolo import {} --address {}",
                path.display(),
                shell_word(&path.to_string_lossy()),
                shell_word(address),
            );
            warn!("{message}");
            if config.log.file.is_some() {
                logging::print(Output::Stderr, &format!("warning: {message}"));
            }
        }
        self.record(&RedisLoad::Over(Vec::new()))
    }
}

/// With tiering, `maxmemory` decides when values spill. And without it the memory guard applies, which may be lower.
fn keeps_maxmemory(config: &Config, cores: usize) -> Result<bool> {
    let maxmemory = (config.settings.get("maxmemory")).and_then(|it| it.parse().ok());
    let process_bytes = MemoryLimit::detect(cores).map_or(0, |it| it.bytes as usize);
    let limit = |maxmemory| data_limit_bytes(maxmemory, process_bytes).unwrap_or(usize::MAX);
    let spills = crate::tiering::settings(config)?.disk_limit_bytes.is_some();
    Ok(spills || limit(maxmemory.unwrap_or(0)) > limit(0))
}

/// Passes a line of the importer on.
fn log(line: &str) {
    match line.strip_prefix("warning: ") {
        Some(warning) => warn!("{warning}"),
        None => info!("{line}"),
    }
}

fn failed(path: &Path, own: &Path) -> String {
    format!(
        "cannot load Redis's data from {}. Repair the cause and start again, or move Redis's files away and delete {} to start \
         empty; `piccolo import` can then copy what is usable. The cause",
        path.display(),
        own.display()
    )
}

/// A file, or all those beside a manifest.
fn parts_of(path: &Path) -> Vec<PathBuf> {
    let is_manifest = path.extension().is_some_and(|it| it == "manifest");
    let beside = (path.parent().filter(|_| is_manifest)).and_then(|it| fs::read_dir(it).ok());
    match beside {
        Some(parts) => parts.flatten().map(|it| it.path()).collect(),
        None => vec![path.to_owned()],
    }
}

/// The last write to any of its [parts](parts_of).
fn written_at(path: &Path) -> Option<SystemTime> {
    let modified = |path| fs::metadata(path).ok()?.modified().ok();
    parts_of(path).into_iter().filter_map(modified).max()
}

/// A broken link or a directory without permission is for the load to report.
fn may_exist(path: &Path) -> bool {
    !fs::symlink_metadata(path)
        .is_err_and(|it| matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// The manifest, or else the single file of Redis 6.
fn aof_in(directory: &Path, names: &RedisFileNames) -> Option<PathBuf> {
    let (parts, single) = (
        directory.join(&names.aof_directory),
        directory.join(&names.aof),
    );
    let manifest = parts.join(format!("{}.manifest", names.aof));
    if may_exist(&manifest) {
        return Some(manifest);
    }
    // Redis creates the file before its first write.
    if may_exist(&single) && !fs::metadata(&single).is_ok_and(|it| it.len() == 0) {
        return Some(single);
    }
    // The load reports that these have lost their manifest.
    let is_part = |entry: fs::DirEntry| {
        entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(names.aof.as_bytes())
    };
    fs::read_dir(parts)
        .ok()?
        .flatten()
        .any(is_part)
        .then_some(manifest)
}
