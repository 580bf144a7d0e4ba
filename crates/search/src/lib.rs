//! The query engine: schemas, queries, indexes of one shard's documents, and aggregations (ADR 57).
//!
//! Nothing here is replicated, and no logged command depends on it. Results depend only on the documents, and not on their order
//! or on how they are divided among indexes; HNSW is the exception. This crate knows neither the keyspace nor replies.

pub mod aggregate;
pub mod content;
pub mod expression;
pub mod index;
mod limits;
pub mod query;
pub mod request;
pub mod schema;
pub mod source;
pub mod text;
mod value;

pub use limits::{Error, Work};
pub use value::{LIST_DEPTH_MAX, NamedValues, OwnedBytes, Value};
