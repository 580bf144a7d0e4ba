//! `HIGHLIGHT` and `SUMMARIZE`. As in Redis, a word of the query is marked in every field, also outside its phrase.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::{Budget, Projection, Summary};
use crate::query::{Node, Query, Word};
use crate::schema::{FieldKind, Schema, shown};
use crate::text::{Language, StopWords, is_separator};
use crate::{Error, Work};

/// Redis measures the context of a fragment in bytes, with this many for a word.
const WORD_BYTES: usize = 6;
/// The most tokens from one match of a fragment to the next.
const GAP_MAX: usize = 8;
const STEM_STEPS: u64 = 50;

/// Rewrites the texts of a document for one query.
pub(super) struct Marker<'l> {
    projection: &'l Projection,
    stop_words: &'l StopWords,
    words: Vec<&'l Word>,
    /// The identifiers of the fields that are highlighted, summarized, stemmed and phonetic.
    highlighted: BTreeSet<&'l [u8]>,
    summarized: BTreeSet<&'l [u8]>,
    stemmed: BTreeSet<&'l [u8]>,
    phonetic: BTreeSet<&'l [u8]>,
}

/// A token that matches.
struct Match {
    span: Range<usize>,
    /// The number of tokens before it.
    position: usize,
    /// A position in [`Marker::words`].
    word: usize,
}

/// The identifiers of the named `TEXT` fields; no names stand for all.
fn identifiers<'l>(
    schema: &'l Schema,
    names: Option<&[Vec<u8>]>,
) -> Result<BTreeSet<&'l [u8]>, Error> {
    let named = |name: &Vec<u8>| match schema.field(name) {
        Some((_, field)) => Ok(field),
        None => Err(Error::Invalid(format!(
            "No such property `{}`",
            shown(name)
        ))),
    };
    let fields = match names {
        None => Vec::new(),
        Some([]) => schema.fields.iter().collect(),
        Some(names) => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    let texts = fields
        .into_iter()
        .filter(|it| matches!(it.kind, FieldKind::Text { .. }));
    Ok(texts.map(|it| it.identifier.text.as_slice()).collect())
}

impl<'l> Marker<'l> {
    /// `None` if no field is rewritten.
    pub(super) fn new(
        projection: &'l Projection,
        schema: &'l Schema,
        query: &'l Query,
    ) -> Result<Option<Marker<'l>>, Error> {
        let highlighted = identifiers(schema, projection.highlight.as_ref().map(|it| &*it.fields))?;
        let summarized = identifiers(schema, projection.summary.as_ref().map(|it| &*it.fields))?;
        if highlighted.is_empty() && summarized.is_empty() {
            return Ok(None);
        }
        let (mut words, mut nodes) = (Vec::new(), vec![&query.root]);
        while let Some(node) = nodes.pop() {
            match node {
                Node::Word(_, word) => words.push(word),
                Node::And(children, _) | Node::Or(children) => nodes.extend(children),
                Node::Optional(child) | Node::Weighted(_, child) => nodes.push(child),
                _ => {}
            }
        }
        let stemmed = (schema.fields.iter())
            .filter(|it| matches!(it.kind, FieldKind::Text { stems: true, .. }))
            .map(|it| it.identifier.text.as_slice());
        let phonetic = schema.fields.iter().filter(|it| it.is_phonetic);
        Ok(Some(Marker {
            projection,
            stop_words: &schema.stop_words,
            words,
            highlighted,
            summarized,
            stemmed: stemmed.collect(),
            phonetic: phonetic.map(|it| it.identifier.text.as_slice()).collect(),
        }))
    }

    /// Whether the field with that identifier is rewritten.
    pub(super) fn marks(&self, identifier: &[u8]) -> bool {
        self.highlighted.contains(identifier) || self.summarized.contains(identifier)
    }

    /// The text as it is returned for the field with that identifier.
    pub(super) fn apply(
        &self,
        identifier: &[u8],
        text: Vec<u8>,
        language: Language,
        budget: &mut Budget<'_>,
    ) -> Result<Vec<u8>, Error> {
        let highlight =
            (self.projection.highlight.as_ref()).filter(|_| self.highlighted.contains(identifier));
        let summary =
            (self.projection.summary.as_ref()).filter(|_| self.summarized.contains(identifier));
        if highlight.is_none() && summary.is_none() {
            return Ok(text);
        }
        let matches = self.matches(identifier, &text, language, budget.work)?;
        let (pieces, separator) = match summary {
            Some(summary) if matches.is_empty() => (vec![(head(&text, summary), &[][..])], &[][..]),
            Some(summary) => (fragments(&text, &matches, summary), &*summary.separator),
            None => (vec![(0..text.len(), &*matches)], &[][..]),
        };
        let (open, close) = highlight.map_or((&[][..], &[][..]), |it| (&it.tags.0, &it.tags.1));
        let plain = |out: &mut Vec<u8>, span: Range<usize>| match summary {
            Some(_) => push_one_line(out, &text[span]),
            None => out.extend_from_slice(&text[span]),
        };
        let mut out = Vec::new();
        for (span, matches) in pieces {
            budget.copy((open.len() + close.len()).saturating_mul(matches.len()))?;
            budget.copy(separator.len())?;
            let mut at = span.start;
            for found in matches {
                plain(&mut out, at..found.span.start);
                for part in [open, &text[found.span.clone()], close] {
                    out.extend_from_slice(part);
                }
                at = found.span.end;
            }
            plain(&mut out, at..span.end);
            out.extend_from_slice(separator);
        }
        Ok(out)
    }

    fn matches(
        &self,
        identifier: &[u8],
        text: &[u8],
        language: Language,
        work: &mut Work,
    ) -> Result<Vec<Match>, Error> {
        work.spend(text.len() as u64)?;
        let listed = self.stop_words.listed.as_ref().map_or(0, Vec::len) as u64;
        let stems = self.stemmed.contains(identifier);
        let is_phonetic = self.phonetic.contains(identifier);
        let mut find = |term: &[u8]| {
            work.spend(self.words.iter().map(|word| word.steps(term)).sum())?;
            let needs_stem = |word: &&Word| match word {
                Word::Stemmed(text, stem) => language.may_have_stem(term, stem) && text != term,
                _ => false,
            };
            let mut stem = Vec::new();
            if stems && self.words.iter().any(needs_stem) {
                work.spend(STEM_STEPS)?;
                stem = language.stem(term);
            }
            let found = self.words.iter().position(|word| {
                (is_phonetic || !matches!(word, Word::Sound(_))) && word.matches(term, &stem)
            });
            work.spend(found.map_or(0, |_| 4 + listed / 8))?;
            Ok(found.filter(|_| !self.stop_words.contains(term)))
        };
        let (mut matches, mut position, mut outcome) = (Vec::<Match>::new(), 0, Ok(()));
        language.tokenize(text, &mut |term, span| {
            match (find(term), matches.last_mut()) {
                // The characters of a Chinese word share one mark.
                (Ok(Some(_)), Some(last)) if last.span.end == span.start => {
                    last.span.end = span.end;
                }
                (Ok(word), _) => matches.extend(word.map(|word| Match {
                    span,
                    position,
                    word,
                })),
                (Err(error), _) => outcome = Err(error),
            }
            position += 1;
        });
        outcome.map(|()| matches)
    }
}

/// Appends a text with one space for each run of white space.
fn push_one_line(out: &mut Vec<u8>, text: &[u8]) {
    let runs = text.chunk_by(|one, next| one.is_ascii_whitespace() && next.is_ascii_whitespace());
    out.extend(runs.map(|run| {
        if run[0].is_ascii_whitespace() {
            b' '
        } else {
            run[0]
        }
    }));
}

/// The summary of a text without matches: its first words, or for a text without separators its first characters.
fn head(text: &[u8], summary: &Summary) -> Range<usize> {
    let words = summary.length.saturating_mul(summary.fragments);
    let limit = words.saturating_mul(WORD_BYTES);
    let Some(start) = text.get(..=limit) else {
        return 0..text.len();
    };
    let end = start.iter().rposition(|byte| is_separator(*byte));
    0..end
        .or_else(|| start.iter().rposition(|byte| byte & 0xc0 != 0x80))
        .unwrap_or(0)
}

/// The runs of matches that have the most different words, best first, each with the span of its context.
fn fragments<'m>(
    text: &[u8],
    matches: &'m [Match],
    summary: &Summary,
) -> Vec<(Range<usize>, &'m [Match])> {
    let runs: Vec<_> = matches
        .chunk_by(|one, next| next.position - one.position <= GAP_MAX)
        .collect();
    let mut best: Vec<usize> = (0..runs.len()).collect();
    best.sort_by_cached_key(|&at| {
        Reverse(
            runs[at]
                .iter()
                .map(|it| it.word)
                .collect::<BTreeSet<_>>()
                .len(),
        )
    });
    best.truncate(summary.fragments);
    let chosen: BTreeSet<usize> = best.iter().copied().collect();
    let with_context = |at: usize| {
        let run = runs[at];
        let (first, last) = (&run[0], &run[run.len() - 1]);
        let words = (summary.length / 2).saturating_sub((last.position - first.position) / 2);
        let bytes = words.saturating_mul(WORD_BYTES);
        // A context ends before the matches of other runs, and two fragments share the text between them.
        let gap_before =
            |at: usize| runs[at - 1][runs[at - 1].len() - 1].span.end..runs[at][0].span.start;
        let least = match (at > 0).then(|| gap_before(at)) {
            Some(gap) if chosen.contains(&(at - 1)) => gap.start.midpoint(gap.end),
            Some(gap) => gap.start,
            None => 0,
        };
        let most = match (at + 1 < runs.len()).then(|| gap_before(at + 1)) {
            Some(gap) if chosen.contains(&(at + 1)) => gap.start.midpoint(gap.end),
            Some(gap) => gap.end,
            None => text.len(),
        };
        let before = &text[first.span.start.saturating_sub(bytes).max(least)..first.span.start];
        let after = &text[last.span.end..(last.span.end + 1).saturating_add(bytes).min(most)];
        let start = first.span.start - whole_words(before.iter().rev());
        // Redis keeps a separator if no word follows.
        let separator = usize::from(after.first().is_some_and(|it| is_separator(*it)));
        (
            start..last.span.end + whole_words(after.iter()).max(separator),
            run,
        )
    };
    best.into_iter().map(with_context).collect()
}

/// The number of bytes up to the end of the last word that a separator follows.
fn whole_words<'t>(bytes: impl DoubleEndedIterator<Item = &'t u8>) -> usize {
    let rest = bytes.rev().skip_while(|byte| !is_separator(**byte));
    rest.skip_while(|byte| is_separator(**byte)).count()
}
