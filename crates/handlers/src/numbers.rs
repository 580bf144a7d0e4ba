//! Parses and prints floating-point numbers as Redis does.

pub(crate) mod float80;
pub mod score;
