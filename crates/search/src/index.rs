//! The documents of one shard that a schema covers.

mod layouts;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::content::Fields;
use crate::query::Query;
use crate::schema::{FieldId, Schema};
use crate::source::Extracted;
use crate::{Error, Value, Work};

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
}

impl Selection<'_> {
    /// Whether its results depend on the [`Statistics`].
    pub fn needs_statistics(&self) -> bool {
        todo!()
    }

    /// The result over all shards, and what [`Index::may_differ`] needs of it.
    pub fn merge(&self, parts: Vec<Found>) -> (Found, Cutoff) {
        todo!()
    }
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
    /// For each term of the query, the documents that have it.
    frequencies: Frequencies,
    /// For each stem of the query, the documents that have another term with it.
    stem_frequencies: Frequencies,
    /// For each field, the tokens in all documents.
    tokens: Vec<u64>,
}

type Frequencies = BTreeMap<Vec<u8>, u64>;

impl Statistics {
    /// Adds those of another shard.
    pub fn add(&mut self, other: Statistics) {
        todo!()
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
pub type ReadText<'r> = dyn FnMut(&[u8], FieldId) -> Option<Vec<u8>> + 'r;

/// See the module.
pub struct Index;

impl Index {
    /// An empty one. The seed is for its hash tables and graphs.
    pub fn new(schema: Arc<Schema>, seed: u64) -> Index {
        todo!()
    }

    /// Replaces or removes the document of a key. That is a change even if its indexed fields stay the same. Returns the steps taken.
    pub fn put(&mut self, key: &[u8], document: Option<Extracted>) -> u64 {
        todo!()
    }

    /// The number of changes so far.
    pub fn sequence(&self) -> u64 {
        todo!()
    }

    /// Links vectors for about that many steps. Returns whether some still wait.
    pub fn link(&mut self, steps: u64) -> bool {
        todo!()
    }

    /// This shard's part of the statistics for a query.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn statistics(&self, query: &Query, work: &mut Work) -> Result<Statistics, Error> {
        todo!()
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
        todo!()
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
        todo!()
    }

    /// The distinct tags of a field, in ascending order.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn tags(&self, field: FieldId, work: &mut Work) -> Result<Vec<Vec<u8>>, Error> {
        todo!()
    }

    /// In constant time.
    pub fn counts(&self) -> Counts {
        todo!()
    }
}
