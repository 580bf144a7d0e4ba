//! The definition of an index.

use std::fmt;
use std::sync::Arc;

use crate::Error;
use crate::expression::Expression;
use crate::text::{Language, StopWords};

/// The type of the keys that an index has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Hashes.
    Hash,
    /// JSON documents.
    Json,
}

/// What `FT.CREATE` and `FT.ALTER` have defined.
#[derive(Clone, Debug)]
pub struct Schema {
    /// `ON`.
    pub key_type: KeyType,
    /// At least one, which may be empty.
    pub prefixes: Vec<Vec<u8>>,
    /// `FILTER`, with its text.
    pub filter: Option<(String, Expression)>,
    /// `LANGUAGE`.
    pub language: Language,
    /// `LANGUAGE_FIELD`.
    pub language_field: Option<Identifier>,
    /// `SCORE`.
    pub default_score: f64,
    /// `SCORE_FIELD`.
    pub score_field: Option<Identifier>,
    /// `STOPWORDS`.
    pub stop_words: StopWords,
    /// Those of `NOOFFSETS`, `NOHL`, `NOFIELDS`, `NOFREQS` and `MAXTEXTFIELDS` that were given. They are hints, and change no result.
    pub options: Vec<&'static str>,
    /// At least one. A [`FieldId`] is a position here.
    pub fields: Vec<Field>,
}

/// A position in [`Schema::fields`].
pub type FieldId = u16;

/// Where a document has a value: the field of a hash, or a JSON path.
#[derive(Clone)]
pub struct Identifier {
    /// As it was given.
    pub text: Vec<u8>,
    /// For JSON documents.
    pub path: Option<Arc<json::Path>>,
}

impl fmt::Debug for Identifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.text.escape_ascii())
    }
}

/// An attribute of a schema.
#[derive(Clone, Debug)]
pub struct Field {
    /// Where documents have it.
    pub identifier: Identifier,
    /// Its name in queries: the alias, or else the identifier.
    pub name: Vec<u8>,
    /// Its type.
    pub kind: FieldKind,
    /// `SORTABLE`.
    pub is_sortable: bool,
    /// `UNF`: it sorts without lower-casing.
    pub is_unnormalized: bool,
    /// Unless `NOINDEX`.
    pub is_indexed: bool,
    /// `INDEXEMPTY`.
    pub indexes_empty: bool,
    /// `INDEXMISSING`.
    pub indexes_missing: bool,
    /// `WITHSUFFIXTRIE`, which is a hint.
    pub has_suffix_trie: bool,
}

/// The type of a field.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldKind {
    /// `TEXT`.
    Text {
        /// `WEIGHT`.
        weight: f64,
        /// Unless `NOSTEM`.
        stems: bool,
    },
    /// `TAG`.
    Tag {
        /// `SEPARATOR`. JSON has none by default.
        separator: Option<u8>,
        /// `CASESENSITIVE`.
        is_case_sensitive: bool,
    },
    /// `NUMERIC`.
    Numeric,
    /// `GEO`.
    Geo,
    /// `VECTOR`.
    Vector(VectorField),
}

/// The attributes of a `VECTOR` field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorField {
    /// `TYPE`.
    pub element: vectors::Element,
    /// `DIM`.
    pub dimensions: usize,
    /// `DISTANCE_METRIC`.
    pub metric: vectors::Metric,
    /// For `HNSW`; `None` for `FLAT`.
    pub graph: Option<vectors::Graph>,
    /// `EF_RUNTIME`.
    pub ef_runtime: usize,
}

impl Schema {
    /// Reads the arguments of `FT.CREATE` after the name of the index. Those of `FT.ALTER` after `SCHEMA ADD` can be appended to them.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(args: &[&[u8]]) -> Result<Schema, Error> {
        todo!()
    }

    /// The field with that name.
    pub fn field(&self, name: &[u8]) -> Option<(FieldId, &Field)> {
        (0..)
            .zip(&self.fields)
            .find(|(_, field)| field.name == name)
    }

    /// Whether the key has one of its prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
