//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod batches;
mod format;
mod model;
mod numbers;
mod readers;

fn parse(text: &str) -> json::Node {
    json::codec::text::read(text, None, usize::MAX)
        .unwrap()
        .node
}
