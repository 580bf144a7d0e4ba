//! Reads the values of a schema's fields from a hash or a JSON document.

use std::borrow::Cow;

use crate::schema::Schema;
use crate::text::Language;

/// The fields of a hash.
pub trait Hash {
    /// The value of one.
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>>;
    /// Visits all of them with their values.
    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8]));
}

/// The value of a key.
#[derive(Clone, Copy)]
pub enum Source<'s> {
    /// A hash.
    Hash(&'s dyn Hash),
    /// A JSON document.
    Json(json::View<'s>),
}

/// What one field of a document has. JSON can give several values.
#[derive(Clone, Debug, PartialEq)]
pub enum Values {
    /// The document lacks it, or has null.
    Missing,
    /// As they stand, without tokenizing.
    Texts(Vec<Vec<u8>>),
    /// The tags, split, trimmed, and in lower case unless the field is case-sensitive; and the first value as it stands.
    Tags(Vec<Vec<u8>>, Vec<u8>),
    /// None is NaN.
    Numbers(Vec<f64>),
    /// Longitudes and latitudes.
    Points(Vec<(f64, f64)>),
    /// Each has the field's dimensions.
    Vectors(Vec<Vec<f32>>),
}

/// What an index takes from a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Extracted {
    /// For each field of the schema.
    pub fields: Vec<Values>,
    /// For its stems.
    pub language: Language,
    /// Between 0 and 1.
    pub score: f64,
}

/// `Ok(None)` if the key has another type, or fails the schema's filter.
///
/// # Errors
/// A value does not fit its field, so that the whole document is not indexed. The text names the field.
pub fn extract(
    schema: &Schema,
    key: &[u8],
    source: Source<'_>,
) -> Result<Option<Extracted>, String> {
    todo!()
}
