//! Tests of the keyspace as a whole, beside those of its modules.

mod behaviour;
mod cold_parts;
mod collections;
mod combining;
mod digest;
mod field_expiry;
mod forgeries;
mod lists;
mod model;
mod operations;
mod plain;
mod snapshots;
mod sorted_sets;
mod streams;
mod tier;

// For the module that a fuzz target includes.
use crate as api;
