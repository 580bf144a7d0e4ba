//! What a replica remembers of its log after compaction, so that another one can tell whether their logs have forked.

use base::layout;
use base::layout::{Pair, Record, Repeated};

const TERMS_MAX: usize = 32;

/// The first known committed entry of each of the last 32 terms that have one. Replicas need not know the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermStarts {
    /// Index and term, ascending.
    entries: Vec<(u64, u64)>,
}

layout!(TermStarts { entries: Record<Repeated<Pair>> });

impl TermStarts {
    /// This entry has been applied.
    #[inline]
    pub fn note(&mut self, index: u64, term: u64) {
        if self.entries.last().is_none_or(|last| last.1 < term) {
            self.entries.push((index, term));
            (self.entries).drain(..self.entries.len().saturating_sub(TERMS_MAX));
        }
    }

    /// The index and term of each.
    pub fn entries(&self) -> impl Iterator<Item = (u64, u64)> {
        self.entries.iter().copied()
    }
}
