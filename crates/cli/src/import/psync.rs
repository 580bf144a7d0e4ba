//! What a source sends between `PSYNC` and its write stream.
//!
//! | reply | then |
//! | --- | --- |
//! | `+CONTINUE [id]` | the stream |
//! | `+FULLRESYNC id offset` | `$length` and a snapshot, or `$EOF:mark`, a snapshot and the 40-byte mark again; then the stream |
//!
//! While it prepares the snapshot, the source sends empty lines to keep the connection alive.

use std::io::{self, BufRead, Read, Write};

use anyhow::{Context, Result, bail, ensure};

const LINE_BYTES_MAX: u64 = 4096;
const MARK_BYTES: usize = 40;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The stream continues, from now on with this replication id if one is given.
    Continue(Option<String>),
    /// A snapshot at this replication id and offset follows.
    Full(String, u64),
    Refused(String),
}

fn line(input: &mut impl BufRead) -> Result<String> {
    loop {
        let mut line = Vec::new();
        input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        ensure!(
            line.len() < LINE_BYTES_MAX as usize,
            "the reply to PSYNC is too long"
        );
        ensure!(
            line.ends_with(b"\n"),
            "the connection closed before the snapshot"
        );
        if !line.trim_ascii().is_empty() {
            return Ok(String::from_utf8_lossy(line.trim_ascii()).into_owned());
        }
    }
}

/// Reads the reply to `PSYNC`.
pub(crate) fn reply(input: &mut impl BufRead) -> Result<Reply> {
    let line = line(input)?;
    let is_id = |id: &str| id.len() == MARK_BYTES && id.bytes().all(|byte| byte.is_ascii_graphic());
    Ok(match line.split(' ').collect::<Vec<_>>()[..] {
        _ if line.starts_with('-') => Reply::Refused(line[1..].to_owned()),
        ["+CONTINUE"] => Reply::Continue(None),
        ["+CONTINUE", id] if is_id(id) => Reply::Continue(Some(id.to_owned())),
        ["+FULLRESYNC", id, offset, ..] if is_id(id) => {
            let offset = offset.parse::<i64>().ok().and_then(|n| n.try_into().ok());
            Reply::Full(
                id.to_owned(),
                offset.context("invalid offset in FULLRESYNC")?,
            )
        }
        _ => bail!("unexpected reply to PSYNC: {}", line.escape_debug()),
    })
}

struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.write_all(&buffer[..length]).map_err(|error| {
            io::Error::other(format!(
                "cannot write a temporary file (see TMPDIR): {error}"
            ))
        })?;
        Ok(length)
    }
}

/// Copies the snapshot to `out`, validating it. Returns the database that the stream starts in.
pub(crate) fn snapshot(input: &mut impl BufRead, out: impl Write) -> Result<u64> {
    let line = line(input)?;
    let mark = line
        .strip_prefix("$EOF:")
        .filter(|mark| mark.len() == MARK_BYTES);
    let length = line
        .strip_prefix('$')
        .and_then(|length| length.parse().ok());
    if mark.is_none() && length.is_none() {
        bail!("expected a snapshot, received {}", line.escape_debug());
    }
    let mut file = rdb::File::open(Tee(input.take(length.unwrap_or(u64::MAX)), out))?;
    file.skip_values();
    let mut db = 0;
    let mut note = |name: &[u8], value: Vec<u8>| {
        if name == b"repl-stream-db" {
            db = String::from_utf8_lossy(&value).parse().unwrap_or(0);
        }
    };
    while file.next_part_with(&mut note)?.is_some() {}
    let is_whole = match mark {
        None => Some(file.offset()) == length,
        Some(mark) => {
            let mut end = [0; MARK_BYTES];
            input
                .read_exact(&mut end)
                .context("the snapshot's end mark is missing")?;
            end == mark.as_bytes()
        }
    };
    ensure!(
        is_whole,
        "the snapshot does not end where the source announced"
    );
    Ok(db)
}
