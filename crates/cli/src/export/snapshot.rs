//! Fetches the RDB file with SYNC, as `redis-cli --rdb` does, and verifies it while it is written.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rdb::{File, Part, auxiliary};
use resp::client::request;

use super::{BUFFER_BYTES, Exported};
use crate::control::{Target, refused};
use crate::link::{Patience, may_pass};
use crate::progress::Progress;
use crate::stream::Stream;

/// The node is silent while it counts the elements of a large collection.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
const LINE_BYTES_MAX: u64 = 64 << 10;

/// A connection on which the file is about to arrive.
pub(super) struct Download {
    input: BufReader<Stream>,
    marker: String,
}

impl Download {
    /// Waits until the snapshots are taken. The inner error is the reason why this cluster offers none: an old node,
    /// a full disk, or the user's permissions.
    ///
    /// # Errors
    /// The cluster cannot be reached, or stays unavailable.
    pub(super) fn start(target: &Target) -> Result<Result<Download, String>> {
        let stop = AtomicBool::new(false);
        let mut patience = Patience::new(&stop);
        loop {
            let stream = target.connect()?;
            stream.socket().set_read_timeout(Some(READ_TIMEOUT))?;
            let mut input = BufReader::with_capacity(BUFFER_BYTES, stream);
            let mut line = call(
                &mut input,
                &[b"REPLCONF", b"capa", b"eof", b"rdb-only", b"1"],
            )?;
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

    /// Copies the file to `out`.
    ///
    /// # Errors
    /// Those of `out`, or the file is incomplete or damaged.
    pub(super) fn copy(mut self, out: &mut dyn Write, progress: &mut Progress) -> Result<Exported> {
        let mut tee = Tee {
            input: &mut self.input,
            out,
            failure: None,
        };
        let read = verify(&mut tee, progress);
        if let Some(error) = tee.failure {
            return Err(error.into());
        }
        let whole = read.and_then(|exported| {
            let mut marker = vec![0; self.marker.len()];
            self.input.read_exact(&mut marker)?;
            ensure!(marker == self.marker.as_bytes(), "the end marker is wrong");
            Ok(exported)
        });
        whole.context("the transfer was interrupted (see the node's log); run the export again")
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

fn verify(input: impl Read, progress: &mut Progress) -> Result<Exported> {
    /// Counted with each value, as import does.
    const FOOTER_BYTES: usize = 10;
    let mut file = File::open(input)?;
    file.skip_values();
    let mut exported = Exported {
        is_snapshot: true,
        ..Exported::default()
    };
    while let Some(part) = file.next_part_with(|name, value| {
        let count = || {
            auxiliary::decode_pairs(&value)
                .ok()
                .map(|pairs| pairs.len())
        };
        match name {
            auxiliary::USERS => exported.users = count(),
            auxiliary::SETTINGS => exported.settings = count(),
            auxiliary::SHARD => {
                let position = String::from_utf8_lossy(&value);
                let index = position
                    .rsplit(' ')
                    .next()
                    .and_then(|index| index.parse::<u64>().ok());
                exported.indexes.extend(index);
            }
            _ => {}
        }
    })? {
        match part {
            Part::Entry(entry) => exported
                .tally
                .add_key(entry.value_bytes as usize + FOOTER_BYTES),
            Part::Functions(_) => exported.tally.libraries += 1,
            Part::Module(name) => return Err(anyhow!("unexpected data of module {name}")),
        }
        progress.read(exported.tally.keys);
        progress.show(&exported.tally);
    }
    Ok(exported)
}

/// Writes whatever is read through it.
struct Tee<'t, R> {
    input: R,
    out: &'t mut dyn Write,
    /// The error of `out`, kept apart from those of the input.
    failure: Option<io::Error>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        match self.out.write_all(&buffer[..read]) {
            Ok(()) => Ok(read),
            Err(error) => Err(self.failure.insert(error).kind().into()),
        }
    }
}
