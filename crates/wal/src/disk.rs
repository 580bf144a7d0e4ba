//! The file system interface: the real disk, or in tests an in-memory one with injected power cuts and faults.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;

/// The files hold all keys and the password hashes, so only the node's user may read them.
pub(crate) const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The operations on files and directories that durability rests on.
pub trait Disk: Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;

    /// Opens a file that exists, to read and write it.
    ///
    /// # Errors
    /// Any I/O error; `NotFound` when there is none.
    fn open(&self, path: &Path) -> io::Result<Self::File>;

    /// Opens a file for random reads, without the system's read-ahead.
    ///
    /// # Errors
    /// Those of [`Disk::open`].
    fn open_to_read(&self, path: &Path) -> io::Result<Self::File> {
        self.open(path)
    }

    /// Gives a file that never changes a second name, which must be free, or else copies it. Durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        copy(&self.open(from)?, &self.create(to)?)
    }

    /// Creates an empty file, replacing any file of that name.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, path: &Path) -> io::Result<Self::File>;

    /// Renames a file, replacing any file of the new name. Durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted. Names that are not UTF-8 are skipped, because Piccolo creates none.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Durably creates a directory and its missing parents.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// Any I/O error. After an error, it is unknown which names are durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The free bytes of the file system that holds `dir`.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// An open file of a [`Disk`].
pub trait DiskFile: Send + Sync + 'static {
    /// Reads into all of `buffer` from `offset` on, or up to the end of the file. Returns the number of bytes read.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Any I/O error; some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Writes all of `pieces` back to back from `offset` on. It may change the slices.
    ///
    /// # Errors
    /// Those of [`DiskFile::write_at`].
    fn write_pieces_at(&self, pieces: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        for piece in pieces {
            self.write_at(piece, offset)?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    /// Makes the contents and the length durable.
    ///
    /// # Errors
    /// Any I/O error. After an error, it is unknown which data is durable, even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;

    /// The length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Truncates the file to that length, or extends it with zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_length(&self, length: u64) -> io::Result<()>;

    /// Extends an empty file with zeros and reserves their space on the disk, without writing them.
    ///
    /// # Errors
    /// Any I/O error; not every file system supports it.
    fn allocate(&self, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Advises the system to drop the file's clean pages from its cache, and to begin writing the others.
    fn drop_cache(&self) {}

    /// Advises the system that this range will be read soon.
    fn read_ahead(&self, _offset: u64, _length: u64) {}
}

fn copy(from: &impl DiskFile, to: &impl DiskFile) -> io::Result<()> {
    let (mut buffer, mut offset) = (vec![0; 256 << 10], 0);
    while let count @ 1.. = from.read_at(&mut buffer, offset)? {
        to.write_at(&buffer[..count], offset)?;
        offset += count as u64;
    }
    to.sync()
}

/// The file system of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    type File = File;

    fn open(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).open(path)
    }

    fn open_to_read(&self, path: &Path) -> io::Result<File> {
        let file = File::open(path)?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).ok();
        Ok(file)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        match fs::hard_link(from, to) {
            Err(_) if !to.try_exists()? => copy(&self.open(from)?, &self.create(to)?),
            linked => linked,
        }
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(FILE_MODE)
            .open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }
        let parent = match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        self.create_dir(parent)?;
        match DirBuilder::new().mode(DIRECTORY_MODE).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        self.sync_dir(parent)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(dir)?;
        Ok(disk.f_bavail * disk.f_frsize)
    }
}

impl DiskFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match FileExt::read_at(self, &mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn write_pieces_at(&self, mut pieces: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        // Skips empty pieces, whose write would look like a failure.
        IoSlice::advance_slices(&mut pieces, 0);
        while !pieces.is_empty() {
            match rustix::io::retry_on_intr(|| rustix::io::pwritev(self, pieces, offset))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => {
                    IoSlice::advance_slices(&mut pieces, count);
                    offset += count as u64;
                }
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, length: u64) -> io::Result<()> {
        let flags = rustix::fs::FallocateFlags::empty();
        Ok(rustix::fs::fallocate(self, flags, 0, length)?)
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self) {
        rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed).ok();
    }

    #[cfg(target_os = "linux")]
    fn read_ahead(&self, offset: u64, length: u64) {
        rustix::fs::fadvise(
            self,
            offset,
            length.try_into().ok(),
            rustix::fs::Advice::WillNeed,
        )
        .ok();
    }
}
