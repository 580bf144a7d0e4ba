//! JSON documents that are cheap to share and to change, their encodings, and paths into them.
//!
//! A [`Node`] owns a value and a [`View`] reads one. A [`Path`] selects views, or the locations to change. Results, sizes and counted
//! [`Work`] depend only on the content, and are part of the format. This crate knows neither keys nor replies.

pub mod codec;
mod document;
mod limits;
mod number;
mod path;
mod precision;
mod text;
mod vector;

pub use document::{
    Batch, Child, Cost, Kind, Name, Node, Numeral, Printer, Replacements, Size, Step, Style, View,
};
pub use limits::{DEPTH_MAX, Error, TEXT_BYTES_MAX, Work};
pub use number::{Number, Numbers, Operator};
pub use path::{Location, Path};
pub use precision::Precision;
pub use text::escape;
