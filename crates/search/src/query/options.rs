//! The options that change how a query is read, and the reading of arguments.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::parser::Parser;
use super::{Query, Scorer, shown};
use crate::Error;
use crate::schema::Schema;
use crate::text::Language;

/// The most arguments of `PARAMS`, `INKEYS` or `INFIELDS`.
pub const LIST_ARGUMENTS_MAX: usize = 100_000;
const NORMALIZED: &str = "BM25STD.NORM";

/// The arguments that `FT.SEARCH`, `FT.AGGREGATE` and `FT.EXPLAIN` share: `PARAMS`, `DIALECT`, `VERBATIM`, `NOSTOPWORDS`, `INFIELDS`,
/// `INKEYS`, `SLOP`, `INORDER`, `LANGUAGE`, `SCORER`, `PAYLOAD`, `TIMEOUT` and `FORMAT STRING`.
///
/// `WITHCOUNT` and `WITHOUTCOUNT` are hints: the total is always exact.
#[derive(Clone, Debug, Default)]
pub struct QueryOptions<'a> {
    /// 1 to 4.
    pub dialect: u8,
    /// `TIMEOUT`; 0 for none.
    pub timeout_ms: u64,
    pub(super) params: BTreeMap<&'a [u8], &'a [u8]>,
    pub(super) language: Option<Language>,
    pub(super) is_verbatim: bool,
    pub(super) keeps_stop_words: bool,
    /// In ascending order; none for all.
    pub(super) fields: Vec<&'a [u8]>,
    pub(super) slop: Option<u32>,
    pub(super) is_in_order: bool,
    keys: Option<Vec<&'a [u8]>>,
    scorer: Scorer,
    /// `SCORER BM25STD.NORM`.
    is_normalized: bool,
    payload: &'a [u8],
}

impl<'a> QueryOptions<'a> {
    /// None yet, in the default dialect.
    pub fn new(dialect: u8) -> QueryOptions<'a> {
        QueryOptions {
            dialect,
            ..QueryOptions::default()
        }
    }

    /// Takes one option with its values from the front. Returns false, and takes nothing, if it is not one of these.
    ///
    /// # Errors
    /// Its values are invalid.
    pub fn take(&mut self, args: &mut &[&'a [u8]]) -> Result<bool, Error> {
        let Some((option, mut rest)) = args.split_first() else {
            return Ok(false);
        };
        let values = &mut rest;
        match keyword(option).as_str() {
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "INORDER" => self.is_in_order = true,
            "PARAMS" => self.set_params(take_list(values, "PARAMS", LIST_ARGUMENTS_MAX)?)?,
            "INKEYS" => self.keys = Some(take_list(values, "INKEYS", LIST_ARGUMENTS_MAX)?.to_vec()),
            "INFIELDS" => {
                self.fields = take_list(values, "INFIELDS", LIST_ARGUMENTS_MAX)?.to_vec();
                self.fields.sort_unstable();
            }
            "DIALECT" => {
                self.dialect = take_number(values)
                    .filter(|dialect| (1..=4).contains(dialect))
                    .ok_or_else(|| {
                        invalid("DIALECT requires a non negative integer >=1 and <= 4")
                    })?;
            }
            "TIMEOUT" => {
                self.timeout_ms = take_number(values)
                    .ok_or_else(|| invalid("TIMEOUT requires a non negative integer"))?;
            }
            "SLOP" => {
                let slop: i32 =
                    take_number(values).ok_or_else(|| invalid("SLOP requires an integer"))?;
                self.slop = slop.try_into().ok();
            }
            "LANGUAGE" => {
                let [name] = take_values(values, "LANGUAGE")?;
                let missing = || invalid(format!("No such language {}", shown(name)));
                self.language = Some(Language::by_name(name).ok_or_else(missing)?);
            }
            "PAYLOAD" => [self.payload] = take_values(values, "PAYLOAD")?,
            "SCORER" => {
                let [name] = take_values(values, "SCORER")?;
                self.scorer = scorer(name)?;
                self.is_normalized = keyword(name) == NORMALIZED;
            }
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" => {
                let [format] = take_values(values, "FORMAT")?.map(keyword);
                if format != "STRING" {
                    return Err(invalid(format!("FORMAT {format} is not supported")));
                }
            }
            name @ ("EXPLAINSCORE" | "EXPANDER") => {
                return Err(invalid(format!("{name} is not supported")));
            }
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }

    fn set_params(&mut self, list: &[&'a [u8]]) -> Result<(), Error> {
        let (pairs @ [_, ..], []) = list.as_chunks() else {
            return Err(invalid("Parameters must be specified in PARAM VALUE pairs"));
        };
        if !self.params.is_empty() {
            return Err(invalid(
                "Multiple PARAMS are not allowed. Parameters can be defined only once",
            ));
        }
        for [name, value] in pairs {
            if self.params.insert(name, value).is_some() {
                return Err(invalid(format!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    /// Reads the text of a query.
    ///
    /// # Errors
    /// It is invalid, or too large.
    pub fn parse(&self, text: &[u8], schema: &Schema) -> Result<Query, Error> {
        let mut parser = Parser::new(text, schema, self)?;
        let (root, knn) = (parser.query()).map_err(|error| self.with_hint(error, text, schema))?;
        let keys = self.keys.as_ref();
        Ok(Query {
            root,
            knn,
            distance_names: parser.distance_names,
            double_distances: parser.double_distances,
            keys: keys.map(|keys| keys.iter().map(|key| key.to_vec()).collect()),
            scorer: self.scorer,
            payload: self.payload.to_vec(),
            yields_payloads: false,
            yields_terms: false,
        })
    }

    /// Names the remedy if the query fails only because dialect 1 lacks vector searches.
    fn with_hint(&self, error: Error, text: &[u8], schema: &Schema) -> Error {
        let has = |word: &[u8]| (text.windows(word.len())).any(|it| it.eq_ignore_ascii_case(word));
        let later = QueryOptions {
            dialect: 2,
            ..self.clone()
        };
        let is_vector_search = self.is_dialect_1() && (has(b"KNN") || has(b"VECTOR_RANGE"));
        match is_vector_search && later.parse(text, schema).is_ok() {
            true => invalid(format!("{error}; a vector search needs DIALECT 2")),
            false => error,
        }
    }

    /// Whether scores are to be divided by the highest one.
    ///
    /// # Errors
    /// They are, and the first hit need not have it.
    pub(crate) fn normalizes(&self, is_best_first: bool) -> Result<bool, Error> {
        match self.is_normalized && !is_best_first {
            true => Err(invalid(format!(
                "{NORMALIZED} needs FT.SEARCH without SORTBY or KNN; use BM25STD"
            ))),
            false => Ok(self.is_normalized),
        }
    }

    pub(super) fn is_dialect_1(&self) -> bool {
        self.dialect < 2
    }
}

fn scorer(name: &[u8]) -> Result<Scorer, Error> {
    Ok(match keyword(name).as_str() {
        "BM25STD" | NORMALIZED => Scorer::Bm25,
        "BM25" => Scorer::LegacyBm25,
        "TFIDF" => Scorer::TfIdf,
        "TFIDF.DOCNORM" => Scorer::TfIdfByLength,
        "DISMAX" => Scorer::DisMax,
        "DOCSCORE" => Scorer::DocScore,
        "HAMMING" => Scorer::Hamming,
        _ => {
            return Err(invalid(format!(
                "No such scorer {}; use BM25STD, BM25STD.NORM, BM25, TFIDF, TFIDF.DOCNORM, DISMAX, DOCSCORE or HAMMING",
                shown(name)
            )));
        }
    })
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::Invalid(message.into())
}

/// An argument in upper case, to compare with keywords.
pub(crate) fn keyword(argument: &[u8]) -> String {
    let mut text = shown(argument);
    text.make_ascii_uppercase();
    text
}

pub(super) fn parse_number<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

pub(crate) fn take_number<T: FromStr>(args: &mut &[&[u8]]) -> Option<T> {
    parse_number(args.split_off_first()?)
}

/// Takes the values of an option that has a fixed number of them.
pub(crate) fn take_values<'a, const COUNT: usize>(
    args: &mut &[&'a [u8]],
    option: &str,
) -> Result<[&'a [u8]; COUNT], Error> {
    let (values, rest) = args.split_first_chunk().ok_or_else(|| too_few(option))?;
    *args = rest;
    Ok(*values)
}

/// Takes a count, and that many values.
pub(crate) fn take_list<'s, 'a>(
    args: &mut &'s [&'a [u8]],
    option: &str,
    count_max: usize,
) -> Result<&'s [&'a [u8]], Error> {
    let count: usize = take_number(args)
        .ok_or_else(|| invalid(format!("Bad arguments for {option}: expected a count")))?;
    if count > count_max {
        return Err(invalid(format!(
            "{option} takes at most {count_max} arguments"
        )));
    }
    args.split_off(..count).ok_or_else(|| too_few(option))
}

fn too_few(option: &str) -> Error {
    invalid(format!(
        "Bad arguments for {option}: Expected an argument, but none provided"
    ))
}
