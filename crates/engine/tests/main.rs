//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod allowances;
mod arrays;
mod bloom;
mod budgets;
mod codecs;
mod cold;
mod corrections;
mod cost;
mod defrag;
mod determinism;
mod dumps;
mod feed;
mod filters;
mod golden;
mod growth;
mod holes;
mod in_process;
mod inputs;
mod json;
mod kept_replies;
mod move_cost;
mod moves;
mod payloads;
mod prepared;
mod random_calls;
mod reach;
mod records;
mod reservations;
mod rollback;
#[path = "../../rdb/tests/samples/mod.rs"]
mod samples;
mod scan;
mod script_formats;
mod shared_expiry;
mod validation;
