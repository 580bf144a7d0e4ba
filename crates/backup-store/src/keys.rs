//! The keys of an archive: one that encrypts, and others that only decrypt, for a rotation.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::{Location, LocationError, envelope};

/// The bounds of a key file's content.
const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: u64 = 16 << 10;

pub(crate) struct Keys {
    current: Option<Vec<u8>>,
    others: Vec<Vec<u8>>,
}

impl Keys {
    pub(crate) fn read(location: Location<'_>) -> Result<Keys, LocationError> {
        let others = location.other_key_files.iter().map(|it| read_secret(it));
        Ok(Keys {
            current: location.key_file.map(read_secret).transpose()?,
            others: others.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn seal(&self, name: &str, content: &[u8]) -> Result<Vec<u8>, String> {
        envelope::seal(name, content, self.current.as_deref())
    }

    /// The content, and whether it needed another key than the current one. An envelope does not name its key, so each is tried.
    pub(crate) fn open(&self, name: &str, stored: Vec<u8>) -> Result<(Vec<u8>, bool), String> {
        // A failed decryption destroys its input.
        let copy = (!self.others.is_empty()).then(|| stored.clone());
        let with_other = |key: &Vec<u8>| envelope::open(name, copy.clone()?, Some(key)).ok();
        match envelope::open(name, stored, self.current.as_deref()) {
            Ok(content) => Ok((content, false)),
            Err(reason) => Ok((self.others.iter().find_map(with_other).ok_or(reason)?, true)),
        }
    }
}

/// The content without the white space around it, which editors change.
fn read_secret(path: &Path) -> Result<Vec<u8>, LocationError> {
    let (mut bytes, problem) = (Vec::new(), |it| LocationError::KeyFile(path.into(), it));
    let read = File::open(path).and_then(|it| it.take(KEY_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| problem(format!("cannot be read: {error}")))?;
    let secret = (bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes)).trim_ascii();
    if secret.len() < KEY_BYTES_MIN || length as u64 > KEY_BYTES_MAX {
        return Err(problem(format!(
            "must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX} bytes; generate one with `openssl rand -hex 32`"
        )));
    }
    Ok(secret.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_after_an_editor_has_saved_it() {
        let (file, key) = (tempfile::NamedTempFile::new().unwrap(), "k".repeat(32));
        for text in [&key, &format!("{key}\n"), &format!("\u{feff}{key}\r\n")] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read_secret(file.path()).unwrap(), key.as_bytes());
        }
        std::fs::write(&file, &key[1..]).unwrap();
        assert!(read_secret(file.path()).is_err());
    }
}
