//! The integration tests of this crate, in one binary to keep the build short.

mod feed;
mod parser;
mod replies;
