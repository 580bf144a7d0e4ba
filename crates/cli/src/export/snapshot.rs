//! Fetches the RDB file with SYNC, as `redis-cli --rdb` does, and verifies it while it is written.
//!
//! A node always sends the lossless flavor. For another one, the file is converted here, one value in memory at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rdb::auxiliary::Definitions;
use rdb::{Buffered, File, FileError, FileWriter, Flavor, Overflow, Part, auxiliary};
use resp::client::request;

use super::{BUFFER_BYTES, Exported, count_key};
use crate::control::{Target, refused};
use crate::import::source::keep_long_values;
use crate::link::{Patience, may_pass};
use crate::progress::Progress;
use crate::stream::Stream;

/// The node is silent while it counts the elements of a large collection.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The progress is updated after so much of the file, because that costs more than reading a small key.
const PROGRESS_BYTES: u64 = 16 << 10;

/// By key.
type Payloads = BTreeMap<Vec<u8>, (Vec<u8>, Overflow)>;

/// A connection on which the file is about to arrive.
pub(crate) struct Download {
    input: BufReader<Stream>,
    marker: String,
}

impl Download {
    /// Waits until the snapshots are taken. The inner error is the reason why this cluster offers none: an old node,
    /// a full disk, or the user's permissions.
    ///
    /// # Errors
    /// The cluster cannot be reached, or stays unavailable.
    pub(crate) fn start(target: &Target) -> Result<Result<Download, String>> {
        Download::start_with(target, &[])
    }

    /// The search indexes and aliases of a Piccolo cluster, which come with its function libraries and need no snapshot.
    ///
    /// # Errors
    /// As [`Download::start`].
    pub(crate) fn definitions(target: &Target) -> Result<Result<Definitions, String>> {
        let download = match Download::start_with(target, &[b"rdb-filter-only", b"functions"])? {
            Ok(download) => download,
            Err(reason) => return Ok(Err(reason)),
        };
        let mut progress = Progress::new(0);
        let exported = download.copy(&mut io::sink(), Flavor::Backup, &mut progress)?;
        progress.clear();
        Ok(Ok(exported.definitions))
    }

    fn start_with(target: &Target, options: &[&[u8]]) -> Result<Result<Download, String>> {
        let replconf: [&[u8]; 5] = [b"REPLCONF", b"capa", b"eof", b"rdb-only", b"1"];
        let stop = AtomicBool::new(false);
        let mut patience = Patience::new(&stop);
        loop {
            let stream = target.connect()?;
            stream.socket().set_read_timeout(Some(READ_TIMEOUT))?;
            let mut input = BufReader::with_capacity(BUFFER_BYTES, stream);
            let mut line = call(&mut input, &[&replconf, options].concat())?;
            if line.starts_with("-ERR") {
                return Ok(Err(format!(
                    "{target} runs a version without snapshot export"
                )));
            }
            if line == "+OK" {
                line = call(&mut input, &[b"SYNC"])?;
            }
            if let Some(marker) = line.strip_prefix("$EOF:") {
                let marker = marker.to_owned();
                return Ok(Ok(Download { input, marker }));
            }
            let text = line.trim_start_matches('-');
            let error = refused(&target.to_string(), "SYNC", text);
            match text.split(' ').next() {
                Some("ERR" | "MISCONF" | "NOPERM") => return Ok(Err(error.to_string())),
                _ if may_pass(text) => patience.wait(error)?,
                _ => return Err(error),
            }
        }
    }

    /// What `DUMP` would return for those of the keys that exist, each with the nodes that it lacks.
    ///
    /// # Errors
    /// The file is incomplete or damaged.
    pub(crate) fn payloads(self, db: u64, keys: &BTreeSet<&[u8]>) -> Result<Payloads> {
        let (mut file, mut payloads) = (File::open(self.input)?, BTreeMap::new());
        keep_long_values(&mut file);
        while let Some(part) = file.next_part().context("cannot read an export")? {
            if let Part::Entry(entry) = part
                && entry.db == db
                && keys.contains(&entry.key[..])
                && let Ok(mut value) = entry.value
            {
                rdb::seal(&mut value, rdb::VERSION_READ);
                payloads.insert(entry.key, (value, entry.overflow));
            }
        }
        Ok(payloads)
    }

    /// Copies the file to `out`.
    ///
    /// # Errors
    /// Those of `out`, or the file is incomplete or damaged.
    pub(super) fn copy(
        mut self,
        out: &mut dyn Write,
        flavor: Flavor,
        progress: &mut Progress,
    ) -> Result<Exported> {
        const INTERRUPTED: &str =
            "the transfer was interrupted (see the node's log); run the export again";
        let read = if flavor == Flavor::Backup {
            let mut tee = Tee {
                input: &mut self.input,
                out,
                failure: None,
            };
            let read = read_file(&mut tee, None, progress);
            if let Some(error) = tee.failure {
                return Err(error.into());
            }
            read
        } else {
            read_file(
                &mut self.input,
                Some(FileWriter::new(out, flavor)?),
                progress,
            )
        };
        let exported = read.map_err(|error| match error.is::<FileError>() {
            true => error.context(INTERRUPTED),
            false => error,
        })?;
        let mut marker = vec![0; self.marker.len()];
        self.input.read_exact(&mut marker).context(INTERRUPTED)?;
        ensure!(
            marker == self.marker.as_bytes(),
            "the end marker is wrong; run the export again"
        );
        Ok(exported)
    }
}

/// Sends a command, and returns the first line of its reply that is not a keepalive.
fn call(input: &mut BufReader<Stream>, args: &[&[u8]]) -> Result<String> {
    let mut bytes = Vec::new();
    request(&mut bytes, args);
    input.get_mut().write_all(&bytes)?;
    loop {
        let mut line = String::new();
        if input.take(LINE_BYTES_MAX).read_line(&mut line)? == 0 {
            bail!("the node closed the connection");
        }
        if line != "\n" {
            return Ok(line.trim_end().to_owned());
        }
    }
}

/// Reads the file to its end, and writes its content to `converted` if there is one.
fn read_file(
    input: &mut impl Buffered,
    mut converted: Option<FileWriter<&mut dyn Write>>,
    progress: &mut Progress,
) -> Result<Exported> {
    let mut file = File::open(input)?;
    match converted {
        Some(_) => keep_long_values(&mut file),
        None => file.skip_values(),
    }
    let mut exported = Exported {
        is_snapshot: true,
        ..Exported::default()
    };
    let mut shown_at = 0;
    loop {
        let mut fields = Vec::new();
        let part = file.next_part_with(|name, value| fields.push((name.to_vec(), value)))?;
        for (name, value) in fields {
            note_auxiliary(&name, &value, &mut exported)?;
            if let Some(out) = &mut converted {
                out.auxiliary(&name, &value)?;
            }
        }
        let tally = &mut exported.tally;
        match part {
            None => break,
            Some(Part::Entry(entry)) => {
                let mut losses = Vec::new();
                if let Some(out) = &mut converted {
                    let value = entry
                        .value
                        .map_err(|foreign| anyhow!("unexpected {foreign}"))?;
                    losses = out.convert_entry(
                        entry.db,
                        &entry.key,
                        entry.expires_at,
                        &value,
                        &entry.overflow,
                    )?;
                }
                let bytes = entry.value_bytes as usize + rdb::FOOTER_BYTES;
                count_key(tally, &entry.key, bytes, &losses);
            }
            Some(Part::Functions(code)) => {
                tally.libraries += 1;
                if let Some(out) = &mut converted {
                    out.library(&code)?;
                }
            }
            Some(Part::Module(name)) => bail!("unexpected data of module {name}"),
            Some(Part::SearchIndexes(_)) => bail!("unexpected data of Redis's query engine"),
            Some(Part::MemberTtls(..)) => bail!("unexpected data of KeyDB"),
        }
        if converted.is_none() {
            file.visit_buffered(|entry| {
                tally.add_key(entry.payload_bytes());
                true
            });
        }
        if file.offset() >= shown_at + PROGRESS_BYTES {
            shown_at = file.offset();
            progress.read(exported.tally.keys);
            progress.show(&exported.tally);
        }
    }
    if let Some(out) = converted {
        out.finish()?;
    }
    exported.needs_redis_8 = file.needs_redis_8();
    Ok(exported)
}

fn note_auxiliary(name: &[u8], value: &[u8], exported: &mut Exported) -> Result<()> {
    let count = || auxiliary::decode_pairs(value).ok().map(|pairs| pairs.len());
    match name {
        auxiliary::USERS => exported.users = count(),
        auxiliary::SETTINGS => exported.settings = count(),
        auxiliary::INDEXES => {
            exported.definitions =
                Definitions::decode(value).context("the search indexes are malformed")?;
        }
        auxiliary::SHARD => {
            let position = String::from_utf8_lossy(value);
            let index = position
                .rsplit(' ')
                .next()
                .and_then(|index| index.parse::<u64>().ok());
            exported.indexes.extend(index);
        }
        _ => {}
    }
    Ok(())
}

/// Writes whatever is read through it.
struct Tee<'t> {
    input: &'t mut BufReader<Stream>,
    out: &'t mut dyn Write,
    /// The error of `out`, kept apart from those of the input.
    failure: Option<io::Error>,
}

impl Buffered for Tee<'_> {
    fn buffered(&self) -> &[u8] {
        self.input.buffer()
    }

    fn pass(&mut self, len: usize) {
        if let Err(error) = self.out.write_all(&self.input.buffer()[..len]) {
            self.failure = Some(error);
        }
        self.input.consume(len);
    }
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(error) = &self.failure {
            return Err(error.kind().into());
        }
        let read = self.input.read(buffer)?;
        match self.out.write_all(&buffer[..read]) {
            Ok(()) => Ok(read),
            Err(error) => Err(self.failure.insert(error).kind().into()),
        }
    }
}
