//! Removes documents from the postings in bulk.
//!
//! To take one document out of each of its lists costs several cache misses per term. So a document that is no longer live stays in them as
//! a *stale* entry, and queries intersect the lists with the live documents. Once the stale entries are a fixed share of all, a *sweep*
//! filters each list in turn. It is spread over the next removals, which so pay a constant amount per entry.
//!
//! Invariant: the number of a document is not reused while a list may have it.

use std::mem;

use roaring::RoaringBitmap;

use super::DocumentId;
use super::lexicon::{RECORD_BYTES, TermId};
use super::store::Store;

/// A sweep is due once the garbage is one part in so many of the live entries and documents.
const PARTS: u64 = 8;
/// A removal begins no sweep for less garbage, since a small index would be swept all the time.
const GARBAGE_MIN: u64 = 128 << 10;
/// Garbage is measured in entries of a list. The number of a document counts as so many.
const DOCUMENT_ENTRIES: u64 = 32;
/// Work is measured in entries too. To reach a term or to free a number takes as long as filtering so many.
const VISIT_ENTRIES: u64 = 24;
/// The entries that are filtered in one step.
const STEP_ENTRIES: u64 = 4;
/// The most work of [`Store::sweep_idle`].
const IDLE_ENTRIES: u64 = 200_000 * STEP_ENTRIES;

/// The documents that lists may have, although they are not live.
#[derive(Default)]
pub(super) struct Garbage {
    /// Those that wait for the next sweep.
    waiting: Vec<DocumentId>,
    /// All of them.
    stale: RoaringBitmap,
    /// Those that were purged, so that only their numbers are left.
    purged: RoaringBitmap,
    sweep: Option<Box<Sweep>>,
}

struct Sweep {
    /// The documents that it removes.
    ids: Vec<DocumentId>,
    /// A bit for each number, which is set for those.
    bits: Vec<u64>,
    next_term: TermId,
    /// The work for each entry of new garbage. So it ends before that is half of the garbage that it removes, or of [`GARBAGE_MIN`].
    pace: u64,
}

impl Store {
    fn garbage_entries(&self) -> u64 {
        self.lexicon.stale_records + DOCUMENT_ENTRIES * self.garbage.waiting.len() as u64
    }

    /// Whether a sweep is running or due.
    pub(super) fn needs_sweep(&self) -> bool {
        let live = self.lexicon.records + DOCUMENT_ENTRIES * self.keys.len() as u64;
        self.garbage.sweep.is_some()
            || !self.garbage.waiting.is_empty() && self.garbage_entries() >= live / PARTS
    }

    /// The memory of the stale entries.
    pub(super) fn stale_bytes(&self) -> usize {
        self.lexicon.stale_records as usize * RECORD_BYTES
    }

    /// Notes that a retired document has left so many stale entries, and does its part of a sweep. Returns the steps taken.
    pub(super) fn leave_stale(&mut self, id: DocumentId, entries: u64) -> u64 {
        if entries > 0 {
            self.garbage.stale.insert(id);
            self.garbage.waiting.push(id);
        }
        if self.garbage.sweep.is_none() && self.garbage_entries() < GARBAGE_MIN {
            return 0;
        }
        self.sweep(|pace| pace.saturating_mul(entries + DOCUMENT_ENTRIES))
    }

    /// Continues a sweep without a removal. Returns the steps taken.
    pub(super) fn sweep_idle(&mut self) -> u64 {
        self.sweep(|_| IDLE_ENTRIES)
    }

    /// Frees a retired document, and its number unless lists may have that.
    pub(super) fn free(&mut self, id: DocumentId) {
        let document = match self.garbage.stale.contains(id) {
            true => {
                self.garbage.purged.insert(id);
                mem::take(&mut self.documents[id])
            }
            false => self.documents.remove(id),
        };
        self.document_bytes -= document.memory_bytes();
    }

    fn begin_sweep(&mut self) -> Box<Sweep> {
        let visits = u64::from(self.lexicon.end()) + self.garbage.waiting.len() as u64;
        let work = self.lexicon.records + self.lexicon.stale_records + VISIT_ENTRIES * visits;
        // An idle index begins with little garbage, and the next removal must not get all the work.
        let pace = 2 * work.div_ceil(self.garbage_entries().max(GARBAGE_MIN));
        let ids = mem::take(&mut self.garbage.waiting);
        let mut bits = vec![0; self.documents.end().div_ceil(u64::BITS) as usize];
        (ids.iter()).for_each(|id| bits[(id / u64::BITS) as usize] |= 1 << (id % u64::BITS));
        Box::new(Sweep {
            ids,
            bits,
            next_term: 0,
            pace,
        })
    }

    /// Sweeps if that is needed, for about the work that `limit` returns for the pace. Returns the steps taken.
    fn sweep(&mut self, limit: impl FnOnce(u64) -> u64) -> u64 {
        if !self.needs_sweep() {
            return 0;
        }
        let running = self.garbage.sweep.take();
        let mut sweep = running.unwrap_or_else(|| self.begin_sweep());
        let (limit, mut work) = (limit(sweep.pace), 0);
        while work < limit {
            work += VISIT_ENTRIES;
            if sweep.next_term < self.lexicon.end() {
                let is_swept = |id: DocumentId| {
                    let bits = sweep.bits.get((id / u64::BITS) as usize);
                    bits.is_some_and(|it| it >> (id % u64::BITS) & 1 == 1)
                };
                work += self.lexicon.sweep(sweep.next_term, is_swept, &self.live);
                sweep.next_term += 1;
            } else if let Some(id) = sweep.ids.pop() {
                // Terms that are created from now on have none of them.
                sweep.next_term = TermId::MAX;
                self.garbage.stale.remove(id);
                if self.garbage.purged.remove(id) {
                    self.documents.remove(id);
                }
            } else {
                return work / STEP_ENTRIES;
            }
        }
        self.garbage.sweep = Some(sweep);
        work / STEP_ENTRIES
    }
}
