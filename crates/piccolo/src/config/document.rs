//! The configuration file.

use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use super::entry::{Entry, Finding, Place, one_line};
use super::keys;
use super::spelling::Kind;

/// More problems than this are not reported: the file is probably another program's.
const FINDINGS_MAX: usize = 20;

pub(super) struct Document {
    pub(super) path: PathBuf,
    text: String,
}

impl Document {
    pub(super) fn new(path: &Path, bytes: &[u8]) -> Result<Document, Finding> {
        let document = Document {
            path: path.to_owned(),
            text: String::from_utf8_lossy(bytes).into_owned(),
        };
        match str::from_utf8(bytes) {
            Ok(_) => Ok(document),
            Err(error) => Err(document
                .place_at(error.valid_up_to())
                .finding("invalid UTF-8; save the file as UTF-8")),
        }
    }

    /// Each key that the file sets, or what is wrong with it.
    ///
    /// # Errors
    /// If the file is not TOML.
    pub(super) fn entries(&self) -> Result<Vec<Result<Entry, Finding>>, Finding> {
        let spans = DeTable::parse(&self.text).map_err(|error| self.not_toml(&error))?;
        let values: Table = self.text.parse().map_err(|error| self.not_toml(&error))?;
        let mut items = Vec::new();
        for (table, spanned) in spans.get_ref() {
            let (start, table) = (table.span().start, table.get_ref().as_ref());
            match spanned.get_ref() {
                DeValue::Table(inner) if keys::tables().contains(&table) => {
                    items.extend(inner.iter().map(|(name, spanned)| {
                        let (start, name) = (name.span().start, name.get_ref().as_ref());
                        (
                            start,
                            format!("{table}.{name}"),
                            spanned,
                            &values[table][name],
                        )
                    }));
                }
                _ => items.push((start, table.to_owned(), spanned, &values[table])),
            }
        }
        items.sort_by_key(|(start, ..)| *start);
        let mut findings = 0;
        let entries = items
            .into_iter()
            .map(|(start, key, spanned, value)| self.entry(start, &key, spanned, value));
        Ok(entries
            .take_while(|entry| {
                findings += usize::from(entry.is_err());
                findings <= FINDINGS_MAX
            })
            .collect())
    }

    fn entry(
        &self,
        key_start: usize,
        key: &str,
        spanned: &Spanned<DeValue<'_>>,
        value: &Value,
    ) -> Result<Entry, Finding> {
        let place = self.place_at(spanned.span().start);
        if keys::tables().contains(&key) {
            return Err(place.finding(format!(
                "{key}: invalid type: {}, expected a table",
                value.type_str()
            )));
        }
        let kind =
            keys::kind(key).ok_or_else(|| self.place_at(key_start).finding(keys::unknown(key)))?;
        Entry::new(key, value.clone(), place).map_err(|finding| {
            let (Kind::List | Kind::Peers, DeValue::Array(spans), Value::Array(items)) =
                (kind, spanned.get_ref(), value)
            else {
                return finding;
            };
            // Point at the element: a list may span many lines.
            let check =
                |item: &Value, place| Entry::new(key, vec![item.clone()].into(), place).err();
            let bad = items
                .iter()
                .position(|item| check(item, Place::Default).is_some());
            bad.and_then(|bad| check(&items[bad], self.place_at(spans[bad].span().start)))
                .unwrap_or(finding)
        })
    }

    fn not_toml(&self, error: &toml::de::Error) -> Finding {
        let start = error.span().map_or(self.text.len(), |span| span.start);
        let before = &self.text[..self.text.floor_char_boundary(start)];
        let line = &self.text[before.rfind('\n').map_or(0, |end| end + 1)..];
        let cause = other_format(&self.text).or_else(|| lookalike(line.lines().next()?));
        self.place_at(start)
            .finding(cause.unwrap_or_else(|| one_line(error)))
    }

    fn place_at(&self, offset: usize) -> Place {
        let before = &self.text[..self.text.floor_char_boundary(offset)];
        let last_line = before.rsplit('\n').next().unwrap_or_default();
        Place::File {
            path: self.path.clone(),
            line: before.matches('\n').count() + 1,
            column: last_line.chars().count() + 1,
        }
    }
}

/// Recognizes the formats that are mistaken for a configuration. Values are never quoted: they may
/// be secrets.
fn other_format(text: &str) -> Option<String> {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut renames: Vec<String> = lines
        .clone()
        .filter_map(|line| {
            let (directive, value) = line.split_once([' ', '\t'])?;
            let key = keys::synonym(directive).filter(|_| !value.trim_start().starts_with('='))?;
            Some(format!("`{directive}` is {key}"))
        })
        .take(8)
        .collect();
    renames.dedup();
    if !renames.is_empty() {
        return Some(format!(
            "this looks like a redis.conf, expected TOML (`key = value`), where {}; to use it as it is, run `piccolo ./redis.conf`",
            renames.join(", ")
        ));
    }
    let first = lines.flat_map(str::split_whitespace).next()?;
    let format = match first {
        _ if first.starts_with("```") => "Markdown with a code fence",
        _ if first.starts_with('{') => "JSON",
        _ if first.ends_with(':') || first == "---" => "YAML",
        _ if first.starts_with("PICCOLO_") || first == "export" => "an environment file",
        _ => return None,
    };
    Some(format!(
        "this looks like {format}, expected TOML (`key = value`)"
    ))
}

/// Recognizes characters that word processors and web pages put in place of ASCII.
fn lookalike(line: &str) -> Option<String> {
    line.split('#').next()?.chars().find_map(|c| {
        let problem = match c {
            '\u{2018}'..='\u{201f}' => "a typographic quote; replace it with \"",
            '\u{a0}' | '\u{2000}'..='\u{200f}' | '\u{202f}' | '\u{feff}' => {
                "an invisible character; remove it"
            }
            _ => return None,
        };
        Some(format!("the line has U+{:04X}, {problem}", u32::from(c)))
    })
}
