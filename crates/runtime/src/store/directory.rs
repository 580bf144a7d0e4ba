//! Reads the files of the running node for `piccolo import --rescue`, which replays them like a stopped node's. Both calls block.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use wal::{ReadOnlyDisk, Snapshots, VALUES, segment_path};

use crate::Store;

/// The most bytes that one read returns.
const CHUNK_BYTES: u64 = 4 << 20;

impl Store {
    /// The log segments, snapshots, value segments and small files that a replay needs, each with its length. Names are relative to the data directory.
    ///
    /// # Errors
    /// The node has no data, or its directory cannot be listed.
    pub fn list_files(&self) -> io::Result<Vec<(String, u64)>> {
        let (root, mut names) = (self.root()?, vec!["holds".to_owned(), "map".to_owned()]);
        for (directory, suffix) in [("log", ".seg"), ("snapshots", ".snap")] {
            for entry in fs::read_dir(root.join(directory))? {
                let name = format!("{directory}/{}", entry?.file_name().display());
                names.extend(Some(name).filter(|it| it.ends_with(suffix)));
            }
        }
        let snapshots = Snapshots::open(Arc::new(ReadOnlyDisk), &root.join("snapshots"))
            .map_err(io::Error::other)?;
        let ids = snapshots.list().map_err(io::Error::other)?;
        // Skip a snapshot that cannot be read. The file is still listed, so the importer reports the error when it replays the files.
        for reader in ids.into_iter().filter_map(|id| snapshots.read(id).ok()) {
            let paths = reader
                .segments()
                .iter()
                .map(|it| segment_path(Path::new(VALUES), it.id));
            names.extend(paths.map(|path| path.display().to_string()));
        }
        names.sort_unstable();
        names.dedup();
        let with_length = |name: String| Some((root.join(&name).metadata().ok()?.len(), name));
        let files = names.into_iter().filter_map(with_length);
        Ok(files.map(|(length, name)| (name, length)).collect())
    }

    /// Reads up to `length` bytes, and at most 4 MiB, of a file from [`Store::list_files`].
    ///
    /// # Errors
    /// The file is not in that list, or cannot be read.
    pub fn read_file(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        if !self.list_files()?.iter().any(|(listed, _)| listed == name) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such file"));
        }
        let (mut file, mut bytes) = (File::open(self.root()?.join(name))?, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(length.min(CHUNK_BYTES)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn root(&self) -> io::Result<&Path> {
        let root = self.directory.get().map(|it| it.as_path());
        root.ok_or_else(|| io::Error::other("this node belongs to no cluster"))
    }
}
