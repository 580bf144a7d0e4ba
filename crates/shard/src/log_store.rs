//! Raft's view of the log: the newest entries in memory, and older ones on the disk.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

use base::ReplicaId;
use cluster_map::Membership;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::entry;
use crate::message::Offer;
use crate::outline::Outline;

/// The entries after a base index, the hard state and the membership.
///
/// Memory holds all unapplied entries, and some applied ones for followers that lag slightly. Older entries after the base are only on
/// the disk, and are read back for followers that lag more: see [`LogStore::lend`].
///
/// Invariant: entries are contiguous, the first one in memory has index `stored + 1`, and `stored` is not below the base.
#[derive(Debug)]
pub(crate) struct LogStore {
    /// The last index that is neither in memory nor on the disk.
    base_index: u64,
    base_term: u64,
    /// The last entry that is no longer in memory.
    stored: u64,
    /// The disk has all entries after this one.
    purged: u64,
    outline: Outline,
    entries: VecDeque<Entry>,
    /// Entries that were read back from the disk, while Raft sends them.
    lent: Vec<Entry>,
    /// Whether Raft has asked for entries that are only on the disk.
    missed: Cell<bool>,
    /// The approximate size of the entries in memory.
    bytes: usize,
    hard_state: HardState,
    membership: Membership,
    /// The newest complete snapshot on this node's disk.
    snapshot: Option<Offer>,
    /// Whether Raft has asked for a snapshot, and none was usable.
    snapshot_wanted: Cell<bool>,
}

/// The default precision of sizes in the [`Outline`], which summarizes the terms and sizes of the log's entries.
const SPAN_BYTES: u64 = 1 << 20;

/// The approximate memory overhead of an entry.
const ENTRY_BYTES: usize = 96;

/// The size that an entry adds to [`LogStore::bytes`].
pub(crate) fn size_of(entry: &Entry) -> usize {
    ENTRY_BYTES + entry::payload(entry).len()
}

impl LogStore {
    /// A log that begins after the entry of that index and term.
    pub(crate) fn new(base_index: u64, base_term: u64, membership: Membership) -> LogStore {
        let hard_state = HardState {
            term: base_term,
            commit: base_index,
            ..HardState::default()
        };
        LogStore {
            base_index,
            base_term,
            stored: base_index,
            purged: base_index,
            outline: Outline::new(SPAN_BYTES),
            entries: VecDeque::new(),
            lent: Vec::new(),
            missed: Cell::new(false),
            bytes: 0,
            hard_state,
            membership,
            snapshot: None,
            snapshot_wanted: Cell::new(false),
        }
    }

    /// Restarts the log after a snapshot from another replica.
    pub(crate) fn restore(&mut self, offer: Offer) {
        self.base_index = offer.index;
        self.base_term = offer.term;
        self.stored = offer.index;
        self.purged = offer.index;
        self.outline.clear();
        self.entries.clear();
        self.bytes = 0;
        self.membership = offer.membership.clone();
        self.snapshot = Some(offer);
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn set_membership(&mut self, membership: Membership) {
        self.membership = membership;
    }

    /// Notes that a snapshot is complete on this node's disk. It is ignored unless it is newer than the known one.
    pub(crate) fn set_snapshot(&mut self, offer: Offer) {
        if self
            .snapshot
            .as_ref()
            .is_none_or(|known| known.index < offer.index)
        {
            self.snapshot = Some(offer);
            self.snapshot_wanted.set(false);
        }
    }

    /// The newest complete snapshot on this node's disk.
    pub(crate) fn snapshot_offer(&self) -> Option<&Offer> {
        self.snapshot.as_ref()
    }

    /// Whether Raft has asked for a snapshot, and none was usable.
    pub(crate) fn is_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.get()
    }

    /// Forgets that Raft has asked for a snapshot.
    pub(crate) fn want_no_snapshot(&self) {
        self.snapshot_wanted.set(false);
    }

    /// The summary of all entries, in memory and on the disk.
    pub(crate) fn outline(&self) -> &Outline {
        &self.outline
    }

    /// Sets the precision of sizes in the outline.
    pub(crate) fn set_span_bytes(&mut self, bytes: u64) {
        self.outline.set_span_bytes(bytes);
    }

    /// The approximate size of the entries in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The term of the entry at [`LogStore::base`].
    pub(crate) fn base_term(&self) -> u64 {
        self.base_term
    }

    /// The last index that is neither in memory nor on the disk.
    pub(crate) fn base(&self) -> u64 {
        self.base_index
    }

    /// The last index that is no longer in memory.
    pub(crate) fn stored(&self) -> u64 {
        self.stored
    }

    /// The disk has all entries after this one.
    pub(crate) fn purged(&self) -> u64 {
        self.purged
    }

    /// Appends entries, and replaces any existing entries from their first index on.
    ///
    /// # Panics
    /// If they leave a gap, or would replace an entry that is no longer in memory.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.stored,
            "an entry that is applied came again"
        );
        let kept = (first.index - self.stored - 1) as usize;
        assert!(
            kept <= self.entries.len(),
            "a gap in the log before entry {}",
            first.index
        );
        self.keep_first(kept);
        for entry in entries {
            let size = size_of(entry);
            self.bytes += size;
            self.outline.push(entry.index, entry.term, size);
        }
        self.entries.extend(entries.iter().cloned());
    }

    fn keep_first(&mut self, kept: usize) {
        if kept < self.entries.len() {
            let bytes = self.entries.range(kept..).map(size_of).sum::<usize>();
            self.bytes -= bytes;
            self.outline.truncate(self.stored + 1 + kept as u64, bytes);
            self.entries.truncate(kept);
        }
    }

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.keep_first(index.saturating_sub(self.stored + 1) as usize);
    }

    /// Drops the entries up to `index` from memory. The log must reach that index.
    pub(crate) fn compact(&mut self, index: u64) {
        while self.stored < index {
            let entry = self
                .entries
                .pop_front()
                .expect("only entries that are there are compacted");
            self.bytes -= size_of(&entry);
            self.stored = entry.index;
        }
        self.rebase();
    }

    /// Notes that the disk no longer has the entries up to `index`, or cannot read them.
    pub(crate) fn purge(&mut self, index: u64) {
        self.purged = self.purged.max(index);
        self.rebase();
    }

    fn rebase(&mut self) {
        let base = self.purged.min(self.stored);
        if base > self.base_index {
            let term = self.outline.term(base);
            self.base_term = term.expect("the outline goes back to the base");
            self.base_index = base;
            self.outline.forget(base);
        }
    }

    /// Notes that a follower may need entries that are only on the disk.
    pub(crate) fn note_missed(&self) {
        self.missed.set(true);
    }

    /// Whether Raft has asked for entries that are only on the disk since the last call.
    pub(crate) fn take_missed(&self) -> bool {
        self.missed.take()
    }

    /// Makes these consecutive entries, which were read back from the disk, available to Raft until the next call.
    pub(crate) fn lend(&mut self, entries: Vec<Entry>) {
        self.lent = entries;
    }

    /// The indexes of the entries from [`LogStore::lend`].
    pub(crate) fn lent(&self) -> Range<u64> {
        let first = self.lent.first().map_or(0, |first| first.index);
        first..first + self.lent.len() as u64
    }

    /// The entry of that index, if it is in memory.
    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.stored + 1)?;
        self.entries.get(offset as usize)
    }

    pub(crate) fn last(&self) -> u64 {
        self.stored + self.entries.len() as u64
    }

    pub(crate) fn last_term(&self) -> u64 {
        let last = self.outline.term(self.last());
        last.unwrap_or(self.base_term)
    }

    /// The entries, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            conf_state(&self.membership),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        assert!(
            high <= self.last() + 1,
            "entries up to {high} asked for, {} there",
            self.last()
        );
        if low <= self.base_index {
            return Err(StorageError::Compacted.into());
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        if low > self.stored {
            let (low, high) = (low - self.stored - 1, high - self.stored - 1);
            let entries = self.entries.range(low as usize..high as usize);
            return Ok(first_of(entries, limit));
        }
        let lent = self.lent();
        if lent.contains(&low) {
            let (low, high) = (low - lent.start, high.min(lent.end) - lent.start);
            let entries = self.lent[low as usize..high as usize].iter();
            return Ok(first_of(entries, limit));
        }
        assert!(
            context.can_async(),
            "entry {low} is applied, and was asked for as if it were not"
        );
        self.note_missed();
        Err(StorageError::LogTemporarilyUnavailable.into())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        if index < self.base_index {
            return Err(StorageError::Compacted.into());
        }
        let term = match index <= self.last() {
            true => self.outline.term(index),
            false => None,
        };
        term.ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base_index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the newest snapshot, but only if the log still has the entries that follow it.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A replica rejects a snapshot from before it became a member.
        let fits = |offer: &&Offer| {
            offer.index >= self.base_index.max(request_index)
                && offer.membership.get(ReplicaId(to)).is_some()
        };
        match self.snapshot.as_ref().filter(fits) {
            Some(offer) => Ok(to_raft(offer)),
            None => {
                self.snapshot_wanted.set(true);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}

/// The leading entries that fit into `limit` bytes, but at least one.
fn first_of<'e>(entries: impl Iterator<Item = &'e Entry>, limit: u64) -> Vec<Entry> {
    let mut size = 0;
    let within = entries.enumerate().take_while(|(position, entry)| {
        size += size_of(entry) as u64;
        *position == 0 || size <= limit
    });
    within.map(|(_, entry)| entry.clone()).collect()
}

/// The membership as a raft-rs configuration.
pub(crate) fn conf_state(membership: &Membership) -> ConfState {
    ConfState {
        voters: membership.voters().map(|member| member.replica.0).collect(),
        learners: membership
            .learners()
            .map(|member| member.replica.0)
            .collect(),
        ..ConfState::default()
    }
}

/// The description of a snapshot (its offer) as a raft-rs snapshot without data. The driver transfers the data separately.
pub(crate) fn to_raft(offer: &Offer) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = offer.index;
    metadata.term = offer.term;
    metadata.set_conf_state(conf_state(&offer.membership));
    snapshot
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            ..Entry::default()
        }
    }

    fn indexes(log: &LogStore, low: u64, high: u64) -> Vec<u64> {
        let entries = log
            .entries(low, high, None, GetEntriesContext::empty(false))
            .unwrap();
        entries.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn later_entries_replace_those_they_contradict() {
        let mut log = LogStore::new(1, 1, Membership::default());
        log.append(&[entry(2, 1), entry(3, 1), entry(4, 1)]);
        log.append(&[entry(3, 2)]);
        assert_eq!(log.last(), 3);
        assert_eq!(log.term(3), Ok(2));
        log.truncate(3);
        assert_eq!(log.last(), 2);
    }

    #[test]
    fn the_term_of_the_base_outlives_compaction() {
        let mut log = LogStore::new(1, 1, Membership::default());
        log.append(&[entry(2, 3), entry(3, 3)]);
        log.compact(2);
        log.purge(5);
        assert_eq!(log.first_index(), Ok(3));
        assert_eq!(log.term(2), Ok(3));
        assert_eq!(log.term(1), Err(StorageError::Compacted.into()));
        assert_eq!(log.term(4), Err(StorageError::Unavailable.into()));
        assert_eq!(indexes(&log, 3, 4), [3]);
    }

    #[test]
    fn what_is_on_the_disk_has_terms_and_is_there_once_it_is_lent() {
        let mut log = LogStore::new(1, 1, Membership::default());
        log.append(&[entry(2, 3), entry(3, 3), entry(4, 5), entry(5, 5)]);
        log.compact(4);
        assert_eq!(log.first_index(), Ok(2));
        let terms = [1, 2, 3, 4, 5].map(|index| log.term(index).unwrap());
        assert_eq!(terms, [1, 3, 3, 5, 5]);
        assert_eq!(log.outline().terms(3..6), [(3, 3), (4, 5)]);
        let asked = |log: &LogStore| log.entries(2, 6, None, GetEntriesContext::empty(true));
        let unavailable = Err(StorageError::LogTemporarilyUnavailable.into());
        assert_eq!(asked(&log), unavailable);
        assert!(log.take_missed() && !log.take_missed());
        log.lend(vec![entry(2, 3), entry(3, 3)]);
        assert_eq!(indexes(&log, 2, 6), [2, 3]);
        log.lend(Vec::new());
        assert_eq!(asked(&log), unavailable);
        log.purge(3);
        assert_eq!(log.first_index(), Ok(4));
        assert_eq!(asked(&log), Err(StorageError::Compacted.into()));
    }

    #[test]
    fn a_size_limit_still_gives_one_entry() {
        let mut log = LogStore::new(0, 0, Membership::default());
        let fat = |index| Entry {
            data: vec![0; 100].into(),
            ..entry(index, 1)
        };
        log.append(&[fat(1), fat(2), fat(3)]);
        let some = |limit| {
            log.entries(1, 4, limit, GetEntriesContext::empty(false))
                .unwrap()
                .len()
        };
        assert_eq!([some(1), some(400), some(1000)], [1, 2, 3]);
    }

    #[test]
    #[should_panic(expected = "a gap in the log")]
    fn a_gap_is_refused() {
        LogStore::new(1, 1, Membership::default()).append(&[entry(3, 1)]);
    }
}
