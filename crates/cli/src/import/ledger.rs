//! The keys that a copy has left in the target, and the final check that they are still there.
//!
//! An `OK` to `RESTORE` does not prove that: the target may evict the key, or take it for expired. The check leaves out the keys to
//! which neither can have happened.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result, anyhow};
use base::varint;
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
/// One pipeline of the check takes whole blocks until they have this size.
const PAGE_BYTES: usize = 128 << 10;

const EVICTED: &str = "keys that the target evicted (see maxmemory), or that a client deleted";
const NO_FILE: &str = "cannot use a temporary file (see TMPDIR)";

/// Stored as varints of its database, of `ends_at` plus 1 (wrapping), of `bytes` and of the key's length, and then the key.
pub(super) struct Record<'k> {
    pub(super) db: u64,
    /// When the key disappears, by [`Clocks::now`].
    pub(super) ends_at: u64,
    /// The size of the restored payload; 0 if the target had the key already.
    pub(super) bytes: u64,
    pub(super) key: &'k [u8],
}

impl<'k> Record<'k> {
    fn take(input: &mut &'k [u8]) -> Option<Record<'k>> {
        let mut number = || varint::take(input).ok();
        Some(Record {
            db: number()?,
            ends_at: number()?.wrapping_sub(1),
            bytes: number()?,
            key: varint::take_bytes(input).ok()?,
        })
    }
}

/// A block of the ledger: the records of one piece of work. Stored as `first_end` and its length, in 8 bytes each, and then the records.
pub(super) struct Records {
    encoded: Vec<u8>,
    /// The earliest [`Record::ends_at`].
    first_end: u64,
}

impl Default for Records {
    fn default() -> Records {
        Records {
            encoded: Vec::new(),
            first_end: u64::MAX,
        }
    }
}

impl Records {
    pub(super) fn push(&mut self, record: &Record<'_>) {
        for number in [record.db, record.ends_at.wrapping_add(1), record.bytes] {
            varint::put(&mut self.encoded, number);
        }
        varint::put_bytes(&mut self.encoded, record.key);
        self.first_end = self.first_end.min(record.ends_at);
    }
}

/// One record for each key that is counted as stored, or as present and equal.
pub(super) struct Ledger(BufWriter<SpooledTempFile>);

impl Ledger {
    pub(super) fn new() -> Ledger {
        let limit = tempfile::tempfile().map_or(usize::MAX, |_| MEMORY_BYTES);
        Ledger(BufWriter::new(SpooledTempFile::new(limit)))
    }

    /// Leaves `records` empty.
    pub(super) fn append(&mut self, records: &mut Records) -> Result<()> {
        let head = [records.first_end, records.encoded.len() as u64].map(u64::to_le_bytes);
        self.0.write_all(head.as_flattened()).context(NO_FILE)?;
        self.0.write_all(&records.encoded).context(NO_FILE)?;
        records.encoded.clear();
        records.first_end = u64::MAX;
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
        let may_evict = !evictions.are_ruled_out()?;
        self.0.rewind().context(NO_FILE)?;
        let mut input = BufReader::new(self.0.get_mut());
        let (mut status, mut checked) = (Status::every(PLAIN_INTERVAL), 0);
        while !input.fill_buf().context(NO_FILE)?.is_empty() {
            let horizon = match may_evict {
                true => u64::MAX,
                false => clocks.later_now().saturating_add(TOLERANCE_MILLIS),
            };
            let page = read_page(&mut input, horizon).context(NO_FILE)?;
            for (db, records) in by_database(&page, horizon).context(NO_FILE)? {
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
                        || is_due(record.ends_at, clocks) && reply == Value::Integer(0)
                    {
                        recount(record, &reply, clocks, tally);
                    }
                }
                status.show(&format!("checking: {} keys", thousands(checked)));
            }
        }
        Ok(())
    }
}

/// The records of the next blocks that have a key which ends by `horizon`.
fn read_page(input: &mut BufReader<impl Read + Seek>, horizon: u64) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    while page.len() < PAGE_BYTES && !input.fill_buf()?.is_empty() {
        let mut head = [[0; 8]; 2];
        input.read_exact(head.as_flattened_mut())?;
        let [first_end, length] = head.map(u64::from_le_bytes);
        if first_end > horizon {
            input.seek_relative(length.cast_signed())?;
            continue;
        }
        let start = page.len();
        page.resize(start + length as usize, 0);
        input.read_exact(&mut page[start..])?;
    }
    Ok(page)
}

/// The records of a page that end by `horizon`; `None` if it is damaged.
fn by_database(mut page: &[u8], horizon: u64) -> Option<BTreeMap<u64, Vec<Record<'_>>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    while !page.is_empty() {
        let record = Record::take(&mut page)?;
        if record.ends_at <= horizon {
            all.entry(record.db).or_default().push(record);
        }
    }
    Some(all)
}

/// The replies to `EXISTS`, of which none is a retryable error.
fn exist(
    link: &mut Link<'_>,
    stop: &AtomicBool,
    db: u64,
    records: &[Record<'_>],
) -> Result<Vec<Value>> {
    let keys = Vec::from_iter(records.iter().map(|it| it.key));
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

fn is_due(ends_at: u64, clocks: Clocks) -> bool {
    ends_at <= clocks.now() + TOLERANCE_MILLIS
}

fn recount(record: &Record<'_>, reply: &Value, clocks: Clocks, tally: &mut Tally) {
    if let Value::Error(text) = reply {
        let reason = format!("possibly keys that cannot be checked ({text})");
        tally.refuse(&reason, record.key);
    } else if *reply == Value::Integer(0) {
        match record.bytes {
            0 => tally.present.remove(record.key),
            bytes => (tally.keys, tally.bytes) = (tally.keys - 1, tally.bytes - bytes),
        }
        if clocks.is_early(record.ends_at) {
            tally.refuse(EARLY_KEYS, record.key);
        } else if is_due(record.ends_at, clocks) {
            tally.expired += 1;
        } else {
            tally.refuse(EVICTED, record.key);
        }
    }
}
