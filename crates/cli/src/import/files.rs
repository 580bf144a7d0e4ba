//! Sources on disk: an RDB file, an AOF, or the parts of a multi-part AOF; plain or gzipped; from a path or a pipe.
//!
//! Everything is read twice. The first pass validates, because a checksum comes last and what was imported by then would
//! stay. The files stay open in between, and the second pass ends where the first did, so the source may go on appending.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use base::{Db, DbSet};
use flate2::Crc;
use flate2::read::MultiGzDecoder;
use rdb::SearchIndexes;
use rdb::auxiliary::{self, Definitions};

use super::config::Fields;
use super::index_commands::Change;
use super::manifest;
use super::writes::{Decoder, Write};

const BUFFER_BYTES: usize = 256 << 10;
/// Validating more takes long enough to mention.
const LARGE_BYTES: u64 = 1 << 30;
/// `redis-cli --rdb -` cannot remove the end marker of the transfer: so many hexadecimal digits.
const MARKER_BYTES: usize = 40;
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// A validated source.
#[derive(Default)]
pub(crate) struct Files {
    /// As the user named it.
    pub(super) name: String,
    pub(super) parts: Vec<Part>,
    pub(super) fields: Fields,
    /// As they are after the last command.
    pub(super) indexes: Box<SearchIndexes>,
    /// Whether there are commands to replay.
    pub(super) has_commands: bool,
    /// The databases that are used.
    pub(super) databases: DbSet,
    /// The keys of other databases are left out.
    pub(super) only_db: Option<u64>,
    /// Of the uncompressed content.
    pub(super) checksum: Crc,
    /// What is known to be missing, each with the name of a file or shard.
    pub(super) gaps: Vec<(&'static str, String)>,
}

/// One file.
pub(super) struct Part {
    file: File,
    /// The uncompressed length of the RDB data at its start, and of all that is to be imported.
    pub(super) rdb_bytes: u64,
    pub(super) bytes: u64,
}

impl Part {
    /// Its uncompressed content from the start.
    pub(super) fn read(&self) -> Result<BufReader<impl Read + '_>> {
        Ok(BufReader::with_capacity(
            BUFFER_BYTES,
            content(&self.file)?.take(self.bytes),
        ))
    }
}

fn content(mut file: &File) -> io::Result<Box<dyn Read + '_>> {
    let mut magic = [0; 2];
    file.read_at(&mut magic, 0)?;
    file.rewind()?;
    Ok(match magic {
        GZIP => Box::new(MultiGzDecoder::new(file)),
        _ => Box::new(file),
    })
}

struct Summed<'c, R>(R, &'c mut Crc);

impl<R: Read> Read for Summed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(&buffer[..length]);
        Ok(length)
    }
}

/// The next unit of an AOF; `None` at the end of the input.
pub(super) fn next_unit(
    input: &mut impl BufRead,
    decoder: &mut Decoder,
) -> Result<Option<Vec<Write>>> {
    loop {
        if let Some(unit) = decoder.next_unit()? {
            return Ok(Some(unit));
        }
        let bytes = input.fill_buf()?;
        let length = bytes.len();
        if length == 0 {
            return Ok(None);
        }
        decoder.feed(bytes);
        input.consume(length);
    }
}

impl Files {
    /// Opens and validates a path, or standard input for `-`.
    ///
    /// # Errors
    /// Something is missing or damaged. With `allows_truncated`, the last file may end inside a command.
    pub(super) fn open(name: &str, allows_truncated: bool) -> Result<Files> {
        let mut files = Files {
            name: if name == "-" { "standard input" } else { name }.to_owned(),
            ..Files::default()
        };
        let path = Path::new(name);
        let manifest = match path.is_dir() && name != "-" {
            true => Some(only_manifest(path)?),
            false => is_manifest(path).then(|| path.to_owned()),
        };
        let paths = manifest
            .as_deref()
            .map_or(Ok(vec![path.to_owned()]), listed)?;
        // All at once: a rewrite may replace them meanwhile.
        let open =
            |path: &PathBuf| open(path).with_context(|| format!("cannot read {}", path.display()));
        let opened: Vec<File> = paths.iter().map(open).collect::<Result<_>>()?;
        let mut is_base = false;
        for (path, file) in paths.iter().zip(opened) {
            let shown = if manifest.is_some() {
                path.display().to_string()
            } else {
                files.name.clone()
            };
            let damaged = || format!("{shown} cannot be read to the end, so nothing was imported");
            if file.metadata()?.len() > LARGE_BYTES {
                crate::progress::note(&format!("validating {shown}"));
            }
            let (part, is_truncated) = files.validate(file, &mut is_base).with_context(damaged)?;
            let end = part.bytes;
            ensure!(
                manifest.is_some() || end > 0 || is_truncated,
                "{}: it is empty",
                damaged()
            );
            if is_truncated {
                let what =
                    format!("it is truncated inside the command or transaction at byte {end}");
                ensure!(Some(path) == paths.last(), "{}: {what}", damaged());
                ensure!(
                    allows_truncated,
                    "{}: {what}; --allow-truncated imports everything before it",
                    damaged()
                );
                crate::progress::note(&format!("warning: {shown}: {what}, which is left out"));
            }
            files.parts.push(part);
        }
        if manifest.is_none() && !is_whole_aof(path)? {
            let file_name = path.file_name().unwrap_or_default().display().to_string();
            if is_base && !files.has_commands {
                let gap =
                    "any later writes of a multi-part AOF, of which only the base file is here";
                files.gaps.push((gap, file_name));
            } else if [".incr.aof", ".base.aof"]
                .iter()
                .any(|kind| name.contains(kind))
            {
                let gap = "the other files of a multi-part AOF, whose manifest is not here";
                files.gaps.push((gap, file_name));
            }
        }
        Ok(files)
    }

    /// Validates an RDB file that this process has written.
    pub(super) fn of_rdb(name: String, file: File) -> Result<Files> {
        let mut files = Files {
            name,
            ..Files::default()
        };
        let (part, _) = files.validate(file, &mut false)?;
        files.parts.push(part);
        Ok(files)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Also returns whether the file ends inside a command or transaction.
    fn validate(&mut self, file: File, is_base: &mut bool) -> Result<(Part, bool)> {
        let mut input =
            BufReader::with_capacity(BUFFER_BYTES, Summed(content(&file)?, &mut self.checksum));
        let is_aof = |head: &[u8]| matches!(head.first(), None | Some(b'*' | b'#'));
        let mut rdb_bytes = 0;
        if !is_aof(input.fill_buf()?) {
            let mut rdb = rdb::File::open(&mut input)?;
            rdb.skip_values();
            let mut definitions = None;
            let mut note = |name: &[u8], value: Vec<u8>| match name {
                auxiliary::AOF_BASE => *is_base = value == b"1",
                auxiliary::USERS => self.fields.users = Some(value),
                auxiliary::SETTINGS => self.fields.settings = Some(value),
                auxiliary::INDEXES => definitions = Some(value),
                _ => {}
            };
            while let Some(part) = rdb.next_part_with(&mut note)? {
                match part {
                    rdb::Part::Entry(entry) => {
                        self.databases.extend(Db::among(Db::COUNT_MAX, entry.db));
                    }
                    rdb::Part::SearchIndexes(indexes) => self.indexes.join(indexes),
                    _ => {}
                }
                rdb.visit_buffered(|entry| {
                    self.databases.extend(Db::among(Db::COUNT_MAX, entry.db));
                    true
                });
            }
            if let Some(bytes) = definitions {
                self.indexes.definitions =
                    Definitions::decode(&bytes).context("its search indexes are malformed")?;
            }
            rdb_bytes = rdb.offset();
            ensure!(self.parts.is_empty(), "an incremental file holds RDB data");
        }
        if !is_aof(input.fill_buf()?) {
            let mut rest = Vec::new();
            input
                .by_ref()
                .take(MARKER_BYTES as u64 + 1)
                .read_to_end(&mut rest)?;
            ensure!(
                rest.len() == MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit),
                "unexpected bytes follow the end of the RDB data at byte {rdb_bytes}: import files one by one, or \
                 truncate this one there if the rest is padding"
            );
        }
        let mut decoder = Decoder::new(rdb_bytes, 0);
        while let Some(unit) = next_unit(&mut input, &mut decoder)? {
            for (db, words) in unit {
                self.has_commands = true;
                if let Some(change) = Change::of(&words) {
                    change.apply(&mut self.indexes);
                }
                let is = |name: &&str| words[0].eq_ignore_ascii_case(name.as_bytes());
                // These name a second database among their last two arguments.
                let named = ["move", "copy", "swapdb"]
                    .iter()
                    .any(is)
                    .then_some(&words[1..]);
                let named = named.into_iter().flatten().rev().take(2);
                let named = named.filter_map(|word| str::from_utf8(word).ok()?.parse().ok());
                for db in named.chain([db]) {
                    self.databases.extend(Db::among(Db::COUNT_MAX, db));
                }
            }
        }
        drop(input);
        let (bytes, _) = decoder.position();
        Ok((
            Part {
                file,
                rdb_bytes,
                bytes,
            },
            decoder.is_inside(),
        ))
    }
}

/// Opens a regular file, or copies a pipe into a temporary one.
fn open(path: &Path) -> Result<File> {
    let mut pipe: Box<dyn Read> = match path == "-" {
        true => Box::new(io::stdin().lock()),
        false => match File::open(path)? {
            file if file.metadata()?.is_file() => return Ok(file),
            pipe => {
                let is_fifo =
                    std::os::unix::fs::FileTypeExt::is_fifo(&pipe.metadata()?.file_type());
                ensure!(is_fifo, "it is neither a regular file nor a pipe");
                Box::new(pipe)
            }
        },
    };
    let copied =
        tempfile::tempfile().and_then(|mut file| io::copy(&mut pipe, &mut file).map(|_| file));
    copied.context("cannot copy it to a temporary file (see TMPDIR)")
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "manifest")
}

fn manifests(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    // Redis writes `temp-NAME` first, and then renames it.
    let is_temporary = |path: &Path| {
        path.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"temp-"))
    };
    Ok(paths
        .filter(|path| is_manifest(path) && path.is_file() && !is_temporary(path))
        .collect())
}

fn only_manifest(directory: &Path) -> Result<PathBuf> {
    let shown = directory.display();
    match &manifests(directory).with_context(|| format!("cannot read {shown}"))?[..] {
        [manifest] => Ok(manifest.clone()),
        [] => bail!("{shown} has no AOF manifest: name an appendonlydir, an AOF or an RDB file"),
        _ => bail!("{shown} has several AOF manifests: name one of them"),
    }
}

/// The files that a manifest lists.
fn listed(manifest: &Path) -> Result<Vec<PathBuf>> {
    let read = || {
        let mut text = Vec::new();
        File::open(manifest)?
            .take(manifest::BYTES_MAX + 1)
            .read_to_end(&mut text)?;
        ensure!(text.len() as u64 <= manifest::BYTES_MAX, "it exceeds 1 MiB");
        manifest::parse(&text)
    };
    let names =
        read().with_context(|| format!("cannot read the manifest {}", manifest.display()))?;
    let directory = manifest
        .parent()
        .filter(|parent| !parent.is_empty())
        .unwrap_or(Path::new("."));
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

/// Whether a manifest in the same directory lists the file, and no other file with content.
///
/// # Errors
/// A manifest lists it together with a file that is missing or has content.
fn is_whole_aof(path: &Path) -> Result<bool> {
    let Ok(path) = fs::canonicalize(path) else {
        return Ok(false);
    };
    let manifests = path.parent().and_then(|parent| manifests(parent).ok());
    for manifest in manifests.into_iter().flatten() {
        let Some(files) = listed(&manifest).ok().filter(|files| files.contains(&path)) else {
            continue;
        };
        for other in files.iter().filter(|other| **other != path) {
            let part = format!(
                "nothing was imported: {} is one part of an AOF, and {} is another",
                path.display(),
                other.display()
            );
            let is_empty = fs::metadata(other).with_context(|| part.clone())?.len() == 0;
            ensure!(is_empty, "{part}; import their directory instead");
        }
        return Ok(true);
    }
    Ok(false)
}
