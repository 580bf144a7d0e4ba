//! Unnamed temporary files for data that may exceed memory. They disappear with the process, however it ends.
//!
//! Files in a tmpfs take memory. There they get a limit, so that the process fails with an error before the kernel kills it.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The conventional place of large temporary files.
const ON_DISK: &str = "/var/tmp";
/// The memory in use is measured once for so many bytes.
const CHECK_BYTES: u64 = 1 << 20;

/// The memory limit of the process, and whether its temporary files count towards that.
static MEMORY: OnceLock<(u64, bool)> = OnceLock::new();
/// The size of all temporary files.
static USED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Sets the memory limit of the process. Unless TMPDIR is set, all its temporary files avoid a /tmp that is in memory.
pub fn configure(memory_bytes: u64) {
    if std::env::var_os("TMPDIR").is_none()
        && is_tmpfs(&directory())
        && tempfile::tempfile_in(ON_DISK).is_ok()
    {
        // Only a second call fails.
        tempfile::env::override_temp_dir(Path::new(ON_DISK)).ok();
    }
    MEMORY.get_or_init(|| (memory_bytes, is_tmpfs(&directory())));
}

/// The memory limit that was [configured](configure).
pub fn memory_bytes() -> u64 {
    MEMORY.get().map_or(u64::MAX, |it| it.0)
}

/// Whether temporary files take memory.
fn is_in_memory() -> bool {
    MEMORY.get().is_some_and(|it| it.1)
}

/// Counts bytes that are about to be written to the temporary directory.
///
/// # Errors
/// They would take the last eighth of the memory.
pub fn reserve(bytes: u64) -> io::Result<()> {
    let before = USED_BYTES.fetch_add(bytes, Relaxed);
    let resident = || crate::Process::current().resident_bytes().unwrap_or(0);
    if is_in_memory()
        && before % CHECK_BYTES + bytes >= CHECK_BYTES
        && before + bytes + resident() > memory_bytes() / 8 * 7
    {
        release(bytes);
        let cause = "it is a tmpfs, and the data does not fit into memory";
        return Err(explain(&io::Error::new(ErrorKind::StorageFull, cause)));
    }
    Ok(())
}

/// Takes back a [reservation](reserve).
pub fn release(bytes: u64) {
    USED_BYTES.fetch_sub(bytes, Relaxed);
}

fn explain(error: &io::Error) -> io::Error {
    let text = format!(
        "cannot write a temporary file in {}: {error}; set TMPDIR to a disk with space for twice the data",
        directory().display()
    );
    io::Error::new(error.kind(), text)
}

fn directory() -> PathBuf {
    tempfile::env::temp_dir()
}

fn is_tmpfs(directory: &Path) -> bool {
    const MAGIC: i128 = 0x0102_1994;
    cfg!(target_os = "linux")
        && rustix::fs::statfs(directory).is_ok_and(|it| i128::from(it.f_type) == MAGIC)
}

/// A temporary file that is only appended to. Its errors name the directory and the remedy.
pub struct TemporaryFile {
    file: File,
    reserved_bytes: u64,
}

impl TemporaryFile {
    /// An empty one.
    ///
    /// # Errors
    /// The directory is missing or not writable.
    pub fn create() -> io::Result<TemporaryFile> {
        Ok(TemporaryFile {
            file: tempfile::tempfile().map_err(|it| explain(&it))?,
            reserved_bytes: 0,
        })
    }

    /// The file, for reading. Its size counts until the process ends.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn into_file(mut self) -> io::Result<File> {
        self.reserved_bytes = 0;
        self.file.try_clone()
    }
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        reserve(bytes.len() as u64)?;
        self.reserved_bytes += bytes.len() as u64;
        self.file.write_all(bytes).map_err(|it| explain(&it))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for TemporaryFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Seek for TemporaryFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        release(self.reserved_bytes);
    }
}
