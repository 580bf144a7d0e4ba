//! The encodings of documents. All readers take untrusted input.

pub mod bson;
mod builder;
pub mod cbor;
pub mod pieces;
pub mod text;

pub use builder::{Builder, Built, Container, Parsed};
