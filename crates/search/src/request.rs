//! The arguments of `FT.SEARCH`.

use crate::Error;
use crate::content::Projection;
use crate::index::Order;
use crate::query::Query;
use crate::schema::Schema;

/// The most that `LIMIT`'s offset and count may be together, and the largest `K`.
pub const RESULTS_MAX: usize = 1_000_000;

/// A call of `FT.SEARCH`.
#[derive(Clone, Debug)]
pub struct Search {
    /// With `FILTER` and `GEOFILTER`.
    pub query: Query,
    /// `SORTBY`.
    pub order: Order,
    /// `LIMIT`.
    pub offset: usize,
    /// Likewise.
    pub count: usize,
    /// `None` for `NOCONTENT` and `RETURN 0`.
    pub projection: Option<Projection>,
    /// The distances among the returned fields: a position in [`Query::distance_names`], and its name in the reply.
    pub distances: Vec<(usize, Vec<u8>)>,
    /// `WITHSCORES`.
    pub with_scores: bool,
    /// `WITHSORTKEYS`.
    pub with_sort_keys: bool,
    /// `TIMEOUT`; 0 for none.
    pub timeout_ms: u64,
}

impl Search {
    /// Reads the arguments after the name of the index.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(args: &[&[u8]], schema: &Schema, default_dialect: u8) -> Result<Search, Error> {
        todo!()
    }
}
