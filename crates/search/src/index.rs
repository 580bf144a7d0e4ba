//! The documents of one shard that a schema covers.
//!
//! A search over several shards takes no locks:
//!
//! 1. If it [needs statistics](Selection::needs_statistics), those of all shards are added.
//! 2. Each shard [searches](Index::search) and returns its [sequence](Index::sequence). The parts are [merged](Selection::merge).
//! 3. If no shard's part [may differ](Index::may_differ) since then, the result was true at one moment.
//!
//! For the last step, the latest changes are remembered with the documents that they replaced, or the patches that undo them.
//! A query is checked against both documents of each change. Matches and statistics have only the live documents, which may have expired.

mod amend;
mod batch;
mod column_cache;
mod document;
mod finder;
mod geo;
mod layouts;
mod lexicon;
mod lifetimes;
mod matched;
mod nearest;
mod packed;
mod phrase;
mod plan;
mod postings;
mod preload;
mod proximity;
mod rank;
mod run;
mod scoring;
mod selecting;
mod slab;
mod store;
mod sweep;
mod term_text;
mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base::Timestamp;
use vectors::Vectors;
pub use vectors::{LinkTask, SavedGraph};

use self::column_cache::ColumnCache;
use self::document::Patch;
use self::lexicon::Dictionary;
use self::lifetimes::Lifetimes;
pub use self::matched::{Match, Scan};
pub(crate) use self::packed::Combined;
pub use self::packed::{Cells, Packed, PackedRow, Piece};
use self::plan::Plan;
use self::rank::Rank;
use self::run::{Past, Run};
use self::scoring::Basis;
use self::store::{Change, SEEK_STEPS, Store};
use crate::content::{Fields, Projection};
use crate::query::{Query, Scorer};
use crate::schema::{FieldId, Schema};
use crate::source::{Amendment, Extracted};
use crate::value::INTEGERS_MAX;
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

/// Sorts and truncates. If there are that many hits, returns what ranks the last. Its fields would be sent to every shard in vain, and
/// release 0.4.0 cannot decode all values.
fn keep_first(hits: &mut Vec<Hit>, order: Order, count: usize) -> Option<Hit> {
    // The stable sort merges the parts that are sorted already.
    hits.sort_by(|one, other| Rank::of(one, order).cmp(&Rank::of(other, order)));
    hits.truncate(count);
    let last = hits.last().filter(|_| hits.len() == count)?;
    Some(Hit {
        key: last.key.clone(),
        score: last.score,
        distances: last.distances.clone(),
        sort_key: last.sort_key.clone(),
        sort_error: last.sort_error,
        ..Hit::default()
    })
}

/// A document that matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hit {
    /// Its key.
    pub key: Vec<u8>,
    /// 0 unless scores are needed.
    pub score: f64,
    /// For each of [`Query::distance_names`].
    pub distances: Vec<Option<f64>>,
    /// For [`Order::Field`].
    pub sort_key: Value,
    /// What an integer in that field is above the double in `sort_key`. Beyond 25 digits, it may saturate.
    pub sort_error: i32,
    /// If the query [yields it](Query::yields_payloads). Empty for none.
    pub payload: Vec<u8>,
    /// If the query [yields them](Query::yields_terms): its terms and tags that the document has. As in Redis, `+` marks a stem, and `<` a sound.
    pub terms: Vec<Vec<u8>>,
    /// The index leaves them empty, unless they are all [sortable](Projection::sortable).
    pub fields: Fields,
}

impl Hit {
    /// One of its distances, given [`Query::double_distances`]. As a radius, its text includes this document.
    pub fn distance(&self, at: usize, double_distances: &[usize]) -> Option<Value> {
        let distance = self.distances.get(at).copied()??;
        Some(match double_distances.contains(&at) {
            true => Value::exact(distance),
            false => Value::Number(distance),
        })
    }

    /// The value by which it is sorted. A client may page by it, so a number has all its digits.
    pub fn sorted_by(&self, order: Order, query: &Query) -> Option<Value> {
        match (order, &self.sort_key) {
            (Order::Distance(at, _), _) => self.distance(at, &query.double_distances),
            (_, Value::Number(number)) if (INTEGERS_MAX..1e20).contains(&number.abs()) => {
                let integer = *number as i128 + i128::from(self.sort_error);
                Some(Value::numeral(*number, integer.to_string().as_bytes()))
            }
            (_, Value::Number(number)) => Some(Value::exact(*number)),
            (_, other) => Some(other.clone()),
        }
    }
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
    /// Undoes what it has changed in place.
    undo: Box<[Patch]>,
    /// The last moment of the old and of the new document, in milliseconds.
    last_millis: [u64; 2],
    /// The memory that it keeps.
    retired_bytes: usize,
}

impl Remembered {
    /// The change without the documents that have expired by then.
    fn at(&self, time: Timestamp) -> Past<'_> {
        let [has_old, has_new] = self.last_millis.map(|last| last >= time.millis());
        Past {
            change: Change {
                old: self.change.old.filter(|_| has_old),
                new: self.change.new.filter(|_| has_new),
            },
            amended: (self.change.old.zip(Some(&*self.undo))).filter(|it| !it.1.is_empty()),
        }
    }
}

/// The documents of one shard, and their latest changes.
pub struct Index {
    store: Store,
    lifetimes: Lifetimes,
    cache: ColumnCache,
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
            cache: ColumnCache::default(),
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
        self.put_within(usize::MAX, key, document, expires_at).0
    }

    /// The same, unless indexing the document may take more memory than `free_bytes`. Then it changes nothing, and returns that size too.
    pub fn put_within(
        &mut self,
        free_bytes: usize,
        key: &[u8],
        document: Option<Extracted>,
        expires_at: Option<Timestamp>,
    ) -> (u64, Option<usize>) {
        let mut steps = 0;
        let change = match self.store.put(key, document, free_bytes, &mut steps) {
            Ok(change) if change.old.or(change.new).is_some() => change,
            unchanged => return (steps, unchanged.err()),
        };
        (
            steps + self.remember(change, Box::default(), expires_at),
            None,
        )
    }

    /// As [`Index::put_until`] with the document that the key has already, and these changes of `NUMERIC` and `TAG` fields. Its time hardly
    /// depends on the other values. Returns `None` and changes nothing if the key has no document, or if that must be built again.
    pub fn amend(
        &mut self,
        key: &[u8],
        fields: &[(FieldId, Amendment)],
        expires_at: Option<Timestamp>,
    ) -> Option<u64> {
        let (id, mut steps) = (*self.store.keys.get(key)?, SEEK_STEPS);
        let undo = self.store.amend(id, fields, &mut steps)?;
        let (old, new) = (Some(id), Some(id));
        Some(steps + self.remember(Change { old, new }, undo, expires_at))
    }

    /// Whether this field of a key's document can take an [`Amendment::Spliced`]. A field of many tags can after an amendment with all
    /// its values, until the next put.
    pub fn follows_splices(&self, key: &[u8], field: FieldId) -> bool {
        (self.store.keys.get(key)).is_some_and(|id| self.store.repeats.contains_key(&(*id, field)))
    }

    /// Records a change, and when its new document expires. Returns the steps taken.
    fn remember(
        &mut self,
        change: Change,
        undo: Box<[Patch]>,
        expires_at: Option<Timestamp>,
    ) -> u64 {
        let mut steps = 0;
        if self.changes.len() == CHANGES_MAX {
            steps += self.forget_oldest();
        }
        self.sequence += 1;
        let retired_bytes = self.store.retired_bytes(change) + self.store.hold(&undo);
        let expiries = [
            change.old.and_then(|id| self.lifetimes.remove(id)),
            expires_at,
        ];
        if let Some((id, at)) = change.new.zip(expires_at) {
            self.lifetimes.insert(id, at);
        }
        self.changes.push_back(Remembered {
            change,
            undo,
            last_millis: expiries.map(|it| it.map_or(u64::MAX, |at| at.millis().saturating_sub(1))),
            retired_bytes,
        });
        self.retired_bytes += retired_bytes;
        if self.cache.memory_bytes() > 0 {
            (self.cache).follow(&self.store, change.new, self.cache_limit_bytes());
        }
        while self.retired_bytes > RETIRED_BYTES_MAX {
            steps += self.forget_oldest();
        }
        if self.changes.capacity() > 8 * (self.changes.len() + 1) {
            self.changes.shrink_to(2 * self.changes.len());
        }
        steps
    }

    fn forget_oldest(&mut self) -> u64 {
        self.changes.pop_front().map_or(0, |oldest| {
            self.retired_bytes -= oldest.retired_bytes;
            self.store.release(&oldest.undo) + self.store.purge(oldest.change)
        })
    }

    /// The earliest sequence since which all changes are remembered.
    pub fn remembered_since(&self) -> u64 {
        self.sequence - self.changes.len() as u64
    }

    /// Frees the documents that were replaced until that sequence. Searches that began earlier [may differ](Index::may_differ) then.
    /// Also continues to remove them from the postings. Returns the steps taken.
    pub fn forget_before(&mut self, sequence: u64) -> u64 {
        self.forget_without_sweep(sequence) + self.store.sweep_idle()
    }

    /// As [`Index::forget_before`], but leaves the postings as they are.
    pub fn forget_without_sweep(&mut self, sequence: u64) -> u64 {
        let steps = (self.remembered_since()..sequence.min(self.sequence))
            .map(|_| self.forget_oldest())
            .sum();
        self.changes.shrink_to(2 * self.changes.len());
        steps
    }

    /// Whether [`Index::forget_before`] has anything to do.
    pub fn has_past(&self) -> bool {
        !self.changes.is_empty() || self.store.needs_sweep()
    }

    /// The number of changes so far.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Whether a key has a document at that time.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn has(&self, key: &[u8], time: Timestamp, work: &mut Work) -> Result<bool, Error> {
        work.spend(SEEK_STEPS)?;
        Ok((self.store.keys.get(key)).is_some_and(|id| self.lifetimes.is_live(*id, time)))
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

    /// [Links vectors](Vectors::link_by_task) for about so many steps, or returns a task that does. Returns the steps taken too, with
    /// those of the tasks that have finished. A backlog below `task_backlog` gets no task.
    pub fn link(&mut self, steps: u64, task_backlog: usize) -> (u64, Option<LinkTask>) {
        /// The steps of a task. It copies the parts of the graph that it changes, so this bounds its memory.
        const TASK_STEPS: u64 = 4_000_000;
        let mut spent = 0;
        for vectors in self.store.columns.iter_mut().flat_map(|it| &mut it.vectors) {
            let each = plan::distance_steps(vectors.compared_bytes()) + nearest::WALK_STEPS;
            let limits = [steps.saturating_sub(spent), TASK_STEPS];
            let [here, in_task] = limits.map(|it| it.div_ceil(each) as usize);
            let (distances, task) = vectors.link_by_task(here, in_task, task_backlog);
            spent += distances as u64 * each;
            if vectors.has_task() {
                return (spent, task);
            }
        }
        (spent, None)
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
        scoring::statistics(&self.store, &plan, query, work)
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
        let mut hits = Vec::new();
        let keep = |hit, _: &mut Work| {
            hits.push(hit);
            Ok::<_, Error>(())
        };
        let total = self.visit_hits((selection, None), Some(statistics), read_text, work, keep)?;
        Ok(Found { total, hits })
    }

    /// Visits the hits of [`Index::search`], and returns its total. They have the fields of the projection if those are
    /// [sortable](Projection::sortable). Without statistics, it scores as the only shard.
    ///
    /// # Errors
    /// [`Error::OutOfWork`], or that of `visit`.
    pub fn visit_hits<E: From<Error>>(
        &self,
        (selection, projection): (Selection<'_>, Option<&Projection>),
        statistics: Option<&Statistics>,
        read_text: &mut ReadText<'_>,
        work: &mut Work,
        visit: impl FnMut(Hit, &mut Work) -> Result<(), E>,
    ) -> Result<u64, E> {
        let expired = self.store.bitmap(self.expired(selection.time, work)?);
        let plan = Plan::new(&self.store, &selection.query.root, work)?;
        let own = match statistics.is_none() && selection.needs_statistics() {
            true => scoring::statistics(&self.store, &plan, selection.query, work)?,
            false => Statistics::default(),
        };
        let run = Run::new(
            &self.store,
            selection,
            plan,
            statistics.unwrap_or(&own),
            work,
        )?;
        run.visit_hits(&expired, projection, read_text, work, visit)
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
        let plan = Plan::new(&self.store, &selection.query.root, work)?;
        Run::new(&self.store, selection, plan, statistics, work)?.is_affected(
            changes.rev().map(|it| it.at(selection.time)),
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
        counts.memory_bytes += self.cache.memory_bytes() as u64;
        counts
    }

    /// The memory of the replaced documents that it remembers.
    pub fn retired_bytes(&self) -> usize {
        self.retired_bytes
    }

    /// Its memory without what it frees by itself: the remembered changes, cached columns, the postings of removed documents, and
    /// removed vectors.
    pub fn lasting_bytes(&self) -> usize {
        let removed: usize = self.vectors().map(|it| it.1.removed_bytes()).sum();
        let all = self.store.counts().memory_bytes as usize + self.lifetimes.memory_bytes();
        all.saturating_sub(self.retired_bytes + self.store.stale_bytes() + removed)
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

/// About the memory of a text in an [`Arc`].
fn shared_bytes(text: &[u8]) -> usize {
    allocation_bytes(2 * size_of::<usize>() + text.len())
}

/// About the memory of entries in a B-tree, whose nodes are a little more than half full.
fn tree_bytes<T>(entries: usize) -> usize {
    entries * size_of::<T>() * 7 / 4
}
