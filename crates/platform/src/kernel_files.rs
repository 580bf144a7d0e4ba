//! Small files of `/proc` and `/sys` that are read often.
//!
//! Opening one costs several times more than reading it, so they stay open. The kernel generates the content anew for each read from the
//! start, so no value is ever stale.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Further files are opened for each read.
const OPEN_FILES_MAX: usize = 16;

type OpenFiles = Vec<(PathBuf, Arc<File>)>;

fn open_files() -> MutexGuard<'static, OpenFiles> {
    static OPEN: Mutex<OpenFiles> = Mutex::new(Vec::new());
    OPEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The current content of a file that the kernel generates in one piece.
pub(crate) fn read(path: &Path) -> Option<String> {
    let mut buffer = [0; 4096];
    match open(path)?.read_at(&mut buffer, 0) {
        Ok(len) if len < buffer.len() => {
            return str::from_utf8(&buffer[..len]).ok().map(Into::into);
        }
        Ok(_) => {}
        // A cgroup may have been removed, and created again.
        Err(_) => open_files().retain(|(other, _)| other != path),
    }
    fs::read_to_string(path).ok()
}

fn open(path: &Path) -> Option<Arc<File>> {
    let mut files = open_files();
    if let Some((_, file)) = files.iter().find(|it| it.0.as_os_str() == path.as_os_str()) {
        return Some(Arc::clone(file));
    }
    let file = Arc::new(File::open(path).ok()?);
    if files.len() < OPEN_FILES_MAX {
        files.push((path.to_owned(), Arc::clone(&file)));
    }
    Some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_read_returns_the_current_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("limit");
        assert_eq!(read(&path), None);
        for content in ["1000".to_owned(), "7".into(), "x".repeat(10_000)] {
            fs::write(&path, &content).unwrap();
            assert_eq!(read(&path), Some(content));
        }
    }
}
