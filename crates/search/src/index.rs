//! The documents of one shard that a schema covers.
//!
//! A search over several shards takes no locks:
//!
//! 1. If it [needs statistics](Selection::needs_statistics), those of all shards are added.
//! 2. Each shard [searches](Index::search) and returns its [sequence](Index::sequence). The parts are [merged](Selection::merge).
//! 3. If no shard's part [may differ](Index::may_differ) since then, the result was true at one moment.
//!
//! For the last step, documents are immutable, and the latest changes are remembered with the documents that they replaced.
//! A query is checked against both documents of each change. Postings and statistics have only the live documents, which may have expired.

mod document;
mod geo;
mod layouts;
mod lexicon;
mod lifetimes;
mod nearest;
mod plan;
mod proximity;
mod rank;
mod run;
mod scoring;
mod selecting;
mod slab;
mod store;
mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base::Timestamp;
pub use vectors::SavedGraph;
use vectors::Vectors;

use self::lexicon::Dictionary;
use self::lifetimes::Lifetimes;
use self::plan::Plan;
use self::rank::Rank;
use self::run::Run;
use self::scoring::Basis;
use self::store::{Change, SEEK_STEPS, Store};
use crate::content::{Fields, Projection};
use crate::query::{Query, Scorer};
use crate::schema::{FieldId, FieldKind, Schema};
use crate::source::Extracted;
use crate::{Error, Value, Work};

/// The most changes that an index remembers for [`Index::may_differ`].
pub const CHANGES_MAX: usize = 4096;
/// About the most memory of the documents that those changes have replaced.
pub const RETIRED_BYTES_MAX: usize = 8 << 20;

/// The number of a document in one index. It is reused after the document is purged.
type DocumentId = u32;

/// The order of results. Keys break ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By descending score; for KNN by ascending distance.
    Relevance,
    /// By key; for KNN by ascending distance.
    Any,
    /// By an attribute, and whether descending. Documents without it come last.
    Field(FieldId, bool),
    /// By a position in [`Query::distance_names`], and whether descending.
    Distance(usize, bool),
}

/// A query, and which of its matches are wanted.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'q> {
    /// Which documents match.
    pub query: &'q Query,
    /// Their order.
    pub order: Order,
    /// So many of the first are wanted.
    pub count: usize,
    /// Whether their scores are, also if the order needs none.
    pub with_scores: bool,
    /// Documents that have expired by then do not match.
    pub time: Timestamp,
}

impl Selection<'_> {
    /// Whether its results depend on the [`Statistics`].
    pub fn needs_statistics(&self) -> bool {
        self.needs_scores()
            && self.count > 0
            && self.query.scorer != Scorer::DisMax
            && Basis::of(self.query) == Basis::Terms
    }

    /// The result over all shards, and what [`Index::may_differ`] needs of it.
    pub fn merge(&self, parts: Vec<Found>) -> (Found, Cutoff) {
        let mut total = parts
            .iter()
            .map(|part| part.total)
            .fold(0, u64::saturating_add);
        let mut hits: Vec<Hit> = parts.into_iter().flat_map(|part| part.hits).collect();
        let mut farthest = None;
        if let (Some(knn), Some(order)) = (&self.query.knn, self.nearest_order()) {
            farthest = keep_first(&mut hits, order, knn.count);
            total = hits.len() as u64;
        }
        let last = keep_first(&mut hits, self.resolved_order(), self.count);
        (Found { total, hits }, Cutoff { last, farthest })
    }
}

/// Sorts and truncates. Returns the last hit if there are that many.
fn keep_first(hits: &mut Vec<Hit>, order: Order, count: usize) -> Option<Hit> {
    // The stable sort merges the parts that are sorted already.
    hits.sort_by(|one, other| Rank::of(one, order).cmp(&Rank::of(other, order)));
    hits.truncate(count);
    hits.last().filter(|_| hits.len() == count).cloned()
}

/// A document that matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hit {
    /// Its key.
    pub key: Vec<u8>,
    /// 0 unless scores are needed.
    pub score: f64,
    /// For each of [`Query::distance_names`].
    pub distances: Vec<Option<f32>>,
    /// For [`Order::Field`].
    pub sort_key: Value,
    /// If the query [yields it](Query::yields_payloads). Empty for none.
    pub payload: Vec<u8>,
    /// The index leaves them empty.
    pub fields: Fields,
}

/// The matches in one shard, or in all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Found {
    /// Their number.
    pub total: u64,
    /// The wanted ones in their order. For KNN, one shard has all its nearest here.
    pub hits: Vec<Hit>,
}

/// The rank beyond which a document cannot be among the wanted ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cutoff {
    /// The last wanted hit, if there are as many as wanted.
    last: Option<Hit>,
    /// For KNN, the k-th nearest, if there are that many.
    farthest: Option<Hit>,
}

/// What scores need to know of all shards. Sums are integers, so that they do not depend on the order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    documents: u64,
    /// For each word, stem and tag that adds to scores, the documents that have it.
    frequencies: Frequencies,
    /// For each field, the tokens in all documents.
    tokens: Vec<u64>,
}

type Frequencies = BTreeMap<Vec<u8>, u64>;

impl Statistics {
    /// Adds those of another shard.
    pub fn add(&mut self, other: Statistics) {
        let add = |sum: &mut u64, part| *sum = sum.saturating_add(part);
        add(&mut self.documents, other.documents);
        for (term, part) in other.frequencies {
            add(self.frequencies.entry(term).or_default(), part);
        }
        self.tokens
            .resize(self.tokens.len().max(other.tokens.len()), 0);
        for (sum, part) in self.tokens.iter_mut().zip(other.tokens) {
            add(sum, part);
        }
    }
}

/// The figures of `FT.INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The indexed keys.
    pub documents: u64,
    /// The distinct terms.
    pub terms: u64,
    /// The entries of all posting lists.
    pub records: u64,
    /// The vectors that wait to be linked or unlinked.
    pub unlinked: u64,
    /// The memory of the vectors.
    pub vector_bytes: u64,
    /// All memory.
    pub memory_bytes: u64,
}

/// Reads the text by which a `TEXT` field that is not `SORTABLE` sorts, given the key.
pub type ReadText<'r> = dyn FnMut(&[u8], FieldId, &mut Work) -> Result<Option<Vec<u8>>, Error> + 'r;

/// A change that a search may have to be checked against.
struct Remembered {
    change: Change,
    /// The last moment of the old and of the new document, in milliseconds.
    last_millis: [u64; 2],
    /// The memory that it keeps.
    retired_bytes: usize,
}

impl Remembered {
    /// The change without the documents that have expired by then.
    fn at(&self, time: Timestamp) -> Change {
        let [has_old, has_new] = self.last_millis.map(|last| last >= time.millis());
        Change {
            old: self.change.old.filter(|_| has_old),
            new: self.change.new.filter(|_| has_new),
        }
    }
}

/// The documents of one shard, and their latest changes.
pub struct Index {
    store: Store,
    lifetimes: Lifetimes,
    /// The oldest first.
    changes: VecDeque<Remembered>,
    retired_bytes: usize,
    sequence: u64,
}

impl Index {
    /// An empty one. The seed is for its graphs.
    pub fn new(schema: Arc<Schema>, seed: u64) -> Index {
        Index {
            store: Store::new(schema, seed),
            lifetimes: Lifetimes::default(),
            changes: VecDeque::new(),
            retired_bytes: 0,
            sequence: 0,
        }
    }

    /// [Puts](Index::put_until) a document that does not expire.
    pub fn put(&mut self, key: &[u8], document: Option<Extracted>) -> u64 {
        self.put_until(key, document, None)
    }

    /// Replaces or removes the document of a key. That is a change even if its indexed fields stay the same,
    /// but not if the key has no document before or after. Returns the steps taken.
    pub fn put_until(
        &mut self,
        key: &[u8],
        document: Option<Extracted>,
        expires_at: Option<Timestamp>,
    ) -> u64 {
        let mut steps = 0;
        let change = self.store.put(key, document, &mut steps);
        if change.old.or(change.new).is_none() {
            return steps;
        }
        if self.changes.len() == CHANGES_MAX {
            steps += self.forget_oldest();
        }
        self.sequence += 1;
        let retired_bytes = self.store.retired_bytes(change);
        let expiries = [
            change.old.and_then(|id| self.lifetimes.remove(id)),
            expires_at,
        ];
        if let Some((id, at)) = change.new.zip(expires_at) {
            self.lifetimes.insert(id, at);
        }
        self.changes.push_back(Remembered {
            change,
            last_millis: expiries.map(|it| it.map_or(u64::MAX, |at| at.millis().saturating_sub(1))),
            retired_bytes,
        });
        self.retired_bytes += retired_bytes;
        while self.retired_bytes > RETIRED_BYTES_MAX {
            steps += self.forget_oldest();
        }
        steps
    }

    fn forget_oldest(&mut self) -> u64 {
        self.changes.pop_front().map_or(0, |oldest| {
            self.retired_bytes -= oldest.retired_bytes;
            self.store.purge(oldest.change)
        })
    }

    /// The earliest sequence since which all changes are remembered.
    pub fn remembered_since(&self) -> u64 {
        self.sequence - self.changes.len() as u64
    }

    /// Frees the documents that were replaced until that sequence. Searches that began earlier [may differ](Index::may_differ) then.
    /// Returns the steps taken, which are fewer than those of the puts.
    pub fn forget_before(&mut self, sequence: u64) -> u64 {
        let steps = (self.remembered_since()..sequence.min(self.sequence))
            .map(|_| self.forget_oldest())
            .sum();
        self.changes.shrink_to(2 * self.changes.len());
        steps
    }

    /// The number of changes so far.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// When the first document expires that has not by that time.
    pub fn next_expiry(&self, time: Timestamp) -> Option<Timestamp> {
        self.lifetimes.next_after(time)
    }

    /// The number of documents that have expired by that time.
    pub fn count_expired(&self, time: Timestamp) -> u64 {
        self.lifetimes.expired(time).count() as u64
    }

    fn expired(&self, time: Timestamp, work: &mut Work) -> Result<Vec<DocumentId>, Error> {
        let each = self.lifetimes.expired(time);
        each.map(|id| work.spend(4).map(|()| id)).collect()
    }

    /// Links vectors, and takes that work from the steps that are `left`. Returns whether some still wait.
    pub fn link(&mut self, left: &mut u64) -> bool {
        let mut is_waiting = false;
        for (field, column) in self.store.schema.fields.iter().zip(&mut self.store.columns) {
            if let (FieldKind::Vector(field), Some(vectors)) = (&field.kind, &mut column.vectors) {
                let each = plan::distance_steps(field.dimensions) + nearest::WALK_STEPS;
                if *left > 0 {
                    let distances = vectors.link(left.div_ceil(each) as usize) as u64;
                    *left = left.saturating_sub(distances.saturating_mul(each));
                }
                is_waiting |= vectors.backlog() > 0;
            }
        }
        is_waiting
    }

    /// The vectors of each field that has some.
    pub fn vectors(&self) -> impl Iterator<Item = (FieldId, &Vectors)> {
        let columns = (0..).zip(&self.store.columns);
        columns.filter_map(|(field, column)| Some((field, column.vectors.as_ref()?)))
    }

    /// Has a field [adopt](Vectors::adopt) a graph, if it has vectors.
    pub fn adopt(&mut self, field: FieldId, saved: SavedGraph) {
        let column = self.store.columns.get_mut(usize::from(field));
        if let Some(vectors) = column.and_then(|it| it.vectors.as_mut()) {
            vectors.adopt(saved);
        }
    }

    /// This shard's part of the statistics for a query.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn statistics(&self, query: &Query, work: &mut Work) -> Result<Statistics, Error> {
        let plan = Plan::new(&self.store, &query.root, work)?;
        scoring::statistics(&self.store, &plan, query.scorer, work)
    }

    /// This shard's part of a result.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn search(
        &self,
        selection: Selection<'_>,
        statistics: &Statistics,
        read_text: &mut ReadText<'_>,
        work: &mut Work,
    ) -> Result<Found, Error> {
        let expired = self.store.bitmap(self.expired(selection.time, work)?);
        Run::new(&self.store, selection, statistics, work)?.search(&expired, read_text, work)
    }

    /// The sort keys that a document has for these `SORTABLE` fields, under the names in `projection`.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn sort_keys(
        &self,
        key: &[u8],
        (projection, fields): (&Projection, &[FieldId]),
        work: &mut Work,
    ) -> Result<Fields, Error> {
        let (store, mut found) = (&self.store, Vec::with_capacity(fields.len()));
        let Some(document) = store.keys.get(key).map(|id| &store.documents[*id]) else {
            return Ok(found);
        };
        for ((_, name), id) in projection.named.iter().zip(fields) {
            let value = match store.field(*id).map(|it| &it.kind) {
                _ if document.lacks(*id) => None,
                Some(FieldKind::Numeric) => {
                    (document.numbers(*id).next()).map(|it| Value::Number(unordered(it)))
                }
                _ => (document.sort_text(*id, &store.lexicon)).map(|it| Value::Text(it.to_vec())),
            };
            let bytes = name.len() + value.as_ref().map_or(0, Value::memory_bytes);
            work.spend(terms::CHECK_STEPS + bytes as u64 / 16)?;
            found.extend(value.map(|it| (name.clone(), it)));
        }
        Ok(found)
    }

    /// False only if, with these statistics, no change since that [sequence](Index::sequence) has affected the merged result at any time:
    /// neither its total, nor the wanted hits, nor their documents.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn may_differ(
        &self,
        since: u64,
        selection: Selection<'_>,
        statistics: &Statistics,
        cutoff: &Cutoff,
        work: &mut Work,
    ) -> Result<bool, Error> {
        if since == self.sequence {
            return Ok(false);
        }
        if !(self.remembered_since()..self.sequence).contains(&since) {
            return Ok(true);
        }
        let changes = self
            .changes
            .range((since - self.remembered_since()) as usize..);
        Run::new(&self.store, selection, statistics, work)?.is_affected(
            changes.map(|it| it.at(selection.time)),
            cutoff,
            work,
        )
    }

    /// The distinct tags of a field at that time, in ascending order.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn tags(
        &self,
        field: FieldId,
        time: Timestamp,
        work: &mut Work,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let (mut tags, mut expired) = (Vec::new(), BTreeMap::new());
        for document in self.expired(time, work)? {
            for (id, _) in self.store.documents[document].terms(field).distinct() {
                work.spend(SEEK_STEPS)?;
                *expired.entry(id).or_insert(0) += 1;
            }
        }
        for (text, id) in self.store.lexicon.scan(Dictionary::Tags(field), &[]) {
            work.spend(10 + text.len() as u64 / 16)?;
            if self.store.lexicon.term(id).documents > expired.get(&id).copied().unwrap_or(0) {
                tags.push(text.to_vec());
            }
        }
        Ok(tags)
    }

    /// In a time that does not depend on the documents.
    pub fn counts(&self) -> Counts {
        let mut counts = self.store.counts();
        let changes_bytes = self.changes.capacity() * size_of::<Remembered>();
        counts.memory_bytes += (changes_bytes + self.lifetimes.memory_bytes()) as u64;
        counts
    }

    /// The memory of the replaced documents that it remembers.
    pub fn retired_bytes(&self) -> usize {
        self.retired_bytes
    }

    /// Its memory without what it frees by itself: the remembered changes, and removed vectors.
    pub fn lasting_bytes(&self) -> usize {
        let removed: usize = self.vectors().map(|it| it.1.removed_bytes()).sum();
        let all = self.store.counts().memory_bytes as usize + self.lifetimes.memory_bytes();
        all.saturating_sub(self.retired_bytes + removed)
    }

    /// The average of [`Index::lasting_bytes`] per document, or 0 if the key has no document.
    pub fn share_bytes(&self, key: &[u8]) -> usize {
        match self.store.keys.contains_key(key) {
            true => self.lasting_bytes() / self.store.keys.len(),
            false => 0,
        }
    }
}

/// Bits that sort like the number. Both zeros have the same.
fn ordered(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 {
        bits | 1 << 63
    } else {
        !bits
    }
}

fn unordered(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 {
        bits ^ 1 << 63
    } else {
        !bits
    })
}

/// About the memory of an allocation.
fn allocation_bytes(size_bytes: usize) -> usize {
    size_bytes.next_multiple_of(16)
}

/// About the memory of entries in a B-tree, whose nodes are a little more than half full.
fn tree_bytes<T>(entries: usize) -> usize {
    entries * size_of::<T>() * 7 / 4
}
