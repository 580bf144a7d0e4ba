//! The definition of an index.

mod parse;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use vectors::{Element, Metric};

use crate::Error;
use crate::expression::Expression;
use crate::text::{Language, StopWords};

/// The most fields of a schema.
pub const FIELDS_MAX: usize = 1024;
/// The most prefixes of a schema.
pub const PREFIXES_MAX: usize = 1024;
/// The most stop words of a schema.
pub const STOP_WORDS_MAX: usize = 1024;
/// The longest identifier, alias, prefix or stop word.
pub const NAME_BYTES_MAX: usize = 4096;
/// The largest `WEIGHT` of a field.
pub const WEIGHT_MAX: f64 = 1e9;
/// The largest `DIM`.
pub const DIMENSIONS_MAX: usize = 32_768;
/// The largest `M`.
pub const LINKS_MAX: usize = 512;
/// The largest `EF_CONSTRUCTION`, which bounds the time for linking one vector.
pub const EF_CONSTRUCTION_MAX: usize = 4096;
/// The largest `EF_RUNTIME` of a field.
pub const EF_RUNTIME_MAX: usize = 1_000_000;

const ELEMENTS: [(&str, Element); 6] = [
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BFloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

const METRICS: [(&str, Metric); 3] = [
    ("L2", Metric::L2),
    ("IP", Metric::InnerProduct),
    ("COSINE", Metric::Cosine),
];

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
    /// `PAYLOAD_FIELD`.
    pub payload_field: Option<Identifier>,
    /// `INDEXALL`. `ENABLE` asks for a list of all documents, which every index has.
    pub indexes_all: Option<bool>,
    /// `STOPWORDS`.
    pub stop_words: StopWords,
    /// Those of `NOOFFSETS`, `NOHL`, `NOFIELDS`, `NOFREQS` and `MAXTEXTFIELDS` that were given. They change no result, but the first two forbid `HIGHLIGHT` and `SUMMARIZE`.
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

impl Identifier {
    /// # Errors
    /// It is not a valid path, for JSON documents.
    pub fn parse(text: &[u8], key_type: KeyType) -> Result<Identifier, Error> {
        let invalid = |reason: &dyn fmt::Display| {
            Error::Invalid(format!("Invalid JSONPath '{}': {reason}", shown(text)))
        };
        let path = match key_type {
            KeyType::Hash => None,
            KeyType::Json => {
                let text = str::from_utf8(text).map_err(|it| invalid(&it))?;
                Some(Arc::new(
                    json::Path::parse(text).map_err(|it| invalid(&it))?,
                ))
            }
        };
        let text = text.to_vec();
        Ok(Identifier { text, path })
    }
}

/// The start of a client's argument, for an error message of one line.
pub(crate) fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(128)]).replace(char::is_control, " ")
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
    /// `UNF`: it sorts without lower-casing. As in Redis, `SORTABLE` implies it for JSON, numbers and case-sensitive tags.
    pub is_unnormalized: bool,
    /// Unless `NOINDEX`.
    pub is_indexed: bool,
    /// `INDEXEMPTY`.
    pub indexes_empty: bool,
    /// `INDEXMISSING`.
    pub indexes_missing: bool,
    /// `PHONETIC`. As in Redis, all its matchers are the same.
    pub is_phonetic: bool,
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

impl FieldKind {
    /// As in `FT.CREATE`.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

/// The attributes of a `VECTOR` field. `INITIAL_CAP`, `BLOCK_SIZE` and `EPSILON` are hints, which are checked and not kept.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorField {
    /// `TYPE`.
    pub element: Element,
    /// `DIM`.
    pub dimensions: usize,
    /// `DISTANCE_METRIC`.
    pub metric: Metric,
    /// For `HNSW`; `None` for `FLAT`.
    pub graph: Option<vectors::Graph>,
    /// `EF_RUNTIME`.
    pub ef_runtime: usize,
}

impl VectorField {
    /// Its `TYPE` as in `FT.CREATE`.
    pub fn element_name(&self) -> &'static str {
        let found = ELEMENTS.iter().find(|it| it.1 == self.element);
        found.map_or("", |it| it.0)
    }

    /// Its `DISTANCE_METRIC` as in `FT.CREATE`.
    pub fn metric_name(&self) -> &'static str {
        let found = METRICS.iter().find(|it| it.1 == self.metric);
        found.map_or("", |it| it.0)
    }
}

impl Field {
    /// Whether a `TAG` field can be searched for this tag.
    pub(crate) fn indexes_tag(&self, tag: &[u8]) -> bool {
        self.is_indexed && (self.indexes_empty || !tag.is_empty())
    }
}

impl Schema {
    /// Reads the arguments of `FT.CREATE` after the name of the index. Those of `FT.ALTER` after `SCHEMA ADD` can be appended to them.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(args: &[&[u8]]) -> Result<Schema, Error> {
        parse::schema(args)
    }

    /// The field with that name.
    pub fn field(&self, name: &[u8]) -> Option<(FieldId, &Field)> {
        (0..)
            .zip(&self.fields)
            .find(|(_, field)| field.name == name)
    }

    /// Where a document has the property of that name in a `FILTER`, unless the name is an invalid path.
    pub(crate) fn identifier(&self, name: &[u8]) -> Option<Cow<'_, Identifier>> {
        match self.field(name) {
            Some((_, field)) => Some(Cow::Borrowed(&field.identifier)),
            None => Identifier::parse(name, self.key_type).ok().map(Cow::Owned),
        }
    }

    /// Whether the key has one of its prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
