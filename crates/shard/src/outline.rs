//! A compact summary of the terms and sizes of log entries, including those that are no longer in memory.

use std::collections::VecDeque;
use std::ops::Range;

/// Gives the term of each entry, and the approximate size of the log after it. One span covers up to thousands of entries.
#[derive(Debug)]
pub(crate) struct Outline {
    /// Runs of consecutive entries with the same term. The last span extends to the end of the log.
    spans: VecDeque<Span>,
    /// The total size of all entries that were appended and not truncated.
    bytes: u64,
    /// A new span begins once the last one has this size.
    span_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    first: u64,
    term: u64,
    /// The total size of all entries before this span.
    before: u64,
}

impl Outline {
    /// Creates the outline of an empty log.
    pub(crate) fn new(span_bytes: u64) -> Outline {
        Outline {
            spans: VecDeque::new(),
            bytes: 0,
            span_bytes,
        }
    }

    /// Sets the size of new spans, which is the precision of [`Outline::bytes_after`].
    pub(crate) fn set_span_bytes(&mut self, bytes: u64) {
        self.span_bytes = bytes;
    }

    /// Adds the next entry.
    pub(crate) fn push(&mut self, index: u64, term: u64, bytes: usize) {
        let extends_last = self
            .spans
            .back()
            .is_some_and(|last| last.term == term && self.bytes - last.before < self.span_bytes);
        if !extends_last {
            let before = self.bytes;
            self.spans.push_back(Span {
                first: index,
                term,
                before,
            });
        }
        self.bytes += bytes as u64;
    }

    /// Removes the entries from `index` on, whose total size is `bytes`.
    pub(crate) fn truncate(&mut self, index: u64, bytes: usize) {
        while self.spans.pop_back_if(|last| last.first >= index).is_some() {}
        self.bytes -= bytes as u64;
    }

    /// Drops the spans that have only entries up to `index`.
    pub(crate) fn forget(&mut self, index: u64) {
        while self
            .spans
            .get(1)
            .is_some_and(|next| next.first <= index + 1)
        {
            self.spans.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.spans.clear();
    }

    /// The term of an entry, which must be in the log and not forgotten.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        Some(self.span(index)?.term)
    }

    /// The size of the entries after `index`, overestimated by at most one span.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let before = self.span(index + 1).map(|span| span.before);
        self.bytes
            - before.unwrap_or_else(|| self.spans.front().map_or(self.bytes, |first| first.before))
    }

    /// The first index and the term of each run of entries with the same term, within `indexes`.
    pub(crate) fn terms(&self, indexes: Range<u64>) -> Vec<(u64, u64)> {
        let mut terms: Vec<(u64, u64)> = Vec::new();
        let after = self
            .spans
            .partition_point(|span| span.first <= indexes.start);
        for span in self.spans.range(after.saturating_sub(1)..) {
            if span.first >= indexes.end {
                break;
            }
            if terms.last().is_none_or(|(_, term)| *term != span.term) {
                terms.push((span.first.max(indexes.start), span.term));
            }
        }
        terms
    }

    fn span(&self, index: u64) -> Option<Span> {
        let after = self.spans.partition_point(|span| span.first <= index);
        self.spans.get(after.checked_sub(1)?).copied()
    }
}
