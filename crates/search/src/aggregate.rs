//! `FT.AGGREGATE`: its arguments, and the pipeline that turns hits into rows.

use crate::content::{Fields, Projection};
use crate::index::Hit;
use crate::query::Query;
use crate::schema::Schema;
use crate::{Error, Work};

/// A call of `FT.AGGREGATE`.
#[derive(Clone, Debug)]
pub struct Aggregation {
    /// Its matches are the first rows.
    pub query: Query,
    /// The fields that each hit must have: those of `LOAD`, and the attributes that the steps read.
    pub projection: Projection,
    /// `ADDSCORES`.
    pub with_scores: bool,
    /// `WITHCURSOR`.
    pub cursor: Option<CursorOptions>,
    /// `TIMEOUT`; 0 for none.
    pub timeout_ms: u64,
}

/// `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    /// `COUNT`.
    pub count: usize,
    /// `MAXIDLE`.
    pub idle_ms: u64,
}

impl Aggregation {
    /// Reads the arguments after the name of the index.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(
        args: &[&[u8]],
        schema: &Schema,
        default_dialect: u8,
    ) -> Result<Aggregation, Error> {
        todo!()
    }

    /// A run whose rows may take that much memory.
    pub fn start(&self, limit_bytes: usize) -> Pipeline<'_> {
        todo!()
    }
}

/// A running aggregation. Its caller can pause between any two calls, and each takes little time.
pub struct Pipeline<'a>(&'a Aggregation);

/// The result of an aggregation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    /// The number that precedes the rows in the reply.
    pub total: u64,
    /// In their order.
    pub rows: Vec<Fields>,
}

impl Pipeline<'_> {
    /// Takes the next hit. They come in the order of their keys, or for KNN in that of their distances.
    ///
    /// # Errors
    /// An expression has failed, or a limit is reached.
    pub fn push(&mut self, hit: Hit, work: &mut Work) -> Result<(), Error> {
        todo!()
    }

    /// After the last hit: does about a millisecond of the remaining work, and returns the result once there is none.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn finish(&mut self, work: &mut Work) -> Result<Option<Rows>, Error> {
        todo!()
    }
}
