//! Returns values, as JSON text or as nested replies.

use std::collections::BTreeSet;

use command_spec::argument::{Outcome, is, owned, wrong_arity};
use command_spec::reply::NO_MEMORY;
use command_spec::{ReadContext, Reply};
use json::{Error, Kind, Node, Number, Numbers, Path, Printer, Style, View, Work};
use keyspace::Keyspace;

use super::access::{Allowance, Checked, NO_PATH, ROOT, by_protocol, refusal, utf8};
use super::reading::Query;

/// The form in which a value is returned.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Format {
    #[default]
    Text,
    /// `EXPAND1`: null, booleans and numbers as RESP3 types, and other values as text.
    Scalars,
    /// `EXPAND`: all values as RESP3 types.
    Expanded,
    /// The format of JSON.RESP: an array or object becomes an array reply whose first element is `[` or `{`.
    Bracketed,
}

impl Format {
    /// Parses the value of the `FORMAT` option. `text` is the word that selects [`Format::Text`] in this command: `STRING` or `STRINGS`.
    pub(super) fn parse(name: &[u8], text: &[u8]) -> Checked<Format> {
        match name {
            b"EXPAND" => Ok(Format::Expanded),
            b"EXPAND1" => Ok(Format::Scalars),
            _ if name == text => Ok(Format::Text),
            _ => Err(Reply::refusal("ERR wrong reply format")),
        }
    }

    pub(super) fn reply(
        self,
        view: View<'_>,
        style: Style<'_>,
        allowance: &mut Allowance,
    ) -> Outcome<'static> {
        allowance.spend(view.scan_steps())?;
        let scalar = match (self, view.kind()) {
            (Format::Text, _) | (Format::Scalars, Kind::String | Kind::Array | Kind::Object) => {
                return print(style, allowance, |printer, work| printer.value(view, work));
            }
            (_, Kind::Array | Kind::Object) => return self.nested(view, allowance),
            (Format::Bracketed, Kind::Boolean) => Reply::status(view.to_text()),
            (_, Kind::Null | Kind::Boolean) => view.boolean().map_or(Reply::Null, Reply::Boolean),
            (_, Kind::Number) => view
                .number()
                .map_or(Reply::Null, |it| number_reply(it, allowance.work.numbers)),
            (_, Kind::String) => owned(view.string().unwrap_or_default().as_bytes()),
        };
        allowance.element(scalar)
    }

    fn nested(self, view: View<'_>, allowance: &mut Allowance) -> Outcome<'static> {
        let is_object = view.kind() == Kind::Object;
        let bracket = allowance.element(Reply::Simple(if is_object { "{" } else { "[" }))?;
        let mut parts = Vec::with_capacity(match is_object {
            _ if view.is_empty() => 1,
            true => 9,
            false => 4,
        });
        parts.extend((self == Format::Bracketed).then_some(bracket));
        for child in view.children() {
            if is_object {
                parts.push(allowance.element(owned(child.name().as_bytes()))?);
            }
            parts.push(self.reply(child.value, Style::default(), allowance)?);
        }
        if self == Format::Bracketed || !is_object {
            return Ok(Reply::Array(parts));
        }
        let mut parts = parts.into_iter();
        Ok(Reply::Map(
            std::iter::from_fn(|| parts.next().zip(parts.next())).collect(),
        ))
    }
}

pub(super) fn number_reply(number: Number, numbers: Numbers) -> Reply<'static> {
    match number {
        Number::Integer(integer) => Reply::Integer(integer),
        Number::Large(integer) if numbers == Numbers::Exact => {
            Reply::BigNumber(integer.to_string())
        }
        other => Reply::Double(other.to_f64()),
    }
}

fn print(
    style: Style<'_>,
    allowance: &mut Allowance,
    write: impl FnOnce(&mut Printer<'_>, &mut Work) -> Result<(), Error>,
) -> Outcome<'static> {
    let mut printer = Printer::new(style, allowance.left_bytes);
    let (result, text) = (write(&mut printer, &mut allowance.work), printer.finish());
    allowance.spend(text.len() / 64)?;
    result.map_err(refusal)?;
    allowance.element(owned(text))
}

/// Prints all matches as a JSON array, or only the first match if the path has the legacy syntax (no leading `$`).
fn print_matches(
    printer: &mut Printer<'_>,
    matches: &[View<'_>],
    is_legacy: bool,
    work: &mut Work,
) -> Result<(), Error> {
    match matches {
        [first, ..] if is_legacy => printer.value(*first, work),
        _ => printer.container(Kind::Array, matches, |printer, it| printer.value(*it, work)),
    }
}

/// The JSON text of the matches of one path; `None` for a legacy path without a match.
fn text_at<'k>(
    root: &'k Node,
    path: &Path,
    is_legacy: bool,
    style: Style<'_>,
    allowance: &mut Allowance,
) -> Checked<Option<Reply<'k>>> {
    let matches = allowance.select(root, path)?;
    match matches.first().map(|it| it.as_text()) {
        None if is_legacy => Ok(None),
        Some(Some(text)) if is_legacy && style.is_compact() => {
            Ok(Some(Reply::bulk(text.as_bytes())))
        }
        _ => print(style, allowance, |printer, work| {
            print_matches(printer, &matches, is_legacy, work)
        })
        .map(Some),
    }
}

/// The arguments of JSON.GET.
#[derive(Default)]
pub(super) struct Get<'a> {
    pub(super) style: Style<'a>,
    pub(super) format: Format,
    has_format: bool,
    paths: Vec<&'a [u8]>,
}

impl<'a> Get<'a> {
    /// Parses options and paths, which may come in any order, up to the first error.
    pub(super) fn parse(&mut self, mut args: &[&'a [u8]]) -> Checked<()> {
        while let Some(arg) = args.split_off_first() {
            let mut value = || {
                args.split_off_first()
                    .ok_or_else(|| wrong_arity("json.get"))
            };
            if is(arg, "indent") {
                self.style.indent = utf8(value()?)?;
            } else if is(arg, "newline") {
                self.style.newline = utf8(value()?)?;
            } else if is(arg, "space") {
                self.style.space = utf8(value()?)?;
            } else if is(arg, "format") {
                self.has_format = true;
                self.format = Format::parse(value()?, b"STRING")?;
            } else if !is(arg, "noescape") {
                self.paths.push(arg);
            }
        }
        Ok(())
    }

    pub(super) fn paths(&self) -> &[&'a [u8]] {
        if self.paths.is_empty() {
            &[ROOT]
        } else {
            &self.paths
        }
    }

    fn run<'k>(&self, keyspace: &'k Keyspace, key: &[u8], context: ReadContext) -> Outcome<'k> {
        let allowance = &mut Allowance::new(keyspace, context.meter);
        let Some(root) = allowance.open(keyspace, context.db, key, context.now)? else {
            return Ok(Reply::Null);
        };
        match (self.format, self.paths()) {
            (Format::Text, [text]) => {
                let path = allowance.path(text)?;
                text_at(root, &path, Path::is_legacy(text), self.style, allowance)?.ok_or(NO_PATH)
            }
            (Format::Text, _) => self.by_path(root, allowance),
            (format, paths) => {
                let replies = paths.iter().map(|path| {
                    let matches = allowance
                        .valid_path(path)?
                        .map_or(Ok(Vec::new()), |it| allowance.select(root, &it))?;
                    let replies = matches
                        .into_iter()
                        .map(|it| format.reply(it, self.style, allowance));
                    replies.collect::<Checked<_>>().map(Reply::Array)
                });
                replies.collect::<Checked<_>>().map(Reply::Array)
            }
        }
    }

    /// The reply to several paths: a JSON object that maps each valid path to its matches. If all paths have the legacy syntax, each maps
    /// to its first match. Otherwise each maps to an array of its matches.
    fn by_path(&self, root: &Node, allowance: &mut Allowance) -> Outcome<'static> {
        let is_legacy = self.paths.iter().all(|it| Path::is_legacy(it));
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        for text in self.paths.iter().filter(|it| seen.insert(**it)) {
            if let Some(path) = allowance.valid_path(text)? {
                let matches = allowance.select(root, &path)?;
                if is_legacy && matches.is_empty() {
                    return Err(NO_PATH);
                }
                allowance.take(24 * matches.len())?;
                found.push((utf8(text)?, matches));
            }
        }
        print(self.style, allowance, |printer, work| {
            printer.container(Kind::Object, found, |printer, (path, matches)| {
                printer.name(path)?;
                print_matches(printer, &matches, is_legacy, work)
            })
        })
    }
}

pub(super) fn get<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut call = Get::default();
    let outcome = call
        .parse(&args[2..])
        .and_then(|()| call.run(keyspace, args[1], context));
    // Do not wrap `NO_MEMORY` in `by_protocol`: callers must recognize that error, to stop the later writes of the pipeline.
    if !call.has_format || outcome == Err(NO_MEMORY) {
        return outcome;
    }
    let unsupported = Reply::refusal("ERR FORMAT argument is not supported on RESP2");
    Ok(by_protocol(
        unsupported,
        outcome.unwrap_or_else(|error| error),
    ))
}

/// JSON.MGET. It returns null for a key of another type, and for every key if the path is malformed.
pub(super) fn mget<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let (text, allowance) = (
        args[args.len() - 1],
        &mut Allowance::new(keyspace, context.meter),
    );
    let (path, mut seen) = (allowance.valid_path(text)?, BTreeSet::new());
    let replies = args[1..args.len() - 1].iter().map(|key| {
        let found = match (
            allowance.open_among(keyspace, key, &mut seen, context),
            &path,
        ) {
            (Ok(Some(root)), Some(path)) => text_at(
                root,
                path,
                Path::is_legacy(text),
                Style::default(),
                allowance,
            )?,
            _ => None,
        };
        Ok(found.unwrap_or(Reply::Null))
    });
    replies.collect::<Checked<_>>().map(Reply::Array)
}

pub(super) fn resp(keyspace: &Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'static> {
    Query::ANY.run(keyspace, args, context, |view, allowance| {
        Format::Bracketed.reply(view, Style::default(), allowance)
    })
}
