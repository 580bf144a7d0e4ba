//! The fields of a document that a reply or an aggregation gets.

use crate::query::Query;
use crate::schema::Schema;
use crate::source::Source;
use crate::{Error, Value, Work};

/// Names with their values.
pub type Fields = Vec<(Vec<u8>, Value)>;

/// `RETURN` or `LOAD`.
#[derive(Clone, Debug, Default)]
pub struct Projection {
    /// All fields of a hash, or a JSON document as `$`. They follow the named ones, and do not repeat them.
    pub has_all: bool,
    /// An attribute's name, a hash's field or a JSON path, each with its name in the result.
    pub named: Vec<(Vec<u8>, Vec<u8>)>,
    /// From dialect 3 on, a JSON value is an array of all matches.
    pub has_all_matches: bool,
    /// For aggregations: the value of a `NUMERIC` attribute is a number, and not its text.
    pub has_numbers: bool,
    /// `HIGHLIGHT`.
    pub highlight: Option<Highlight>,
    /// `SUMMARIZE`.
    pub summary: Option<Summary>,
}

/// `HIGHLIGHT`.
#[derive(Clone, Debug)]
pub struct Highlight {
    /// None for all `TEXT` fields.
    pub fields: Vec<Vec<u8>>,
    /// Before and after each match.
    pub tags: (Vec<u8>, Vec<u8>),
}

/// `SUMMARIZE`.
#[derive(Clone, Debug)]
pub struct Summary {
    /// None for all `TEXT` fields.
    pub fields: Vec<Vec<u8>>,
    /// `FRAGS`.
    pub fragments: usize,
    /// `LEN`, in words.
    pub length: usize,
    /// `SEPARATOR`.
    pub separator: Vec<u8>,
}

/// A projection that is prepared for many documents.
pub struct Loader<'l>(&'l Projection);

impl<'l> Loader<'l> {
    /// The query has the words to highlight.
    ///
    /// # Errors
    /// A path is invalid, or a field cannot be highlighted.
    pub fn new(
        projection: &'l Projection,
        schema: &'l Schema,
        query: &'l Query,
    ) -> Result<Loader<'l>, Error> {
        todo!()
    }

    /// The fields that the document has.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn load(&self, source: Source<'_>, work: &mut Work) -> Result<Fields, Error> {
        todo!()
    }
}
