//! The integration tests of this crate, in one binary to keep the build short.

#![allow(clippy::unwrap_used, reason = "a failure of a test is a panic")]

mod balance;
mod changes;
mod encoding;
mod families;
mod layouts;
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
mod resize;
