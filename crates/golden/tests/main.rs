//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod differential;
mod dumps;
#[path = "../../engine/tests/in_process/mod.rs"]
mod in_process;
mod memory;
mod notices;
mod numbers;
mod oracle;
#[path = "../../engine/tests/random_calls/mod.rs"]
mod random_calls;
mod records;
mod redis;
#[path = "../../rdb/tests/samples/mod.rs"]
mod samples;
