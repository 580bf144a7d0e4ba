//! An archive in the file system. Only its owner may read it, since it holds all data and the hashes of passwords.
//!
//! An existing root keeps its mode, because it may be a mount point or hold other files. The archive's directories in it are closed.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Once;

use coordinator::archive::{ArchiveError, Result};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStoreExt, PutPayload};

use crate::{DATA, LocationError, OWNERS, POINTS, blocking, failed};

/// The permissions of the group and of others.
const SHARED: u32 = 0o077;

pub(crate) struct Directory {
    pub(crate) store: PrefixStore<LocalFileSystem>,
    root: PathBuf,
}

impl Directory {
    pub(crate) fn open(root: &str) -> Result<Directory, LocationError> {
        let prefix = ObjectPath::parse(root).or(Err(LocationError::Url))?;
        let files = LocalFileSystem::new().with_fsync(true);
        Ok(Directory {
            store: PrefixStore::new(files.with_automatic_cleanup(true), prefix),
            root: root.into(),
        })
    }

    pub(crate) async fn put(&self, path: &ObjectPath, payload: PutPayload) -> Result<()> {
        let (root, name): (_, &str) = (self.root.clone(), path.as_ref());
        let top = root.join(name.split_once('/').map_or("", |it| it.0));
        let file = root.join(name);
        let prepared = blocking(move || {
            prepare(&root, &top).map_err(|error| {
                ArchiveError::Unavailable(format!("cannot create {}: {error}", top.display()))
            })
        });
        prepared.await?;
        (self.store.put(path, payload).await).map_err(|error| failed(&error))?;
        // This keeps a copy of the file private too.
        let restricted = blocking(move || {
            restrict(&file);
            Ok(())
        });
        restricted.await
    }
}

/// Creates `top`, which is in `root`, and closes the directories that an older version has left open.
fn prepare(root: &Path, top: &Path) -> io::Result<()> {
    if !top.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(top)?;
        File::open(root)?.sync_all()?;
    }
    for name in [OWNERS, POINTS, DATA] {
        restrict(&root.join(name));
    }
    Ok(())
}

/// Some network file systems have fixed modes, which must not stop the backup.
fn restrict(path: &Path) {
    static WARNING: Once = Once::new();
    if let Ok(mode) = fs::metadata(path).map(|it| it.permissions().mode())
        && mode & SHARED != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode & !SHARED))
    {
        WARNING.call_once(|| {
            tracing::warn!(path = %path.display(), %error, "cannot make the archive private; check its owner and mount options");
        });
    }
}
