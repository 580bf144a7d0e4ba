//! The progress of loading the Redis data files that a new node has found in its directory (ADR 63).

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::data_dir::DataDirError;
use crate::{Disk, KeptFile};

/// The content of [`KeptFile::REDIS_LOAD`]: `found`, `begun` or `over`, and after the last a null byte before each path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisLoad {
    /// The files were found, and nothing is loaded yet.
    Found,
    /// The load has begun, and may be incomplete.
    Begun,
    /// The load has ended. Holds the paths of Redis's files, if the node has loaded one of them. This state is stored instead of deleting
    /// the file, so that an incrementally updated copy of the directory cannot keep an earlier state.
    Over(Vec<PathBuf>),
}

impl RedisLoad {
    /// `None` if the node has found no such files.
    ///
    /// # Errors
    /// Those of [`KeptFile::load`].
    pub fn load(disk: &impl Disk, data_dir: &Path) -> Result<Option<RedisLoad>, DataDirError> {
        let content = KeptFile::REDIS_LOAD.load(disk, data_dir)?;
        Ok(content.map(|content| match &content[..] {
            b"found" => RedisLoad::Found,
            b"begun" => RedisLoad::Begun,
            over => {
                let paths = over.split(|byte| *byte == 0).skip(1);
                RedisLoad::Over(paths.map(|it| OsStr::from_bytes(it).into()).collect())
            }
        }))
    }

    /// Stores this state durably.
    ///
    /// # Errors
    /// Those of [`KeptFile::store`].
    pub fn store(&self, disk: &impl Disk, data_dir: &Path) -> Result<(), DataDirError> {
        let parts = match self {
            RedisLoad::Found => vec![&b"found"[..]],
            RedisLoad::Begun => vec![&b"begun"[..]],
            RedisLoad::Over(paths) => {
                let paths = paths.iter().map(|it| it.as_os_str().as_bytes());
                [&b"over"[..]].into_iter().chain(paths).collect()
            }
        };
        KeptFile::REDIS_LOAD.store(disk, data_dir, &parts.join(&0))
    }

    /// One of Redis's files that still exists after a load.
    ///
    /// # Errors
    /// Those of [`KeptFile::load`].
    pub fn remaining_file(
        disk: &impl Disk,
        data_dir: &Path,
    ) -> Result<Option<PathBuf>, DataDirError> {
        let Some(RedisLoad::Over(paths)) = RedisLoad::load(disk, data_dir)? else {
            return Ok(None);
        };
        let is_gone = |path: &Path| {
            (disk.open_to_read(path)).is_err_and(|it| it.kind() == ErrorKind::NotFound)
        };
        Ok(paths.into_iter().find(|path| !is_gone(path)))
    }
}
