//! The parts of a key that writes have changed. A schema that reads none of them extracts the same document as before.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use json::{Kind, Location, Node, Step, View};

use super::{
    DOCUMENT_BYTES_MAX, Found, KEY, PATH_STEPS_MAX, PATH_STEPS_PER_BYTE, Reader, Source, Usage,
    Values, from_json, values,
};
use crate::schema::{Field, FieldId, FieldKind, Identifier, Schema};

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
    /// A JSON array of at least two elements, with those that were removed from it and those that were inserted. None is an array or an
    /// object.
    Splice(Location, [Vec<Node>; 2]),
}

/// The change of one field of a document.
#[derive(Clone, Debug, PartialEq)]
pub enum Amendment {
    /// All its new values.
    Values(Values),
    /// The tags of an array have changed.
    Spliced {
        /// For each tag, the number of its insertions less that of its removals.
        differences: BTreeMap<Vec<u8>, isize>,
        /// As in [`Values::Tags`].
        first: Vec<u8>,
    },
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

    /// Adds the JSON value at a location, or only one `member` of it.
    pub fn add_value(&mut self, location: &[Step], member: Option<&json::Name>) {
        let member = member.cloned().map(Step::Member);
        let steps = || location.iter().chain(&member);
        if steps().next().is_none() {
            *self = Touched::whole();
        } else if self.reserve(location_bytes(steps())) {
            self.parts.push(Part::Value(steps().cloned().collect()));
        }
    }

    /// Adds the replacement of a range of elements in the array at a location, given that array before the change. Returns false and adds
    /// nothing unless an index may follow it without reading the array again.
    pub fn add_splice(
        &mut self,
        (location, array): (&[Step], View<'_>),
        range: Range<usize>,
        inserted: &[Node],
    ) -> bool {
        // The only element of an array could be the array that a field reads.
        if array.kind() != Kind::Array || array.len() < 2 {
            return false;
        }
        let removed = || (array.children_from(range.start).take(range.len())).map(|it| it.value);
        let mut bytes = location_bytes(location.iter());
        let fits = removed().chain(inserted.iter().map(Node::view)).all(|it| {
            bytes += size_of::<Node>() + it.size().text_bytes;
            !matches!(it.kind(), Kind::Array | Kind::Object) && bytes <= BYTES_MAX
        });
        if fits && self.reserve(bytes) {
            let elements = [removed().map(View::to_node).collect(), inserted.to_vec()];
            self.parts.push(Part::Splice(location.to_vec(), elements));
        }
        fits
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
        self.is_whole() || self.parts.iter().any(|it| it.reaches(identifier))
    }

    /// The affected fields, unless the schema reads one of the parts for something else than those that it `accepts`.
    fn fields<'s>(
        &self,
        schema: &'s Schema,
        accepts: impl Fn(&FieldKind) -> bool,
    ) -> Option<Vec<(FieldId, &'s Field)>> {
        let fields = (0..).zip(&schema.fields);
        let fields = Vec::from_iter(fields.filter(|(_, it)| self.reaches(&it.identifier)));
        let is_accepted = fields.iter().all(|(_, it)| accepts(&it.kind));
        (is_accepted && !properties(schema).any(|it| self.reaches(&it))).then_some(fields)
    }

    /// The usage of the affected fields of a key, if they are all valid and `NUMERIC`.
    pub fn numbers_usage(&self, schema: &Schema, source: Source<'_>) -> Option<Usage> {
        let fields = self.fields(schema, |it| *it == FieldKind::Numeric)?;
        let read = self.read(schema, (source, Usage::default()), &fields, |_| false)?;
        Some(read.1)
    }

    /// Reads the affected fields of a key that was extracted with at most that usage before these changes. Returns them with a new upper
    /// bound of the usage. Returns `None` unless an extraction is sure to succeed, and to differ only in these fields, which are `NUMERIC`
    /// or `TAG`. Only a field that `follows_splices` gets an [`Amendment::Spliced`].
    pub fn amendments(
        &self,
        schema: &Schema,
        (source, usage): (Source<'_>, Usage),
        follows_splices: impl Fn(FieldId) -> bool,
    ) -> Option<(Vec<(FieldId, Amendment)>, Usage)> {
        let accepts = |it: &FieldKind| matches!(it, FieldKind::Numeric | FieldKind::Tag { .. });
        let fields = self.fields(schema, accepts).filter(|_| !self.is_whole())?;
        self.read(schema, (source, usage), &fields, follows_splices)
    }

    fn read(
        &self,
        schema: &Schema,
        (source, mut usage): (Source<'_>, Usage),
        fields: &[(FieldId, &Field)],
        follows_splices: impl Fn(FieldId) -> bool,
    ) -> Option<(Vec<(FieldId, Amendment)>, Usage)> {
        let (mut reader, mut all) = (Reader::new(source), Vec::new());
        for &(id, field) in fields {
            let spliced = (matches!(field.kind, FieldKind::Tag { .. }) && follows_splices(id))
                .then(|| self.spliced(field, source, &mut usage));
            if let Some(spliced) = spliced.flatten() {
                all.push((id, spliced));
                continue;
            }
            let found = reader.find(&field.identifier).ok()?;
            usage.bytes += found.size_bytes(&field.kind);
            all.push((id, Amendment::Values(values(field, found).ok()?)));
        }
        usage.steps += reader.work.steps();
        let fits = usage.bytes <= DOCUMENT_BYTES_MAX && paths_fit(schema, source, usage.steps);
        fits.then_some((all, usage))
    }

    /// The change of a `TAG` field that has the elements of one array, if only splices of that array have affected it.
    fn spliced(&self, field: &Field, source: Source<'_>, usage: &mut Usage) -> Option<Amendment> {
        let (Source::Json(root), Some(path)) = (source, &field.identifier.path) else {
            return None;
        };
        let (mut differences, mut array) = (BTreeMap::new(), None);
        for part in self.parts.iter().filter(|it| it.reaches(&field.identifier)) {
            let Part::Splice(location, [removed, inserted]) = part else {
                return None;
            };
            array = Some(Some(location).filter(|it| path.names_or_spreads(it))?);
            for (elements, sign) in [(removed, -1), (inserted, 1)] {
                let views = Vec::from_iter(elements.iter().map(Node::view));
                if let Values::Tags(tags, _) = from_json(field, views).ok()? {
                    (tags.into_iter()).for_each(|it| *differences.entry(it).or_insert(0) += sign);
                }
            }
            let found = Found::Matches(inserted.iter().map(Node::view).collect());
            let bytes = found.size_bytes(&field.kind);
            // That covers the steps to visit and to copy each element.
            (usage.bytes, usage.steps) = (usage.bytes + bytes, usage.steps + bytes);
        }
        let first = root.at(array?)?.children().next()?.value;
        match from_json(field, vec![first]).ok()? {
            Values::Tags(_, first) => Some(Amendment::Spliced { differences, first }),
            _ => None,
        }
    }
}

impl Part {
    fn reaches(&self, identifier: &Identifier) -> bool {
        match (self, &identifier.path) {
            (Part::Field(field), None) => **field == identifier.text,
            (Part::Value(at) | Part::Splice(at, _), Some(path)) => path.may_read(at),
            _ => false,
        }
    }
}

/// About the memory of a part at that location.
fn location_bytes<'s>(location: impl Iterator<Item = &'s Step>) -> usize {
    let bytes = location.map(|step| match step {
        Step::Member(name) => 24 + name.text_bytes(),
        Step::Element(_) => 24,
    });
    32 + bytes.sum::<usize>()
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
