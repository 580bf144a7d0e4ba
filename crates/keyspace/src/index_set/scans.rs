//! The scans of database 0 that build new indexes. Indexes that are created together, as after a restart, share one scan.

use std::collections::VecDeque;
use std::sync::Arc;

use super::registry::{Names, Registry};
use crate::keyspace::Keyspace;
use crate::schemas::prefixes::Prefixes;

/// This many scans run round-robin, so that a small index need not wait for a large one. Further indexes wait, and then share the next
/// scan.
const SCANS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Scan {
    /// The indexes that this scan builds.
    pub(super) names: Names,
    /// The key prefixes of those indexes, including indexes that were dropped since the scan began. Scanned keys are matched against
    /// only these, so unrelated indexes do not slow the scan down.
    pub(super) prefixes: Prefixes,
    /// `None` once the scan has visited all keys.
    pub(super) cursor: Option<u64>,
    /// The keys that were found but are not indexed yet.
    pub(super) keys: VecDeque<Arc<[u8]>>,
}

#[derive(Default)]
pub(super) struct Scans {
    /// The scan at the front runs next.
    pub(super) running: VecDeque<Scan>,
    pub(super) waiting: Names,
}

impl Scans {
    pub(super) fn remove(&mut self, name: &str) {
        self.waiting.remove(name);
        self.running
            .retain_mut(|it| !(it.names.remove(name) && it.names.is_empty()));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    /// Takes the next scan to run.
    pub(super) fn pop(&mut self, all: &Registry) -> Option<Scan> {
        if self.waiting.is_empty() || self.running.len() >= SCANS_MAX {
            return self.running.pop_front();
        }
        let mut prefixes = Prefixes::default();
        for name in &self.waiting {
            all.get(name)
                .inspect(|it| prefixes.insert(name, &it.schema));
        }
        Some(Scan {
            prefixes,
            names: std::mem::take(&mut self.waiting),
            cursor: Some(0),
            keys: VecDeque::new(),
        })
    }

    /// The progress of an index's scan in thousandths. Once the scan has found all keys, returns `Err` with the number of keys left to
    /// index.
    pub(super) fn progress(&self, name: &str) -> Result<u16, usize> {
        match self.running.iter().find(|it| it.names.contains(name)) {
            Some(scan) => {
                let slot = scan
                    .cursor
                    .and_then(Keyspace::slot_of_cursor)
                    .ok_or(scan.keys.len())?;
                Ok((slot.index() * 1000 / base::Slot::COUNT) as u16)
            }
            None if self.waiting.contains(name) => Ok(0),
            None => Err(0),
        }
    }
}
