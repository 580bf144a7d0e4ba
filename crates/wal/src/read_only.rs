//! A view of the real disk that drops all changes, so that recovery can read a data directory and leave it as it is.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::{Disk, DiskFile, RealDisk};

/// A [`Disk`] that reads real files and ignores writes and removals. It cannot create or rename a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnlyDisk;

/// A file of [`ReadOnlyDisk`].
#[derive(Debug)]
pub struct ReadOnlyFile(File);

impl Disk for ReadOnlyDisk {
    type File = ReadOnlyFile;

    fn open(&self, path: &Path) -> io::Result<ReadOnlyFile> {
        File::open(path).map(ReadOnlyFile)
    }

    fn create(&self, _: &Path) -> io::Result<ReadOnlyFile> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(dir)
    }
}

impl DiskFile for ReadOnlyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}
