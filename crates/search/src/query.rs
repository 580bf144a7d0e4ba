//! Queries, with their fields and parameters resolved.

mod word;

use std::ops::Bound;

use crate::Error;
use crate::schema::{FieldId, Schema};
use crate::text::Language;

pub use word::FUZZY_DISTANCE_MAX;

/// Which documents a search or aggregation finds, and how they are scored.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// With `knn`, its filter.
    pub root: Node,
    /// Only the nearest of the matches count.
    pub knn: Option<Knn>,
    /// The names under which results have distances. [`VectorProbe::yields`] is a position here.
    pub distance_names: Vec<Vec<u8>>,
    /// `INKEYS`.
    pub keys: Option<Vec<Vec<u8>>>,
    /// `SCORER`.
    pub scorer: Scorer,
}

/// How matches are scored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scorer {
    /// `BM25STD`, and `BM25`.
    #[default]
    Bm25,
    /// `TFIDF`.
    TfIdf,
    /// `TFIDF.DOCNORM`.
    TfIdfByLength,
    /// `DISMAX`.
    DisMax,
    /// `DOCSCORE`.
    DocScore,
}

/// A condition on a document.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    /// `*`.
    All,
    /// No document, as for a query of stop words.
    Nothing,
    /// A token in one of these `TEXT` fields, in ascending order. An empty [`Word::Exact`] matches the empty values of `INDEXEMPTY` fields.
    Word(Vec<FieldId>, Word),
    /// One of these tags, in lower case unless the field is case-sensitive. None is [`Word::Stemmed`] or [`Word::Fuzzy`].
    Tags(FieldId, Vec<Word>),
    /// A number in that range.
    Range(FieldId, Bound<f64>, Bound<f64>),
    /// A point within that many meters of a longitude and latitude.
    Near(FieldId, (f64, f64), f64),
    /// A vector within that distance.
    VectorRange(VectorProbe, f64),
    /// `ismissing(@field)`.
    Missing(FieldId),
    /// All of them, and with a [`Proximity`] their words close together in one value.
    And(Vec<Node>, Option<Proximity>),
    /// Any of them.
    Or(Vec<Node>),
    /// `-`.
    Not(Box<Node>),
    /// `~`: it matches every document, and adds to the score of some.
    Optional(Box<Node>),
    /// `$weight`.
    Weighted(f64, Box<Node>),
}

/// Which terms or tags match.
#[derive(Clone, Debug, PartialEq)]
pub enum Word {
    /// That one.
    Exact(Vec<u8>),
    /// That one, and in fields that stem, all with this stem.
    Stemmed(Vec<u8>, Vec<u8>),
    /// `foo*`.
    Prefix(Vec<u8>),
    /// `*foo`.
    Suffix(Vec<u8>),
    /// `*foo*`.
    Infix(Vec<u8>),
    /// `w'f?o*'`, in which a backslash escapes the next byte.
    Pattern(Vec<u8>),
    /// Within that Levenshtein distance, in characters.
    Fuzzy(Vec<u8>, u8),
}

/// An exact phrase has no slop and is in order. Stop words have no position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proximity {
    /// The most other tokens between the first and the last word; `None` for any number.
    pub slop: Option<u32>,
    /// `INORDER`.
    pub is_in_order: bool,
}

/// A vector to compare a field with.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorProbe {
    /// A `VECTOR` field.
    pub field: FieldId,
    /// It has the field's dimensions.
    pub vector: Vec<f32>,
    /// See [`Query::distance_names`].
    pub yields: Option<usize>,
}

/// `=>[KNN ...]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Knn {
    /// It always yields its distance.
    pub probe: VectorProbe,
    /// `K`.
    pub count: usize,
    /// `EF_RUNTIME`, or that of the field.
    pub ef: usize,
    /// `HYBRID_POLICY ADHOC_BF`: it must not use the graph.
    pub is_exact: bool,
}

/// The arguments that `FT.SEARCH`, `FT.AGGREGATE` and `FT.EXPLAIN` share: `PARAMS`, `DIALECT`, `VERBATIM`, `NOSTOPWORDS`, `INFIELDS`,
/// `INKEYS`, `SLOP`, `INORDER`, `LANGUAGE`, `SCORER` and `TIMEOUT`.
#[derive(Clone, Debug, Default)]
pub struct QueryOptions<'a> {
    /// 1 to 4.
    pub dialect: u8,
    /// `TIMEOUT`; 0 for none.
    pub timeout_ms: u64,
    params: Vec<(&'a [u8], &'a [u8])>,
    language: Option<Language>,
}

impl<'a> QueryOptions<'a> {
    /// None yet, in the default dialect.
    pub fn new(dialect: u8) -> QueryOptions<'a> {
        todo!()
    }

    /// Takes one option with its values from the front. Returns false, and takes nothing, if it is not one of these.
    ///
    /// # Errors
    /// Its values are invalid.
    pub fn take(&mut self, args: &mut &[&'a [u8]]) -> Result<bool, Error> {
        todo!()
    }

    /// Reads the text of a query.
    ///
    /// # Errors
    /// It is invalid, or too large.
    pub fn parse(&self, text: &[u8], schema: &Schema) -> Result<Query, Error> {
        todo!()
    }
}

impl Query {
    /// The reply of `FT.EXPLAIN`.
    pub fn explain(&self, schema: &Schema) -> String {
        todo!()
    }
}
