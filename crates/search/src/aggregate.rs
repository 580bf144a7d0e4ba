//! `FT.AGGREGATE`: its arguments, and the pipeline that turns hits into rows.
//!
//! `arguments` reads the clauses, `plan` resolves their properties to the cells of a row, and `pipeline` runs the steps.
//! Where it can, each shard first reduces its matches with a `combiner`, to `partial` groups or a `shortlist`.
//! The result depends only on the sequence of hits: groups and `TOLIST` are in the order of [`Value::compare`](crate::Value::compare),
//! and sorts are stable.

mod arguments;
mod combiner;
mod encoded;
mod group;
mod partial;
mod pipeline;
mod plan;
mod reducer;
mod row;
mod shortlist;
mod sort;
mod sum;
#[cfg(test)]
mod tests;

use self::arguments::Arguments;
pub use self::combiner::Combiner;
pub use self::encoded::EncodedRows;
pub use self::pipeline::Pipeline;
use self::plan::{Plan, Source};
use crate::Error;
use crate::content::Projection;
use crate::index::{Order, Scan};
use crate::query::Query;
use crate::schema::Schema;

/// The most clauses of an aggregation.
pub const CLAUSES_MAX: usize = 256;
/// The most `GROUPBY` among them. Each can nest lists one deeper.
pub const GROUPINGS_MAX: usize = 32;
/// The longest name of a property, which each row of the result repeats.
pub const NAME_BYTES_MAX: usize = 4096;
/// The largest size of a `RANDOM_SAMPLE`.
pub const SAMPLE_MAX: usize = 1000;
/// The default of `MAXIDLE`. As in Redis, a larger one is lowered to it.
pub const CURSOR_IDLE_MS_MAX: u64 = 300_000;

const _: () = assert!(GROUPINGS_MAX < crate::LIST_DEPTH_MAX);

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
    plan: Plan,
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
    /// Reads the arguments after the name of the index. `WITHCOUNT`, `WITHOUTCOUNT` and the resolution of `QUANTILE` are hints,
    /// because totals and quantiles are always exact.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(
        args: &[&[u8]],
        schema: &Schema,
        default_dialect: u8,
    ) -> Result<Aggregation, Error> {
        let arguments = Arguments::parse(args, default_dialect)?;
        let mut query = arguments.options.parse(arguments.query, schema)?;
        let (with_scores, cursor) = (arguments.with_scores, arguments.cursor);
        arguments.options.normalizes(!with_scores)?;
        let timeout_ms = arguments.options.timeout_ms;
        let (plan, projection) = Plan::new(arguments, schema, &query)?;
        query.yields_terms = plan.reads_terms();
        Ok(Aggregation {
            query,
            projection,
            with_scores,
            cursor,
            timeout_ms,
            plan,
        })
    }

    /// The order of its hits. Redis's is that of insertion, which no index here knows. So a `FIRST_VALUE` without an order of its
    /// own takes the hit that `FT.SEARCH` returns first; other aggregations need no scores.
    pub fn order(&self) -> Order {
        match self.plan.takes_first_hits() {
            true => Order::Relevance,
            false => Order::Any,
        }
    }

    /// Only so many of the first hits can affect the rows; `usize::MAX` if all can. A caller that leaves the others out calls
    /// [`Pipeline::set_matches`].
    pub fn hits_wanted(&self) -> usize {
        (self.plan.leading_limit()).map_or(usize::MAX, |(_, limit)| limit.end)
    }

    /// Whether it needs only the keys and the named fields of its hits, in the order of the keys. They may then come as
    /// [rows](Pipeline::push_row).
    pub fn takes_rows(&self) -> bool {
        self.order() == Order::Any
            && self.query.knn.is_none()
            && !self.projection.has_all
            && (self.plan.sources.iter()).all(|(_, source)| matches!(source, Source::Key))
    }

    /// The scan that yields those rows. The fields of the projection must be loaded unless they are [sortable](Projection::sortable).
    pub fn row_scan(&self) -> Scan {
        let fields = self.projection.sortable.clone().unwrap_or_default();
        Scan {
            spelled: vec![true; fields.len()],
            fields,
            has_keys: true,
            is_ordered: true,
        }
    }

    /// A run whose rows may take that much memory.
    pub fn start(&self, limit_bytes: usize) -> Pipeline<'_> {
        Pipeline::new(&self.plan, limit_bytes)
    }
}

/// The result of an aggregation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    /// The number that precedes the rows in the reply: of those that reach the `SORTBY` or `LIMIT` after the last `GROUPBY`,
    /// or without one of all rows.
    pub total: u64,
    /// In their order.
    pub rows: EncodedRows,
}

base::layout!(Rows { total, rows });
