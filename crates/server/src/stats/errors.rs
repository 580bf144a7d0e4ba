//! Counts of error replies by their code, which is their first word.
//!
//! Scripts can make up codes, so their number and length are limited. The server's own codes are always counted, so that no
//! script can hide them from monitoring.

use std::collections::BTreeMap;

/// The limit of codes that are not in [`OWN`].
const CUSTOM_MAX: usize = 128;
/// A longer first word counts as `ERR`, as in Redis.
const CODE_BYTES_MAX: usize = 30;
/// The code under which errors beyond that limit are counted. The name is Valkey's.
const OVERFLOW: &str = "ERRORSTATS_OVERFLOW";

#[rustfmt::skip]
const OWN: &[&str] = &[
    "BUSY", "BUSYGROUP", "BUSYKEY", "CLUSTERDOWN", "CROSSSLOT", "DENIED", "ERR", OVERFLOW, "EXECABORT", "INVALIDOBJ", "LOADING",
    "MISCONF", "MOVED", "NOAUTH", "NOGROUP", "NOPERM", "NOPROTO", "NOSCRIPT", "NOTBUSY", "NOTREADY", "OOM", "TRYAGAIN",
    "UNBLOCKED", "UNCERTAIN", "UNKILLABLE", "WRONGPASS", "WRONGTYPE",
];

/// The number of error replies for each code.
#[derive(Debug, Default)]
pub(crate) struct ErrorCounts {
    by_code: BTreeMap<String, u64>,
    custom: usize,
}

impl ErrorCounts {
    /// Counts errors with that code.
    pub(crate) fn add(&mut self, code: &str, count: u64) {
        if let Some(total) = self.by_code.get_mut(code) {
            *total += count;
        } else if code.len() > CODE_BYTES_MAX {
            self.add("ERR", count);
        } else if OWN.contains(&code) {
            self.by_code.insert(code.to_owned(), count);
        } else if self.custom < CUSTOM_MAX {
            self.custom += 1;
            self.by_code.insert(code.to_owned(), count);
        } else {
            self.add(OVERFLOW, count);
        }
    }

    pub(crate) fn by_code(&self) -> &BTreeMap<String, u64> {
        &self.by_code
    }
}
