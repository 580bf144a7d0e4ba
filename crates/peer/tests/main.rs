//! The integration tests of this crate, in one binary to keep the build short.

mod feed;
mod frames;
mod loopback;
mod node;
mod wires;
