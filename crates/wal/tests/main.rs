//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod corpus;
mod crashes;
mod damage;
mod entries;
mod failures;
mod full;
mod real_disk;
mod retention;
mod snapshots;
mod support;
