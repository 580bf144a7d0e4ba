//! The parts of a key that writes have changed. A schema that reads none of them extracts the same document as before.

use std::borrow::Cow;

use json::{Location, Step};

use super::{
    DOCUMENT_BYTES_MAX, KEY, PATH_STEPS_MAX, PATH_STEPS_PER_BYTE, Reader, Source, Usage, Values,
    values,
};
use crate::schema::{FieldId, FieldKind, Identifier, Schema};

/// The most memory that the parts may take. With more, the whole key counts as changed.
const BYTES_MAX: usize = 16 << 10;

/// The parts of a key's value that may have changed. The default is none.
#[derive(Clone, Default)]
pub struct Touched {
    parts: Vec<Part>,
    bytes: usize,
}

#[derive(Clone)]
enum Part {
    Field(Box<[u8]>),
    /// A JSON value that was replaced, or a member that was added or removed.
    Value(Location),
}

impl Touched {
    /// The whole value.
    pub fn whole() -> Touched {
        Touched {
            parts: Vec::new(),
            bytes: usize::MAX,
        }
    }

    /// Whether it stands for the whole value.
    pub fn is_whole(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Counts more memory, and returns whether it is within the limit.
    fn reserve(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.is_whole() {
            *self = Touched::whole();
        }
        !self.is_whole()
    }

    /// Adds a field of a hash.
    pub fn add_field(&mut self, field: &[u8]) {
        if self.reserve(32 + field.len()) {
            self.parts.push(Part::Field(field.into()));
        }
    }

    /// Adds the JSON value at a location, or only one `member` of it. An insertion into an array or a removal from it changes the
    /// whole array.
    pub fn add_value(&mut self, location: &[Step], member: Option<&json::Name>) {
        let member = member.cloned().map(Step::Member);
        let steps = || location.iter().chain(&member);
        let bytes = steps().map(|step| match step {
            Step::Member(name) => 24 + name.text_bytes(),
            Step::Element(_) => 24,
        });
        if steps().next().is_none() {
            *self = Touched::whole();
        } else if self.reserve(32 + bytes.sum::<usize>()) {
            self.parts.push(Part::Value(steps().cloned().collect()));
        }
    }

    /// Adds the parts of another write.
    pub fn add(&mut self, other: Touched) {
        if self.reserve(other.bytes) {
            self.parts.extend(other.parts);
        }
    }

    /// False only if the schema reads none of the parts.
    pub fn affects(&self, schema: &Schema) -> bool {
        identifiers(schema).any(|it| self.reaches(&it))
    }

    /// The most steps that [`Touched::affects`] takes.
    pub fn steps(&self, schema: &Schema) -> u64 {
        (schema.fields.len() * self.parts.len()) as u64
    }

    fn reaches(&self, identifier: &Identifier) -> bool {
        let reaches = |part: &Part| match (part, &identifier.path) {
            (Part::Field(field), None) => **field == identifier.text,
            (Part::Value(location), Some(path)) => path.may_read(location),
            _ => false,
        };
        self.is_whole() || self.parts.iter().any(reaches)
    }

    /// Reads the affected fields of a key that was extracted with at most that usage before these changes. Returns them with a new upper
    /// bound of the usage. Returns `None` unless an extraction is sure to succeed, and to differ only in these fields, which are
    /// `NUMERIC`.
    pub fn read_numbers(
        &self,
        schema: &Schema,
        source: Source<'_>,
        mut usage: Usage,
    ) -> Option<(Vec<(FieldId, Values)>, Usage)> {
        let fields = (0..).zip(&schema.fields);
        let fields = Vec::from_iter(fields.filter(|(_, it)| self.reaches(&it.identifier)));
        if fields.iter().any(|(_, it)| it.kind != FieldKind::Numeric)
            || properties(schema).any(|it| self.reaches(&it))
        {
            return None;
        }
        let (mut reader, mut numbers) = (Reader::new(source), Vec::new());
        for (id, field) in fields {
            let found = reader.find(&field.identifier).ok()?;
            usage.bytes += found.size_bytes(&field.kind);
            numbers.push((id, values(field, found).ok()?));
        }
        usage.steps += reader.work.steps();
        let fits = usage.bytes <= DOCUMENT_BYTES_MAX && paths_fit(schema, source, usage.steps);
        fits.then_some((numbers, usage))
    }
}

/// Each identifier that an extraction looks up, as often as it does.
fn identifiers(schema: &Schema) -> impl Iterator<Item = Cow<'_, Identifier>> {
    let fields = schema.fields.iter().map(|it| Cow::Borrowed(&it.identifier));
    fields.chain(properties(schema))
}

/// Those of them that are not for a field: for the filter, the language, the score and the payload.
fn properties(schema: &Schema) -> impl Iterator<Item = Cow<'_, Identifier>> {
    let names = schema.filter.iter().flat_map(|(_, it)| it.properties());
    let names = names.filter(|name| *name != KEY);
    let others = [
        &schema.language_field,
        &schema.score_field,
        &schema.payload_field,
    ];
    (names.filter_map(|name| schema.identifier(name)))
        .chain(others.into_iter().flatten().map(Cow::Borrowed))
}

/// Whether the paths of a schema are sure to stay within their limit of work, if they took at most `steps` when each was last evaluated.
/// Changes that they do not read can lower the limit, and lengthen the texts that they scan.
fn paths_fit(schema: &Schema, source: Source<'_>, steps: usize) -> bool {
    let Source::Json(root) = source else {
        return true;
    };
    let text_bytes = root.size().text_bytes;
    let segments = identifiers(schema).filter_map(|it| Some(it.path.as_ref()?.segments()));
    json::Path::steps_after_changes(steps, segments.sum(), text_bytes)
        <= PATH_STEPS_MAX + PATH_STEPS_PER_BYTE * text_bytes
}
