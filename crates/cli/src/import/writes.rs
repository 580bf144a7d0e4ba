//! Decodes the commands of an AOF or a replication stream.
//!
//! Both are RESP arrays, with `SELECT` to change the database and `MULTI` and `EXEC` around transactions. An AOF may also
//! have annotation lines that start with `#`.

use anyhow::{Result, anyhow, bail, ensure};
use resp::client::request;
use resp::{Limits, Parser};

const ANNOTATION_BYTES_MAX: usize = 64 << 10;
const UNIT_BYTES_MAX: u64 = 1 << 30;

/// A command and its database. It has at least one word.
pub(crate) type Write = (u64, Vec<Vec<u8>>);

/// See the module.
pub(crate) struct Decoder {
    buffer: Vec<u8>,
    /// How much of the buffer is decoded.
    at: usize,
    parser: Parser,
    /// The offset and database after the last complete unit.
    offset: u64,
    db: u64,
    transaction: Option<Transaction>,
}

struct Transaction {
    writes: Vec<Write>,
    bytes: u64,
    db: u64,
}

impl Decoder {
    pub(crate) fn new(offset: u64, db: u64) -> Decoder {
        Decoder {
            buffer: Vec::new(),
            at: 0,
            parser: Parser::new(),
            offset,
            db,
            transaction: None,
        }
    }

    /// The offset and the selected database after the last unit: where decoding could start again.
    pub(crate) fn position(&self) -> (u64, u64) {
        (self.offset, self.db)
    }

    /// Whether the input so far ends inside a command or a transaction.
    pub(crate) fn is_inside(&self) -> bool {
        self.at < self.buffer.len() || self.transaction.is_some()
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.at));
        self.buffer.extend_from_slice(bytes);
    }

    /// The next unit: a command, a whole transaction, or no writes for `SELECT` and annotations. `None` if more input is needed.
    ///
    /// # Errors
    /// The input is damaged; the message has the offset.
    pub(crate) fn next_unit(&mut self) -> Result<Option<Vec<Write>>> {
        self.decode().map_err(|error| {
            let open = self.transaction.as_ref().map_or(0, |open| open.bytes);
            anyhow!("at byte {}: {error}", self.offset.saturating_add(open))
        })
    }

    fn decode(&mut self) -> Result<Option<Vec<Write>>> {
        while let Some((words, length)) = self.command()? {
            let is = |name: &str| {
                let first = words.first();
                first.is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
            };
            let was_open = self.transaction.is_some();
            ensure!(!(is("multi") && was_open), "MULTI inside a transaction");
            ensure!(!is("exec") || was_open, "EXEC without MULTI");
            let stays_open = is("multi") || was_open && !is("exec");
            let mut unit = self.transaction.take().unwrap_or(Transaction {
                writes: Vec::new(),
                bytes: 0,
                db: self.db,
            });
            unit.bytes += length as u64;
            ensure!(unit.bytes <= UNIT_BYTES_MAX, "a transaction exceeds 1 GiB");
            if is("select") {
                let db = words
                    .get(1)
                    .and_then(|db| str::from_utf8(db).ok()?.parse().ok());
                unit.db = db.ok_or_else(|| anyhow!("SELECT without a database number"))?;
            } else if !words.is_empty() && !is("multi") && !is("exec") {
                unit.writes.push((unit.db, words));
            }
            self.at += length;
            if !stays_open {
                (self.offset, self.db) = (self.offset.saturating_add(unit.bytes), unit.db);
                return Ok(Some(unit.writes));
            }
            self.transaction = Some(unit);
        }
        Ok(None)
    }

    /// The words and length of the next command; no words for an annotation.
    fn command(&mut self) -> Result<Option<(Vec<Vec<u8>>, usize)>> {
        let rest = &self.buffer[self.at..];
        match rest.first() {
            None => return Ok(None),
            Some(b'*') => {}
            Some(b'#' | b'\n') => {
                let mut line = rest.iter().take(ANNOTATION_BYTES_MAX);
                let end = line.position(|&byte| byte == b'\n');
                ensure!(
                    end.is_some() || rest.len() < ANNOTATION_BYTES_MAX,
                    "an annotation exceeds 64 KiB"
                );
                return Ok(end.map(|end| (Vec::new(), end + 1)));
            }
            Some(byte) => bail!("expected a command, found the byte {byte:#04x}"),
        }
        let limits = Limits {
            args: i32::MAX as usize,
            ..Limits::default()
        };
        let mut words = Vec::new();
        let Some(length) = self.parser.parse(rest, &limits, &mut words)? else {
            return Ok(None);
        };
        // The parser, like a server, skips line ends without looking at them.
        let mut canonical = Vec::with_capacity(length);
        request(&mut canonical, &words);
        ensure!(
            !words.is_empty() && canonical == rest[..length],
            "malformed command"
        );
        Ok(Some((words.into_iter().map(Vec::from).collect(), length)))
    }
}
