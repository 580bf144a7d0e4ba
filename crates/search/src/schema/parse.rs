//! Reads the arguments of `FT.CREATE`. Errors have Redis's texts where it has the same error.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::{
    DIMENSIONS_MAX, EF_CONSTRUCTION_MAX, EF_RUNTIME_MAX, ELEMENTS, FIELDS_MAX, Field, FieldKind,
    Identifier, KeyType, LINKS_MAX, METRICS, NAME_BYTES_MAX, PREFIXES_MAX, STOP_WORDS_MAX, Schema,
    VectorField, WEIGHT_MAX, shown,
};
use crate::Error;
use crate::expression::{Expression, MATCHED_TERMS};
use crate::text::{Language, StopWords};

/// In the order of `FT.INFO`.
const HINTS: [&str; 5] = ["NOFREQS", "NOFIELDS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS"];
const AFTER_IDENTIFIER: [&str; 7] = ["AS", "TEXT", "TAG", "NUMERIC", "GEO", "VECTOR", "GEOSHAPE"];

fn invalid<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Invalid(text.into()))
}

fn unsupported<T>(option: &str) -> Result<T, Error> {
    invalid(format!("{option} is not supported"))
}

fn bad_argument(subject: &str, reason: &str) -> Error {
    Error::Invalid(format!("Bad arguments for {subject}: {reason}"))
}

fn keyword(arg: &[u8]) -> String {
    shown(arg).to_ascii_uppercase()
}

fn name(arg: &[u8]) -> Result<&[u8], Error> {
    match arg.len() <= NAME_BYTES_MAX {
        true => Ok(arg),
        false => invalid(format!(
            "Names, prefixes and stop words are limited to {NAME_BYTES_MAX} bytes"
        )),
    }
}

/// The arguments that are left. A `subject` names an argument in errors.
struct Args<'a>(&'a [&'a [u8]]);

impl<'a> Args<'a> {
    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    fn take(&mut self, word: &str) -> bool {
        let is_next = |it: &&[u8]| it.eq_ignore_ascii_case(word.as_bytes());
        self.0.first().is_some_and(is_next) && self.next().is_some()
    }

    fn value(&mut self, subject: &str) -> Result<&'a [u8], Error> {
        self.next()
            .ok_or_else(|| bad_argument(subject, "Expected an argument, but none provided"))
    }

    fn number<T>(&mut self, subject: &str, range: RangeInclusive<T>) -> Result<T, Error>
    where
        T: FromStr + PartialOrd + Display,
    {
        let text = str::from_utf8(self.value(subject)?).ok();
        let reason = match text.and_then(|it| it.parse().ok()) {
            Some(number) if range.contains(&number) => return Ok(number),
            Some(_) => {
                let (least, most) = range.into_inner();
                &format!("Value is outside acceptable bounds ({least} to {most})")
            }
            None => "Could not convert argument to expected type",
        };
        Err(bad_argument(subject, reason))
    }

    fn choice<T: Copy>(&mut self, subject: &str, choices: &[(&str, T)]) -> Result<T, Error> {
        let word = keyword(self.value(subject)?);
        let found = choices.iter().find(|it| it.0 == word).map(|it| it.1);
        found.ok_or_else(|| bad_argument(subject, "Unknown argument"))
    }

    /// A count, and that many names.
    fn names(&mut self, subject: &str, most: usize) -> Result<Vec<Vec<u8>>, Error> {
        (0..self.number(subject, 0..=most)?)
            .map(|_| Ok(name(self.value(subject)?)?.to_vec()))
            .collect()
    }
}

pub(super) fn schema(args: &[&[u8]]) -> Result<Schema, Error> {
    let mut args = Args(args);
    let mut schema = index_options(&mut args)?;
    while let Some(identifier) = args.next() {
        if schema.fields.len() == FIELDS_MAX {
            return invalid(format!("Schema is limited to {FIELDS_MAX} fields"));
        }
        let field = field(identifier, schema.key_type, &mut args)?;
        if schema.field(&field.name).is_some() {
            let name = shown(&field.name);
            return invalid(format!("Duplicate field in schema - {name}"));
        }
        schema.fields.push(field);
    }
    match schema.fields.is_empty() {
        true => invalid("Fields arguments are missing"),
        false => Ok(schema),
    }
}

/// Reads up to and including `SCHEMA`.
fn index_options(args: &mut Args<'_>) -> Result<Schema, Error> {
    let mut schema = Schema {
        key_type: KeyType::Hash,
        prefixes: Vec::new(),
        filter: None,
        language: Language::default(),
        language_field: None,
        default_score: 1.0,
        score_field: None,
        payload_field: None,
        indexes_all: None,
        stop_words: StopWords::default(),
        options: Vec::new(),
        fields: Vec::new(),
    };
    let (mut language_field, mut score_field, mut payload_field) = (None, None, None);
    let mut has_hint = [false; HINTS.len()];
    while !args.take("SCHEMA") {
        let Some(arg) = args.next() else {
            return invalid("No schema found");
        };
        match keyword(arg).as_str() {
            "ON" if args.take("HASH") => schema.key_type = KeyType::Hash,
            "ON" if args.take("JSON") => schema.key_type = KeyType::Json,
            "ON" => return invalid(format!("Invalid rule type: {}", shown(args.value("ON")?))),
            "PREFIX" => schema.prefixes = args.names("PREFIX", PREFIXES_MAX)?,
            "FILTER" => {
                let text = args.value("FILTER")?;
                let expression = Expression::parse(text)?;
                if expression.properties().iter().any(|it| it == MATCHED_TERMS) {
                    return unsupported("matched_terms in the FILTER of an index");
                }
                schema.filter = Some((String::from_utf8_lossy(text).into_owned(), expression));
            }
            "LANGUAGE" => {
                let name = args.value("LANGUAGE")?;
                let Some(language) = Language::by_name(name) else {
                    return unsupported(&format!("Invalid language: `{}`", shown(name)));
                };
                schema.language = language;
            }
            "LANGUAGE_FIELD" => language_field = Some(name(args.value("LANGUAGE_FIELD")?)?),
            "SCORE" => {
                let score = args.number("SCORE", 0.0..=1.0);
                schema.default_score = score.or_else(|_| invalid("Invalid score"))?;
            }
            "SCORE_FIELD" => score_field = Some(name(args.value("SCORE_FIELD")?)?),
            "PAYLOAD_FIELD" => payload_field = Some(name(args.value("PAYLOAD_FIELD")?)?),
            "STOPWORDS" => {
                let words = args.names("STOPWORDS", STOP_WORDS_MAX)?;
                schema.stop_words = StopWords::of(&words);
            }
            "INDEXALL" if args.take("ENABLE") => schema.indexes_all = Some(true),
            "INDEXALL" if args.take("DISABLE") => schema.indexes_all = Some(false),
            "INDEXALL" => return invalid("Invalid argument for `INDEXALL`, use ENABLE/DISABLE"),
            option @ ("TEMPORARY" | "SKIPINITIALSCAN" | "ASYNC") => return unsupported(option),
            option => match HINTS.iter().position(|it| *it == option) {
                Some(at) => has_hint[at] = true,
                None => return invalid(format!("Unknown argument `{}`", shown(arg))),
            },
        }
    }
    if schema.prefixes.is_empty() {
        schema.prefixes.push(Vec::new());
    }
    let hints = HINTS.into_iter().zip(has_hint);
    schema.options = hints.filter(|it| it.1).map(|it| it.0).collect();
    // `ON` may follow them.
    let identifier = |text| Identifier::parse(text, schema.key_type);
    schema.language_field = language_field.map(identifier).transpose()?;
    schema.score_field = score_field.map(identifier).transpose()?;
    schema.payload_field = payload_field.map(identifier).transpose()?;
    Ok(schema)
}

fn field(identifier: &[u8], key_type: KeyType, args: &mut Args<'_>) -> Result<Field, Error> {
    let alias = match args.take("AS").then(|| args.next()) {
        Some(Some(alias)) => alias,
        Some(None) => return invalid("AS requires an argument"),
        None => identifier,
    };
    let label = shown(alias);
    let kind = match args.next().map(keyword).as_deref() {
        Some("TEXT") => FieldKind::Text {
            weight: 1.0,
            stems: true,
        },
        Some("TAG") => FieldKind::Tag {
            separator: (key_type == KeyType::Hash).then_some(b','),
            is_case_sensitive: false,
        },
        Some("NUMERIC") => FieldKind::Numeric,
        Some("GEO") => FieldKind::Geo,
        Some("VECTOR") => FieldKind::Vector(vector(args)?),
        Some("GEOSHAPE") => return unsupported("GEOSHAPE"),
        Some(_) => return invalid(format!("Invalid field type for field `{label}`")),
        None => return invalid(format!("Field `{label}` does not have a type")),
    };
    let mut field = Field {
        identifier: Identifier::parse(name(identifier)?, key_type)?,
        name: name(alias)?.to_vec(),
        kind,
        is_sortable: false,
        is_unnormalized: false,
        is_indexed: true,
        indexes_empty: false,
        indexes_missing: false,
        is_phonetic: false,
        has_suffix_trie: false,
    };
    while field_option(&mut field, args)? {}
    if field.indexes_missing && !field.is_indexed {
        return invalid(format!(
            "Field `{label}` cannot be defined with both `NOINDEX` and `INDEXMISSING`"
        ));
    }
    let keeps_case = match field.kind {
        FieldKind::Tag {
            is_case_sensitive, ..
        } => is_case_sensitive,
        _ => field.kind == FieldKind::Numeric,
    };
    field.is_unnormalized |= field.is_sortable && (keeps_case || key_type == KeyType::Json);
    Ok(field)
}

/// Takes one option, and returns false at the start of the next field.
fn field_option(field: &mut Field, args: &mut Args<'_>) -> Result<bool, Error> {
    let is_vector = matches!(field.kind, FieldKind::Vector(_));
    if !is_vector && args.take("SORTABLE") {
        field.is_sortable = true;
        field.is_unnormalized |= args.take("UNF");
        return Ok(true);
    }
    if !is_vector && args.take("NOINDEX") {
        field.is_indexed = false;
        return Ok(true);
    }
    // A field may have the name of an option. Redis takes no other options after the two above, so there a name wins.
    let may_be_name =
        (args.0.get(1)).is_some_and(|it| AFTER_IDENTIFIER.contains(&keyword(it).as_str()));
    if may_be_name && (field.is_sortable || !field.is_indexed) {
        return Ok(false);
    }
    match &mut field.kind {
        FieldKind::Text { weight, .. } if !may_be_name && args.take("WEIGHT") => {
            *weight = args.number("weight", 0.0..=WEIGHT_MAX)?;
        }
        FieldKind::Text { .. } if !may_be_name && args.take("PHONETIC") => {
            let matcher = keyword(args.value("PHONETIC")?);
            if !["DM:EN", "DM:FR", "DM:PT", "DM:ES"].contains(&matcher.as_str()) {
                return invalid("PHONETIC requires dm:en, dm:fr, dm:pt or dm:es");
            }
            field.is_phonetic = true;
        }
        FieldKind::Text { stems, .. } if args.take("NOSTEM") => *stems = false,
        FieldKind::Tag { separator, .. } if !may_be_name && args.take("SEPARATOR") => {
            *separator = match args.next() {
                Some(&[byte]) => Some(byte),
                Some(other) => {
                    return invalid(format!(
                        "Tag separator must be a single character. Got `{}`",
                        shown(other)
                    ));
                }
                None => return invalid("SEPARATOR requires an argument"),
            };
        }
        FieldKind::Tag {
            is_case_sensitive, ..
        } if args.take("CASESENSITIVE") => *is_case_sensitive = true,
        FieldKind::Text { .. } | FieldKind::Tag { .. } if args.take("WITHSUFFIXTRIE") => {
            field.has_suffix_trie = true;
        }
        FieldKind::Text { .. } | FieldKind::Tag { .. } if args.take("INDEXEMPTY") => {
            field.indexes_empty = true;
        }
        _ if args.take("INDEXMISSING") => field.indexes_missing = true,
        _ => return Ok(false),
    }
    Ok(true)
}

fn vector(args: &mut Args<'_>) -> Result<VectorField, Error> {
    if args.take("SVS-VAMANA") {
        return unsupported("SVS-VAMANA");
    }
    let algorithms = [("FLAT", false), ("HNSW", true)];
    let has_graph = args.choice("vector similarity algorithm", &algorithms)?;
    let algorithm = algorithms[usize::from(has_graph)].0;
    let count = args.number("vector similarity number of parameters", 0..=usize::MAX)?;
    if count % 2 == 1 {
        return invalid(format!(
            "Bad number of arguments for vector similarity index: got {count} but expected an even number"
        ));
    }
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let (mut links, mut ef_construction, mut ef_runtime) = (16, 200, 10);
    for taken in (0..count).step_by(2) {
        let Some(attribute) = args.next().map(keyword) else {
            return invalid(format!("Expected {count} parameters but got {taken}"));
        };
        let subject = &format!("vector similarity {algorithm} index `{attribute}`");
        match attribute.as_str() {
            "TYPE" => element = Some(args.choice(subject, &ELEMENTS)?),
            "DIM" => dimensions = Some(args.number(subject, 1..=DIMENSIONS_MAX)?),
            "DISTANCE_METRIC" => metric = Some(args.choice(subject, &METRICS)?),
            "INITIAL_CAP" | "BLOCK_SIZE" => _ = args.number(subject, 0..=u64::MAX)?,
            "M" if has_graph => links = args.number(subject, 2..=LINKS_MAX)?,
            "EF_CONSTRUCTION" if has_graph => {
                ef_construction = args.number(subject, 1..=EF_CONSTRUCTION_MAX)?;
            }
            "EF_RUNTIME" if has_graph => ef_runtime = args.number(subject, 1..=EF_RUNTIME_MAX)?,
            "EPSILON" if has_graph => _ = args.number(subject, 0.0..=f64::INFINITY)?,
            _ => return Err(bad_argument(&format!("algorithm {algorithm}"), &attribute)),
        }
    }
    let missing = |attribute| {
        Error::Invalid(format!(
            "Missing mandatory parameter: cannot create {algorithm} index without specifying {attribute} argument"
        ))
    };
    Ok(VectorField {
        element: element.ok_or_else(|| missing("TYPE"))?,
        dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
        metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        graph: has_graph.then_some(vectors::Graph {
            links,
            ef_construction,
        }),
        ef_runtime,
    })
}
