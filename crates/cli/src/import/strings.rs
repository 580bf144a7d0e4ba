//! Sends the short strings of a piece that never expire in one `MSET` or `MSETNX`. Running a command costs the target about as much as
//! storing such a key.

use std::borrow::Cow;

use anyhow::Result;
use resp::client::request;
use resp::{Value, encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::control::fields;
use crate::link::Link;

/// The limit for a key and its value together.
const PAIR_BYTES_MAX: usize = 512;
/// A node takes the keys of a shorter `MSETNX` for a family, which a resize would keep on one shard (ADR 40).
const PAIRS_MIN: usize = 64;
const FILTER_BITS: usize = 1 << 16;

/// The command to use, if any. Across shards, `MSETNX` is slower than a `RESTORE` for each key.
pub(super) fn command(target: &mut Link<'_>, replaces: bool) -> Result<Option<&'static str>> {
    if replaces {
        return Ok(Some("MSET"));
    }
    let mut bytes = Vec::new();
    request(&mut bytes, &[b"INFO", b"piccolo"]);
    let [Value::Bulk(text)] = &target.ask(0, &bytes, 1)?.replies[..] else {
        return Ok(None);
    };
    let info = fields(&String::from_utf8_lossy(text));
    let has_one_shard = info.get("shards").is_some_and(|it| it == "1");
    Ok(has_one_shard.then_some("MSETNX"))
}

/// The arguments of one command.
pub(super) struct Strings<'s> {
    pairs: Vec<(&'s [u8], Cow<'s, [u8]>)>,
    /// Two bits for each hash of a key. The command would not report a key that the file has twice.
    filter: [u64; FILTER_BITS / 64],
}

impl<'s> Strings<'s> {
    pub(super) fn with_capacity(keys: usize) -> Strings<'s> {
        Strings {
            pairs: Vec::with_capacity(keys),
            filter: [0; _],
        }
    }

    /// Notes a key of the piece, whatever its value. Returns false if it may have been noted before.
    pub(super) fn note(&mut self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        let word = &mut self.filter[(hash >> 12) as usize % (FILTER_BITS / 64)];
        let mask = (1_u64 << (hash % 64)) | (1_u64 << ((hash >> 6) % 64));
        let is_new = *word & mask != mask;
        *word |= mask;
        is_new
    }

    /// Adds a new key with its RDB value. Returns false if that is no short string.
    pub(super) fn add(&mut self, key: &'s [u8], value: &'s [u8]) -> bool {
        let bytes_max = PAIR_BYTES_MAX.checked_sub(key.len());
        let Some(string) = bytes_max.and_then(|max| rdb::read_string(value, max)) else {
            return false;
        };
        self.pairs.push((key, string));
        true
    }

    /// Appends the request; false if there are too few keys for it.
    pub(super) fn request(&self, command: &str, out: &mut Vec<u8>) -> bool {
        if self.pairs.len() < PAIRS_MIN {
            return false;
        }
        encode::array_header(out, 1 + 2 * self.pairs.len());
        encode::bulk(out, command.as_bytes());
        for (key, string) in &self.pairs {
            encode::bulk(out, key);
            encode::bulk(out, string);
        }
        true
    }
}
