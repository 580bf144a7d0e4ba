//! Detects RDB files that are only the beginning of an append-only file (AOF).
//!
//! Such a source is refused before anything is imported: its outdated values would make a second, correct import skip
//! their keys.

use std::fs;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, bail};

/// `redis-cli --rdb -` cannot remove the end marker of the transfer: so many hexadecimal digits.
const MARKER_BYTES: usize = 40;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
const REMEDY: &str =
    "import does not replay AOF commands. Start a Redis on the AOF and import from its URL";

/// Checks what follows the RDB data, which ends at `offset`.
///
/// # Errors
/// Anything follows but a transfer's end marker.
pub(super) fn check_end(rest: impl Read, offset: u64) -> Result<()> {
    let mut bytes = Vec::new();
    rest.take(MARKER_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.first() {
        None => Ok(()),
        Some(_) if bytes.len() == MARKER_BYTES && bytes.iter().all(u8::is_ascii_hexdigit) => Ok(()),
        Some(b'*' | b'#') => {
            bail!("it is an AOF with commands after its RDB preamble, from byte {offset}: {REMEDY}")
        }
        Some(_) => bail!(
            "unexpected bytes follow the end of the RDB data at byte {offset}: import files one by one, or truncate this \
             one there if the rest is padding"
        ),
    }
}

/// Whether a manifest in the same directory lists the file, and no other file with content.
///
/// # Errors
/// A manifest lists it together with a file that is missing or has content.
pub(super) fn is_whole_aof(path: &Path) -> Result<bool> {
    let Ok(path) = fs::canonicalize(path) else {
        return Ok(false);
    };
    let siblings = path.parent().and_then(|parent| fs::read_dir(parent).ok());
    let siblings = siblings
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut is_listed = false;
    for manifest in siblings
        .filter(|path| path.extension().is_some_and(|end| end == "manifest") && path.is_file())
    {
        let mut text = String::new();
        let read = fs::File::open(&manifest)
            .and_then(|file| file.take(MANIFEST_BYTES_MAX).read_to_string(&mut text));
        // Lines are `file NAME seq NUMBER type b|i|h`: base, incremental, or history.
        let files = text.lines().filter_map(|line| {
            let (name, rest) = line.strip_prefix("file ")?.split_once(" seq ")?;
            Some((
                path.with_file_name(name.trim_matches('"')),
                rest.contains("type h"),
            ))
        });
        if read.is_err() || !files.clone().any(|(file, _)| file == path) {
            continue;
        }
        is_listed = true;
        for (file, _) in files.filter(|(file, is_history)| *file != path && !is_history) {
            let later = format!(
                "it is the base of a multi-part AOF whose later writes are in {}",
                file.display()
            );
            if fs::metadata(&file).with_context(|| later.clone())?.len() > 0 {
                bail!("{later}: {REMEDY}");
            }
        }
    }
    Ok(is_listed)
}
