//! The fields of a document that a reply or an aggregation gets.

mod highlight;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use json::{Kind, View};

use self::highlight::Marker;
use crate::index::Cells;
use crate::query::Query;
use crate::schema::{FieldId, FieldKind, Identifier, KeyType, Schema};
use crate::source::{self, KEY, Source};
use crate::{Error, Value, Work};

/// The most names in `RETURN` or `LOAD`.
pub const NAMED_MAX: usize = 4096;
/// The most bytes that are loaded from one document, with all repetitions and highlighting.
pub const LOADED_BYTES_MAX: usize = 512 << 20;

/// The steps of [`json::Work`] in one of [`Work`].
const JSON_STEPS: usize = 4;

/// Names with their values.
pub type Fields = Vec<(Vec<u8>, Value)>;

/// `RETURN` or `LOAD`.
#[derive(Clone, Debug, Default)]
pub struct Projection {
    /// All fields of a hash, or a JSON document as `$`. They follow the named ones, and do not repeat them.
    pub has_all: bool,
    /// An attribute's name, a hash's field or a JSON path, each with its name in the result. Of those with one name, the first counts.
    pub named: Vec<(Vec<u8>, Vec<u8>)>,
    /// From dialect 3 on, a JSON value is an array of all matches.
    pub has_all_matches: bool,
    /// For aggregations: the value of a `NUMERIC` attribute is a number, and not only its text.
    pub has_numbers: bool,
    /// The index has all that is wanted, as the sort keys of these fields, one for each of `named`. See [`Index::visit_hits`](crate::index::Index::visit_hits).
    pub sortable: Option<Vec<FieldId>>,
    /// `HIGHLIGHT`.
    pub highlight: Option<Highlight>,
    /// `SUMMARIZE`.
    pub summary: Option<Summary>,
}

/// `HIGHLIGHT`.
#[derive(Clone, Debug)]
pub struct Highlight {
    /// None for all `TEXT` fields.
    pub fields: Vec<Vec<u8>>,
    /// Before and after each match.
    pub tags: (Vec<u8>, Vec<u8>),
}

/// `SUMMARIZE`.
#[derive(Clone, Debug)]
pub struct Summary {
    /// None for all `TEXT` fields.
    pub fields: Vec<Vec<u8>>,
    /// `FRAGS`.
    pub fragments: usize,
    /// `LEN`, in words.
    pub length: usize,
    /// `SEPARATOR`.
    pub separator: Vec<u8>,
}

/// A projection that is prepared for many documents.
pub struct Loader<'l> {
    projection: &'l Projection,
    schema: &'l Schema,
    columns: Vec<Column<'l>>,
    /// The names in the result that [`Projection::has_all`] leaves out.
    taken: BTreeSet<&'l [u8]>,
    marker: Option<Marker<'l>>,
}

/// One of [`Projection::named`].
struct Column<'l> {
    position: u16,
    name: &'l [u8],
    /// `None` for the key.
    identifier: Option<Identifier>,
    is_numeric: bool,
}

/// What the loading of one document may still take.
struct Budget<'w> {
    work: &'w mut Work,
    bytes: usize,
}

impl Budget<'_> {
    /// Counts bytes before they are copied.
    fn copy(&mut self, bytes: usize) -> Result<(), Error> {
        self.work.spend(4 + bytes as u64 / 16)?;
        self.bytes = self.bytes.checked_sub(bytes).ok_or_else(|| {
            let limit = LOADED_BYTES_MAX >> 20;
            Error::Invalid(format!(
                "The returned fields of a document exceed {limit} MiB"
            ))
        })?;
        Ok(())
    }

    fn select<'v>(&mut self, path: &json::Path, root: View<'v>) -> Result<Vec<View<'v>>, Error> {
        let left = usize::try_from(self.work.left()).unwrap_or(usize::MAX);
        let mut work = json::Work::within(left.saturating_mul(JSON_STEPS));
        let found = path.select(root, &mut work);
        self.work.spend(1 + (work.steps() / JSON_STEPS) as u64)?;
        found.map_err(|error| Error::Invalid(error.to_string()))
    }

    /// The value of a hash's field, or the first match of a path.
    fn first(
        &mut self,
        identifier: &Identifier,
        source: Source<'_>,
    ) -> Result<Option<Value>, Error> {
        match (source, &identifier.path) {
            (Source::Hash(hash), None) => (hash.get(&identifier.text))
                .map(|text| self.copy(text.len()).map(|()| Value::Text(text.into())))
                .transpose(),
            (Source::Json(root), Some(path)) => (self.select(path, root)?.first())
                .map(|&view| {
                    self.copy(view.size().text_bytes)
                        .map(|()| source::value(view))
                })
                .transpose(),
            _ => Ok(None),
        }
    }

    /// The JSON text of an array of these, with their strings marked.
    fn array(&mut self, elements: &[View<'_>], mark: Option<Mark<'_>>) -> Result<Vec<u8>, Error> {
        self.copy(elements.iter().map(|it| it.size().text_bytes + 1).sum())?;
        let mut text = vec![b'['];
        for (at, element) in elements.iter().enumerate() {
            text.extend((at > 0).then_some(b','));
            match (mark, element.kind()) {
                (Some(mark), Kind::String) => {
                    let marked = mark(
                        element.string().unwrap_or_default().into_owned().into(),
                        self,
                    )?;
                    let marked = String::from_utf8_lossy(&marked);
                    text.extend(["\"", &json::escape(&marked), "\""].concat().bytes());
                }
                (Some(_), Kind::Array) => {
                    let inner = Vec::from_iter(element.children().map(|it| it.value));
                    text.extend(self.array(&inner, mark)?);
                }
                _ => text.extend_from_slice(element.to_text().as_bytes()),
            }
        }
        text.push(b']');
        Ok(text)
    }
}

/// Highlights or summarizes a text of one field.
type Mark<'m> = &'m dyn Fn(Vec<u8>, &mut Budget<'_>) -> Result<Vec<u8>, Error>;

impl<'l> Loader<'l> {
    /// The query has the words to highlight.
    ///
    /// # Errors
    /// A path is invalid, or a field cannot be highlighted.
    pub fn new(
        projection: &'l Projection,
        schema: &'l Schema,
        query: &'l Query,
    ) -> Result<Loader<'l>, Error> {
        if projection.named.len() > NAMED_MAX {
            return Err(Error::Invalid(format!(
                "RETURN and LOAD are limited to {NAMED_MAX} fields"
            )));
        }
        let (mut columns, mut taken) = (Vec::new(), BTreeSet::new());
        let marker = Marker::new(projection, schema, query)?;
        // The text of a whole JSON document has no marks, so its marked fields stand beside it.
        let beside = (schema.fields.iter())
            .filter(|_| projection.has_all && schema.key_type == KeyType::Json)
            .filter(|field| (marker.as_ref()).is_some_and(|it| it.marks(&field.identifier.text)))
            .map(|field| (&field.name, &field.name));
        let named = projection.named.iter().map(|(wanted, name)| (wanted, name));
        for ((wanted, name), position) in named.chain(beside).zip(0..=u16::MAX) {
            let attribute = schema.field(wanted).map(|it| it.1);
            let identifier = match attribute {
                Some(field) => Some(field.identifier.clone()),
                None if wanted == KEY => None,
                None if schema.key_type == KeyType::Json && !wanted.starts_with(b"$") => continue,
                None => Some(Identifier::parse(wanted, schema.key_type)?),
            };
            if taken.insert(name.as_slice()) {
                let is_numeric = attribute.is_some_and(|it| it.kind == FieldKind::Numeric);
                columns.push(Column {
                    position,
                    name,
                    identifier,
                    is_numeric,
                });
            }
        }
        if schema.key_type == KeyType::Hash {
            // As in Redis, these are not part of the content.
            let hidden = schema.language_field.iter().chain(&schema.score_field);
            let hidden = hidden.chain(&schema.payload_field);
            taken.extend(hidden.map(|it| it.text.as_slice()));
        }
        Ok(Loader {
            projection,
            schema,
            columns,
            taken,
            marker,
        })
    }

    /// The fields that the document has. A JSON null is [`Value::Null`]; without [`Projection::has_numbers`], all others are texts.
    ///
    /// # Errors
    /// [`Error::OutOfWork`], or they exceed [`LOADED_BYTES_MAX`] or a limit of paths.
    pub fn load(&self, key: &[u8], source: Source<'_>, work: &mut Work) -> Result<Fields, Error> {
        let bytes = LOADED_BYTES_MAX;
        let budget = &mut Budget { work, bytes };
        let mut language = Value::Null;
        if let (Some(_), Some(identifier)) = (&self.marker, &self.schema.language_field) {
            language = budget.first(identifier, source)?.unwrap_or_default();
        }
        let language = source::language(self.schema, &language);
        let mark = |identifier: &[u8], text, budget: &mut Budget<'_>| match &self.marker {
            Some(marker) => marker.apply(identifier, text, language, budget),
            None => Ok(text),
        };

        let mut fields = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            budget.copy(column.name.len())?;
            let value = match &column.identifier {
                Some(identifier) => {
                    let mark: Mark<'_> = &|text, budget| mark(&identifier.text, text, budget);
                    let is_marked =
                        (self.marker.as_ref()).is_some_and(|it| it.marks(&identifier.text));
                    self.value(
                        (identifier, column.is_numeric),
                        source,
                        is_marked.then_some(mark),
                        budget,
                    )?
                }
                None => Some(budget.copy(key.len()).map(|()| Value::Text(key.to_vec()))?),
            };
            fields.extend(value.map(|it| (column.name.to_vec(), it)));
        }
        match source {
            _ if !self.projection.has_all => {}
            Source::Hash(hash) => {
                let mut add = |name: &[u8], text: &[u8]| {
                    budget.copy(name.len() + text.len())?;
                    if !self.taken.contains(name) {
                        fields.push((
                            name.to_vec(),
                            Value::Text(mark(name, text.to_vec(), budget)?),
                        ));
                    }
                    Ok(())
                };
                let mut outcome = Ok(());
                hash.for_each(&mut |name, text| {
                    if outcome.is_ok() {
                        outcome = add(name, text);
                    }
                });
                outcome?;
            }
            Source::Json(_) if self.taken.contains(&b"$"[..]) => {}
            Source::Json(root) if self.projection.has_all_matches => {
                fields.push((b"$".to_vec(), Value::Text(budget.array(&[root], None)?)));
            }
            Source::Json(root) => {
                budget.copy(root.size().text_bytes)?;
                fields.push((
                    b"$".to_vec(),
                    Value::Text(root.to_text().into_owned().into()),
                ));
            }
        }
        Ok(fields)
    }

    /// The first field of a hash, or path, that it reads.
    pub fn first_identifier(&self) -> Option<&[u8]> {
        (self.columns.iter()).find_map(|it| Some(&it.identifier.as_ref()?.text[..]))
    }

    /// Appends the named fields that the document has, without highlighting.
    ///
    /// # Errors
    /// As [`Loader::load`].
    pub fn add_cells(
        &self,
        (key, source): (&[u8], Source<'_>),
        cells: &mut Cells,
        work: &mut Work,
    ) -> Result<(), Error> {
        let bytes = LOADED_BYTES_MAX;
        let budget = &mut Budget { work, bytes };
        for column in &self.columns {
            budget.copy(column.name.len())?;
            let value = match &column.identifier {
                Some(it) => self.value((it, column.is_numeric), source, None, budget)?,
                None => Some(budget.copy(key.len()).map(|()| Value::Text(key.to_vec()))?),
            };
            cells.extend(value.map(|it| (column.position, it)));
        }
        Ok(())
    }

    fn value(
        &self,
        (identifier, is_numeric): (&Identifier, bool),
        source: Source<'_>,
        mark: Option<Mark<'_>>,
        budget: &mut Budget<'_>,
    ) -> Result<Option<Value>, Error> {
        let has_numbers = self.projection.has_numbers;
        let value = match (source, &identifier.path) {
            (Source::Json(root), Some(path)) => {
                let matches = budget.select(path, root)?;
                let Some(&first) = matches.first() else {
                    return Ok(None);
                };
                let is_one_number =
                    is_numeric && matches.len() == 1 && first.kind() == Kind::Number;
                if self.projection.has_all_matches && !(has_numbers && is_one_number) {
                    return Ok(Some(Value::Text(budget.array(&matches, mark)?)));
                }
                budget.copy(first.size().text_bytes)?;
                match source::value(first) {
                    value if has_numbers || value.number().is_none() => Some(value),
                    number => number.to_text().map(|it| Value::Text(it.into())),
                }
            }
            _ if is_numeric && has_numbers => {
                budget.first(identifier, source)?.map(source::numeric)
            }
            _ => budget.first(identifier, source)?,
        };
        match (value, mark) {
            (Some(Value::Text(text)), Some(mark)) => Ok(Some(Value::Text(mark(text, budget)?))),
            (value, _) => Ok(value),
        }
    }
}
