//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod files;
mod samples;
mod search_indexes;
mod values;
