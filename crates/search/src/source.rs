//! Reads the values of a schema's fields from a hash or a JSON document.
//!
//! A path may match several values, or one array of them. Nulls among them are skipped. Whether a document fails depends only on its content.

#[cfg(test)]
pub(crate) mod tests;
mod touched;

use std::borrow::Cow;

use json::{Kind, View};
use vectors::Element;

pub use self::touched::{Amendment, Touched};
use crate::Value;
use crate::expression::Expression;
use crate::schema::{Field, FieldId, FieldKind, Identifier, KeyType, Schema, VectorField, shown};
use crate::text::{Language, lower_case};
use crate::value::{is_plain_integer, rounding_error};

/// The steps of [`json::Work`] that the paths of a schema may take in one document, besides [`PATH_STEPS_PER_BYTE`].
pub const PATH_STEPS_MAX: usize = 4_000_000;
/// The further steps for each byte of the document's text.
pub const PATH_STEPS_PER_BYTE: usize = 32;

/// The most that a schema may take from one key, by [`size_bytes`]. A shard indexes a key without a pause.
pub const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// Each value and each tag counts this much more.
const VALUE_BYTES: usize = 16;
/// The name under which filters and replies have the key.
pub(crate) const KEY: &[u8] = b"__key";

/// The latitudes beyond this have no geohash, and Redis refuses them.
const LATITUDE_MAX: f64 = 85.051_128_78;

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
    Json(View<'s>),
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
    /// None is NaN. The first comes as it stands too if the index needs that: to sort an integer that no double holds, or for an
    /// aggregation that reads it there.
    Numbers(Vec<f64>, Vec<u8>),
    /// Longitudes and latitudes.
    Points(Vec<(f64, f64)>),
    /// Each has the field's dimensions.
    Vectors(Vec<Vec<f64>>),
}

/// The value of a hash's field, or the matches of a path.
enum Found<'s> {
    Text(Option<Cow<'s, [u8]>>),
    Matches(Vec<View<'s>>),
}

impl Found<'_> {
    /// See [`size_bytes`].
    fn size_bytes(&self, kind: &FieldKind) -> usize {
        let tags = |text: &[u8]| match kind {
            FieldKind::Tag {
                separator: Some(separator),
                ..
            } => text.split(|it| it == separator).count() - 1,
            _ => 0,
        };
        let of_json = |view: &View<'_>| match kind {
            FieldKind::Tag {
                separator: Some(_), ..
            } => tags(view.to_text().as_bytes()),
            _ => 0,
        };
        let (bytes, values) = match (self, kind) {
            (Found::Text(None), _) => (0, 0),
            (Found::Text(Some(_)), FieldKind::Vector(it)) => (8 * it.dimensions, 1),
            (Found::Matches(all), FieldKind::Vector(it)) => {
                (8 * it.dimensions * all.len(), all.len())
            }
            (Found::Text(Some(text)), _) => (text.len(), 1 + tags(text)),
            (Found::Matches(all), _) => (
                all.iter().map(|it| it.size().text_bytes).sum(),
                all.iter().map(|it| elements(*it) + of_json(it)).sum(),
            ),
        };
        bytes + VALUE_BYTES * values
    }
}

fn has_separator(kind: &FieldKind) -> bool {
    matches!(kind, FieldKind::Tag { separator, .. } if separator.is_some())
}

/// The number of values that a match stands for.
fn elements(view: View<'_>) -> usize {
    match view.kind() {
        Kind::Array => view.len(),
        _ => 1,
    }
}

/// The size of the fields and the payload that a schema takes from a key, and the steps that this has taken. A vector counts 8 bytes
/// per element, and a path that exceeds its limits nothing. The filter is asked only if that size exceeds the limit.
///
/// Writes are refused by it, so it is part of format 5.
pub fn size_bytes(schema: &Schema, key: &[u8], source: Source<'_>) -> (usize, u64) {
    const PAYLOAD: FieldKind = FieldKind::Text {
        weight: 0.0,
        stems: false,
    };
    if source.key_type() != schema.key_type {
        return (0, 1);
    }
    let (mut reader, mut bytes, mut steps) = (Reader::new(source), 0, 0);
    reader.copies = false;
    let fields = schema.fields.iter().map(|it| (&it.identifier, &it.kind));
    for (identifier, kind) in fields.chain(schema.payload_field.iter().map(|it| (it, &PAYLOAD))) {
        // A schema may name one large value a thousand times.
        if bytes <= 64 * DOCUMENT_BYTES_MAX {
            let measured = reader.long_array_bytes(identifier, kind);
            let own = measured
                .unwrap_or_else(|| reader.find(identifier).map_or(0, |it| it.size_bytes(kind)));
            let is_scanned = match source {
                Source::Hash(_) => matches!(kind, FieldKind::Tag { .. }),
                Source::Json(_) => has_separator(kind),
            };
            (bytes, steps) = (bytes + own, steps + 8 + usize::from(is_scanned) * own / 16);
        }
    }
    reader.copies = true;
    if let Some((_, filter)) = schema
        .filter
        .as_ref()
        .filter(|_| bytes > DOCUMENT_BYTES_MAX)
    {
        steps += bytes / 16;
        bytes *= usize::from(reader.passes(filter, schema, key) != Ok(false));
    }
    (bytes, (steps + reader.work.steps()) as u64)
}

/// What an index takes from a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Extracted {
    /// For each field of the schema.
    pub fields: Vec<Values>,
    /// For its stems.
    pub language: Language,
    /// It is finite.
    pub score: f64,
    /// Empty for none.
    pub payload: Vec<u8>,
}

/// `Ok(None)` if the key has another type, or fails the schema's filter.
///
/// # Errors
/// A value does not fit its field, or all are too large, so that the whole document is not indexed. The text names the field.
pub fn extract(
    schema: &Schema,
    key: &[u8],
    source: Source<'_>,
) -> Result<Option<Extracted>, String> {
    extract_metered(schema, key, source).0
}

/// The parts of its limits that an extraction has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Of [`PATH_STEPS_MAX`] and [`PATH_STEPS_PER_BYTE`].
    pub steps: usize,
    /// Of [`DOCUMENT_BYTES_MAX`].
    pub bytes: usize,
}

/// As [`extract`], with its usage.
pub fn extract_metered(
    schema: &Schema,
    key: &[u8],
    source: Source<'_>,
) -> (Result<Option<Extracted>, String>, Usage) {
    let (mut reader, mut bytes) = (Reader::new(source), 0);
    let extracted = read_fields(schema, key, &mut reader, &mut bytes);
    let steps = reader.work.steps();
    (extracted, Usage { steps, bytes })
}

fn read_fields(
    schema: &Schema,
    key: &[u8],
    reader: &mut Reader<'_>,
    taken_bytes: &mut usize,
) -> Result<Option<Extracted>, String> {
    if reader.source.key_type() != schema.key_type {
        return Ok(None);
    }
    let mut take = |bytes: usize| {
        *taken_bytes += bytes;
        match *taken_bytes <= DOCUMENT_BYTES_MAX {
            true => Ok(()),
            false => Err("the indexed fields of a document may take 16 MiB together"),
        }
    };
    if let Some((_, filter)) = &schema.filter
        && !reader.passes(filter, schema, key)?
    {
        return Ok(None);
    }
    let mut fields = Vec::with_capacity(schema.fields.len());
    for field in &schema.fields {
        let failure = |reason| format!("Field `{}`: {reason}", shown(&field.name));
        let found = reader.find(&field.identifier).map_err(failure)?;
        take(found.size_bytes(&field.kind))?;
        fields.push(values(field, found).map_err(failure)?);
    }
    let score = numeric(reader.optional(schema.score_field.as_ref())?).number();
    let payload = match reader.optional(schema.payload_field.as_ref())? {
        Value::Text(payload) => payload,
        _ => Vec::new(),
    };
    take(payload.len())?;
    Ok(Some(Extracted {
        fields,
        payload,
        language: language(schema, &reader.optional(schema.language_field.as_ref())?),
        score: score
            .filter(|it| it.is_finite())
            .unwrap_or(schema.default_score),
    }))
}

/// The language of a document, given the value of its language field.
pub(crate) fn language(schema: &Schema, value: &Value) -> Language {
    let named = value.to_text().and_then(|name| Language::by_name(&name));
    named.unwrap_or(schema.language)
}

/// The text by which a `TEXT` field sorts: the first of its [`Values::Texts`].
pub fn sort_text(schema: &Schema, field: FieldId, source: Source<'_>) -> Option<Vec<u8>> {
    let field = schema.fields.get(usize::from(field))?;
    let found = Reader::new(source).find(&field.identifier);
    match found.and_then(|it| values(field, it)) {
        Ok(Values::Texts(texts)) if source.key_type() == schema.key_type => {
            texts.into_iter().next()
        }
        _ => None,
    }
}

impl Source<'_> {
    /// The type of its key.
    pub fn key_type(self) -> KeyType {
        match self {
            Source::Hash(_) => KeyType::Hash,
            Source::Json(_) => KeyType::Json,
        }
    }
}

/// One document, and the work that is left for it.
struct Reader<'s> {
    source: Source<'s>,
    work: json::Work,
    /// Whether its caller copies the matches of paths.
    copies: bool,
}

impl<'s> Reader<'s> {
    fn new(source: Source<'s>) -> Reader<'s> {
        let text_bytes = match source {
            Source::Hash(_) => 0,
            Source::Json(root) => root.size().text_bytes,
        };
        let work = json::Work::within(PATH_STEPS_MAX + PATH_STEPS_PER_BYTE * text_bytes);
        Reader {
            source,
            work,
            copies: true,
        }
    }

    fn select(&mut self, identifier: &Identifier, root: View<'s>) -> Result<Vec<View<'s>>, String> {
        let Some(path) = &identifier.path else {
            return Ok(Vec::new());
        };
        let found = path.select(root, &mut self.work).and_then(|found| {
            // Matches can overlap or repeat, so their copies could be far larger than the document.
            let copied = found.iter().filter(|_| self.copies);
            let bytes = copied.map(|it| it.size().text_bytes).sum();
            self.work.spend(bytes).map(|()| found)
        });
        found.map_err(|error| error.to_string())
    }

    fn first(&mut self, identifier: &Identifier) -> Result<Value, String> {
        let value = match self.source {
            Source::Hash(hash) => hash.get(&identifier.text).map(|it| Value::Text(it.into())),
            Source::Json(root) => self.select(identifier, root)?.first().map(|it| value(*it)),
        };
        Ok(value.unwrap_or_default())
    }

    fn optional(&mut self, identifier: Option<&Identifier>) -> Result<Value, String> {
        identifier.map_or(Ok(Value::Null), |it| self.first(it))
    }

    fn passes(&mut self, filter: &Expression, schema: &Schema, key: &[u8]) -> Result<bool, String> {
        let mut values = Vec::new();
        for name in filter.properties() {
            values.push(match schema.field(name) {
                _ if name == KEY => Value::Text(key.to_vec()),
                Some((_, field)) if field.kind == FieldKind::Numeric => {
                    numeric(self.first(&field.identifier)?)
                }
                _ => self.optional(schema.identifier(name).as_deref())?,
            });
        }
        let holds = filter.holds(&|at| &values[at]);
        holds.map_err(|_| "the FILTER needs too much work for this document".to_owned())
    }

    /// The [size](Found::size_bytes) of a field that has all elements of a long array, without visiting them. It is too low only if an
    /// element is an array itself, for which the document fails anyway.
    fn long_array_bytes(&mut self, identifier: &Identifier, kind: &FieldKind) -> Option<usize> {
        const ELEMENTS_MIN: usize = 256;
        let (Source::Json(root), Some(path)) = (self.source, &identifier.path) else {
            return None;
        };
        (!has_separator(kind) && !matches!(kind, FieldKind::Vector(_))).then_some(())?;
        let array = path.spread_array(root, &mut self.work).ok()??;
        let count = array.len();
        // The brackets and the commas do not count.
        (count >= ELEMENTS_MIN).then(|| array.size().text_bytes - (count + 1) + VALUE_BYTES * count)
    }

    fn find(&mut self, identifier: &Identifier) -> Result<Found<'s>, String> {
        match self.source {
            Source::Hash(hash) => Ok(Found::Text(hash.get(&identifier.text))),
            Source::Json(root) => self.select(identifier, root).map(Found::Matches),
        }
    }
}

fn values(field: &Field, found: Found<'_>) -> Result<Values, String> {
    match found {
        Found::Text(Some(text)) => from_texts(field, vec![text.into_owned()]),
        Found::Text(None) => Ok(Values::Missing),
        Found::Matches(matches) => from_json(field, matches),
    }
}

/// A JSON value as expressions see it. A boolean is 0 or 1, and an array or an object is its text.
pub(crate) fn value(view: View<'_>) -> Value {
    match view.kind() {
        Kind::Null => Value::Null,
        Kind::Boolean => Value::Number(f64::from(view.boolean() == Some(true))),
        Kind::Number => view.number().map_or(Value::Null, |it| {
            Value::numeral(it.to_f64(), view.to_text().as_bytes())
        }),
        _ => Value::Text(
            view.string()
                .unwrap_or_else(|| view.to_text())
                .into_owned()
                .into(),
        ),
    }
}

/// Turns the text of a number into that number, and keeps any other value.
pub(crate) fn numeric(value: Value) -> Value {
    match &value {
        Value::Text(text) => match number(text) {
            Some(number) => Value::numeral(number, text),
            None => value,
        },
        _ => value,
    }
}

pub(crate) fn number(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let overflows = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    (!number.is_nan() && !overflows).then_some(number)
}

fn point(text: &[u8]) -> Result<(f64, f64), String> {
    let parse = || {
        let at = text.iter().position(|it| matches!(it, b',' | b' '))?;
        Some((
            number(&text[..at])?,
            number(text[at + 1..].trim_ascii_start())?,
        ))
    };
    match parse() {
        Some(point) if point.0.abs() <= 180.0 && point.1.abs() <= LATITUDE_MAX => Ok(point),
        Some(_) => Err(format!("Invalid geo coordinates: '{}'", shown(text))),
        None => Err(format!("Invalid geo string: '{}'", shown(text))),
    }
}

fn from_texts(field: &Field, texts: Vec<Vec<u8>>) -> Result<Values, String> {
    let each = texts.iter().map(Vec::as_slice);
    match &field.kind {
        FieldKind::Text { .. } => Ok(Values::Texts(texts)),
        &FieldKind::Tag {
            separator,
            is_case_sensitive,
        } => {
            // Without a separator, Redis does not trim either.
            let tags = each
                .flat_map(|text| text.split(|byte| Some(*byte) == separator))
                .map(|tag| separator.map_or(tag, |_| tag.trim_ascii()))
                .filter(|tag| field.indexes_empty || !tag.is_empty())
                .map(|tag| match is_case_sensitive {
                    true => tag.to_vec(),
                    false => lower_case(tag),
                })
                .collect();
            Ok(Values::Tags(
                tags,
                texts.into_iter().next().unwrap_or_default(),
            ))
        }
        FieldKind::Numeric => {
            let invalid = |text| format!("Invalid numeric value: '{}'", shown(text));
            let numbers = each.map(|text| number(text).ok_or_else(|| invalid(text)));
            let numbers = numbers.collect::<Result<_, _>>()?;
            let first = (texts.into_iter().next())
                .filter(|it| field.is_sortable && !is_plain_integer(it) || rounding_error(it) != 0);
            Ok(Values::Numbers(numbers, first.unwrap_or_default()))
        }
        FieldKind::Geo => each
            .map(point)
            .collect::<Result<_, _>>()
            .map(Values::Points),
        FieldKind::Vector(field) => each
            .map(|blob| blob_vector(field, blob))
            .collect::<Result<_, _>>()
            .map(Values::Vectors),
    }
}

fn from_json(field: &Field, mut matches: Vec<View<'_>>) -> Result<Values, String> {
    let is_vector = matches!(field.kind, FieldKind::Vector(_));
    if let [only] = matches[..]
        && only.kind() == Kind::Array
        && !is_vector
    {
        matches = only.children().map(|it| it.value).collect();
    }
    matches.retain(|it| it.kind() != Kind::Null);
    if matches.is_empty() {
        return Ok(Values::Missing);
    }
    let first = matches[0];
    let each = matches.into_iter();
    let mismatch = |view: View<'_>| {
        let (found, wanted) = (view.kind(), field.kind.name());
        format!("Invalid JSON type: {found:?} cannot be indexed as {wanted}")
    };
    match &field.kind {
        FieldKind::Numeric => each
            .map(|view| Ok(view.number().ok_or_else(|| mismatch(view))?.to_f64()))
            .collect::<Result<_, _>>()
            .map(|numbers| {
                let text = Some(first.to_text()).filter(|it| rounding_error(it.as_bytes()) != 0);
                Values::Numbers(numbers, text.unwrap_or_default().as_bytes().to_vec())
            }),
        FieldKind::Vector(field) => each
            .map(|view| match view.kind() {
                Kind::Array => json_vector(field, view),
                _ => Err(mismatch(view)),
            })
            .collect::<Result<_, _>>()
            .map(Values::Vectors),
        kind => {
            let text = |view: View<'_>| match (kind, view.kind()) {
                (FieldKind::Tag { .. }, Kind::Boolean) => Ok(view.to_text().as_bytes().to_vec()),
                _ => Ok(view
                    .string()
                    .ok_or_else(|| mismatch(view))?
                    .into_owned()
                    .into()),
            };
            from_texts(field, each.map(text).collect::<Result<_, String>>()?)
        }
    }
}

fn blob_vector(field: &VectorField, blob: &[u8]) -> Result<Vec<f64>, String> {
    let (found, expected) = (blob.len(), field.dimensions * field.element.size_bytes());
    let vector = field.element.decode(blob, field.dimensions);
    vector.ok_or_else(|| match found == expected {
        true => "Invalid vector element: it is not finite".to_owned(),
        false => format!("Could not add vector with blob size {found} (expected size {expected})"),
    })
}

fn json_vector(field: &VectorField, array: View<'_>) -> Result<Vec<f64>, String> {
    let (found, expected) = (array.len(), field.dimensions);
    if found != expected {
        return Err(format!(
            "Invalid vector length. Expected {expected}, got {found}"
        ));
    }
    // A query's blob has the field's type, so a vector must be rounded to that type to be at distance 0 from itself.
    let round = |number: f64| match field.element {
        Element::Float64 => Some(number),
        Element::Float32 => Some(f64::from(number as f32)),
        Element::Float16 => json::Precision::F16.round(number),
        Element::BFloat16 => json::Precision::BF16.round(number),
        Element::Int8 => Some(number).filter(|it| *it == f64::from(*it as i8)),
        Element::Uint8 => Some(number).filter(|it| *it == f64::from(*it as u8)),
    };
    let mut vector = Vec::with_capacity(expected);
    for (at, child) in array.children().enumerate() {
        let element = child.value.number().and_then(|it| round(it.to_f64()));
        let element = element.filter(|it| it.is_finite());
        vector.push(element.ok_or_else(|| format!("Invalid vector element at index {at}"))?);
    }
    Ok(vector)
}
