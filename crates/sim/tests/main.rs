//! The integration tests of this crate, in one binary to keep the build short.

mod planted;
mod regressions;
mod seeds;
mod settings;
mod versions;
