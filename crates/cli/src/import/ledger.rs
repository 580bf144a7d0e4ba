//! The keys that a copy has left in the target, and the final check that they are still there.
//!
//! An `OK` to `RESTORE` does not prove that: the target may evict the key, or take it for expired.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result, anyhow};
use resp::Value;
use tempfile::SpooledTempFile;

use super::clocks::{Clocks, EARLY_KEYS};
use super::memory::{Evictions, UNSETTLED};
use super::presence;
use super::verify::TOLERANCE_MILLIS;
use crate::bench::thousands;
use crate::control::Target;
use crate::link::{Link, Patience, may_pass};
use crate::progress::{PLAIN_INTERVAL, Status};
use crate::tally::Tally;

/// A larger ledger goes to a temporary file, if one can be created.
const MEMORY_BYTES: usize = 256 << 10;
/// The limits of one pipeline of the check.
const PAGE_KEYS: usize = 10_000;
const PAGE_BYTES: usize = 1 << 20;

const EVICTED: &str = "keys that the target evicted (see maxmemory), or that a client deleted";
const NO_FILE: &str = "cannot use a temporary file (see TMPDIR)";

/// Stored as its numbers and the key's length, in 8 bytes each, and then the key.
pub(super) struct Record {
    pub(super) db: u64,
    /// When the key disappears, by [`Clocks::now`].
    pub(super) ends_at: u64,
    /// The size of the restored payload; 0 if the target had the key already.
    pub(super) bytes: u64,
    pub(super) key: Vec<u8>,
}

impl Record {
    fn read(input: &mut impl Read) -> io::Result<Record> {
        let mut head = [[0; 8]; 4];
        input.read_exact(head.as_flattened_mut())?;
        let [db, ends_at, bytes, length] = head.map(u64::from_le_bytes);
        let mut key = vec![0; length as usize];
        input.read_exact(&mut key)?;
        Ok(Record {
            db,
            ends_at,
            bytes,
            key,
        })
    }
}

/// One record for each key that is counted as stored, or as present and equal.
pub(super) struct Ledger(BufWriter<SpooledTempFile>);

impl Ledger {
    pub(super) fn new() -> Ledger {
        let limit = tempfile::tempfile().map_or(usize::MAX, |_| MEMORY_BYTES);
        Ledger(BufWriter::new(SpooledTempFile::new(limit)))
    }

    pub(super) fn extend(&mut self, records: impl Iterator<Item = Record>) -> Result<()> {
        for it in records {
            let head = [it.db, it.ends_at, it.bytes, it.key.len() as u64].map(u64::to_le_bytes);
            self.0.write_all(head.as_flattened()).context(NO_FILE)?;
            self.0.write_all(&it.key).context(NO_FILE)?;
        }
        Ok(())
    }

    /// Counts each key that the target no longer has as expired or as lost instead.
    pub(super) fn check(
        &mut self,
        target: &Target,
        evictions: &mut Evictions<'_>,
        tally: &mut Tally,
    ) -> Result<()> {
        if !evictions.wait(|| Ok(()))? {
            tally.refuse(UNSETTLED, target.to_string().as_bytes());
        }
        let stop = AtomicBool::new(false);
        let mut link = Link::new(target, &stop)?;
        let clocks = Clocks::compare(&mut link)?;
        self.0.rewind().context(NO_FILE)?;
        let mut input = BufReader::new(self.0.get_mut());
        let (mut status, mut checked) = (Status::every(PLAIN_INTERVAL), 0);
        loop {
            let page = read_page(&mut input).context(NO_FILE)?;
            if page.is_empty() {
                return Ok(());
            }
            for (db, records) in page {
                let replies = exist(&mut link, &stop, db, &records)?;
                checked += records.len() as u64;
                if replies.iter().all(|it| *it == Value::Integer(1)) {
                    continue;
                }
                let evicted = evictions.so_far()?;
                for (record, reply) in records.iter().zip(replies) {
                    // Otherwise only a client can have removed it.
                    if evicted.has_new_keys
                        || record.bytes == 0 && evicted.count != Some(0)
                        || clocks.is_early(record.ends_at)
                        || is_due(record, clocks) && reply == Value::Integer(0)
                    {
                        recount(record, &reply, clocks, tally);
                    }
                }
            }
            status.show(&format!("checking: {} keys", thousands(checked)));
        }
    }
}

/// The next records, by database.
fn read_page(input: &mut impl BufRead) -> io::Result<BTreeMap<u64, Vec<Record>>> {
    let (mut page, mut keys, mut bytes) = (BTreeMap::<u64, Vec<Record>>::new(), 0, 0);
    while keys < PAGE_KEYS && bytes < PAGE_BYTES && !input.fill_buf()?.is_empty() {
        let record = Record::read(input)?;
        (keys, bytes) = (keys + 1, bytes + record.key.len());
        page.entry(record.db).or_default().push(record);
    }
    Ok(page)
}

/// The replies to `EXISTS`, of which none is a retryable error.
fn exist(
    link: &mut Link<'_>,
    stop: &AtomicBool,
    db: u64,
    records: &[Record],
) -> Result<Vec<Value>> {
    let keys = Vec::from_iter(records.iter().map(|it| &it.key[..]));
    let mut patience = Patience::new(stop);
    loop {
        let replies = presence::exist(link, db, &keys)?;
        let retryable = replies.iter().find_map(|reply| match reply {
            Value::Error(text) if may_pass(text) || text.starts_with("UNCERTAIN") => Some(text),
            _ => None,
        });
        match retryable {
            Some(text) => patience.wait(anyhow!("cannot check the imported keys: {text}"))?,
            None => return Ok(replies),
        }
    }
}

fn is_due(record: &Record, clocks: Clocks) -> bool {
    record.ends_at <= clocks.now() + TOLERANCE_MILLIS
}

fn recount(record: &Record, reply: &Value, clocks: Clocks, tally: &mut Tally) {
    if let Value::Error(text) = reply {
        let reason = format!("possibly keys that cannot be checked ({text})");
        tally.refuse(&reason, &record.key);
    } else if *reply == Value::Integer(0) {
        match record.bytes {
            0 => tally.present.remove(&record.key),
            bytes => (tally.keys, tally.bytes) = (tally.keys - 1, tally.bytes - bytes),
        }
        if clocks.is_early(record.ends_at) {
            tally.refuse(EARLY_KEYS, &record.key);
        } else if is_due(record, clocks) {
            tally.expired += 1;
        } else {
            tally.refuse(EVICTED, &record.key);
        }
    }
}
