//! Entries that name files: `~` in paths, and secrets kept in files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::mem::discriminant;
use std::path::Path;

use super::entry::{Entry, Finding};

/// A larger configuration file was named by mistake.
pub(super) const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// The limit for a file that holds a secret.
const SECRET_BYTES_MAX: u64 = 16 << 10;

/// Reads a small text file.
pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?, bytes_max)
}

pub(super) fn read_from(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    match bytes[..] {
        _ if bytes.len() as u64 > bytes_max => Err(io::Error::other(format!(
            "it is larger than {bytes_max} bytes"
        ))),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=127, 0, ..] | [0, 1..=127, ..] => {
            Err(io::Error::other("it is UTF-16; save it as UTF-8"))
        }
        [0xef, 0xbb, 0xbf, ..] => Ok(bytes.split_off(3)),
        _ => Ok(bytes),
    }
}

/// Replaces a leading `~` with the home directory. Returns a warning if it is kept instead.
pub(super) fn expand_home(entry: &mut Entry) -> Result<Option<Finding>, Finding> {
    let path = Path::new(entry.value.as_str().unwrap_or_default());
    let Ok(rest) = path.strip_prefix("~") else {
        return Ok(None);
    };
    // Version 0.1 took the `~` literally, and its data must not be left behind.
    if entry.key == "node.data_dir" && holds_data(path) {
        return Ok(Some(entry.finding(format!("using ./{}, under a directory named `~`, because it holds data; stop the node and move it to use the home directory", path.display()))));
    }
    let expanded =
        std::env::home_dir().and_then(|home| home.join(rest).to_str().map(toml::Value::from));
    entry.value = expanded
        .ok_or_else(|| entry.finding("cannot expand `~`: set HOME or use an absolute path"))?;
    Ok(None)
}

fn holds_data(data_dir: &Path) -> bool {
    match fs::read_dir(data_dir) {
        Ok(entries) => entries
            .flatten()
            .any(|entry| entry.file_name().as_encoded_bytes().starts_with(b"node-")),
        Err(_) => data_dir.exists(),
    }
}

/// Adds an entry for the secret `key` from `<key>_file`, unless a later source sets `key` itself.
/// Returns a warning if the secret is probably not what was meant.
pub(super) fn read_secret(key: &str, entries: &mut Vec<Entry>) -> Result<Option<Finding>, Finding> {
    let position = |key: &str| entries.iter().position(|entry| entry.key == key);
    let Some(index) = position(&format!("{key}_file")) else {
        return Ok(None);
    };
    let file = &entries[index];
    match position(key) {
        Some(direct) if discriminant(&entries[direct].place) == discriminant(&file.place) => {
            return Err(file.finding(format!("{key} is set too, expected only one of them")));
        }
        Some(direct) if direct > index => return Ok(None),
        _ => {}
    }
    let path = file.value.as_str().unwrap_or_default();
    let problem = |problem: &str| file.finding(format!("{path:?} {problem}"));
    let bytes = read(Path::new(path), SECRET_BYTES_MAX)
        .map_err(|error| problem(&format!("cannot be read: {error}")))?;
    let text = str::from_utf8(&bytes).map_err(|_| problem("is not valid UTF-8"))?;
    let mut lines = text
        .split(['\r', '\n'])
        .filter(|line| !line.trim().is_empty());
    let secret = lines.next().ok_or_else(|| problem("is empty"))?;
    if lines.next().is_some() {
        return Err(problem("has several lines, expected only the secret"));
    }
    let warning = (secret != secret.trim())
        .then(|| problem("has leading or trailing spaces, which are part of the secret"));
    entries.push(Entry::new(key, secret.into(), file.place.clone())?);
    Ok(warning)
}
