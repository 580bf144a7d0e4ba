//! Queries, with their fields and parameters resolved.
//!
//! [`QueryOptions::parse`] reads Redis's query language in dialects 1 to 3; dialect 4 is read as 3. The value of a parameter is always one
//! term, tag, number or vector, and never syntax. Prefixes, patterns and fuzzy terms stay as they are, so no expansion is truncated.

mod attributes;
mod explain;
mod fields;
mod fuzzy;
mod lexer;
mod options;
mod parser;
#[cfg(test)]
pub(crate) mod tests;
mod word;

use std::ops::Bound;

use crate::schema::FieldId;

pub use attributes::DISTANCES_MAX;
pub use fuzzy::FUZZY_DISTANCE_MAX;
pub(crate) use lexer::shown;
pub use options::{LIST_ARGUMENTS_MAX, QueryOptions};
pub(crate) use options::{invalid, keyword, take_list, take_number, take_values};
pub use parser::{CLAUSES_MAX, DEPTH_MAX, PATTERN_BYTES_MAX, QUERY_BYTES_MAX};

/// Which documents a search or aggregation finds, and how they are scored.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// With `knn`, its filter.
    pub root: Node,
    /// Only the nearest of the matches count.
    pub knn: Option<Knn>,
    /// The names under which results have distances. [`VectorProbe::yields`] is a position here.
    pub distance_names: Vec<Vec<u8>>,
    /// The positions there of the distances to `FLOAT64` fields.
    pub double_distances: Vec<usize>,
    /// `INKEYS`.
    pub keys: Option<Vec<Vec<u8>>>,
    /// `SCORER`.
    pub scorer: Scorer,
    /// `PAYLOAD`, for [`Scorer::Hamming`].
    pub payload: Vec<u8>,
    /// `WITHPAYLOADS`.
    pub yields_payloads: bool,
    /// An expression calls `matched_terms`.
    pub yields_terms: bool,
}

/// How matches are scored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scorer {
    /// `BM25STD`.
    #[default]
    Bm25,
    /// `BM25`, Redis's earlier variant: it ignores a document's length, and favours words that are close together.
    LegacyBm25,
    /// `TFIDF`.
    TfIdf,
    /// `TFIDF.DOCNORM`.
    TfIdfByLength,
    /// `DISMAX`.
    DisMax,
    /// `DOCSCORE`.
    DocScore,
    /// `HAMMING`: 1 / (1 + the bits in which the payloads of the query and the document differ), or 0 unless they have one length.
    Hamming,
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
    /// One of these tags, in lower case unless the field is case-sensitive. None is [`Word::Stemmed`], [`Word::Sound`] or [`Word::Fuzzy`].
    Tags(FieldId, Vec<Word>),
    /// A number in that range. Its lower bound may be above its upper bound; neither is NaN.
    Range(FieldId, Bound<f64>, Bound<f64>),
    /// A point within that many meters of a longitude and latitude.
    Near(FieldId, (f64, f64), f64),
    /// A vector within that distance.
    VectorRange(VectorProbe, f64),
    /// `ismissing(@field)`.
    Missing(FieldId),
    /// All of them, and with a [`Proximity`] their words close together.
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
    /// Those with this phonetic code. Its fields are `PHONETIC`.
    Sound(Vec<u8>),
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
    pub vector: Vec<f64>,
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
